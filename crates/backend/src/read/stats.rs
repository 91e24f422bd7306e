//! The cost of reads, counted in steps instead of time, so that tests can assert an upper bound.

use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

/// Work that RocksDB did for this thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadStats {
    /// Lookups of single rows in memtables.
    pub gets: u64,
    /// Cursor seeks in memtables.
    pub seeks: u64,
    /// Cursor steps in memtables, including steps over removed rows.
    pub steps: u64,
    /// File blocks read, from the cache or from disk.
    pub blocks: u64,
}

impl ReadStats {
    /// Runs `work` and counts its cost. Counting is per thread and slows reads down slightly, so do not use it
    /// for requests. Calls must not be nested.
    pub fn measure<T>(work: impl FnOnce() -> T) -> (T, Self) {
        let mut context = PerfContext::default();
        set_perf_stats(PerfStatsLevel::EnableCount);
        context.reset();
        let value = work();
        let stats = Self {
            gets: context.metric(PerfMetric::GetFromMemtableCount),
            seeks: context.metric(PerfMetric::SeekOnMemtableCount),
            steps: context.metric(PerfMetric::NextOnMemtableCount)
                + context.metric(PerfMetric::PrevOnMemtableCount),
            blocks: context.metric(PerfMetric::BlockReadCount)
                + context.metric(PerfMetric::BlockCacheHitCount),
        };
        set_perf_stats(PerfStatsLevel::Disable);
        (value, stats)
    }

    /// The sum of all counters.
    pub fn total(self) -> u64 {
        self.gets + self.seeks + self.steps + self.blocks
    }
}
