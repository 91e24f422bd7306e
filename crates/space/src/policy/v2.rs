//! Decides when the files of v2 are compacted, so that removed values stop counting towards its budget.
//!
//! The budget counts the smaller of the nodes and their stored rows. If only compression makes the data fit, a deletion frees
//! nothing by itself: the old row stays in its file, and the event history writes the value once more.
//!
//! INVARIANT: after a complete compaction of a database, the next one needs new removals. While compacting does not help, only deletions count.

use std::time::{Duration, Instant};

use crate::limits::{DEAD_BYTES_MIN, NEAR_QUOTA_PERCENT};
use crate::reading::V2Size;

/// Near the budget, deleted and overwritten rows may have this fraction of the budget.
const DEAD_DIVISOR: u64 = 10;
/// While the budget is full, deleting this fraction of it is enough.
const DELETED_DIVISOR: u64 = 100;
/// The pause after a compaction is twice its duration, and at least this.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// What has happened to the v2 keyspace since its last compaction.
#[derive(Default)]
pub(super) struct V2Schedule {
    /// The largest size of the nodes since that compaction began. `None` before the first measurement.
    node_bytes_max: Option<u64>,
    /// The least by which the rows have exceeded the nodes since it ended. What they have gained on that is dead.
    overhead_min: Option<i128>,
    /// The budget has been full ever since it ended.
    has_stayed_full: bool,
    /// The last one was deferred, or has found no room.
    pub(super) was_incomplete: bool,
    running_since: Option<Instant>,
    paused_until: Option<Instant>,
}

impl V2Schedule {
    /// Takes a measurement from a time when no compaction runs, and returns whether to start one.
    pub(super) fn is_due(&mut self, now: Instant, size: V2Size, budget: u64) -> bool {
        let is_full = size.counted_bytes() >= budget;
        self.has_stayed_full &= is_full;
        // Any of the rows that the first measurement finds may be dead.
        let first_peak = if size.stored_bytes > budget / DELETED_DIVISOR { u64::MAX } else { 0 };
        let peak = self.node_bytes_max.unwrap_or(first_peak).max(size.node_bytes);
        let overhead = i128::from(size.stored_bytes) - i128::from(size.node_bytes);
        let overhead_min = self.overhead_min.unwrap_or(overhead).min(overhead);
        (self.node_bytes_max, self.overhead_min) = (Some(peak), Some(overhead_min));

        let is_near = size.node_bytes >= budget && size.stored_bytes >= budget / 100 * NEAR_QUOTA_PERCENT;
        let has_deleted = peak - size.node_bytes > budget / DELETED_DIVISOR;
        let has_dead_rows = overhead - overhead_min > DEAD_BYTES_MIN.max(budget / DEAD_DIVISOR).into();
        (is_full && has_deleted || is_near && has_dead_rows && !self.has_stayed_full)
            && self.paused_until.is_none_or(|end| now >= end)
    }

    pub(super) fn record_start(&mut self, now: Instant, size: V2Size) {
        (self.running_since, self.node_bytes_max) = (Some(now), Some(size.node_bytes));
    }

    pub(super) fn record_end(&mut self, now: Instant, is_complete: bool) {
        self.paused_until = self.running_since.take().map(|began| now + PAUSE_MIN.max(2 * (now - began)));
        (self.overhead_min, self.has_stayed_full, self.was_incomplete) = (None, true, !is_complete);
        // Otherwise the files may have dead rows that no measurement shows.
        self.node_bytes_max.take_if(|_| !is_complete);
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    /// The seconds in which compactions start, given the MiB of nodes and of rows in each, and a budget of 100 MiB.
    fn starts(sizes: &[(u64, u64)]) -> Vec<u64> {
        let (mut schedule, zero, mut seconds) = (V2Schedule::default(), Instant::now(), Vec::new());
        for (second, (nodes, rows)) in (0..).zip(sizes) {
            let size = V2Size { node_bytes: nodes << 20, stored_bytes: rows << 20 };
            let now = zero + Duration::from_secs(second);
            if schedule.is_due(now, size, 100 << 20) {
                schedule.record_start(now, size);
                schedule.record_end(now + Duration::from_secs(1), true);
                seconds.push(second);
            }
        }
        seconds
    }

    #[test]
    fn growth_and_data_that_fits_are_not_compacted() {
        assert!(starts(&[(0, 0), (90, 90), (120, 120), (120, 121)]).is_empty());
        assert!(starts(&[(300, 50), (250, 70), (90, 200)]).is_empty());
    }

    #[test]
    fn deletions_during_a_compaction_cause_another_after_a_pause() {
        assert_eq!(starts(&[(0, 0), (300, 110), (298, 112), (296, 111), (296, 111), (296, 111)]), [2, 5]);
    }

    #[test]
    fn rows_from_before_the_start_are_compacted_once_when_the_budget_fills() {
        assert_eq!(starts(&[(100, 70), (200, 101), (200, 101), (200, 101), (200, 101)]), [1]);
    }

    #[test]
    fn overwrites_are_compacted_only_while_that_helps() {
        assert_eq!(starts(&[(300, 70), (300, 85), (300, 70), (300, 75), (300, 85)]), [1, 4]);
        assert_eq!(starts(&[(300, 110), (300, 110), (300, 130), (300, 150), (300, 170)]), [0]);
    }
}
