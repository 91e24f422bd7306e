//! The memory that all clients of a member share: what the limit leaves beside everything else.
//!
//! Buffers of hyper, rustls and the kernel cannot be counted exactly. So the free memory is *measured*, and estimates only decide when
//! to measure again, and who holds most. Whoever allocates for a client reports a rough size. When the reports add up to a fraction of
//! the room that was left, that caller measures. A burst is thus noticed while it happens, and a member with much room rarely measures.
//!
//! INVARIANT: without a memory limit, nothing is measured, and there is no pressure.
//! INVARIANT: the pressure ends when the clients have left, even if their memory has not returned.

mod eviction;

use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use memory::{MemoryPlan, MemoryPressure};
use parking_lot::Mutex;
use slab::Slab;
use tokio::sync::Notify;

use self::eviction::{Candidate, Sample, Shortage};
use crate::backlog::{ChargeKind, MemoryAccount};

/// A connection has stalled if it has taken none of its events and responses for so long.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum time between two warnings.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

type Gauge = Box<dyn Fn() -> (MemoryPlan, Option<usize>) + Send>;

/// See the module documentation.
#[derive(Default)]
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
    neighbour_gauge: Mutex<Option<Box<dyn Fn() -> usize + Send>>>,
    is_used_by_neighbours: AtomicBool,
    shortage: Mutex<Option<Shortage>>,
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

    /// From now on, `gauge` gives the bytes of the limit that other processes use.
    pub fn set_neighbour_gauge(&self, gauge: impl Fn() -> usize + Send + 'static) {
        *self.neighbour_gauge.lock() = Some(Box::new(gauge));
    }

    /// Whether other processes held more than the clients, when memory was last short.
    pub fn is_used_by_neighbours(&self) -> bool {
        self.is_used_by_neighbours.load(Relaxed)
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

    pub(crate) fn has_room_for_bytes(&self, bytes: usize) -> bool {
        !self.is_limited() || self.room.load(Relaxed) >= bytes.cast_signed()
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
        self.queue_percent.store(plan.queue_percent_at(free), Relaxed);
        self.step.store(plan.step, Relaxed);
        let room = plan.client_room(free, held);
        let pressure = MemoryPressure::at(room, plan.step);
        let mut neighbours = 0;
        if pressure > MemoryPressure::None {
            neighbours = self.neighbour_gauge.lock().as_ref().map_or(0, |gauge| gauge());
            self.is_used_by_neighbours.store(neighbours > held.max(plan.step), Relaxed);
        }
        if pressure == MemoryPressure::Close {
            let has_other_cause = neighbours > plan.step
                || self.open_accounts().iter().any(|account| account.response_bytes() > plan.step);
            self.evict(&plan, Sample { free, held, has_other_cause }, room);
        } else {
            *self.shortage.lock() = None;
            self.room.store(room, Relaxed);
        }
        Some(free)
    }

    /// Closes connections if that is due. The level [`MemoryPressure::Close`] stops all reads, so it lasts only until they have ended.
    fn evict(&self, plan: &MemoryPlan, sample: Sample, room: isize) {
        let (now, step, mut shortage) = (Instant::now(), plan.step.cast_signed(), self.shortage.lock());
        let shortage = shortage.get_or_insert_with(|| Shortage::new(sample, plan));
        if shortage.is_closing_due(now, sample, plan)
            && self.close_largest(-step / 2 - room, plan.clients_min, |_| true)
        {
            shortage.record_closing(now);
        }
        self.room.store(if shortage.is_closing(now) { room } else { -step }, Relaxed);
    }

    /// Closes stalled connections if others need their memory, and lets senders go on if there is room again.
    pub(crate) fn relieve(&self, are_senders_waiting: bool, now: Instant) {
        if self.pressure() == MemoryPressure::None {
            return self.relieved.notify_waiters();
        }
        if are_senders_waiting || self.pressure() >= MemoryPressure::Refuse {
            self.close_largest(
                4 * self.step.load(Relaxed).cast_signed() - self.room.load(Relaxed),
                0,
                |account| account.stalled_for(now) >= STALL_TIMEOUT,
            );
        }
        self.warn(now);
    }

    /// Closes candidates that hold the `missing` bytes; see [`eviction::choose`]. Returns whether any connection is closing.
    fn close_largest(
        &self,
        missing: isize,
        idle_bytes_min: usize,
        is_candidate: impl Fn(&MemoryAccount) -> bool,
    ) -> bool {
        let (mut returning, mut candidates) = (0, Vec::new());
        for account in self.open_accounts() {
            let bytes = account.total_bytes() + account.response_bytes();
            if account.is_closed() {
                returning += bytes.cast_signed();
            } else if is_candidate(&account) {
                let in_flight_bytes = bytes.saturating_sub(account.bytes_of(ChargeKind::State));
                candidates.push(Candidate {
                    number: account.number,
                    bytes,
                    in_flight_bytes,
                    connection: account,
                });
            }
        }
        let missing = (missing - returning).try_into().unwrap_or(0);
        let chosen = eviction::choose(candidates, missing, idle_bytes_min);
        for account in &chosen {
            self.warn(Instant::now());
            account.close();
        }
        returning > 0 || !chosen.is_empty()
    }

    fn warn(&self, now: Instant) {
        let mut logged = self.logged.lock();
        if logged.is_some_and(|at| now - at < LOG_INTERVAL) {
            return;
        }
        *logged = Some(now);
        if self.is_used_by_neighbours() {
            return tracing::warn!(
                "other processes in the cgroup use nearly all free memory, so clients may have to wait or be refused; limit those \
                 processes, or raise the memory limit"
            );
        }
        let accounts = self.open_accounts();
        let bytes = |account: &Arc<MemoryAccount>| account.total_bytes() + account.response_bytes();
        tracing::warn!(
            connections = accounts.len(),
            bytes = accounts.iter().map(bytes).sum::<usize>(),
            { "heaviest-client" } = accounts
                .iter()
                .max_by_key(|account| bytes(account))
                .map(|account| account.address.to_string()),
            "clients use nearly all free memory, so they may have to wait, be refused or be disconnected; raise the memory limit"
        );
    }

    /// They are collected, because dropping the last reference to one takes the lock.
    fn open_accounts(&self) -> Vec<Arc<MemoryAccount>> {
        self.accounts.lock().iter().filter_map(|(_, account)| account.upgrade()).collect()
    }
}

#[cfg(test)]
mod tests;
