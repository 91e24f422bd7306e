//! A real S3 server on loopback: MinIO, which `.ci/prepare test` installs.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::{Child, Command, Output};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::{etcdctl, free_port, http1, process, until};

/// The credentials of its only user.
pub const CREDENTIALS: [&str; 2] = ["KEYOFTHETESTS", "secret-of-the-tests"];
/// A prefix in its only bucket.
pub const PREFIX: &str = "s3://backups/prod";

const TIMEOUT: Duration = Duration::from_mins(2);

/// The server. It is killed, and its data deleted, on drop.
#[derive(Debug)]
pub struct ObjectStore {
    dir: TempDir,
    address: SocketAddr,
    console_port: u16,
    process: Option<Child>,
}

impl ObjectStore {
    /// Starts one with an empty bucket.
    pub fn start() -> anyhow::Result<Self> {
        let address = ([127, 0, 0, 1], free_port()?).into();
        let mut store =
            Self { dir: tempfile::tempdir()?, address, console_port: free_port()?, process: None };
        fs::create_dir_all(store.dir.path().join("data/backups"))?;
        store.restart()?;
        Ok(store)
    }

    /// Starts the process with the data that it had, and waits until it serves.
    pub fn restart(&mut self) -> anyhow::Result<()> {
        self.kill();
        let log = File::create(self.dir.path().join("log"))?;
        let mut command = Command::new(std::env::var_os("MINIO").unwrap_or_else(|| "minio".into()));
        command.args(["server", "data", "--certs-dir=certs", &format!("--address={}", self.address)]);
        command
            .arg(format!("--console-address=127.0.0.1:{}", self.console_port))
            .current_dir(self.dir.path());
        command.envs([("MINIO_ROOT_USER", CREDENTIALS[0]), ("MINIO_ROOT_PASSWORD", CREDENTIALS[1])]);
        // Without these, it asks for updates, and refuses a directory on the root disk.
        command.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off"), ("MINIO_CI_CD", "on")]);
        command.stdout(log.try_clone()?).stderr(log);
        self.process = Some(command.spawn().context("run minio; `.ci/prepare test` installs it")?);
        let request = http1::encode_request("GET", "/minio/health/cluster", &[], None);
        let is_ready = || {
            http1::send_on_new_connection(self.address, &request, TIMEOUT)
                .ok()
                .filter(|reply| reply.status == 200)
        };
        let log = || fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
        until(TIMEOUT, is_ready).map(drop).with_context(|| format!("minio does not start: {}", log()))
    }

    /// Ends the process at once.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            drop((process.kill(), process.wait()));
        }
    }

    /// Freezes the process, or lets it go on.
    pub fn set_paused(&self, is_paused: bool) -> anyhow::Result<()> {
        let child = self.process.as_ref().context("it runs")?;
        if is_paused {
            process::pause(child)
        } else {
            Ok(kill_process(Pid::from_child(child), Signal::CONT)?)
        }
    }

    /// The variables with which a program reaches it.
    pub fn environment(&self) -> Vec<(String, String)> {
        let endpoint = format!("http://{}", self.address);
        [
            ("AWS_ENDPOINT_URL", &*endpoint),
            ("AWS_ACCESS_KEY_ID", CREDENTIALS[0]),
            ("AWS_SECRET_ACCESS_KEY", CREDENTIALS[1]),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
    }

    /// Runs kvorumctl with these variables, and checks that it prints no credentials.
    pub fn kvorumctl(&self, words: &[&str]) -> anyhow::Result<Output> {
        let output = etcdctl::kvorumctl_command()?.envs(self.environment()).args(words).output()?;
        check_no_credentials(&String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()))?;
        Ok(output)
    }
}

/// Fails if a log or an output has the credentials.
pub fn check_no_credentials(text: &str) -> anyhow::Result<()> {
    let found = text.lines().find(|line| CREDENTIALS.iter().any(|secret| line.contains(secret)));
    ensure!(found.is_none(), "credentials are shown: {found:?}");
    Ok(())
}

impl Drop for ObjectStore {
    fn drop(&mut self) {
        self.kill();
    }
}
