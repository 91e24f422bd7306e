//! Three members on loopback, as child processes.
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
use proto::etcdserverpb::StatusRequest;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};

/// The word after `demo` with which a member is started.
pub(super) const MEMBER_ARGUMENT: &str = "member";
/// The client ports of compose.yaml. A peer port is the next one.
const PORTS: [u16; 3] = [2379, 22379, 32379];
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct Member {
    pub(super) name: String,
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
    pub(super) fn new(folder: &Path, any_ports: bool) -> io::Result<Self> {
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
        for (number, port) in PORTS.into_iter().enumerate() {
            let client = Endpoint::parse(&url(port)?).map_err(io::Error::other)?;
            members.push(Member {
                name: format!("infra{number}"),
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

    pub(super) fn is_running(&mut self, number: usize) -> bool {
        self.members[number].process.as_mut().is_some_and(|process| matches!(process.try_wait(), Ok(None)))
    }

    pub(super) fn start(&mut self, number: usize) -> io::Result<()> {
        let all: Vec<String> =
            self.members.iter().map(|one| format!("{}={}", one.name, one.peer_url)).collect();
        let log = File::options().create(true).append(true).open(self.log_path(number))?;
        let member = &mut self.members[number];
        let (client, peer) = (member.client.as_str(), member.peer_url.as_str());
        let process = Command::new(std::env::current_exe()?)
            .args(["demo", MEMBER_ARGUMENT, "--name", &member.name, "--data-dir"])
            .arg(self.dir.join(&member.name))
            .args(["--listen-client-urls", client, "--advertise-client-urls", client])
            .args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer])
            .args(["--initial-cluster", &all.join(","), "--initial-cluster-token", "kvorum-cluster"])
            .args(["--heartbeat-interval=50", "--election-timeout=500"])
            // The members and this process share the limit.
            .args(
                stdx::MemoryLimit::detect()
                    .bytes()
                    .map(|limit| format!("--memory-limit={}", limit / (PORTS.len() as u64 + 1))),
            )
            // Variables that are meant for a real member would conflict with these flags.
            .env_clear()
            // So that Ctrl-C reaches only this process.
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        member.process = Some(process);
        Ok(())
    }

    /// Signals a member, and waits until it has exited.
    pub(super) fn stop(&mut self, number: usize, signal: Signal) -> io::Result<()> {
        let is_running = self.is_running(number);
        let Some(mut process) = self.members[number].process.take().filter(|_| is_running) else {
            return Ok(());
        };
        kill_process(Pid::from_child(&process), signal)?;
        process.wait().map(drop)
    }

    /// Whether a member leads. `None` if it does not answer, or knows no leader.
    pub(super) async fn is_leader(&self, client: &Client, number: usize) -> Option<bool> {
        let member = client.for_endpoint(&self.members[number].client);
        let status = member.call(StatusRequest {}, Some(STATUS_TIMEOUT)).await.ok()?;
        (status.leader != 0).then_some(status.leader == status.header?.member_id)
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

/// Runs in the child: becomes a member that is killed when its parent ends. Returns only if that fails.
pub(super) fn exec_member(flags: &[String]) -> io::Error {
    let program = set_parent_process_death_signal(Some(Signal::KILL)).map_err(io::Error::from);
    program
        .and_then(|()| std::env::current_exe())
        .map_or_else(|error| error, |path| Command::new(path).args(flags).exec())
}
