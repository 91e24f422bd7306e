//! One process of a cluster: its flags, its directory, its ports, and its faults.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Output;

use anyhow::Context;
use time::OffsetDateTime;
use time::format_description::well_known::Iso8601;

use super::MemberTls;
use crate::client::Client;
use crate::http1;
use crate::node::ServerBinary;
use crate::process::{Process, is_healthy, url_flags};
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
    /// Its ports and certificates for TLS.
    pub tls: Option<MemberTls>,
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
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}:{}", self.peer_host, self.advertised_port)
    }

    /// The URL that clients use.
    pub fn client_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.client_port)
    }

    fn all_flags(&self) -> Vec<String> {
        let mut flags = url_flags(self.client_port, self.peer_port, &self.peer_url());
        if let Some(tls) = &self.tls {
            tls.extend_flags(&mut flags);
        }
        flags.push(format!("--initial-cluster-state={}", self.state));
        flags.push(format!("--initial-cluster-token={}", self.token));
        if !self.initial_cluster.is_empty() {
            flags.push(format!("--initial-cluster={}", self.initial_cluster));
        }
        flags.extend_from_slice(&self.flags);
        flags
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
    /// Creates a member without starting it. All its files are in `dir`.
    pub(crate) fn new(program: ServerBinary, setup: MemberConfig, dir: PathBuf) -> anyhow::Result<Self> {
        fs::create_dir_all(&dir).context("make the directory of a member")?;
        let process = Process::new(&setup.name, program, dir);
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

    /// Starts the process without waiting.
    pub fn spawn(&mut self) -> anyhow::Result<()> {
        self.process.name.clone_from(&self.setup.name);
        self.process.launch(&self.setup.all_flags(), &self.setup.environment)
    }

    /// Runs `config check` with the settings of its next start.
    pub fn check_config(&self) -> anyhow::Result<Output> {
        Ok(self.command(&["config", "check"], &self.setup.all_flags(), &self.setup.environment).output()?)
    }

    /// `kvorum restore` with the settings of its next start. They are variables, because flags would override its checks.
    pub fn restore_command(&self, words: &[&str]) -> std::process::Command {
        let variable = |flag: &String| {
            let (name, value) = flag.split_once('=').unwrap_or((flag, "true"));
            (
                format!("ETCD_{}", name.trim_start_matches('-').to_uppercase().replace('-', "_")),
                value.to_owned(),
            )
        };
        let mut command = self.command(&["restore"], &[], &self.setup.environment);
        command.args(words).envs(self.setup.all_flags().iter().map(variable));
        command
    }

    /// Starts the process and waits until it is ready.
    pub fn start(&mut self) -> anyhow::Result<()> {
        self.spawn()?;
        self.wait_ready()
    }

    /// Waits until it reports that it is healthy (it has a leader and can read) and knows the cluster version.
    pub fn wait_ready(&mut self) -> anyhow::Result<()> {
        let address = self.address();
        self.wait_healthy(address)
    }

    /// Whether it currently reports that it is healthy.
    pub fn is_healthy(&self) -> bool {
        is_healthy(self.address())
    }

    /// Delays something from now on, if [`super::LagInjector`] is loaded.
    pub fn inject_lag(&self, what: super::LagKind, by: std::time::Duration) -> anyhow::Result<()> {
        Ok(fs::write(self.dir().join(format!("{what:?}")), by.as_millis().to_string())?)
    }

    /// The number of delays of this kind that its processes have waited out.
    pub fn injected_delay_count(&self, kind: super::LagKind) -> u64 {
        fs::metadata(self.dir().join(format!("{kind:?}.count"))).map_or(0, |file| file.len())
    }

    /// Waits until it knows the id of its history, which a new cluster chooses shortly after it begins to serve.
    pub fn wait_history_id(&self) -> anyhow::Result<()> {
        let address = ([127, 0, 0, 1], self.setup.peer_port).into();
        let request = http1::encode_request("GET", "/version", &[], None);
        let id = until(3 * TIMEOUT, || {
            let reply = http1::send_on_new_connection(address, &request, TIMEOUT).ok()?;
            let version: serde_json::Value = serde_json::from_str(&reply.body_text()).ok()?;
            version["history"].as_str().filter(|history| !history.starts_with("none")).map(drop)
        });
        id.context("the history gets no id")
    }

    /// Waits until it has stored the ids of at least `count` data directories, including its own.
    pub fn wait_recorded_directories(&self, count: usize) -> anyhow::Result<()> {
        let recorded = || {
            let file = fs::read_to_string(self.data_dir().join("member/peers")).ok()?;
            let (_header, records) = file.split_once('\n')?;
            Some(serde_json::from_str::<serde_json::Value>(records).ok()?["directories"].as_object()?.len())
        };
        until(TIMEOUT, || recorded().filter(|found| *found >= count).map(drop))
            .with_context(|| format!("{} has recorded {:?} directories", self.setup.name, recorded()))
    }

    /// Waits until it knows no leader. On a busy machine, this can take longer than `kvorum recover` waits for it.
    pub fn wait_no_leader(&self) -> anyhow::Result<()> {
        let has_none = || self.peer_status().ok()?["leaderUrls"].as_array()?.is_empty().then_some(());
        crate::until(2 * crate::wait::TIMEOUT, has_none)
            .with_context(|| format!("{} keeps its leader", self.name))
    }

    /// Deletes its data, as if it had a new disk.
    pub fn wipe(&self) -> anyhow::Result<()> {
        match fs::remove_dir_all(self.data_dir()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(error).context("remove the data directory")
            }
            _ => Ok(()),
        }
    }

    /// Moves `source` to the place of its data directory.
    pub fn replace_data(&self, source: &Path) -> anyhow::Result<()> {
        self.wipe()?;
        Ok(fs::rename(source, self.data_dir())?)
    }

    /// Flips a bit in the middle of what its first WAL segment contains.
    pub fn damage_wal(&self) -> anyhow::Result<()> {
        let path = self.data_dir().join("member/wal/00000001.seg");
        let mut bytes = fs::read(&path)?;
        let used: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
        bytes[*used.get(used.len() / 2).context("the segment is empty")?] ^= 1;
        Ok(fs::write(path, bytes)?)
    }

    /// Whether its data directory has a verdict.
    pub fn is_fenced(&self) -> bool {
        self.data_dir().join("member/fenced").exists()
    }

    /// What it tells its peers about itself.
    pub fn peer_status(&self) -> anyhow::Result<serde_json::Value> {
        let address = ([127, 0, 0, 1], self.setup.peer_port).into();
        let request = http1::encode_request("GET", "/kvorum/status", &[], None);
        Ok(serde_json::from_slice(&http1::send_on_new_connection(address, &request, TIMEOUT)?.body)?)
    }

    /// How many recoveries have led to its history.
    pub fn recovery_count(&self) -> anyhow::Result<usize> {
        Ok(self.peer_status()?["recovery"]["ancestors"].as_array().map_or(0, Vec::len))
    }

    /// Whether it takes part in Raft, which needs no quorum.
    pub fn has_started_raft(&self) -> bool {
        self.peer_status()
            .is_ok_and(|status| status["phase"] == "running" || status["phase"] == "bootstrapped")
    }

    /// The time of the first log line that contains `text`.
    pub fn log_line_time(&self, text: &str) -> anyhow::Result<OffsetDateTime> {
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
}

impl Deref for Member {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Member {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}
