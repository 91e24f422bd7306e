//! Limits the memory that is buffered for clients without a permit: requests of streams, the
//! heads of calls and the beginnings of their bodies, and responses without a reservation.
//!
//! Each connection has an [`MemoryAccount`]. If all of them together exceed the limit, the connection that holds most is
//! closed. Clients reconnect and resume their streams by themselves, and those that hold little are not affected.
//!
//! An account also estimates what else its connection holds. That is limited only by the [`ClientPool`].
//!
//! INVARIANT: open connections hold at most the limit together, plus less than [`STEP_BYTES`] each.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use telemetry::Counter;

use crate::call_order::CallOrder;
use crate::client::ClientIdentity;
use crate::client_pool::ClientPool;
use crate::scheduler::Scheduler;

/// Accounts are recorded in whole steps, so that ordinary traffic rarely takes the lock that all connections share.
const STEP_BYTES: usize = 64 * 1024;

/// What a chunk of a response costs besides its data, mostly its place in the queue of an HTTP/2 connection.
const CHUNK_OVERHEAD_BYTES: usize = 384;

/// An event is not counted if this many of its size fit into the limit.
const UNTRACKED_EVENTS_MIN: usize = 160;
/// This many fit, however large they are, so that a single watch is never closed for them.
const TRACKED_EVENTS_MIN: usize = 6;
/// A watch that waits for its client holds up to three events, each with its encoding.
const EVENT_COPIES: usize = 6;

/// The accounts of all connections.
pub(crate) struct MemoryBacklog {
    ledger: Mutex<AccountTable>,
    /// A copy of the ledger's steps that can be read without its lock.
    steps: AtomicUsize,
    bytes_max: AtomicUsize,
    next_number: AtomicU64,
    closed: Counter,
}

#[derive(Default)]
struct AccountTable {
    steps: usize,
    /// The open accounts with at least one step, by their steps and their number.
    accounts: BTreeMap<(usize, u64), Weak<MemoryAccount>>,
}

/// One connection, and its backlog.
pub struct MemoryAccount {
    pub(crate) scheduler: Arc<Scheduler>,
    /// The client of its requests without a user.
    pub(crate) address: ClientIdentity,
    pub(crate) number: u64,
    pub(crate) calls: CallOrder,
    /// Its key in the pool.
    slot: usize,
    /// By [`ChargeKind`].
    bytes: [AtomicUsize; 5],
    /// When the pool first found that it takes none of its events and responses.
    stalled_since: Mutex<Option<Instant>>,
    /// Its steps in the ledger; only used under the ledger's lock.
    booked: AtomicUsize,
    is_closed: AtomicBool,
    /// The task that serves the connection.
    waker: Mutex<Option<Waker>>,
}

/// Bytes on an account, until this is dropped. The default belongs to no account, and counts nothing.
#[derive(Debug, Default)]
pub struct MemoryCharge {
    pub(crate) account: Option<Arc<MemoryAccount>>,
    pub(crate) bytes: usize,
    kind: ChargeKind,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ChargeKind {
    #[default]
    Backlog,
    /// The state of the connection, and of its calls and watches.
    State,
    /// Unsent events. Most of them are backlog too.
    Events,
    /// What a queue has reserved for responses that are being built.
    Reserved,
    /// The same for those that are being sent.
    Responses,
}

impl MemoryBacklog {
    /// Creates a backlog of at most `bytes_max`, which counts the connections that it closes in `closed`.
    pub(crate) fn new(bytes_max: usize, closed: Counter) -> Self {
        let (steps, next_number) = (AtomicUsize::default(), AtomicU64::default());
        Self { ledger: Mutex::default(), steps, bytes_max: bytes_max.into(), next_number, closed }
    }

    /// What the open connections hold, in whole steps.
    pub(crate) fn used_bytes(&self) -> usize {
        self.steps.load(Ordering::Relaxed) * STEP_BYTES
    }

    pub(crate) fn bytes_max(&self) -> usize {
        self.bytes_max.load(Ordering::Relaxed)
    }

    pub(crate) fn set_bytes_max(&self, bytes: usize) {
        self.bytes_max.store(bytes, Ordering::Relaxed);
    }

    /// Records the current size of an account, and closes the largest ones until the others fit.
    fn update_account(&self, account: &Arc<MemoryAccount>) {
        let mut ledger = self.ledger.lock();
        let steps = account.bytes_of(ChargeKind::Backlog) / STEP_BYTES;
        let before = account.booked.swap(steps, Ordering::Relaxed);
        if ledger.accounts.remove(&(before, account.number)).is_some() {
            ledger.steps -= before;
        }
        if steps > 0 && !account.is_closed() {
            ledger.accounts.insert((steps, account.number), Arc::downgrade(account));
            ledger.steps += steps;
        }
        let mut closed = Vec::new();
        while ledger.steps > self.bytes_max() / STEP_BYTES
            && let Some(((steps, _), largest)) = ledger.accounts.pop_last()
        {
            ledger.steps -= steps;
            self.closed.increment(1);
            // Marked under the lock, so that it is not recorded again.
            closed.extend(
                largest.upgrade().inspect(|largest| largest.is_closed.store(true, Ordering::Relaxed)),
            );
        }
        self.steps.store(ledger.steps, Ordering::Relaxed);
        drop(ledger);
        for account in closed {
            account.close();
        }
    }
}

impl MemoryAccount {
    pub(crate) fn new(scheduler: Arc<Scheduler>, address: ClientIdentity) -> Arc<Self> {
        Arc::new_cyclic(|account| {
            let slot = scheduler.clients.accounts.lock().insert(Weak::clone(account));
            Self {
                slot,
                number: scheduler.backlog.next_number.fetch_add(1, Ordering::Relaxed),
                scheduler,
                address,
                calls: CallOrder::default(),
                bytes: Default::default(),
                stalled_since: Mutex::default(),
                booked: AtomicUsize::default(),
                is_closed: AtomicBool::default(),
                waker: Mutex::default(),
            }
        })
    }

    /// An empty charge.
    pub fn new_charge(self: &Arc<Self>) -> MemoryCharge {
        self.charge(ChargeKind::Backlog, 0)
    }

    /// A charge for an estimate of its state, which is no backlog.
    pub fn hold(self: &Arc<Self>, bytes: usize) -> MemoryCharge {
        self.charge(ChargeKind::State, bytes)
    }

    pub(crate) fn charge(self: &Arc<Self>, kind: ChargeKind, bytes: usize) -> MemoryCharge {
        let mut charge = MemoryCharge { account: Some(Arc::clone(self)), bytes: 0, kind };
        charge.resize(bytes);
        charge
    }

    pub(crate) fn bytes_of(&self, kind: ChargeKind) -> usize {
        self.bytes[kind as usize].load(Ordering::Relaxed)
    }

    /// An estimate of all that it holds outside the queues for responses.
    pub fn total_bytes(&self) -> usize {
        self.bytes_of(ChargeKind::State)
            + self.bytes_of(ChargeKind::Backlog).max(self.bytes_of(ChargeKind::Events))
    }

    /// What it holds in the queues for responses.
    pub(crate) fn response_bytes(&self) -> usize {
        self.bytes_of(ChargeKind::Reserved) + self.bytes_of(ChargeKind::Responses)
    }

    /// The pool of all connections.
    pub fn pool(&self) -> &ClientPool {
        &self.scheduler.clients
    }

    /// Whether it may begin something that stays, such as a watch.
    pub fn has_room(&self) -> bool {
        self.pool().has_room_for(self)
    }

    /// Notes that its client has taken data.
    pub fn record_progress(&self) {
        *self.stalled_since.lock() = None;
    }

    fn has_unsent_data(&self) -> bool {
        self.bytes_of(ChargeKind::Events) + self.bytes_of(ChargeKind::Responses) > 0
    }

    /// A charge for data that now waits for its client.
    pub(crate) fn charge_unsent(self: &Arc<Self>, kind: ChargeKind, bytes: usize) -> MemoryCharge {
        if !self.has_unsent_data() {
            self.record_progress();
        }
        self.charge(kind, bytes)
    }

    pub(crate) fn stalled_for(&self, now: Instant) -> Duration {
        if self.has_unsent_data() {
            now - *self.stalled_since.lock().get_or_insert(now)
        } else {
            Duration::ZERO
        }
    }

    /// Ready when the connection must be closed, because others need the memory that it holds. Only for one task.
    pub async fn wait_closed(&self) {
        poll_fn(|cx| {
            let mut waker = self.waker.lock();
            if self.is_closed() {
                return Poll::Ready(());
            }
            if !waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
                *waker = Some(cx.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }

    /// See [`MemoryCharge::is_closed`].
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        let task = self.waker.lock().take();
        task.into_iter().for_each(Waker::wake);
    }
}

impl Drop for MemoryAccount {
    fn drop(&mut self) {
        self.pool().accounts.lock().remove(self.slot);
    }
}

impl std::fmt::Debug for MemoryAccount {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Account").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl MemoryCharge {
    /// Sets the size. This may close its own connection, or others.
    ///
    /// A charge counts for at most half of the limit. Otherwise a watch could never get past a revision with more
    /// events than that, however often it was resumed.
    pub fn resize(&mut self, bytes: usize) {
        let Some(account) = self.account.as_ref().filter(|_| bytes != self.bytes) else { return };
        let is_backlog = self.kind == ChargeKind::Backlog;
        let bytes = if is_backlog { bytes.min(account.scheduler.backlog.bytes_max() / 2) } else { bytes };
        let growth = bytes.saturating_sub(self.bytes);
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        let before = account.bytes[self.kind as usize].fetch_add(change, Ordering::Relaxed);
        // The queues limit the responses, so those need no measurement.
        if growth > 0 && !matches!(self.kind, ChargeKind::Reserved | ChargeKind::Responses) {
            account.pool().record_allocation(growth);
        }
        if is_backlog && before / STEP_BYTES != before.wrapping_add(change) / STEP_BYTES {
            account.scheduler.backlog.update_account(account);
        }
    }

    /// A further charge on the same account.
    #[must_use]
    pub fn new_on_same_account(&self, bytes: usize) -> Self {
        let mut another = Self { account: self.account.clone(), bytes: 0, kind: self.kind };
        another.resize(bytes);
        another
    }

    /// Like [`Self::track_chunk`] for an encoded event of a watch, if it is large.
    pub fn track_event(&self, event: Bytes) -> Bytes {
        let limit = self.account.as_ref().map_or(usize::MAX, |account| account.scheduler.backlog.bytes_max());
        if event.len() <= limit / UNTRACKED_EVENTS_MIN {
            return event;
        }
        let bytes = (EVENT_COPIES * event.len()).min(limit / TRACKED_EVENTS_MIN);
        Bytes::from_owner(ChargedChunk { _charge: self.new_on_same_account(bytes), chunk: event })
    }

    /// Counts `chunk` on the same account until its last reference is dropped.
    pub fn track_chunk(&self, chunk: Bytes) -> Bytes {
        Bytes::from_owner(ChargedChunk {
            _charge: self.new_on_same_account(chunk.len() + CHUNK_OVERHEAD_BYTES),
            chunk,
        })
    }

    /// Whether its connection holds half of the limit, so that it should refuse what it still can.
    pub fn holds_half_of_limit(&self) -> bool {
        let is_excessive = |account: &Arc<MemoryAccount>| {
            account.bytes_of(ChargeKind::Backlog) > account.scheduler.backlog.bytes_max() / 2
        };
        self.account.as_ref().is_some_and(is_excessive)
    }

    /// Closes its connection.
    pub fn close_connection(&self) {
        if let Some(account) = &self.account {
            account.close();
        }
    }

    /// Whether the connection is about to be closed. Its memory is no longer limited then, so it must not take more.
    pub fn is_closed(&self) -> bool {
        self.account.as_ref().is_some_and(|account| account.is_closed())
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// A connection takes a chunk long before the client has received it, so the chunk carries its charge.
pub(crate) struct ChargedChunk<C> {
    pub(crate) chunk: Bytes,
    pub(crate) _charge: C,
}

impl<C> AsRef<[u8]> for ChargedChunk<C> {
    fn as_ref(&self) -> &[u8] {
        &self.chunk
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scheduler_with_limit(steps_max: usize) -> Arc<Scheduler> {
        let config = crate::Config { backlog_bytes: steps_max * STEP_BYTES, ..crate::Config::default() };
        Scheduler::new(config, &telemetry::Registry::new())
    }

    #[test]
    fn exceeding_limit_closes_largest_account() {
        let scheduler = scheduler_with_limit(10);
        let mut charges = [3, 5, 2].map(|steps| {
            scheduler.open_memory_account(None).new_charge().new_on_same_account(steps * STEP_BYTES)
        });
        assert_eq!(charges.each_ref().map(MemoryCharge::is_closed), [false; 3]);
        charges[2].resize(3 * STEP_BYTES);
        let late = charges[1].new_on_same_account(5 * STEP_BYTES);
        assert_eq!(charges.each_ref().map(MemoryCharge::is_closed), [false, true, false]);
        drop((charges, late));
        let ledger = scheduler.backlog.ledger.lock();
        assert_eq!((ledger.steps, ledger.accounts.len()), (0, 0));
    }

    #[test]
    fn chunk_is_charged_until_last_slice_drops() {
        let scheduler = scheduler_with_limit(10);
        let part = scheduler
            .open_memory_account(None)
            .new_charge()
            .track_chunk(vec![0; 2 * STEP_BYTES].into())
            .slice(..1);
        assert_eq!(scheduler.backlog.ledger.lock().steps, 2);
        drop(part);
        assert_eq!(scheduler.backlog.ledger.lock().steps, 0);
    }

    #[test]
    fn account_survives_one_oversized_response_but_not_three() {
        let first = scheduler_with_limit(10)
            .open_memory_account(None)
            .new_charge()
            .new_on_same_account(100 * STEP_BYTES);
        assert!(!first.is_closed());
        let _more =
            [first.new_on_same_account(100 * STEP_BYTES), first.new_on_same_account(100 * STEP_BYTES)];
        assert!(first.is_closed());
    }
}
