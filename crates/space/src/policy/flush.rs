//! Decides when the thread `gc` flushes the database, and releases the WAL or the history.
//!
//! INVARIANT: the WAL is never released beyond the flushed index.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use types::Index;

use crate::limits::{GAIN_BYTES_MIN, NEAR_QUOTA_PERCENT};
use crate::reading::Reading;

/// While watches keep history, the database may grow by one part in this many of its free quota. The writes need the rest until
/// that history is removed, and its files are rewritten.
const RETAINED_GROWTH_DIVISOR: u64 = 8;

/// After this time without a write, a member flushes: once the disk is full, there may be no space for that, and nothing can
/// be freed without a flush.
const IDLE_AFTER: Duration = Duration::from_secs(2);
/// That flush waits until the memtables have this fraction of the database. Each flush writes rows that might soon have died in
/// memory, and adds a file to level 0, whose merge rewrites the rows below it.
const IDLE_DATABASE_DIVISOR: u64 = 8;
/// With little room, this fraction of the spare space is enough.
const IDLE_SPARE_DIVISOR: u64 = 64;
/// It waits for no longer than this, because another program can fill the disk in one step.
const IDLE_WAIT_MAX: Duration = Duration::from_mins(1);
/// The applied index is noted after this many bytes of WAL, and at most this many times between two flushes.
const MARK_BYTES: u64 = 1 << 20;
const MARKS_MAX: usize = 128;

/// Estimates how much of the WAL a start would replay. RocksDB's own flushes tell only their index.
#[derive(Default)]
pub struct ReplayEstimate {
    /// The bytes of WAL that are known to be flushed.
    flushed_bytes: u64,
    /// Later indexes, with the bytes that were applied up to each.
    marks: VecDeque<(Index, u64)>,
}

impl ReplayEstimate {
    /// The estimate, when `applied_bytes` of WAL have been applied since the start.
    pub fn bytes(&self, applied_bytes: u64) -> u64 {
        applied_bytes - self.flushed_bytes
    }

    /// Everything is flushed that was applied until then.
    pub fn reset(&mut self, applied_bytes: u64) {
        *self = Self { flushed_bytes: applied_bytes, marks: VecDeque::new() };
    }

    /// Takes the flushed and the applied position after a reading.
    pub fn update(&mut self, flushed: Index, applied: Index, applied_bytes: u64) {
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

/// Decides when the database is flushed, and when watches may keep no history.
pub struct FlushSchedule {
    /// The database is flushed when this many bytes of WAL would have to be replayed.
    replay_bytes_max: u64,
    applied: Index,
    /// Since when that index has not changed.
    idle_since: Instant,
    /// The size that counted towards the quota when watches last kept no history.
    unretained_bytes: u64,
}

impl FlushSchedule {
    /// For a member that starts `now`, and should replay at most `replay_bytes_max` of WAL at its next start.
    pub fn new(now: Instant, replay_bytes_max: u64) -> Self {
        Self { replay_bytes_max, applied: Index(0), idle_since: now, unretained_bytes: 0 }
    }

    /// `replay_bytes` is the WAL that was applied since the last flush.
    pub fn is_flush_due(&mut self, now: Instant, reading: &Reading, replay_bytes: u64) -> bool {
        if self.applied != reading.applied || reading.is_amid_large_entry {
            (self.applied, self.idle_since) = (reading.applied, now);
        }
        // On a volume of its own, the log gets room only by a flush, which takes none there.
        let is_log_short = reading.log.volume.id != reading.data.volume.id
            && replay_bytes > reading.log.spare_bytes().max(GAIN_BYTES_MIN);
        let worthwhile = (reading.database.total / IDLE_DATABASE_DIVISOR)
            .min(reading.data.spare_bytes().min(reading.log.spare_bytes()) / IDLE_SPARE_DIVISOR);
        let idle = now - self.idle_since;
        replay_bytes > self.replay_bytes_max
            || is_log_short
            || (idle > IDLE_AFTER || reading.are_flushes_paused)
                && reading.unflushed >= GAIN_BYTES_MIN
                && (reading.unflushed >= worthwhile || idle > IDLE_WAIT_MAX)
                && (replay_bytes >= GAIN_BYTES_MIN || !reading.data.defers_flushes)
    }

    /// Whether there is no space for the history of slow watchers, because it could take that of a merge or of the clients.
    pub fn is_space_short(&mut self, reading: &Reading, is_history_kept: bool) -> bool {
        let counted = reading.v3.total;
        self.unretained_bytes = if is_history_kept { self.unretained_bytes.min(counted) } else { counted };
        let growth = counted - self.unretained_bytes;
        reading.data.spare_bytes() <= reading.database.total
            || reading.quota.is_some_and(|quota| {
                u128::from(counted) * 100 >= u128::from(quota) * u128::from(NEAR_QUOTA_PERCENT)
                    || growth > (quota - counted) / RETAINED_GROWTH_DIVISOR
            })
    }
}

/// The last entry to delete from the WAL. `releasable` is the last that other members do not need, if there are any.
pub fn wal_release_end(
    flushed: Index,
    releasable: Option<Index>,
    archived: Index,
    is_disk_low: bool,
) -> Index {
    let end = flushed.min(releasable.unwrap_or(flushed));
    // A backup must not fill the disk. The archive then gets a gap, and a new snapshot.
    if is_disk_low { end } else { end.min(archived) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::tests::steady_plan;

    const MIB: u64 = 1 << 20;

    fn written(replay_mib: u64, unflushed_mib: u64) -> Reading {
        Reading { applied_wal_bytes: replay_mib * MIB, unflushed: unflushed_mib * MIB, ..Reading::default() }
    }

    /// The first second in which a flush is due, if the writes go on for ten seconds.
    fn flush_second(mut reading: Reading) -> Option<u64> {
        let start = Instant::now();
        let mut schedule = FlushSchedule::new(start, 64 * MIB);
        (0..100).find(|&second| {
            reading.applied = Index(second.min(10));
            schedule.is_flush_due(start + Duration::from_secs(second), &reading, reading.applied_wal_bytes)
        })
    }

    #[test]
    fn log_on_its_own_volume_is_released_before_it_fills_that() {
        let second =
            |(replay_mib, free)| flush_second(Reading { log: steady_plan(free), ..written(replay_mib, 0) });
        assert_eq!([(30, 94), (30, 93), (4, 10), (5, 10)].map(second), [None, Some(0), None, Some(0)]);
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
        assert_eq!(flush_second(Reading { is_amid_large_entry: true, ..written(64, 4) }), None);
    }

    #[test]
    fn idle_flush_waits_for_a_share_of_the_database_only_with_ample_room() {
        let second = |database: u64, spare: u64, mib: u64| {
            let plan = steady_plan(spare + 64);
            let mut reading = Reading { data: plan, log: plan, ..written(mib, mib) };
            reading.database.total = database * MIB;
            flush_second(reading)
        };
        let least_mib = |(database, spare)| (0..64).find(|mib| second(database, spare, *mib) == Some(13));
        assert_eq!([3, 4].map(|mib| second(160, 9999, mib)), [None, Some(71)]);
        assert_eq!(
            [(10, 9999), (160, 9999), (160, 640), (160, 200)].map(least_mib),
            [4, 20, 10, 4].map(Some)
        );
    }

    #[test]
    fn almost_full_disk_flushes_at_once_but_defers_rows_that_free_little_wal() {
        let paused = |replay_mib, defers_flushes| {
            let mut reading = Reading { are_flushes_paused: true, ..written(replay_mib, 4) };
            reading.data.defers_flushes = defers_flushes;
            flush_second(reading)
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
        let mut schedule = FlushSchedule::new(Instant::now(), u64::MAX);
        for (is_kept, size, spare, is_short) in [
            (false, 60, 99, false),
            (true, 64, 99, false),
            (true, 65, 99, true),
            (false, 79, 99, false),
            (false, 80, 99, true),
            (false, 9, 9, true),
        ] {
            let mut reading =
                Reading { data: steady_plan(spare + 64), quota: Some(100 * MIB), ..Reading::default() };
            (reading.v3.total, reading.database.total) = (size * MIB, size * MIB);
            assert_eq!(schedule.is_space_short(&reading, is_kept), is_short, "{size}");
        }
    }
}
