//! The files of the machines' folders and of the administrator's.
//!
//! INVARIANT: a machine gets neither the CA's key nor root's password.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::{fs, io};

use serde_json::{Value, json};
use stdx::{Sha256, shell_quote};

use super::credentials::{CA_CERT, CLIENT_FILES, Credentials};
use super::description::{Description, Member, Platform};
use super::directory::{
    ClusterDir, PRIVATE, PRIVATE_EXECUTABLE, create_dir, failed, remove_file, write_file,
};
use super::settings;
use super::spec::{
    CERTS_DIR, INITIAL_CLUSTER, INITIAL_CLUSTER_STATE, SETTINGS_DIGEST, SPEC_FILE, Spec, Variables,
};
use crate::error::{CliError, CliResult};

/// A file of `docker/`. The image's build sees only those that `.dockerignore` lets through.
macro_rules! embedded {
    ($path:literal) => {
        include_str!(concat!("../../../../../../docker/", $path))
    };
}

const COMPOSE_FILE: &str = embedded!("compose.machine.yaml");
const MONITORING: [(&str, &str); 4] = [
    ("prometheus/alerts.yaml", embedded!("prometheus/alerts.yaml")),
    ("grafana/dashboards/kvorum.json", embedded!("grafana/dashboards/kvorum.json")),
    ("grafana/provisioning/dashboards/kvorum.yaml", embedded!("grafana/provisioning/dashboards/kvorum.yaml")),
    (
        "grafana/provisioning/datasources/prometheus.yaml",
        embedded!("grafana/provisioning/datasources/prometheus.yaml"),
    ),
];
/// The containers of Prometheus and Grafana have users of their own, and read these directories in place. The machine's other
/// users cannot enter the folder around them.
const PUBLIC_DIRS: [&str; 2] = ["prometheus/", "grafana/"];
const PUBLIC: u32 = 0o644;
const PUBLIC_DIR: u32 = 0o755;
/// The user of the image.
const CONTAINER_USER: u64 = 65532;

pub(super) const CHECKSUMS: &str = "checksums";
const HEADER: &str = "# `kvorumctl cluster` writes this file from cluster.yaml. Do not edit it.\n";
/// The length of a digest that names a cluster or a set of files, in hexadecimal digits.
const DIGEST_DIGITS: usize = 16;

/// The content and the mode of each file, by its path in the folder.
#[derive(Default)]
struct Folder(BTreeMap<String, (Vec<u8>, u32)>);

impl Folder {
    fn add(&mut self, path: &str, content: impl Into<Vec<u8>>, mode: u32) {
        self.0.insert(path.to_owned(), (content.into(), mode));
    }

    /// The list that `sha256sum -c` reads. With it, the script refuses a folder that was copied only in part.
    fn checksums(&self) -> String {
        let mut list = String::new();
        for (path, (content, _)) in &self.0 {
            let _ = writeln!(list, "{}  {path}", hex::encode(Sha256::digest(content)));
        }
        list
    }

    fn write(&self, root: &Path) -> CliResult {
        create_dir(root, PRIVATE_EXECUTABLE)?;
        for (path, (content, mode)) in &self.0 {
            let is_public = PUBLIC_DIRS.iter().any(|dir| path.starts_with(dir));
            let mut dir = root.to_owned();
            for part in Path::new(path).parent().into_iter().flatten() {
                dir.push(part);
                create_dir(&dir, if is_public { PUBLIC_DIR } else { PRIVATE_EXECUTABLE })?;
            }
            write_file(&root.join(path), content, *mode)?;
        }
        // The scripts of another version.
        for entry in fs::read_dir(root.join("lib")).into_iter().flatten().flatten() {
            if !self.0.contains_key(&format!("lib/{}", entry.file_name().display())) {
                remove_file(&entry.path())?;
            }
        }
        Ok(())
    }
}

/// Writes all folders, and returns what each machine's folder asks for.
pub(super) fn write(
    dir: &ClusterDir,
    description: &Description,
    credentials: &Credentials,
) -> Result<Vec<Spec>, CliError> {
    admin_folder(description, &credentials.password).write(&dir.admin())?;
    let write_machine = |member: &Member| {
        let path = dir.path().join(&member.name);
        let (folder, spec) =
            machine_folder(description, member, credentials).map_err(failed("write", &path))?;
        folder.write(&path).map(|()| spec)
    };
    description.members.iter().map(write_machine).collect()
}

fn admin_folder(description: &Description, password: &str) -> Folder {
    let endpoints: Vec<String> = description.members.iter().map(|member| member.host.client_url()).collect();
    let login = [("ENDPOINTS", shell_quote(endpoints.join(","))), ("PASSWORD", shell_quote(password))];
    let image = [("IMAGE", shell_quote(&description.image))];
    let mut folder = Folder::default();
    let mut env = fill(embedded!("cluster/admin-env.sh"), &login);
    if settings::needs_client_cert(description) {
        for (variable, file) in ["ETCDCTL_CERT", "ETCDCTL_KEY"].into_iter().zip(CLIENT_FILES) {
            let path = format!("\"${{ETCDCTL_CACERT%/*}}/{file}\"");
            let _ = writeln!(env, "export {variable}={path} {variable}_FILE={path}");
        }
    }
    folder.add("env", env, PRIVATE);
    folder.add("apply", embedded!("cluster/admin-apply"), PRIVATE_EXECUTABLE);
    folder.add("relay.sh", embedded!("cluster/relay.sh"), PRIVATE);
    folder.add("kvorumctl", fill(embedded!("cluster/admin-kvorumctl"), &image), PRIVATE_EXECUTABLE);
    folder.add("curlrc", format!("user = \"root:{}\"\n", escape(password, &['\\', '"'])), PRIVATE);
    folder
}

fn machine_folder(
    description: &Description,
    member: &Member,
    credentials: &Credentials,
) -> io::Result<(Folder, Spec)> {
    let is_compose = description.platform == Platform::Compose;
    let mut folder = if is_compose { monitoring_files(description, credentials) } else { Folder::default() };
    let extra = serde_norway::to_string(&description.compose).map_err(io::Error::other)?;
    // The Compose files also decide how Prometheus and Grafana run.
    let monitoring = digest(json!([folder.checksums(), COMPOSE_FILE, extra]).to_string());
    let variables = if is_compose {
        folder.add("lib/certs.tar", certificates_tar(credentials)?, PRIVATE);
        add_compose_files(&mut folder, description, member, &extra, &monitoring)
    } else {
        add_systemd_files(&mut folder, description, member)
    };
    for (name, content) in &credentials.member_files {
        folder.add(
            &format!("certs/{name}"),
            content.clone(),
            if *name == CA_CERT { PUBLIC } else { PRIVATE },
        );
    }
    let cluster = digest(&description.token);
    let mut facts = String::new();
    let project = description.compose.get("name").and_then(|name| name.as_str()).unwrap_or("kvorum-machine");
    for (name, value) in [
        ("OWNER", &*format!("{cluster} {} {}", member.name, member.host)),
        ("HOST", &member.host.to_string()),
        ("IMAGE", &description.image),
        ("PROJECT", project),
        ("DATA_DIR", settings::data_dir(description)),
        ("BACKUP_DIR", settings::backup_dir(description).unwrap_or_default()),
    ] {
        let _ = writeln!(facts, "{name}={}", shell_quote(value));
    }
    let other_dirs: Vec<String> = settings::other_dirs(description).into_iter().map(shell_quote).collect();
    let _ = writeln!(facts, "OTHER_DIRS=({})", other_dirs.join(" "));
    let platform = if is_compose { embedded!("cluster/compose.sh") } else { embedded!("cluster/systemd.sh") };
    folder.add("lib/platform.sh", fill(platform, &[("FACTS", facts)]), PRIVATE);
    folder.add("lib/machine", embedded!("cluster/machine"), PRIVATE);
    folder.add("lib/relay.sh", embedded!("cluster/relay.sh"), PRIVATE);
    folder.add("member", embedded!("cluster/member"), PRIVATE_EXECUTABLE);
    let spec = Spec {
        image: is_compose.then(|| description.image.clone()),
        cluster,
        variables,
        extra_hosts: description.extra_hosts.clone(),
        files: digest(folder.checksums()),
        monitoring,
        is_monitor: description.monitor.as_ref() == Some(&member.name),
    };
    folder.add(SPEC_FILE, serde_json::to_string(&spec)? + "\n", PRIVATE);
    folder.add(CHECKSUMS, folder.checksums(), PRIVATE);
    Ok((folder, spec))
}

/// The member's variables, with a digest of them and of `files`, which also decide how it runs.
fn member_variables(description: &Description, member: &Member, certs: &str, files: &[&str]) -> Variables {
    let mut variables = settings::variables(description, member, &format!("{certs}/{CERTS_DIR}"));
    let covered = json!([variables, files]).to_string();
    variables.insert(SETTINGS_DIGEST.to_owned(), digest(covered));
    variables
}

fn add_compose_files(
    folder: &mut Folder,
    description: &Description,
    member: &Member,
    extra: &str,
    monitoring: &str,
) -> Variables {
    let other_dirs = settings::other_dirs(description);
    let variables =
        member_variables(description, member, "/certs", &[&[COMPOSE_FILE, extra][..], &other_dirs].concat());
    let literal = |text: &str| text.replace('$', "$$");
    let mut environment: serde_json::Map<_, _> =
        variables.iter().map(|(name, value)| (name.clone(), literal(value).into())).collect();
    // A step changes these for one container.
    let overridable = |name: &str| {
        format!("${{{}-{}}}", compose_variable(name), variables.get(name).map_or("", String::as_str))
    };
    for name in [INITIAL_CLUSTER, INITIAL_CLUSTER_STATE, "ETCD_CONFIG_FILE"] {
        environment.insert(name.to_owned(), overridable(name).into());
    }
    for name in ["ETCDCTL_CACERT", "ETCDCTL_CA_FILE"] {
        environment.insert(name.to_owned(), format!("/certs/{CERTS_DIR}/{CA_CERT}").into());
    }
    let mount = |dir: &&str| json!({"type": "bind", "source": literal(dir), "target": literal(dir), "bind": {"create_host_path": false, "selinux": "z"}});
    let own = json!({"services": {
        "member": {"environment": environment, "volumes": other_dirs.iter().map(mount).collect::<Value>()},
        "prometheus": {"labels": {"kvorum.files": monitoring}},
    }});
    // JSON is YAML, and no version of YAML reads its strings as anything else.
    folder.add("compose.cluster.yaml", format!("{HEADER}{own:#}\n"), PRIVATE);
    let mut files = "compose.yaml:compose.cluster.yaml".to_owned();
    if !description.compose.is_empty() {
        folder.add("compose.extra.yaml", format!("{HEADER}{extra}"), PRIVATE);
        files.push_str(":compose.extra.yaml");
    }
    folder.add(
        ".env",
        format!("{HEADER}COMPOSE_FILE={files}\nKVORUM_IMAGE={}\n", description.image),
        PRIVATE,
    );
    folder.add("compose.yaml", COMPOSE_FILE, PRIVATE);
    variables
}

/// The variable of Compose that overrides this one of the member. With the same name, a user's shell could set it by accident.
pub(super) fn compose_variable(name: &str) -> String {
    name.replacen("ETCD_", "KVORUM_", 1)
}

fn certificates_tar(credentials: &Credentials) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, content) in &credentials.member_files {
        let mut header = tar::Header::new_ustar();
        header.set_size(content.len() as u64);
        header.set_mode(PRIVATE);
        header.set_uid(CONTAINER_USER);
        header.set_gid(CONTAINER_USER);
        archive.append_data(&mut header, name, content.as_slice())?;
    }
    archive.into_inner()
}

fn monitoring_files(description: &Description, credentials: &Credentials) -> Folder {
    let mut folder = Folder::default();
    for (path, content) in MONITORING {
        folder.add(path, content, PUBLIC);
    }
    let ca = credentials.member_files.iter().filter(|(name, _)| *name == CA_CERT);
    for (name, content) in ca.chain(&credentials.monitoring_files) {
        folder.add(&format!("prometheus/{name}"), content.clone(), PUBLIC);
    }
    let targets: Vec<String> =
        description.members.iter().map(|member| format!("{}:2382", member.host.in_url())).collect();
    let config = json!({
        "global": {"scrape_interval": "10s", "evaluation_interval": "10s"},
        "rule_files": ["alerts.yaml"],
        "scrape_configs": [{
            "job_name": "etcd",
            "scheme": "https",
            "tls_config": {"ca_file": CA_CERT, "cert_file": "monitoring.pem", "key_file": "monitoring-key.pem"},
            "static_configs": [{"targets": targets}],
        }],
    });
    folder.add("prometheus/prometheus.yaml", format!("{HEADER}{config:#}\n"), PUBLIC);
    folder
}

fn add_systemd_files(folder: &mut Folder, description: &Description, member: &Member) -> Variables {
    let mut drop_in = format!(
        "{HEADER}[Unit]\nRequiresMountsFor=\"{}\"\n[Service]\nEnvironmentFile=\nEnvironmentFile=-/etc/kvorum/kvorum.conf\n\
         EnvironmentFile=/etc/kvorum/cluster.conf\nEnvironmentFile=-/run/kvorum-bootstrap.conf\n",
        settings::data_dir(description)
    );
    for dir in settings::other_dirs(description) {
        let _ = writeln!(drop_in, "ReadWritePaths=\"-{dir}\"");
    }
    let variables = member_variables(description, member, "/etc/kvorum/cluster", &[&drop_in]);
    let mut text = HEADER.to_owned();
    for (name, value) in &variables {
        let _ = writeln!(text, "{name}=\"{}\"", escape(value, &['\\', '"', '$', '`']));
    }
    folder.add("cluster.conf", text, PRIVATE);
    folder.add("lib/drop-in.conf", drop_in, PRIVATE);
    variables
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

pub(super) fn digest(content: impl AsRef<[u8]>) -> String {
    hex::encode(Sha256::digest(content.as_ref()))[..DIGEST_DIGITS].to_owned()
}
