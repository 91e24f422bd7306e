//! The queue of the watch hub, and its two threads.
//!
//! The applier queues changes, clients queue requests, and the reader of the history queues what it has read. The
//! thread `watch` takes everything to the hub, and `watch-history` reads for it. A few changes are taken to the hub
//! by the applying thread itself, because waking a thread would cost more.
//!
//! INVARIANT: only the thread that has locked the hub takes from the queue, so the hub gets everything in order.
//! INVARIANT: a watch that was created at a revision gets everything after it: the applier checks for streams after
//! it has published, and a watch reads the revision after its stream was counted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
use std::time::{Duration, Instant};

use api::ApiError;
use memory::MemoryPressure;
use mvcc::{Change, Changes, Mvcc, ReadError};
use parking_lot::Mutex;
use raft_node::Mailbox;
use stdx::error_chain;
use types::{MemberId, Revision, WatchId, WatchSpec};
use watch::{
    CloseReason, FetchedHistory, HistoryDemand, HistoryFetch, Hub, HubCounts, Limits, Outbox, StreamId,
};

use crate::memory::MemoryState;
use crate::space::disk_state::DiskState;
use crate::state::status::SharedStatus;
use crate::watch::history_demand::HistoryDemands;
use crate::watch::v2::V2Watches;

/// Streams of all clients; more are rejected as too many requests. The gateway's limit for calls is lower, and also limits
/// what one connection can take.
const STREAMS_MAX: usize = 131_072;
/// Queued requests of one stream. If there are more, the stream ends as too many requests.
pub(crate) const MESSAGES_MAX: usize = 65_536;
/// Memory for this many requests is kept from one batch to the next.
const MESSAGES_KEPT_MAX: usize = 1024;
/// A stream that requires a leader ends after this many election timeouts without one, as in etcd.
const ELECTIONS_WITHOUT_LEADER: u32 = 3;

/// The applying thread delivers at most this many batches itself, and only batches with at most this many changes.
const INLINE_DELIVERY_MAX: usize = 8;
/// And only if the last batch took no longer than this.
const INLINE_TIME_MAX: Duration = Duration::from_micros(40);

/// So many streams read a piece of a large revision at the same time.
const STORED_READS_MAX: usize = 4;

/// Gives the hub `limits`, with the sizes of the current plan. While memory is short, each stream gets only a little at a time.
fn fit_to_memory(hub: &mut Hub, limits: Limits, memory: &MemoryState) {
    let plan = memory.plan();
    let is_short = memory.scheduler.client_pool().pressure() >= MemoryPressure::Wait;
    let [bytes_max, piece_bytes_max] =
        if is_short { [plan.watch_piece / 8; 2] } else { [plan.watch_outbox, plan.watch_piece] };
    hub.set_limits(
        Limits { bytes_max, piece_bytes_max, watches_max: plan.watches, ..limits },
        plan.watch_revision,
    );
}

/// How often the leader and the retained history are checked. Maintenance may be waiting for the latter.
fn check_interval(election: Duration) -> Duration {
    election.min(Duration::from_secs(1)) / 4
}

/// A client's stream.
pub(crate) struct WatchStreamHandle {
    pub(crate) id: StreamId,
    pub(crate) outbox: Arc<Outbox>,
    /// Requests in the queue.
    pub(crate) messages: AtomicUsize,
}

/// An item in the hub's queue.
pub(crate) enum DispatcherMessage {
    Open {
        client: Arc<WatchStreamHandle>,
        requires_leader: bool,
    },
    Create(Arc<WatchStreamHandle>, Box<WatchSpec>),
    Cancel(Arc<WatchStreamHandle>, WatchId),
    Progress(Arc<WatchStreamHandle>),
    Finish {
        stream: StreamId,
        allows_unrequested: bool,
    },
    HasCapacity(StreamId),
    Close(StreamId),
    Changes(Changes, usize),
    Lost,
    /// Follows the changes up to this revision, which v2's watches have got too.
    Compacted(Revision),
    Replaced(Arc<Mvcc>),
    Wake,
    Fetched(FetchedHistory),
}

/// The hub with its queue.
pub(crate) struct WatchDispatcher {
    // Bounded by the counters here: bytes of changes, streams, requests per stream; and one chunk of history.
    messages: Mailbox<DispatcherMessage>,
    fetches: Mailbox<HistoryFetch>,
    pub(crate) stored_reads: Arc<tokio::sync::Semaphore>,
    pub(crate) history_demands: HistoryDemands,
    streams: AtomicUsize,
    next: AtomicU64,
    changes_bytes: AtomicUsize,
    limits: Limits,
    memory: Arc<MemoryState>,
    lost: AtomicBool,
    stats: Mutex<DispatcherStats>,
    hub_state: Mutex<DispatcherState>,
    // The last batch was short.
    was_fast: AtomicBool,
    shared: Arc<SharedStatus>,
    disk: Arc<DiskState>,
    v2_watches: Arc<V2Watches>,
    election: Duration,
}

/// The hub's counters. Pending events are counted from time to time.
#[derive(Clone, Copy, Default)]
pub(crate) struct DispatcherStats {
    pub(crate) counts: HubCounts,
    pub(crate) pending: usize,
    /// The memory of pending events and of watches.
    pub(crate) bytes: usize,
}

impl WatchDispatcher {
    /// `election` is the election timeout.
    pub(crate) fn new(
        limits: Limits,
        mvcc: &Arc<Mvcc>,
        shared: &Arc<SharedStatus>,
        v2_watches: Arc<V2Watches>,
        election: Duration,
        memory: Arc<MemoryState>,
        disk: Arc<DiskState>,
    ) -> Self {
        let now = Instant::now();
        mvcc.retain_history();
        let hub = Hub::new(Arc::clone(mvcc), limits).with_memory_limit(memory.limit);
        let hub_state = DispatcherState {
            hub,
            messages: Vec::new(),
            last_check: now,
            last_leader: now,
            unreleased: None,
        };
        Self {
            messages: Mailbox::new(),
            fetches: Mailbox::new(),
            stored_reads: Arc::new(tokio::sync::Semaphore::new(STORED_READS_MAX)),
            hub_state: Mutex::new(hub_state),
            was_fast: AtomicBool::new(true),
            shared: Arc::clone(shared),
            disk,
            v2_watches,
            election,
            history_demands: HistoryDemands::default(),
            streams: AtomicUsize::new(0),
            next: AtomicU64::new(0),
            changes_bytes: AtomicUsize::new(0),
            limits,
            memory,
            lost: AtomicBool::new(false),
            stats: Mutex::default(),
        }
    }

    /// Opens a stream.
    pub(crate) fn open_stream(&self, requires_leader: bool) -> Result<Arc<WatchStreamHandle>, ApiError> {
        if self.streams.fetch_add(1, Ordering::SeqCst) >= STREAMS_MAX {
            self.streams.fetch_sub(1, Ordering::SeqCst);
            return Err(ApiError::TooManyRequests);
        }
        let id = StreamId(self.next.fetch_add(1, Ordering::Relaxed));
        let client = Arc::new(WatchStreamHandle {
            id,
            outbox: Arc::new(Outbox::for_current_thread()),
            messages: AtomicUsize::new(0),
        });
        if self
            .messages
            .put(DispatcherMessage::Open { client: Arc::clone(&client), requires_leader })
            .is_err()
        {
            return Err(ApiError::Stopped);
        }
        Ok(client)
    }

    /// Closes a stream.
    pub(crate) fn close_stream(&self, id: StreamId) {
        self.enqueue_message(DispatcherMessage::Close(id));
        self.streams.fetch_sub(1, Ordering::SeqCst);
    }

    /// Queues an item for the hub.
    pub(crate) fn enqueue_message(&self, message: DispatcherMessage) {
        // The queue is closed when the member stops, and then all streams end.
        let _ = self.messages.put(message);
    }

    /// Queues changes that the applier has just published; [`Self::dispatch_changes`] delivers them. Never waits, and costs nothing
    /// if there are no watches.
    pub(crate) fn queue_changes(&self, changes: Changes) {
        // Between publishing and checking for streams: see the module's invariant.
        fence(Ordering::SeqCst);
        if changes.after == changes.until || self.streams.load(Ordering::SeqCst) == 0 {
            return;
        }
        let weight = |change: &Change| size_of::<Change>() + change.key().len() + change.value().len();
        let bytes = changes.list.iter().map(weight).sum();
        if self.changes_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes <= self.memory.plan().watch_changes
            && !changes.are_spilled()
            && (bytes <= admission::QueueKind::UNQUEUED_RESPONSE_BYTES_MAX
                || !self.memory.scheduler.are_events_congested())
        {
            // The queue is closed when the member stops, and then all streams end.
            let _ = self.messages.push_no_wake(DispatcherMessage::Changes(changes, bytes));
            return;
        }
        // Watches get these from the history.
        self.changes_bytes.fetch_sub(bytes, Ordering::Relaxed);
        if !self.lost.swap(true, Ordering::SeqCst) {
            let _ = self.messages.push_no_wake(DispatcherMessage::Lost);
        }
    }

    /// Gets queued changes to the hub: delivers a few directly, and wakes the thread for more.
    pub(crate) fn dispatch_changes(&self) {
        let is_little = |messages: &[DispatcherMessage]| {
            let count = |message: &DispatcherMessage| {
                if let DispatcherMessage::Changes(changes, _) = message {
                    changes.list.len()
                } else {
                    usize::MAX
                }
            };
            messages.len() <= INLINE_DELIVERY_MAX
                && messages.iter().all(|message| count(message) <= INLINE_DELIVERY_MAX)
        };
        // The hub is locked either by the thread, which checks the queue again, or by a caller that wakes it.
        if self.was_fast.load(Ordering::Relaxed)
            && let Some(mut hub_state) = self.hub_state.try_lock()
            && self.messages.take_if(&mut hub_state.messages, is_little)
        {
            self.process_batch(&mut hub_state);
        }
        self.messages.wake();
    }

    /// Releases the compacted history that no watch may retain, without waiting for the next check.
    pub(crate) fn release_history(&self) {
        self.hub_state.lock().release_history(self, Instant::now());
    }

    /// A snapshot was installed.
    pub(crate) fn replace_mvcc(&self, mvcc: &Arc<Mvcc>) {
        mvcc.retain_history();
        self.enqueue_message(DispatcherMessage::Replaced(Arc::clone(mvcc)));
    }

    /// Users or roles have changed: all streams check their permissions again.
    pub(crate) fn request_permission_recheck(&self) {
        if self.streams.load(Ordering::SeqCst) > 0 {
            self.enqueue_message(DispatcherMessage::Wake);
        }
    }

    /// The numbers of streams, watches and events.
    pub(crate) fn stats(&self) -> DispatcherStats {
        *self.stats.lock()
    }

    /// The used part of the allowed watches, or of the allowed streams if that is more.
    pub(crate) fn used_ratio(&self) -> f64 {
        let (counts, watches_max) = (self.stats().counts, self.memory.plan().watches);
        (counts.watches as f64 / watches_max as f64).max(counts.streams as f64 / STREAMS_MAX as f64)
    }

    /// The approximate memory of watches and their pending events, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.stats().bytes + self.changes_bytes.load(Ordering::Relaxed)
    }

    /// The same with the events of v2, for which it visits all waits.
    pub(crate) fn memory_bytes_with_v2(&self) -> usize {
        self.memory_bytes() + self.v2_watches.queued_bytes()
    }

    /// Ends the threads and all streams.
    pub(crate) fn stop(&self) {
        self.messages.close();
        self.fetches.close();
    }

    /// Reads the history until the queue is closed. Runs on the thread `watch-history`.
    pub(crate) fn read_history(&self) {
        let mut fetches = Vec::new();
        while self.fetches.take(&mut fetches, None) {
            for fetch in fetches.drain(..) {
                self.enqueue_message(DispatcherMessage::Fetched(fetch.run()));
                self.memory.scheduler.client_pool().record_allocation(self.memory.plan().watch_piece);
            }
        }
    }

    /// Serves the hub until the queue is closed. Runs on the thread `watch`.
    pub(crate) fn serve(&self) {
        let mut deadline = None;
        while self.messages.wait(deadline) {
            let mut hub_state = self.hub_state.lock();
            self.messages.try_take(&mut hub_state.messages);
            self.process_batch(&mut hub_state);
            deadline = hub_state.next_deadline(self.election);
        }
        self.hub_state.lock().hub.end_streams(CloseReason::Stopped, true);
    }

    /// Passes a batch to the hub.
    fn process_batch(&self, hub_state: &mut DispatcherState) {
        let began = Instant::now();
        fit_to_memory(&mut hub_state.hub, self.limits, &self.memory);
        let mut messages = std::mem::take(&mut hub_state.messages);
        let taken = messages.drain(..).try_for_each(|message| hub_state.handle_message(self, message));
        if messages.capacity() <= MESSAGES_KEPT_MAX {
            hub_state.messages = messages;
        }
        if let Err(error) = taken {
            self.shared
                .stop_with_failure(format!("cannot read the history for a watch: {}", error_chain(&error)));
            hub_state.hub.end_streams(CloseReason::Stopped, true);
            return self.stop();
        }
        let now = hub_state.tick_and_flush(self);
        self.was_fast.store(now.duration_since(began) <= INLINE_TIME_MAX, Ordering::Relaxed);
    }
}

/// The hub, and when it was last checked.
struct DispatcherState {
    hub: Hub,
    // The current batch; kept to reuse its memory.
    messages: Vec<DispatcherMessage>,
    last_check: Instant,
    // When there was last a leader.
    last_leader: Instant,
    // The compacted revision, while watches need history before it.
    unreleased: Option<Revision>,
}

impl DispatcherState {
    fn handle_message(
        &mut self,
        watch_queue: &WatchDispatcher,
        message: DispatcherMessage,
    ) -> Result<(), ReadError> {
        let done = |client: &WatchStreamHandle| client.messages.fetch_sub(1, Ordering::Relaxed);
        match message {
            DispatcherMessage::Open { client, requires_leader } => {
                if self.hub.counts().streams == 0 {
                    // There were no checks while there were no streams.
                    self.last_leader = Instant::now();
                }
                self.hub.open(client.id, Arc::clone(&client.outbox), requires_leader);
            }
            DispatcherMessage::Create(client, spec) => {
                self.hub.create(client.id, &spec, Instant::now());
                done(&client);
            }
            DispatcherMessage::Cancel(client, id) => {
                self.hub.cancel(client.id, id);
                done(&client);
            }
            DispatcherMessage::Progress(client) => {
                self.hub.request_progress(client.id);
                done(&client);
            }
            DispatcherMessage::Finish { stream, allows_unrequested } => {
                self.hub.finish(stream, allows_unrequested);
            }
            DispatcherMessage::HasCapacity(stream) => self.hub.unblock(stream),
            DispatcherMessage::Close(stream) => self.hub.close(stream),
            DispatcherMessage::Changes(changes, bytes) => {
                watch_queue.changes_bytes.fetch_sub(bytes, Ordering::Relaxed);
                self.hub.apply(changes)?;
            }
            DispatcherMessage::Lost => {
                // Before the revision is read: what is lost after that is reported again.
                watch_queue.lost.store(false, Ordering::SeqCst);
                self.hub.on_changes_dropped();
            }
            DispatcherMessage::Compacted(revision) => {
                self.unreleased = Some(revision);
                self.release_history(watch_queue, Instant::now());
            }
            DispatcherMessage::Replaced(mvcc) => self.hub.replace_mvcc(mvcc),
            DispatcherMessage::Wake => self.hub.wake_readers(),
            DispatcherMessage::Fetched(fetched) => self.hub.on_history_fetched(fetched)?,
        }
        Ok(())
    }

    fn release_history(&mut self, watch_queue: &WatchDispatcher, now: Instant) {
        let demand = watch_queue.history_demands.highest();
        self.hub.set_history_demand(demand);
        let released = self.unreleased.take_if(|compacted| {
            // A stream that waits for memory must not be taken for one whose client has stalled.
            if watch_queue.memory.scheduler.are_events_waiting() {
                self.hub.reset_stall_timers();
                watch_queue.v2_watches.reset_stall_timers();
            }
            self.hub.release_history(
                *compacted,
                watch_queue.v2_watches.oldest_needed_revision(demand, now),
                now,
            )
        });
        // The removal begins after the next reading. A request that registers its demand later asks for that itself.
        if released.is_some() && watch_queue.history_demands.highest() > HistoryDemand::None {
            watch_queue.disk.readings.request();
        }
    }

    /// The work after each batch, some of it only from time to time.
    fn tick_and_flush(&mut self, watch_queue: &WatchDispatcher) -> Instant {
        let now = Instant::now();
        self.hub.tick(now);
        self.hub.flush_progress();
        let is_time = now.duration_since(self.last_check) >= check_interval(watch_queue.election);
        // During congestion, more events would only pile up.
        if (is_time || !watch_queue.memory.scheduler.are_events_congested())
            && let Some(fetch) = self.hub.next_fetch()
        {
            // The queue is closed when the member stops.
            let _ = watch_queue.fetches.put(fetch);
        }
        let counts = self.hub.counts();
        let mut numbers = watch_queue.stats.lock();
        numbers.counts = counts;
        if is_time || counts.streams == 0 {
            let (events, bytes) = self.hub.pending_event_totals();
            (numbers.pending, numbers.bytes) = (events, bytes + self.hub.watches_bytes());
        }
        drop(numbers);
        if watch_queue.shared.leader() != MemberId(0) {
            self.last_leader = now;
        }
        if !is_time {
            return now;
        }
        self.last_check = now;
        self.release_history(watch_queue, now);
        if watch_queue.shared.has_failed_or_was_removed() || watch_queue.shared.is_cut_off() {
            self.hub.end_streams(CloseReason::Stopped, true);
        } else if watch_queue.shared.is_corrupt() {
            self.hub.end_streams(CloseReason::Corrupt, true);
        } else if now.duration_since(self.last_leader) > watch_queue.election * ELECTIONS_WITHOUT_LEADER {
            self.hub.end_streams(CloseReason::NoLeader, false);
        }
        now
    }

    fn next_deadline(&self, election: Duration) -> Option<Instant> {
        let streams = self.hub.counts().streams;
        let deadline =
            (streams > 0 || self.unreleased.is_some()).then(|| Instant::now() + check_interval(election));
        deadline.into_iter().chain(self.hub.next_tick()).min()
    }
}
