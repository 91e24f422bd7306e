//! The driver with all its threads, in the interleavings that `shuttle` chooses.
//!
//! After the first tick there is none that could make up for a lost wake-up. So a request that is overlooked blocks its
//! client for ever, and shuttle reports a deadlock.

use shuttle::rand::{Rng as _, thread_rng};
use shuttle::thread;

use super::*;
use crate::sync::explore_interleavings;

/// The most requests that a client has in flight.
const BURST_MAX: usize = 6;

/// A mailbox that gets one item for each answered request of a client.
type Ticket = Arc<Mailbox<()>>;

/// Like the server's applier, it answers only when the driver tells it to apply.
struct DeferredApplySink {
    inboxes: Arc<[Mailbox<Envelope>; 3]>,
    unapplied: Mailbox<Ticket>,
}

impl DeferredApplySink {
    fn queue_for_apply(&self, tickets: impl Iterator<Item = Ticket>) {
        tickets.for_each(|ticket| self.unapplied.put(ticket).expect("open"));
    }
}

impl Sink<Ticket, Ticket> for DeferredApplySink {
    fn messages(&self, messages: Vec<Envelope>) {
        for message in messages {
            // It is closed at the end of the test.
            let _ = self.inboxes[message.to.0 as usize - 1].put(message);
        }
    }

    fn committed(&self, entries: Vec<CommittedEntry<Ticket>>) {
        self.queue_for_apply(entries.into_iter().flat_map(|entry| entry.tickets).map(|(_, ticket)| ticket));
    }

    fn readable(&self, reads: Vec<ConfirmedReads<Ticket>>) {
        self.queue_for_apply(reads.into_iter().flat_map(|read| read.tickets));
    }

    fn raft_state_changed(&self, _: crate::RaftState) {}
    fn wake_applier(&self) {
        let mut tickets = Vec::new();
        self.unapplied.try_take(&mut tickets);
        for ticket in tickets {
            ticket.put(()).expect("open");
        }
    }

    fn apply_here(&self) {
        self.wake_applier();
    }

    fn refused(&self, tickets: Vec<(Ticket, ProposeError)>) {
        panic!("a proposal was refused: {:?}", tickets[0].1);
    }

    fn offer(&self, offer: SnapshotOffer) {
        panic!("no member lags, but got {offer:?}");
    }

    fn install(&self, _snapshot: &SnapshotMeta) -> Result<(), String> {
        Err("there are no snapshots".to_owned())
    }

    fn failed(&self, error: DriverError) {
        panic!("{error}");
    }
}

/// Starts the member `id`. The first one campaigns.
fn start_member<T: Send + 'static>(
    id: u64,
    voters: u64,
    disk: SimDisk,
    sink: impl Sink<T, T>,
) -> Driver<T, T> {
    let identity = Identity { cluster: 1, member: id, salt: 3 };
    let wal_config = wal::Config { background: false, segment_bytes: 8192, ..wal::Config::new(identity) };
    let (mut wal, _) = Wal::open(Arc::new(disk), &wal_config).expect("the WAL opens");
    let hard_state = HardState { term: BOOTSTRAP_TERM, vote: 0, commit: BOOTSTRAP_INDEX };
    wal.reset_to_snapshot(BOOTSTRAP_INDEX, BOOTSTRAP_TERM, Some(hard_state)).expect("the disk works");
    let voter_ids = (1..=voters).map(MemberId).collect();
    let config = ReplicaConfig { member: MemberId(id), voters: voter_ids, ..replica_config(BOOTSTRAP_INDEX) };
    let mut replica = Replica::new(&config, wal.reader(), hard_state, Arc::new(NoSnapshots)).expect("starts");
    if id == 1 && voters > 1 {
        replica.node.campaign().expect("a voter");
    }
    let config = DriverConfig { tick: Duration::from_hours(1), waiting_max: 1024 };
    let applied = Arc::new(AtomicU64::new(BOOTSTRAP_INDEX));
    Driver::start(config, replica, wal, |_| Arc::new(sink), applied).expect("threads start")
}

/// Sends `count` requests, and waits for all answers.
fn send_requests_and_wait(driver: &Driver<Ticket, Ticket>, count: usize, is_read: impl Fn() -> bool) {
    let ticket = Ticket::default();
    for _ in 0..count {
        let must_step = if is_read() {
            driver.queue_read(Arc::clone(&ticket))
        } else {
            driver.queue_proposal(Bytes::from_static(b"put"), ProposalKind::Normal, Arc::clone(&ticket))
        };
        if must_step.expect("queued") {
            driver.step();
        }
    }
    let mut answered = 0;
    while answered < count {
        let mut answers = Vec::new();
        ticket.take(&mut answers, None);
        answered += answers.len();
    }
    assert_eq!(answered, count);
}

/// Runs three clients and a status call at once.
fn check_requests_are_answered(voters: u64, runs: usize) {
    explore_interleavings(runs, move || {
        let inboxes = Arc::<[Mailbox<Envelope>; 3]>::default();
        let sink = || DeferredApplySink { inboxes: Arc::clone(&inboxes), unapplied: Mailbox::new() };
        let drivers: Vec<_> =
            (1..=voters).map(|id| start_member(id, voters, SimDisk::default(), sink())).collect();
        thread::scope(|scope| {
            for (driver, inbox) in drivers.iter().zip(inboxes.iter()) {
                scope.spawn(move || {
                    let mut messages = Vec::new();
                    while inbox.take(&mut messages, None) {
                        driver.replica_handle().receive(std::mem::take(&mut messages));
                    }
                });
            }
            // After this, there is a leader.
            send_requests_and_wait(&drivers[0], 1, || false);
            let any_driver = || &drivers[thread_rng().gen_range(0..drivers.len())];
            let burst_max = if thread_rng().gen_bool(0.5) { 1 } else { BURST_MAX };
            let clients = [0.0, 0.5, 1.0].map(|read_share| {
                let (driver, count) = (any_driver(), thread_rng().gen_range(1..=burst_max));
                scope.spawn(move || {
                    send_requests_and_wait(driver, count, || thread_rng().gen_bool(read_share));
                })
            });
            any_driver().status();
            for client in clients {
                client.join().expect("no panic");
            }
            inboxes.iter().for_each(Mailbox::close);
        });
    });
}

#[test]
fn single_voter_loses_no_wake_up() {
    check_requests_are_answered(1, 1000);
}

#[test]
fn three_voters_lose_no_wake_up() {
    check_requests_are_answered(3, 300);
}

/// Notes the driver's failure, and drops all tickets that it gets.
pub(super) struct FailureSink(pub(super) Arc<Mailbox<DriverError>>);

impl<T> Sink<T, T> for FailureSink {
    fn messages(&self, _messages: Vec<Envelope>) {}
    fn committed(&self, _entries: Vec<CommittedEntry<T>>) {}
    fn readable(&self, _reads: Vec<ConfirmedReads<T>>) {}
    fn raft_state_changed(&self, _: crate::RaftState) {}
    fn wake_applier(&self) {}
    fn apply_here(&self) {}
    fn refused(&self, _tickets: Vec<(T, ProposeError)>) {}
    fn offer(&self, _offer: SnapshotOffer) {}

    fn install(&self, _snapshot: &SnapshotMeta) -> Result<(), String> {
        Err("there are no snapshots".to_owned())
    }

    fn failed(&self, error: DriverError) {
        self.0.put(error).expect("open");
    }
}

/// Tells its client when it is dropped, and whether the failure was known by then.
struct ReportingTicket {
    failures: Arc<Mailbox<DriverError>>,
    dropped: Arc<Mailbox<bool>>,
}

impl Drop for ReportingTicket {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.dropped.put(!self.failures.is_empty()).expect("open");
        }
    }
}

#[test]
fn wal_failure_ends_every_request_after_it_is_reported() {
    explore_interleavings(1000, || {
        let (disk, failures) = (SimDisk::default(), Arc::<Mailbox<DriverError>>::default());
        let driver = start_member(1, 1, disk.clone(), FailureSink(Arc::clone(&failures)));
        let ends_after_failure = |is_read: bool| {
            let dropped = Arc::<Mailbox<bool>>::default();
            let ticket = ReportingTicket { failures: Arc::clone(&failures), dropped: Arc::clone(&dropped) };
            let must_step = if is_read {
                driver.queue_read(ticket)
            } else {
                driver.queue_proposal(Bytes::from_static(b"put"), ProposalKind::Normal, ticket)
            };
            if must_step == Ok(true) {
                driver.step();
            }
            let mut was_known = Vec::new();
            dropped.take(&mut was_known, None);
            was_known == [true]
        };
        assert!(!ends_after_failure(false));
        disk.fail_sync(disk.writes_and_syncs().1);
        let ends_after_failure = &ends_after_failure;
        thread::scope(|scope| {
            for is_read in [false, false, false, true] {
                // A read can be answered before the failure.
                scope.spawn(move || assert!(ends_after_failure(is_read) || is_read));
            }
        });
    });
}
