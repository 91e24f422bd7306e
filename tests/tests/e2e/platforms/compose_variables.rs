//! What the members of `compose.yaml` get from `.env`, by both versions of Compose. Their `config` needs no Docker engine.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, Output};

use ::tests::node::cache_dir;
use ::tests::{ServerBinary, repository_root};
use anyhow::{Context as _, ensure};
use tempfile::TempDir;

/// Gives `config` to Compose, and prints each `up`. All members serve, and are up to date.
const DOCKER: &str = r#"#!/bin/bash
case "$*" in
  'compose config'*) exec "$COMPOSE" "${@:2}" ;;
  'compose --dry-run up'*) echo Running ;;
  'compose up'*) echo "$*" ;;
  inspect*) echo running ;;
esac
"#;
const FILES: [&str; 3] = ["compose.yaml", "docker/compose.tls.yaml", "docker/rolling-restart"];

/// A fresh clone, and a version of Compose.
struct Checkout {
    dir: TempDir,
    compose: PathBuf,
}

impl Checkout {
    fn for_each_version(test: impl Fn(&Self) -> anyhow::Result<()>) -> anyhow::Result<()> {
        for compose in [cache_dir()?.join("docker-compose"), "/usr/bin/docker-compose".into()] {
            let checkout = Self { dir: tempfile::tempdir()?, compose };
            let dir = checkout.dir.path();
            fs::create_dir_all(dir.join("docker"))?;
            for file in FILES {
                fs::copy(repository_root().join(file), dir.join(file))?;
            }
            fs::create_dir(dir.join("bin"))?;
            fs::write(dir.join("bin/docker"), DOCKER)?;
            fs::set_permissions(dir.join("bin/docker"), Permissions::from_mode(0o755))?;
            test(&checkout).with_context(|| checkout.compose.display().to_string())?;
        }
        Ok(())
    }

    fn write_env(&self, text: &str) -> anyhow::Result<()> {
        Ok(fs::write(self.dir.path().join(".env"), text)?)
    }

    fn run(&self, script: &str) -> anyhow::Result<Output> {
        let path = format!("{}/bin:/usr/bin:/bin", self.dir.path().display());
        let mut command = Command::new("bash");
        command.env_clear().env("PATH", path).env("COMPOSE", &self.compose);
        Ok(command.current_dir(self.dir.path()).args(["-c", script]).output()?)
    }

    /// The variables of infra1 that have a value, if the shell has these `exports`.
    fn variables(&self, exports: &str) -> anyhow::Result<BTreeMap<String, String>> {
        let output = self.run(&format!("{exports} docker compose config"))?;
        ensure!(output.status.success() && output.stderr.is_empty(), "{output:?}");
        let file: serde_norway::Value = serde_norway::from_slice(&output.stdout)?;
        let all: BTreeMap<String, Option<String>> =
            serde_norway::from_value(file["services"]["infra1"]["environment"].clone())?;
        Ok(all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect())
    }

    /// Checks the values that a member takes from those variables.
    fn expect_settings(&self, expected: &[(&str, &str)]) -> anyhow::Result<()> {
        let mut show = Command::new(ServerBinary::kvorum()?.path);
        let output = show.args(["config", "show"]).env_clear().envs(self.variables("")?).output()?;
        let shown = String::from_utf8(output.stdout)?;
        for (flag, value) in expected {
            let has_value = |line: &str| {
                let mut words = line.split_whitespace().map(|word| word.trim_matches(['"', '\'', ':']));
                words.next() == Some(flag) && words.next() == Some(value)
            };
            ensure!(shown.lines().any(has_value), "{flag} is not {value}: {shown}");
        }
        Ok(())
    }
}

#[test]
#[ignore = "make test-interop: needs both versions of Compose"]
fn members_get_their_flags_from_the_env_file_and_nothing_else() -> anyhow::Result<()> {
    Checkout::for_each_version(|checkout| {
        let fresh = checkout.variables("")?;
        checkout.expect_settings(&[("name", "infra1"), ("auto-replace", "true")])?;
        checkout.write_env("DB_PASSWORD=secret\nETCD_PASSWORD=secret\nETCD_NAME=a\nETCD_DATA_DIR=/a\n")?;
        assert_eq!(checkout.variables("ETCD_CERT_FILE=/a ETCD_FORCE_NEW_CLUSTER=true")?, fresh);

        checkout.write_env("ETCD_MAX_LEVEL=7\nETCD_MAX_TXN_OPS=500\nETCD_LOG_LEVEL=warn\n")?;
        let clean = checkout.variables("")?;
        checkout.expect_settings(&[("max-level", "7"), ("max-txn-ops", "500")])?;
        checkout
            .write_env("\u{feff}ETCD_MAX_LEVEL=7\r\nETCD_MAX_TXN_OPS=\"500\"\r\nETCD_LOG_LEVEL='warn'\r\n")?;
        assert_eq!(checkout.variables("")?, clean);

        checkout.write_env(
            "COMPOSE_FILE=compose.yaml:docker/compose.tls.yaml\nKVORUM_MAX_LEVEL=7\nKVORUM_AUTO_REJOIN=false\n\
             KVORUM_SNAPSHOT_KEEP=3\nETCD_SNAPSHOT_KEEP=5\nKVORUM_INITIAL_CLUSTER_STATE=existing\n\
             ETCD_INITIAL_CLUSTER_STATE=new\n",
        )?;
        checkout.expect_settings(&[
            ("max-level", "7"),
            ("auto-replace", "false"),
            ("snapshot-keep", "5"),
            ("initial-cluster-state", "existing"),
            ("cert-file", "/certs/server.pem"),
        ])
    })
}

#[test]
#[ignore = "make test-interop: needs both versions of Compose"]
fn rolling_restart_names_ignored_variables_and_refuses_those_of_the_shell() -> anyhow::Result<()> {
    Checkout::for_each_version(|checkout| {
        checkout.write_env("ETCD_MAX_LEVEL=7\r\nETCD_MAX_LEVL=7\r\nETCD_NAME=a\r\n#ETCD_OTHER=a\r\n")?;
        let output = checkout.run("ETCD_MAX_LEVEL=7 ETCD_NAME=b ETCD_VERSION=3 docker/rolling-restart")?;
        let warnings = String::from_utf8(output.stderr)?;
        let named: Vec<_> = warnings.split(' ').filter(|word| word.starts_with("ETCD_")).collect();
        ensure!(output.status.success() && named == ["ETCD_MAX_LEVL", "ETCD_NAME"], "{warnings}");

        let output = checkout.run("ETCD_MAX_LEVEL=8 docker/rolling-restart")?;
        ensure!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
        ensure!(String::from_utf8(output.stderr)?.contains("ETCD_MAX_LEVEL is exported in your shell"));
        Ok(())
    })
}
