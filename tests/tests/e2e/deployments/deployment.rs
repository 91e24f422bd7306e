//! A file in `tests/scenarios/deployments`: how a user starts etcd, and how that is adapted to run in a test.
//!
//! Only addresses, ports and parent directories of paths are replaced.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use tests::{ServerBinary, etcdctl};

/// Addresses in the files, in the order of the members, and their replacements.
const ADDRESSES: [(&str, &str); 3] =
    [("10.0.1.10", "127.0.0.2"), ("10.0.1.11", "127.0.0.3"), ("10.0.1.12", "127.0.0.4")];
/// Ports in the files.
const PORTS: [&str; 5] = ["2379", "2380", "2381", "2382", "4001"];
/// Folders in the files, and their replacements in the test's directory.
const DIRS: [(&str, &str); 4] =
    [("/etc/", "etc"), ("/var/lib/", "var/lib"), ("/usr/local/bin/", "bin"), ("/usr/bin/", "bin")];

/// The parsed file; see the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Deployment {
    certificates: Vec<Vec<String>>,
    files: Vec<(String, String)>,
    variables: BTreeMap<String, String>,
    /// The shell command that starts each member.
    pub(crate) commands: Vec<String>,
    /// Whether the member must notify the service manager.
    pub(crate) notifies: bool,
}

/// The replacements for a test run.
#[derive(Debug)]
pub(crate) struct Sandbox {
    pub(crate) dir: PathBuf,
    ports: Vec<(String, u16)>,
}

impl Sandbox {
    /// Finds free ports, and creates links to our program with the names that the files use.
    pub(crate) fn new(dir: &Path) -> anyhow::Result<Self> {
        let mut ports = Vec::new();
        for known in PORTS {
            ports.push((known.to_owned(), ::tests::free_port()?));
        }
        fs::create_dir_all(dir.join("bin"))?;
        for name in ["etcd", "kvorum"] {
            symlink(ServerBinary::kvorum()?.path, dir.join("bin").join(name))?;
        }
        Ok(Self { dir: dir.to_owned(), ports })
    }

    /// Replaces ports, directories and addresses. `own` is the member's own address, used for `127.0.0.1` and
    /// `localhost`.
    fn rewrite_addresses_and_paths(&self, text: &str, own: &str) -> String {
        let mut text = text.to_owned();
        for (known, port) in &self.ports {
            text = text.replace(&format!(":{known}"), &format!(":{port}"));
        }
        for (known, here) in DIRS {
            text = text.replace(known, &format!("{}/", self.dir.join(here).display()));
        }
        text = text.replace("127.0.0.1", own).replace("//localhost", &format!("//{own}"));
        for (known, here) in ADDRESSES {
            text = text.replace(known, here);
        }
        text
    }

    /// The replacement for port 2379.
    pub(crate) fn client_port(&self) -> u16 {
        self.ports.first().map_or(0, |(_, port)| *port)
    }

    /// The replacement for a path in the file.
    fn path(&self, path: &str) -> PathBuf {
        self.rewrite_addresses_and_paths(path, "").into()
    }
}

impl Deployment {
    /// Reads a file by its name.
    pub(crate) fn read(name: &str) -> anyhow::Result<Self> {
        let path = tests::repository_root().join("tests/scenarios/deployments").join(format!("{name}.txt"));
        let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        let mut deployment = Self::default();
        for section in text.split("\n=== ").skip(1) {
            let (head, body) = section.split_once('\n').context("a section has lines")?;
            match head.split_once(' ').unwrap_or((head, "")) {
                ("certificates", _) => {
                    let words = |line: &str| line.split(' ').map(str::to_owned).collect();
                    deployment.certificates = body.lines().map(words).collect();
                }
                ("file", path) => deployment.files.push((path.to_owned(), format!("{body}\n"))),
                ("environment", _) => deployment.variables.extend(parse_variables(body)),
                ("command", _) => deployment.commands.push(body.to_owned()),
                ("unit", _) => deployment.parse_unit(body)?,
                ("manifest", _) => deployment.parse_manifest(body)?,
                (other, _) => bail!("{name}: a section {other}"),
            }
        }
        ensure!(!deployment.commands.is_empty(), "{name} starts nothing");
        Ok(deployment)
    }

    /// Our own systemd unit and configuration file, on a machine that also has Red Hat's etcd configuration.
    pub(crate) fn shipped_systemd_unit() -> anyhow::Result<Self> {
        let read =
            |name: &str| fs::read_to_string(tests::repository_root().join("docker/systemd").join(name));
        let mut deployment = Self { files: Self::read("redhat")?.files, ..Self::default() };
        deployment.files.push(("/etc/kvorum/kvorum.conf".to_owned(), read("kvorum.conf")?));
        deployment.parse_unit(&read("kvorum.service")?)?;
        Ok(deployment)
    }

    /// Our own static pod, with the certificates that kubeadm creates.
    pub(crate) fn shipped_static_pod() -> anyhow::Result<Self> {
        let mut deployment = Self { certificates: Self::read("kubeadm")?.certificates, ..Self::default() };
        deployment.parse_manifest(&fs::read_to_string(
            tests::repository_root().join("docker/kubernetes/static-pod.yaml"),
        )?)?;
        Ok(deployment)
    }

    /// Finds the command that systemd would run.
    fn parse_unit(&mut self, text: &str) -> anyhow::Result<()> {
        let joined = text.replace("\\\n", " ");
        let values = |key: &str| -> Vec<String> {
            let value = |line: &str| line.strip_prefix(key)?.strip_prefix('=').map(str::to_owned);
            joined.lines().filter_map(value).collect()
        };
        for assignment in values("Environment") {
            self.variables.extend(parse_variables(&assignment.replace("%H", "host")));
        }
        for path in values("EnvironmentFile") {
            // The unit's name is etcd. With a leading dash, the file may be missing.
            let needed = path.trim_start_matches('-').replace("%p", "etcd");
            match self.files.iter().find(|(known, _)| *known == needed) {
                Some((_, text)) => self.variables.extend(parse_variables(text)),
                None => ensure!(path.starts_with('-'), "{path} does not exist"),
            }
        }
        self.notifies = values("Type") == ["notify"];
        self.commands.extend(values("ExecStart"));
        Ok(())
    }

    /// Finds the command that the kubelet would run: the list below `command`, with variables replaced.
    fn parse_manifest(&mut self, text: &str) -> anyhow::Result<()> {
        let (_, list) = text.split_once("command:\n").context("a manifest has a command")?;
        let words = list.lines().map_while(|line| line.trim().strip_prefix("- "));
        let dataset = |word: &str| {
            let mut word = word.to_owned();
            for (name, value) in &self.variables {
                word = word.replace(&format!("$({name})"), value);
            }
            format!("'{word}'")
        };
        self.commands.push(words.map(dataset).collect::<Vec<_>>().join(" "));
        Ok(())
    }

    /// Creates the files and certificates.
    pub(crate) fn create_files(&self, sandbox: &Sandbox) -> anyhow::Result<()> {
        for dir in ["var/lib/etcd", "var/lib/etcd-wal", "var/lib/kvorum"] {
            fs::create_dir_all(sandbox.dir.join(dir))?;
        }
        for (path, text) in &self.files {
            let path = sandbox.path(path);
            fs::create_dir_all(path.parent().context("a directory")?)?;
            fs::write(path, sandbox.rewrite_addresses_and_paths(text, ADDRESSES[0].1))?;
        }
        let hosts = "127.0.0.1,127.0.0.2,127.0.0.3,127.0.0.4,localhost";
        let made = Command::new(etcdctl::kvorumctl_path()?)
            .args(["tls", "init", "--dir", "certs", "--hosts", hosts])
            .current_dir(&sandbox.dir)
            .output()?;
        ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        for line in &self.certificates {
            let (kind, paths) = line.split_first().context("a kind")?;
            // Some files use one certificate pair for clients and members, so each pair must be valid for both.
            let names = match kind.as_str() {
                "ca" => vec!["ca.pem".to_owned()],
                _ => vec!["peer.pem".to_owned(), "peer-key.pem".to_owned()],
            };
            for (name, path) in names.iter().zip(paths) {
                let path = sandbox.path(path);
                fs::create_dir_all(path.parent().context("a directory")?)?;
                fs::copy(sandbox.dir.join("certs").join(name), path)?;
            }
        }
        Ok(())
    }

    /// Whether clients need certificates.
    pub(crate) fn is_secure(&self) -> bool {
        !self.certificates.is_empty()
    }

    /// The command that starts a member.
    pub(crate) fn command(&self, sandbox: &Sandbox, number: usize) -> anyhow::Result<Command> {
        let (_, own) = ADDRESSES.get(number).context("three members at most")?;
        let line = self.commands.get(number).context("no such member")?;
        let dir = sandbox.dir.join(format!("member{number}"));
        fs::create_dir_all(&dir)?;
        let mut command = Command::new("/bin/sh");
        command.arg("-c").arg(format!("exec {}", sandbox.rewrite_addresses_and_paths(line, own)));
        command.env_clear().current_dir(dir).stdin(Stdio::null());
        let old = std::env::var("PATH").unwrap_or_default();
        command.env("PATH", format!("{}:{old}", sandbox.dir.join("bin").display()));
        command.envs(
            self.variables
                .iter()
                .map(|(name, value)| (name, sandbox.rewrite_addresses_and_paths(value, own))),
        );
        Ok(command)
    }

    /// The client URL of a member.
    pub(crate) fn url(&self, sandbox: &Sandbox, number: usize) -> String {
        let scheme = if self.is_secure() { "https" } else { "http" };
        let address = ADDRESSES.get(number).map_or("", |(_, here)| *here);
        format!("{scheme}://{address}:{}", sandbox.client_port())
    }
}

/// Parses lines like `NAME=VALUE`, with or without quotes.
fn parse_variables(text: &str) -> Vec<(String, String)> {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    let pair = |line: &str| {
        let (name, value) = line.split_once('=')?;
        let value = value.strip_prefix('"').and_then(|value| value.strip_suffix('"')).unwrap_or(value);
        Some((name.to_owned(), value.to_owned()))
    };
    lines.filter_map(pair).collect()
}
