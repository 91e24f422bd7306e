//! The memory that all clients of a member share: what the limit leaves beside everything else.
//!
//! Buffers of hyper, rustls and the kernel cannot be counted exactly. So the free memory is *measured*, and estimates only decide when
//! to measure again, and who holds most. Whoever allocates for a client reports a rough size. When the reports add up to a fraction of
//! the room that was left, that caller measures. A burst is thus noticed while it happens, and a member with much room rarely measures.
//!
//! INVARIANT: without a memory limit, nothing is measured, and there is no pressure.
//! INVARIANT: the pressure ends when the clients have left, even if their memory has not returned.

use std::sync::atomic::{AtomicIsize, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slab::Slab;
use stdx::{MemoryPlan, MemoryPressure};
use tokio::sync::Notify;

use crate::backlog::MemoryAccount;

/// A connection has stalled if it has taken none of its events for so long.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Connections that were closed get this long to end, before more are closed.
const CLOSING_TIME: Duration = Duration::from_millis(100);
/// The minimum time between two warnings.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

type Gauge = Box<dyn Fn() -> (MemoryPlan, Option<usize>) + Send>;

/// See the module documentation.
#[derive(Default)]
#[non_exhaustive]
pub struct ClientPool {
    /// Locked during a measurement.
    gauge: Mutex<Option<Gauge>>,
    pub(crate) accounts: Mutex<Slab<Weak<MemoryAccount>>>,
    /// [`MemoryPlan::step`], or zero without a limit.
    pub(crate) step: AtomicUsize,
    /// [`MemoryPlan::client_room`] and [`MemoryPlan::queue_percent_at`], at the last measurement.
    room: AtomicIsize,
    queue_percent: AtomicUsize,
    /// What may be allocated until the next one.
    unmeasured: AtomicIsize,
    /// The events that wait in the member, outside the accounts.
    queued_events: AtomicUsize,
    /// When connections were last closed, and the room at that time.
    closed: Mutex<Option<(Instant, isize)>>,
    /// Wakes the senders that wait, when the pressure has ended.
    pub(crate) relieved: Notify,
    logged: Mutex<Option<Instant>>,
}

impl ClientPool {
    /// From now on, `gauge` gives the current plan and the free bytes.
    pub fn set_gauge(&self, gauge: impl Fn() -> (MemoryPlan, Option<usize>) + Send + 'static) {
        *self.gauge.lock() = Some(Box::new(gauge));
        self.measure();
    }

    /// Whether the member has a memory limit.
    pub fn is_limited(&self) -> bool {
        self.step.load(Relaxed) > 0
    }

    /// The level at the last measurement.
    pub fn pressure(&self) -> MemoryPressure {
        MemoryPressure::at(self.room.load(Relaxed), self.step.load(Relaxed))
    }

    /// Reports that about so many bytes are being allocated.
    pub fn record_allocation(&self, bytes: usize) {
        if self.is_limited() && self.unmeasured.fetch_sub(bytes.cast_signed(), Relaxed) < bytes.cast_signed()
        {
            self.measure();
        }
    }

    /// Sets the bytes of the events that the member has queued for clients.
    pub fn set_queued_events(&self, bytes: usize) {
        self.queued_events.store(bytes, Relaxed);
    }

    /// An estimate of what all connections hold, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.open_accounts().iter().map(|account| account.total_bytes()).sum()
    }

    /// The used part of the pool. From 1 on, the connections that hold most get no more streams.
    pub fn used_ratio(&self) -> f64 {
        let held = if self.is_limited() { self.held_bytes() } else { 0 };
        let room = self.room.load(Relaxed) - self.room_kept_from(usize::MAX);
        held as f64 / held.saturating_add_signed(room).max(held / 2).max(1) as f64
    }

    pub(crate) fn queue_percent(&self) -> usize {
        if self.is_limited() { self.queue_percent.load(Relaxed) } else { 100 }
    }

    pub(crate) fn has_room_for(&self, account: &MemoryAccount) -> bool {
        self.room.load(Relaxed) >= self.room_kept_from(account.total_bytes())
    }

    /// A connection leaves as much free as it holds, so that one that leaks streams cannot take the last of the pool.
    fn room_kept_from(&self, held: usize) -> isize {
        held.min(self.step.load(Relaxed) / 2).cast_signed()
    }

    /// Returns the free bytes. Other threads that allocate meanwhile wait for the result.
    pub(crate) fn measure(&self) -> Option<usize> {
        let gauge = self.gauge.lock();
        let (plan, free) = gauge.as_ref()?();
        if plan.keys.is_none() {
            self.step.store(0, Relaxed);
            self.room.store(0, Relaxed);
        }
        // Estimates may be several times too low.
        let allowed = free.unwrap_or(0).saturating_sub(plan.growth_reserve).max(plan.step) / 8;
        self.unmeasured.store(allowed.cast_signed(), Relaxed);
        let free = free?;
        let held =
            if free < plan.cache_reserve { self.held_bytes() + self.queued_events.load(Relaxed) } else { 0 };
        self.room.store(plan.client_room(free, held), Relaxed);
        self.queue_percent.store(plan.queue_percent_at(free), Relaxed);
        self.step.store(plan.step, Relaxed);
        if self.pressure() == MemoryPressure::Close {
            self.evict(&plan);
        }
        Some(free)
    }

    /// Closes connections, unless the measurement only lacks the effect of the last closing.
    fn evict(&self, plan: &MemoryPlan) {
        let (room, step, mut closed) = (self.room.load(Relaxed), plan.step.cast_signed(), self.closed.lock());
        match closed.filter(|(_, then)| room > then - step / 4).map(|(at, _)| at.elapsed()) {
            Some(passed) if passed < CLOSING_TIME => {}
            // Their memory can be reused, although the allocator has not returned it yet.
            Some(passed) if passed < CLOSING_TIME + 2 * Duration::from_millis(plan.purge_delay_ms.into()) => {
                self.room.store(-step, Relaxed);
            }
            _ => {
                *closed = Some((Instant::now(), room));
                self.close_largest(-step / 2, |_| true);
            }
        }
    }

    /// Closes stalled connections if others need their memory, and lets senders go on if there is room again.
    pub(crate) fn relieve(&self, are_senders_waiting: bool, now: Instant) {
        if self.pressure() == MemoryPressure::None {
            return self.relieved.notify_waiters();
        }
        if are_senders_waiting || self.pressure() >= MemoryPressure::Refuse {
            self.close_largest(4 * self.step.load(Relaxed).cast_signed(), |account| {
                account.stalled_for(now) >= STALL_TIMEOUT
            });
        }
        self.warn(now);
    }

    /// Closes candidates until there will be `room`.
    fn close_largest(&self, room: isize, is_candidate: impl Fn(&MemoryAccount) -> bool) {
        let mut accounts = self.open_accounts();
        accounts.retain(|account| account.is_closed() || is_candidate(account));
        // Those that are closing already come first, because their memory is about to return.
        accounts.sort_by_cached_key(|account| (account.is_closed(), account.total_bytes()));
        let mut missing = room - self.room.load(Relaxed);
        while let Some(account) = accounts.pop().filter(|_| missing > 0) {
            missing -= account.total_bytes().cast_signed();
            self.warn(Instant::now());
            account.close();
        }
    }

    fn warn(&self, now: Instant) {
        let mut logged = self.logged.lock();
        if logged.is_none_or(|at| now - at >= LOG_INTERVAL) {
            *logged = Some(now);
            let accounts = self.open_accounts();
            let heaviest = accounts.iter().max_by_key(|account| account.total_bytes());
            tracing::warn!(
                connections = accounts.len(),
                bytes = self.held_bytes(),
                { "heaviest-client" } = heaviest.map(|account| account.address.to_string()),
                "clients use nearly all free memory, so they may have to wait, be refused or be disconnected; raise the memory limit"
            );
        }
    }

    /// They are collected, because dropping the last reference to one takes the lock.
    fn open_accounts(&self) -> Vec<Arc<MemoryAccount>> {
        self.accounts.lock().iter().filter_map(|(_, account)| account.upgrade()).collect()
    }
}

#[cfg(test)]
mod tests;
