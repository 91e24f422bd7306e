//! Steps the replica on the threads that bring events, instead of a dedicated thread.
//!
//! A step takes a few microseconds of computation. Waking a thread for it, and waking the caller afterwards, would cost
//! more. So a thread with an event steps the replica itself, unless another thread is already doing so: that thread
//! then also processes the new event.
//!
//! INVARIANT: no thread waits for a step. Queued events are processed by the thread that is stepping, or by the caller
//! that was told to step.
//! INVARIANT: a step does no disk or network I/O, so that raft's clock continues while a disk stalls.
//!
//! A single voter on a fast disk needs no other thread for a few small writes: the caller that steps writes the log
//! after the step, reports this to the replica, and lets the state machine apply the entries
//! (docs/decisions/0014-who-brings-it-does-it.md). While it writes, other threads queue their proposals, which it
//! processes in its next step.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use stdx::panic_text;
use types::{Index, MemberId};

use crate::driver::wal_writer::{Job, LogWriter, Pace};
use crate::driver::{DriverError, QueueError, Sink};
use crate::mailbox::{Closed, Mailbox};
use crate::message::Envelope;
use crate::proposal::{Change, Proposal};
use crate::replica::{Append, Output, Replica};
use crate::snapshot::SnapshotOffer;
use crate::status::{RaftState, ReplicaStatus};
use crate::storage::fetch::{Fetch, Fetched};

/// An event for the replica.
pub(crate) enum Input<W, R> {
    Propose(Proposal<W>),
    Read(R),
    Receive(Vec<Envelope>),
    Changed(Change),
    Fetched(SnapshotOffer),
    FetchFailed(SnapshotOffer),
    ReadBack(Fetched),
    Unreachable(MemberId),
    Gone(MemberId),
    ReachOut,
    Transfer(MemberId),
    DiskFull(bool),
    FullDiskAllowance(usize),
    Persisted(u64),
    Failed(DriverError),
}

/// The replica, the queue of events, and the log. `W` and `R` are the tickets of writes and reads.
pub(crate) struct Stepper<W, R> {
    input_queue: Mutex<InputQueue<W, R>>,
    step_state: Mutex<StepState<W, R>>,
    log_writer: Mutex<LogWriter>,
    pace: Pace,
    jobs: Arc<Mailbox<Job>>,
    sink: Arc<dyn Sink<W, R>>,
    // Wakes the clock thread, which continues when a client's thread has done enough work for others.
    relief: Arc<Mailbox<()>>,
    waiting_max: usize,
    // The log thread applies entries, which can take long, and writes nothing meanwhile.
    log_thread_applies: AtomicBool,
}

/// The maximum size of queued messages from peers. More are dropped, like on an unreliable network.
const RECEIVED_BYTES_MAX: usize = 64 << 20;
/// The maximum number of steps that one thread does when other threads keep adding events.
const ROUNDS_MAX: usize = 8;
/// The maximum number of log writes that one thread does when other threads keep adding proposals.
const WRITES_MAX: usize = 2;
/// Writes with more proposals are left to the log thread, which can continue to write while they are applied.
const INLINE_PROPOSALS_MAX: usize = 8;
/// The same for writes with more bytes.
const INLINE_WRITE_BYTES_MAX: usize = 32 << 10;

/// The result of writing all queued appends.
pub(crate) enum Wrote {
    Nothing,
    Something,
    /// The log has failed, and everyone has been notified.
    Failed,
}

/// The remaining work after some steps.
#[derive(Clone, Copy, Default)]
struct Done {
    // There are entries to apply.
    committed: bool,
    // There are log writes for which no thread was woken.
    left: bool,
    // The number of proposals in these steps.
    proposals: usize,
    bytes: usize,
}

impl Done {
    fn and(self, more: Self) -> Self {
        Self {
            committed: self.committed || more.committed,
            left: self.left || more.left,
            proposals: self.proposals + more.proposals,
            bytes: self.bytes + more.bytes,
        }
    }

    fn is_small(self) -> bool {
        self.proposals <= INLINE_PROPOSALS_MAX && self.bytes <= INLINE_WRITE_BYTES_MAX
    }
}

#[allow(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
struct InputQueue<W, R> {
    inputs: Vec<Input<W, R>>,
    received_bytes: usize,
    // One of the inputs must be processed immediately.
    urgent: bool,
    // A tick is due. At most one is queued: after a stall, many ticks at once would only cause elections.
    ticked: bool,
    // The number of bytes of proposals that may be queued without a step. They could only wait for earlier work anyway,
    // so they are collected until this size is reached or something else happens (a completed write, a response from a
    // peer, or the next tick), and then share one entry.
    patience_bytes: usize,
    waiting_bytes: usize,
    // Whether this is the only voter.
    alone: bool,
    // Whether a caller was told to step the replica.
    is_step_owed: bool,
    closed: bool,
}

impl<W, R> InputQueue<W, R> {
    /// Whether a step is necessary now.
    fn calls(&self) -> bool {
        self.urgent || !(self.inputs.is_empty() || self.is_patient())
    }

    fn is_patient(&self) -> bool {
        self.waiting_bytes < self.patience_bytes
    }
}

/// A step for clients' requests, whatever their tickets are.
pub(crate) trait Step: Send + Sync {
    fn step_and_continue(&self);
}

impl<W: Send + 'static, R: Send + 'static> Stepper<W, R> {
    #[allow(clippy::too_many_arguments, reason = "they are separate components")]
    pub(crate) fn new(
        replica: Replica<W, R>,
        log_writer: LogWriter,
        sink: Arc<dyn Sink<W, R>>,
        jobs: Arc<Mailbox<Job>>,
        fetches: Arc<Mailbox<Fetch>>,
        applied: Arc<AtomicU64>,
        relief: Arc<Mailbox<()>>,
        waiting_max: usize,
    ) -> Self {
        let input_queue = InputQueue {
            inputs: Vec::new(),
            received_bytes: 0,
            urgent: false,
            ticked: false,
            patience_bytes: 0,
            waiting_bytes: 0,
            alone: false,
            is_step_owed: false,
            closed: false,
        };
        let step_state = StepState {
            replica,
            sink: Arc::clone(&sink),
            jobs: Arc::clone(&jobs),
            fetches,
            applied,
            standing: RaftState::default(),
            done: Done::default(),
            inputs: Vec::new(),
            proposals: Vec::new(),
            reads: Vec::new(),
        };
        Self {
            input_queue: Mutex::new(input_queue),
            step_state: Mutex::new(step_state),
            log_writer: Mutex::new(log_writer),
            pace: Pace::default(),
            jobs,
            sink,
            relief,
            waiting_max,
            log_thread_applies: AtomicBool::new(false),
        }
    }

    /// Queues a client's request, unless too many are waiting. Returns whether the caller has to step the replica.
    pub(crate) fn offer(&self, input: Input<W, R>) -> Result<bool, QueueError> {
        let (can_wait, bytes) = match &input {
            Input::Propose(proposal) => (true, proposal.data.len()),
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
        if can_wait && input_queue.is_patient() {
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
            input_queue.inputs.push(Input::Receive(messages));
            input_queue.urgent = true;
        }
        self.step_and_wake();
    }

    /// Queues an event that must not be lost, and steps the replica.
    pub(crate) fn bring(&self, input: Input<W, R>) {
        self.leave(input);
        self.step_and_wake();
    }

    fn leave(&self, input: Input<W, R>) {
        let mut input_queue = self.input_queue.lock();
        if !input_queue.closed {
            input_queue.inputs.push(input);
            input_queue.urgent = true;
        }
    }

    /// Acquires the right to write the log.
    pub(crate) fn log_writer(&self) -> MutexGuard<'_, LogWriter> {
        self.log_writer.lock()
    }

    /// Writes everything that is queued for the log. The caller has to step the replica afterwards.
    pub(crate) fn write(&self, mut log_writer: MutexGuard<'_, LogWriter>) -> Wrote {
        let began = Instant::now();
        // A bug while writing must stop the member too: a leader without a log would keep its followers, but commit
        // nothing.
        let write = || log_writer.write(&self.jobs, |mark| self.sink.install(mark));
        let written = catch_unwind(AssertUnwindSafe(write))
            .unwrap_or_else(|panic| Err(DriverError::Writing(panic_text(&*panic))));
        let (news, wrote) = match written {
            Ok(Some(durable)) => (Input::Persisted(durable), Wrote::Something),
            Ok(None) => return Wrote::Nothing,
            Err(error) => (Input::Failed(error), Wrote::Failed),
        };
        self.pace.note(began.elapsed());
        // Before another thread can write, so that the events are in order.
        self.leave(news);
        drop(log_writer);
        if matches!(wrote, Wrote::Failed) {
            // First report the failure, then close the mailbox: a step that finds it closed does not ask for the
            // reason.
            self.step_all();
            self.jobs.close();
        }
        wrote
    }

    /// Whether the next write is expected to be fast.
    pub(crate) fn is_quick(&self) -> bool {
        self.pace.is_quick()
    }

    /// Whether this is the only voter.
    pub(crate) fn is_alone(&self) -> bool {
        self.input_queue.lock().alone
    }

    /// The full status of the replica.
    pub(crate) fn status(&self) -> ReplicaStatus {
        let status = self.step_state.lock().replica.status();
        // Another thread may have queued an event in the meantime, assuming that this one would process it.
        if self.input_queue.lock().calls() {
            self.step_and_wake();
        }
        status
    }

    /// Steps the replica after a log write, on the log thread.
    pub(crate) fn tell_written(&self) {
        if self.step_all().committed {
            if self.jobs.is_empty() {
                self.log_thread_applies.store(true, Ordering::Relaxed);
                self.sink.apply_here();
                self.log_thread_applies.store(false, Ordering::Relaxed);
            } else {
                self.sink.rouse();
            }
        }
    }

    /// A tick has passed.
    pub(crate) fn tick(&self) {
        {
            let mut input_queue = self.input_queue.lock();
            input_queue.ticked = true;
            input_queue.urgent = true;
        }
        self.step_and_wake();
    }

    /// Stops accepting events. Drops all tickets, because there will be no results.
    pub(crate) fn close(&self) {
        let mut input_queue = self.input_queue.lock();
        input_queue.closed = true;
        let unseen = std::mem::take(&mut input_queue.inputs);
        drop(input_queue);
        for input in unseen {
            // The step that closes this may have found the log closed without having seen why.
            if let Input::Failed(failure) = input {
                self.sink.failed(failure);
            }
        }
        self.step_state.lock().replica.forget_tickets();
    }
}

impl<W: Send + 'static, R: Send + 'static> Stepper<W, R> {
    /// Steps the replica, and wakes the threads that have to continue.
    pub(crate) fn step_and_wake(&self) {
        let done = self.step_all();
        self.rouse(done);
    }

    fn rouse(&self, done: Done) {
        if done.left {
            self.jobs.rouse();
        }
        if done.committed {
            self.sink.rouse();
        }
    }

    /// Steps the replica until no events are queued.
    fn step_all(&self) -> Done {
        let mut done = Done::default();
        for _ in 0..ROUNDS_MAX {
            // The thread that is stepping checks for new events after it has released the lock.
            let Some(mut step_state) = self.step_state.try_lock() else { return done };
            let (ticked, applied) = {
                let mut input_queue = self.input_queue.lock();
                if input_queue.closed {
                    return done;
                }
                // Read together with the inputs: a membership change is reported before its index counts as applied,
                // and must be processed in the same order.
                let applied = Index(step_state.applied.load(Ordering::Acquire));
                std::mem::swap(&mut input_queue.inputs, &mut step_state.inputs);
                (input_queue.urgent, input_queue.is_step_owed) = (false, false);
                (input_queue.received_bytes, input_queue.waiting_bytes) = (0, 0);
                (std::mem::take(&mut input_queue.ticked), applied)
            };
            if self.log_thread_applies.load(Ordering::Relaxed) {
                step_state.replica.excuse_disk();
            }
            let goes_on = step_state.step(ticked, applied);
            done = done.and(std::mem::take(&mut step_state.done));
            let (patience_bytes, alone) =
                (step_state.replica.patience_bytes(), step_state.replica.is_alone());
            {
                let mut input_queue = self.input_queue.lock();
                (input_queue.patience_bytes, input_queue.alone) = (patience_bytes, alone);
            }
            drop(step_state);
            if !goes_on {
                self.close();
                return done;
            }
            let mut input_queue = self.input_queue.lock();
            if !input_queue.calls() {
                // A step that was asked for during this one did nothing, so the next caller owes a new one.
                input_queue.is_step_owed = false;
                return done;
            }
        }
        // It is closed only when the member stops.
        let _ = self.relief.put(());
        done
    }
}

impl<W: Send + 'static, R: Send + 'static> Step for Stepper<W, R> {
    /// Steps the replica, and does the resulting work as far as it is fast.
    fn step_and_continue(&self) {
        let mut done = self.step_all();
        let mut wrote = false;
        for _ in 0..WRITES_MAX {
            if !(done.left && done.is_small() && self.is_quick()) {
                break;
            }
            // The thread that is writing may not have seen the newest appends.
            let Some(log_writer) = self.log_writer.try_lock() else { break };
            match self.write(log_writer) {
                Wrote::Something => wrote = true,
                Wrote::Nothing => {}
                Wrote::Failed => return,
            }
            let committed = done.committed;
            done = self.step_all();
            done.committed |= committed;
        }
        if wrote && !done.left && done.committed {
            return self.sink.apply_here();
        }
        self.rouse(done);
    }
}

struct StepState<W, R> {
    replica: Replica<W, R>,
    sink: Arc<dyn Sink<W, R>>,
    jobs: Arc<Mailbox<Job>>,
    fetches: Arc<Mailbox<Fetch>>,
    applied: Arc<AtomicU64>,
    standing: RaftState,
    // Accumulated since it was last taken.
    done: Done,
    // Reused buffers.
    inputs: Vec<Input<W, R>>,
    proposals: Vec<Proposal<W>>,
    reads: Vec<R>,
}

impl<W: 'static, R: 'static> StepState<W, R> {
    /// Steps the replica with all queued events. Returns `false` if the replica has stopped.
    fn step(&mut self, ticked: bool, applied: Index) -> bool {
        // raft panics if it finds an impossible state, for example because of a damaged log. That must stop the member,
        // not only the current thread.
        match catch_unwind(AssertUnwindSafe(|| self.step_or_panic(ticked, applied))) {
            Ok(goes_on) => goes_on,
            Err(panic) => {
                self.sink.failed(DriverError::Raft(panic_text(&*panic)));
                false
            }
        }
    }

    fn step_or_panic(&mut self, ticked: bool, applied: Index) -> bool {
        if ticked {
            self.replica.tick();
        }
        for input in self.inputs.drain(..) {
            match input {
                Input::Propose(proposal) => self.proposals.push(proposal),
                Input::Read(ticket) => self.reads.push(ticket),
                Input::Receive(messages) => {
                    for message in messages {
                        self.replica.receive(message);
                    }
                }
                Input::Changed(change) => self.replica.change_applied(change),
                Input::Fetched(offer) => self.replica.snapshot_fetched(offer),
                Input::FetchFailed(offer) => self.replica.snapshot_failed(offer),
                Input::ReadBack(fetched) => self.replica.fetched(fetched),
                Input::Unreachable(member) => self.replica.unreachable(member),
                Input::Gone(member) => self.replica.gone(member),
                Input::ReachOut => self.replica.reach_out(),
                Input::Transfer(member) => self.replica.transfer(member),
                Input::DiskFull(full) => self.replica.set_disk_full(full),
                Input::FullDiskAllowance(bytes) => self.replica.set_full_disk_allowance(bytes),
                Input::Persisted(number) => self.replica.persisted(number),
                Input::Failed(failure) => {
                    self.sink.failed(failure);
                    return false;
                }
            }
        }
        if let Some(error) = self.replica.broken() {
            self.sink.failed(error.into());
            return false;
        }
        self.replica.applied(applied);
        if !self.proposals.is_empty() {
            self.done.proposals += self.proposals.len();
            self.replica.propose(&mut self.proposals);
        }
        if !self.reads.is_empty() {
            self.replica.read(&mut self.reads);
        }
        while let Some(output) = self.replica.output() {
            if !self.hand_on(output) {
                return false;
            }
        }
        for fetch in self.replica.fetches() {
            // It is closed only when the member stops.
            let _ = self.fetches.put(fetch);
        }
        self.tell_standing();
        true
    }

    fn hand_on(&mut self, output: Output<W, R>) -> bool {
        // Report the leader first: a response must not have an older term than its entry.
        self.tell_standing();
        if !output.messages.is_empty() {
            // Send the messages before the log is written, so that the other members write at the same time.
            self.sink.messages(output.messages);
        }
        if let Some(append) = output.append
            && self.hand_to_log(append).is_err()
        {
            // The log has failed and reported it, or the member is stopping.
            return false;
        }
        if !output.refused.is_empty() {
            self.sink.refused(output.refused);
        }
        if !output.committed.is_empty() {
            self.done.committed = true;
            self.sink.committed(output.committed);
        }
        if !output.readable.is_empty() {
            // They may have to wait for entries that are not applied yet.
            self.done.committed = true;
            self.sink.readable(output.readable);
        }
        output.offers.into_iter().for_each(|offer| self.sink.offer(offer));
        true
    }

    fn hand_to_log(&mut self, append: Append) -> Result<(), Closed> {
        if !self.replica.is_alone() {
            return self.jobs.put(Job::Append(append));
        }
        // No other member has to confirm it, so the thread that steps the replica may also write it.
        self.done.left = true;
        self.done.bytes += append.entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        self.jobs.leave(Job::Append(append))
    }

    fn tell_standing(&mut self) {
        let standing = self.replica.standing();
        if standing != self.standing {
            self.standing = standing;
            self.sink.standing(standing);
        }
    }
}
