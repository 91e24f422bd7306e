//! Shrinks the caches of the database while the memory limit is nearly reached, and lets them grow again afterwards.
//! Without a limit, it lends a large database some of the machine's free memory.

use std::time::{Duration, Instant};

use memory::MemoryPlan;

use crate::state::replicated::ReplicatedState;

/// With this many bytes of the database for each key, borrowed memory caches values, whose hits need no search and no copy.
/// Otherwise it caches blocks, each of which brings many values at once.
const LARGE_VALUE_BYTES_MIN: u64 = 1 << 10;
/// Values are not compressed, and old versions stay until they are evicted. They get this multiple of the database, at most.
const VALUES_FACTOR_MAX: u64 = 3;
/// Returning less than this is not worth emptying the caches.
const RETURNED_BYTES_MIN: usize = 32 << 20;

#[derive(Default)]
pub(super) struct CacheSizer {
    /// The percentage that the caches have given up, and when they last did.
    shrunk_percent: usize,
    shrunk_at: Option<Instant>,
    /// What the caches may borrow from the machine, and the most that they have used of it since they were last emptied.
    extra_bytes: usize,
    borrowed_peak: usize,
}

/// What the caches of blocks and of values get in addition. They fill only with what is read.
fn extra_cache_bytes(
    database_bytes: u64,
    keys: u64,
    memory_bytes: usize,
    spare_bytes: impl FnOnce() -> u64,
) -> (usize, usize) {
    let bytes =
        if database_bytes > memory_bytes as u64 { MemoryPlan::borrowed_cache(spare_bytes()) } else { 0 };
    if database_bytes / LARGE_VALUE_BYTES_MIN < keys {
        (bytes as usize, 0)
    } else {
        (0, bytes.min(database_bytes * VALUES_FACTOR_MAX) as usize)
    }
}

impl CacheSizer {
    /// Notes what the caches hold beyond their own memory, and what they may borrow from now on. Returns whether they have to
    /// be emptied: the entries that survive an eviction are spread over all pages, which the allocator then cannot return.
    fn update_borrowed(&mut self, excess_bytes: usize, extra_bytes: usize) -> bool {
        let peak = self.borrowed_peak.max(excess_bytes.min(self.extra_bytes));
        let must_empty = peak > 2 * extra_bytes + RETURNED_BYTES_MIN;
        (self.extra_bytes, self.borrowed_peak) = (extra_bytes, if must_empty { 0 } else { peak });
        must_empty
    }

    /// `free` is what the limit leaves, and `spare` measures what a machine without one can lend, which is costly.
    pub(super) fn resize(
        &mut self,
        ReplicatedState { mvcc, store, .. }: &ReplicatedState,
        plan: &MemoryPlan,
        free: Option<usize>,
        spare: impl FnOnce() -> u64,
    ) {
        let before = 100 - self.shrunk_percent;
        // A measurement shows the last change only when the allocator has returned that memory.
        let is_outdated =
            self.shrunk_at.is_some_and(|at| at.elapsed() < Duration::from_millis(plan.purge_delay_ms.into()));
        let percent =
            if is_outdated { before } else { plan.next_cache_percent(before, free.unwrap_or(usize::MAX)) };
        if percent < before {
            self.shrunk_at = Some(Instant::now());
            tracing::warn!(
                { "free-bytes" } = free,
                { "cache-percent" } = percent,
                "the memory limit is nearly reached; shrinking the caches"
            );
        }
        let (blocks, values) =
            extra_cache_bytes(store.size_bytes(), mvcc.key_count(), store.memory_bytes(), spare);
        let cached = (mvcc.cache_bytes() + store.memory_usage().block_cache) as usize;
        if self.update_borrowed(cached.saturating_sub(store.memory_bytes()), blocks + values) {
            store.clear_block_cache();
            mvcc.resize_caches(0);
        }
        store.set_extra_cache_bytes(blocks, values);
        // Also without a change, because a snapshot brings a database with caches of the full size.
        mvcc.resize_caches(percent.min(plan.cache_percent));
        self.shrunk_percent = 100 - percent;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_database_without_a_limit_gets_spare_memory() {
        let extra = |mebibytes: u64, keys| extra_cache_bytes(mebibytes << 20, keys, 128 << 20, || 8 << 30);
        assert_eq!([extra(100, 0), extra(100, 1_000_000)], [(0, 0); 2]);
        assert_eq!(extra(200, 1_000_000), (1 << 30, 0));
        assert_eq!([extra(200, 10_000), extra(2000, 10_000)], [(0, 600 << 20), (0, 1 << 30)]);
        assert_eq!(memory::MemoryGauge::new(memory::MemoryLimit::new(1 << 40)).spare_machine_bytes(), 0);
    }

    #[test]
    fn caches_are_emptied_once_when_half_of_what_they_borrowed_is_needed() {
        let emptied_at = |steps: &[(usize, usize)]| {
            let mut sizer = CacheSizer::default();
            let emptying =
                steps.iter().filter(|(excess, extra)| sizer.update_borrowed(excess << 20, extra << 20));
            emptying.map(|(_, extra)| *extra).collect::<Vec<_>>()
        };
        assert_eq!(emptied_at(&[(0, 900), (800, 0), (0, 0)]), [0]);
        assert_eq!(emptied_at(&[(0, 900), (800, 700), (700, 500), (500, 300), (300, 290)]), [300]);
        assert!(emptied_at(&[(0, 900), (100, 200)]).is_empty(), "what is borrowed still fits");
        assert!(emptied_at(&[(100, 0), (100, 0)]).is_empty(), "nothing is borrowed");
    }
}
