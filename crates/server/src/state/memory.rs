//! How the replicated state fits the memory of this member and of the other voters.
//!
//! All members have the same keys, leases and v2 nodes in memory. So each compares its own count with the capacity of the
//! smallest voter, and needs no fresh figure from it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use apply::MemoryBudget;
use parking_lot::Mutex;
use stdx::{MemoryGauge, MemoryLimit};
use store::Store;
use types::MemberId;

use crate::config::StartOptions;
use crate::state::status::SharedStatus;

/// The memory for the program's code, its threads, and what does not shrink with the limit.
const BASE_BYTES: usize = 28 << 20;
/// This fraction of the limit is kept for caches, queues and requests,
const WORKING_DIVISOR: usize = 4;
/// and this fraction of what it has beyond the size up to which those grow.
const SURPLUS_DIVISOR: usize = 8;
/// The capacity is at least this percentage of the limit, so that the warning always comes first.
const CAPACITY_PERCENT_MIN: usize = 45;
/// While rows cannot be flushed, no more are written from this fraction of the limit on.
const EXHAUSTED_FRACTION: f64 = 0.85;
/// With fewer unflushed bytes, waiting for a flush would not help.
const UNFLUSHED_BYTES_MIN: u64 = 8 << 20;
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct MemoryState {
    pub(crate) limit: MemoryLimit,
    gauge: MemoryGauge,
    /// How many resident bytes this member can hold. `None` if it has no limit, or allows any growth.
    pub(crate) capacity: Option<usize>,
    pub(crate) allows_growth: bool,
    /// [`apply::StateMachine::resident_bytes`] after the last batch.
    resident: AtomicUsize,
    /// The lowest capacity of a voter, and that voter.
    cluster_capacity: AtomicUsize,
    smallest_voter: Mutex<MemberId>,
}

impl MemoryState {
    pub(crate) fn new(options: &StartOptions, database_bytes: usize, me: MemberId) -> Self {
        let (limit, allows_growth) = (options.memory_limit, options.allows_growth);
        let fixed_cache_bytes = if options.shrinks_caches { 0 } else { database_bytes };
        let capacity = capacity_bytes(limit, fixed_cache_bytes).filter(|_| !allows_growth);
        Self {
            limit,
            gauge: MemoryGauge::new(limit),
            capacity,
            allows_growth,
            resident: AtomicUsize::new(0),
            cluster_capacity: AtomicUsize::new(capacity.unwrap_or(usize::MAX)),
            smallest_voter: Mutex::new(me),
        }
    }

    pub(crate) fn resident_bytes(&self) -> usize {
        self.resident.load(Ordering::Relaxed)
    }

    pub(crate) fn set_resident_bytes(&self, bytes: usize) {
        self.resident.store(bytes, Ordering::Relaxed);
    }

    /// Whether growth is refused.
    pub(crate) fn is_full(&self) -> bool {
        self.resident_bytes() >= self.cluster_capacity.load(Ordering::Relaxed)
    }

    /// The lowest capacity of a voter, and that voter.
    pub(crate) fn smallest_voter(&self) -> Option<(usize, MemberId)> {
        let voter = self.smallest_voter.lock();
        Some((self.cluster_capacity.load(Ordering::Relaxed), *voter))
            .filter(|(bytes, _)| *bytes != usize::MAX)
    }

    pub(crate) fn set_smallest_voter(&self, smallest: Option<(usize, MemberId)>) {
        let (mut voter, (bytes, id)) =
            (self.smallest_voter.lock(), smallest.unwrap_or((usize::MAX, MemberId(0))));
        *voter = id;
        self.cluster_capacity.store(bytes, Ordering::Relaxed);
    }

    /// Whether the cluster would begin to refuse growth if this member became a voter.
    pub(crate) fn is_too_small_to_vote(&self) -> bool {
        self.capacity.is_some_and(|capacity| self.resident_bytes() >= capacity) && !self.is_full()
    }

    /// Whether the state of a snapshot, which has `new_bytes`, can be loaded while this one is in use. It is also true if this
    /// one is too small to matter.
    pub(crate) fn fits_second_state(&self, new_bytes: usize) -> bool {
        let bytes = self.resident_bytes();
        capacity_bytes(self.limit, 0)
            .is_none_or(|capacity| bytes + new_bytes <= capacity || bytes <= capacity / 16)
    }

    /// Whether rows that a full disk keeps in memory have helped to use more than `fraction` of the limit.
    pub(crate) fn is_filled_by_unflushed(&self, store: &Store, fraction: f64) -> bool {
        store.are_flushes_paused()
            && store.unflushed_bytes() >= UNFLUSHED_BYTES_MIN
            && self.gauge.used_fraction().is_some_and(|used| used > fraction)
    }

    /// Whether more rows fit neither the disk nor the memory.
    pub(crate) fn is_exhausted(&self, store: &Store) -> bool {
        self.is_filled_by_unflushed(store, EXHAUSTED_FRACTION)
    }

    /// Blocks while [`Self::is_exhausted`]. Going on would get the member killed, and again at each start.
    pub(crate) fn wait_until_rows_fit(&self, store: &Store, shared: &SharedStatus) {
        if self.is_exhausted(store) {
            tracing::error!(
                "the disk and the memory are full: this member applies no more entries; free some space, and it continues"
            );
            while self.is_exhausted(store) && !shared.is_stopping() {
                // Reason to sleep: nothing announces free disk space.
                std::thread::sleep(DISK_POLL_INTERVAL);
            }
        }
    }

    /// The budget of the state machine of a running member.
    pub(crate) fn apply_budget(self: &Arc<Self>, shared: &Arc<SharedStatus>) -> MemoryBudget {
        let (memory, shared) = (Arc::clone(self), Arc::clone(shared));
        let mut budget = MemoryBudget::for_member(self.limit.bytes());
        budget.spill_bytes = spill_bytes_of_test().unwrap_or(budget.spill_bytes);
        budget.on_spill = Arc::new(move |store| {
            if test_flushes_spills() {
                store.flush().expect("the disk of the test works");
            }
            fail::fail_point!("after-spill");
            memory.wait_until_rows_fit(store, &shared);
        });
        budget
    }
}

fn spill_bytes_of_test() -> Option<usize> {
    fail::fail_point!("spill-bytes", |bytes| bytes?.parse().ok());
    None
}

fn test_flushes_spills() -> bool {
    fail::fail_point!("flush-spills", |_| true);
    false
}

/// The resident bytes that fit into `limit`, beside caches that cannot shrink.
fn capacity_bytes(limit: MemoryLimit, fixed_cache_bytes: usize) -> Option<usize> {
    let (bytes, surplus) =
        (usize::try_from(limit.bytes()?).ok()?, usize::try_from(limit.surplus_bytes()).ok()?);
    let working = ((bytes - surplus) / WORKING_DIVISOR + surplus / SURPLUS_DIVISOR).max(fixed_cache_bytes);
    Some(bytes.saturating_sub(BASE_BYTES + working).max(bytes / 100 * CAPACITY_PERCENT_MIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_is_a_growing_share_of_the_limit() {
        let mib = |limit: u64, cache: usize| {
            capacity_bytes(MemoryLimit::new(limit << 20), cache << 20).map(|bytes| bytes >> 20)
        };
        assert_eq!([64, 128, 256, 1024, 2048].map(|limit| mib(limit, 0)), [28, 68, 164, 740, 1636].map(Some));
        assert_eq!(mib(1024, 400), Some(596));
        assert_eq!(capacity_bytes(MemoryLimit::default(), 0), None);
    }
}
