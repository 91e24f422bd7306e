//! Runs a replica in a member. The replica is stepped in [`ReplicaStepper`] by the threads that submit events. There is one
//! thread for writing the WAL, one for reading it for lagging members, and one for the clock.

pub(crate) mod stepper;
pub(crate) mod wal_writer;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use types::{Index, MemberId};
use wal::{AppendError, Wal};

use crate::driver::stepper::{ReplicaInput, ReplicaStepper};
use crate::driver::wal_writer::WalJob;
use crate::mailbox::Mailbox;
use crate::message::Envelope;
use crate::proposal::{CommittedEntry, ConfirmedReads, MemberChange, Proposal, ProposalKind, ProposeError};
use crate::replica::{Replica, WalAppend};
use crate::snapshot::{SnapshotMeta, SnapshotOffer};
use crate::status::{RaftState, ReplicaStatus};
use crate::storage::LogError;
use crate::storage::fetch::EntryFetch;
use crate::sync::{JoinHandle, Mutex, ThreadBuilder};

/// The configuration of a driver.
#[derive(Clone, Copy, Debug)]
pub struct DriverConfig {
    /// The length of a raft tick.
    pub tick: Duration,
    /// The maximum number of proposals and reads that wait for the replica.
    pub waiting_max: usize,
}

/// Receives the output of the replica. It is called by the thread that steps the replica, one call at a time. The
/// methods must not block or call the driver synchronously, except for [`Sink::apply_here`] and [`Sink::install`].
pub trait Sink<W, R>: Send + Sync + 'static {
    /// Sends messages to other members. Messages that cannot be sent immediately are dropped.
    fn messages(&self, messages: Vec<Envelope>);
    /// Shows entries that are added to the log, before anything that depends on them is reported.
    fn appended(&self, _append: &WalAppend) {}
    /// Accepts committed entries, in order and exactly once. They may wait until one of the next two methods is called.
    fn committed(&self, entries: Vec<CommittedEntry<W>>);
    /// Entries are ready to be applied by another thread.
    fn wake_applier(&self);
    /// Entries are ready to be applied, and the caller has no more WAL writes to do. It can apply them itself, which
    /// avoids waking another thread, or leave them to one. Called outside of replica steps.
    fn apply_here(&self);
    /// Reads that can be answered once their index has been applied.
    fn readable(&self, reads: Vec<ConfirmedReads<R>>);
    /// Proposals that have certainly not been executed.
    fn refused(&self, tickets: Vec<(W, ProposeError)>);
    /// The term, leader, role, membership or commit index has changed.
    fn raft_state_changed(&self, state: RaftState);
    /// A snapshot has to be fetched. It replaces any earlier offer. The result is reported through the
    /// [`ReplicaHandle`].
    fn offer(&self, offer: SnapshotOffer);
    /// Replaces the state machine's data with the fetched snapshot, durably and for all readers, before it returns.
    /// Called by the thread that writes the WAL, outside of replica steps and before the WAL is emptied. Committed
    /// entries that were delivered earlier must not be applied afterwards. An error ends the member.
    fn install(&self, mark: &SnapshotMeta) -> Result<(), String>;
    /// The member must stop: nothing more will be committed here.
    fn failed(&self, error: DriverError);
}

/// Why a driver has stopped by itself.
#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    /// The WAL could not be written.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// The WAL is not consistent.
    #[error(transparent)]
    Log(#[from] LogError),
    /// A snapshot could not be installed.
    #[error("cannot install the snapshot of index {index}: {reason}")]
    Install {
        /// The index of the snapshot.
        index: Index,
        /// The error from the sink.
        reason: String,
    },
    /// raft reached an impossible state.
    #[error("raft failed: {0}")]
    Raft(String),
    /// Writing the WAL, or installing a snapshot, has panicked.
    #[error("writing the log has panicked: {0}")]
    Writing(String),
}

/// Why a request was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueError {
    /// Too many requests are waiting.
    Busy,
    /// The driver has stopped.
    Stopped,
}

/// A weak handle to a running replica, for components that the driver itself keeps alive. After the driver has stopped,
/// calls have no effect.
pub struct ReplicaHandle<W, R>(Weak<ReplicaStepper<W, R>>);

impl<W, R> Clone for ReplicaHandle<W, R> {
    fn clone(&self) -> Self {
        Self(Weak::clone(&self.0))
    }
}

impl<W: Send + 'static, R: Send + 'static> ReplicaHandle<W, R> {
    /// Messages from other members have arrived. The calling thread may step the replica.
    pub fn receive(&self, messages: Vec<Envelope>) {
        if let Some(stepper) = self.0.upgrade() {
            stepper.receive(messages);
        }
    }

    /// The state machine has accepted a membership change. Must be called before the entry is reported as applied.
    pub fn apply_conf_change(&self, change: MemberChange) {
        self.submit_input(ReplicaInput::ConfChanged(change));
    }

    /// The state machine has applied a part of a large entry, so its disk does not hang.
    pub fn report_apply_progress(&self) {
        self.submit_input(ReplicaInput::ApplyProgress);
    }

    /// An offered snapshot has been fetched completely.
    pub fn snapshot_fetched(&self, offer: SnapshotOffer) {
        self.submit_input(ReplicaInput::SnapshotFetched(offer));
    }

    /// An offered snapshot cannot be fetched.
    pub fn snapshot_failed(&self, offer: SnapshotOffer) {
        self.submit_input(ReplicaInput::SnapshotFailed(offer));
    }

    /// A connection to a member was established.
    pub fn report_reached(&self, member: MemberId) {
        self.submit_input(ReplicaInput::Reached(member));
    }

    /// Messages to a member were lost.
    pub fn report_unreachable(&self, member: MemberId) {
        self.submit_input(ReplicaInput::Unreachable(member));
    }

    /// The process of a member seems to have ended. This may be wrong.
    pub fn report_peer_down(&self, member: MemberId) {
        self.submit_input(ReplicaInput::PeerDown(member));
    }

    /// A member has connected, and its log ends with this entry. Elections prefer the best log among those that have.
    pub fn report_peer_log(&self, member: MemberId, last: (types::Term, Index)) {
        self.submit_input(ReplicaInput::PeerLog(member, last));
    }

    /// A member is waiting for a heartbeat, for example because its snapshot is ready.
    pub fn broadcast_heartbeat(&self) {
        self.submit_input(ReplicaInput::BroadcastHeartbeat);
    }

    /// See [`Driver::step`].
    pub fn step(&self) {
        if let Some(stepper) = self.0.upgrade() {
            stepper.step_and_wake_threads();
        }
    }

    fn submit_input(&self, input: ReplicaInput<W, R>) {
        if let Some(stepper) = self.0.upgrade() {
            stepper.queue_and_step(input);
        }
    }
}

/// A running replica. It is stopped on drop.
pub struct Driver<W, R> {
    stepper: Arc<ReplicaStepper<W, R>>,
    jobs: Arc<Mailbox<WalJob>>,
    fetches: Arc<Mailbox<EntryFetch>>,
    // Any item wakes the tick thread to step the replica. Closing the mailbox ends the thread.
    tick_wakeups: Arc<Mailbox<()>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl<W: Send + 'static, R: Send + 'static> Driver<W, R> {
    /// Starts the threads. `sink` is created with a handle for calls back to the replica. `applied` is the index that
    /// the state machine has applied.
    pub fn start(
        config: DriverConfig,
        mut replica: Replica<W, R>,
        wal: Wal,
        sink: impl FnOnce(ReplicaHandle<W, R>) -> Arc<dyn Sink<W, R>>,
        applied: Arc<AtomicU64>,
    ) -> std::io::Result<Self> {
        // Bounded by the replica, which outputs entries only as fast as proposals are accepted.
        let (jobs, tick_wakeups) = (Arc::new(Mailbox::new()), Arc::new(Mailbox::new()));
        let fetches = Arc::new(Mailbox::new());
        replica.enable_async_fetch();
        let stepper = Arc::new_cyclic(|stepper| {
            let sink = sink(ReplicaHandle(Weak::clone(stepper)));
            ReplicaStepper::new(
                replica,
                sink,
                Arc::clone(&jobs),
                Arc::clone(&fetches),
                applied,
                Arc::clone(&tick_wakeups),
                config.waiting_max,
            )
        });
        let driver = Self { stepper, jobs, fetches, tick_wakeups, threads: Mutex::new(Vec::new()) };
        driver.spawn("wal", &driver.jobs, move |jobs, stepper| wal_writer::run(wal, jobs, stepper))?;
        driver.spawn("wal-reader", &driver.fetches, run_wal_reader)?;
        driver.spawn("raft-tick", &driver.tick_wakeups, move |wakeups, stepper| {
            run_ticker(wakeups, stepper, config.tick);
        })?;
        Ok(driver)
    }

    fn spawn<T: Send + 'static>(
        &self,
        name: &str,
        mailbox: &Arc<Mailbox<T>>,
        run: impl FnOnce(&Mailbox<T>, &ReplicaStepper<W, R>) + Send + 'static,
    ) -> std::io::Result<()> {
        let (mailbox, stepper) = (Arc::clone(mailbox), Arc::clone(&self.stepper));
        let thread = ThreadBuilder::new().name(name.to_owned()).spawn(move || run(&mailbox, &stepper))?;
        self.threads.lock().push(thread);
        Ok(())
    }

    /// A handle that does not keep the driver alive.
    pub fn replica_handle(&self) -> ReplicaHandle<W, R> {
        ReplicaHandle(Arc::downgrade(&self.stepper))
    }

    /// Queues an encoded command, which is forwarded if another member is the leader. The ticket is returned through the
    /// sink, or dropped if the result is unknown. With `true`, the caller has to call [`Driver::step`] soon; whatever is
    /// queued until then shares that step.
    pub fn queue_proposal(&self, data: Bytes, kind: ProposalKind, ticket: W) -> Result<bool, QueueError> {
        self.stepper.queue_request(ReplicaInput::Propose(Proposal { data, ticket, kind }))
    }

    /// Queues a linearizable read. The ticket is returned through the sink. The result is as for a proposal.
    pub fn queue_read(&self, ticket: R) -> Result<bool, QueueError> {
        self.stepper.queue_request(ReplicaInput::Read(ticket))
    }

    /// Steps the replica for the queued requests.
    pub fn step(&self) {
        self.stepper.step_and_wake_threads();
    }

    /// Transfers the leadership to another voter, if this member is the leader. [`ReplicaStatus::transferee`] and
    /// [`RaftState`] show the progress.
    pub fn transfer_leadership(&self, member: MemberId) {
        self.stepper.queue_and_step(ReplicaInput::Transfer(member));
    }

    /// See [`Replica::is_ahead_of_leader`].
    pub fn is_ahead_of_leader(&self) -> bool {
        self.stepper.inspect(Replica::is_ahead_of_leader)
    }

    /// See [`Replica::stop_replication`].
    pub fn stop_replication(&self) {
        self.stepper.queue_and_step(ReplicaInput::StopReplication);
    }

    /// See [`Replica::set_disk_full`].
    pub fn set_disk_full(&self, full: bool) {
        self.stepper.queue_and_step(ReplicaInput::DiskFull(full));
    }

    /// See [`Replica::set_full_disk_allowance`].
    pub fn set_full_disk_allowance(&self, bytes: usize) {
        self.stepper.queue_and_step(ReplicaInput::FullDiskAllowance(bytes));
    }

    /// Returns the full status of the replica. Waits for the current step, so it must not be called from a sink.
    pub fn status(&self) -> ReplicaStatus {
        self.stepper.status()
    }

    /// Entries up to `index` are no longer needed here, because their effects are on disk.
    pub fn release_wal_entries(&self, index: Index) {
        // If the WAL has stopped, there is nothing to release.
        let _ = self.jobs.put(WalJob::Release(index.0));
    }
}

impl<W, R> Driver<W, R> {
    /// Stops the threads and waits for them. Queued WAL writes are completed first.
    pub fn stop(&self) {
        self.tick_wakeups.close();
        self.jobs.close();
        self.fetches.close();
        for thread in self.threads.lock().drain(..) {
            // The thread has already reported its panic.
            let _ = thread.join();
        }
    }
}

impl<W, R> Drop for Driver<W, R> {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Reads entries for lagging members until the mailbox is closed.
fn run_wal_reader<W: Send + 'static, R: Send + 'static>(
    fetches: &Mailbox<EntryFetch>,
    stepper: &ReplicaStepper<W, R>,
) {
    let mut taken = Vec::new();
    while fetches.take(&mut taken, None) {
        for fetch in taken.drain(..) {
            stepper.queue_and_step(ReplicaInput::EntriesFetched(fetch.run()));
        }
    }
}

/// Drives the clock, and steps the replica for threads that have other work to do, until the mailbox is closed.
fn run_ticker<W: Send + 'static, R: Send + 'static>(
    tick_wakeups: &Mailbox<()>,
    stepper: &ReplicaStepper<W, R>,
    tick: Duration,
) {
    let mut wakeups = Vec::new();
    // The first tick is immediate: it processes the replica's initial output.
    let mut next = Instant::now();
    while tick_wakeups.take(&mut wakeups, Some(next)) {
        wakeups.clear();
        let now = Instant::now();
        if now < next {
            next = stepper.resume_ticks().unwrap_or(next);
            stepper.step_and_wake_threads();
            continue;
        }
        next = (next + tick).max(now);
        stepper.tick();
        next = stepper.defer_ticks(next, tick);
    }
    stepper.close();
}
