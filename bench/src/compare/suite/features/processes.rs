//! The processes of one system: its members, its proxy and its command-line programs, and what they have used so far.

use std::fs::File;
use std::io::Read as _;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use super::catalog::{Case, Meter};
use super::connections::Route;
use super::step::Tool;
use super::variables::Variables;
use crate::child::{ChildProcess, isolated_command};
use crate::compare::certificates::Certificates;
use crate::compare::cluster::Cluster;
use crate::compare::server;
use crate::compare::systems::ServerProgram;
use crate::proc;
use crate::stream::HttpConnection;

const BRIDGE_FLAG: &str = "--v2-bridge-prefix=/v2/";
const PROXY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The counters behind the meters, in seconds and bytes.
#[derive(Clone, Copy, Default)]
pub(super) struct Usage {
    members: f64,
    proxy: f64,
    client: f64,
    written: f64,
    pub(super) wall: f64,
}

impl Usage {
    /// Adds what was used between two readings.
    pub(super) fn add_interval(&mut self, start: Self, end: Self) {
        self.members += end.members - start.members;
        self.proxy += end.proxy - start.proxy;
        self.client += end.client - start.client;
        self.written += end.written - start.written;
    }

    pub(super) fn cost(&self, meter: Meter) -> f64 {
        match meter {
            Meter::Server => self.members + self.proxy,
            Meter::Proxy => self.proxy,
            Meter::Client => self.client,
            Meter::Total => self.members + self.proxy + self.client,
            Meter::Wall => self.wall,
            Meter::Written => self.written,
        }
    }
}

pub(super) struct Processes {
    pub(super) system: ServerProgram,
    /// The proxy, with its address.
    proxy: Option<(ChildProcess, String)>,
    cluster: Cluster,
    is_running: bool,
    certificates: Option<Certificates>,
    /// The CPU time of the command-line programs that have ended.
    client_time: Duration,
    /// Dropped last: the processes must have exited before their directory is deleted.
    dir: TempDir,
}

impl Processes {
    /// Starts the servers of `case` with their data in `parent`, and sets the variables that name them.
    pub(super) async fn start(
        system: &ServerProgram,
        case: &Case<'_>,
        parent: &Path,
        variables: &mut Variables,
    ) -> Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix("kvorum-bench-")
            .tempdir_in(parent)
            .context("cannot create a data folder")?;
        let mut system = system.clone();
        if case.is_bridged() && system.is_kvorum() {
            system.flags.push(BRIDGE_FLAG.to_owned());
        }
        let certificates = case.group.tls.then(|| Certificates::create(dir.path())).transpose()?;
        let members = case.group.members.unwrap_or(1);
        let cluster =
            Cluster::start_with_certificates(&system, dir.path(), members, certificates.as_ref()).await?;
        let first = cluster.servers().first().context("a group needs a member")?;
        variables.set("member", first.client_address());
        variables.set("peer", first.config().peer_url());
        let mut processes = Self {
            system,
            proxy: None,
            cluster,
            is_running: true,
            certificates,
            client_time: Duration::ZERO,
            dir,
        };
        if let Some(arguments) = &case.group.proxy {
            processes.start_proxy(arguments, variables).await?;
        }
        Ok(processes)
    }

    async fn start_proxy(&mut self, arguments: &str, variables: &mut Variables) -> Result<()> {
        let authority = TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
        variables.set("proxy", authority.clone());
        let log = self.dir.path().join("proxy.log");
        let mut command = isolated_command(&self.system.program);
        command.args(variables.expand(arguments)?.split_whitespace()).current_dir(self.dir.path());
        let proxy = ChildProcess::spawn(command.stdout(Stdio::null()).stderr(File::create(&log)?))?;
        let check_health = async || HttpConnection::connect(&authority).await?.send("GET", "/health").await;
        let ready = async {
            while !check_health().await.is_ok_and(|call| call.failure.is_none()) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let is_ready = timeout(PROXY_TIMEOUT, ready).await.is_ok();
        ensure!(is_ready, "the proxy does not start: {}", std::fs::read_to_string(log)?);
        self.proxy = Some((proxy, authority));
        Ok(())
    }

    /// The route to the proxy if there is one, and otherwise to the leader or a follower.
    pub(super) async fn route(&self, to_follower: bool) -> Result<Route> {
        let servers = self.cluster.servers();
        let leader = if servers.len() == 1 { 0 } else { self.cluster.leader().await?.index };
        let server = &servers[(leader + usize::from(to_follower)) % servers.len()];
        let authority = match &self.proxy {
            Some((_, authority)) => authority.clone(),
            None => server.tls_client_address().unwrap_or_else(|| server.client_address()),
        };
        let connectors = |all: &Certificates| {
            (all.full_handshake_connector("h2"), all.full_handshake_connector("http/1.1"))
        };
        Ok(Route { authority, tls: self.certificates.as_ref().map(connectors), ..Route::default() })
    }

    /// Stopped members count as zero, because the counters of their next processes start there.
    pub(super) fn usage(&self) -> Result<Usage> {
        let mut usage = Usage { client: self.client_time.as_secs_f64(), ..Usage::default() };
        for pid in self.cluster.pids().into_iter().filter(|_| self.is_running) {
            usage.members += proc::cpu_time(pid)?.as_secs_f64();
            usage.written += proc::io_bytes(pid)?.written as f64;
        }
        if let Some((proxy, _)) = &self.proxy {
            usage.proxy = proc::cpu_time(proxy.0.id())?.as_secs_f64();
        }
        Ok(usage)
    }

    pub(super) async fn settle(&self) -> Result<()> {
        server::wait_until_briefly_idle(self.cluster.servers()).await
    }

    pub(super) async fn stop_members(&mut self) -> Result<()> {
        self.is_running = false;
        self.cluster.stop().await
    }

    pub(super) async fn start_members(&mut self) -> Result<()> {
        self.is_running = true;
        self.cluster.restart(&self.system).await
    }

    /// Replaces the data of the only member with `snapshot`.
    pub(super) async fn restore(&mut self, snapshot: &Path) -> Result<()> {
        self.stop_members().await?;
        let config = self.cluster.servers()[0].config();
        std::fs::remove_dir_all(config.data_dir())?;
        let status = config.restore_command(&self.system.restore_tool(None)?, snapshot)?.status()?;
        ensure!(status.success(), "the restore has failed: {}", config.log_tail());
        self.start_members().await
    }

    /// The path of a file or folder in its directory.
    pub(super) fn path(&self, name: &str) -> Result<PathBuf> {
        ensure!(
            !name.is_empty() && !name.contains('/') && !name.starts_with('.'),
            "`{name}` is not the plain name of a file"
        );
        Ok(self.dir.path().join(name))
    }

    /// Runs `tool` in its directory against the server at `authority`, and returns its output.
    pub(super) async fn run_tool(
        &mut self,
        tool: Tool,
        authority: &str,
        arguments: &str,
        input: &str,
    ) -> Result<Vec<u8>> {
        let (input_file, log) = (self.path("tool.input")?, self.path("tool.log")?);
        std::fs::write(&input_file, input)?;
        let mut command = self.tool_command(tool, authority)?;
        command.args(arguments.split_whitespace()).current_dir(self.dir.path());
        command.stdin(File::open(input_file)?).stdout(Stdio::piped()).stderr(File::create(&log)?);
        let mut child = ChildProcess::spawn(&mut command)?;
        let (mut pipe, pid) =
            (child.0.stdout.take().context("its output is a pipe")?, Pid::from_child(&child.0));
        let wait = tokio::task::spawn_blocking(move || {
            let mut output = Vec::new();
            pipe.read_to_end(&mut output)?;
            // A process that has exited keeps its CPU clock until it is reaped.
            waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT)?;
            anyhow::Ok(output)
        });
        let output = wait.await??;
        self.client_time += proc::cpu_time(child.0.id())?;
        ensure!(
            child.0.wait()?.success(),
            "`{arguments}` has failed: {}",
            std::fs::read_to_string(log)?.trim()
        );
        Ok(output)
    }

    fn tool_command(&self, tool: Tool, authority: &str) -> Result<Command> {
        if tool == Tool::Utl {
            return Ok(isolated_command(&self.system.restore_tool(None)?));
        }
        let mut command = isolated_command(&self.system.client_tool());
        let scheme = if self.certificates.is_some() { "https" } else { "http" };
        command.env("ETCDCTL_API", if tool == Tool::CtlV2 { "2" } else { "3" });
        command.arg(format!("--endpoints={scheme}://{authority}"));
        Ok(command)
    }
}
