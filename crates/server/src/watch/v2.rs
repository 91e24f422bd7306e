//! v2 watches: delivers the events of the v2 keyspace to the clients that wait for them.
//!
//! The applying thread delivers events in order, and each watch has a short queue. If a client is too slow, it gets
//! the rest from the history of the keyspace, as long as that is kept. So slow clients do not affect others, and miss
//! nothing that is still known.
//!
//! INVARIANT: a watch gets each event that concerns it from its first index on, once and in order, or it ends.
//! INVARIANT: nothing here waits for a client.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use api::{V2Events, V2SharedEvent};
use async_trait::async_trait;
use mvcc::ReadError;
use parking_lot::Mutex;
use stdx::{LocalWaker, WakeBatch, error_chain};
use types::Revision;
use types::v2::{Event, V2Error, Watch};
use v2bridge::EventHistoryChunk;
use v2store::{ancestor_paths, matches_watch, removes_directory};
use watch::{Backpressure, HistoryDemand, StallTimer};

use crate::state::replicated::{ReplicatedState, ReplicatedStateCell};
use crate::watch::v2_bridge::V2Bridge;

/// Events that are queued for one watch. After that, it continues from the history; etcd cancels it instead.
const EVENTS_WAITING_MAX: usize = 100;
/// The same for events from the history.
const EVENTS_READ_MAX: usize = 1024;
/// The same limits in bytes of values. A single event may be larger.
const BYTES_WAITING_MAX: usize = 1 << 20;

/// All v2 watches of a member.
pub(crate) struct V2Watches {
    bridge: Arc<V2Bridge>,
    // The number of watches, which the applying thread reads without the lock.
    count: AtomicUsize,
    /// All events up to this index have been delivered to the watches.
    delivered_index: AtomicU64,
    registry: Mutex<WatchesByPath>,
}

#[derive(Default)]
struct WatchesByPath {
    /// By path, then in the order of creation. The number of open requests limits them.
    by_path: BTreeMap<String, BTreeMap<u64, Arc<V2Watch>>>,
    last: u64,
}

/// A single watch.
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
    /// The bytes of values in the queue, which are shared with other watches, but not with the database.
    bytes: usize,
    /// Events before this index are not delivered any more.
    next: u64,
    /// Nor are this many events at exactly this index: all changes of one v3 revision have the same index.
    delivered: usize,
    /// The number of the change from which `delivered` counts.
    first: u32,
    /// The queue was full at `next`: the rest is in the history.
    behind: bool,
    stall_timer: StallTimer,
    backpressure: Backpressure,
    /// No more events will be queued.
    ended: bool,
    /// The task to wake when there is something new.
    waker: Option<Waker>,
}

/// The next thing that a watch delivers.
enum WatchPollResult {
    Event(Arc<V2SharedEvent>),
    Behind,
    End,
}

/// The index of the keyspace at the start of a watch, and the events.
type StartedWatch = (u64, Box<dyn V2Events>);

impl V2Watches {
    /// Creates the registry for the keyspace that v2 shows.
    pub(crate) fn new(bridge: Arc<V2Bridge>) -> Self {
        Self {
            bridge,
            count: AtomicUsize::new(0),
            delivered_index: AtomicU64::new(0),
            registry: Mutex::default(),
        }
    }

    /// Starts a watch on the current keyspace, and returns the index of the keyspace.
    pub(crate) fn start_watch(
        self: &Arc<Self>,
        watch: Watch,
        current_state: &Arc<ReplicatedStateCell>,
    ) -> Result<Result<StartedWatch, V2Error>, ReadError> {
        // Counted before the keyspace is read, so that the thread that applies the next event sees this watch.
        let guard = WatchCountGuard::new(self);
        // A long history is read from the disk, and the applying thread must not wait for that.
        let reads_disk = self.bridge.key_layout().is_some() && watch.since.is_some();
        let early =
            if reads_disk { Some(self.initial_watch_state(&watch, &current_state.load())?) } else { None };
        let mut registry = self.registry.lock();
        let initial = match early {
            Some(Ok(started)) if started.1.behind => Ok(started),
            _ => self.initial_watch_state(&watch, &current_state.load())?,
        };
        let (index, state) = match initial {
            Ok(initial) => initial,
            Err(error) => return Ok(Err(error)),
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

    /// The number of watches.
    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    /// Delivers events that were just applied.
    pub(crate) fn notify(&self, events: &[Arc<Event>]) {
        if self.count() == 0 {
            return;
        }
        let mut wake_batch = WakeBatch::default();
        let registry = self.registry.lock();
        for event in events.iter().filter(|event| !event.refresh) {
            registry.notify(event, &mut wake_batch);
        }
        drop(registry);
        wake_batch.flush();
    }

    /// To be called when all events that have led to this state are delivered.
    pub(crate) fn record_delivery(&self, current_state: &ReplicatedStateCell) {
        if self.count() > 0 {
            self.delivered_index.store(self.current_v2_index(&current_state.load()), Ordering::Release);
        }
    }

    /// Whether an event concerns any watch, except those that will find it in the history.
    pub(crate) fn is_watched(&self, event: &Event) -> bool {
        self.registry
            .lock()
            .candidate_watches(event)
            .any(|watcher| matches_watch(&watcher.watch, event) && !watcher.state.lock().behind)
    }

    /// The oldest v3 revision that a watch has to read from the history, for a client that may retain it.
    pub(crate) fn oldest_needed_revision(&self, demand: HistoryDemand, now: Instant) -> Option<Revision> {
        self.bridge.key_layout()?;
        let needed = |watcher: &Arc<V2Watch>| {
            let mut state = watcher.state.lock();
            let retains = demand == HistoryDemand::None || !state.backpressure.is_client_slow(now);
            (retains && state.behind && !state.ended && !state.stall_timer.has_expired(now))
                .then_some(Revision(state.next))
        };
        self.registry.lock().by_path.values().flat_map(BTreeMap::values).filter_map(needed).min()
    }

    /// Lets the current wait of each watch count as the member's, and not as its client's.
    pub(crate) fn reset_stall_timers(&self) {
        for watcher in self.registry.lock().by_path.values().flat_map(BTreeMap::values) {
            let mut state = watcher.state.lock();
            state.stall_timer.reset();
            state.backpressure = Backpressure::default();
        }
    }

    /// The values in all queues. Those that several share count for each.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.registry
            .lock()
            .by_path
            .values()
            .flat_map(BTreeMap::values)
            .map(|watcher| watcher.state.lock().bytes)
            .sum()
    }

    /// After another keyspace was installed, delivers what happened in between.
    pub(crate) fn resume_after_snapshot_install(&self, old: &ReplicatedState, new: &ReplicatedState) {
        if self.count() == 0 {
            return;
        }
        let index = self.current_v2_index(old);
        let registry = self.registry.lock();
        for watcher in registry.by_path.values().flat_map(BTreeMap::values) {
            let mut state = watcher.state.lock();
            if !state.behind && state.next <= index {
                (state.next, state.first, state.delivered) = (index + 1, 0, 0);
            }
            self.catch_up(watcher, &mut state, new);
            let waker = state.waker.take();
            drop(state);
            waker.into_iter().for_each(Waker::wake);
        }
    }

    /// Ends all watches, because this member must not serve clients.
    pub(crate) fn cancel_all(&self) {
        for watcher in self.registry.lock().by_path.values().flat_map(BTreeMap::values) {
            let mut state = watcher.state.lock();
            state.queue.clear();
            (state.bytes, state.ended) = (0, true);
            let waker = state.waker.take();
            drop(state);
            waker.into_iter().for_each(Waker::wake);
        }
    }

    fn current_v2_index(&self, replicated: &ReplicatedState) -> u64 {
        match self.bridge.key_layout() {
            Some(_) => replicated.mvcc.revision().0,
            None => replicated.v2.index(),
        }
    }

    /// Returns the index of the keyspace, and the initial state of a watch that starts now.
    fn initial_watch_state(
        &self,
        watch: &Watch,
        replicated: &ReplicatedState,
    ) -> Result<Result<(u64, WatchState), V2Error>, ReadError> {
        let Some(since) = watch.since else {
            let index = self.current_v2_index(replicated);
            return Ok(Ok((index, WatchState { next: index + 1, ..WatchState::default() })));
        };
        // The history that is retained for running watches is not for new ones.
        if let Some(bridge) = self.bridge.event_builder(replicated)
            && since < replicated.mvcc.compacted_revision().0
        {
            return Ok(Err(bridge.cleared_history_error(since)));
        }
        let mut state = WatchState { next: since, ..WatchState::default() };
        Ok(self.read_history(watch, &state, replicated)?.map(|missed| {
            let index = missed.0.index;
            state.enqueue_history(missed, watch.stream);
            (index, state)
        }))
    }

    /// Continues from the history, as far as there is space in the queue.
    fn catch_up(&self, watcher: &V2Watch, state: &mut WatchState, replicated: &ReplicatedState) {
        if state.ended {
            return;
        }
        match self.read_history(&watcher.watch, state, replicated) {
            Ok(Ok(missed)) => state.enqueue_history(missed, watcher.watch.stream),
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
    ) -> Result<Result<(EventHistoryChunk, u32), V2Error>, ReadError> {
        let free_slots = state.free_slots(watch);
        if let Some(shared) = self.bridge.event_builder(replicated) {
            return shared.read_history(
                &watch.path,
                state.next,
                state.first,
                state.delivered,
                free_slots,
                &|event| matches_watch(watch, event),
            );
        }
        // In v2's own keyspace, each event has its own index.
        let since = if state.delivered > 0 { state.next + 1 } else { state.next };
        Ok(replicated.v2.events_since(watch, since, free_slots).map(|missed| {
            let v2store::EventHistoryChunk { events, next, index } = missed;
            (EventHistoryChunk { events, next, told: 0, index }, 0)
        }))
    }

    fn remove(&self, watcher: &V2Watch) {
        let mut registry = self.registry.lock();
        let path = watcher.watch.path.as_str();
        if let Some(here) = registry.by_path.get_mut(path) {
            here.remove(&watcher.number);
            if here.is_empty() {
                registry.by_path.remove(path);
            }
        }
    }
}

impl WatchesByPath {
    /// The watches on all paths that an event can concern.
    fn candidate_watches<'a>(&'a self, event: &'a Event) -> impl Iterator<Item = &'a Arc<V2Watch>> {
        let key = event.node.key.as_str();
        let above = ancestor_paths(key).filter_map(|path| self.by_path.get(path));
        // All paths below a directory, and nothing else, lie between `/directory/` and `/directory0`.
        let below =
            removes_directory(event).then(|| self.by_path.range(format!("{key}/")..format!("{key}0")));
        let below = below.into_iter().flatten().map(|(_, here)| here);
        above.chain(below).flat_map(BTreeMap::values)
    }

    fn notify(&self, event: &Arc<Event>, wake_batch: &mut WakeBatch) {
        let mut shared = None;
        for watcher in self.candidate_watches(event).filter(|watcher| matches_watch(&watcher.watch, event)) {
            let shared = shared.get_or_insert_with(|| to_shared_event(Arc::clone(event)));
            let mut state = watcher.state.lock();
            let is_new = state.enqueue(shared, watcher.watch.stream, EVENTS_WAITING_MAX);
            let waker = if is_new { state.waker.take() } else { None };
            drop(state);
            if let Some(waker) = waker {
                wake_batch.wake(waker, watcher.local_waker.as_ref());
            }
        }
    }
}

fn to_shared_event(event: Arc<Event>) -> Arc<V2SharedEvent> {
    Arc::new(V2SharedEvent { event, wire: OnceLock::new() })
}

impl V2Watch {
    fn poll_event(&self, context: &mut Context<'_>) -> Poll<WatchPollResult> {
        let mut state = self.state.lock();
        state.stall_timer.reset();
        // The connection asks for the next event as soon as it has taken this one.
        let is_waiting = state.behind && !state.queue.is_empty();
        if is_waiting || state.backpressure.is_waiting() {
            state.backpressure.set_waiting(is_waiting, Instant::now());
        }
        Poll::Ready(match state.queue.pop_front() {
            Some(shared) => {
                state.bytes -= shared.event.value_bytes();
                WatchPollResult::Event(shared)
            }
            None if state.ended => WatchPollResult::End,
            None if state.behind => WatchPollResult::Behind,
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
    fn enqueue(&mut self, shared: &Arc<V2SharedEvent>, stream: bool, events_max: usize) -> bool {
        if self.ended || self.behind || shared.event.index < self.next {
            return false;
        }
        if shared.event.index > self.next {
            (self.next, self.first, self.delivered) = (shared.event.index, 0, 0);
        }
        let bytes = self.bytes + shared.event.value_bytes();
        let is_full = self.queue.len() >= events_max || bytes > BYTES_WAITING_MAX;
        if is_full && !self.queue.is_empty() {
            self.behind = true;
            return true;
        }
        self.bytes = bytes;
        self.delivered += 1;
        self.queue.push_back(Arc::clone(shared));
        self.ended = !stream;
        true
    }

    /// Queues a part of the history, as far as there is space.
    fn enqueue_history(&mut self, (missed, first): (EventHistoryChunk, u32), stream: bool) {
        self.behind = false;
        for event in missed.events {
            self.enqueue(&to_shared_event(event), stream, EVENTS_READ_MAX);
        }
        if !self.behind {
            (self.next, self.first, self.delivered) = (missed.next, first, missed.told);
            self.behind = missed.next <= missed.index;
        }
    }
}

/// Counts a watch for as long as it exists.
struct WatchCountGuard(Arc<V2Watches>);

impl WatchCountGuard {
    fn new(watches: &Arc<V2Watches>) -> Self {
        watches.count.fetch_add(1, Ordering::SeqCst);
        Self(Arc::clone(watches))
    }
}

impl Drop for WatchCountGuard {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The client's side of a watch.
struct V2WatchStream {
    guard: WatchCountGuard,
    current_state: Arc<ReplicatedStateCell>,
    watcher: Arc<V2Watch>,
}

impl V2WatchStream {
    /// Continues from the history. Returns whether there is more of it, but nothing to deliver yet.
    fn catch_up(&self) -> bool {
        let watches = &self.guard.0;
        if watches.bridge.key_layout().is_some()
            && let Some(has_more) = self.catch_up_unlocked()
        {
            return has_more;
        }
        // While this is locked, no events are delivered, so none is missed or delivered twice.
        let _registry = watches.registry.lock();
        let mut state = self.watcher.state.lock();
        if state.behind && state.queue.is_empty() {
            watches.catch_up(&self.watcher, &mut state, &self.current_state.load());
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
        *state = WatchState { waker: state.waker.take(), backpressure: state.backpressure, ..ahead };
        Some(state.queue.is_empty() && !state.ended)
    }
}

#[async_trait]
impl V2Events for V2WatchStream {
    async fn next(&mut self) -> Option<Arc<V2SharedEvent>> {
        loop {
            match poll_fn(|context| self.watcher.poll_event(context)).await {
                WatchPollResult::Event(shared) => return Some(shared),
                WatchPollResult::End => return None,
                WatchPollResult::Behind => {
                    if self.catch_up() {
                        // There is much history to read: let other tasks of this thread run in between.
                        tokio::task::yield_now().await;
                    }
                }
            }
        }
    }

    fn progress(&self) -> Option<u64> {
        // Read first, because a later index may include an event that is queued after the check.
        let delivered = self.guard.0.delivered_index.load(Ordering::Acquire);
        let state = self.watcher.state.lock();
        (state.queue.is_empty() && !state.behind && !state.ended)
            .then(|| delivered.max(state.next.saturating_sub(1)))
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
