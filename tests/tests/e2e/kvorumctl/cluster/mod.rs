//! `kvorumctl cluster`: the folders that it writes, and members that run with their settings. The script in these folders
//! is tested under Docker and systemd.

mod admin;
mod folders;
mod members;
mod steps;

use std::collections::BTreeMap;
use std::fs;
use std::io::{Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use ::tests::etcdctl::kvorumctl_path;
use anyhow::{Context as _, ensure};
use tempfile::TempDir;

use crate::kvorumctl::{stderr_text, stdout_text};

const HOSTS: &str = "--hosts=10.0.0.1,10.0.0.2,10.0.0.3";

/// The content of each file, by its path in the cluster's directory.
type Files = BTreeMap<String, String>;

/// The administrator's working directory. The cluster's directory in it is `prod`.
struct Workstation(TempDir);

impl Workstation {
    fn new() -> anyhow::Result<Self> {
        Ok(Self(tempfile::tempdir()?))
    }

    /// A workstation on which `cluster init` has run.
    fn with_cluster(flags: &[&str]) -> anyhow::Result<Self> {
        let workstation = Self::new()?;
        workstation.succeed("init", flags)?;
        Ok(workstation)
    }

    fn dir(&self) -> &Path {
        self.0.path()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir().join("prod").join(name)
    }

    fn read(&self, name: &str) -> anyhow::Result<String> {
        fs::read_to_string(self.path(name)).with_context(|| name.to_owned())
    }

    fn edit(&self, from: &str, to: &str) -> anyhow::Result<()> {
        let text = self.read("cluster.yaml")?;
        ensure!(text.contains(from), "{text}");
        Ok(fs::write(self.path("cluster.yaml"), text.replace(from, to))?)
    }

    fn kvorumctl(&self, words: &[&str], input: &str) -> anyhow::Result<Output> {
        let mut stdin = tempfile::tempfile()?;
        stdin.write_all(input.as_bytes())?;
        stdin.rewind()?;
        Ok(Command::new(kvorumctl_path()?)
            .args(words)
            .env_clear()
            .current_dir(self.dir())
            .stdin(stdin)
            .output()?)
    }

    fn run(&self, command: &str, flags: &[&str]) -> anyhow::Result<Output> {
        self.kvorumctl(&[&["cluster", command, "--dir=prod"], flags].concat(), "")
    }

    fn succeed(&self, command: &str, flags: &[&str]) -> anyhow::Result<String> {
        let output = self.run(command, flags)?;
        ensure!(output.status.success() && output.stderr.is_empty(), "{command} {flags:?}: {output:?}");
        Ok(stdout_text(&output))
    }

    /// Checks that the command fails with these words, and changes no file.
    fn refuse(&self, command: &str, flags: &[&str], words: &str) -> anyhow::Result<()> {
        let before = self.files()?;
        let output = self.run(command, flags)?;
        ensure!(!output.status.success() && stderr_text(&output).contains(words), "{words}: {output:?}");
        ensure!(self.changes_since(&before)?.is_empty(), "{command} {flags:?} has changed files");
        Ok(())
    }

    fn files(&self) -> anyhow::Result<Files> {
        let (mut files, mut dirs) = (Files::new(), vec![self.path("")]);
        while let Some(dir) = dirs.pop().filter(|dir| dir.exists()) {
            for entry in fs::read_dir(dir)? {
                let path = entry?.path();
                if path.is_dir() {
                    dirs.push(path);
                } else {
                    files.insert(
                        path.strip_prefix(self.path(""))?.display().to_string(),
                        fs::read_to_string(&path)?,
                    );
                }
            }
        }
        Ok(files)
    }

    /// The names of the files that were added, changed or removed.
    fn changes_since(&self, before: &Files) -> anyhow::Result<Vec<String>> {
        let after = self.files()?;
        let names = before.keys().chain(after.keys().filter(|name| !before.contains_key(*name)));
        Ok(names.filter(|name| before.get(*name) != after.get(*name)).cloned().collect())
    }

    /// The variables that a member gets from its folder, under either platform.
    fn variables(&self, member: &str) -> anyhow::Result<BTreeMap<String, String>> {
        if let Ok(text) = self.read(&format!("{member}/cluster.conf")) {
            let pairs = text.lines().filter_map(|line| line.strip_suffix('"')?.split_once("=\""));
            return Ok(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect());
        }
        let file: serde_norway::Value =
            serde_norway::from_str(&self.read(&format!("{member}/compose.cluster.yaml"))?)?;
        let mut variables: BTreeMap<String, String> =
            serde_norway::from_value(file["services"]["member"]["environment"].clone())?;
        // Compose gives `${NAME-DEFAULT}` its default.
        for value in variables.values_mut() {
            if let Some((_, default)) = value.strip_prefix("${").and_then(|rest| rest.split_once('-')) {
                *value = default.trim_end_matches('}').to_owned();
            }
        }
        Ok(variables)
    }

    /// What no command after the first may change.
    fn identity(&self) -> anyhow::Result<Vec<String>> {
        let files = [
            "admin/ca.pem",
            "admin/ca-key.pem",
            "admin/root-password",
            "node1/certs/ca.pem",
            "node1/certs/root-password.bcrypt",
        ];
        let token = self.variables("node1")?.remove("ETCD_INITIAL_CLUSTER_TOKEN").context("no token");
        files.into_iter().map(|name| self.read(name)).chain([token]).collect()
    }

    fn certificate_has_host(&self, member: &str, host: &str) -> bool {
        let lacks = |name: &&str| tls::lacks_host(&self.path(&format!("{member}/certs/{name}")), host);
        self.path(&format!("{member}/certs/server.pem")).exists()
            && !["server.pem", "peer.pem"].iter().any(lacks)
    }
}
