//! Decides what a member may write, from measurements alone. Each kind of writer must leave a floor of free space:
//!
//! | writer | floor |
//! |---|---|
//! | backups | 128 MiB, or half of a small disk |
//! | writes of clients, and maintenance while they are accepted | the reserve: 64 MiB, or a quarter of a small disk |
//! | a snapshot from the leader | [`RECEIVED_SNAPSHOT_FLOOR_BYTES`] |
//! | a defragmentation that has room only for the live rows | five eighths of the reserve |
//! | writes of clients until that one ends | half of the reserve |
//! | entries beyond the preallocated WAL | a quarter of the reserve |
//! | ordinary flushes | [`Store::FLUSH_MARGIN_BYTES`] |
//! | the flush at a stop | [`shutdown_flush_floor`] |
//! | the unused segments of the WAL, at a start | [`OPEN_BYTES_MIN`] |
//! | flushes that free space | [`RECLAIM_MARGIN_BYTES`] |
//!
//! A plan can be 200 ms old, so the store measures again within its writes and flushes.

use stdx::DiskSpace;
use store::Store;

/// With less free space than the reserve, nothing is written that can wait. The reserve is at most this many bytes,
const RESERVE_BYTES_MAX: u64 = DiskSpace::RESERVE_BYTES;
/// and on a small disk, at most the size of the disk divided by this.
const RESERVE_DIVISOR: u64 = 4;
/// With less free space than the reserve divided by this, the disk counts as full.
const FULL_DIVISOR: u64 = 4;
/// Backups leave this much free for the member, in bytes: more than the reserve, with which it starts to refuse writes.
const BACKUP_RESERVE_BYTES_MAX: u64 = 2 * RESERVE_BYTES_MAX;
/// A snapshot from the leader is fetched only if it leaves this much free.
pub(crate) const RECEIVED_SNAPSHOT_FLOOR_BYTES: u64 = RESERVE_BYTES_MAX;
/// With less free space than this, the WAL makes room for the small files that RocksDB writes whenever it is opened.
pub(crate) const OPEN_BYTES_MIN: u64 = 8 << 20;
/// Removed rows of fewer bytes are not worth reclaiming, nor worth the last free space of a disk.
pub(crate) const DEAD_BYTES_MIN: u64 = 1 << 20;
/// Space is short for a flush if it is less than this many times the unflushed rows.
const AMPLE_SPACE_FACTOR: u64 = 8;
/// A flush that frees space may use all of it but this many bytes.
pub(crate) const RECLAIM_MARGIN_BYTES: u64 = 256 << 10;
/// The entries that a full disk accepts between two checks, in bytes.
const ALLOWANCE_BYTES_MAX: u64 = 4 << 20;
/// The same while rows fill the memory, so that their compaction can still be committed.
const ALLOWANCE_BYTES_MIN: u64 = 4 << 10;
/// Preallocated WAL that is kept for votes and for the entries of a leader, in bytes.
const WAL_RESERVE_BYTES: u64 = 1 << 20;
/// A disk is being filled if it has lost this many bytes of free space between two checks.
const FILLING_BYTES_MIN: u64 = 1 << 20;
/// The program that fills it may pause, so reclaiming waits for this many checks without such a loss.
const STEADY_CHECKS_MIN: u64 = 15;
/// A database fills its disk if it has this fraction of it, because the log and the reserve take much of a small one.
const FILLED_DISK_DIVISOR: u64 = 4;

/// How much space is left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SpaceLevel {
    Fine,
    // Less than the reserve.
    Low,
    // Almost nothing.
    Full,
}

impl SpaceLevel {
    fn maintenance_bytes(self, free: u64, reserve: u64) -> u64 {
        match self {
            Self::Fine => free.saturating_sub(reserve),
            Self::Low => free.saturating_sub(reserve / FULL_DIVISOR).max(free / 2),
            Self::Full => free / 2,
        }
    }

    /// To leave a level, some more free space is needed than to enter it, so that it does not change constantly.
    fn classify(free: u64, reserve: u64, before: Self) -> Self {
        let is_below = |bytes: u64, level: Self| {
            let more = if before >= level { bytes / 4 } else { 0 };
            free < bytes + more
        };
        if is_below(reserve / FULL_DIVISOR, Self::Full) {
            Self::Full
        } else if is_below(reserve, Self::Low) {
            Self::Low
        } else {
            Self::Fine
        }
    }
}

/// What a plan is made from. The sizes are in bytes.
#[derive(Clone, Copy)]
pub(super) struct DiskReading {
    pub(super) free: u64,
    pub(super) size: u64,
    pub(super) unflushed: u64,
    /// What a running defragmentation will still write, if it has reserved its space.
    pub(super) reserved: Option<u64>,
    /// Whether rows that cannot be flushed have used up their memory.
    pub(super) is_memory_full: bool,
}

/// What may be written until the next check of the disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskPlan {
    pub(super) level: SpaceLevel,
    /// All ones if it is not known.
    pub(crate) free: u64,
    pub(crate) reserve: u64,
    pub(super) is_memory_full: bool,
    /// The checks since the disk was last being filled.
    steady_checks: u64,
    /// What maintenance may use for a while, without causing a client's write to be refused.
    pub(crate) maintenance_bytes: u64,
    /// Whether only those flushes are made that free space. The rows of deletions would otherwise take the last space, which is
    /// needed to reclaim any. In memory, they vanish with the next compaction, which needs about as much memory again.
    pub(crate) defers_flushes: bool,
}

impl DiskPlan {
    /// The plan for a disk that was not measured.
    pub(super) const UNLIMITED: Self = Self {
        level: SpaceLevel::Fine,
        free: u64::MAX,
        reserve: 0,
        is_memory_full: false,
        steady_checks: 0,
        maintenance_bytes: u64::MAX,
        defers_flushes: false,
    };

    /// The plan that follows this one. `memory_for_rows` is costly, and only needed on an almost full disk.
    pub(super) fn next(&self, reading: DiskReading, memory_for_rows: impl FnOnce() -> u64) -> Self {
        let DiskReading { free, size, unflushed, reserved, is_memory_full } = reading;
        let free = free.saturating_sub(reserved.unwrap_or(0));
        let reserve = RESERVE_BYTES_MAX.min(size / RESERVE_DIVISOR);
        let is_borrowed = reserved.is_some() && !self.is_low() && free >= reserve / 2;
        let level = if is_memory_full {
            SpaceLevel::Full
        } else if is_borrowed {
            SpaceLevel::Fine
        } else {
            SpaceLevel::classify(free, reserve, self.level)
        };
        Self {
            level,
            free,
            reserve,
            is_memory_full,
            steady_checks: if self.free.saturating_sub(free) >= FILLING_BYTES_MIN {
                0
            } else {
                self.steady_checks + 1
            },
            maintenance_bytes: level.maintenance_bytes(free, reserve),
            defers_flushes: level > SpaceLevel::Fine && memory_for_rows() > unflushed + RESERVE_BYTES_MAX,
        }
    }

    /// Whether only essential writes are allowed.
    pub(crate) fn is_low(&self) -> bool {
        self.level > SpaceLevel::Fine
    }

    /// Whether the disk is almost full, and its free space can be relied on for reclaiming. While another program is still
    /// filling it, the flush of a defragmentation may find no space, which stops the member.
    pub(crate) fn may_reclaim(&self) -> bool {
        self.is_low() && self.steady_checks >= STEADY_CHECKS_MIN
    }

    /// What a step of a defragmentation may write, given a fresh measurement. A copy of the live rows may borrow from the reserve,
    /// because a disk without room for it fills for good.
    pub(crate) fn defragmentation_bytes(&self, free: u64, unflushed: u64, may_borrow: bool) -> u64 {
        let bytes = if may_borrow && !self.is_low() {
            free.saturating_sub(self.reserve / 8 * 5)
        } else {
            self.level.maintenance_bytes(free, self.reserve)
        };
        // A step begins with a flush of what was written since the last one.
        bytes.min(free.saturating_sub(unflushed + RECLAIM_MARGIN_BYTES))
    }

    fn is_losing_last_space(&self) -> bool {
        self.is_low() && self.steady_checks == 0
    }

    /// What a flush may write that can also wait.
    pub(crate) fn flush_bytes(&self) -> u64 {
        if self.is_losing_last_space() { 0 } else { self.free.saturating_sub(Store::FLUSH_MARGIN_BYTES) }
    }

    /// What RocksDB's own flushes may write.
    pub(super) fn automatic_flush_bytes(&self) -> u64 {
        if self.defers_flushes { 0 } else { self.flush_bytes() }
    }

    /// What RocksDB's own compactions may write. Even a tiny one that fails makes the next flush fail.
    pub(super) fn compaction_bytes(&self) -> u64 {
        if self.is_losing_last_space() { 0 } else { self.maintenance_bytes }
    }

    /// The entries that a full disk accepts until the next check, while any memory is left. `None` if it is not full.
    pub(super) fn entry_bytes(&self, preallocated_wal: u64) -> Option<u64> {
        // Half, because a write that does not fit into the rest of a segment leaves that unused.
        let fits = preallocated_wal.saturating_sub(WAL_RESERVE_BYTES) / 2;
        let allowance = if self.is_memory_full { ALLOWANCE_BYTES_MIN } else { ALLOWANCE_BYTES_MAX };
        (self.level == SpaceLevel::Full).then_some(fits.min(allowance))
    }
}

/// What the flush at a stop must leave. The last free space is for reclaiming, and the log has everything.
pub(crate) fn shutdown_flush_floor(free: u64) -> u64 {
    free / 4 * 3
}

/// Whether the flush of a defragmentation could take the space that its first compaction needs.
pub(crate) fn is_short_for_flush(free: u64, unflushed: u64) -> bool {
    unflushed > DEAD_BYTES_MIN.max(free / AMPLE_SPACE_FACTOR)
}

/// Whether the history of slow watchers could take the space for a copy of the database.
pub(crate) fn is_short_for_history(spare_bytes: u64, database_bytes: u64) -> bool {
    spare_bytes <= database_bytes
}

/// What backups may write to a disk, which need not be that of the member.
pub(super) fn backup_bytes(free: u64, size: u64) -> u64 {
    free.saturating_sub(BACKUP_RESERVE_BYTES_MAX.min(size / 2))
}

/// The bytes of rows that a deletion may have, in a database with `file_bytes`. Its compaction writes about as much again.
pub(crate) fn deletion_bytes(
    (free, size): (u64, u64),
    unflushed: u64,
    file_bytes: u64,
    memory_for_rows: u64,
) -> u64 {
    let on_disk = free.saturating_sub(unflushed + Store::FLUSH_MARGIN_BYTES);
    let room = on_disk.max(memory_for_rows.saturating_sub(unflushed) / 2);
    // Here only deleting leads out. No compaction removes the rows of the latest revision, so those must fit on the disk twice.
    if file_bytes >= size / FILLED_DISK_DIVISOR {
        room.min(Store::FLUSH_MARGIN_BYTES.max(free / 2))
    } else {
        room
    }
}

#[cfg(test)]
mod tests {
    use super::SpaceLevel::{Fine, Full, Low};
    use super::*;

    const MIB: u64 = 1 << 20;

    fn reading(free: u64, size: u64) -> DiskReading {
        DiskReading {
            free: free * MIB,
            size: size * MIB,
            unflushed: 10 * MIB,
            reserved: None,
            is_memory_full: false,
        }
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
            let (now, memory) = (reading(free, size), memory * MIB);
            let plan = DiskPlan::UNLIMITED.next(reading(before, size), || memory).next(now, || memory);
            let found = [
                backup_bytes(now.free, now.size),
                plan.maintenance_bytes,
                plan.flush_bytes(),
                plan.automatic_flush_bytes(),
                plan.compaction_bytes(),
                deletion_bytes((now.free, now.size), now.unflushed, 40 * MIB, memory),
            ];
            assert_eq!((plan.level, found), (level, expected.map(|mib| mib * MIB)), "{row:?}");
        }
    }

    #[test]
    fn full_disk_accepts_the_entries_that_fit_its_log_and_its_memory() {
        let entries = |free, is_memory_full, wal| {
            let reading = DiskReading { is_memory_full, ..reading(free, 1000) };
            DiskPlan::UNLIMITED.next(reading, || 0).entry_bytes(wal * MIB)
        };
        assert_eq!(entries(16, false, 64), None);
        assert_eq!([64, 3, 1].map(|wal| entries(15, false, wal)), [4 * MIB, MIB, 0].map(Some));
        assert_eq!(entries(500, true, 64), Some(4 << 10));
    }

    #[test]
    fn space_is_reclaimed_only_after_free_disk_space_stops_falling() {
        let mut plan = DiskPlan::UNLIMITED;
        let mut may_reclaim = |free| {
            plan = plan.next(reading(free, 1000), || 0);
            plan.may_reclaim()
        };
        assert_eq!(
            [200, 200, 60, 13, 13, 13, 12].map(&mut may_reclaim),
            [false; 7],
            "the other program has paused"
        );
        assert_eq!((1..100).find(|_| may_reclaim(12)), Some(STEADY_CHECKS_MIN));
        assert_eq!([40, 30].map(may_reclaim), [true, false]);
    }

    #[test]
    fn clients_leave_the_space_of_a_defragmentation_and_half_of_the_reserve() {
        let plan = DiskPlan::UNLIMITED.next(reading(300, 1000), || 0);
        assert_eq!(
            [false, true].map(|may_borrow| plan.defragmentation_bytes(300 * MIB, 0, may_borrow) / MIB),
            [236, 260]
        );
        let level =
            |free| plan.next(DiskReading { reserved: Some(260 * MIB), ..reading(free, 1000) }, || 0).level;
        assert_eq!([292, 291, 275].map(level), [Fine, Low, Full]);
    }

    #[test]
    fn space_levels_have_hysteresis() {
        let levels = |steps: &[u64]| {
            let mut level = SpaceLevel::Fine;
            let mut measure = |free: &u64| {
                level = SpaceLevel::classify(*free, 64, level);
                level
            };
            steps.iter().map(&mut measure).collect::<Vec<_>>()
        };
        assert_eq!(levels(&[64, 63, 64, 79, 80]), [Fine, Low, Low, Low, Fine]);
        assert_eq!(levels(&[16, 15, 19, 20, 16, 0, 80]), [Low, Full, Full, Low, Low, Full, Fine]);
    }
}
