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

use api::{V2Events, V2News};
use async_trait::async_trait;
use bridge::Missed;
use mvcc::ReadError;
use parking_lot::Mutex;
use stdx::{Bell, Ringing, chain};
use types::v2::{Event, Refusal, Watch};
use v2store::{concerns, ends_directory, lineage};

use crate::state::replicated::{CurrentState, ReplicatedState};
use crate::watch::v2_bridge::Bridging;

/// Events that are queued for one wait. After that, it continues from the history; etcd cancels it instead.
const EVENTS_WAITING_MAX: usize = 100;
/// The same for events from the history.
const EVENTS_READ_MAX: usize = 1024;
/// The same limits in bytes of values. A single event may be larger.
const BYTES_WAITING_MAX: usize = 4 << 20;

/// All v2 waits of a member.
pub(crate) struct Waits {
    bridging: Arc<Bridging>,
    // The number of waits, which the applying thread reads without the lock.
    count: AtomicUsize,
    registry: Mutex<Registry>,
}

#[derive(Default)]
struct Registry {
    /// By path, then in the order of creation. The number of open requests limits them.
    by_path: BTreeMap<String, BTreeMap<u64, Arc<Wait>>>,
    last: u64,
}

/// A single wait.
struct Wait {
    watch: Watch,
    number: u64,
    state: Mutex<State>,
    /// Wakes tasks on the thread where the client waits.
    bell: Option<Arc<Bell>>,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Arc<V2News>>,
    /// The bytes of values in the queue, which are shared with other waits, but not with the database.
    bytes: usize,
    /// Events before this index are not delivered any more.
    next: u64,
    /// Nor are this many events at exactly this index: all changes of one v3 revision have the same index.
    told: usize,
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
enum Found {
    News(Arc<V2News>),
    Behind,
    End,
}

/// The index of the keyspace at the start of a wait, and the events.
type Begun = (u64, Box<dyn V2Events>);

impl Waits {
    /// Creates the registry for the keyspace that v2 shows.
    pub(crate) fn new(bridging: Arc<Bridging>) -> Self {
        Self { bridging, count: AtomicUsize::new(0), registry: Mutex::default() }
    }

    /// Starts a wait on the current keyspace, and returns the index of the keyspace.
    pub(crate) fn begin(
        self: &Arc<Self>,
        watch: Watch,
        current_state: &Arc<CurrentState>,
    ) -> Result<Result<Begun, Refusal>, ReadError> {
        // Counted before the keyspace is read, so that the thread that applies the next event sees this wait.
        let counted = Counted::new(self);
        // A long history is read from the disk, and the applying thread must not wait for that.
        let reads_disk = self.bridging.layout().is_some() && watch.since.is_some();
        let early = if reads_disk { Some(self.look(&watch, &current_state.load())?) } else { None };
        let mut registry = self.registry.lock();
        let looked = match early {
            Some(Ok(begun)) if begun.1.behind => Ok(begun),
            _ => self.look(&watch, &current_state.load())?,
        };
        let (index, state) = match looked {
            Ok(looked) => looked,
            Err(refusal) => return Ok(Err(refusal)),
        };
        registry.last += 1;
        let number = registry.last;
        let path = watch.path.as_str().to_owned();
        let wait = Arc::new(Wait { watch, number, state: Mutex::new(state), bell: Bell::here() });
        registry.by_path.entry(path).or_default().insert(number, Arc::clone(&wait));
        drop(registry);
        Ok(Ok((index, Box::new(ClientWait { counted, current_state: Arc::clone(current_state), wait }))))
    }

    /// The number of waits.
    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    /// Delivers events that were just applied.
    pub(crate) fn tell(&self, events: &[Arc<Event>]) {
        if self.count() == 0 {
            return;
        }
        let mut ringing = Ringing::default();
        let registry = self.registry.lock();
        for event in events.iter().filter(|event| !event.refresh) {
            registry.tell(event, &mut ringing);
        }
        drop(registry);
        ringing.done();
    }

    /// Whether an event concerns any wait, except those that will find it in the history.
    pub(crate) fn is_awaited(&self, event: &Event) -> bool {
        self.registry
            .lock()
            .concerned(event)
            .any(|wait| concerns(&wait.watch, event) && !wait.state.lock().behind)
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
                (state.next, state.first, state.told) = (index + 1, 0, 0);
            }
            self.read_on(wait, &mut state, new);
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
        match self.bridging.layout() {
            Some(_) => replicated.mvcc.revision().0,
            None => replicated.v2.index(),
        }
    }

    /// Returns the index of the keyspace, and the initial state of a wait that starts now.
    fn look(
        &self,
        watch: &Watch,
        replicated: &ReplicatedState,
    ) -> Result<Result<(u64, State), Refusal>, ReadError> {
        let Some(since) = watch.since else {
            let index = self.index(replicated);
            return Ok(Ok((index, State { next: index + 1, ..State::default() })));
        };
        let mut state = State { next: since, ..State::default() };
        Ok(self.seek(watch, &state, replicated)?.map(|missed| {
            let index = missed.0.index;
            state.absorb(missed, watch.stream);
            (index, state)
        }))
    }

    /// Continues from the history, as far as there is space in the queue.
    fn read_on(&self, wait: &Wait, state: &mut State, replicated: &ReplicatedState) {
        if state.ended {
            return;
        }
        match self.seek(&wait.watch, state, replicated) {
            Ok(Ok(missed)) => state.absorb(missed, wait.watch.stream),
            // The next event was deleted from the history. The response has already begun, so it can only end.
            Ok(Err(_)) => state.ended = true,
            Err(error) => {
                tracing::error!(error = chain(&error), "cannot read the history for a v2 wait");
                state.ended = true;
            }
        }
    }

    fn seek(
        &self,
        watch: &Watch,
        state: &State,
        replicated: &ReplicatedState,
    ) -> Result<Result<(Missed, u32), Refusal>, ReadError> {
        let room = state.room(watch);
        if let Some(news) = self.bridging.news(replicated) {
            return news
                .seek_from(state.next, state.first, state.told, room, &|event| concerns(watch, event));
        }
        // In v2's own keyspace, each event has its own index.
        let since = if state.told > 0 { state.next + 1 } else { state.next };
        Ok(replicated.v2.seek(watch, since, room).map(|missed| {
            let v2store::Missed { events, next, index } = missed;
            (Missed { events, next, told: 0, index }, 0)
        }))
    }

    fn end(&self, wait: &Wait) {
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

impl Registry {
    /// The waits on all paths that an event can concern.
    fn concerned<'a>(&'a self, event: &'a Event) -> impl Iterator<Item = &'a Arc<Wait>> {
        let key = event.node.key.as_str();
        let above = lineage(key).filter_map(|path| self.by_path.get(path));
        // All paths below a directory, and nothing else, lie between `/directory/` and `/directory0`.
        let below = ends_directory(event).then(|| self.by_path.range(format!("{key}/")..format!("{key}0")));
        let below = below.into_iter().flatten().map(|(_, here)| here);
        above.chain(below).flat_map(BTreeMap::values)
    }

    fn tell(&self, event: &Arc<Event>, ringing: &mut Ringing) {
        let mut news = None;
        for wait in self.concerned(event).filter(|wait| concerns(&wait.watch, event)) {
            let news = news.get_or_insert_with(|| news_of(Arc::clone(event)));
            let mut state = wait.state.lock();
            let is_new = state.offer(news, wait.watch.stream, EVENTS_WAITING_MAX);
            let waker = if is_new { state.waker.take() } else { None };
            drop(state);
            if let Some(waker) = waker {
                ringing.wake(waker, wait.bell.as_ref());
            }
        }
    }
}

fn news_of(event: Arc<Event>) -> Arc<V2News> {
    Arc::new(V2News { event, wire: OnceLock::new() })
}

impl Wait {
    fn poll_find(&self, context: &mut Context<'_>) -> Poll<Found> {
        let mut state = self.state.lock();
        Poll::Ready(match state.queue.pop_front() {
            Some(news) => {
                state.bytes -= news.event.value_bytes();
                Found::News(news)
            }
            None if state.ended => Found::End,
            None if state.behind => Found::Behind,
            None => {
                state.waker = Some(context.waker().clone());
                return Poll::Pending;
            }
        })
    }
}

impl State {
    /// How many more events can be queued now.
    fn room(&self, watch: &Watch) -> usize {
        if watch.stream { EVENTS_READ_MAX.saturating_sub(self.queue.len()) } else { 1 }
    }

    /// Queues an event if it is still wanted. Returns whether there is something new.
    fn offer(&mut self, news: &Arc<V2News>, stream: bool, events_max: usize) -> bool {
        if self.ended || self.behind || news.event.index < self.next {
            return false;
        }
        if news.event.index > self.next {
            (self.next, self.first, self.told) = (news.event.index, 0, 0);
        }
        let bytes = self.bytes + news.event.value_bytes();
        let is_full = self.queue.len() >= events_max || bytes > BYTES_WAITING_MAX;
        if is_full && !self.queue.is_empty() {
            self.behind = true;
            return true;
        }
        self.bytes = bytes;
        self.told += 1;
        self.queue.push_back(Arc::clone(news));
        self.ended = !stream;
        true
    }

    /// Queues a part of the history, as far as there is space.
    fn absorb(&mut self, (missed, first): (Missed, u32), stream: bool) {
        self.behind = false;
        for event in missed.events {
            self.offer(&news_of(event), stream, EVENTS_READ_MAX);
        }
        if !self.behind {
            (self.next, self.first, self.told) = (missed.next, first, missed.told);
            self.behind = missed.next <= missed.index;
        }
    }
}

/// Counts a wait for as long as it exists.
struct Counted(Arc<Waits>);

impl Counted {
    fn new(waits: &Arc<Waits>) -> Self {
        waits.count.fetch_add(1, Ordering::SeqCst);
        Self(Arc::clone(waits))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The client's side of a wait.
struct ClientWait {
    counted: Counted,
    current_state: Arc<CurrentState>,
    wait: Arc<Wait>,
}

impl ClientWait {
    /// Continues from the history. Returns whether there is more of it, but nothing to deliver yet.
    fn read_on(&self) -> bool {
        let waits = &self.counted.0;
        if waits.bridging.layout().is_some()
            && let Some(goes_on) = self.read_ahead()
        {
            return goes_on;
        }
        // While this is locked, no events are delivered, so none is missed or delivered twice.
        let _registry = waits.registry.lock();
        let mut state = self.wait.state.lock();
        if state.behind && state.queue.is_empty() {
            waits.read_on(&self.wait, &mut state, &self.current_state.load());
        }
        state.behind && state.queue.is_empty() && !state.ended
    }

    /// Like `read_on`, without a lock for which the applying thread would wait. Returns `None`, and changes nothing, if
    /// this reaches the present, or if another keyspace was installed meanwhile.
    fn read_ahead(&self) -> Option<bool> {
        let position = |state: &State| {
            (state.behind && state.queue.is_empty()).then_some((state.next, state.first, state.told))
        };
        let (next, first, told) = position(&self.wait.state.lock())?;
        let mut ahead = State { next, first, told, behind: true, ..State::default() };
        self.counted.0.read_on(&self.wait, &mut ahead, &self.current_state.load());
        let mut state = self.wait.state.lock();
        if !(ahead.behind || ahead.ended) || state.ended || position(&state) != Some((next, first, told)) {
            return None;
        }
        *state = State { waker: state.waker.take(), ..ahead };
        Some(state.queue.is_empty() && !state.ended)
    }
}

#[async_trait]
impl V2Events for ClientWait {
    async fn next(&mut self) -> Option<Arc<V2News>> {
        loop {
            match poll_fn(|context| self.wait.poll_find(context)).await {
                Found::News(news) => return Some(news),
                Found::End => return None,
                Found::Behind => {
                    if self.read_on() {
                        // There is much history to read: let other tasks of this thread run in between.
                        tokio::task::yield_now().await;
                    }
                }
            }
        }
    }
}

impl Drop for ClientWait {
    fn drop(&mut self) {
        self.counted.0.end(&self.wait);
    }
}

#[cfg(test)]
#[path = "v2_tests.rs"]
mod tests;
