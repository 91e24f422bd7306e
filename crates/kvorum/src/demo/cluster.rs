//! Three members on loopback, or three at each of two sites, as child processes.
//!
//! INVARIANT: no member outlives this process, also if it is killed.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use client::{Client, Endpoint};
use lifecycle::decision::Verdict;
use proto::etcdserverpb::StatusRequest;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};

/// The word after `demo` with which a member is started.
pub(super) const MEMBER_ARGUMENT: &str = "member";
/// The client ports of compose.yaml, and those of a second site. A peer port is the next one.
const PORTS: [u16; 6] = [2379, 22379, 32379, 12379, 13379, 14379];
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct Member {
    pub(super) name: String,
    site: Option<&'static str>,
    pub(super) client: Endpoint,
    peer_url: String,
    process: Option<Child>,
}

pub(super) struct Cluster {
    dir: PathBuf,
    pub(super) members: Vec<Member>,
}

impl Cluster {
    /// With `any_ports`, a port that is taken is replaced by a free one. Stored data needs the same ports again.
    pub(super) fn new(folder: &Path, any_ports: bool, has_sites: bool) -> io::Result<Self> {
        fs::create_dir_all(folder)?;
        // The ports stay bound until all are chosen, so that none is chosen twice.
        let mut bound = Vec::new();
        let mut url = |port: u16| {
            let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
            let listener = bind(port).or_else(|error| if any_ports { bind(0) } else { Err(error) });
            let listener = listener.map_err(|error| io::Error::other(format!("port {port}: {error}")))?;
            let url = format!("http://{}", listener.local_addr()?);
            bound.push(listener);
            Ok::<_, io::Error>(url)
        };
        let mut members = Vec::new();
        for (number, port) in PORTS.into_iter().enumerate().take(if has_sites { 6 } else { 3 }) {
            let site = has_sites.then_some(if number < 3 { "east" } else { "west" });
            let client = Endpoint::parse(&url(port)?).map_err(io::Error::other)?;
            members.push(Member {
                name: site
                    .map_or_else(|| format!("infra{number}"), |site| format!("{site}{}", number % 3 + 1)),
                site,
                client,
                peer_url: url(port + 1)?,
                process: None,
            });
        }
        Ok(Self { dir: folder.to_owned(), members })
    }

    pub(super) fn log_path(&self, number: usize) -> PathBuf {
        self.dir.join(format!("{}.log", self.members[number].name))
    }

    pub(super) fn data_dir(&self, number: usize) -> PathBuf {
        self.dir.join(&self.members[number].name)
    }

    /// The member with this name, or the members of the site with this name.
    pub(super) fn find(&self, name: &str) -> Vec<usize> {
        let is_meant = |member: &Member| member.name == name || member.site == Some(name);
        (0..self.members.len()).filter(|number| is_meant(&self.members[*number])).collect()
    }

    /// The same, without those that are stopped, or wait for `kvorum recover --rejoin`.
    pub(super) fn find_up(&mut self, name: &str) -> Vec<usize> {
        let (mut found, superseded) = (self.find(name), Some(Verdict::Superseded.name()));
        found.retain(|at| {
            self.is_running(*at) && datadir::read_fence(&self.data_dir(*at)).as_deref() != superseded
        });
        found
    }

    pub(super) fn is_running(&mut self, number: usize) -> bool {
        self.members[number].process.as_mut().is_some_and(|process| matches!(process.try_wait(), Ok(None)))
    }

    pub(super) fn start(&mut self, number: usize) -> io::Result<()> {
        let all: Vec<String> =
            self.members.iter().map(|one| format!("{}={}", one.name, one.peer_url)).collect();
        let log = File::options().create(true).append(true).open(self.log_path(number))?;
        let (data_dir, process_count) = (self.data_dir(number), self.members.len() as u64 + 1);
        let member = &mut self.members[number];
        let (client, peer) = (member.client.as_str(), member.peer_url.as_str());
        let process = child_command()?
            .args(["--name", &member.name, "--data-dir"])
            .arg(data_dir)
            .args(
                member
                    .site
                    .into_iter()
                    .flat_map(|site| ["--site", site, "--auto-rejoin", "--peer-network-trusted"]),
            )
            .args(["--listen-client-urls", client, "--advertise-client-urls", client])
            .args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer])
            .args(["--initial-cluster", &all.join(","), "--initial-cluster-token", "kvorum-cluster"])
            .args(["--heartbeat-interval=50", "--election-timeout=500"])
            // The members and this process share the limit.
            .args(
                memory::MemoryLimit::detect()
                    .bytes()
                    .map(|limit| format!("--memory-limit={}", limit / process_count)),
            )
            // So that Ctrl-C reaches only this process.
            .process_group(0)
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        member.process = Some(process);
        Ok(())
    }

    /// Carries out `start`, `stop` or `kill`.
    pub(super) fn run_action(&mut self, action: &str, number: usize) -> io::Result<()> {
        match action {
            "start" if self.is_running(number) => Ok(()),
            "start" => self.start(number),
            _ => self.stop(number, if action == "stop" { Signal::TERM } else { Signal::KILL }),
        }
    }

    /// Signals a member, and waits until it has exited.
    fn stop(&mut self, number: usize, signal: Signal) -> io::Result<()> {
        let is_running = self.is_running(number);
        let Some(mut process) = self.members[number].process.take().filter(|_| is_running) else {
            return Ok(());
        };
        kill_process(Pid::from_child(&process), signal)?;
        process.wait().map(drop)
    }

    /// The word for a member in `status`.
    pub(super) async fn role(&mut self, client: &Client, number: usize) -> &'static str {
        if !self.is_running(number) {
            return "down";
        }
        let member = client.for_endpoint(&self.members[number].client);
        match member.call(StatusRequest {}, Some(STATUS_TIMEOUT)).await.unwrap_or_default() {
            status if status.leader == 0 => "no leader",
            status if status.leader == status.header.unwrap_or_default().member_id => "leader",
            status if status.is_learner => "standby",
            _ => "follower",
        }
    }

    /// The running member that leads.
    pub(super) async fn leader(&mut self, client: &Client) -> Option<usize> {
        for number in 0..self.members.len() {
            if self.role(client, number).await == "leader" {
                return Some(number);
            }
        }
        None
    }
}

impl Drop for Cluster {
    /// A graceful stop would transfer the leadership, and all acknowledged writes are in the WALs.
    fn drop(&mut self) {
        for number in 0..self.members.len() {
            drop(self.stop(number, Signal::KILL));
        }
    }
}

/// A start of this program that is killed when this process ends.
pub(super) fn child_command() -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    // Variables that are meant for a real member would conflict with the flags.
    command.args(["demo", MEMBER_ARGUMENT]).env_clear().stdin(Stdio::null());
    Ok(command)
}

/// Runs in the child: becomes a member that is killed when its parent ends. Returns only if that fails. The setting
/// belongs to the main thread, and lasts when that thread executes the program again in a recovery.
pub(super) fn exec_member(flags: &[String]) -> io::Error {
    let program = set_parent_process_death_signal(Some(Signal::KILL)).map_err(io::Error::from);
    program
        .and_then(|()| std::env::current_exe())
        .map_or_else(|error| error, |path| Command::new(path).args(flags).exec())
}
