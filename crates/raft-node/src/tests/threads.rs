//! Three members with all their threads, on in-memory disks and a network without delay.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use types::{Index, MemberId, Term};
use wal::sim::SimDisk;
use wal::{HardState, Identity, Wal};

use super::{propose_put, step_if_needed};
use crate::{
    BOOTSTRAP_INDEX, BOOTSTRAP_TERM, CommittedEntry, ConfirmedReads, Driver, DriverConfig, DriverError,
    Envelope, Mailbox, MemberChange, ProposalKind, ProposeError, QueueError, Replica, ReplicaConfig,
    ReplicaHandle, Role, Sink, SnapshotMeta, SnapshotOffer, SnapshotSource,
};

type Inboxes = Arc<Vec<Mailbox<Envelope>>>;

/// A state machine that only counts the entries.
struct CountingSink {
    id: MemberId,
    inboxes: Inboxes,
    applied: Arc<AtomicU64>,
    term: AtomicU64,
    answered: AtomicU64,
    refused: AtomicU64,
    installed: AtomicU64,
    failure: Mutex<Option<String>>,
    replica_handle: ReplicaHandle<(), ()>,
}

impl Sink<(), ()> for CountingSink {
    fn messages(&self, messages: Vec<Envelope>) {
        for message in messages {
            let _ = self.inboxes[message.to.0 as usize].put(message);
        }
    }
    fn committed(&self, entries: Vec<CommittedEntry<()>>) {
        for entry in entries {
            assert_eq!(self.applied.load(Ordering::Relaxed) + 1, entry.index.0, "a gap");
            if let Some(change) = entry.change {
                self.replica_handle.apply_conf_change(change);
            }
            self.term.store(entry.term.0, Ordering::Relaxed);
            self.applied.store(entry.index.0, Ordering::Release);
            self.answered.fetch_add(entry.tickets.len() as u64, Ordering::Relaxed);
        }
    }
    fn raft_state_changed(&self, _: crate::RaftState) {}
    fn wake_applier(&self) {}
    fn apply_here(&self) {}
    fn readable(&self, reads: Vec<ConfirmedReads<()>>) {
        let many: usize = reads.iter().map(|read| read.tickets.len()).sum();
        self.answered.fetch_add(many as u64, Ordering::Relaxed);
    }
    fn refused(&self, tickets: Vec<((), ProposeError)>) {
        self.refused.fetch_add(tickets.len() as u64, Ordering::Relaxed);
    }
    fn offer(&self, offer: SnapshotOffer) {
        self.replica_handle.snapshot_fetched(offer);
    }
    fn install(&self, mark: &SnapshotMeta) -> Result<(), String> {
        // Reason to sleep: a real installation takes time, and the replica is stepped in the meantime.
        thread::sleep(Duration::from_millis(30));
        self.term.store(mark.term.0, Ordering::Relaxed);
        self.applied.store(mark.index.0, Ordering::Release);
        self.installed.store(mark.index.0, Ordering::Release);
        Ok(())
    }
    fn failed(&self, failure: DriverError) {
        *self.failure.lock() = Some(failure.to_string());
    }
}

/// Snapshots of a state machine without data.
struct EmptySnapshots {
    applied: Arc<AtomicU64>,
    reader: wal::WalReader,
}

impl SnapshotSource for EmptySnapshots {
    fn latest(&self, at_least: Index, to: MemberId) -> Option<SnapshotMeta> {
        let index = self.applied.load(Ordering::Acquire);
        let term = self.reader.term(index)?;
        (index >= at_least.0).then(|| SnapshotMeta {
            index: Index(index),
            term: Term(term),
            voters: [1, 2, 3].map(MemberId).to_vec(),
            learners: Some(to).filter(|to| to.0 > 3).into_iter().collect(),
            id: Bytes::new(),
        })
    }
}

struct ThreadedMember {
    driver: Arc<Driver<(), ()>>,
    sink: Arc<CountingSink>,
    receiver: Option<JoinHandle<()>>,
}

fn start_member(id: u64, inboxes: &Inboxes, is_bootstrap: bool) -> ThreadedMember {
    let identity = Identity { cluster: 1, member: id, salt: 3 };
    let (mut wal, recovered) =
        Wal::open(Arc::new(SimDisk::default()), &wal::Config::new(identity)).expect("opens");
    let mut hard_state = recovered.hard_state;
    if is_bootstrap {
        hard_state = HardState { term: BOOTSTRAP_TERM, vote: 0, commit: BOOTSTRAP_INDEX };
        wal.reset_to_snapshot(BOOTSTRAP_INDEX, BOOTSTRAP_TERM, Some(hard_state)).expect("begins");
    }
    let first = if is_bootstrap { BOOTSTRAP_INDEX } else { 0 };
    let config = ReplicaConfig {
        member: MemberId(id),
        voters: [1, 2, 3].map(MemberId).to_vec(),
        learners: Vec::new(),
        election_ticks: 10,
        heartbeat_ticks: 1,
        applied: Index(first),
        boot_nonce: id,
        seed: id,
        weigh: <[u8]>::len,
    };
    let applied = Arc::new(AtomicU64::new(first));
    let source = Arc::new(EmptySnapshots { applied: Arc::clone(&applied), reader: wal.reader() });
    let replica = Replica::new(&config, wal.reader(), hard_state, source).expect("starts");
    // An election takes half a second, and requests time out after five: a busy machine delays threads for less than
    // that.
    let driver_config = DriverConfig { tick: Duration::from_millis(50), waiting_max: 4096 };
    let mut machine = None;
    let sink = |replica_handle: ReplicaHandle<(), ()>| {
        let made = Arc::new(CountingSink {
            id: MemberId(id),
            inboxes: Arc::clone(inboxes),
            applied: Arc::clone(&applied),
            term: AtomicU64::new(0),
            answered: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            installed: AtomicU64::new(0),
            failure: Mutex::new(None),
            replica_handle,
        });
        machine = Some(Arc::clone(&made));
        made as Arc<dyn Sink<(), ()>>
    };
    let driver =
        Driver::start(driver_config, replica, wal, sink, Arc::clone(&applied)).expect("threads start");
    let machine = machine.expect("it was made");
    let receiver = thread::spawn({
        let (inboxes, machine) = (Arc::clone(inboxes), Arc::clone(&machine));
        move || {
            let mut taken = Vec::new();
            while inboxes[id as usize].take(&mut taken, None) {
                machine.replica_handle.receive(std::mem::take(&mut taken));
            }
        }
    });
    ThreadedMember { driver: Arc::new(driver), sink: machine, receiver: Some(receiver) }
}

impl Drop for ThreadedMember {
    fn drop(&mut self) {
        self.driver.stop();
        self.sink.inboxes[self.sink.id.0 as usize].close();
        if let Some(receiver) = self.receiver.take() {
            receiver.join().expect("no panic");
        }
    }
}

fn wait_until(what: &str, members: &[ThreadedMember], until: impl Fn() -> bool) {
    let began = Instant::now();
    while !until() {
        for member in members {
            assert_eq!(*member.sink.failure.lock(), None, "{} failed", member.sink.id);
        }
        assert!(began.elapsed() < Duration::from_mins(1), "timed out waiting for {what}");
        thread::yield_now();
    }
}

fn send_request(driver: &Driver<(), ()>, number: u64) {
    loop {
        let taken = if number.is_multiple_of(4) {
            step_if_needed(driver, driver.queue_read(()))
        } else {
            propose_put(driver, ())
        };
        match taken {
            Ok(()) => return,
            Err(QueueError::Busy) => thread::yield_now(),
            Err(QueueError::Stopped) => panic!("the driver has stopped"),
        }
    }
}

#[test]
fn threaded_cluster_answers_all_requests_and_adds_learner() {
    let inboxes: Inboxes = Arc::new((0..=4).map(|_| Mailbox::new()).collect());
    let mut members: Vec<_> = (1..=3).map(|id| start_member(id, &inboxes, true)).collect();
    let leads = |member: &ThreadedMember| member.driver.status().role == Role::Leader;
    wait_until("a leader", &members, || members.iter().any(leads));
    let each = 3000;
    thread::scope(|scope| {
        for member in &members {
            for _ in 0..2 {
                let driver = &member.driver;
                scope.spawn(move || (0..each).for_each(|number| send_request(driver, number)));
            }
        }
    });
    let done = |member: &ThreadedMember| member.sink.answered.load(Ordering::Relaxed) == 2 * each;
    wait_until("all answers", &members, || members.iter().all(done));
    assert!(members.iter().all(|member| member.sink.refused.load(Ordering::Relaxed) == 0));

    wait_until("a leader", &members, || members.iter().any(leads));
    let Some(leader) = members.iter().position(leads) else { panic!("the leader has changed") };
    // A fast member puts thousands of commands into a few entries.
    let applied = members[leader].sink.applied.load(Ordering::Acquire);
    members[leader].driver.release_wal_entries(Index(applied.saturating_sub(10)));
    members.push(start_member(4, &inboxes, false));
    let add = ProposalKind::Change(MemberChange::AddLearner(MemberId(4)));
    let driver = &members[leader].driver;
    step_if_needed(driver, driver.queue_proposal(Bytes::from_static(b"add"), add, ())).expect("queued");
    wait_until("the snapshot", &members, || members[3].sink.installed.load(Ordering::Acquire) > 0);
    (0..100).for_each(|number| send_request(&members[3].driver, number));
    wait_until("its own", &members, || members[3].sink.answered.load(Ordering::Relaxed) == 100);

    let next = MemberId(u64::from(leader == 0) + 1);
    members[leader].driver.transfer_leadership(next);
    (0..100).for_each(|number| send_request(&members[leader].driver, number));
    wait_until("the new leader", &members, || leads(&members[next.0 as usize - 1]));
    let all = 2 * each + 100;
    let answered = |at: usize| members[at].sink.answered.load(Ordering::Relaxed);
    // Plus the request to add the new member.
    wait_until("the requests during the transfer", &members, || answered(leader) == all + 1);
}
