//! Steps the replica on the threads that submit events, instead of a dedicated thread.
//!
//! A step takes a few microseconds of computation. Waking a thread for it, and waking the caller afterwards, would cost
//! more. So a thread with an event steps the replica itself, unless another thread is already doing so: that thread
//! then also processes the new event.
//!
//! Most ticks of an idle replica only count time. The tick thread sleeps through those, and the next step executes the
//! ones that have passed before its events. So the replica sees the same order of ticks and events.
//!
//! INVARIANT: no thread with an event waits for a step. Queued events are processed by the thread that is stepping, or
//! by the caller that was told to step.
//! INVARIANT: a step does no disk or network I/O, so that raft's clock continues while a disk stalls.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use stdx::panic_text;
use types::{Index, MemberId};

use crate::driver::wal_writer::WalJob;
use crate::driver::{DriverError, QueueError, Sink};
use crate::mailbox::{Closed, Mailbox};
use crate::message::Envelope;
use crate::proposal::{MemberChange, Proposal, ProposalKind};
use crate::replica::{Output, Replica, WalAppend};
use crate::snapshot::SnapshotOffer;
use crate::status::{RaftState, ReplicaStatus};
use crate::storage::fetch::{EntryFetch, FetchedEntries};
use crate::sync::Mutex;

/// An event for the replica.
pub(crate) enum ReplicaInput<W, R> {
    Propose(Proposal<W>),
    Read(R),
    Receive(Vec<Envelope>),
    ConfChanged(MemberChange),
    SnapshotFetched(SnapshotOffer),
    SnapshotFailed(SnapshotOffer),
    EntriesFetched(FetchedEntries),
    Reached(MemberId),
    Unreachable(MemberId),
    PeerDown(MemberId),
    PeerLog(MemberId, (types::Term, Index)),
    BroadcastHeartbeat,
    Transfer(MemberId),
    StopReplication,
    ApplyProgress,
    DiskFull(bool),
    FullDiskAllowance(usize),
    Persisted(u64),
}

/// The replica and the queue of its events. `W` and `R` are the tickets of writes and reads.
pub(crate) struct ReplicaStepper<W, R> {
    input_queue: Mutex<InputQueue<W, R>>,
    step_state: Mutex<StepState<W, R>>,
    jobs: Arc<Mailbox<WalJob>>,
    pub(crate) sink: Arc<dyn Sink<W, R>>,
    // Wakes the tick thread, which continues when a client's thread has done enough work for others.
    tick_wakeups: Arc<Mailbox<()>>,
    waiting_max: usize,
    // The WAL thread applies entries, which can take long, and writes nothing meanwhile.
    wal_thread_applies: AtomicBool,
}

/// The maximum size of queued messages from peers. More are dropped, like on an unreliable network.
const RECEIVED_BYTES_MAX: usize = 64 << 20;
/// The maximum number of steps that one thread does when other threads keep adding events. Lower in this crate's
/// tests, so that their interleavings reach it.
const STEPS_MAX: usize = if cfg!(test) { 2 } else { 8 };
/// Ticks are deferred only after so many without work, so that frequent requests do not each wake the tick thread.
const IDLE_AFTER_TICKS: usize = 3;

/// The remaining work after some steps.
#[derive(Default)]
struct StepResult {
    // There are entries to apply.
    committed: bool,
    // There are WAL writes for which no thread was woken.
    has_appends: bool,
}

#[allow(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
struct InputQueue<W, R> {
    inputs: Vec<ReplicaInput<W, R>>,
    received_bytes: usize,
    // One of the inputs must be processed immediately.
    urgent: bool,
    // A tick is due. At most one is queued: after a stall, many ticks at once would only cause elections.
    is_tick_due: bool,
    // The number of bytes of proposals that may be queued without a step. They could only wait for earlier work anyway,
    // so they are collected until this size is reached or something else happens (a completed write, a response from a
    // peer, or the next tick), and then share one entry.
    batch_threshold_bytes: usize,
    waiting_bytes: usize,
    // Whether this is the only voter.
    is_single_voter: bool,
    // Whether a caller was told to step the replica.
    is_step_owed: bool,
    closed: bool,
}

impl<W, R> InputQueue<W, R> {
    /// Whether a step is necessary now.
    fn needs_step(&self) -> bool {
        self.urgent || !(self.inputs.is_empty() || self.is_batching())
    }

    fn is_batching(&self) -> bool {
        self.waiting_bytes < self.batch_threshold_bytes
    }
}

impl<W: Send + 'static, R: Send + 'static> ReplicaStepper<W, R> {
    pub(crate) fn new(
        replica: Replica<W, R>,
        sink: Arc<dyn Sink<W, R>>,
        jobs: Arc<Mailbox<WalJob>>,
        fetches: Arc<Mailbox<EntryFetch>>,
        applied: Arc<AtomicU64>,
        tick_wakeups: Arc<Mailbox<()>>,
        waiting_max: usize,
    ) -> Self {
        let input_queue = InputQueue {
            inputs: Vec::new(),
            received_bytes: 0,
            urgent: false,
            is_tick_due: false,
            batch_threshold_bytes: 0,
            waiting_bytes: 0,
            is_single_voter: false,
            is_step_owed: false,
            closed: false,
        };
        let step_state = StepState {
            replica,
            sink: Arc::clone(&sink),
            jobs: Arc::clone(&jobs),
            fetches,
            applied,
            raft_state: RaftState::default(),
            result: StepResult::default(),
            inputs: Vec::new(),
            proposals: Vec::new(),
            reads: Vec::new(),
            deferred_ticks: VecDeque::new(),
            ticks_since_work: 0,
        };
        Self {
            input_queue: Mutex::new(input_queue),
            step_state: Mutex::new(step_state),
            jobs,
            sink,
            tick_wakeups,
            waiting_max,
            wal_thread_applies: AtomicBool::new(false),
        }
    }

    /// Queues a client's request, unless too many are waiting. Returns whether the caller has to step the replica.
    pub(crate) fn queue_request(&self, input: ReplicaInput<W, R>) -> Result<bool, QueueError> {
        let (can_wait, bytes) = match &input {
            ReplicaInput::Propose(proposal) => {
                (!matches!(proposal.kind, ProposalKind::UrgentChore(_)), proposal.data.len())
            }
            _ => (false, 0),
        };
        let mut input_queue = self.input_queue.lock();
        if input_queue.closed {
            return Err(QueueError::Stopped);
        }
        if input_queue.inputs.len() >= self.waiting_max {
            return Err(QueueError::Busy);
        }
        input_queue.inputs.push(input);
        input_queue.waiting_bytes += bytes;
        if can_wait && input_queue.is_batching() {
            return Ok(false);
        }
        input_queue.urgent |= !can_wait;
        Ok(!std::mem::replace(&mut input_queue.is_step_owed, true))
    }

    /// Queues messages from peers, and steps the replica on the calling thread.
    pub(crate) fn receive(&self, messages: Vec<Envelope>) {
        let bytes: usize = messages.iter().map(Envelope::bytes).sum();
        {
            let mut input_queue = self.input_queue.lock();
            if input_queue.closed || input_queue.received_bytes > RECEIVED_BYTES_MAX {
                return;
            }
            input_queue.received_bytes += bytes;
            input_queue.inputs.push(ReplicaInput::Receive(messages));
            input_queue.urgent = true;
        }
        self.step_and_wake_threads();
    }

    /// Queues an event that must not be lost, and steps the replica.
    pub(crate) fn queue_and_step(&self, input: ReplicaInput<W, R>) {
        self.queue_without_step(input);
        self.step_and_wake_threads();
    }

    fn queue_without_step(&self, input: ReplicaInput<W, R>) {
        let mut input_queue = self.input_queue.lock();
        if !input_queue.closed {
            input_queue.inputs.push(input);
            input_queue.urgent = true;
        }
    }

    /// Whether this is the only voter.
    pub(crate) fn is_single_voter(&self) -> bool {
        self.input_queue.lock().is_single_voter
    }

    /// The full status of the replica.
    pub(crate) fn status(&self) -> ReplicaStatus {
        self.inspect(Replica::status)
    }

    pub(crate) fn inspect<T>(&self, read: impl FnOnce(&Replica<W, R>) -> T) -> T {
        self.with_step_state(|state| read(&state.replica))
    }

    /// Leaves the idle ticks from `next` on to later steps. Returns the time of the first tick that is not deferred.
    pub(crate) fn defer_ticks(&self, mut next: Instant, tick: Duration) -> Instant {
        self.with_step_state(|state| {
            if state.ticks_since_work >= IDLE_AFTER_TICKS && state.deferred_ticks.is_empty() {
                for _ in 0..state.replica.idle_ticks().unwrap_or(0) {
                    state.deferred_ticks.push_back(next);
                    next += tick;
                }
            }
            next
        })
    }

    /// Takes back the deferred ticks that no step has executed, and returns the time of the first.
    pub(crate) fn resume_ticks(&self) -> Option<Instant> {
        self.with_step_state(|state| state.deferred_ticks.drain(..).next())
    }

    fn with_step_state<T>(&self, access: impl FnOnce(&mut StepState<W, R>) -> T) -> T {
        let result = access(&mut self.step_state.lock());
        // Another thread may have queued an event in the meantime, assuming that this one would process it.
        if self.input_queue.lock().needs_step() {
            self.step_and_wake_threads();
        }
        result
    }

    /// Reports that the WAL has failed, and accepts no more events or jobs.
    pub(crate) fn close_after_failure(&self, error: DriverError) {
        let mut step_state = self.step_state.lock();
        // This comes first: the owner of a dropped ticket asks whether the member has failed.
        self.sink.failed(error);
        self.close_locked(&mut step_state);
        self.jobs.close();
    }

    /// Steps the replica on the WAL thread, which has made the appends up to `number` durable. If it has nothing more to
    /// write, it also applies the committed entries (docs/decisions/0014-apply-without-hand-off.md).
    pub(crate) fn step_after_write(&self, number: u64) {
        self.queue_without_step(ReplicaInput::Persisted(number));
        if self.step_until_idle().committed {
            if self.jobs.is_empty() {
                self.wal_thread_applies.store(true, Ordering::Relaxed);
                self.sink.apply_here();
                self.wal_thread_applies.store(false, Ordering::Relaxed);
            } else {
                self.sink.wake_applier();
            }
        }
    }

    /// A tick has passed.
    pub(crate) fn tick(&self) {
        {
            let mut input_queue = self.input_queue.lock();
            input_queue.is_tick_due = true;
            input_queue.urgent = true;
        }
        self.step_and_wake_threads();
    }

    /// Stops accepting events. Drops all tickets, because there will be no results.
    pub(crate) fn close(&self) {
        self.close_locked(&mut self.step_state.lock());
    }

    fn close_locked(&self, step_state: &mut StepState<W, R>) {
        let mut input_queue = self.input_queue.lock();
        input_queue.closed = true;
        let unprocessed = std::mem::take(&mut input_queue.inputs);
        drop(input_queue);
        drop(unprocessed);
        // A step that has failed leaves its requests in these buffers.
        step_state.inputs.clear();
        step_state.proposals.clear();
        step_state.reads.clear();
        step_state.replica.drop_pending_requests();
    }

    /// Steps the replica, and wakes the threads that have to continue.
    pub(crate) fn step_and_wake_threads(&self) {
        let result = self.step_until_idle();
        if result.has_appends {
            self.jobs.wake();
        }
        if result.committed {
            self.sink.wake_applier();
        }
    }

    /// Steps the replica until no events are queued.
    fn step_until_idle(&self) -> StepResult {
        let mut result = StepResult::default();
        for _ in 0..STEPS_MAX {
            // The thread that is stepping checks for new events after it has released the lock.
            let Some(mut step_state) = self.step_state.try_lock() else { return result };
            let (is_tick_due, applied) = {
                let mut input_queue = self.input_queue.lock();
                if input_queue.closed {
                    return result;
                }
                // Read together with the inputs: a membership change is reported before its index counts as applied,
                // and must be processed in the same order.
                let applied = Index(step_state.applied.load(Ordering::Acquire));
                std::mem::swap(&mut input_queue.inputs, &mut step_state.inputs);
                (input_queue.urgent, input_queue.is_step_owed) = (false, false);
                (input_queue.received_bytes, input_queue.waiting_bytes) = (0, 0);
                (std::mem::take(&mut input_queue.is_tick_due), applied)
            };
            if self.wal_thread_applies.load(Ordering::Relaxed) {
                step_state.replica.reset_disk_stall();
            }
            let is_running = step_state.step(is_tick_due, applied);
            let StepResult { committed, has_appends } = std::mem::take(&mut step_state.result);
            result.committed |= committed;
            result.has_appends |= has_appends;
            let (threshold, is_single_voter) =
                (step_state.replica.batch_threshold_bytes(), step_state.replica.is_single_voter());
            {
                let mut input_queue = self.input_queue.lock();
                (input_queue.batch_threshold_bytes, input_queue.is_single_voter) =
                    (threshold, is_single_voter);
            }
            if !is_running {
                // Under the lock, so that no other thread steps a replica that has failed.
                self.close_locked(&mut step_state);
                return result;
            }
            let idle_ticks = step_state.replica.idle_ticks();
            if idle_ticks.is_none() {
                step_state.ticks_since_work = 0;
            }
            let needs_ticks = idle_ticks.unwrap_or(0) < step_state.deferred_ticks.len();
            drop(step_state);
            if needs_ticks {
                let _closed_at_stop = self.tick_wakeups.put(());
            }
            let mut input_queue = self.input_queue.lock();
            if !input_queue.needs_step() {
                // A step that was asked for during this one did nothing, so the next caller owes a new one.
                input_queue.is_step_owed = false;
                return result;
            }
        }
        // It is closed only when the member stops.
        let _ = self.tick_wakeups.put(());
        result
    }
}

struct StepState<W, R> {
    replica: Replica<W, R>,
    sink: Arc<dyn Sink<W, R>>,
    jobs: Arc<Mailbox<WalJob>>,
    fetches: Arc<Mailbox<EntryFetch>>,
    applied: Arc<AtomicU64>,
    raft_state: RaftState,
    // Accumulated since it was last taken.
    result: StepResult,
    // The times of the ticks that the tick thread sleeps through.
    deferred_ticks: VecDeque<Instant>,
    ticks_since_work: usize,
    // Reused buffers.
    inputs: Vec<ReplicaInput<W, R>>,
    proposals: Vec<Proposal<W>>,
    reads: Vec<R>,
}

impl<W: 'static, R: 'static> StepState<W, R> {
    /// Steps the replica with all queued events. Returns `false` if the replica has stopped.
    fn step(&mut self, is_tick_due: bool, applied: Index) -> bool {
        // raft panics if it finds an impossible state, for example because of a damaged WAL. That must stop the member,
        // not only the current thread.
        match catch_unwind(AssertUnwindSafe(|| self.step_or_panic(is_tick_due, applied))) {
            Ok(is_running) => is_running,
            Err(panic) => {
                self.sink.failed(DriverError::Raft(panic_text(&*panic)));
                false
            }
        }
    }

    fn step_or_panic(&mut self, is_tick_due: bool, applied: Index) -> bool {
        while self.deferred_ticks.pop_front_if(|due| *due <= Instant::now()).is_some() {
            self.replica.tick();
        }
        if is_tick_due {
            self.ticks_since_work += 1;
            self.replica.tick();
        }
        for input in self.inputs.drain(..) {
            match input {
                ReplicaInput::Propose(proposal) => self.proposals.push(proposal),
                ReplicaInput::Read(ticket) => self.reads.push(ticket),
                ReplicaInput::Receive(messages) => {
                    for message in messages {
                        self.replica.receive(message);
                    }
                }
                ReplicaInput::ConfChanged(change) => self.replica.apply_conf_change(change),
                ReplicaInput::SnapshotFetched(offer) => self.replica.snapshot_fetched(offer),
                ReplicaInput::SnapshotFailed(offer) => self.replica.snapshot_failed(offer),
                ReplicaInput::EntriesFetched(fetched) => self.replica.on_entries_fetched(fetched),
                ReplicaInput::Reached(member) => self.replica.report_reached(member),
                ReplicaInput::Unreachable(member) => self.replica.report_unreachable(member),
                ReplicaInput::PeerDown(member) => self.replica.report_peer_down(member),
                ReplicaInput::PeerLog(member, last) => self.replica.report_peer_log(member, last),
                ReplicaInput::BroadcastHeartbeat => self.replica.broadcast_heartbeat(),
                ReplicaInput::StopReplication => self.replica.stop_replication(),
                ReplicaInput::Transfer(member) => self.replica.transfer_leadership(member),
                ReplicaInput::ApplyProgress => self.replica.report_apply_progress(),
                ReplicaInput::DiskFull(full) => self.replica.set_disk_full(full),
                ReplicaInput::FullDiskAllowance(bytes) => self.replica.set_full_disk_allowance(bytes),
                ReplicaInput::Persisted(number) => self.replica.report_persisted(number),
            }
        }
        if let Some(error) = self.replica.fatal_error() {
            self.sink.failed(error.into());
            return false;
        }
        self.replica.report_applied(applied);
        if !self.proposals.is_empty() {
            self.replica.propose(&mut self.proposals);
        }
        if !self.reads.is_empty() {
            self.replica.read(&mut self.reads);
        }
        while let Some(output) = self.replica.next_output() {
            if !self.handle_ready(output) {
                return false;
            }
        }
        for fetch in self.replica.take_entry_fetches() {
            // It is closed only when the member stops.
            let _ = self.fetches.put(fetch);
        }
        self.notify_raft_state();
        true
    }

    fn handle_ready(&mut self, output: Output<W, R>) -> bool {
        if let Some(append) = &output.append {
            self.sink.appended(append);
        }
        // Report the leader first: a response must not have an older term than its entry.
        self.notify_raft_state();
        if !output.messages.is_empty() {
            // Send the messages before the WAL is written, so that the other members write at the same time.
            self.sink.messages(output.messages);
        }
        if let Some(append) = output.append
            && self.queue_append(append).is_err()
        {
            // The member is stopping.
            return false;
        }
        if !output.refused.is_empty() {
            self.sink.refused(output.refused);
        }
        if !output.committed.is_empty() {
            self.result.committed = true;
            self.sink.committed(output.committed);
        }
        if !output.readable.is_empty() {
            // They may have to wait for entries that are not applied yet.
            self.result.committed = true;
            self.sink.readable(output.readable);
        }
        output.offers.into_iter().for_each(|offer| self.sink.offer(offer));
        true
    }

    fn queue_append(&mut self, append: WalAppend) -> Result<(), Closed> {
        if !self.replica.is_single_voter() {
            return self.jobs.put(WalJob::Append(append));
        }
        // The WAL thread is woken after the step, so that it finds the replica free, and can commit and apply by itself.
        self.result.has_appends = true;
        self.jobs.push_no_wake(WalJob::Append(append))
    }

    fn notify_raft_state(&mut self) {
        let raft_state = self.replica.raft_state();
        if raft_state != self.raft_state {
            self.raft_state = raft_state;
            self.sink.raft_state_changed(raft_state);
        }
    }
}
