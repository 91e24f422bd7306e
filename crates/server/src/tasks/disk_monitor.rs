//! Watches the free space on the disks that this member writes to.
//!
//! A nearly full disk affects the cluster as little as possible. First, this member rejects its clients' writes, and
//! omits what can wait. When almost nothing is left, it transfers the leadership if it has it, and accepts only
//! the entries that fit into the preallocated WAL and into memory. So deletes and compactions are still committed if all
//! disks are full. Otherwise the others continue, and it catches up when there is space again. It only stops if a write
//! fails.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use store::Store;
use types::MemberId;
use wal::WalReader;

use crate::node::Node;

/// With less free space than the reserve, nothing is written that can wait. The reserve is at most this many bytes,
const RESERVE_BYTES_MAX: u64 = 64 << 20;
/// and on a small disk, at most the size of the disk divided by this.
const RESERVE_DIVISOR: u64 = 4;
/// With less free space than the reserve divided by this, the disk counts as full.
const FULL_DIVISOR: u64 = 4;
/// It also does when rows that cannot be flushed fill the memory, or exceed this many bytes.
const UNFLUSHED_BYTES_MAX: u64 = 128 << 20;
/// A deletion can exceed that by itself. So this many bytes of entries may still follow, such as its compaction.
const EXCESS_WAL_BYTES_MAX: u64 = 4 << 20;
/// The entries that a full disk accepts between two checks, in bytes.
const ALLOWANCE_BYTES_MAX: u64 = 4 << 20;
/// The same while rows fill the memory, so that their compaction can still be committed.
const ALLOWANCE_BYTES_MIN: u64 = 4 << 10;
/// Preallocated WAL that is kept for votes and for the entries of a leader, in bytes.
const WAL_RESERVE_BYTES: u64 = 1 << 20;
/// When a failed leadership transfer is tried again. During a transfer, no write is accepted.
const TRANSFER_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Backups leave this much free for the member, in bytes: more than the reserve, with which it starts to refuse writes.
const BACKUP_RESERVE_BYTES_MAX: u64 = 2 * RESERVE_BYTES_MAX;

/// The space that backups may use on the disk of `dir`, in bytes.
pub(crate) fn backup_free_bytes(dir: &Path) -> io::Result<u64> {
    let stdx::DiskSpace { free, size, .. } = stdx::DiskSpace::measure(dir)?;
    Ok(free.saturating_sub(BACKUP_RESERVE_BYTES_MAX.min(size / 2)))
}

/// Whether only those flushes are made that free space. The rows of deletions would otherwise take the last space, which is
/// needed to reclaim any. In memory, they vanish with the next compaction, which needs about as much memory again.
pub(crate) fn defers_flushes(node: &Node, store: &Store) -> bool {
    node.write_space.is_disk_low()
        && node.memory.room_for_rows(store) > store.unflushed_bytes() + RESERVE_BYTES_MAX
}

/// How much space is left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SpaceLevel {
    Fine,
    // Less than the reserve.
    Low,
    // Almost nothing.
    Full,
}

impl SpaceLevel {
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

/// The disk with the least free space.
struct DiskSpace<'a> {
    free: u64,
    reserve: u64,
    dir: &'a PathBuf,
}

/// The free space on the disks of a member.
pub(crate) struct DiskMonitor {
    dirs: Vec<PathBuf>,
    wal: WalReader,
    level: SpaceLevel,
    last_transfer: Option<Instant>,
    /// The applied bytes of the WAL when the unflushed rows were last within their limit.
    applied_bytes_within_limit: u64,
}

impl DiskMonitor {
    /// Watches the disks that contain these directories.
    pub(crate) fn new(dirs: Vec<PathBuf>, wal: WalReader) -> Self {
        Self { dirs, wal, level: SpaceLevel::Fine, last_transfer: None, applied_bytes_within_limit: 0 }
    }

    /// Checks the disks, and reacts if necessary.
    pub(crate) fn check_disks(&mut self, node: &Node, store: &Store, member: MemberId) {
        let applied_bytes = node.shared.applied_wal_bytes();
        if !store.are_flushes_paused() || store.unflushed_bytes() < UNFLUSHED_BYTES_MAX {
            self.applied_bytes_within_limit = applied_bytes;
        }
        let Some(disk) = self.fullest_disk() else { return };
        let is_over_limit = applied_bytes - self.applied_bytes_within_limit > EXCESS_WAL_BYTES_MAX;
        let is_memory_full = is_over_limit || node.memory.is_filled_by_unflushed(store);
        let level = if is_memory_full {
            SpaceLevel::Full
        } else {
            SpaceLevel::classify(disk.free, disk.reserve, self.level)
        };
        let budget = match level {
            SpaceLevel::Fine => disk.free.saturating_sub(disk.reserve),
            SpaceLevel::Low => disk.free.saturating_sub(disk.reserve / FULL_DIVISOR).max(disk.free / 2),
            SpaceLevel::Full => disk.free / 2,
        };
        node.write_space.record_disk_space(disk.free, budget, level > SpaceLevel::Fine);
        let flush_budget =
            if defers_flushes(node, store) { 0 } else { node.write_space.flush_budget_bytes() };
        store.pause_flushes_if_disk_low(flush_budget);
        // Even a tiny compaction that fails makes the next flush fail.
        store.limit_compactions(if node.write_space.is_disk_filling() { 0 } else { budget });
        log_level_change(&disk, self.level, level);
        if (level == SpaceLevel::Full) != (self.level == SpaceLevel::Full) {
            node.driver.set_disk_full(level == SpaceLevel::Full);
        }
        if level == SpaceLevel::Full {
            // Half, because a write that does not fit into the rest of a segment leaves that unused.
            let fits = self.wal.preallocated_bytes().saturating_sub(WAL_RESERVE_BYTES) / 2;
            let allowance = if is_over_limit || node.memory.is_exhausted(store) {
                0
            } else {
                fits.min(if is_memory_full { ALLOWANCE_BYTES_MIN } else { ALLOWANCE_BYTES_MAX })
            };
            node.driver.set_full_disk_allowance(allowance as usize);
        }
        self.level = level;
        let may_offer = self.last_transfer.is_none_or(|since| since.elapsed() > TRANSFER_RETRY_INTERVAL);
        if level == SpaceLevel::Full
            && may_offer
            && node.shared.is_leader()
            && node.transfer_leadership(member)
        {
            self.last_transfer = Some(Instant::now());
        }
    }

    fn fullest_disk(&self) -> Option<DiskSpace<'_>> {
        // If a disk cannot be checked, the next write to it reports the error.
        let disks = self.dirs.iter().filter_map(|dir| {
            let stdx::DiskSpace { free, size, .. } = stdx::DiskSpace::measure_if_known(dir)?;
            Some(DiskSpace { free, reserve: RESERVE_BYTES_MAX.min(size / RESERVE_DIVISOR), dir })
        });
        disks.min_by_key(|disk| disk.free)
    }
}

fn log_level_change(disk: &DiskSpace, before: SpaceLevel, now: SpaceLevel) {
    let dir = disk.dir.display();
    if before == SpaceLevel::Fine && now > SpaceLevel::Fine {
        tracing::error!(
            folder = %dir, { "free-bytes" } = disk.free, { "reserve-bytes" } = disk.reserve,
            "the disk is almost full: this member rejects writes that need space, and still answers \
             reads; free some space, and it accepts writes again"
        );
    }
    if before < SpaceLevel::Full && now == SpaceLevel::Full {
        tracing::error!(
            folder = %dir, { "free-bytes" } = disk.free,
            "the disk is full: this member accepts only the entries that its log has room for, and then the others \
             continue without it; free some space, and it catches up"
        );
    }
    if before > SpaceLevel::Fine && now == SpaceLevel::Fine {
        tracing::info!(folder = %dir, { "free-bytes" } = disk.free, "the disk has free space again: accepting writes");
    }
}

#[cfg(test)]
mod tests {
    use super::SpaceLevel::{self, Fine, Full, Low};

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
