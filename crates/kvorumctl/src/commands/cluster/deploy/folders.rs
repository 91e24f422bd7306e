//! The files of the machines' folders and of the administrator's.
//!
//! INVARIANT: a machine gets neither the CA's key nor root's password.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use stdx::{Sha256, shell_quote};

use super::credentials::{CA_CERT, CLIENT_FILES, Credentials};
use super::description::{Description, Member, Platform};
use super::directory::{ClusterDir, PRIVATE, PRIVATE_EXECUTABLE, create_dir, failed, write_file};
use super::settings;
use crate::error::{CliError, CliResult};
use crate::output::eprint_line;

/// A file of `docker/`. The image's build sees only those that `.dockerignore` lets through.
macro_rules! embedded {
    ($path:literal) => {
        include_str!(concat!("../../../../../../docker/", $path))
    };
}

/// The containers of Prometheus and Grafana have users of their own, and read these files in place. None has a secret.
const MONITORING: [(&str, &str); 4] = [
    ("prometheus/alerts.yaml", embedded!("prometheus/alerts.yaml")),
    ("grafana/dashboards/kvorum.json", embedded!("grafana/dashboards/kvorum.json")),
    ("grafana/provisioning/dashboards/kvorum.yaml", embedded!("grafana/provisioning/dashboards/kvorum.yaml")),
    (
        "grafana/provisioning/datasources/prometheus.yaml",
        embedded!("grafana/provisioning/datasources/prometheus.yaml"),
    ),
];
const PUBLIC: u32 = 0o644;
const PUBLIC_DIR: u32 = 0o755;

const CHECKSUMS: &str = "checksums";
const HEADER: &str = "# `kvorumctl cluster` writes this file from cluster.yaml. Do not edit it.\n";
/// The length of the digests that name a cluster and a set of certificates, in hexadecimal digits.
const DIGEST_DIGITS: usize = 16;

/// The content and the mode of each file, by its path in the folder.
#[derive(Default)]
struct Folder(BTreeMap<String, (Vec<u8>, u32)>);

impl Folder {
    fn add(&mut self, path: &str, content: impl Into<Vec<u8>>, mode: u32) {
        self.0.insert(path.to_owned(), (content.into(), mode));
    }

    /// The list that `sha256sum --check` reads. With it, the script refuses a folder that was copied only in part.
    fn add_checksums(&mut self) {
        let mut list = String::new();
        for (path, (content, _)) in &self.0 {
            let _ = writeln!(list, "{}  {path}", hex_digest(content));
        }
        self.add(CHECKSUMS, list, PRIVATE);
    }

    fn write(&self, root: &Path) -> CliResult {
        create_dir(root, PRIVATE_EXECUTABLE)?;
        for (path, (content, mode)) in &self.0 {
            let is_public = MONITORING.iter().any(|(public, _)| public == path);
            let mut dir = root.to_owned();
            for part in Path::new(path).parent().into_iter().flatten() {
                dir.push(part);
                create_dir(&dir, if is_public { PUBLIC_DIR } else { PRIVATE_EXECUTABLE })?;
            }
            write_file(&root.join(path), content, *mode)?;
        }
        Ok(())
    }
}

pub(super) fn write(dir: &ClusterDir, description: &Description, credentials: &Credentials) -> CliResult {
    admin_folder(description, &credentials.password).write(&dir.admin())?;
    for member in &description.members {
        machine_folder(description, member, credentials)?.write(&dir.path().join(&member.name))?;
    }
    for entry in fs::read_dir(dir.path()).map_err(failed("read", dir.path()))?.flatten() {
        let is_listed = description.members.iter().any(|member| entry.file_name() == *member.name);
        if !is_listed && entry.path().join(CHECKSUMS).exists() {
            eprint_line(&format!(
                "warning: {} belongs to no member in cluster.yaml. Remove that member from the cluster, and delete the folder",
                entry.path().display()
            ));
        }
    }
    Ok(())
}

fn admin_folder(description: &Description, password: &str) -> Folder {
    let endpoints: Vec<String> = description.members.iter().map(|member| member.host.client_url()).collect();
    let login = [("ENDPOINTS", shell_quote(endpoints.join(","))), ("PASSWORD", shell_quote(password))];
    let image = [("IMAGE", shell_quote(&description.image))];
    let mut folder = Folder::default();
    let mut env = fill(embedded!("cluster/admin-env.sh"), &login);
    if settings::is_on(description, "client-cert-auth") {
        for (variable, file) in ["ETCDCTL_CERT", "ETCDCTL_KEY"].into_iter().zip(CLIENT_FILES) {
            let path = format!("\"${{ETCDCTL_CACERT%/*}}/{file}\"");
            let _ = writeln!(env, "export {variable}={path} {variable}_FILE={path}");
        }
    }
    folder.add("env", env, PRIVATE);
    folder.add("kvorumctl", fill(embedded!("cluster/admin-kvorumctl"), &image), PRIVATE_EXECUTABLE);
    folder.add("curlrc", format!("user = \"root:{}\"\n", escape(password, &['\\', '"'])), PRIVATE);
    folder
}

fn machine_folder(
    description: &Description,
    member: &Member,
    credentials: &Credentials,
) -> Result<Folder, CliError> {
    let mut folder = Folder::default();
    let mut all = Vec::new();
    for (name, content) in &credentials.member_files {
        folder.add(
            &format!("certs/{name}"),
            content.clone(),
            if *name == CA_CERT { PUBLIC } else { PRIVATE },
        );
        all.extend(content);
    }
    let certs = short_digest(&all);
    match description.platform {
        Platform::Compose => add_compose_files(&mut folder, description, member, &format!("/certs/{certs}"))?,
        Platform::Systemd => {
            add_systemd_files(&mut folder, description, member, &format!("/etc/kvorum/cluster/{certs}"));
        }
    }
    let other_dirs: Vec<String> = settings::other_dirs(description).into_iter().map(shell_quote).collect();
    let facts = [
        ("CLUSTER", short_digest(description.token.as_bytes())),
        ("HOST", member.host.to_string()),
        ("IS_BEHIND_NAT", settings::is_on(description, "peer-skip-client-san-verification").to_string()),
        ("CERTS", certs),
        ("DATA_DIR", shell_quote(settings::data_dir(description))),
        ("BACKUP_DIR", shell_quote(settings::backup_dir(description).unwrap_or_default())),
        ("OTHER_DIRS", other_dirs.join(" ")),
    ];
    folder.add("lib/facts.sh", fill(embedded!("cluster/facts.sh"), &facts), PRIVATE);
    folder.add("lib/restart-member", embedded!("restart-member"), PRIVATE);
    folder.add("member", embedded!("cluster/member"), PRIVATE_EXECUTABLE);
    folder.add_checksums();
    Ok(folder)
}

fn add_compose_files(
    folder: &mut Folder,
    description: &Description,
    member: &Member,
    certs_dir: &str,
) -> CliResult {
    let literal = |text: &str| Value::from(text.replace('$', "$$"));
    let variables = settings::variables(description, member, certs_dir);
    let mut environment: serde_json::Map<_, _> =
        variables.into_iter().map(|(name, value)| (name, literal(&value))).collect();
    // The Compose file would set it to nothing, and an image before 0.9.0 warns of that.
    environment.entry("ETCD_AUTO_COMPACTION_AT_QUOTA").or_insert(Value::Null);
    // The script changes these for one start.
    environment.shift_remove("ETCD_LISTEN_CLIENT_URLS");
    environment
        .insert("ETCD_INITIAL_CLUSTER_STATE".to_owned(), "${KVORUM_INITIAL_CLUSTER_STATE-existing}".into());
    environment.insert("ETCD_CONFIG_FILE".to_owned(), "${KVORUM_CONFIG_FILE:-}".into());
    for name in ["ETCDCTL_CACERT", "ETCDCTL_CA_FILE"] {
        environment.insert(name.to_owned(), format!("{certs_dir}/{CA_CERT}").into());
    }
    let mut volumes = vec![json!("certs:/certs:ro")];
    volumes.extend(settings::other_dirs(description).into_iter().map(|dir| {
        json!({"type": "bind", "source": literal(dir), "target": literal(dir), "bind": {"create_host_path": false, "selinux": "z"}})
    }));
    let own = json!({
        "services": {"member": {"environment": environment, "volumes": volumes}},
        "volumes": {"certs": {"name": "kvorum-machine-certs", "external": true}},
    });
    // JSON is YAML, and no version of YAML reads its strings as anything else.
    folder.add("compose.cluster.yaml", format!("{HEADER}{own:#}\n"), PRIVATE);
    let mut files = "compose.yaml:compose.cluster.yaml".to_owned();
    if !description.compose.is_empty() {
        let extra = serde_norway::to_string(&description.compose)
            .map_err(|error| CliError::general(format!("compose: {error}")))?;
        folder.add("compose.extra.yaml", format!("{HEADER}{extra}"), PRIVATE);
        files.push_str(":compose.extra.yaml");
    }
    let env = format!(
        "{HEADER}COMPOSE_FILE={files}\nKVORUM_IMAGE={}\nKVORUM_NAME={}\nKVORUM_ADVERTISE_HOST={}\nKVORUM_BIND_ADDRESS={}\n\
         KVORUM_INITIAL_CLUSTER={}\nKVORUM_INITIAL_CLUSTER_STATE=existing\n",
        description.image,
        member.name,
        member.host.in_url(),
        description.bind_host(member).in_url(),
        description.initial_cluster()
    );
    folder.add(".env", env, PRIVATE);
    folder.add("compose.yaml", embedded!("compose.machine.yaml"), PRIVATE);
    folder.add("lib/platform.sh", embedded!("cluster/compose.sh"), PRIVATE);
    for (path, content) in MONITORING {
        folder.add(path, content, PUBLIC);
    }
    Ok(())
}

fn add_systemd_files(folder: &mut Folder, description: &Description, member: &Member, certs_dir: &str) {
    let mut text = HEADER.to_owned();
    for (name, value) in settings::variables(description, member, certs_dir) {
        // Between double quotes, systemd and bash have the same escapes.
        let _ = writeln!(text, "{name}=\"{}\"", escape(&value, &['\\', '"', '$', '`']));
    }
    folder.add("cluster.conf", text, PRIVATE);
    folder.add("lib/platform.sh", embedded!("cluster/systemd.sh"), PRIVATE);
}

/// Replaces each `@NAME@` in one pass, so that a value is never taken for a placeholder.
fn fill(template: &str, values: &[(&str, String)]) -> String {
    let fill_line = |line: &str| {
        let mut filled = values.iter().filter_map(|(name, value)| {
            line.split_once(&format!("@{name}@")).map(|(before, after)| [before, value, after].concat())
        });
        filled.next().unwrap_or_else(|| line.to_owned())
    };
    template.split_inclusive('\n').map(fill_line).collect()
}

fn escape(text: &str, special: &[char]) -> String {
    text.chars().flat_map(|char| special.contains(&char).then_some('\\').into_iter().chain([char])).collect()
}

fn hex_digest(content: &[u8]) -> String {
    hex::encode(Sha256::digest(content))
}

fn short_digest(content: &[u8]) -> String {
    hex_digest(content)[..DIGEST_DIGITS].to_owned()
}
