//! Decides when the thread `gc` flushes the database, and releases the WAL or the history. It reads no clock and no disk.
//!
//! INVARIANT: the WAL is never released beyond the flushed index.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use types::Index;

use crate::space::plan::is_short_for_history;
use crate::space::wal_retention::WalState;

/// The quota is nearly reached from this percentage on.
const NEAR_QUOTA_PERCENT: u128 = 80;
/// While watches keep history, the database may grow by one part in this many of its free quota. The writes need the rest until
/// that history is removed, and its files are rewritten.
const RETAINED_GROWTH_DIVISOR: u64 = 8;

/// An idle member flushes if this many bytes are only in memory: once the disk is full, there may be no space for that,
/// and nothing can be freed without a flush.
const IDLE_FLUSH_BYTES: u64 = 4 << 20;
/// A member is idle after this time without a write.
const IDLE_AFTER: Duration = Duration::from_secs(2);
/// The applied index is noted after this many bytes of WAL, and at most this many times between two flushes.
const MARK_BYTES: u64 = 1 << 20;
const MARKS_MAX: usize = 128;

/// Estimates how much of the WAL a start would replay. RocksDB's own flushes tell only their index.
#[derive(Default)]
pub(crate) struct ReplayEstimate {
    /// The bytes of WAL that are known to be flushed.
    flushed_bytes: u64,
    /// Later indexes, with the bytes that were applied up to each.
    marks: VecDeque<(Index, u64)>,
}

impl ReplayEstimate {
    pub(crate) fn bytes(&self, applied_bytes: u64) -> u64 {
        applied_bytes - self.flushed_bytes
    }

    /// Everything is flushed that was applied until then.
    pub(crate) fn reset(&mut self, applied_bytes: u64) {
        *self = Self { flushed_bytes: applied_bytes, marks: VecDeque::new() };
    }

    pub(crate) fn update(&mut self, flushed: Index, applied: Index, applied_bytes: u64) {
        let marked = self.marks.back().map_or(self.flushed_bytes, |mark| mark.1);
        if applied_bytes >= marked + MARK_BYTES && self.marks.len() < MARKS_MAX {
            self.marks.push_back((applied, applied_bytes));
        }
        while let Some(&(_, bytes)) = self.marks.front().filter(|mark| mark.0 <= flushed) {
            self.flushed_bytes = bytes;
            self.marks.pop_front();
        }
    }
}

/// What the decision to flush depends on.
#[derive(Clone, Copy, Default)]
pub(crate) struct FlushState {
    pub(crate) applied: Index,
    /// The bytes of WAL that were applied since the last flush.
    pub(crate) replay_bytes: u64,
    pub(crate) unflushed_bytes: u64,
    pub(crate) is_amid_large_entry: bool,
    /// RocksDB's own flushes wait for space for full memtables. Smaller ones may still fit.
    pub(crate) are_flushes_paused: bool,
    /// See [`crate::space::plan::DiskPlan::defers_flushes`].
    pub(crate) defers_flushes: bool,
}

pub(crate) struct GcSchedule {
    /// The database is flushed when this many bytes of WAL would have to be replayed.
    replay_bytes_max: u64,
    /// The applied index, and since when it has not changed.
    active: (Index, Instant),
    /// The size that counted towards the quota when watches last kept no history.
    unretained_bytes: u64,
}

impl GcSchedule {
    pub(crate) fn new(now: Instant, replay_bytes_max: u64) -> Self {
        Self { replay_bytes_max, active: (Index(0), now), unretained_bytes: 0 }
    }

    pub(crate) fn is_flush_due(&mut self, now: Instant, state: FlushState) -> bool {
        if self.active.0 != state.applied || state.is_amid_large_entry {
            self.active = (state.applied, now);
        }
        state.replay_bytes > self.replay_bytes_max
            || (now - self.active.1 > IDLE_AFTER || state.are_flushes_paused)
                && state.unflushed_bytes >= IDLE_FLUSH_BYTES
                && (state.replay_bytes >= IDLE_FLUSH_BYTES || !state.defers_flushes)
    }

    /// Whether there is no space for the history of slow watchers. `counted` is the size that counts towards the `quota`.
    pub(crate) fn is_space_short(
        &mut self,
        state: WalState,
        is_history_kept: bool,
        counted: u64,
        quota: Option<u64>,
    ) -> bool {
        self.unretained_bytes = if is_history_kept { self.unretained_bytes.min(counted) } else { counted };
        let growth = counted - self.unretained_bytes;
        is_short_for_history(state.spare_bytes, state.database_bytes)
            || quota.is_some_and(|quota| {
                is_near_quota(counted, quota) || growth > (quota - counted) / RETAINED_GROWTH_DIVISOR
            })
    }
}

/// The last entry to delete from the WAL. `releasable` is the last that other members do not need, if there are any.
pub(crate) fn wal_release_end(
    flushed: Index,
    releasable: Option<Index>,
    archived: Index,
    is_disk_low: bool,
) -> Index {
    let end = flushed.min(releasable.unwrap_or(flushed));
    // A backup must not fill the disk. The archive then gets a gap, and a new snapshot.
    if is_disk_low { end } else { end.min(archived) }
}

fn is_near_quota(counted: u64, quota: u64) -> bool {
    u128::from(counted) * 100 >= u128::from(quota) * NEAR_QUOTA_PERCENT
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn written(replay_mib: u64, unflushed_mib: u64) -> FlushState {
        FlushState {
            replay_bytes: replay_mib * MIB,
            unflushed_bytes: unflushed_mib * MIB,
            ..FlushState::default()
        }
    }

    /// The first second in which a flush is due, if the writes go on for ten seconds.
    fn flush_second(state: FlushState) -> Option<u64> {
        let start = Instant::now();
        let mut schedule = GcSchedule::new(start, 64 * MIB);
        (0..100).find(|&second| {
            schedule.is_flush_due(
                start + Duration::from_secs(second),
                FlushState { applied: Index(second.min(10)), ..state },
            )
        })
    }

    #[test]
    fn own_flushes_of_the_database_shorten_the_replay() {
        let mut replay = ReplayEstimate::default();
        // Each entry has a mebibyte.
        let mebibytes = [(0, 10), (0, 20), (15, 30), (30, 40), (40, 40)].map(|(flushed, applied)| {
            replay.update(Index(flushed), Index(applied), applied * MIB);
            replay.bytes(applied * MIB) / MIB
        });
        assert_eq!(mebibytes, [10, 20, 20, 10, 0]);
        replay.update(Index(40), Index(50), 50 * MIB);
        replay.reset(60 * MIB);
        replay.update(Index(55), Index(60), 60 * MIB);
        assert_eq!(replay.bytes(60 * MIB), 0);
    }

    #[test]
    fn flush_waits_for_idleness_unless_the_replay_is_long() {
        assert_eq!(
            [written(65, 0), written(64, 4), written(64, 3)].map(flush_second),
            [Some(0), Some(13), None]
        );
        assert_eq!(flush_second(FlushState { is_amid_large_entry: true, ..written(64, 4) }), None);
    }

    #[test]
    fn almost_full_disk_flushes_at_once_but_defers_rows_that_free_little_wal() {
        let paused = |replay_mib, defers_flushes| {
            flush_second(FlushState { are_flushes_paused: true, defers_flushes, ..written(replay_mib, 4) })
        };
        assert_eq!([paused(3, false), paused(3, true), paused(4, true)], [Some(0), None, Some(0)]);
    }

    #[test]
    fn wal_is_kept_for_the_replay_and_the_peers_and_for_the_archive_while_there_is_space() {
        // The flushed index is 50. The results are for a disk with space, and for an almost full one.
        for (releasable, archived, ends) in [
            (None, 90, [50, 50]),
            (Some(70), 90, [50, 50]),
            (Some(30), 90, [30, 30]),
            (Some(30), 10, [10, 30]),
            (None, 10, [10, 50]),
        ] {
            let end = |is_low| wal_release_end(Index(50), releasable.map(Index), Index(archived), is_low).0;
            assert_eq!([false, true].map(end), ends, "{releasable:?}, {archived}");
        }
    }

    #[test]
    fn space_is_short_near_the_quota_or_the_end_of_the_disk_and_if_kept_history_grows() {
        let mut schedule = GcSchedule::new(Instant::now(), u64::MAX);
        for (is_kept, size, spare_bytes, is_short) in [
            (false, 60, 99, false),
            (true, 64, 99, false),
            (true, 65, 99, true),
            (false, 79, 99, false),
            (false, 80, 99, true),
            (false, 9, 9, true),
        ] {
            let state = WalState {
                applied: Index(0),
                applied_bytes: 0,
                database_bytes: size,
                spare_bytes,
                is_disk_low: false,
            };
            assert_eq!(schedule.is_space_short(state, is_kept, size, Some(100)), is_short, "{size}");
        }
    }
}
