//! Step-by-step tests of the replica of a single-member cluster, with a real WAL on a simulated disk; and of the
//! driver.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use types::{Index, MemberId, Term};
use wal::sim::{PowerLossPolicy, SimDisk};
use wal::{Batch, Durability, HardState, Identity, Wal};

use super::*;
use crate::driver::QueueError;

mod cluster;
mod distant_elections;
mod idle_ticks;
mod interleavings;
mod lagging_follower;
mod peer_logs;
mod probes;
mod random_faults;
mod sim_cluster;
mod threads;

type TestReplica = Replica<&'static str, &'static str>;

fn open_wal(disk: &SimDisk) -> (Wal, HardState) {
    let config =
        wal::Config { background: false, ..wal::Config::new(Identity { cluster: 1, member: 7, salt: 3 }) };
    let (mut wal, recovered) = Wal::open(Arc::new(disk.clone()), &config).expect("the log opens");
    let mut hard_state = recovered.hard_state;
    if recovered.last_index < BOOTSTRAP_INDEX {
        hard_state = HardState { term: BOOTSTRAP_TERM, vote: 0, commit: BOOTSTRAP_INDEX };
        wal.reset_to_snapshot(BOOTSTRAP_INDEX, BOOTSTRAP_TERM, Some(hard_state)).expect("the log begins");
    }
    (wal, hard_state)
}

fn replica_config(applied: u64) -> ReplicaConfig {
    ReplicaConfig {
        member: MemberId(7),
        voters: vec![MemberId(7)],
        learners: Vec::new(),
        election_ticks: 10,
        heartbeat_ticks: 1,
        applied: Index(applied),
        boot_nonce: 5,
        seed: 1,
        weigh: <[u8]>::len,
    }
}

fn new_replica(wal: &Wal, hard_state: HardState, applied: u64) -> TestReplica {
    Replica::new(&replica_config(applied), wal.reader(), hard_state, Arc::new(NoSnapshots))
        .expect("the replica starts")
}

fn propose(replica: &mut TestReplica, proposals: &[(&'static str, &'static str)]) {
    let mut proposals = proposals
        .iter()
        .map(|(data, ticket)| Proposal {
            data: Bytes::from_static(data.as_bytes()),
            ticket: *ticket,
            kind: ProposalKind::Normal,
        })
        .collect();
    replica.propose(&mut proposals);
}

/// Does the work of all outputs. Returns the committed entries and released reads as text.
fn drain_outputs(replica: &mut TestReplica, wal: &mut Wal) -> Vec<String> {
    let mut events = Vec::new();
    while let Some(output) = replica.next_output() {
        for entry in output.committed {
            let data = String::from_utf8_lossy(&entry.data).into_owned();
            let tickets: Vec<_> = entry.tickets.iter().map(|(_, ticket)| ticket).collect();
            events.push(format!("{}@{} {data} {tickets:?}", entry.index, entry.term));
        }
        for read in output.readable {
            events.push(format!("read at {} {:?}", read.index, read.tickets));
        }
        if let Some(append) = output.append {
            append_to_wal(wal, &append);
            replica.report_persisted(append.number);
        }
    }
    events
}

fn append_to_wal(wal: &mut Wal, append: &WalAppend) {
    let mut batch = Batch::new();
    append.add_to_batch(&mut batch);
    wal.append(&mut batch, Durability::Synced).expect("the disk works");
}

#[test]
fn first_leader_has_term_two_and_reads_wait_for_its_commit() {
    let (mut wal, hard_state) = open_wal(&SimDisk::default());
    let mut replica = new_replica(&wal, hard_state, BOOTSTRAP_INDEX);
    replica.read(&mut vec!["r"]);
    // Its vote for itself is not on disk yet, so it does not report that it is the leader.
    assert_eq!((replica.raft_state().role, replica.raft_state().leader), (Role::Candidate, MemberId(0)));
    assert!(!replica.raft_state().confirmed);
    assert_eq!(drain_outputs(&mut replica, &mut wal), ["2@2  []", "read at 2 [\"r\"]"]);
    let state = replica.raft_state();
    assert_eq!((state.term, state.leader, state.role), (Term(2), MemberId(7), Role::Leader));
    assert!(state.confirmed);
}

#[test]
fn only_urgent_chore_of_this_term_passes_the_limit_of_unapplied_entries() {
    let (mut wal, hard_state) = open_wal(&SimDisk::default());
    let mut replica = new_replica(&wal, hard_state, BOOTSTRAP_INDEX);
    drain_outputs(&mut replica, &mut wal);
    let mut commit = |data: Bytes, kind| {
        replica.propose(&mut vec![Proposal { data, ticket: "t", kind }]);
        drain_outputs(&mut replica, &mut wal)
    };
    let large = Bytes::from(vec![b'x'; 1 << 20]);
    let accepted = (0..200).take_while(|_| !commit(large.clone(), ProposalKind::Normal).is_empty()).count();
    assert!(accepted < 200, "it accepts entries without a limit");
    let reset = Bytes::from_static(b"reset");
    assert!(commit(reset.clone(), ProposalKind::Chore(Term(2))).is_empty());
    assert!(commit(reset.clone(), ProposalKind::UrgentChore(Term(1))).is_empty());
    assert_eq!(
        commit(reset, ProposalKind::UrgentChore(Term(2))),
        [format!("{}@2 reset [\"t\"]", accepted + 3)]
    );
}

#[test]
fn queued_proposals_share_one_entry() {
    let (mut wal, hard_state) = open_wal(&SimDisk::default());
    let mut replica = new_replica(&wal, hard_state, BOOTSTRAP_INDEX);
    propose(&mut replica, &[("a", "1"), ("b", "2")]);
    assert_eq!(drain_outputs(&mut replica, &mut wal), ["2@2  []", "3@2 ab [\"1\", \"2\"]"]);
    propose(&mut replica, &[("c", "3")]);
    assert_eq!(drain_outputs(&mut replica, &mut wal), ["4@2 c [\"3\"]"]);
}

#[test]
fn entry_commits_only_after_it_is_persisted() {
    let (mut wal, hard_state) = open_wal(&SimDisk::default());
    let mut replica = new_replica(&wal, hard_state, BOOTSTRAP_INDEX);
    drain_outputs(&mut replica, &mut wal);
    propose(&mut replica, &[("a", "1")]);
    let first = replica.next_output().expect("work").append.expect("entries to write");
    propose(&mut replica, &[("b", "2")]);
    let output = replica.next_output().expect("work");
    assert!(output.committed.is_empty());
    let second = output.append.expect("entries to write");
    append_to_wal(&mut wal, &first);
    append_to_wal(&mut wal, &second);
    replica.report_persisted(first.number);
    let committed = replica.next_output().expect("work").committed;
    assert_eq!(committed.iter().map(|entry| entry.index.0).collect::<Vec<_>>(), [3]);
    replica.report_persisted(second.number);
    let committed = replica.next_output().expect("work").committed;
    assert_eq!(committed.iter().map(|entry| entry.index.0).collect::<Vec<_>>(), [4]);
}

#[test]
fn reads_add_no_log_entries_and_do_not_accumulate_raft_readies() {
    let (mut wal, hard_state) = open_wal(&SimDisk::default());
    let mut replica = new_replica(&wal, hard_state, BOOTSTRAP_INDEX);
    drain_outputs(&mut replica, &mut wal);
    let last_index = wal.last_index();
    for _ in 0..10_000 {
        replica.read(&mut vec!["r"]);
        assert_eq!(drain_outputs(&mut replica, &mut wal), ["read at 2 [\"r\"]"]);
    }
    assert_eq!(wal.last_index(), last_index);
    assert!(replica.unconfirmed_ready_count() <= 1, "raft's records of pending work must not accumulate");
}

#[test]
fn committed_entries_are_replayed_after_crash() {
    let disk = SimDisk::default();
    let (mut wal, hard_state) = open_wal(&disk);
    let mut replica_before = new_replica(&wal, hard_state, BOOTSTRAP_INDEX);
    drain_outputs(&mut replica_before, &mut wal);
    propose(&mut replica_before, &[("a", "1")]);
    drain_outputs(&mut replica_before, &mut wal);
    drop((replica_before, wal));

    let (mut wal, hard_state) = open_wal(&disk.power_loss(PowerLossPolicy::All));
    let mut replica = new_replica(&wal, hard_state, BOOTSTRAP_INDEX);
    // The state machine had nothing on disk, so all entries are delivered again, without tickets.
    assert_eq!(drain_outputs(&mut replica, &mut wal), ["2@2  []", "3@2 a []", "4@3  []"]);
}

#[test]
fn database_ahead_of_wal_is_refused() {
    let (wal, hard_state) = open_wal(&SimDisk::default());
    let refused = TestReplica::new(&replica_config(9), wal.reader(), hard_state, Arc::new(NoSnapshots));
    assert!(matches!(refused.err(), Some(LogError::Behind { applied: 9, last: 1 })));
}

#[derive(Default)]
struct SinkEvents {
    committed: Vec<&'static str>,
    released: Vec<&'static str>,
    failed: bool,
}

#[derive(Clone, Default)]
struct RecordingSink(Arc<(Mutex<SinkEvents>, Condvar)>);

impl RecordingSink {
    fn record(&self, change: impl FnOnce(&mut SinkEvents)) {
        change(&mut self.0.0.lock());
        self.0.1.notify_all();
    }

    fn wait_for_events(&self, what: &str, until: impl Fn(&SinkEvents) -> bool) {
        let mut events = self.0.0.lock();
        while !until(&events) {
            assert!(
                !self.0.1.wait_for(&mut events, Duration::from_secs(20)).timed_out(),
                "timed out waiting for {what}"
            );
        }
    }
}

impl Sink<&'static str, &'static str> for RecordingSink {
    fn committed(&self, entries: Vec<CommittedEntry<&'static str>>) {
        self.record(|events| {
            events
                .committed
                .extend(entries.into_iter().flat_map(|entry| entry.tickets).map(|(_, ticket)| ticket));
        });
    }
    fn raft_state_changed(&self, _: crate::RaftState) {}
    fn wake_applier(&self) {}
    fn apply_here(&self) {}
    fn readable(&self, reads: Vec<ConfirmedReads<&'static str>>) {
        self.record(|events| events.released.extend(reads.into_iter().flat_map(|read| read.tickets)));
    }
    fn refused(&self, _tickets: Vec<(&'static str, ProposeError)>) {}
    fn messages(&self, _messages: Vec<Envelope>) {}
    fn offer(&self, _offer: SnapshotOffer) {}
    fn install(&self, _mark: &SnapshotMeta) -> Result<(), String> {
        Err("there are no snapshots".to_owned())
    }
    fn failed(&self, _failure: DriverError) {
        self.record(|events| events.failed = true);
    }
}

fn start_driver(disk: &SimDisk) -> (Driver<&'static str, &'static str>, RecordingSink) {
    start_driver_with_tick(disk, Duration::from_millis(10))
}

fn start_driver_with_tick(
    disk: &SimDisk,
    tick: Duration,
) -> (Driver<&'static str, &'static str>, RecordingSink) {
    let (wal, hard_state) = open_wal(disk);
    let replica = new_replica(&wal, hard_state, BOOTSTRAP_INDEX);
    let sink = RecordingSink::default();
    let config = DriverConfig { tick, waiting_max: 64 };
    let driver = Driver::start(
        config,
        replica,
        wal,
        |_| Arc::new(sink.clone()),
        Arc::new(AtomicU64::new(BOOTSTRAP_INDEX)),
    )
    .expect("threads start");
    (driver, sink)
}

/// Steps the replica if the result of queueing a request asks for it.
fn step_if_needed<T: Send + 'static>(
    driver: &Driver<T, T>,
    queued: Result<bool, QueueError>,
) -> Result<(), QueueError> {
    if queued? {
        driver.step();
    }
    Ok(())
}

fn propose_put<T: Send + 'static>(driver: &Driver<T, T>, ticket: T) -> Result<(), QueueError> {
    step_if_needed(driver, driver.queue_proposal(Bytes::from_static(b"put"), ProposalKind::Normal, ticket))
}

#[test]
fn driver_commits_reads_and_stops() {
    let (driver, sink) = start_driver(&SimDisk::default());
    propose_put(&driver, "write").expect("taken");
    step_if_needed(&driver, driver.queue_read("read")).expect("taken");
    sink.wait_for_events("the write and the read", |events| {
        events.committed == ["write"] && events.released == ["read"]
    });
    driver.stop();
    assert_eq!(propose_put(&driver, "late").err(), Some(QueueError::Stopped));
}

#[test]
fn failed_sync_stops_driver_without_committing() {
    let disk = SimDisk::default();
    let (driver, sink) = start_driver(&disk);
    propose_put(&driver, "before").expect("taken");
    sink.wait_for_events("the first write", |events| events.committed == ["before"]);
    disk.fail_sync(disk.writes_and_syncs().1);
    propose_put(&driver, "after").expect("taken");
    sink.wait_for_events("the failure", |events| events.failed);
    while propose_put(&driver, "late").err() != Some(QueueError::Stopped) {
        std::thread::yield_now();
    }
    driver.stop();
    assert_eq!(sink.0.0.lock().committed, ["before"]);
}

#[test]
fn concurrent_requests_are_answered_without_ticks() {
    // Without ticks, only the threads that submit events step the replica.
    let (driver, sink) = start_driver_with_tick(&SimDisk::default(), Duration::from_hours(1));
    let (threads, each) = (8, 500);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                for number in 0..each {
                    loop {
                        let taken = if number % 3 == 0 {
                            step_if_needed(&driver, driver.queue_read("read"))
                        } else {
                            propose_put(&driver, "write")
                        };
                        match taken {
                            Ok(()) => break,
                            Err(QueueError::Busy) => std::thread::yield_now(),
                            Err(QueueError::Stopped) => panic!("the driver has stopped"),
                        }
                    }
                }
            });
        }
    });
    let all = threads * each;
    sink.wait_for_events("all of them", |events| events.committed.len() + events.released.len() == all);
    driver.stop();
}
