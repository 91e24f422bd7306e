//! One process of a cluster: its flags, its folder, its ports, and its faults.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use anyhow::Context;
use rustix::process::Signal;
use time::OffsetDateTime;
use time::format_description::well_known::Iso8601;

use crate::client::Client;
use crate::node::{Flavor, Program};
use crate::process::{Process, is_healthy};
use crate::wait::{TIMEOUT, until};

/// The settings for the next start of a member. Tests change them as an operator would change a unit file.
#[derive(Clone, Debug)]
pub struct MemberConfig {
    /// `--name`.
    pub name: String,
    /// The port for clients.
    pub client_port: u16,
    /// The port for other members.
    pub peer_port: u16,
    /// The port that it advertises to other members. It differs from `peer_port` if there is a link between them.
    pub advertised_port: u16,
    /// The host in its peer URL.
    pub peer_host: &'static str,
    /// `--initial-cluster`; not set if empty.
    pub initial_cluster: String,
    /// `--initial-cluster-state`: `new` or `existing`.
    pub state: &'static str,
    /// `--initial-cluster-token`.
    pub token: String,
    /// Additional flags.
    pub flags: Vec<String>,
    /// Environment variables.
    pub environment: Vec<(String, String)>,
}

impl MemberConfig {
    /// The URL that the other members use.
    pub fn peer_url(&self) -> String {
        format!("http://{}:{}", self.peer_host, self.advertised_port)
    }

    /// The URL that clients use.
    pub fn client_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.client_port)
    }
}

/// A member of a cluster under test.
#[derive(Debug)]
pub struct Member {
    /// The settings for its next start.
    pub setup: MemberConfig,
    process: Process,
}

impl Member {
    /// Creates a member without starting it. All its files are in `folder`.
    pub(crate) fn new(program: Program, setup: MemberConfig, folder: PathBuf) -> anyhow::Result<Self> {
        fs::create_dir_all(&folder).context("make the folder of a member")?;
        let process = Process::new(&setup.name, program, folder);
        Ok(Self { setup, process })
    }

    /// The address for clients.
    pub fn address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.setup.client_port).into()
    }

    /// A client that only uses this member.
    pub fn client(&self) -> anyhow::Result<Client> {
        Client::new(self.address())
    }

    /// The folder with its data.
    pub fn data_dir(&self) -> PathBuf {
        self.dir().join("data")
    }

    /// Uses another program from the next start on.
    pub fn set_program(&mut self, program: &Program) {
        self.process.set_program(program.clone());
    }

    /// Whether it is Kvorum or etcd.
    pub fn flavor(&self) -> Flavor {
        self.process.program().flavor
    }

    /// The process id, if it is running.
    pub fn pid(&self) -> Option<u32> {
        self.process.id()
    }

    /// Starts the process without waiting.
    pub fn spawn(&mut self) -> anyhow::Result<()> {
        let setup = &self.setup;
        let (client, peer) = (setup.client_url(), setup.peer_url());
        let listen_peer = format!("http://127.0.0.1:{}", setup.peer_port);
        let mut flags = vec![
            ("--name", setup.name.as_str()),
            ("--data-dir", "data"),
            ("--listen-client-urls", &client),
            ("--advertise-client-urls", &client),
            ("--listen-peer-urls", &listen_peer),
            ("--initial-advertise-peer-urls", &peer),
            ("--initial-cluster-state", setup.state),
            ("--initial-cluster-token", &setup.token),
        ];
        if !setup.initial_cluster.is_empty() {
            flags.push(("--initial-cluster", &setup.initial_cluster));
        }
        self.process.spawn(&flags, &setup.flags, &setup.environment)
    }

    /// Starts the process and waits until it is ready.
    pub fn start(&mut self) -> anyhow::Result<()> {
        self.spawn()?;
        self.wait_ready()
    }

    /// Waits until it reports that it is healthy (it has a leader and can read) and knows the cluster version.
    pub fn wait_ready(&mut self) -> anyhow::Result<()> {
        let address = self.address();
        self.process.wait_ready(address)
    }

    /// Whether it currently reports that it is healthy.
    pub fn is_healthy(&self) -> bool {
        is_healthy(self.address())
    }

    /// Waits until the process exits; returns its status.
    pub fn wait_exit(&mut self) -> anyhow::Result<ExitStatus> {
        self.process.wait_exit()
    }

    /// Kills the process with SIGKILL, also when it is paused.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.process.kill()
    }

    /// Sends SIGTERM without waiting.
    pub fn send_sigterm(&self) -> anyhow::Result<()> {
        self.process.signal(Signal::TERM)
    }

    /// Sends SIGTERM and waits until the process exits.
    pub fn terminate(&mut self) -> anyhow::Result<ExitStatus> {
        self.send_sigterm()?;
        self.wait_exit()
    }

    /// Pauses the process (SIGSTOP): its sockets stay open, but it does nothing.
    pub fn pause(&self) -> anyhow::Result<()> {
        self.process.signal(Signal::STOP)
    }

    /// Resumes a paused process (SIGCONT).
    pub fn resume(&self) -> anyhow::Result<()> {
        self.process.signal(Signal::CONT)
    }

    /// Delays something from now on, if [`super::LagInjector`] is loaded.
    pub fn inject(&self, what: super::LagKind, by: std::time::Duration) -> anyhow::Result<()> {
        Ok(fs::write(self.dir().join(format!("{what:?}")), by.as_millis().to_string())?)
    }

    /// Whether the process is running.
    pub fn is_running(&mut self) -> bool {
        self.process.is_running()
    }

    /// Deletes its data, as if it had a new disk.
    pub fn wipe(&self) -> anyhow::Result<()> {
        match fs::remove_dir_all(self.data_dir()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(error).context("remove the data folder")
            }
            _ => Ok(()),
        }
    }

    /// The complete log.
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// The last lines of the log.
    pub fn log_tail(&self) -> String {
        self.process.log_tail()
    }

    /// Waits until the log contains one of these texts. Quotes may be escaped in the log.
    pub fn wait_logged(&self, words: &[&str]) -> anyhow::Result<()> {
        let found = until(TIMEOUT, || {
            let log = self.log().replace("\\\"", "\"");
            words.iter().any(|word| log.contains(word)).then_some(())
        });
        found.with_context(|| {
            format!("{} never logged one of {words:?}; its log:\n{}", self.setup.name, self.log_tail())
        })
    }

    /// The time of the first log line that contains `text`.
    pub fn logged_at(&self, text: &str) -> anyhow::Result<OffsetDateTime> {
        let log = self.log();
        let line =
            log.lines().find(|line| line.contains(text)).with_context(|| format!("{text} is not logged"))?;
        let line: serde_json::Value = serde_json::from_str(line)?;
        Ok(OffsetDateTime::parse(line["ts"].as_str().context("a time")?, &Iso8601::DEFAULT)?)
    }

    /// Whether it has discarded the beginning of its raft log, so that a member that needs it gets a snapshot.
    pub fn has_truncated_wal(&self) -> bool {
        !self.data_dir().join("member/wal/00000001.seg").exists()
    }

    /// The folder of the member, with its log and data.
    pub fn dir(&self) -> &Path {
        self.process.dir()
    }
}
