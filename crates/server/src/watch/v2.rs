//! v2 waits: delivers the events of the v2 keyspace to the clients that wait for them.
//!
//! The applying thread delivers events in order, and each wait has a short queue. If a client is too slow, it gets
//! the rest from the history of the keyspace, as long as that is kept. So slow clients do not affect others, and miss
//! nothing that is still known.
//!
//! INVARIANT: a wait gets each event that concerns it from its first index on, once and in order, or it ends.
//! INVARIANT: nothing here waits for a client.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};

use api::{V2Events, V2SharedEvent};
use async_trait::async_trait;
use bridge::PastEvents;
use mvcc::ReadError;
use parking_lot::Mutex;
use stdx::{LocalWaker, WakeBatch, error_chain};
use types::v2::{Event, V2Error, Watch};
use v2store::{ancestor_paths, matches_watch, removes_directory};

use crate::state::replicated::{CurrentState, ReplicatedState};
use crate::watch::v2_bridge::V2Bridge;

/// Events that are queued for one wait. After that, it continues from the history; etcd cancels it instead.
const EVENTS_WAITING_MAX: usize = 100;
/// The same for events from the history.
const EVENTS_READ_MAX: usize = 1024;
/// The same limits in bytes of values. A single event may be larger.
const BYTES_WAITING_MAX: usize = 4 << 20;

/// All v2 waits of a member.
pub(crate) struct V2Watches {
    bridge: Arc<V2Bridge>,
    // The number of waits, which the applying thread reads without the lock.
    count: AtomicUsize,
    registry: Mutex<WatchIndex>,
}

#[derive(Default)]
struct WatchIndex {
    /// By path, then in the order of creation. The number of open requests limits them.
    by_path: BTreeMap<String, BTreeMap<u64, Arc<V2Watch>>>,
    last: u64,
}

/// A single wait.
struct V2Watch {
    watch: Watch,
    number: u64,
    state: Mutex<WatchState>,
    /// Wakes tasks on the thread where the client waits.
    local_waker: Option<Arc<LocalWaker>>,
}

#[derive(Default)]
struct WatchState {
    queue: VecDeque<Arc<V2SharedEvent>>,
    /// The bytes of values in the queue, which are shared with other waits, but not with the database.
    bytes: usize,
    /// Events before this index are not delivered any more.
    next: u64,
    /// Nor are this many events at exactly this index: all changes of one v3 revision have the same index.
    delivered: usize,
    /// The number of the change from which `told` counts.
    first: u32,
    /// The queue was full at `next`: the rest is in the history.
    behind: bool,
    /// No more events will be queued.
    ended: bool,
    /// The task to wake when there is something new.
    waker: Option<Waker>,
}

/// The next thing that a wait delivers.
enum PollResult {
    Event(Arc<V2SharedEvent>),
    Behind,
    End,
}

/// The index of the keyspace at the start of a wait, and the events.
type StartedWatch = (u64, Box<dyn V2Events>);

impl V2Watches {
    /// Creates the registry for the keyspace that v2 shows.
    pub(crate) fn new(bridge: Arc<V2Bridge>) -> Self {
        Self { bridge, count: AtomicUsize::new(0), registry: Mutex::default() }
    }

    /// Starts a wait on the current keyspace, and returns the index of the keyspace.
    pub(crate) fn start(
        self: &Arc<Self>,
        watch: Watch,
        current_state: &Arc<CurrentState>,
    ) -> Result<Result<StartedWatch, V2Error>, ReadError> {
        // Counted before the keyspace is read, so that the thread that applies the next event sees this wait.
        let guard = CountGuard::new(self);
        // A long history is read from the disk, and the applying thread must not wait for that.
        let reads_disk = self.bridge.layout().is_some() && watch.since.is_some();
        let early = if reads_disk { Some(self.initial_state(&watch, &current_state.load())?) } else { None };
        let mut registry = self.registry.lock();
        let looked = match early {
            Some(Ok(begun)) if begun.1.behind => Ok(begun),
            _ => self.initial_state(&watch, &current_state.load())?,
        };
        let (index, state) = match looked {
            Ok(looked) => looked,
            Err(refusal) => return Ok(Err(refusal)),
        };
        registry.last += 1;
        let number = registry.last;
        let path = watch.path.as_str().to_owned();
        let watcher =
            Arc::new(V2Watch { watch, number, state: Mutex::new(state), local_waker: LocalWaker::current() });
        registry.by_path.entry(path).or_default().insert(number, Arc::clone(&watcher));
        drop(registry);
        Ok(Ok((index, Box::new(V2WatchStream { guard, current_state: Arc::clone(current_state), watcher }))))
    }

    /// The number of waits.
    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    /// Delivers events that were just applied.
    pub(crate) fn notify(&self, events: &[Arc<Event>]) {
        if self.count() == 0 {
            return;
        }
        let mut ringing = WakeBatch::default();
        let registry = self.registry.lock();
        for event in events.iter().filter(|event| !event.refresh) {
            registry.notify(event, &mut ringing);
        }
        drop(registry);
        ringing.flush();
    }

    /// Whether an event concerns any wait, except those that will find it in the history.
    pub(crate) fn is_watched(&self, event: &Event) -> bool {
        self.registry
            .lock()
            .candidates(event)
            .any(|wait| matches_watch(&wait.watch, event) && !wait.state.lock().behind)
    }

    /// After another keyspace was installed, delivers what happened in between.
    pub(crate) fn resume(&self, old: &ReplicatedState, new: &ReplicatedState) {
        if self.count() == 0 {
            return;
        }
        let index = self.index(old);
        let registry = self.registry.lock();
        for wait in registry.by_path.values().flat_map(BTreeMap::values) {
            let mut state = wait.state.lock();
            if !state.behind && state.next <= index {
                (state.next, state.first, state.delivered) = (index + 1, 0, 0);
            }
            self.catch_up(wait, &mut state, new);
            let waker = state.waker.take();
            drop(state);
            waker.into_iter().for_each(Waker::wake);
        }
    }

    /// Ends all waits, because this member must not serve clients.
    pub(crate) fn end_all(&self) {
        for wait in self.registry.lock().by_path.values().flat_map(BTreeMap::values) {
            let mut state = wait.state.lock();
            state.queue.clear();
            (state.bytes, state.ended) = (0, true);
            let waker = state.waker.take();
            drop(state);
            waker.into_iter().for_each(Waker::wake);
        }
    }

    fn index(&self, replicated: &ReplicatedState) -> u64 {
        match self.bridge.layout() {
            Some(_) => replicated.mvcc.revision().0,
            None => replicated.v2.index(),
        }
    }

    /// Returns the index of the keyspace, and the initial state of a wait that starts now.
    fn initial_state(
        &self,
        watch: &Watch,
        replicated: &ReplicatedState,
    ) -> Result<Result<(u64, WatchState), V2Error>, ReadError> {
        let Some(since) = watch.since else {
            let index = self.index(replicated);
            return Ok(Ok((index, WatchState { next: index + 1, ..WatchState::default() })));
        };
        let mut state = WatchState { next: since, ..WatchState::default() };
        Ok(self.read_history(watch, &state, replicated)?.map(|missed| {
            let index = missed.0.index;
            state.enqueue_history(missed, watch.stream);
            (index, state)
        }))
    }

    /// Continues from the history, as far as there is space in the queue.
    fn catch_up(&self, wait: &V2Watch, state: &mut WatchState, replicated: &ReplicatedState) {
        if state.ended {
            return;
        }
        match self.read_history(&wait.watch, state, replicated) {
            Ok(Ok(missed)) => state.enqueue_history(missed, wait.watch.stream),
            // The next event was deleted from the history. The response has already begun, so it can only end.
            Ok(Err(_)) => state.ended = true,
            Err(error) => {
                tracing::error!(error = error_chain(&error), "cannot read the history for a v2 wait");
                state.ended = true;
            }
        }
    }

    fn read_history(
        &self,
        watch: &Watch,
        state: &WatchState,
        replicated: &ReplicatedState,
    ) -> Result<Result<(PastEvents, u32), V2Error>, ReadError> {
        let room = state.free_slots(watch);
        if let Some(news) = self.bridge.event_builder(replicated) {
            return news.seek_from(state.next, state.first, state.delivered, room, &|event| {
                matches_watch(watch, event)
            });
        }
        // In v2's own keyspace, each event has its own index.
        let since = if state.delivered > 0 { state.next + 1 } else { state.next };
        Ok(replicated.v2.seek(watch, since, room).map(|missed| {
            let v2store::PastEvents { events, next, index } = missed;
            (PastEvents { events, next, told: 0, index }, 0)
        }))
    }

    fn remove(&self, wait: &V2Watch) {
        let mut registry = self.registry.lock();
        let path = wait.watch.path.as_str();
        if let Some(here) = registry.by_path.get_mut(path) {
            here.remove(&wait.number);
            if here.is_empty() {
                registry.by_path.remove(path);
            }
        }
    }
}

impl WatchIndex {
    /// The waits on all paths that an event can concern.
    fn candidates<'a>(&'a self, event: &'a Event) -> impl Iterator<Item = &'a Arc<V2Watch>> {
        let key = event.node.key.as_str();
        let above = ancestor_paths(key).filter_map(|path| self.by_path.get(path));
        // All paths below a directory, and nothing else, lie between `/directory/` and `/directory0`.
        let below =
            removes_directory(event).then(|| self.by_path.range(format!("{key}/")..format!("{key}0")));
        let below = below.into_iter().flatten().map(|(_, here)| here);
        above.chain(below).flat_map(BTreeMap::values)
    }

    fn notify(&self, event: &Arc<Event>, ringing: &mut WakeBatch) {
        let mut news = None;
        for wait in self.candidates(event).filter(|wait| matches_watch(&wait.watch, event)) {
            let news = news.get_or_insert_with(|| shared_event(Arc::clone(event)));
            let mut state = wait.state.lock();
            let is_new = state.enqueue(news, wait.watch.stream, EVENTS_WAITING_MAX);
            let waker = if is_new { state.waker.take() } else { None };
            drop(state);
            if let Some(waker) = waker {
                ringing.wake(waker, wait.local_waker.as_ref());
            }
        }
    }
}

fn shared_event(event: Arc<Event>) -> Arc<V2SharedEvent> {
    Arc::new(V2SharedEvent { event, wire: OnceLock::new() })
}

impl V2Watch {
    fn poll_event(&self, context: &mut Context<'_>) -> Poll<PollResult> {
        let mut state = self.state.lock();
        Poll::Ready(match state.queue.pop_front() {
            Some(news) => {
                state.bytes -= news.event.value_bytes();
                PollResult::Event(news)
            }
            None if state.ended => PollResult::End,
            None if state.behind => PollResult::Behind,
            None => {
                state.waker = Some(context.waker().clone());
                return Poll::Pending;
            }
        })
    }
}

impl WatchState {
    /// How many more events can be queued now.
    fn free_slots(&self, watch: &Watch) -> usize {
        if watch.stream { EVENTS_READ_MAX.saturating_sub(self.queue.len()) } else { 1 }
    }

    /// Queues an event if it is still wanted. Returns whether there is something new.
    fn enqueue(&mut self, news: &Arc<V2SharedEvent>, stream: bool, events_max: usize) -> bool {
        if self.ended || self.behind || news.event.index < self.next {
            return false;
        }
        if news.event.index > self.next {
            (self.next, self.first, self.delivered) = (news.event.index, 0, 0);
        }
        let bytes = self.bytes + news.event.value_bytes();
        let is_full = self.queue.len() >= events_max || bytes > BYTES_WAITING_MAX;
        if is_full && !self.queue.is_empty() {
            self.behind = true;
            return true;
        }
        self.bytes = bytes;
        self.delivered += 1;
        self.queue.push_back(Arc::clone(news));
        self.ended = !stream;
        true
    }

    /// Queues a part of the history, as far as there is space.
    fn enqueue_history(&mut self, (missed, first): (PastEvents, u32), stream: bool) {
        self.behind = false;
        for event in missed.events {
            self.enqueue(&shared_event(event), stream, EVENTS_READ_MAX);
        }
        if !self.behind {
            (self.next, self.first, self.delivered) = (missed.next, first, missed.told);
            self.behind = missed.next <= missed.index;
        }
    }
}

/// Counts a wait for as long as it exists.
struct CountGuard(Arc<V2Watches>);

impl CountGuard {
    fn new(waits: &Arc<V2Watches>) -> Self {
        waits.count.fetch_add(1, Ordering::SeqCst);
        Self(Arc::clone(waits))
    }
}

impl Drop for CountGuard {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The client's side of a wait.
struct V2WatchStream {
    guard: CountGuard,
    current_state: Arc<CurrentState>,
    watcher: Arc<V2Watch>,
}

impl V2WatchStream {
    /// Continues from the history. Returns whether there is more of it, but nothing to deliver yet.
    fn catch_up(&self) -> bool {
        let waits = &self.guard.0;
        if waits.bridge.layout().is_some()
            && let Some(goes_on) = self.catch_up_unlocked()
        {
            return goes_on;
        }
        // While this is locked, no events are delivered, so none is missed or delivered twice.
        let _registry = waits.registry.lock();
        let mut state = self.watcher.state.lock();
        if state.behind && state.queue.is_empty() {
            waits.catch_up(&self.watcher, &mut state, &self.current_state.load());
        }
        state.behind && state.queue.is_empty() && !state.ended
    }

    /// Like `catch_up`, without a lock for which the applying thread would wait. Returns `None`, and changes nothing, if
    /// this reaches the present, or if another keyspace was installed meanwhile.
    fn catch_up_unlocked(&self) -> Option<bool> {
        let position = |state: &WatchState| {
            (state.behind && state.queue.is_empty()).then_some((state.next, state.first, state.delivered))
        };
        let (next, first, delivered) = position(&self.watcher.state.lock())?;
        let mut ahead = WatchState { next, first, delivered, behind: true, ..WatchState::default() };
        self.guard.0.catch_up(&self.watcher, &mut ahead, &self.current_state.load());
        let mut state = self.watcher.state.lock();
        if !(ahead.behind || ahead.ended) || state.ended || position(&state) != Some((next, first, delivered))
        {
            return None;
        }
        *state = WatchState { waker: state.waker.take(), ..ahead };
        Some(state.queue.is_empty() && !state.ended)
    }
}

#[async_trait]
impl V2Events for V2WatchStream {
    async fn next(&mut self) -> Option<Arc<V2SharedEvent>> {
        loop {
            match poll_fn(|context| self.watcher.poll_event(context)).await {
                PollResult::Event(news) => return Some(news),
                PollResult::End => return None,
                PollResult::Behind => {
                    if self.catch_up() {
                        // There is much history to read: let other tasks of this thread run in between.
                        tokio::task::yield_now().await;
                    }
                }
            }
        }
    }
}

impl Drop for V2WatchStream {
    fn drop(&mut self) {
        self.guard.0.remove(&self.watcher);
    }
}

#[cfg(test)]
#[path = "v2_tests.rs"]
mod tests;
