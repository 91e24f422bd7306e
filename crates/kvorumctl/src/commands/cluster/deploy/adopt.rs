//! `cluster adopt`: derives a description from the `.env` of a machine that runs `docker/compose.machine.yaml`.
//!
//! INVARIANT: the members get the settings that they have. What cannot be carried over is an error, and never dropped.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{self, IsTerminal as _};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_norway::{Mapping, Value};
use x509_parser::extensions::GeneralName;

use super::credentials::{self, CA_CERT, Credentials, Renewal};
use super::description::{BindAddress, Description, Member, Platform, scalar};
use super::directory::{ClusterDir, PASSWORD_FILE, invalid, read_text};
use super::host::Host;
use super::{DirArg, restart_steps, settings, write_folders};
use crate::error::{CliError, CliResult};
use crate::output::print;
use crate::password;

/// The flags that the Compose file takes from a variable `KVORUM_FLAG`.
const OPTIONS: [&str; 11] = [
    "auto-rejoin",
    "auto-compaction-retention",
    "auto-compaction-at-quota",
    "max-level",
    "archive-dir",
    "snapshot-every",
    "snapshot-keep",
    "backup-recipients",
    "audit-log-path",
    "audit-log-read-prefixes",
    "peer-skip-client-san-verification",
];
/// The variables that the Compose file passes on as they are.
const PASSED_ON: [&str; 5] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_ENDPOINT_URL"];
const OVERRIDE_FILES: [&str; 2] = ["compose.override.yaml", "compose.override.yml"];

#[derive(Debug, Args)]
#[command(
    after_help = "It asks for root's existing password, and also reads a compose.override.yaml beside the .env.\n\nExample:\n  \
                        kvorumctl cluster adopt --dir=prod --env=kvorum/.env --ca-dir=kvorum-setup/ca"
)]
pub(crate) struct AdoptArgs {
    #[command(flatten)]
    place: DirArg,
    /// The .env of one of the machines.
    #[arg(long, value_name = "FILE")]
    env: PathBuf,
    /// The directory with the cluster's ca.pem and ca-key.pem.
    #[arg(long, value_name = "DIR")]
    ca_dir: PathBuf,
}

impl AdoptArgs {
    pub(super) fn run(self) -> CliResult {
        let adopted = self.read()?;
        let dir = ClusterDir::create(&self.place.dir)?;
        let description = if dir.has_description() {
            let old = dir.read_description()?;
            if (&old.token, &old.members) != (&adopted.token, &adopted.members) {
                return Err(dir.already_used());
            }
            credentials::require_same_ca(&dir.admin().join(CA_CERT), &self.ca_dir)?;
            old
        } else {
            let password = ask_password()?;
            Credentials::create(&dir, Some(&self.ca_dir), &password)?;
            credentials::write_password(&dir.admin(), &password)?;
            dir.write_description(&adopted.to_text())?;
            adopted
        };
        let mut text = write_folders(&dir, &description, Renewal::IfNeeded)?;
        let _ = writeln!(
            text,
            "\nCheck that cluster.yaml has the right settings, and that the password works:\n  {} doctor\n\
             If it does not, correct {}, and repeat this command.",
            dir.admin_command(),
            dir.admin().join(PASSWORD_FILE).display()
        );
        text.push_str(&restart_steps(&dir, &description, description.members.iter()));
        text.push_str(
            "\nThe members keep their data. After that, do not use the old folders on the machines.\n",
        );
        print(text.as_bytes())
    }

    fn read(&self) -> Result<Description, CliError> {
        let variables = parse_env(&read_text(&self.env)?).map_err(|reason| invalid(&self.env, &reason))?;
        let beside = |name: &str| self.env.with_file_name(name);
        let mut description = describe(&variables).map_err(|reason| invalid(&self.env, &reason))?;
        if let Some(path) = OVERRIDE_FILES.map(beside).into_iter().find(|path| path.exists()) {
            add_override(&mut description, &read_text(&path)?).map_err(|reason| invalid(&path, &reason))?;
        }
        let installed_ca = beside("certs").join(CA_CERT);
        if installed_ca.exists() {
            credentials::require_same_ca(&installed_ca, &self.ca_dir)?;
        }
        let is_extra = |text: &String| {
            !Host::parse(text).is_ok_and(|host| {
                host.is_local() || description.members.iter().any(|member| member.host == host)
            })
        };
        description.extra_hosts =
            certificate_hosts(&self.ca_dir.join("server.pem")).into_iter().filter(is_extra).collect();
        Description::parse(&description.to_text()).map_err(|reason| invalid(&self.env, &reason))
    }
}

fn ask_password() -> Result<String, CliError> {
    let typed = password::prompt("Existing password of root: ")?;
    if typed.is_empty() || typed.contains(char::is_control) {
        return Err(CliError::bad_arguments(
            "root's password is empty, or has a control character. Nothing was written",
        ));
    }
    if io::stdin().is_terminal() && password::prompt("Type it again: ")? != typed {
        return Err(CliError::bad_arguments("the passwords differ. Nothing was written"));
    }
    Ok(typed)
}

/// The variables that have a value, as Compose reads them. Of several lines, the last one counts.
fn parse_env(text: &str) -> Result<BTreeMap<String, String>, String> {
    let mut variables = BTreeMap::new();
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with('#')) {
        let Some((name, value)) = line.split_once(['=', ':']) else { continue };
        let (name, value) = (name.strip_prefix("export ").unwrap_or(name).trim(), value.trim_start());
        let quoted = |quote: char| {
            value.strip_prefix(quote).map(|rest| rest.split_once(quote).map(|(inner, _)| inner))
        };
        let literal = match (quoted('\''), quoted('"')) {
            (Some(inner), _) => inner,
            (_, Some(inner)) => inner.filter(|inner| !inner.contains(['$', '\\'])),
            _ => value.split(" #").next().map(str::trim_end).filter(|bare| !bare.contains('$')),
        };
        let literal = literal.ok_or_else(|| {
            format!("write the value of {name} in single quotes, on one line, and without variables")
        })?;
        variables.insert(name.to_owned(), literal.to_owned());
    }
    variables.retain(|_, value| !value.is_empty());
    Ok(variables)
}

fn describe(variables: &BTreeMap<String, String>) -> Result<Description, String> {
    let get = |name: &str| variables.get(name).map(String::as_str);
    let list = get("KVORUM_INITIAL_CLUSTER")
        .ok_or("KVORUM_INITIAL_CLUSTER is missing. Use the .env of one of the three machines")?;
    if get("COMPOSE_FILE").is_some_and(|files| {
        !files.split(':').all(|file| file == "compose.yaml" || OVERRIDE_FILES.contains(&file))
    }) {
        return Err(
            "COMPOSE_FILE names further files. Merge them into compose.override.yaml, and remove that line"
                .to_owned(),
        );
    }
    let mut description =
        Description::new(Vec::new(), Platform::Compose, get("KVORUM_IMAGE").map(str::to_owned));
    for entry in list.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
        let (name, url) = entry.split_once('=').unwrap_or_default();
        let host = Host::of_peer_url(url)
            .ok_or_else(|| format!("{entry:?} does not have the form NAME=https://HOST:2380"))?;
        if url != host.peer_url() {
            description.peer_urls.push(url.to_owned());
        }
        description.members.push(Member { name: name.to_owned(), host });
    }
    get("KVORUM_INITIAL_CLUSTER_TOKEN").unwrap_or(list).clone_into(&mut description.token);
    let bound = Host::parse(get("KVORUM_BIND_ADDRESS").unwrap_or("127.0.0.1"))?;
    description.bind_address = if description.members.iter().any(|member| member.host == bound) {
        BindAddress::Host
    } else if bound.is_local() {
        BindAddress::Fixed(bound)
    } else {
        return Err(format!(
            "KVORUM_BIND_ADDRESS={bound} fits only one machine, and is not its host in the member list. All folders share this setting, \
             so adopt a copy of the file that has 0.0.0.0 there"
        ));
    };
    description.has_initial_root_password = false;
    description.settings =
        vec![("auto-replace".to_owned(), get("KVORUM_AUTO_REJOIN").unwrap_or("true").to_owned())];
    for flag in OPTIONS {
        let value = get(&format!("KVORUM_{}", flag.to_ascii_uppercase().replace('-', "_")));
        description.settings.extend(value.map(|value| (flag.to_owned(), value.to_owned())));
    }
    description.environment =
        PASSED_ON.iter().filter_map(|name| Some(((*name).to_owned(), get(name)?.to_owned()))).collect();
    let mut compose = Value::Null;
    // The names of the volumes begin with that of the project.
    if let Some(project) = get("COMPOSE_PROJECT_NAME") {
        compose["name"] = project.into();
    }
    for (service, variable) in [("prometheus", "PROMETHEUS_IMAGE"), ("grafana", "GRAFANA_IMAGE")] {
        if let Some(image) = get(variable) {
            compose["services"][service]["image"] = image.into();
        }
    }
    description.compose = compose.as_mapping().cloned().unwrap_or_default();
    Ok(description)
}

/// Moves the member's image and variables into the description's own keys, and keeps the rest of the file for Compose.
fn add_override(description: &mut Description, text: &str) -> Result<(), String> {
    let mut file: Value = serde_norway::from_str(text).map_err(|error| error.to_string())?;
    file.apply_merge().map_err(|error| error.to_string())?;
    let flat = serde_norway::to_string(&file).map_err(|error| error.to_string())?;
    if flat.contains('$') || [" ./", " ../"].iter().any(|relative| flat.contains(relative)) {
        return Err("variables and relative paths would mean something else in the new folders. Write their values and absolute paths".to_owned());
    }
    let mut member = file
        .get_mut("services")
        .and_then(|services| services.get_mut("member"))
        .and_then(Value::as_mapping_mut);
    if let Some(image) = member.as_mut().and_then(|member| member.shift_remove("image")) {
        description.image = scalar(&image, "image")?;
    }
    let variables: Vec<(String, String)> = match member.and_then(|member| member.shift_remove("environment"))
    {
        Some(Value::Mapping(map)) => map
            .iter()
            .map(|(name, value)| Ok((scalar(name, "environment")?, scalar(value, "environment")?)))
            .collect::<Result<_, String>>()?,
        Some(Value::Sequence(list)) => list
            .iter()
            .filter_map(|item| item.as_str()?.split_once('='))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        _ => Vec::new(),
    };
    for (name, value) in variables {
        let (list, key) = match settings::flag_of_variable(&name) {
            Some(flag) => (&mut description.settings, flag),
            None if name.starts_with("ETCD_") => {
                return Err(format!("{name} is no flag, or one that the folders decide themselves"));
            }
            None => (&mut description.environment, name),
        };
        list.retain(|(other, _)| *other != key);
        list.push((key, value));
    }
    if !file.is_null() {
        let mut merged = file.as_mapping().cloned().ok_or("this is not a Compose file")?;
        // The project's name in `.env` counts before that in a file.
        if description.compose.contains_key("name") {
            merged.shift_remove("name");
        }
        merge(&mut description.compose, merged);
    }
    Ok(())
}

fn merge(target: &mut Mapping, source: Mapping) {
    for (key, value) in source {
        match (target.get_mut(&key), value) {
            (Some(Value::Mapping(inner)), Value::Mapping(more)) => merge(inner, more),
            (_, value) => drop(target.insert(key, value)),
        }
    }
}

/// The names and addresses in a certificate, which clients may use. There are none if the file was deleted.
fn certificate_hosts(path: &Path) -> Vec<String> {
    let read = || {
        let (_, pem) = x509_parser::pem::parse_x509_pem(&std::fs::read(path).ok()?).ok()?;
        let certificate = pem.parse_x509().ok()?;
        let names =
            certificate.subject_alternative_name().ok()??.value.general_names.iter().filter_map(|name| {
                match name {
                    GeneralName::DNSName(name) => Some((*name).to_owned()),
                    GeneralName::IPAddress(bytes) => {
                        let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                        v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from))
                            .ok()
                            .map(|address| address.to_string())
                    }
                    _ => None,
                }
            });
        Some(names.collect())
    };
    read().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIST: &str = "node1=https://10.0.0.1:2380,node2=https://10.0.0.2:2380,node3=https://10.0.0.3:2380";

    fn adopt(more: &str) -> Result<Description, String> {
        describe(&parse_env(&format!(
            "# node1\r\nKVORUM_INITIAL_CLUSTER=old\r\nKVORUM_INITIAL_CLUSTER=\"{LIST}\"\r\n{more}"
        ))?)
    }

    #[test]
    fn adopted_cluster_keeps_its_token_and_gains_no_setting() {
        let description = adopt("").expect("adopted");
        assert_eq!((description.token.as_str(), description.initial_cluster().as_str()), (LIST, LIST));
        assert_eq!(description.settings, [("auto-replace".to_owned(), "true".to_owned())]);
        assert!(!description.has_initial_root_password);
        assert!(description.bind_host(&description.members[0]).is_local());
    }

    #[test]
    fn options_and_overrides_are_carried_over() {
        let env = "export KVORUM_SNAPSHOT_KEEP=8 # two days\nAWS_SECRET_ACCESS_KEY='a$b'\nKVORUM_BIND_ADDRESS=10.0.0.1\nCOMPOSE_PROJECT_NAME=db";
        let mut description = adopt(env).expect("adopted");
        let file = "services: {member: {image: own, mem_limit: 1g, environment: {ETCD_QUOTA_BACKEND_BYTES: 8GiB, TZ: UTC}}}";
        add_override(&mut description, file).expect("merged");
        let description = Description::parse(&description.to_text()).expect("valid");
        let variables = settings::variables(&description, &description.members[1], "/certs");
        for (name, value) in [
            ("ETCD_SNAPSHOT_KEEP", "8"),
            ("ETCD_QUOTA_BACKEND_BYTES", "8GiB"),
            ("ETCD_LISTEN_CLIENT_URLS", "https://10.0.0.2:2379"),
            ("AWS_SECRET_ACCESS_KEY", "a$b"),
            ("TZ", "UTC"),
        ] {
            assert_eq!(variables[name], value);
        }
        let compose =
            serde_norway::from_str("{name: db, services: {member: {mem_limit: 1g}}}").expect("YAML");
        assert_eq!((&description.compose, description.image.as_str()), (&compose, "own"));
        assert!(Description::parse(&description.to_text().replace("mem_limit", "image")).is_err());
    }

    #[test]
    fn what_cannot_be_carried_over_is_refused() {
        for env in [
            "KVORUM_IMAGE=${REGISTRY}/kvorum",
            "COMPOSE_FILE=compose.yaml:more.yaml",
            "KVORUM_BIND_ADDRESS=192.168.0.1",
        ] {
            assert!(adopt(env).is_err(), "{env}");
        }
        for member in
            ["volumes: ['./wal:/wal']", "environment: ['ETCD_LISTEN_PEER_URLS=x']", "mem_limit: $LIMIT"]
        {
            let mut description = adopt("").expect("adopted");
            assert!(
                add_override(&mut description, &format!("services: {{member: {{{member}}}}}")).is_err(),
                "{member}"
            );
        }
    }
}
