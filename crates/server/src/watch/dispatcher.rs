//! The way to the watch hub: its queue and its two threads.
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

use api::Fault;
use consensus::Mailbox;
use mvcc::{Change, Changes, Mvcc, ReadError};
use parking_lot::Mutex;
use stdx::chain;
use types::{MemberId, WatchId, WatchSpec};
use watch::{Counts, End, Fetch, Fetched, Hub, Limits, Outbox, StreamId};

use crate::state::status::Shared;

/// Queued changes, in bytes. If there are more, they are dropped, and watches get them from the history.
const CHANGES_BYTES_MAX: usize = 32 << 20;
/// Streams of all clients; more are rejected as too many requests. The gateway's limit for calls is lower, and also limits
/// what one connection can take.
const STREAMS_MAX: usize = 131_072;
/// Queued requests of one stream. If there are more, the stream ends as too many requests.
pub(crate) const MESSAGES_MAX: usize = 65_536;
/// Memory for this many requests is kept from one batch to the next.
const MESSAGES_KEPT_MAX: usize = 1024;
/// A stream that requires a leader ends after this many election timeouts without one, as in etcd.
const ELECTIONS_WITHOUT_LEADER: u32 = 3;

/// The applying thread delivers at most this many runs itself, and only runs with at most this many changes.
const INLINE_DELIVERY_MAX: usize = 8;
/// And only if the last batch took no longer than this.
const SHORT: Duration = Duration::from_micros(40);

/// A client's stream.
pub(crate) struct ClientStream {
    pub(crate) id: StreamId,
    pub(crate) outbox: Arc<Outbox>,
    /// Requests in the queue.
    pub(crate) messages: AtomicUsize,
}

/// An item in the hub's queue.
pub(crate) enum HubMessage {
    Open { client: Arc<ClientStream>, requires_leader: bool },
    Create(Arc<ClientStream>, Box<WatchSpec>),
    Cancel(Arc<ClientStream>, WatchId),
    Progress(Arc<ClientStream>),
    HasRoom(StreamId),
    Close(StreamId),
    Changes(Changes, usize),
    Lost,
    Replaced(Arc<Mvcc>),
    Rouse,
    Fetched(Fetched),
}

/// The hub with its queue.
pub(crate) struct WatchQueue {
    // Bounded by the counters here: bytes of changes, streams, requests per stream; and one piece of history.
    messages: Mailbox<HubMessage>,
    fetches: Mailbox<Fetch>,
    streams: AtomicUsize,
    next: AtomicU64,
    changes_bytes: AtomicUsize,
    lost: AtomicBool,
    numbers: Mutex<Numbers>,
    hub_state: Mutex<HubState>,
    // The last batch was short.
    short: AtomicBool,
    shared: Arc<Shared>,
    election: Duration,
}

/// The hub's counters. Pending events are counted from time to time.
#[derive(Clone, Copy, Default)]
pub(crate) struct Numbers {
    pub(crate) counts: Counts,
    pub(crate) pending: usize,
    /// The memory of pending events and of watches.
    pub(crate) bytes: usize,
}

impl WatchQueue {
    /// `election` is the election timeout.
    pub(crate) fn new(limits: Limits, mvcc: &Arc<Mvcc>, shared: &Arc<Shared>, election: Duration) -> Self {
        let now = Instant::now();
        let hub_state =
            HubState { hub: Hub::new(Arc::clone(mvcc), limits), messages: Vec::new(), looked: now, led: now };
        Self {
            messages: Mailbox::new(),
            fetches: Mailbox::new(),
            hub_state: Mutex::new(hub_state),
            short: AtomicBool::new(true),
            shared: Arc::clone(shared),
            election,
            streams: AtomicUsize::new(0),
            next: AtomicU64::new(0),
            changes_bytes: AtomicUsize::new(0),
            lost: AtomicBool::new(false),
            numbers: Mutex::default(),
        }
    }

    /// Opens a stream.
    pub(crate) fn open(&self, requires_leader: bool) -> Result<Arc<ClientStream>, Fault> {
        if self.streams.fetch_add(1, Ordering::SeqCst) >= STREAMS_MAX {
            self.streams.fetch_sub(1, Ordering::SeqCst);
            return Err(Fault::TooManyRequests);
        }
        let id = StreamId(self.next.fetch_add(1, Ordering::Relaxed));
        let client =
            Arc::new(ClientStream { id, outbox: Arc::new(Outbox::here()), messages: AtomicUsize::new(0) });
        if self.messages.put(HubMessage::Open { client: Arc::clone(&client), requires_leader }).is_err() {
            return Err(Fault::Stopped);
        }
        Ok(client)
    }

    /// Closes a stream.
    pub(crate) fn close(&self, id: StreamId) {
        self.put(HubMessage::Close(id));
        self.streams.fetch_sub(1, Ordering::SeqCst);
    }

    /// Queues an item for the hub.
    pub(crate) fn put(&self, message: HubMessage) {
        // The queue is closed when the member stops, and then all streams end.
        let _ = self.messages.put(message);
    }

    /// Queues changes that the applier has just published; [`Self::go`] delivers them. Never waits, and costs nothing
    /// if there are no watches.
    pub(crate) fn tell(&self, changes: Changes) {
        // Between publishing and checking for streams: see the module's invariant.
        fence(Ordering::SeqCst);
        if changes.list.is_empty() || self.streams.load(Ordering::SeqCst) == 0 {
            return;
        }
        let weight = |change: &Change| size_of::<Change>() + change.key().len() + change.value().len();
        let bytes = changes.list.iter().map(weight).sum();
        if self.changes_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes <= CHANGES_BYTES_MAX {
            // The queue is closed when the member stops, and then all streams end.
            let _ = self.messages.leave(HubMessage::Changes(changes, bytes));
            return;
        }
        self.changes_bytes.fetch_sub(bytes, Ordering::Relaxed);
        if !self.lost.swap(true, Ordering::SeqCst) {
            let _ = self.messages.leave(HubMessage::Lost);
        }
    }

    /// Gets queued changes to the hub: delivers a few directly, and wakes the thread for more.
    pub(crate) fn go(&self) {
        let is_little = |messages: &[HubMessage]| {
            let count = |message: &HubMessage| {
                if let HubMessage::Changes(changes, _) = message { changes.list.len() } else { usize::MAX }
            };
            messages.len() <= INLINE_DELIVERY_MAX
                && messages.iter().all(|message| count(message) <= INLINE_DELIVERY_MAX)
        };
        // The hub is locked either by the thread, which checks the queue again, or by a caller that wakes it.
        if self.short.load(Ordering::Relaxed)
            && let Some(mut hub_state) = self.hub_state.try_lock()
            && self.messages.take_if(&mut hub_state.messages, is_little)
        {
            self.work(&mut hub_state);
        }
        self.messages.rouse();
    }

    /// A snapshot was installed.
    pub(crate) fn replace(&self, mvcc: &Arc<Mvcc>) {
        self.put(HubMessage::Replaced(Arc::clone(mvcc)));
    }

    /// Users or roles have changed: all streams check their permissions again.
    pub(crate) fn rouse(&self) {
        if self.streams.load(Ordering::SeqCst) > 0 {
            self.put(HubMessage::Rouse);
        }
    }

    /// The numbers of streams, watches and events.
    pub(crate) fn numbers(&self) -> Numbers {
        *self.numbers.lock()
    }

    /// The approximate memory of watches and their pending events, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.numbers().bytes + self.changes_bytes.load(Ordering::Relaxed)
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
                self.put(HubMessage::Fetched(fetch.run()));
            }
        }
    }

    /// Serves the hub until the queue is closed. Runs on the thread `watch`.
    pub(crate) fn serve(&self) {
        let mut look = None;
        while self.messages.wait(look) {
            let mut hub_state = self.hub_state.lock();
            self.messages.take_now(&mut hub_state.messages);
            self.work(&mut hub_state);
            look = hub_state.next_look(self.election);
        }
        self.hub_state.lock().hub.end(End::Stopped, true);
    }

    /// Passes a batch to the hub.
    fn work(&self, hub_state: &mut HubState) {
        let began = Instant::now();
        let mut messages = std::mem::take(&mut hub_state.messages);
        let taken = messages.drain(..).try_for_each(|message| hub_state.take(self, message));
        if messages.capacity() <= MESSAGES_KEPT_MAX {
            hub_state.messages = messages;
        }
        if let Err(error) = taken {
            self.shared.fail(format!("cannot read the history for a watch: {}", chain(&error)));
            hub_state.hub.end(End::Stopped, true);
            return self.stop();
        }
        let now = hub_state.look(self);
        self.short.store(now.duration_since(began) <= SHORT, Ordering::Relaxed);
    }
}

/// The hub, and when it was last checked.
struct HubState {
    hub: Hub,
    // The current batch; kept to reuse its memory.
    messages: Vec<HubMessage>,
    looked: Instant,
    // When there was last a leader.
    led: Instant,
}

impl HubState {
    fn take(&mut self, watch_queue: &WatchQueue, message: HubMessage) -> Result<(), ReadError> {
        let done = |client: &ClientStream| client.messages.fetch_sub(1, Ordering::Relaxed);
        match message {
            HubMessage::Open { client, requires_leader } => {
                if self.hub.counts().streams == 0 {
                    // There were no checks while there were no streams.
                    (self.looked, self.led) = (Instant::now(), Instant::now());
                }
                self.hub.open(client.id, Arc::clone(&client.outbox), requires_leader);
            }
            HubMessage::Create(client, spec) => {
                self.hub.create(client.id, &spec, Instant::now());
                done(&client);
            }
            HubMessage::Cancel(client, id) => {
                self.hub.cancel(client.id, id);
                done(&client);
            }
            HubMessage::Progress(client) => {
                self.hub.progress(client.id);
                done(&client);
            }
            HubMessage::HasRoom(stream) => self.hub.room(stream),
            HubMessage::Close(stream) => self.hub.close(stream),
            HubMessage::Changes(changes, bytes) => {
                watch_queue.changes_bytes.fetch_sub(bytes, Ordering::Relaxed);
                self.hub.apply(changes)?;
            }
            HubMessage::Lost => {
                // Before the revision is read: what is lost after that is reported again.
                watch_queue.lost.store(false, Ordering::SeqCst);
                self.hub.lost();
            }
            HubMessage::Replaced(mvcc) => self.hub.replace(mvcc),
            HubMessage::Rouse => self.hub.rouse(),
            HubMessage::Fetched(fetched) => self.hub.fetched(fetched)?,
        }
        Ok(())
    }

    /// The work after each batch, some of it only from time to time.
    fn look(&mut self, watch_queue: &WatchQueue) -> Instant {
        let now = Instant::now();
        self.hub.tick(now);
        self.hub.settle();
        if let Some(fetch) = self.hub.wanted() {
            // The queue is closed when the member stops.
            let _ = watch_queue.fetches.put(fetch);
        }
        let counts = self.hub.counts();
        let is_time = now.duration_since(self.looked) >= watch_queue.election / 4;
        let mut numbers = watch_queue.numbers.lock();
        numbers.counts = counts;
        if is_time || counts.streams == 0 {
            let (events, bytes) = self.hub.events_pending();
            (numbers.pending, numbers.bytes) = (events, bytes + self.hub.watches_bytes());
        }
        drop(numbers);
        if watch_queue.shared.leader() != MemberId(0) {
            self.led = now;
        }
        if !is_time {
            return now;
        }
        self.looked = now;
        if watch_queue.shared.has_ended() {
            self.hub.end(End::Stopped, true);
        } else if watch_queue.shared.is_corrupt() {
            self.hub.end(End::Corrupt, true);
        } else if now.duration_since(self.led) > watch_queue.election * ELECTIONS_WITHOUT_LEADER {
            self.hub.end(End::NoLeader, false);
        }
        now
    }

    fn next_look(&self, election: Duration) -> Option<Instant> {
        let streams = self.hub.counts().streams;
        let look = (streams > 0).then(|| Instant::now() + election / 4);
        look.into_iter().chain(self.hub.next_tick()).min()
    }
}
