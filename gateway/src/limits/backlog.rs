//! Limits the memory that waits for clients, and that cannot be refused any more: requests of streams, responses that
//! are not received yet, and the heads of running calls.
//!
//! Each connection has an [`Account`]. If all of them together exceed the limit, the connection that holds most is
//! closed. Clients reconnect and resume their streams by themselves, and those that hold little are not affected.
//!
//! INVARIANT: open connections hold at most the limit together, plus less than [`STEP_BYTES`] each.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Poll, Wake, Waker};

use bytes::Bytes;
use parking_lot::Mutex;
use telemetry::Counter;

/// Accounts are booked in whole steps, so that ordinary traffic rarely takes the lock that all connections share.
const STEP_BYTES: usize = 64 * 1024;

/// What a piece of a response costs besides its data, mostly its place in the queue of an HTTP/2 connection.
const PIECE_OVERHEAD_BYTES: usize = 384;

/// A stream reuses smaller buffers. Larger ones are released with their data, because idle buffers are not counted.
pub(crate) const REUSED_BYTES_MAX: usize = 4 * 1024;

/// The accounts of all connections.
pub(crate) struct Backlog {
    ledger: Mutex<Ledger>,
    bytes_max: usize,
    next_number: AtomicU64,
    closed: Counter,
}

#[derive(Default)]
struct Ledger {
    steps: usize,
    /// The open accounts with at least one step, by their steps and their number.
    accounts: BTreeMap<(usize, u64), Weak<Account>>,
}

/// The memory that one connection holds. Waking it closes the connection.
pub(crate) struct Account {
    backlog: Arc<Backlog>,
    number: u64,
    bytes: AtomicUsize,
    /// Its steps in the ledger; only used under the ledger's lock.
    booked: AtomicUsize,
    is_closed: AtomicBool,
    /// The task that serves the connection.
    waker: Mutex<Option<Waker>>,
}

/// Bytes on an account, until this is dropped. The default belongs to no account, and counts nothing.
#[derive(Debug, Default)]
pub(crate) struct Charge {
    account: Option<Arc<Account>>,
    bytes: usize,
}

impl Backlog {
    /// Creates a backlog of at most `bytes_max`, which counts the connections that it closes in `closed`.
    pub(crate) fn new(bytes_max: usize, closed: Counter) -> Arc<Self> {
        Arc::new(Self { ledger: Mutex::default(), bytes_max, next_number: AtomicU64::default(), closed })
    }

    /// The account of a new connection.
    pub(crate) fn open(self: &Arc<Self>) -> Arc<Account> {
        Arc::new(Account {
            backlog: Arc::clone(self),
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            bytes: AtomicUsize::default(),
            booked: AtomicUsize::default(),
            is_closed: AtomicBool::default(),
            waker: Mutex::default(),
        })
    }

    /// Records the current size of an account, and closes the largest ones until the others fit.
    fn book(&self, account: &Arc<Account>) {
        let mut ledger = self.ledger.lock();
        let steps = account.bytes.load(Ordering::Relaxed) / STEP_BYTES;
        let before = account.booked.swap(steps, Ordering::Relaxed);
        if ledger.accounts.remove(&(before, account.number)).is_some() {
            ledger.steps -= before;
        }
        if steps > 0 && !account.is_closed() {
            ledger.accounts.insert((steps, account.number), Arc::downgrade(account));
            ledger.steps += steps;
        }
        let mut tasks = Vec::new();
        while ledger.steps > self.bytes_max / STEP_BYTES
            && let Some(((steps, _), largest)) = ledger.accounts.pop_last()
        {
            ledger.steps -= steps;
            self.closed.increment(1);
            tasks.extend(largest.upgrade().and_then(|largest| largest.close()));
        }
        drop(ledger);
        tasks.into_iter().for_each(Waker::wake);
    }
}

impl Account {
    /// An empty charge.
    pub(crate) fn charge(self: &Arc<Self>) -> Charge {
        Charge { account: Some(Arc::clone(self)), bytes: 0 }
    }

    /// Ready when the connection must be closed, because others need the memory that it holds. Only for one task.
    pub(crate) async fn closed(&self) {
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

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Returns the task that must be woken.
    fn close(&self) -> Option<Waker> {
        self.is_closed.store(true, Ordering::Relaxed);
        self.waker.lock().take()
    }
}

impl Wake for Account {
    fn wake(self: Arc<Self>) {
        self.close().into_iter().for_each(Waker::wake);
    }
}

impl std::fmt::Debug for Account {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Account").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl Charge {
    /// Sets the size. This may close its own connection, or others.
    ///
    /// A charge counts for at most half of the limit. Otherwise a watch could never get past a revision with more
    /// events than that, however often it was resumed.
    pub(crate) fn set(&mut self, bytes: usize) {
        let Some(account) = self.account.as_ref().filter(|_| bytes != self.bytes) else { return };
        let bytes = bytes.min(account.backlog.bytes_max / 2);
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        let before = account.bytes.fetch_add(change, Ordering::Relaxed);
        if before / STEP_BYTES != before.wrapping_add(change) / STEP_BYTES {
            account.backlog.book(account);
        }
    }

    /// A further charge on the same account.
    pub(crate) fn another(&self, bytes: usize) -> Self {
        let mut another = Self { account: self.account.clone(), bytes: 0 };
        another.set(bytes);
        another
    }

    /// Counts `piece` on the same account until its last reference is dropped.
    pub(crate) fn counted(&self, piece: Bytes) -> Bytes {
        let charge = self.another(piece.len() + PIECE_OVERHEAD_BYTES);
        holding(piece, charge)
    }

    /// Whether the connection is about to be closed. Its memory is no longer limited then, so it must not take more.
    pub(crate) fn is_closed(&self) -> bool {
        self.account.as_ref().is_some_and(|account| account.is_closed())
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Keeps `guard` until the last reference to `bytes` is dropped. A connection takes a response long before the client has
/// received it, and then holds it outside of this crate.
pub(crate) fn holding(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    struct Held<G> {
        bytes: Bytes,
        _guard: G,
    }

    impl<G> AsRef<[u8]> for Held<G> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }

    Bytes::from_owner(Held { bytes, _guard: guard })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backlog(steps_max: usize) -> Arc<Backlog> {
        Backlog::new(steps_max * STEP_BYTES, telemetry::Registry::new().counter("closed", "", &[]))
    }

    #[test]
    fn the_largest_is_closed_whoever_exceeds_the_limit() {
        let backlog = backlog(10);
        let mut charges = [3, 5, 2].map(|steps| backlog.open().charge().another(steps * STEP_BYTES));
        assert_eq!(charges.each_ref().map(Charge::is_closed), [false; 3]);
        charges[2].set(3 * STEP_BYTES);
        let late = charges[1].another(5 * STEP_BYTES);
        assert_eq!(charges.each_ref().map(Charge::is_closed), [false, true, false]);
        drop((charges, late));
        let ledger = backlog.ledger.lock();
        assert_eq!((ledger.steps, ledger.accounts.len()), (0, 0));
    }

    #[test]
    fn a_piece_counts_until_its_last_part_is_gone() {
        let backlog = backlog(10);
        let part = backlog.open().charge().counted(vec![0; 2 * STEP_BYTES].into()).slice(..1);
        assert_eq!(backlog.ledger.lock().steps, 2);
        drop(part);
        assert_eq!(backlog.ledger.lock().steps, 0);
    }

    #[test]
    fn one_response_above_the_limit_gets_through_but_not_many() {
        let first = backlog(10).open().charge().another(100 * STEP_BYTES);
        assert!(!first.is_closed());
        let _more = [first.another(100 * STEP_BYTES), first.another(100 * STEP_BYTES)];
        assert!(first.is_closed());
    }
}
