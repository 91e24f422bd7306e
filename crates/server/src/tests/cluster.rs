//! Tests clusters in one process, with real threads, directories and loopback sockets.

mod client_requests;
mod corruption;
mod lease_backlog;
mod leases;
mod membership;
mod snapshots;
mod tokens;
mod watches;

use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, Instant};

use datadir::DataDir;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use types::{MemberId, MemberRecord, MemberUrl, parse_urls};

use super::{single_member_config, test_handles};
use crate::{Config, Handles, InitialClusterState, Member};

/// The time limit for each step, which is enough on a busy machine too.
const TIMEOUT: Duration = Duration::from_mins(1);

/// What a test changes before each start of a member.
type Settings = fn(&mut Config, &mut Handles);

/// What is kept of a member when it is stopped.
struct RestartableMember {
    parent: TempDir,
    record: MemberRecord,
    runtime: Option<Runtime>,
}

/// A running member.
struct RunningMember {
    member: Arc<Member>,
    _data_dir: DataDir,
}

impl RestartableMember {
    fn new(id: u64) -> (Self, TcpListener) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("bound"));
        let record = MemberRecord {
            id: MemberId(id),
            name: format!("m{id}"),
            peer_urls: vec![url],
            client_urls: Vec::new(),
            learner: false,
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a thread");
        let runtime = Some(runtime);
        (Self { parent: tempfile::tempdir().expect("a folder"), record, runtime }, listener)
    }

    fn config(&self, state: InitialClusterState, members: &[MemberRecord]) -> Config {
        let mut config = single_member_config();
        config.cluster.name.clone_from(&self.record.name);
        config.cluster.advertise_client_urls = vec![format!("http://127.0.0.1:{}", self.record.id.0)];
        // With this check, all members would have to be connected for five seconds before a change.
        config.cluster.strict_reconfig_check = false;
        config.initial_cluster.state = state;
        config.initial_cluster.member = self.record.id;
        config.initial_cluster.members = members.to_vec();
        config.raft.heartbeat_interval = Duration::from_millis(20);
        config.raft.election_timeout = Duration::from_millis(300);
        config
    }

    fn start(&self, mut config: Config, settings: Settings, listener: TcpListener) -> RunningMember {
        let peer_runtime = self.runtime.as_ref().expect("until the end").handle().clone();
        let mut handles = Handles { peer_runtime, ..test_handles() };
        settings(&mut config, &mut handles);
        let data_dir = datadir::open(self.parent.path(), None).expect("free");
        let member = Member::start(&config, &handles, &data_dir).expect("starts");
        member.serve_peers(listener, None).expect("serves");
        RunningMember { member, _data_dir: data_dir }
    }

    fn rebind(&self) -> TcpListener {
        let address = self.record.peer_urls[0].trim_start_matches("http://").to_owned();
        let began = Instant::now();
        loop {
            match TcpListener::bind(&address) {
                Ok(listener) => return listener,
                Err(error) => assert!(began.elapsed() < TIMEOUT, "{error}"),
            }
            // Reason to sleep: there is no notification when a port is free again.
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Drop for RestartableMember {
    fn drop(&mut self) {
        // A test must not block here.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// A cluster whose members have the ids 1, 2 and so on.
struct Cluster {
    slots: Vec<RestartableMember>,
    initial_members: Vec<MemberRecord>,
    members: Vec<Option<RunningMember>>,
    settings: Settings,
}

impl Cluster {
    async fn start(size: u64) -> Self {
        Self::start_with(size, |_, _| {}).await
    }

    async fn start_with(size: u64, settings: Settings) -> Self {
        let (slots, listeners): (Vec<_>, Vec<_>) = (1..=size).map(RestartableMember::new).unzip();
        let initial_members: Vec<MemberRecord> = slots.iter().map(|slot| slot.record.clone()).collect();
        let start = |(slot, listener): (&RestartableMember, TcpListener)| {
            Some(slot.start(slot.config(InitialClusterState::New, &initial_members), settings, listener))
        };
        let members = slots.iter().zip(listeners).map(start).collect();
        let cluster = Self { slots, initial_members, members, settings };
        for number in 0..cluster.members.len() {
            cluster.wait_ready(number).await;
        }
        cluster
    }

    fn member(&self, number: usize) -> &Arc<Member> {
        &self.members[number].as_ref().expect("it runs").member
    }

    async fn wait_ready(&self, number: usize) {
        let ready = tokio::time::timeout(TIMEOUT, self.member(number).wait_ready()).await;
        assert!(
            ready.is_ok(),
            "member {number} is not ready: {:?}",
            self.member(number).node.driver.status()
        );
    }

    async fn leader(&self) -> usize {
        let mut found = None;
        wait_until("there is a leader", || {
            found = (0..self.members.len()).find(|number| {
                self.members[*number]
                    .as_ref()
                    .is_some_and(|running| running.member.node.shared.is_confirmed_leader())
            });
            found.is_some()
        })
        .await;
        found.expect("found")
    }

    async fn follower(&self) -> usize {
        let leader = self.leader().await;
        (0..self.members.len())
            .find(|number| *number != leader && self.members[*number].is_some())
            .expect("there are others")
    }

    fn stop(&mut self, number: usize) {
        let running = self.members[number].take().expect("it runs");
        running.member.stop();
        // A process would end here. In this test, the last connections still have to release the database.
        // This reference is the last, so that the database is closed before this returns.
        let store = Arc::clone(&running.member.node.state.load_full().store);
        drop(running);
        let began = Instant::now();
        while Arc::strong_count(&store) > 1 {
            assert!(began.elapsed() < TIMEOUT, "the database is still in use");
            // Reason to sleep: there is no notification when the last reader is gone.
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn restart(&mut self, number: usize) {
        let slot = &self.slots[number];
        let config = slot.config(InitialClusterState::New, &self.initial_members);
        self.members[number] = Some(slot.start(config, self.settings, slot.rebind()));
    }

    /// Starts a member that was added with the URLs of `slot`.
    fn join(
        &mut self,
        mut slot: RestartableMember,
        listener: TcpListener,
        id: MemberId,
        members: &[MemberRecord],
    ) -> usize {
        slot.record.id = id;
        let running =
            slot.start(slot.config(InitialClusterState::Existing, members), self.settings, listener);
        self.slots.push(slot);
        self.members.push(Some(running));
        self.members.len() - 1
    }

    /// Waits until all running members have applied the same entries and have the same fingerprint.
    async fn wait_converged(&self) {
        let newest = || -> Vec<_> {
            let running = self.members.iter().flatten();
            running.map(|running| running.member.node.state.load().fingerprints.newest()).collect()
        };
        wait_until("the members agree", || newest().windows(2).all(|pair| pair[0] == pair[1])).await;
    }
}

pub(super) async fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < TIMEOUT, "timed out waiting until {what}");
        // Reason to sleep: the polling interval.
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn peer_urls(slot: &RestartableMember) -> Vec<MemberUrl> {
    parse_urls(slot.record.peer_urls.iter().map(String::as_str)).expect("well-formed")
}
