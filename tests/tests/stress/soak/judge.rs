//! Decides from the measurements of the stages whether a cost keeps growing.

use std::fmt;

use anyhow::{bail, ensure};

/// The rounds of the later stages, in multiples of N.
const STAGE_FACTORS: [u64; 2] = [10, 40];
/// The budgets of the database, the cached log and a snapshot. No cache explains a larger rise of the peak, even if it ends.
const PEAK_RISE_KIB_MAX: u64 = (16 + 2 + 6) << 10;
/// The database has more tables just before it merges them.
pub(super) const OPEN_FILES_TOLERANCE: u64 = 32;

/// What one stage has cost. Sizes are in KiB, unless they are for one request.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    /// Anonymous memory after the rounds, without what the caches hold within their budgets.
    pub(super) memory: u64,
    /// The most memory during the rounds, the flush, the snapshot and the compaction, without the same caches.
    pub(super) peak_memory: u64,
    /// What the member's metrics count for the v2 tree, with its last 1,000 events.
    pub(super) v2_memory: u64,
    /// What they count for all else but the caches.
    pub(super) counted_memory: u64,
    pub(super) open_files: u64,
    pub(super) request_wal_bytes: u64,
    pub(super) request_read_bytes: u64,
    pub(super) request_cpu_micros: u64,
    /// The tables of the database after a compaction and a defragmentation.
    pub(super) disk: u64,
    pub(super) start_peak_memory: u64,
    pub(super) start_reads: u64,
    pub(super) start_cpu_millis: u64,
}

/// One value of a [`Sample`], and how much it may differ between two stages without having grown.
#[derive(Clone, Copy)]
pub(super) struct Cost {
    name: &'static str,
    unit: &'static str,
    value: fn(&Sample) -> u64,
    tolerance: u64,
    tolerance_percent: u64,
}

impl Cost {
    /// The costs that do not depend on how busy the machine is.
    pub(super) const COUNTS: [Self; 10] = [
        // The allocator keeps a flushed memtable of 4 MiB for a while, and a snapshot has a budget of 6 MiB.
        Self::new("memory", "KiB", |sample| sample.memory, 6 << 10),
        Self::new("peak memory", "KiB", |sample| sample.peak_memory, 10 << 10),
        Self::new("v2 memory", "KiB", |sample| sample.v2_memory, 512),
        Self::new("counted memory", "KiB", |sample| sample.counted_memory, 32),
        Self::new("open", "files", |sample| sample.open_files, OPEN_FILES_TOLERANCE),
        Self::new("WAL", "B/request", |sample| sample.request_wal_bytes, 16).plus_percent(25),
        Self::new("reads", "B/request", |sample| sample.request_read_bytes, 2048).plus_percent(100),
        Self::new("disk", "KiB", |sample| sample.disk, 32),
        Self::new("start memory", "KiB", |sample| sample.start_peak_memory, 4 << 10),
        // A start reads each segment of the WAL several times, and finds up to two of 16 MiB.
        Self::new("start reads", "KiB", |sample| sample.start_reads, 128 << 10),
    ];
    pub(super) const TIMES: [Self; 2] = [
        Self::new("CPU", "µs/request", |sample| sample.request_cpu_micros, 50).plus_percent(50),
        Self::new("start CPU", "ms", |sample| sample.start_cpu_millis, 100).plus_percent(50),
    ];

    const fn new(name: &'static str, unit: &'static str, value: fn(&Sample) -> u64, tolerance: u64) -> Self {
        Self { name, unit, value, tolerance, tolerance_percent: 0 }
    }

    const fn plus_percent(self, tolerance_percent: u64) -> Self {
        Self { tolerance_percent, ..self }
    }

    fn has_grown(&self, before: &Sample, after: &Sample) -> bool {
        (self.value)(after) > (self.value)(before) * (100 + self.tolerance_percent) / 100 + self.tolerance
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |cost: &Cost| format!("{} {} {}", cost.name, (cost.value)(self), cost.unit);
        let parts: Vec<String> = Cost::COUNTS.iter().chain(&Cost::TIMES).map(describe).collect();
        formatter.write_str(&parts.join(", "))
    }
}

/// Fails if one of `costs` grows from each stage to the next, or if the peak jumps. `run_stage` gets a multiple of N.
pub(super) fn check_stages(
    mut run_stage: impl FnMut(u64) -> anyhow::Result<Sample>,
    costs: &[Cost],
) -> anyhow::Result<()> {
    let mut growing = costs.to_vec();
    let mut before = run_stage(1)?;
    for factor in STAGE_FACTORS {
        let after = run_stage(factor)?;
        let rise = after.peak_memory.saturating_sub(before.peak_memory);
        ensure!(
            rise <= PEAK_RISE_KIB_MAX,
            "the peak memory has risen by {rise} KiB, more than all caches hold"
        );
        growing.retain(|cost| cost.has_grown(&before, &after));
        if growing.is_empty() {
            return Ok(());
        }
        before = after;
    }
    let names: Vec<&str> = growing.iter().map(|cost| cost.name).collect();
    bail!("this keeps growing: {}", names.join(", "))
}

mod tests {
    use super::*;

    fn finding(costs: &[Cost], sample: impl Fn(u64) -> Sample) -> Option<String> {
        check_stages(|factor| Ok(sample(factor)), costs).err().map(|error| error.to_string())
    }

    #[test]
    fn linear_and_quadratic_growth_is_reported() {
        let sample = |n| Sample { memory: 9000 + 200 * n * n, disk: 20 + 8 * n, ..Sample::default() };
        assert_eq!(finding(&Cost::COUNTS, sample).as_deref(), Some("this keeps growing: memory, disk"));
    }

    #[test]
    fn cache_that_fills_is_not_reported() {
        let sample = |n: u64| Sample { memory: 9000 + 1000 * n.min(8), ..Sample::default() };
        assert_eq!(finding(&Cost::COUNTS, sample), None);
    }

    #[test]
    fn peak_that_levels_off_above_the_caches_is_reported() {
        let sample = |n: u64| Sample { peak_memory: 9000 + 500 * n.min(8).pow(2), ..Sample::default() };
        assert!(finding(&Cost::COUNTS, sample).is_some_and(|text| text.contains("risen by 31500 KiB")));
    }

    #[test]
    fn cpu_time_is_not_among_the_counts() {
        let sample = |n| Sample { request_cpu_micros: 100 + 20 * n, ..Sample::default() };
        assert_eq!(finding(&Cost::COUNTS, sample), None);
        assert_eq!(finding(&Cost::TIMES, sample).as_deref(), Some("this keeps growing: CPU"));
    }
}
