//! The floors and thresholds of disk space. Each kind of writer must leave a floor of free space on its volume, beside
//! what the [ledger](crate::Ledger) has reserved for others:
//!
//! | writer | floor |
//! |---|---|
//! | backups and sorts at their start, and merges beside another job | [`backup_floor`] |
//! | writes of clients, running backups and sorts, merges, a snapshot from the leader | the [`reserve`] |
//! | a merge that has room only for the live rows | `live_merge_floor` |
//! | writes of clients and checkpoints, while a merge runs | `borrowing_floor` |
//! | entries beyond the preallocated WAL | [`entry_floor`] |
//! | ordinary flushes | [`Store::FLUSH_MARGIN_BYTES`] |
//! | the flush at a stop | [`shutdown_flush_floor`] |
//! | the unused segments of the WAL, at a start | [`OPEN_BYTES_MIN`] |
//! | flushes that free space | [`RECLAIM_MARGIN_BYTES`] |

use std::time::Duration;

use backend::Store;
use stdx::DiskSpace;

/// The longest time between two readings.
pub const READING_INTERVAL: Duration = Duration::from_millis(200);
/// How long a write waits for space that a job has reserved.
pub const RESERVATION_WAIT_MAX: Duration = Duration::from_secs(1);

/// With less free space than this, a volume of this `size` is almost full, and nothing is written to it that can wait.
pub const fn reserve(size: u64) -> u64 {
    if size / 4 < DiskSpace::RESERVE_BYTES { size / 4 } else { DiskSpace::RESERVE_BYTES }
}

/// It is above the reserve, so that clients can go on writing during a backup.
pub const fn backup_floor(size: u64) -> u64 {
    2 * reserve(size)
}

/// A copy of the live rows may borrow from the reserve, because a volume without room for it fills for good.
pub(crate) const fn live_merge_floor(size: u64) -> u64 {
    reserve(size) / 8 * 5
}

/// The space of a merge comes back, so others may borrow from the reserve until then.
pub(crate) const fn borrowing_floor(size: u64) -> u64 {
    reserve(size) / 2
}

/// With less than this, a volume is full.
pub const fn entry_floor(size: u64) -> u64 {
    reserve(size) / 4
}

/// What the flush at a stop must leave. The last free space is for reclaiming, and the log has everything.
pub const fn shutdown_flush_floor(free: u64) -> u64 {
    free / 4 * 3
}

/// With less free space than this, the WAL makes room for the small files that RocksDB writes whenever it is opened.
pub const OPEN_BYTES_MIN: u64 = 8 << 20;
/// A flush that frees space may use all of it but this many bytes.
pub const RECLAIM_MARGIN_BYTES: u64 = 256 << 10;

/// A volume is being filled if it has lost this many bytes of free space within [`READING_INTERVAL`].
pub(crate) const FILLING_BYTES_MIN: u64 = 1 << 20;
/// The program that fills it may pause, so reclaiming waits for this many intervals without such a loss.
pub(crate) const STEADY_INTERVALS_MIN: u64 = 15;

/// The entries that a full volume accepts between two readings, in bytes.
pub const ALLOWANCE_BYTES_MAX: u64 = 4 << 20;
/// The same while rows fill the memory, so that their compaction can still be committed.
pub(crate) const ALLOWANCE_BYTES_MIN: u64 = 4 << 10;
/// The size of a segment of the WAL, unless a test has chosen a smaller one.
pub(crate) const SEGMENT_BYTES: u64 = 16 << 20;
/// Preallocated WAL that is kept for votes and for the entries of a leader, in bytes.
pub(crate) const WAL_RESERVE_BYTES: u64 = 1 << 20;
/// A volume also counts as full when rows that cannot be flushed exceed this many bytes. A deletion can exceed that by
/// itself, so one more allowance of entries may follow, such as its compaction.
pub const UNFLUSHED_BYTES_MAX: u64 = 128 << 20;

/// Less space than this is not worth a flush of its own, nor another attempt at a merge that found no room.
pub(crate) const GAIN_BYTES_MIN: u64 = 4 << 20;
/// Dead rows of fewer bytes are not worth a merge, nor the last free space of a volume.
pub const DEAD_BYTES_MIN: u64 = 1 << 20;
/// Dead rows may take this fraction of the room that the live rows leave. The rest is for the writes until a merge ends.
pub(crate) const ROOM_DIVISOR: u64 = 4;
/// Dead rows may take at most this fraction of v3's size.
pub const BLOATED_DIVISOR: u64 = 5;
/// They may take at least this fraction of it, because a merge rewrites all the rest.
pub(crate) const WORTHWHILE_DIVISOR: u64 = 20;
/// While they are being reclaimed, at most this fraction of v3 is exempt from the quota because it may be dead.
pub const EXEMPT_DIVISOR: u64 = 4;
/// The quota, or the budget of v2, is nearly reached from this percentage on.
pub(crate) const NEAR_QUOTA_PERCENT: u64 = 80;

/// The shortest pause before a merge is tried again that was deferred, or has found no room.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// The pause before an attempt is repeated that may have read all live rows in vain.
pub(crate) const FAILURE_PAUSE: Duration = Duration::from_mins(1);

/// Whether the flush of a merge could take the space that its first step needs.
pub fn is_short_for_flush(free: u64, unflushed: u64) -> bool {
    unflushed > DEAD_BYTES_MIN.max(free / 8)
}

/// The bytes of rows that a deletion may have, in a database with `file_bytes`. Its compaction writes about as much again.
pub fn deletion_bytes(
    DiskSpace { free, size }: DiskSpace,
    unflushed: u64,
    file_bytes: u64,
    memory_for_rows: u64,
) -> u64 {
    let on_disk = free.saturating_sub(unflushed + Store::FLUSH_MARGIN_BYTES);
    let room = on_disk.max(memory_for_rows.saturating_sub(unflushed) / 2);
    // The log and the reserve take much of a small disk, so a database with a quarter of it is what fills it. Then only a
    // deletion can free space. No compaction removes the rows of the latest revision, so those must fit on the disk twice.
    if file_bytes >= size / 4 { room.min(Store::FLUSH_MARGIN_BYTES.max(free / 2)) } else { room }
}

// Work that can wait stops before the clients do, and they stop before the log and the database.
const _: () = {
    let size = u64::MAX;
    assert!(backup_floor(size) > reserve(size) && reserve(size) > live_merge_floor(size));
    assert!(live_merge_floor(size) > borrowing_floor(size) && borrowing_floor(size) > entry_floor(size));
    assert!(entry_floor(size) > Store::FLUSH_MARGIN_BYTES && Store::FLUSH_MARGIN_BYTES >= OPEN_BYTES_MIN);
    assert!(borrowing_floor(size) >= 2 * SEGMENT_BYTES && entry_floor(size) >= SEGMENT_BYTES);
    assert!(OPEN_BYTES_MIN > DEAD_BYTES_MIN && DEAD_BYTES_MIN > RECLAIM_MARGIN_BYTES);
    assert!(EXEMPT_DIVISOR < BLOATED_DIVISOR && BLOATED_DIVISOR < WORTHWHILE_DIVISOR);
    assert!(READING_INTERVAL.as_millis() < RESERVATION_WAIT_MAX.as_millis());
};
