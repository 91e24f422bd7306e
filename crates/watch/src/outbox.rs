//! The queue of replies for the reader of one stream.
//!
//! The hub adds replies and never waits; the reader takes all of them at once. Each outbox has a limit. While all together
//! hold much, it is lower, and includes what the reader has taken and not sent yet.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use parking_lot::Mutex;
use stdx::LocalWaker;
use types::{Revision, SharedEvent, WatchId};

use crate::{Backpressure, Limits, StallTimer, StoredEvents};

/// The size of a reply without its events.
const REPLY_BYTES: usize = size_of::<Reply>();

/// A stream that holds less always gets more. It is not added to the total, which all threads share.
const FAIR_SHARE_BYTES: usize = 256 << 10;

/// The bytes of events that all streams hold.
pub(crate) type SharedByteCounter = Arc<OutboxTotal>;

#[derive(Default)]
pub(crate) struct OutboxTotal {
    bytes: AtomicUsize,
    limit: memory::MemoryLimit,
}

impl OutboxTotal {
    pub(crate) fn new(limit: memory::MemoryLimit) -> Self {
        Self { bytes: AtomicUsize::new(0), limit }
    }
}

/// A reply on a stream.
#[derive(Clone, Debug)]
pub struct Reply {
    /// The watch; [`WatchId::NONE`] if the reply concerns all watches or none.
    pub id: WatchId,
    /// The revision for the response header.
    pub revision: Revision,
    /// The content.
    pub body: Body,
}

/// The content of a reply.
#[derive(Clone, Debug)]
pub enum Body {
    /// The watch was created.
    Created,
    /// The watch could not be created, for this reason.
    Refused(&'static str),
    /// The watch was canceled.
    Canceled {
        /// Set if required events were compacted: the lowest revision from which a watch can start.
        compacted: Option<Revision>,
    },
    /// Events, in order of revisions.
    Events {
        /// Never empty, unless [`crate::Hub::with_revision_bytes_max`] allows it.
        events: Arc<[Arc<SharedEvent>]>,
        /// Whether the response may be split into fragments.
        fragment: bool,
    },
    /// All events up to the revision have been sent.
    Progress,
}

/// Why a stream is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// There was no leader for some time, and the stream requires one.
    NoLeader,
    /// The member is shutting down.
    Stopped,
    /// The data of the member differs from the rest of the cluster.
    Corrupt,
    /// The client sends requests but does not read the replies.
    Overrun,
}

/// The result of reading an outbox.
#[derive(Debug, PartialEq, Eq)]
pub enum TakeResult {
    /// Replies were taken. There may be none if the hub waits for free space.
    Replies {
        /// The hub waits for free space in the outbox, and [`crate::Hub::unblock`] must be called.
        room: bool,
    },
    /// The stream is closed; no more replies follow.
    Ended(CloseReason),
}

/// A reply with events that is not in the outbox yet, and its watch.
pub(crate) struct PendingReply {
    pub(crate) slot: u32,
    pub(crate) reply: Reply,
    /// The size of its events.
    pub(crate) bytes: usize,
    /// Its part of them, if other streams have the same events.
    pub(crate) own_bytes: usize,
    /// Its events, if the reply does not have them.
    pub(crate) stored: Option<Box<StoredEvents>>,
}

/// The outbox; see the module documentation.
#[derive(Default)]
pub struct Outbox {
    state: Mutex<State>,
    /// Wakes all readers on the reader's thread together.
    local_waker: Option<Arc<LocalWaker>>,
}

#[derive(Default)]
struct State {
    replies: VecDeque<Reply>,
    // For the replies without their events, also those that the reader has taken.
    stored: VecDeque<StoredEvents>,
    // The revision of those that the reader is sending.
    stored_revision: Option<Revision>,
    is_reading_history: bool,
    stall_timer: StallTimer,
    backpressure: Backpressure,
    // Replies with events, and their size.
    events: usize,
    bytes: usize,
    // The number of events in these replies.
    pending: usize,
    memory: MemoryUsage,
    has_blocked: bool,
    ends_when_empty: bool,
    end: Option<CloseReason>,
    waker: Option<Waker>,
}

/// The memory that a stream holds: its part of the events in the outbox, and of those that the reader took last.
#[derive(Default)]
struct MemoryUsage {
    waiting: usize,
    taken: usize,
    /// What it has added to the total.
    counted: Option<(SharedByteCounter, usize)>,
}

impl MemoryUsage {
    fn exceeds_fair_share(&self, total: &SharedByteCounter) -> bool {
        self.waiting + self.taken >= FAIR_SHARE_BYTES
            && total.bytes.load(Ordering::Relaxed) >= total.limit.plan().watch_outboxes
    }

    fn add(&mut self, bytes: usize, total: &SharedByteCounter) {
        self.waiting += bytes;
        if self.waiting + self.taken >= FAIR_SHARE_BYTES {
            self.counted.get_or_insert_with(|| (Arc::clone(total), 0));
            self.update_total();
        }
    }

    /// The reader has sent what it took before, and takes what is waiting.
    fn mark_taken_by_reader(&mut self) {
        self.taken = std::mem::take(&mut self.waiting);
        self.update_total();
    }

    fn update_total(&mut self) {
        let Some((total, counted)) = &mut self.counted else { return };
        let bytes = Some(self.waiting + self.taken).filter(|bytes| *bytes >= FAIR_SHARE_BYTES).unwrap_or(0);
        total.bytes.fetch_add(bytes.wrapping_sub(std::mem::replace(counted, bytes)), Ordering::Relaxed);
        if bytes == 0 {
            self.counted = None;
        }
    }
}

impl Drop for MemoryUsage {
    fn drop(&mut self) {
        (self.waiting, self.taken) = (0, 0);
        self.update_total();
    }
}

impl Outbox {
    /// Creates an outbox for a reader on the current thread. If the thread has a [`LocalWaker`], the reader must stay on it.
    pub fn for_current_thread() -> Self {
        Self { local_waker: LocalWaker::current(), ..Self::default() }
    }

    /// Wakes the reader together with others on its thread.
    pub(crate) fn local_waker(&self) -> Option<&Arc<LocalWaker>> {
        self.local_waker.as_ref()
    }

    /// Moves all waiting replies into `into`, which must be empty.
    pub fn poll_take(&self, context: &mut Context<'_>, into: &mut VecDeque<Reply>) -> Poll<TakeResult> {
        let mut state = self.state.lock();
        if let Some(end) = state.end {
            return Poll::Ready(TakeResult::Ended(end));
        }
        state.memory.mark_taken_by_reader();
        state.stall_timer.reset();
        state.stored_revision = None;
        if state.replies.is_empty() && !state.has_blocked {
            if state.ends_when_empty {
                return Poll::Ready(TakeResult::Ended(*state.end.insert(CloseReason::Stopped)));
            }
            // An existing waker usually wakes the same task; `clone_from` is cheap then.
            match &mut state.waker {
                Some(waker) => waker.clone_from(context.waker()),
                none => *none = Some(context.waker().clone()),
            }
            return Poll::Pending;
        }
        std::mem::swap(&mut state.replies, into);
        (state.events, state.bytes, state.pending) = (0, 0, 0);
        Poll::Ready(TakeResult::Replies { room: std::mem::take(&mut state.has_blocked) })
    }

    /// The events of `reply`, if they are still in the history. Must be called for each reply, in their order.
    ///
    /// # Panics
    /// If they were taken before.
    pub fn take_stored_events(&self, reply: &Reply) -> Option<StoredEvents> {
        let lacks_events = matches!(&reply.body, Body::Events { events, .. } if events.is_empty());
        lacks_events.then(|| {
            let mut state = self.state.lock();
            state.stored_revision = Some(reply.revision);
            state.stored.pop_front().expect("they were queued with the reply")
        })
    }

    /// Tells whether the reader waits for the next piece of its stored events. That time is no stall of its client.
    pub fn set_reading_history(&self, is_reading: bool) {
        let mut state = self.state.lock();
        state.is_reading_history = is_reading;
        state.stall_timer.reset();
    }

    /// Tells whether the reader waits for its client to take events.
    pub fn set_waiting_for_client(&self, is_waiting: bool, now: Instant) {
        self.state.lock().backpressure.set_waiting(is_waiting, now);
    }

    pub(crate) fn is_client_slow(&self, now: Instant) -> bool {
        self.state.lock().backpressure.is_client_slow(now)
    }

    pub(crate) fn reset_stall_timer(&self) {
        self.state.lock().stall_timer.reset();
    }

    /// The oldest revision of the stored events and of the `blocked` watches, unless the client has stalled.
    pub(crate) fn oldest_needed_revision(&self, blocked: Option<Revision>, now: Instant) -> Option<Revision> {
        let mut state = self.state.lock();
        let stored = state.stored.iter().map(|stored| stored.revision).chain(state.stored_revision);
        let needed = stored.chain(blocked).min()?;
        (state.is_reading_history || !state.stall_timer.has_expired(now)).then_some(needed)
    }

    /// The number of waiting events and their size in bytes.
    pub(crate) fn pending_event_totals(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.pending, state.bytes)
    }

    /// Adds a reply without events.
    pub(crate) fn push_control(&self, reply: Reply, limits: &Limits) {
        let mut state = self.state.lock();
        if state.end.is_some() {
            return;
        }
        if state.replies.len() - state.events >= limits.controls_max {
            return Self::close(state, CloseReason::Overrun);
        }
        state.replies.push_back(reply);
        Self::wake(state);
    }

    /// Adds replies with events while there is space. The rest stays in `pending` and must wait. The caller must wake
    /// the returned waker.
    #[must_use]
    pub(crate) fn try_push_events(
        &self,
        pending: &mut Vec<PendingReply>,
        limits: &Limits,
        total: &SharedByteCounter,
    ) -> Option<Waker> {
        let mut state = self.state.lock();
        if state.end.is_some() {
            pending.clear();
            return None;
        }
        let mut accepted = 0;
        for PendingReply { reply, bytes, own_bytes, stored, .. } in pending.iter_mut() {
            if state.events >= limits.replies_max
                || state.bytes >= limits.bytes_max
                || state.memory.exceeds_fair_share(total)
            {
                state.has_blocked = true;
                break;
            }
            state.events += 1;
            state.bytes += REPLY_BYTES + *bytes;
            state.stored.extend(stored.take().map(|stored| *stored));
            state.memory.add(*own_bytes, total);
            if let Body::Events { events, .. } = &reply.body {
                state.pending += events.len();
            }
            accepted += 1;
        }
        // Moved instead of cloned: the reader threads contend on the reference counts of the events.
        state.replies.extend(pending.drain(..accepted).map(|pending| pending.reply));
        if accepted > 0 { state.waker.take() } else { None }
    }

    /// Wakes the reader even if there are no replies.
    pub(crate) fn wake_reader(&self) {
        Self::wake(self.state.lock());
    }

    /// Closes the stream as stopped, once its reader has taken all replies.
    pub(crate) fn end_when_empty(&self) {
        let mut state = self.state.lock();
        state.ends_when_empty = true;
        Self::wake(state);
    }

    /// Closes the stream and drops waiting replies.
    pub fn end(&self, end: CloseReason) {
        let state = self.state.lock();
        if state.end.is_none() {
            Self::close(state, end);
        }
    }

    fn close(mut state: parking_lot::MutexGuard<'_, State>, end: CloseReason) {
        state.end = Some(end);
        state.replies = VecDeque::new();
        state.memory = MemoryUsage::default();
        (state.pending, state.bytes) = (0, 0);
        Self::wake(state);
    }

    fn wake(mut state: parking_lot::MutexGuard<'_, State>) {
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Offers replies of `bytes` until one is refused, and returns how many fitted.
    fn fill_until_rejected(outbox: &Outbox, bytes: usize, total: &SharedByteCounter) -> usize {
        let reply = Reply { id: WatchId(1), revision: Revision(1), body: Body::Progress };
        let mut pending = (0..100)
            .map(|_| PendingReply { slot: 0, reply: reply.clone(), bytes, own_bytes: bytes, stored: None })
            .collect();
        drop(outbox.try_push_events(&mut pending, &Limits::default(), total));
        100 - pending.len()
    }

    fn poll_outbox_once(outbox: &Outbox) -> Poll<TakeResult> {
        outbox.poll_take(&mut Context::from_waker(Waker::noop()), &mut VecDeque::new())
    }

    #[test]
    fn stalled_streams_are_limited_once_total_memory_is_exceeded() {
        let total = SharedByteCounter::default();
        let stalled: Vec<Outbox> = (0..100).map(|_| Outbox::default()).collect();
        let accepted: Vec<usize> =
            stalled.iter().map(|outbox| fill_until_rejected(outbox, MIB, &total)).collect();
        assert_eq!(accepted, [[4; 16].as_slice(), &[1; 84]].concat());
        assert_eq!(fill_until_rejected(&Outbox::default(), 1000, &total), 100, "small events go on");

        // What a reader has taken counts until it comes back. Then the hub learns of the free space, also without a reply.
        assert_eq!(poll_outbox_once(&stalled[99]), Poll::Ready(TakeResult::Replies { room: true }));
        assert_eq!(fill_until_rejected(&stalled[99], MIB, &total), 0);
        assert_eq!(poll_outbox_once(&stalled[99]), Poll::Ready(TakeResult::Replies { room: true }));
        assert_eq!(poll_outbox_once(&stalled[99]), Poll::Pending);
        assert_eq!(fill_until_rejected(&stalled[99], MIB, &total), 1);
        drop(stalled);
        assert_eq!(total.bytes.load(Ordering::Relaxed), 0);
    }
}
