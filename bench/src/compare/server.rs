//! A server process with a data directory and two free ports, alone or as a member of a cluster.
//!
//! INVARIANT: the process is stopped with its `ServerProcess`, unless this program is killed with SIGKILL.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use testbed::small_machine::SmallMachine;
use tokio::time::sleep;

use super::certificates::Certificates;
use super::conditions::Conditions;
use super::relay::DelayRelay;
use super::systems::ServerProgram;
use crate::call::UnaryClient;
use crate::child::{ChildProcess, isolate};
use crate::proc::{self, MemoryUsage};

const READY_TIMEOUT: Duration = Duration::from_mins(3);
const STOP_TIMEOUT: Duration = Duration::from_mins(1);
/// Background work after a load must have ended within this time.
const IDLE_TIMEOUT: Duration = Duration::from_mins(5);
/// A server is idle while it uses at most this share of a core.
const IDLE_CPU_SHARE: f64 = 0.05;
/// Longer than the 100 ms after which etcd commits a write to its database.
const BRIEF_IDLE_INTERVAL: Duration = Duration::from_millis(120);
/// How often a starting or stopping server is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The settings of one member. Its machine and its relays exist until the last clone is dropped.
#[derive(Clone, Debug)]
pub(super) struct MemberConfig {
    name: String,
    dir: PathBuf,
    data_dir: PathBuf,
    client_port: u16,
    peer_port: u16,
    /// With TLS: the port for TLS clients, and the flags for the certificates. `client_port` then serves only the checks
    /// for readiness and leadership.
    tls: Option<(u16, Vec<String>)>,
    pub(super) machine: Arc<SmallMachine>,
    /// The relays of delayed links, by the port that they lead to.
    relays: Arc<BTreeMap<u16, DelayRelay>>,
}

impl MemberConfig {
    /// Creates the settings with free ports, and with data and log in `dir`.
    pub(super) fn new(
        name: &str,
        dir: &Path,
        certificates: Option<&Certificates>,
        conditions: Conditions,
    ) -> Result<Self> {
        std::fs::create_dir_all(dir)?;
        let machine = Arc::new(SmallMachine::create(dir, conditions.limits)?);
        let bind = || TcpListener::bind("127.0.0.1:0");
        let (client, peer, secure) = (bind()?, bind()?, bind()?);
        let (client_port, peer_port) = (client.local_addr()?.port(), peer.local_addr()?.port());
        let tls_port = secure.local_addr()?.port();
        let Conditions { client_delay, peer_delay, .. } = conditions;
        let mut relays = BTreeMap::new();
        for (port, delay) in [(client_port, client_delay), (tls_port, client_delay), (peer_port, peer_delay)]
        {
            if let Some(delay) = delay {
                relays.insert(port, DelayRelay::start(port, move |_, _| delay)?);
            }
        }
        Ok(Self {
            name: name.to_owned(),
            dir: dir.to_owned(),
            data_dir: dir.join(machine.relative_data_dir()),
            client_port,
            peer_port,
            tls: certificates.map(|certificates| (tls_port, certificates.server_flags())),
            machine,
            relays: Arc::new(relays),
        })
    }

    /// Replaces its delays with one for other members, whose round trip depends on the ports of their connection.
    pub(super) fn with_peer_delay(
        self,
        round_trip: impl Fn(u16, u16) -> Duration + Send + 'static,
    ) -> Result<Self> {
        let relay = DelayRelay::start(self.peer_port, round_trip)?;
        Ok(Self { relays: Arc::new([(self.peer_port, relay)].into()), ..self })
    }

    /// Keeps its data in `data_dir`, apart from its log.
    pub(super) fn with_data_dir(self, data_dir: PathBuf) -> Self {
        Self { data_dir, ..self }
    }

    /// The URL for other members.
    pub(super) fn peer_url(&self) -> String {
        format!("{}://{}", self.peer_scheme(), self.address_for_callers(self.peer_port))
    }

    fn peer_scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }

    /// The address at which others reach one of its ports: that of the relay, if the link is delayed.
    fn address_for_callers(&self, port: u16) -> String {
        format!("127.0.0.1:{}", self.relays.get(&port).map_or(port, |relay| relay.port))
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.data_dir.clone()
    }

    /// The command with which `tool` restores `snapshot` for this member alone.
    pub(super) fn restore_command(&self, tool: &Path, snapshot: &Path) -> Result<Command> {
        let (mut command, peer) = (self.logged_command(tool)?, self.peer_url());
        command.args(["snapshot", "restore"]).arg(snapshot).arg("--data-dir").arg(self.data_dir());
        command.args(["--name", &self.name, "--initial-advertise-peer-urls", &peer]);
        command.args(["--initial-cluster", &format!("{}={peer}", self.name)]);
        Ok(command)
    }

    /// A command that runs on the member's machine, and whose output goes to its log.
    fn logged_command(&self, program: &Path) -> Result<Command> {
        let log = File::options().create(true).append(true).open(self.dir.join("log"))?;
        let mut command = isolate(self.machine.command(program));
        command.stdout(log.try_clone()?).stderr(log);
        Ok(command)
    }

    /// The last lines of the member's log.
    pub(super) fn log_tail(&self) -> String {
        let text = std::fs::read(self.dir.join("log")).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(10)..].join("\n")
    }
}

/// The settings of the cluster that a member starts in.
#[derive(Clone, Debug)]
pub(super) struct InitialCluster {
    members: String,
    state: &'static str,
}

impl InitialCluster {
    /// A new cluster with the members `configs`.
    pub(super) fn new(configs: &[MemberConfig]) -> Self {
        let members: Vec<String> =
            configs.iter().map(|config| format!("{}={}", config.name, config.peer_url())).collect();
        Self { members: members.join(","), state: "new" }
    }

    /// An existing cluster, to which all of `configs` were already added.
    pub(super) fn existing(configs: &[MemberConfig]) -> Self {
        Self { state: "existing", ..Self::new(configs) }
    }
}

/// A running server.
pub(super) struct ServerProcess {
    /// Dropped first: the process must have exited before its machine is removed.
    child: ChildProcess,
    config: MemberConfig,
    initial_cluster: InitialCluster,
}

impl ServerProcess {
    /// Starts `system` as a single server on free ports, with its data and log in `dir`, and waits until it is
    /// ready.
    pub(super) async fn start(system: &ServerProgram, dir: &Path) -> Result<Self> {
        let config = MemberConfig::new("bench", dir, None, system.conditions)?;
        let mut server = Self::launch(system, &config, &InitialCluster::new(std::slice::from_ref(&config)))?;
        server.wait_ready(system).await?;
        Ok(server)
    }

    /// Starts the process of one member without waiting.
    pub(super) fn launch(
        system: &ServerProgram,
        config: &MemberConfig,
        initial_cluster: &InitialCluster,
    ) -> Result<Self> {
        let child = spawn(system, config, initial_cluster)?;
        Ok(Self { child, config: config.clone(), initial_cluster: initial_cluster.clone() })
    }

    /// Waits until a linearizable read succeeds.
    pub(super) async fn wait_ready(&mut self, system: &ServerProgram) -> Result<()> {
        self.wait_for_read().await.with_context(|| format!("{} did not start", system.name))
    }

    /// Restarts the process after `stop` or `kill` without waiting.
    pub(super) fn relaunch(&mut self, system: &ServerProgram) -> Result<()> {
        self.child = spawn(system, &self.config, &self.initial_cluster)?;
        Ok(())
    }

    async fn wait_for_read(&mut self) -> Result<()> {
        let authority = self.client_address();
        let begin = Instant::now();
        while let Err(error) = async { UnaryClient::connect(&authority).await?.check_ready().await }.await {
            self.check_alive()?;
            if begin.elapsed() > READY_TIMEOUT {
                return Err(error.context(format!("no successful response in {} s", READY_TIMEOUT.as_secs())));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// An error with the end of its log if the process has exited.
    pub(super) fn check_alive(&mut self) -> Result<()> {
        match self.child.0.try_wait()? {
            None => Ok(()),
            Some(status) => bail!("it exited with {status}; its log ends with:\n{}", self.config.log_tail()),
        }
    }

    /// The same if it exits within this `time`.
    pub(super) async fn check_alive_for(&mut self, time: Duration) -> Result<()> {
        let begin = Instant::now();
        while begin.elapsed() < time {
            self.check_alive()?;
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Stops it with SIGTERM, and waits until it has exited.
    pub(super) async fn stop(&mut self) -> Result<()> {
        self.terminate()?;
        self.wait_for_exit().await
    }

    /// Sends SIGTERM.
    pub(super) fn terminate(&self) -> Result<()> {
        let pid = Pid::from_child(&self.child.0);
        kill_process(pid, Signal::TERM).context("cannot send SIGTERM")
    }

    /// Waits until it has exited after SIGTERM.
    pub(super) async fn wait_for_exit(&mut self) -> Result<()> {
        let begin = Instant::now();
        while self.child.0.try_wait()?.is_none() {
            if begin.elapsed() > STOP_TIMEOUT {
                self.kill()?;
                bail!("the server did not exit within {} s after SIGTERM", STOP_TIMEOUT.as_secs());
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Kills it with SIGKILL.
    pub(super) fn kill(&mut self) -> Result<()> {
        self.child.0.kill()?;
        self.child.0.wait()?;
        Ok(())
    }

    /// The address for clients.
    pub(super) fn client_address(&self) -> String {
        self.config.address_for_callers(self.config.client_port)
    }

    /// The address for TLS clients, if it has one.
    pub(super) fn tls_client_address(&self) -> Option<String> {
        self.config.tls.as_ref().map(|(port, _)| self.config.address_for_callers(*port))
    }

    /// Its process id.
    pub(super) fn pid(&self) -> u32 {
        self.child.0.id()
    }

    /// Its current memory.
    pub(super) fn memory_usage(&self) -> Result<MemoryUsage> {
        proc::memory_usage(self.pid())
    }

    /// The disk usage of its data, as reported by `du`.
    pub(super) fn disk_bytes(&self) -> Result<u64> {
        Ok(disk_usage_bytes(&self.config.data_dir())?)
    }

    /// The machine that it runs on.
    pub(super) fn machine(&self) -> &SmallMachine {
        &self.config.machine
    }

    /// Its settings.
    pub(super) fn config(&self) -> &MemberConfig {
        &self.config
    }

    /// Kills it, and deletes its data.
    pub(super) fn delete(mut self) -> Result<()> {
        self.kill()?;
        std::fs::remove_dir_all(self.config.data_dir()).context("cannot delete a member's data")
    }
}

/// Waits until the background work of earlier requests has ended in all `servers`, such as the compaction of files.
pub(super) async fn wait_until_idle(servers: &[ServerProcess]) -> Result<()> {
    wait_for_idle_intervals(servers, Duration::from_secs(1), 3).await
}

/// The same, but it does not wait for work that starts after a pause.
pub(super) async fn wait_until_briefly_idle(servers: &[ServerProcess]) -> Result<()> {
    wait_for_idle_intervals(servers, BRIEF_IDLE_INTERVAL, 1).await
}

async fn wait_for_idle_intervals(servers: &[ServerProcess], interval: Duration, count: u32) -> Result<()> {
    let cpu_time = || servers.iter().map(|server| proc::cpu_time(server.pid())).sum::<Result<Duration>>();
    let idle_cpu = interval.mul_f64(IDLE_CPU_SHARE * servers.len() as f64);
    let begin = Instant::now();
    let mut idle_intervals = 0;
    let mut used = cpu_time()?;
    while idle_intervals < count {
        ensure!(
            begin.elapsed() < IDLE_TIMEOUT,
            "still busy after {} s without requests",
            IDLE_TIMEOUT.as_secs()
        );
        sleep(interval).await;
        let now = cpu_time()?;
        idle_intervals = if now.saturating_sub(used) <= idle_cpu { idle_intervals + 1 } else { 0 };
        used = now;
    }
    Ok(())
}

fn spawn(
    system: &ServerProgram,
    config: &MemberConfig,
    initial_cluster: &InitialCluster,
) -> Result<ChildProcess> {
    let plain = format!("http://127.0.0.1:{}", config.client_port);
    let (client, tls_flags) = match &config.tls {
        Some((port, flags)) => (format!("https://127.0.0.1:{port},{plain}"), flags.as_slice()),
        None => (plain, [].as_slice()),
    };
    let peer = format!("{}://127.0.0.1:{}", config.peer_scheme(), config.peer_port);
    let mut command = config.logged_command(system.launcher.first().map_or(&system.program, Path::new))?;
    if let [_, arguments @ ..] = &system.launcher[..] {
        command.args(arguments).arg(&system.program);
    }
    command
        .args(["--name", &config.name, "--data-dir"])
        .arg(config.data_dir())
        .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
        .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &config.peer_url()])
        .args([
            "--initial-cluster",
            &initial_cluster.members,
            "--initial-cluster-state",
            initial_cluster.state,
        ])
        .args(tls_flags)
        .args(&system.flags);
    ChildProcess::spawn(&mut command)
}

fn disk_usage_bytes(path: &Path) -> std::io::Result<u64> {
    let metadata = std::fs::symlink_metadata(path)?;
    // The kernel counts blocks of 512 bytes, regardless of the file system's block size.
    let mut bytes = metadata.blocks() * 512;
    if metadata.is_dir() {
        for entry in std::fs::read_dir(path)? {
            bytes += match disk_usage_bytes(&entry?.path()) {
                // A running server can delete a file after the listing.
                Err(error) if error.kind() == ErrorKind::NotFound => 0,
                counted => counted?,
            };
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_use_counts_blocks_and_not_lengths() {
        let dir = tempfile::tempdir().expect("a folder");
        let empty = disk_usage_bytes(dir.path()).expect("readable");
        std::fs::create_dir(dir.path().join("inner")).expect("a folder in it");
        std::fs::write(dir.path().join("inner/file"), vec![7; 100_000]).expect("a file");
        let sparse = File::create(dir.path().join("sparse")).expect("a file");
        sparse.set_len(1 << 30).expect("a hole");
        let used = disk_usage_bytes(dir.path()).expect("readable") - empty;
        assert!((100_000..1_000_000).contains(&used), "{used}");
    }
}
