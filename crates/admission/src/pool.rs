//! A fair queue for tasks: permits, waiting, and a monitor that runs while requests wait.
//!
//! The monitor ends transfers that have stalled, and logs the client that holds most.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use slab::Slab;
use telemetry::{Counter, Histogram};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::backlog::{ChargeKind, MemoryCharge};
use crate::client::Flow;
use crate::fair_queue::FairQueue;

/// How often the monitor runs, unless the stall timeout is shorter.
const MONITOR_INTERVAL: Duration = Duration::from_secs(1);
const MONITOR_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// Shorter waits are not logged.
const LOGGED_WAIT_MIN: Duration = Duration::from_secs(1);
/// The minimum time between two log lines about one queue.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The request's share of a queue is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueFull;

pub(crate) struct PermitPool {
    name: &'static str,
    stall_timeout: Duration,
    waits: Histogram,
    refusals: Counter,
    state: Mutex<PoolState>,
    transfers: Mutex<Slab<Arc<TransferProgress>>>,
}

struct PoolState {
    queue: FairQueue<oneshot::Sender<()>>,
    /// Since when each waiter waits, by its number.
    waiters: BTreeMap<u64, Instant>,
    is_monitored: bool,
    /// Refusals since the last log line.
    refused: u64,
    logged: Option<Instant>,
}

/// The state of a queue, for metrics.
pub(crate) struct QueueStats {
    pub(crate) capacity: usize,
    pub(crate) used: usize,
    pub(crate) length: usize,
    pub(crate) oldest: Duration,
}

/// A holder that waits for its client.
struct TransferProgress {
    last: Mutex<Instant>,
    on_stall: Box<dyn Fn() + Send + Sync>,
}

/// A part of a queue's capacity, until this is dropped.
pub struct Permit {
    pool: Arc<PermitPool>,
    flow: Flow,
    amount: usize,
    /// Its number while it may still be waiting.
    waiter: Option<u64>,
    /// Its key in [`PermitPool::transfers`].
    record_progress: Option<(usize, Arc<TransferProgress>)>,
    /// Counts the amount for its connection, if it is the memory of a response.
    pub(crate) charge: MemoryCharge,
}

impl PoolState {
    fn serve_waiters(&mut self) {
        while let Some((number, granted)) = self.queue.pop() {
            self.waiters.remove(&number);
            // A waiter that is just leaving returns the amount when its permit is dropped.
            let _ = granted.send(());
        }
    }

    fn stats(&self) -> QueueStats {
        let oldest = self.waiters.first_key_value().map_or(Duration::ZERO, |(_, since)| since.elapsed());
        QueueStats {
            capacity: self.queue.capacity(),
            used: self.queue.used_capacity(),
            length: self.waiters.len(),
            oldest,
        }
    }
}

impl PermitPool {
    pub(crate) fn new(
        name: &'static str,
        queue: FairQueue<oneshot::Sender<()>>,
        stall_timeout: Duration,
        waits: Histogram,
        refusals: Counter,
    ) -> Arc<Self> {
        let state =
            PoolState { queue, waiters: BTreeMap::new(), is_monitored: false, refused: 0, logged: None };
        Arc::new(Self {
            name,
            stall_timeout,
            waits,
            refusals,
            state: Mutex::new(state),
            transfers: Mutex::default(),
        })
    }

    pub(crate) fn stats(&self) -> QueueStats {
        self.state.lock().stats()
    }

    /// Sets the capacity to what `next` returns for the current one, and for whether requests wait.
    pub(crate) fn update_capacity(&self, next: impl FnOnce(usize, bool) -> usize) {
        let mut state = self.state.lock();
        let capacity = next(state.queue.capacity(), !state.waiters.is_empty());
        state.queue.set_capacity(capacity);
        state.serve_waiters();
    }

    /// Sets the memory that waiters may hold. Those that already wait stay.
    pub(crate) fn set_queued_max(&self, bytes: usize) {
        self.state.lock().queue.set_queued_max(bytes);
    }

    /// A permit, if that needs no waiting.
    pub(crate) fn try_acquire(self: &Arc<Self>, flow: Flow, amount: usize) -> Option<Permit> {
        let is_taken = self.state.lock().queue.try_acquire(&flow, amount);
        is_taken.then(|| self.new_permit(flow, amount, None))
    }

    fn new_permit(self: &Arc<Self>, flow: Flow, amount: usize, waiter: Option<u64>) -> Permit {
        Permit {
            pool: Arc::clone(self),
            flow,
            amount,
            waiter,
            record_progress: None,
            charge: MemoryCharge::default(),
        }
    }

    /// Waits for a permit, while the request holds `queued` bytes. Dropping the future leaves the queue.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        flow: Flow,
        amount: usize,
        queued: usize,
    ) -> Result<Permit, QueueFull> {
        let (granted, grant) = oneshot::channel();
        let waiter = self.enqueue(&flow, amount, queued, granted)?;
        let mut permit = self.new_permit(flow, amount, Some(waiter));
        let since = Instant::now();
        grant.await.expect("a waiter is removed without a grant only by its own permit");
        permit.waiter = None;
        self.waits.record(since.elapsed());
        Ok(permit)
    }

    fn enqueue(
        self: &Arc<Self>,
        flow: &Flow,
        amount: usize,
        queued: usize,
        granted: oneshot::Sender<()>,
    ) -> Result<u64, QueueFull> {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.is_monitored, true) {
            tokio::spawn(Arc::clone(self).monitor_stalls());
        }
        let Some(waiter) = state.queue.push(flow, amount, queued, granted) else {
            state.refused += 1;
            self.refusals.increment(1);
            return Err(QueueFull);
        };
        state.waiters.insert(waiter, Instant::now());
        state.serve_waiters();
        Ok(waiter)
    }

    async fn monitor_stalls(self: Arc<Self>) {
        loop {
            tokio::time::sleep((self.stall_timeout / 2).clamp(MONITOR_INTERVAL_MIN, MONITOR_INTERVAL)).await;
            {
                let mut state = self.state.lock();
                self.log_long_waits(&mut state);
                if state.waiters.is_empty() {
                    state.is_monitored = false;
                    return;
                }
            }
            self.end_stalled_transfers();
        }
    }

    /// Begins with the transfer that has stalled longest, and stops when nobody waits.
    fn end_stalled_transfers(&self) {
        let mut stalled: Vec<_> = self
            .transfers
            .lock()
            .iter()
            .map(|(_, progress)| (*progress.last.lock(), Arc::clone(progress)))
            .collect();
        stalled.retain(|(last, _)| last.elapsed() >= self.stall_timeout);
        stalled.sort_by_key(|(last, _)| *last);
        for (_, progress) in stalled {
            if self.state.lock().waiters.is_empty() {
                return;
            }
            // No lock is held, because this drops permits.
            (progress.on_stall)();
        }
    }

    fn log_long_waits(&self, state: &mut PoolState) {
        let QueueStats { capacity, length, oldest, .. } = state.stats();
        let is_due = state.logged.is_none_or(|logged| logged.elapsed() >= LOG_INTERVAL);
        if !is_due || (oldest < LOGGED_WAIT_MIN && state.refused == 0) {
            return;
        }
        state.logged = Some(Instant::now());
        let refused = std::mem::take(&mut state.refused);
        tracing::warn!(
            queue = self.name,
            capacity,
            waiting = length,
            { "waited-ms" } = u64::try_from(oldest.as_millis()).unwrap_or(u64::MAX),
            refused,
            { "heaviest-client" } = state.queue.heaviest_client().map(ToString::to_string),
            "requests wait for a limit"
        );
    }
}

impl Permit {
    /// What it holds, in the unit of its queue.
    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Returns what it holds beyond `amount`.
    pub fn shrink_to(&mut self, amount: usize) {
        if amount < self.amount {
            let mut state = self.pool.state.lock();
            state.queue.release(&self.flow, self.amount - amount);
            state.serve_waiters();
            self.amount = amount;
            self.charge.resize(amount);
        }
    }

    /// Whether requests wait in its queue.
    pub fn has_waiters(&self) -> bool {
        !self.pool.state.lock().waiters.is_empty()
    }

    /// From now on, the holder depends on its client. While others wait and [`Permit::record_progress`] has not been called for
    /// the stall timeout, `on_stall` is called again and again. It must cause this permit to be dropped.
    pub fn set_stall_handler(&mut self, on_stall: impl Fn() + Send + Sync + 'static) {
        debug_assert!(self.record_progress.is_none(), "a permit belongs to one transfer");
        if let Some(account) = &self.charge.account {
            self.charge = account.charge_unsent(ChargeKind::Responses, self.amount);
        }
        let progress =
            Arc::new(TransferProgress { last: Mutex::new(Instant::now()), on_stall: Box::new(on_stall) });
        self.record_progress = Some((self.pool.transfers.lock().insert(Arc::clone(&progress)), progress));
    }

    /// Notes that the client has received something.
    pub fn record_progress(&self) {
        if let Some((_, progress)) = &self.record_progress {
            *progress.last.lock() = Instant::now();
        }
    }
}

impl std::fmt::Debug for Permit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Permit")
            .field("queue", &self.pool.name)
            .field("amount", &self.amount)
            .finish_non_exhaustive()
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some((key, _)) = &self.record_progress {
            self.pool.transfers.lock().remove(*key);
        }
        let mut state = self.pool.state.lock();
        match self.waiter.and_then(|waiter| Some((waiter, state.waiters.remove(&waiter)?))) {
            Some((waiter, since)) => {
                state.queue.cancel(&self.flow, waiter);
                // The waits that end at a deadline are the longest.
                self.pool.waits.record(since.elapsed());
            }
            None => state.queue.release(&self.flow, self.amount),
        }
        state.serve_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::ClientIdentity;

    const STALL_TIMEOUT: Duration = Duration::from_secs(30);
    const FLOW: Flow = Flow { client: ClientIdentity::Local, connection: 1, order: None };

    fn single_permit_pool() -> Arc<PermitPool> {
        PermitPool::new("test", FairQueue::new(1, 10), STALL_TIMEOUT, Histogram::noop(), Counter::noop())
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_waiter_releases_its_capacity() {
        let pool = single_permit_pool();
        let holder = pool.try_acquire(FLOW, 1).expect("it is free");
        timeout(STALL_TIMEOUT, pool.acquire(FLOW, 1, 1)).await.expect_err("it is held");
        assert_eq!((pool.stats().used, pool.stats().length), (1, 0));
        {
            let mut waiter = pin!(pool.acquire(FLOW, 1, 1));
            timeout(STALL_TIMEOUT, &mut waiter).await.expect_err("it is held");
            assert_eq!(pool.stats().oldest, STALL_TIMEOUT);
            drop(holder);
            assert_eq!((pool.stats().used, pool.stats().length), (1, 0));
        }
        assert_eq!(pool.stats().used, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_transfer_is_ended_only_if_others_wait() {
        let pool = single_permit_pool();
        let holder = Arc::new(Mutex::new(pool.try_acquire(FLOW, 1)));
        let ended = Arc::clone(&holder);
        holder.lock().as_mut().expect("it was free").set_stall_handler(move || *ended.lock() = None);
        // Reason to sleep: the clock is simulated.
        sleep(10 * STALL_TIMEOUT).await;
        let mut waiter = pin!(pool.acquire(FLOW, 1, 1));
        for _ in 0..5 {
            holder.lock().as_ref().expect("it was not ended").record_progress();
            timeout(STALL_TIMEOUT * 2 / 3, &mut waiter).await.expect_err("it is held");
        }
        timeout(STALL_TIMEOUT / 2, waiter).await.expect("the holder was ended").expect("the queue is short");
    }
}
