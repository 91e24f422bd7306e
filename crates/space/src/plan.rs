//! Decides what may be written to one volume, from measurements alone. [`crate::limits`] lists the floors.
//!
//! A plan can be 200 ms old, so the store measures again within its writes and flushes.

use backend::Store;
use stdx::DiskSpace;

use crate::ledger::{Reserved, Volume};
use crate::limits::{
    ALLOWANCE_BYTES_MAX, ALLOWANCE_BYTES_MIN, FILLING_BYTES_MIN, RECLAIM_MARGIN_BYTES, SEGMENT_BYTES,
    STEADY_INTERVALS_MIN, WAL_RESERVE_BYTES, backup_floor, borrowing_floor, entry_floor, live_merge_floor,
    reserve,
};

/// How much space is left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpaceLevel {
    /// At least the reserve.
    Fine,
    /// Less than the reserve.
    Low,
    /// Almost nothing.
    Full,
}

impl SpaceLevel {
    /// To leave a level, some more free space is needed than to enter it, so that it does not change constantly.
    fn classify(free: u64, size: u64, before: Self) -> Self {
        let is_below = |bytes: u64, level: Self| free < bytes + if before >= level { bytes / 4 } else { 0 };
        if is_below(entry_floor(size), Self::Full) {
            Self::Full
        } else if is_below(reserve(size), Self::Low) {
            Self::Low
        } else {
            Self::Fine
        }
    }
}

/// Whether a volume is being filled.
#[derive(Clone, Copy, Debug)]
struct Trend {
    /// The free space when the last interval ended.
    free: u64,
    /// The number of intervals since the volume was last being filled.
    steady_intervals: u64,
}

/// What may be written to a volume until the next reading.
#[derive(Clone, Copy, Debug)]
pub struct VolumePlan {
    /// The measurement that it was made from.
    pub volume: Volume,
    /// The entries of the ledger before that measurement.
    pub reserved: Reserved,
    /// It does not depend on the space that a merge takes for a while.
    pub level: SpaceLevel,
    trend: Trend,
    is_memory_full: bool,
    /// Whether only those flushes are made that free space. The rows of deletions would otherwise take the last space, which is
    /// needed to reclaim any. In memory, they vanish with the next compaction, which needs about as much memory again.
    pub defers_flushes: bool,
}

impl Default for VolumePlan {
    /// The plan for a volume that was not measured.
    fn default() -> Self {
        Self {
            volume: Volume::UNLIMITED,
            reserved: Reserved::default(),
            level: SpaceLevel::Fine,
            trend: Trend { free: u64::MAX, steady_intervals: 0 },
            is_memory_full: false,
            defers_flushes: false,
        }
    }
}

impl VolumePlan {
    /// The plan that follows this one. Only a reading that `ends_interval` moves the trend, because others come at any time.
    #[must_use]
    pub fn next(&self, volume: Volume, reserved: Reserved, ends_interval: bool) -> Self {
        let free = volume.free.saturating_add(reserved.returning);
        let is_filling = self.trend.free.saturating_sub(free) >= FILLING_BYTES_MIN;
        let steady_intervals = if is_filling { 0 } else { self.trend.steady_intervals + 1 };
        let trend = if ends_interval { Trend { free, steady_intervals } } else { self.trend };
        let level = SpaceLevel::classify(free, volume.size, self.level);
        Self { volume, reserved, level, trend, ..Self::default() }
    }

    /// Completes the plan of the database's volume. `is_memory_full` tells that rows which cannot be flushed have used up their
    /// memory. `memory_for_rows` is costly, and only needed on an almost full volume.
    #[must_use]
    pub fn with_rows(
        self,
        unflushed: u64,
        is_memory_full: bool,
        memory_for_rows: impl FnOnce() -> u64,
    ) -> Self {
        let level = if is_memory_full { SpaceLevel::Full } else { self.level };
        let defers_flushes =
            level > SpaceLevel::Fine && memory_for_rows() > unflushed + DiskSpace::RESERVE_BYTES;
        Self { level, is_memory_full, defers_flushes, ..self }
    }

    /// Whether only essential writes are allowed.
    pub fn is_low(&self) -> bool {
        self.level > SpaceLevel::Fine
    }

    /// Whether the writes of clients lack room only because of a reservation.
    pub fn is_reserved(&self) -> bool {
        !self.is_low() && self.unreserved_bytes() < borrowing_floor(self.volume.size)
    }

    fn unreserved_bytes(&self) -> u64 {
        self.volume.free.saturating_sub(self.reserved.firm)
    }

    /// Whether the free space can be relied on for a merge. While another program is still filling an almost full volume, the
    /// flush of a merge may find no space, which stops the member.
    pub(crate) fn may_merge(&self) -> bool {
        !self.is_low() || self.trend.steady_intervals >= STEADY_INTERVALS_MIN
    }

    /// What maintenance may use for a while without causing a client's write to be refused, if no other job runs.
    pub fn maintenance_bytes(&self) -> u64 {
        self.maintenance_bytes_of(self.volume.free)
    }

    /// What may be kept for others for a long time, such as the log for a member that lags.
    pub fn spare_bytes(&self) -> u64 {
        if self.is_low() { 0 } else { self.maintenance_bytes() }
    }

    fn maintenance_bytes_of(&self, free: u64) -> u64 {
        match self.level {
            SpaceLevel::Fine => free.saturating_sub(reserve(self.volume.size)),
            SpaceLevel::Low => free.saturating_sub(entry_floor(self.volume.size)).max(free / 2),
            SpaceLevel::Full => free / 2,
        }
    }

    /// What a step of a merge may write, given a fresh measurement.
    pub(crate) fn merge_bytes(&self, free: u64, unflushed: u64, may_borrow: bool) -> u64 {
        let bytes = if may_borrow && !self.is_low() {
            free.saturating_sub(live_merge_floor(self.volume.size))
        } else {
            self.maintenance_bytes_of(free)
        };
        // A step begins with a flush of what was written since the last one.
        bytes.min(free.saturating_sub(unflushed + RECLAIM_MARGIN_BYTES))
    }

    fn is_losing_last_space(&self) -> bool {
        self.is_low() && self.trend.steady_intervals == 0
    }

    /// What a flush may write that can also wait.
    pub fn flush_bytes(&self) -> u64 {
        if self.is_losing_last_space() {
            return 0;
        }
        self.unreserved_bytes().saturating_sub(Store::FLUSH_MARGIN_BYTES)
    }

    /// What RocksDB's own flushes may write.
    pub fn automatic_flush_bytes(&self) -> u64 {
        if self.defers_flushes { 0 } else { self.flush_bytes() }
    }

    /// What RocksDB's own compactions may write. Even a tiny one that fails makes the next flush fail. They take turns with the steps
    /// of a merge, so only the other jobs count.
    pub fn compaction_bytes(&self) -> u64 {
        match self.reserved.requested {
            _ if self.is_losing_last_space() => 0,
            0 => self.maintenance_bytes(),
            requested => {
                self.volume.free.saturating_sub(requested).saturating_sub(backup_floor(self.volume.size))
            }
        }
    }

    fn is_full(&self) -> bool {
        self.level == SpaceLevel::Full || self.unreserved_bytes() < entry_floor(self.volume.size)
    }
}

/// The entries that a member with a full volume accepts until the next reading, while any memory is left. `None` if it has none.
pub fn entry_bytes(data: &VolumePlan, log: &VolumePlan, preallocated_wal: u64) -> Option<u64> {
    // A segment that the WAL needs and cannot create stops the member. Beside a reservation, a flush may take the space of one.
    let segments = if log.is_reserved() { 2 } else { 1 };
    let lacks_segment = preallocated_wal < SEGMENT_BYTES && log.unreserved_bytes() < segments * SEGMENT_BYTES;
    // Half, because a write that does not fit into the rest of a segment leaves that unused.
    let fits = preallocated_wal.saturating_sub(WAL_RESERVE_BYTES) / 2;
    let allowance = if data.is_memory_full { ALLOWANCE_BYTES_MIN } else { ALLOWANCE_BYTES_MAX };
    (data.is_full() || log.is_full() || lacks_segment).then_some(fits.min(allowance))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::SpaceLevel::{Fine, Full, Low};
    use super::*;
    use crate::limits::deletion_bytes;

    const MIB: u64 = 1 << 20;
    const UNFLUSHED: u64 = 10 * MIB;

    fn volume(free: u64, size: u64) -> Volume {
        Volume { id: 1, free: free * MIB, size: size * MIB }
    }

    /// The plan for a large volume that has had this many MiB free for a long time.
    pub(crate) fn steady_plan(free: u64) -> VolumePlan {
        (0..=STEADY_INTERVALS_MIN).fold(VolumePlan::default(), |plan, _| after(&plan, free, 100_000))
    }

    fn after(plan: &VolumePlan, free: u64, size: u64) -> VolumePlan {
        plan.next(volume(free, size), Reserved::default(), true)
    }

    #[test]
    fn each_writer_leaves_its_floor() {
        // In MiB: the size, the free space before and now, and the memory for rows. Then the level, and the bytes of backups,
        // maintenance, flushes, automatic flushes, compactions and deletions.
        let table = [
            ([1000, 500, 500, 0], Fine, [372, 436, 492, 492, 436, 482]),
            ([1000, 500, 64, 900], Fine, [0, 0, 56, 56, 0, 445]),
            ([1000, 60, 60, 74], Low, [0, 44, 52, 52, 44, 42]),
            ([1000, 60, 60, 76], Low, [0, 44, 52, 0, 44, 42]),
            ([1000, 61, 60, 0], Low, [0, 44, 0, 0, 0, 42]),
            ([1000, 60, 70, 0], Low, [0, 54, 62, 62, 54, 52]),
            ([1000, 20, 20, 50], Low, [0, 10, 12, 12, 10, 20]),
            ([1000, 14, 14, 0], Full, [0, 7, 6, 6, 7, 0]),
            ([1000, 14, 4, 0], Full, [0, 2, 0, 0, 0, 0]),
            ([128, 80, 80, 900], Fine, [16, 48, 72, 72, 48, 40]),
            ([128, 10, 10, 900], Low, [0, 5, 2, 0, 5, 8]),
        ];
        for (row @ [size, before, free, memory], level, expected) in table {
            let (now, memory) = (volume(free, size), memory * MIB);
            let plan = after(&after(&VolumePlan::default(), before, size), free, size);
            let plan = plan.with_rows(UNFLUSHED, false, || memory);
            let found = [
                now.backup_bytes(),
                plan.maintenance_bytes(),
                plan.flush_bytes(),
                plan.automatic_flush_bytes(),
                plan.compaction_bytes(),
                deletion_bytes(DiskSpace { free: now.free, size: now.size }, UNFLUSHED, 40 * MIB, memory),
            ];
            assert_eq!((plan.level, found), (level, expected.map(|mib| mib * MIB)), "{row:?}");
        }
    }

    #[test]
    fn full_disk_accepts_the_entries_that_fit_its_log_and_its_memory() {
        let entries = |free, is_memory_full, wal| {
            let plan = steady_plan(free).with_rows(UNFLUSHED, is_memory_full, || 0);
            entry_bytes(&plan, &plan, wal * MIB)
        };
        assert_eq!([entries(16, false, 64), entries(16, false, 3)], [None; 2]);
        let small = after(&VolumePlan::default(), 15, 128);
        assert_eq!([16, 3].map(|wal| entry_bytes(&small, &small, wal * MIB)), [None, Some(MIB)]);
        assert_eq!([64, 3, 1].map(|wal| entries(15, false, wal)), [4 * MIB, MIB, 0].map(Some));
        assert_eq!(entries(500, true, 64), Some(4 << 10));
    }

    #[test]
    fn space_is_reclaimed_only_after_free_disk_space_stops_falling() {
        let mut plan = VolumePlan::default();
        let mut may_merge = |free| {
            plan = after(&plan, free, 1000).next(volume(free, 1000), Reserved::default(), false);
            plan.may_merge()
        };
        assert_eq!([200, 200].map(&mut may_merge), [true; 2]);
        assert_eq!([60, 13, 13, 13, 12].map(&mut may_merge), [false; 5], "the other program has paused");
        assert_eq!((1..100).find(|_| may_merge(12)), Some(STEADY_INTERVALS_MIN));
        assert_eq!([40, 30].map(may_merge), [true, false]);
    }

    #[test]
    fn clients_leave_the_space_of_a_merge_and_half_of_the_reserve() {
        let plan = steady_plan(300);
        assert_eq!(
            [false, true].map(|may_borrow| plan.merge_bytes(300 * MIB, 0, may_borrow) / MIB),
            [236, 260]
        );
        for written in [0, 250] {
            let reserved =
                Reserved { firm: (260 - written) * MIB, returning: written * MIB, ..Reserved::default() };
            let limits = |free: u64| {
                let plan = plan.next(volume(free - written, 1000), reserved, true);
                (plan.level, plan.is_reserved(), entry_bytes(&plan, &plan, 32 * MIB).is_some())
            };
            assert_eq!(
                [292, 291, 275].map(limits),
                [(Fine, false, false), (Fine, true, false), (Fine, true, true)]
            );
        }
    }

    #[test]
    fn space_levels_have_hysteresis() {
        let levels = |steps: &[u64]| {
            let mut level = SpaceLevel::Fine;
            let mut measure = |free: &u64| {
                level = SpaceLevel::classify(*free, 256, level);
                level
            };
            steps.iter().map(&mut measure).collect::<Vec<_>>()
        };
        assert_eq!(levels(&[64, 63, 64, 79, 80]), [Fine, Low, Low, Low, Fine]);
        assert_eq!(levels(&[16, 15, 19, 20, 16, 0, 80]), [Low, Full, Full, Low, Low, Full, Fine]);
    }
}
