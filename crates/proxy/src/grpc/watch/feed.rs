//! The log of one watch at a member, and its readers.
//!
//! INVARIANT: the log has every event from revision `floor` up to `next`.
//! INVARIANT: an entry leaves the log only after at least one reader has read it.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::Waker;

use gateway::wire::RpcError;
use parking_lot::Mutex;
use proto::etcdserverpb::{ResponseHeader, WatchResponse};
use slab::Slab;
use stdx::{Bell, Ringing};
use telemetry::{Counter, Gauge, Registry};
use tokio::sync::{Notify, oneshot};

use crate::grpc::watch::entry::Entry;

/// Maximum size of a log that is kept for its slower readers.
const LOG_BYTES_MAX: usize = 16 << 20;
/// A feed is paused while its fastest reader is this far behind.
const UNREAD_BYTES_MAX: u64 = 1 << 20;
/// Above this size of all logs, each keeps only its last entry.
const ALL_LOGS_BYTES_MAX: usize = 256 << 20;

/// What all feeds have in common.
pub(super) struct Totals {
    bytes: AtomicUsize,
    shared_watches: Gauge,
    shared_events: Counter,
}

impl Totals {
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
pub(super) struct Inbox(Mutex<InboxState>);

#[derive(Default)]
struct InboxState {
    ready: Vec<usize>,
    waker: Option<(Waker, Option<Arc<Bell>>)>,
}

impl Inbox {
    /// Moves the watches to `ready`. `waker` is called when there are more.
    pub(super) fn take(&self, ready: &mut VecDeque<usize>, waker: &Waker) {
        let mut state = self.0.lock();
        ready.extend(state.ready.drain(..));
        if !state.waker.as_ref().is_some_and(|(known, _)| known.will_wake(waker)) {
            state.waker = Some((waker.clone(), Bell::here()));
        }
    }

    fn push(&self, watch: usize, ringing: &mut Ringing) {
        let mut state = self.0.lock();
        state.ready.push(watch);
        if let (1, Some((waker, bell))) = (state.ready.len(), &state.waker) {
            ringing.wake(waker.clone(), bell.as_ref());
        }
    }
}

/// A member's answer to the creation of a watch: its response, or the error that ends the stream.
pub(super) type Verdict = Result<WatchResponse, RpcError>;

/// Why a feed has no more entries.
#[derive(Clone)]
pub(super) enum End {
    /// The member has canceled the watch with this response.
    Canceled(WatchResponse),
    /// The streams of its readers end with this error.
    Failed(RpcError),
}

pub(super) enum Read {
    /// An entry, and whether to read again. Otherwise, the inbox tells when.
    Entry(Arc<Entry>, bool),
    /// Nothing for now, and whether that is because no member with a leader is reachable.
    Idle {
        is_lost: bool,
    },
    /// The reader has to continue in another feed.
    Elsewhere,
    End(End),
}

pub(super) struct Feed {
    state: Mutex<State>,
    /// The source has something to do.
    pub(super) changed: Notify,
    /// The last reader has left.
    pub(super) abandoned: Notify,
    /// Older feeds of the same watch, to which readers move when they can.
    pub(super) elders: Vec<Weak<Feed>>,
    totals: Arc<Totals>,
}

#[derive(Default)]
struct State {
    /// The entries, each with the value of `written` after it.
    log: VecDeque<(Arc<Entry>, u64)>,
    /// The number of the first entry, and the size of all.
    first: u64,
    bytes: usize,
    /// The size of all entries so far, and of those that the fastest reader has read.
    written: u64,
    read: u64,
    /// Both are 0 while the start of a watch from now on is not known.
    floor: i64,
    next: i64,
    /// Of the last response; `None` before the watch is created.
    header: Option<ResponseHeader>,
    readers: Slab<Reader>,
    /// The number of readers that have not read the last entry.
    behind: usize,
    /// Creations that wait for a member's answer, oldest first.
    checks: Vec<oneshot::Sender<Verdict>>,
    /// The ticket of the last progress request.
    progress: u64,
    is_lost: bool,
    is_abandoned: bool,
    end: Option<End>,
}

struct Reader {
    inbox: Arc<Inbox>,
    watch: usize,
    /// The number of the next entry.
    cursor: u64,
    is_notified: bool,
}

/// What the source has to do.
pub(super) struct Demand {
    pub(super) next: i64,
    pub(super) checks: usize,
    pub(super) progress: u64,
    pub(super) is_paused: bool,
}

impl State {
    fn end_of_log(&self) -> u64 {
        self.first + self.log.len() as u64
    }

    fn is_paused(&self, totals: &Totals) -> bool {
        let unread = self.written - self.read;
        unread > UNREAD_BYTES_MAX || unread > 0 && totals.is_full()
    }

    fn pop(&mut self, totals: &Totals) {
        let Some((entry, written)) = self.log.pop_front() else { return };
        if let Entry::Events(batch) = &*entry {
            self.floor = batch.last_revision() + 1;
        }
        (self.first, self.read) = (self.first + 1, self.read.max(written));
        self.bytes -= entry.bytes();
        totals.bytes.fetch_sub(entry.bytes(), Ordering::Relaxed);
    }

    /// A reader that was behind has read the last entry, or has left.
    fn catch_up(&mut self, totals: &Totals) {
        self.behind -= 1;
        while self.behind == 0 && !self.log.is_empty() {
            self.pop(totals);
        }
    }

    /// Returns the lowest cursor.
    fn notify_all(&mut self, ringing: &mut Ringing) -> u64 {
        let mut lowest = u64::MAX;
        for (_, reader) in &mut self.readers {
            lowest = lowest.min(reader.cursor);
            if !std::mem::replace(&mut reader.is_notified, true) {
                reader.inbox.push(reader.watch, ringing);
            }
        }
        lowest
    }
}

impl Feed {
    /// A feed from revision `start` on, or from now on if that is 0, with its first reader.
    pub(super) fn open(
        start: i64,
        elders: Vec<Weak<Self>>,
        totals: &Arc<Totals>,
        inbox: &Arc<Inbox>,
        watch: usize,
    ) -> Subscription {
        let mut state = State { floor: start, next: start, ..State::default() };
        let key =
            state.readers.insert(Reader { inbox: Arc::clone(inbox), watch, cursor: 0, is_notified: true });
        let (changed, abandoned) = (Notify::new(), Notify::new());
        let feed = Self { state: Mutex::new(state), changed, abandoned, elders, totals: Arc::clone(totals) };
        Subscription { feed: Arc::new(feed), key, joined_at: start }
    }

    /// Adds a reader, if this feed can serve it from revision `from` on, or from now on if that is 0. The reader has to
    /// read once before its inbox is used.
    pub(super) fn join(
        self: &Arc<Self>,
        from: i64,
        inbox: &Arc<Inbox>,
        watch: usize,
    ) -> Option<Subscription> {
        let mut state = self.state.lock();
        let fits = match from {
            // Not if it starts in the future.
            0 => state.floor == 0 || state.header.is_some_and(|header| state.floor <= header.revision + 1),
            from => state.floor != 0 && state.floor <= from,
        };
        if !fits || state.is_abandoned || state.end.is_some() || state.is_paused(&self.totals) {
            return None;
        }
        let cursor = if from == 0 { state.end_of_log() } else { state.first };
        if cursor < state.end_of_log() {
            state.behind += 1;
        }
        let key = state.readers.insert(Reader { inbox: Arc::clone(inbox), watch, cursor, is_notified: true });
        self.totals.shared_watches.increment(1);
        Some(Subscription { feed: Arc::clone(self), key, joined_at: state.next })
    }

    pub(super) fn demand(&self) -> Demand {
        let state = self.state.lock();
        // The answer to a check comes behind the events.
        let is_paused = state.is_paused(&self.totals) && state.checks.is_empty();
        Demand { next: state.next, checks: state.checks.len(), progress: state.progress, is_paused }
    }

    /// A member has created the watch.
    pub(super) fn created(&self, header: ResponseHeader) {
        let mut state = self.state.lock();
        if state.next == 0 {
            (state.floor, state.next) = (header.revision + 1, header.revision + 1);
        }
        (state.header, state.is_lost) = (Some(header), false);
    }

    /// Answers the oldest `count` checks.
    pub(super) fn answer(&self, count: usize, verdict: &Verdict) {
        let mut state = self.state.lock();
        let count = count.min(state.checks.len());
        // A client may have left.
        state.checks.drain(..count).for_each(|check| drop(check.send(verdict.clone())));
    }

    pub(super) fn push(&self, entry: Entry, header: ResponseHeader) {
        // Declared first, so that the last tasks are woken after the lock is released.
        let mut ringing = Ringing::default();
        let mut state = self.state.lock();
        match &entry {
            Entry::Events(batch) => {
                state.next = state.next.max(batch.last_revision() + 1);
                self.totals
                    .shared_events
                    .increment((batch.count() * state.readers.len().saturating_sub(1)) as u64);
            }
            Entry::Progress(header) => state.next = state.next.max(header.revision + 1),
            // etcd before 3.4.25 and 3.5.8 answers a request before it has sent the events.
            Entry::Mark(..) => {}
        }
        state.header = Some(header);
        state.bytes += entry.bytes();
        state.written += entry.bytes() as u64;
        self.totals.bytes.fetch_add(entry.bytes(), Ordering::Relaxed);
        let written = state.written;
        state.log.push_back((Arc::new(entry), written));
        state.behind = state.readers.len();
        let lowest = state.notify_all(&mut ringing);
        while let Some(&(_, written)) = state.log.front() {
            let is_too_large = state.bytes > LOG_BYTES_MAX || self.totals.is_full();
            if state.first >= lowest && !(is_too_large && written <= state.read) {
                break;
            }
            state.pop(&self.totals);
        }
    }

    /// No member with a leader has been reachable for some time.
    pub(super) fn lose(&self) {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.is_lost, true) {
            state.notify_all(&mut Ringing::default());
        }
    }

    /// Checks that are not answered are dropped, and their streams try another feed.
    pub(super) fn finish(&self, end: End) {
        let mut state = self.state.lock();
        state.end = Some(end);
        state.checks.clear();
        state.notify_all(&mut Ringing::default());
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.totals.bytes.fetch_sub(self.state.get_mut().bytes, Ordering::Relaxed);
    }
}

/// A reader of a feed, until it is dropped.
pub(super) struct Subscription {
    pub(super) feed: Arc<Feed>,
    key: usize,
    /// The feed's next revision when the reader came.
    pub(super) joined_at: i64,
}

impl Subscription {
    /// Asks whether a member would create this watch now, and at which revision.
    pub(super) fn check(&self) -> oneshot::Receiver<Verdict> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.feed.state.lock();
        if state.end.is_none() {
            state.checks.push(sender);
            self.feed.changed.notify_one();
        }
        receiver
    }

    /// Asks for a mark. Returns its lowest ticket.
    pub(super) fn request_progress(&self) -> u64 {
        let mut state = self.feed.state.lock();
        state.progress += 1;
        self.feed.changed.notify_one();
        state.progress
    }

    pub(super) fn header(&self) -> Option<ResponseHeader> {
        self.feed.state.lock().header
    }

    /// The next entry for a reader that needs revision `next`.
    pub(super) fn read(&self, next: i64) -> Read {
        let Feed { state, totals, changed, .. } = &*self.feed;
        let state = &mut *state.lock();
        let cursor = state.readers[self.key].cursor;
        if cursor < state.first && next < state.floor {
            return Read::Elsewhere;
        }
        let cursor = cursor.max(state.first);
        let Some((entry, written)) = state.log.get((cursor - state.first) as usize).cloned() else {
            state.readers[self.key].is_notified = false;
            return match &state.end {
                None => Read::Idle { is_lost: state.is_lost },
                // What this reader needs may not be compacted.
                Some(End::Canceled(response)) if response.compact_revision != 0 && next > state.next => {
                    Read::Elsewhere
                }
                Some(end) => Read::End(end.clone()),
            };
        };
        let was_paused = state.is_paused(totals);
        state.read = state.read.max(written);
        let is_last = cursor + 1 == state.end_of_log();
        let has_more = !is_last || state.end.is_some() || state.is_lost;
        let reader = &mut state.readers[self.key];
        (reader.cursor, reader.is_notified) = (cursor + 1, has_more);
        if is_last {
            state.catch_up(totals);
        }
        if was_paused {
            changed.notify_one();
        }
        Read::Entry(entry, has_more)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.feed.state.lock();
        if state.readers.remove(self.key).cursor < state.end_of_log() {
            state.catch_up(&self.feed.totals);
            self.feed.changed.notify_one();
        }
        if state.readers.is_empty() {
            state.is_abandoned = true;
            self.feed.abandoned.notify_one();
        } else {
            self.feed.totals.shared_watches.decrement(1);
        }
    }
}
