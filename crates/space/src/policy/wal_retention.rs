//! Decides how much of the applied WAL is kept for members that lag.
//!
//! A fixed amount is always kept. A snapshot costs as much as the database is large, and a member that is slow for a moment
//! would need one after another under heavy writes. So the leader of a large database keeps more, while a member needs it.

use std::collections::VecDeque;

use types::Index;

use crate::reading::Reading;

/// The amount of kept WAL is known with an accuracy of one part in this many.
const MILESTONES: u64 = 16;
/// While the disk is almost full, only one part in this many is kept.
const KEPT_DIVISOR_LOW_DISK: u64 = 4;
/// For a member that needs it, the fixed amount is kept once for each this many bytes of the database.
const DATABASE_BYTES_PER_KEPT: u64 = 256 << 20;

/// The size of the applied WAL at some of its indexes.
pub struct WalRetention {
    /// The bytes that are always kept.
    kept: u64,
    /// How many bytes of WAL there are before an index, oldest first, counted from the WAL's beginning at the start.
    milestones: VecDeque<(Index, u64)>,
    /// How many of them had been applied before the start.
    initial_bytes: u64,
}

impl WalRetention {
    /// Measures a WAL that was applied up to `applied`.
    pub fn measure(wal: &wal::WalReader, applied: Index, kept: u64) -> Self {
        let known = wal.sample_entry_byte_offsets((kept / MILESTONES).max(1));
        let is_applied = |&(index, _): &(u64, u64)| index <= applied.0;
        let mut milestones: VecDeque<_> =
            known.into_iter().take_while(is_applied).map(|(index, bytes)| (Index(index), bytes)).collect();
        let initial_bytes = milestones.back().map_or(0, |(_, bytes)| *bytes);
        if milestones.is_empty() {
            milestones.push_back((applied, 0));
        }
        Self { kept, milestones, initial_bytes }
    }

    /// Records the reading, and returns the last entry that need not be kept. `matched` has the last entry of each member
    /// that can continue from this WAL.
    pub fn releasable_index(&mut self, reading: &Reading, matched: impl Iterator<Item = Index>) -> Index {
        let bytes = self.initial_bytes + reading.applied_wal_bytes;
        if self.milestones.back().is_none_or(|(_, last)| bytes > last + self.kept / MILESTONES) {
            self.milestones.push_back((reading.applied, bytes));
        }
        let (kept, kept_max) = if reading.log.is_low() {
            (self.kept / KEPT_DIVISOR_LOW_DISK, self.kept / KEPT_DIVISOR_LOW_DISK)
        } else {
            let wanted = self.kept.saturating_mul(reading.database.total / DATABASE_BYTES_PER_KEPT);
            (self.kept, wanted.min(reading.log.spare_bytes()).max(self.kept))
        };
        while self.milestones.get(1).is_some_and(|(_, next)| bytes - next >= kept_max) {
            self.milestones.pop_front();
        }
        let end_keeping = |kept: u64| {
            let last = self.milestones.iter().rfind(|(_, before)| bytes - before >= kept);
            last.map_or(Index(0), |(index, _)| *index)
        };
        let oldest = end_keeping(kept_max);
        matched.filter(|matched| *matched >= oldest).fold(end_keeping(kept), Index::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::tests::steady_plan;

    const MIB: u64 = 1 << 20;

    /// The result after 1,000 entries of 5 MiB, where one follower has them all.
    fn releasable(database_mib: u64, is_disk_low: bool, slowest: u64) -> u64 {
        releasable_with_free(database_mib, if is_disk_low { 10 } else { 99_999 }, slowest)
    }

    fn releasable_with_free(database_mib: u64, free_mib: u64, slowest: u64) -> u64 {
        let mut reading = Reading { log: steady_plan(free_mib), ..Reading::default() };
        reading.database.total = database_mib * MIB;
        let mut retention =
            WalRetention { kept: 64 * MIB, milestones: [(Index(0), 0)].into(), initial_bytes: 0 };
        let results = (1..=1000).map(|index| {
            let applied = Index(index);
            (reading.applied, reading.applied_wal_bytes) = (applied, index * 5 * MIB);
            retention.releasable_index(&reading, [applied, applied.min(Index(slowest))].into_iter()).0
        });
        results.collect::<Vec<_>>()[999]
    }

    #[test]
    fn fixed_amount_is_kept_if_no_member_lags() {
        assert_eq!([releasable(1, false, 1000), releasable(10_240, false, 1000)], [987, 987]);
    }

    #[test]
    fn lagging_member_keeps_up_to_a_quarter_of_a_large_database() {
        assert_eq!([releasable(10_240, false, 900), releasable(10_240, false, 488)], [900, 488]);
        assert_eq!([releasable(10_240, false, 487), releasable(500, false, 900)], [987, 987]);
    }

    #[test]
    fn lagging_member_keeps_no_more_than_the_disk_can_spare() {
        assert_eq!([500, 495].map(|spare_mib| releasable_with_free(10_240, spare_mib + 64, 900)), [900, 987]);
    }

    #[test]
    fn almost_full_disk_keeps_little_for_anybody() {
        assert_eq!(releasable(10_240, true, 900), 996);
    }
}
