//! A cluster of Kvorum or etcd processes on loopback, in which members can be killed, paused, disconnected, replaced
//! and restarted.
//!
//! INVARIANT: all processes are stopped when the cluster goes out of scope. If [`Cluster::mark_passed`] was not called, the
//! test has failed: then the directory with data and logs is kept, and its path is printed.

mod lag;
mod level;
pub mod links;
mod member;
mod packet_link;
mod partial_bootstrap;
mod proxy;
pub mod sites;
mod tls;
mod writer;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::fs::{StatVfsMountFlags, statvfs};
use tempfile::TempDir;

pub use lag::{LagInjector, LagKind};
pub use links::{LinkState, PeerLinks};
pub use member::{Member, MemberConfig};
pub use packet_link::{Machine, PacketLink};
pub use proxy::{Proxy, ProxyKind};
pub use tls::MemberTls;
pub use writer::{BackgroundWriter, WriteReport};

use crate::etcdctl;
use crate::node::{ServerBinary, ServerKind};
use crate::port;
use crate::wait::{TIMEOUT, until};

/// Maximum number of starts, each with new ports, if another process takes a port first.
const STARTS_MAX: usize = 3;

/// Maximum size of a cluster.
const SIZE_MAX: usize = 7;

/// The settings of a cluster.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// The program of every member.
    pub program: ServerBinary,
    /// The initial number of members.
    pub size: usize,
    /// Whether members are connected through links that a test can cut.
    pub with_links: bool,
    /// Whether members use TLS, as [`MemberTls`] describes.
    pub with_tls: bool,
    /// `--heartbeat-interval`, in milliseconds.
    pub heartbeat_ms: u64,
    /// `--election-timeout`, in milliseconds.
    pub election_ms: u64,
    /// Additional flags for every member.
    pub flags: Vec<String>,
    /// Whether data is stored on a real disk instead of in memory.
    pub on_disk: bool,
    /// The host in the peer URLs.
    pub peer_host: &'static str,
}

impl ClusterConfig {
    /// In-memory members, with timeouts that are short enough for tests and long enough for a busy machine.
    pub fn new(program: &ServerBinary, size: usize) -> Self {
        Self {
            program: program.clone(),
            size,
            with_links: false,
            with_tls: false,
            heartbeat_ms: 100,
            election_ms: 1000,
            flags: Vec::new(),
            on_disk: false,
            peer_host: "127.0.0.1",
        }
    }

    /// Connects the members through links that can be cut.
    #[must_use]
    pub fn with_links(self) -> Self {
        Self { with_links: true, ..self }
    }

    /// Makes the members use TLS with each other, and offer it to clients.
    #[must_use]
    pub fn with_tls(self) -> Self {
        Self { with_tls: true, ..self }
    }

    /// Gives the members a name instead of an address, which they have to look up.
    #[must_use]
    pub fn with_hostnames(self) -> Self {
        Self { peer_host: "localhost", ..self }
    }

    /// Stores the data on a real disk, where a sync takes time.
    #[must_use]
    pub fn on_disk(self) -> Self {
        Self { on_disk: true, ..self }
    }

    /// Sets heartbeat interval and election timeout, in milliseconds.
    #[must_use]
    pub fn with_timing(self, heartbeat_ms: u64, election_ms: u64) -> Self {
        Self { heartbeat_ms, election_ms, ..self }
    }

    /// Adds flags for every member.
    #[must_use]
    pub fn with_flags(mut self, flags: &[&str]) -> Self {
        self.flags.extend(flags.iter().map(ToString::to_string));
        self
    }

    /// Three times the election timeout.
    pub fn three_election_timeouts(&self) -> Duration {
        Duration::from_millis(self.election_ms * 3)
    }
}

/// Processes that form one cluster, or will do so.
#[derive(Debug)]
pub struct Cluster {
    settings: ClusterConfig,
    members: Vec<Member>,
    links: Option<PeerLinks>,
    created: usize,
    created_at: u64,
    mark_passed: bool,
    dir: Option<TempDir>,
}

impl Cluster {
    /// Starts all members with empty directories and waits until they are ready.
    pub fn start(settings: &ClusterConfig) -> anyhow::Result<Self> {
        let mut last = None;
        for _ in 0..STARTS_MAX {
            let mut cluster = Self::new_unstarted(settings)?;
            match cluster.start_all() {
                Ok(()) => return Ok(cluster),
                Err(error) if error.to_string().to_lowercase().contains("address already in use") => {
                    last = Some(error);
                }
                Err(error) => return Err(error),
            }
        }
        Err(last.context("no start was tried")?)
    }

    /// Creates a cluster without starting any process.
    pub fn new_unstarted(settings: &ClusterConfig) -> anyhow::Result<Self> {
        ensure!(settings.size <= SIZE_MAX, "at most {SIZE_MAX} members");
        let dir = tempfile::Builder::new()
            .prefix("kvorum-cluster-")
            .tempdir_in(temp_root(settings.on_disk))
            .context("make a directory")?;
        let links = settings.with_links.then(PeerLinks::new).transpose()?;
        let settings = settings.clone();
        let mut cluster = Self {
            settings,
            members: Vec::new(),
            links,
            created: 0,
            created_at: crate::revision_clock::now(),
            mark_passed: false,
            dir: Some(dir),
        };
        for _ in 0..cluster.settings.size {
            cluster.add_process("new")?;
        }
        let all = cluster.initial_cluster();
        for member in &mut cluster.members {
            member.setup.initial_cluster.clone_from(&all);
        }
        Ok(cluster)
    }

    /// Adds a process without starting it. Its `--initial-cluster` contains all members. Returns its number.
    pub fn add_process(&mut self, state: &'static str) -> anyhow::Result<usize> {
        let (client_port, peer_port) = port::free_port_pair().context("find free ports")?;
        let tls = self.settings.with_tls.then(|| MemberTls::create(&self.dir().join("certs"))).transpose()?;
        let port_for_peers = tls.as_ref().map_or(peer_port, |tls| tls.peer_port);
        let advertised_port = match &self.links {
            Some(links) => links.open_peer_link(self.members.len(), port_for_peers)?,
            None => port_for_peers,
        };
        self.created += 1;
        let setup = MemberConfig {
            name: format!("m{}", self.created),
            client_port,
            peer_port,
            advertised_port,
            peer_host: self.settings.peer_host,
            tls,
            initial_cluster: String::new(),
            state,
            token: "tests".to_owned(),
            flags: self.member_flags(),
            environment: Vec::new(),
        };
        let dir = self.dir().join(&setup.name);
        self.members.push(Member::new(self.settings.program.clone(), setup, dir)?);
        let all = self.initial_cluster();
        let member = self.members.last_mut().context("it was just added")?;
        member.setup.initial_cluster = all;
        Ok(self.members.len() - 1)
    }

    /// Marks the test as successful, so that the files are deleted.
    pub fn mark_passed(mut self) -> anyhow::Result<()> {
        self.mark_passed = true;
        Ok(())
    }

    /// The value of the [revision clock](crate::revision_clock) before any member has run.
    pub fn created_at(&self) -> u64 {
        self.created_at
    }

    /// The settings of the cluster.
    pub fn settings(&self) -> &ClusterConfig {
        &self.settings
    }

    /// The number of processes, running or not.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether there are no processes.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The member with this number, counted from 0.
    pub fn member(&self, number: usize) -> &Member {
        self.members.get(number).expect("a number that the test knows")
    }

    /// The member with this number, for changes.
    pub fn member_mut(&mut self, number: usize) -> &mut Member {
        self.members.get_mut(number).expect("a number that the test knows")
    }

    /// The numbers of all other members.
    pub fn other_members(&self, number: usize) -> Vec<usize> {
        (0..self.members.len()).filter(|other| *other != number).collect()
    }

    /// The links of a cluster that was created with [`ClusterConfig::with_links`].
    pub fn links(&self) -> &PeerLinks {
        self.links.as_ref().expect("the test asked for links")
    }

    /// The directory of the cluster.
    pub fn dir(&self) -> &Path {
        self.dir.as_ref().expect("kept until the cluster is dropped").path()
    }

    /// Starts a process without waiting.
    pub fn spawn_member(&mut self, number: usize) -> anyhow::Result<()> {
        self.member_mut(number).spawn()?;
        if let (Some(links), Some(pid)) = (&self.links, self.member(number).pid()) {
            links.register_pid(number, pid);
        }
        Ok(())
    }

    /// Starts a process and waits until it is ready.
    pub fn restart(&mut self, number: usize) -> anyhow::Result<()> {
        self.spawn_member(number)?;
        self.member_mut(number).wait_ready()
    }

    /// Starts these processes at once, and waits until they are ready.
    pub fn start_members(&mut self, numbers: &[usize]) -> anyhow::Result<()> {
        numbers.iter().try_for_each(|number| self.spawn_member(*number))?;
        numbers.iter().try_for_each(|number| self.member_mut(*number).wait_ready())
    }

    /// Kills these processes.
    pub fn kill_members(&mut self, numbers: &[usize]) -> anyhow::Result<()> {
        numbers.iter().try_for_each(|number| self.member_mut(*number).kill())
    }

    /// Starts all stopped processes at once, and waits until they are ready. A new cluster has then reached its level.
    pub fn start_all(&mut self) -> anyhow::Result<()> {
        let is_new = self.members.iter().all(|member| member.format().is_none());
        for number in 0..self.members.len() {
            if !self.member_mut(number).is_running() {
                self.spawn_member(number)?;
            }
        }
        self.wait_ready()?;
        if is_new { self.wait_highest_level() } else { Ok(()) }
    }

    /// Waits until every process is ready.
    pub fn wait_ready(&mut self) -> anyhow::Result<()> {
        self.members.iter_mut().try_for_each(Member::wait_ready)
    }

    /// Waits until the running members agree on a running leader; returns its number.
    pub fn wait_leader(&mut self) -> anyhow::Result<usize> {
        let found = until(TIMEOUT, || self.leader());
        found.with_context(|| format!("no leader after {TIMEOUT:?}\n{}", self.logs()))
    }

    /// The leader that all running members currently agree on.
    pub fn leader(&mut self) -> Option<usize> {
        let running: Vec<usize> =
            (0..self.members.len()).filter(|number| self.member_mut(*number).is_running()).collect();
        self.leader_among(&running)
    }

    /// The leader that these members currently agree on, if it is one of them.
    pub fn leader_among(&self, among: &[usize]) -> Option<usize> {
        let mut leader = None;
        let mut index = None;
        for number in among {
            let status = self.member(*number).client().ok()?.status().ok()?;
            let id = status.header?.member_id;
            if status.leader == 0 || leader.is_some_and(|leader| leader != status.leader) {
                return None;
            }
            leader = Some(status.leader);
            if id == status.leader {
                index = Some(*number);
            }
        }
        index
    }

    /// Waits until these members agree on one of them as the leader.
    pub fn wait_leader_among(&self, among: &[usize]) -> anyhow::Result<usize> {
        let found = until(TIMEOUT, || self.leader_among(among));
        found.with_context(|| format!("no leader among {among:?} after {TIMEOUT:?}\n{}", self.logs()))
    }

    /// Runs `etcdctl` with the endpoints of these members.
    pub fn etcdctl(&self, members: &[usize], arguments: &[&str]) -> anyhow::Result<String> {
        let endpoints: Vec<String> =
            members.iter().map(|number| self.member(*number).setup.client_url()).collect();
        etcdctl::run(&endpoints.join(","), arguments)
    }

    /// Waits until these members have the same hash of the v3 keyspace at one revision: the latest that any of them
    /// has now. Returns both. Clients may continue to write.
    pub fn wait_equal_hashes(&self, members: &[usize]) -> anyhow::Result<(i64, u32)> {
        let mut revision = 0;
        for number in members {
            let reply = self.member(*number).client()?.status()?;
            revision = revision.max(reply.header.map_or(0, |header| header.revision));
        }
        let mut last = String::new();
        let found = until(TIMEOUT, || match self.kv_hashes(members, revision) {
            Ok(hashes) => {
                last = format!("{hashes:08x?}");
                let first = hashes.first().copied()?;
                hashes.iter().all(|hash| *hash == first).then_some((revision, first))
            }
            Err(error) => {
                last = format!("{error:#}");
                None
            }
        });
        found
            .with_context(|| format!("hashes at revision {revision} stay different: {last}\n{}", self.logs()))
    }

    /// The last log lines of every member.
    pub fn logs(&self) -> String {
        let of_one =
            |member: &Member| format!("the log of {} ends with:\n{}\n", member.setup.name, member.log_tail());
        self.members.iter().map(of_one).collect()
    }

    /// The members' hashes at a revision, in order. A member that has not reached the revision returns an error.
    fn kv_hashes(&self, members: &[usize], revision: i64) -> anyhow::Result<Vec<u32>> {
        // A member reads its whole history for this, with low priority.
        let client =
            |number: &usize| crate::Client::with_timeout(self.member(*number).address(), 3 * TIMEOUT);
        let of_one = |number: &usize| Ok(client(number)?.hash_kv(revision)?.hash);
        members.iter().map(of_one).collect()
    }

    fn initial_cluster(&self) -> String {
        let one = |member: &Member| format!("{}={}", member.setup.name, member.setup.peer_url());
        self.members.iter().map(one).collect::<Vec<_>>().join(",")
    }

    fn member_flags(&self) -> Vec<String> {
        let mut flags = vec![
            format!("--heartbeat-interval={}", self.settings.heartbeat_ms),
            format!("--election-timeout={}", self.settings.election_ms),
        ];
        flags.extend(self.settings.flags.iter().cloned());
        flags
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !self.mark_passed {
            eprint!("{}", self.logs());
            if let Some(dir) = self.dir.take() {
                eprintln!("data and logs stay in {}", dir.keep().display());
            }
        }
        for member in &mut self.members {
            if member.pid().is_some() && member.kill().is_err() {
                eprintln!("{} could not be ended", member.setup.name);
            }
        }
    }
}

/// The program for cluster tests: Kvorum, or etcd if `CLUSTER_OF=etcd`, to check the tests themselves.
pub fn program_under_test() -> anyhow::Result<ServerBinary> {
    match std::env::var("CLUSTER_OF").as_deref() {
        Ok("etcd") => ServerBinary::etcd(),
        _ => ServerBinary::kvorum(),
    }
}

/// Whether the program is etcd.
pub fn is_etcd(program: &ServerBinary) -> bool {
    program.flavor == ServerKind::Etcd
}

/// The parent of temporary directories. /tmp is in memory on many systems, but /var/tmp must survive a reboot.
fn temp_root(on_disk: bool) -> PathBuf {
    const BYTES_MIN: u64 = 1 << 30;
    let preferred = Path::new(if on_disk { "/var/tmp" } else { "/dev/shm" });
    // A container's /dev/shm has 64 MiB, and no library can be loaded from it.
    let is_usable = statvfs(preferred).is_ok_and(|mount| {
        mount.f_blocks * mount.f_frsize >= BYTES_MIN && !mount.f_flag.contains(StatVfsMountFlags::NOEXEC)
    });
    // With this variable, `.ci/test` has mounted such a file system as the temporary directory.
    if is_usable && std::env::var_os("TEST_FILE_SYSTEM").is_none() {
        preferred.to_owned()
    } else {
        std::env::temp_dir()
    }
}
