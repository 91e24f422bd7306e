//! The log of one watch at a member, and its readers.
//!
//! INVARIANT: a reader gets only entries that came after it. Older ones may be of a history that a restore has replaced.
//! INVARIANT: an entry leaves the log only after at least one reader has read it.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::Waker;

use gateway::wire::RpcError;
use parking_lot::Mutex;
use proto::etcdserverpb::{ResponseHeader, WatchResponse};
use slab::Slab;
use stdx::{LocalWaker, WakeBatch};
use telemetry::{Counter, Gauge, Registry};
use tokio::sync::{mpsc, oneshot};

use crate::grpc::watch::entry::FeedEntry;
use crate::grpc::watch::hub::WatchKey;

/// Maximum size of a log that is kept for its slower readers, besides its oldest entry.
const LOG_BYTES_MAX: usize = 16 << 20;
/// A feed is paused while its fastest reader is this far behind.
const UNREAD_BYTES_MAX: u64 = 1 << 20;
/// A feed that has read more of the past than this is behind, until it reaches the present.
const HISTORY_BYTES_MAX: usize = 1 << 20;
/// Above this size of all logs, each keeps only its last entry.
const ALL_LOGS_BYTES_MAX: usize = 256 << 20;

/// What all feeds have in common.
pub(super) struct FeedStats {
    bytes: AtomicUsize,
    shared_watches: Gauge,
    shared_events: Counter,
}

impl FeedStats {
    pub(super) fn new(registry: &Registry) -> Self {
        let (watches, events) = (
            "Watches that need no watch of their own at a member.",
            "Events that members did not have to send.",
        );
        Self {
            bytes: AtomicUsize::new(0),
            shared_watches: registry.gauge("etcd_grpc_proxy_watchers_coalescing_total", watches, &[]),
            shared_events: registry.counter("etcd_grpc_proxy_events_coalescing_total", events, &[]),
        }
    }

    fn is_full(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > ALL_LOGS_BYTES_MAX
    }
}

/// Tells a stream which of its watches have something to read. Each is in it once until it has read everything.
#[derive(Default)]
pub(super) struct ReadyQueue(Mutex<ReadyQueueState>);

#[derive(Default)]
struct ReadyQueueState {
    ready: Vec<usize>,
    waker: Option<(Waker, Option<Arc<LocalWaker>>)>,
}

impl ReadyQueue {
    /// Moves the watches to `ready`. `waker` is called when there are more.
    pub(super) fn take(&self, ready: &mut VecDeque<usize>, waker: &Waker) {
        let mut state = self.0.lock();
        ready.extend(state.ready.drain(..));
        if !state.waker.as_ref().is_some_and(|(known, _)| known.will_wake(waker)) {
            state.waker = Some((waker.clone(), LocalWaker::current()));
        }
    }

    fn push(&self, watch: usize, wakes: &mut WakeBatch) {
        let mut state = self.0.lock();
        state.ready.push(watch);
        if let (1, Some((waker, local_waker))) = (state.ready.len(), &state.waker) {
            wakes.wake(waker.clone(), local_waker.as_ref());
        }
    }
}

/// A member's answer to the creation of a watch: its response, or the error that ends the stream.
pub(super) type WatchCreateResult = Result<WatchResponse, RpcError>;

/// Why a feed has no more entries.
#[derive(Clone)]
pub(super) enum EndReason {
    /// The member has canceled the watch with this response.
    Canceled(WatchResponse),
    /// The streams of its readers end with this error.
    Failed(RpcError),
}

pub(super) enum FeedReadResult {
    /// An entry, and whether to read again. Otherwise, the ready queue tells when.
    Entry(Arc<FeedEntry>, bool),
    /// Nothing for now, and whether that is because no member with a leader is reachable.
    Idle {
        is_lost: bool,
    },
    /// The reader has to continue in another feed.
    Resubscribe,
    End(EndReason),
}

pub(super) type FeedId = u64;

/// A notification from a feed to its source.
pub(super) enum FeedNotification {
    Added(Arc<WatchFeed>),
    /// There is something to do. It is sent again only after [`WatchFeed::take_pending_work`].
    PendingWork(FeedId),
    /// The last reader has left.
    Abandoned(FeedId),
}

pub(super) struct WatchFeed {
    pub(super) id: FeedId,
    pub(super) key: Arc<WatchKey>,
    state: Mutex<FeedState>,
    /// Older feeds of the same watch, to which readers move when they can.
    pub(super) older: Vec<Weak<WatchFeed>>,
    totals: Arc<FeedStats>,
}

#[derive(Default)]
struct FeedState {
    /// The entries, each with the value of `written` after it.
    log: VecDeque<(Arc<FeedEntry>, u64)>,
    /// The number of the first entry, and the size of all.
    first: u64,
    bytes: usize,
    /// The size of all entries so far, and of those that the fastest reader has read.
    written: u64,
    read: u64,
    /// The revision of the next event, at the lowest; 0 while the start of a watch from now on is not known.
    next: i64,
    /// The member's revision when it created the watch, and the size of the events up to it while they are arriving.
    created_at: i64,
    history_bytes: usize,
    /// Of the last response; `None` before the watch is created.
    header: Option<ResponseHeader>,
    readers: Slab<Subscriber>,
    /// The number of readers that have not read the last entry.
    behind: usize,
    /// Creations that wait for a member's answer, oldest first.
    checks: Vec<oneshot::Sender<WatchCreateResult>>,
    /// The tickets of the last progress request, and of the last progress reply.
    progress: u64,
    replied: u64,
    source: Option<mpsc::Sender<FeedNotification>>,
    is_demand_sent: bool,
    /// The source waits until a reader has read.
    is_awaited: bool,
    is_lost: bool,
    end: Option<EndReason>,
}

struct Subscriber {
    ready_queue: Arc<ReadyQueue>,
    watch: usize,
    /// The number of the next entry.
    cursor: u64,
    is_notified: bool,
}

/// What the source has to do.
pub(super) struct PendingFeedWork {
    pub(super) next: i64,
    pub(super) checks: usize,
    /// The ticket of a progress reply that a reader waits for.
    pub(super) progress: Option<u64>,
}

impl FeedState {
    fn end_of_log(&self) -> u64 {
        self.first + self.log.len() as u64
    }

    fn is_paused(&self, totals: &FeedStats) -> bool {
        let unread = self.written - self.read;
        unread > UNREAD_BYTES_MAX || unread > 0 && totals.is_full()
    }

    /// Like [`Self::is_paused`] without the first unread entry, which may be a large revision that has just arrived.
    fn has_backlog(&self, totals: &FeedStats) -> bool {
        let first_unread = self.log.get(self.log.partition_point(|(_, written)| *written <= self.read));
        first_unread.is_some_and(|(_, written)| self.written - written > UNREAD_BYTES_MAX || totals.is_full())
    }

    /// The first reader joins before the feed has a source.
    fn is_abandoned(&self) -> bool {
        self.readers.is_empty() && self.source.is_some()
    }

    fn has_long_history(&self) -> bool {
        self.history_bytes > HISTORY_BYTES_MAX
    }

    fn notify_source(&self, change: FeedNotification) {
        // The queue has capacity for all changes, and a source ends only after it has detached its feeds.
        if let Some(source) = &self.source {
            drop(source.try_send(change));
        }
    }

    fn notify_pending_work(&mut self, feed: FeedId) {
        if !std::mem::replace(&mut self.is_demand_sent, true) {
            self.notify_source(FeedNotification::PendingWork(feed));
        }
    }

    fn append(&mut self, entry: FeedEntry, totals: &FeedStats, wakes: &mut WakeBatch) {
        self.bytes += entry.bytes();
        self.written += entry.bytes() as u64;
        totals.bytes.fetch_add(entry.bytes(), Ordering::Relaxed);
        self.log.push_back((Arc::new(entry), self.written));
        self.behind = self.readers.len();
        let lowest = self.notify_readers(wakes);
        while let Some(&(_, written)) = self.log.front() {
            let is_too_large = self.written - written > LOG_BYTES_MAX as u64 || totals.is_full();
            if self.first >= lowest && !(is_too_large && written <= self.read) {
                break;
            }
            self.pop_oldest_entry(totals);
        }
    }

    fn pop_oldest_entry(&mut self, totals: &FeedStats) {
        let Some((entry, written)) = self.log.pop_front() else { return };
        (self.first, self.read) = (self.first + 1, self.read.max(written));
        self.bytes -= entry.bytes();
        totals.bytes.fetch_sub(entry.bytes(), Ordering::Relaxed);
    }

    /// A reader that was behind has read the last entry, or has left.
    fn on_reader_caught_up(&mut self, totals: &FeedStats) {
        self.behind -= 1;
        while self.behind == 0 && !self.log.is_empty() {
            self.pop_oldest_entry(totals);
        }
    }

    /// Returns the lowest cursor.
    fn notify_readers(&mut self, wakes: &mut WakeBatch) -> u64 {
        let mut lowest = u64::MAX;
        for (_, reader) in &mut self.readers {
            lowest = lowest.min(reader.cursor);
            if !std::mem::replace(&mut reader.is_notified, true) {
                reader.ready_queue.push(reader.watch, wakes);
            }
        }
        lowest
    }
}

impl WatchFeed {
    /// A feed from revision `start` on, or from now on if that is 0.
    pub(super) fn new(
        id: FeedId,
        key: Arc<WatchKey>,
        start: i64,
        older: Vec<Weak<Self>>,
        totals: &Arc<FeedStats>,
    ) -> Arc<Self> {
        let state = Mutex::new(FeedState { next: start, ..FeedState::default() });
        Arc::new(Self { id, key, state, older, totals: Arc::clone(totals) })
    }

    /// Adds a reader, if this feed can serve it from revision `from` on, or from now on if that is 0. The reader has to
    /// read once before its ready queue is used.
    pub(super) fn subscribe(
        self: &Arc<Self>,
        from: i64,
        ready_queue: &Arc<ReadyQueue>,
        watch: usize,
    ) -> Option<Subscription> {
        let mut state = self.state.lock();
        let fits = from == 0 || state.next != 0 && state.next <= from;
        let is_behind = state.is_paused(&self.totals) || state.has_long_history();
        if !fits || is_behind || state.is_abandoned() || state.end.is_some() {
            return None;
        }
        if !state.readers.is_empty() {
            self.totals.shared_watches.increment(1);
        }
        let cursor = state.end_of_log();
        let key = state.readers.insert(Subscriber {
            ready_queue: Arc::clone(ready_queue),
            watch,
            cursor,
            is_notified: true,
        });
        Some(Subscription { feed: Arc::clone(self), key })
    }

    /// Hands this feed to a source.
    pub(super) fn attach_to_source(self: &Arc<Self>, source: &mpsc::Sender<FeedNotification>) {
        let mut state = self.state.lock();
        state.source = Some(source.clone());
        state.notify_source(FeedNotification::Added(Arc::clone(self)));
    }

    pub(super) fn take_pending_work(&self) -> PendingFeedWork {
        let mut state = self.state.lock();
        state.is_demand_sent = false;
        let progress = (state.progress > state.replied).then_some(state.progress);
        PendingFeedWork { next: state.next, checks: state.checks.len(), progress }
    }

    /// Whether its source may stop reading. It is then notified when a reader has read.
    pub(super) fn can_pause_source(&self) -> bool {
        let mut state = self.state.lock();
        // The answer to a check comes behind the events.
        state.is_awaited = state.is_paused(&self.totals) && state.checks.is_empty();
        state.is_awaited
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.state.lock().is_abandoned()
    }

    /// A member has created the watch, from `start` on, or from now on if that is 0. Returns `false` if that leaves a gap.
    pub(super) fn on_watch_created(&self, start: i64, header: ResponseHeader) -> bool {
        let mut state = self.state.lock();
        if start == 0 {
            if state.next != 0 && state.next <= header.revision {
                return false;
            }
            // This goes back if the feed was to start in the future, if the member lags, or after a restore.
            (state.next, state.history_bytes) = (header.revision + 1, 0);
        }
        (state.header, state.created_at, state.is_lost) = (Some(header), header.revision, false);
        true
    }

    /// Answers the oldest `count` checks.
    pub(super) fn answer_trial_watches(&self, count: usize, result: &WatchCreateResult) {
        let mut state = self.state.lock();
        let mut result = result.clone();
        // A watch from now on starts after this revision. etcd sends an event before it shows its revision.
        if let Ok(WatchResponse { header: Some(header), canceled: false, .. }) = &mut result {
            header.revision = header.revision.max(state.next.saturating_sub(1));
        }
        let count = count.min(state.checks.len());
        // A client may have disconnected.
        state.checks.drain(..count).for_each(|check| drop(check.send(result.clone())));
    }

    /// Returns whether the feed is behind: it had a backlog already, or reads a long history.
    pub(super) fn push(&self, entry: FeedEntry, header: ResponseHeader) -> bool {
        // Declared first, so that the last tasks are woken after the lock is released.
        let mut wakes = WakeBatch::default();
        let mut state = self.state.lock();
        let had_backlog = state.has_backlog(&self.totals);
        match &entry {
            FeedEntry::Events(batch) => {
                state.next = state.next.max(batch.last_revision() + 1);
                let is_past = batch.last_revision() < state.created_at;
                state.history_bytes = if is_past { state.history_bytes + entry.bytes() } else { 0 };
                self.totals
                    .shared_events
                    .increment((batch.count() * state.readers.len().saturating_sub(1)) as u64);
            }
            FeedEntry::Progress(header) => {
                (state.next, state.history_bytes) = (state.next.max(header.revision + 1), 0);
            }
            // etcd before 3.4.25 and 3.5.8 answers a request before it has sent the events. So only the readers that have
            // asked rely on a progress reply, and only after an interruption.
            FeedEntry::ProgressReply(ticket, _) => state.replied = state.replied.max(*ticket),
            FeedEntry::Interruption => {}
        }
        state.header = Some(header);
        state.append(entry, &self.totals, &mut wakes);
        had_backlog || state.has_long_history()
    }

    /// The stream to the member has failed. Checks that are not answered are dropped, and their watches join again.
    pub(super) fn on_stream_failure(&self) {
        let mut wakes = WakeBatch::default();
        let mut state = self.state.lock();
        state.append(FeedEntry::Interruption, &self.totals, &mut wakes);
        state.checks.clear();
    }

    /// Sets whether no member with a leader has been reachable for some time.
    pub(super) fn set_leader_unreachable(&self, is_lost: bool) {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.is_lost, is_lost) && is_lost {
            state.notify_readers(&mut WakeBatch::default());
        }
    }

    /// Checks that are not answered are dropped, and their streams try another feed.
    pub(super) fn finish(&self, end: EndReason) {
        let mut state = self.state.lock();
        state.end = Some(end);
        state.checks.clear();
        state.notify_readers(&mut WakeBatch::default());
    }
}

impl Drop for WatchFeed {
    fn drop(&mut self) {
        self.totals.bytes.fetch_sub(self.state.get_mut().bytes, Ordering::Relaxed);
    }
}

/// A reader of a feed, until it is dropped.
pub(super) struct Subscription {
    pub(super) feed: Arc<WatchFeed>,
    key: usize,
}

impl Subscription {
    /// Asks whether a member would create this watch now, and at which revision.
    pub(super) fn request_trial_watch(&self) -> oneshot::Receiver<WatchCreateResult> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.feed.state.lock();
        if state.end.is_none() {
            state.checks.push(sender);
            state.notify_pending_work(self.feed.id);
        }
        receiver
    }

    /// Asks for a progress reply. Returns its lowest ticket.
    pub(super) fn request_progress(&self) -> u64 {
        let mut state = self.feed.state.lock();
        state.progress += 1;
        state.notify_pending_work(self.feed.id);
        state.progress
    }

    pub(super) fn header(&self) -> Option<ResponseHeader> {
        self.feed.state.lock().header
    }

    /// The next entry for a reader that needs revision `next`.
    pub(super) fn read(&self, next: i64) -> FeedReadResult {
        let WatchFeed { state, totals, id, .. } = &*self.feed;
        let state = &mut *state.lock();
        let cursor = state.readers[self.key].cursor;
        // It has fallen out of the log, or would wait for a history that only others need.
        if cursor < state.first || state.has_long_history() && next > state.next {
            return FeedReadResult::Resubscribe;
        }
        let Some((entry, written)) = state.log.get((cursor - state.first) as usize).cloned() else {
            state.readers[self.key].is_notified = false;
            return match &state.end {
                None => FeedReadResult::Idle { is_lost: state.is_lost },
                // What this reader needs may not be compacted.
                Some(EndReason::Canceled(response))
                    if response.compact_revision != 0 && next > state.next =>
                {
                    FeedReadResult::Resubscribe
                }
                Some(end) => FeedReadResult::End(end.clone()),
            };
        };
        state.read = state.read.max(written);
        let is_last = cursor + 1 == state.end_of_log();
        let has_more = !is_last || state.end.is_some() || state.is_lost;
        let reader = &mut state.readers[self.key];
        (reader.cursor, reader.is_notified) = (cursor + 1, has_more);
        if is_last {
            state.on_reader_caught_up(totals);
        }
        if std::mem::take(&mut state.is_awaited) {
            state.notify_pending_work(*id);
        }
        FeedReadResult::Entry(entry, has_more)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.feed.state.lock();
        if state.readers.remove(self.key).cursor < state.end_of_log() {
            state.on_reader_caught_up(&self.feed.totals);
            state.notify_pending_work(self.feed.id);
        }
        if state.readers.is_empty() {
            state.notify_source(FeedNotification::Abandoned(self.feed.id));
        } else {
            self.feed.totals.shared_watches.decrement(1);
        }
    }
}
