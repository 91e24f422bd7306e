//! Decides when the dead rows are measured, and when they are merged away. It reads no clock and no disk.
//!
//! Dead rows have an allowance: a quarter of the room that the live rows leave, in the quota and on the disk. The rest is for
//! the writes that arrive until a merge ends. A merge is due when they have used it up. A scan is due when a tenth of v3 may have
//! died, or when the estimates since the last one differ by enough to change the decision.
//!
//! INVARIANT: without writes or new free space, no merge is repeated that has finished or has found no room.

use std::time::{Duration, Instant};

use store::{DeadRows, SizeScope};

use crate::space::plan::DEAD_BYTES_MIN;

/// The allowance is this fraction of the room,
const ROOM_DIVISOR: u64 = 4;
/// but at most this fraction of v3's size,
const BLOATED_DIVISOR: u64 = 5;
/// and at least this fraction, because a merge rewrites all the rest.
const WORTHWHILE_DIVISOR: u64 = 20;
/// A scan is also made after this time, because the estimate of the removals can be too low.
const SCAN_INTERVAL: Duration = Duration::from_hours(1);
/// A merge that found no room is tried again after a scan, or when the free space has risen by this much,
const RETRY_FREE_BYTES: u64 = 4 << 20;
/// but not sooner than this.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// After any other failure, this time is enough too, because a reader may have been in its way.
const FAILURE_PAUSE: Duration = Duration::from_mins(1);
/// On an almost full disk, this much WAL is worth a defragmentation, whose flush releases it.
const RELEASABLE_WAL_BYTES: u64 = 4 << 20;

/// What the decisions depend on. The sizes are in bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct SpaceReading {
    pub(crate) v3: DeadRows,
    pub(crate) quota: Option<u64>,
    pub(crate) disk: DeadRows,
    pub(crate) free: u64,
    /// What maintenance may use of it.
    pub(crate) spare: u64,
    /// What a merge needs of it.
    pub(crate) merge_output: u64,
    pub(crate) is_disk_low: bool,
    /// It is false while something else takes the last free space.
    pub(crate) may_write: bool,
    /// A merge would copy the dead rows that a read-only view holds.
    pub(crate) has_view: bool,
    /// What a flush would leave of the space for ordinary flushes.
    pub(crate) room_after_flush: u64,
    pub(crate) applied_wal_bytes: u64,
    pub(crate) v2_node_bytes: u64,
}

impl SpaceReading {
    /// Each scope with its allowance. The wider one comes first.
    fn allowances(&self) -> [(SizeScope, DeadRows, u64); 2] {
        let of = |rows: DeadRows, room: u64| (room / ROOM_DIVISOR).max(rows.total / WORTHWHILE_DIVISOR);
        let disk_room = self.spare.saturating_add(self.disk.likely).saturating_sub(self.merge_output);
        let quota_room = self.quota.unwrap_or(u64::MAX).saturating_sub(self.v3.total - self.v3.likely);
        [
            (SizeScope::Disk, self.disk, of(self.disk, disk_room).max(DEAD_BYTES_MIN)),
            (SizeScope::Quota, self.v3, of(self.v3, quota_room).min(self.v3.total / BLOATED_DIVISOR)),
        ]
    }

    /// Whether hardly any room is left, so that a scan must not be paced.
    pub(crate) fn is_urgent(&self) -> bool {
        self.allowances().iter().any(|(_, rows, allowed)| *allowed <= rows.total / WORTHWHILE_DIVISOR)
    }

    /// The scope whose dead rows have used up their allowance. An almost full disk allows none.
    pub(crate) fn scope_to_merge(&self) -> Option<SizeScope> {
        let is_due = |(_, rows, allowed): &(_, DeadRows, u64)| {
            rows.likely >= DEAD_BYTES_MIN && (self.is_disk_low || rows.likely >= *allowed)
        };
        self.allowances().into_iter().find(is_due).map(|(scope, ..)| scope)
    }

    fn scope_to_scan(&self, v2_removed: u64) -> Option<SizeScope> {
        let is_due = |(scope, rows, allowed): &(_, DeadRows, u64)| {
            let removed = rows.removed + if *scope == SizeScope::Disk { v2_removed } else { 0 };
            let step = allowed.saturating_sub(rows.likely).clamp(allowed / 4, allowed / 2);
            removed.abs_diff(rows.grown) > step
                || *scope == SizeScope::Quota && removed > rows.total / BLOATED_DIVISOR / 2
                || self.is_disk_low && removed >= DEAD_BYTES_MIN
        };
        self.allowances().into_iter().find(is_due).map(|(scope, ..)| scope)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReclaimStep {
    Scan(SizeScope),
    Merge(SizeScope),
}

/// How the last defragmentation has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MergeResult {
    Done,
    NoRoom,
    Failed,
}

struct Attempt {
    /// The smaller of the free bytes at its start and at its end.
    free: u64,
    ended: Option<Instant>,
    was_followed_by_scan: bool,
}

pub(crate) struct ReclaimSchedule {
    scanned_at: Instant,
    /// The largest size of v2's nodes since their rows were scanned.
    v2_node_bytes_max: u64,
    attempt: Option<Attempt>,
    /// The applied bytes of the WAL at the last attempt since the disk became almost full.
    wal_bytes_at_attempt: Option<u64>,
}

impl ReclaimSchedule {
    pub(crate) fn new(now: Instant) -> Self {
        Self { scanned_at: now, v2_node_bytes_max: 0, attempt: None, wal_bytes_at_attempt: None }
    }

    /// Takes a reading from a time when no merge runs. The caller starts the step that it returns, and a merge ends a scan.
    pub(crate) fn next_step(
        &mut self,
        now: Instant,
        reading: &SpaceReading,
        last: MergeResult,
        is_scanning: bool,
    ) -> Option<ReclaimStep> {
        self.v2_node_bytes_max = self.v2_node_bytes_max.max(reading.v2_node_bytes);
        self.wal_bytes_at_attempt.take_if(|_| !reading.is_disk_low);
        let releases_wal = reading.is_disk_low
            && reading.room_after_flush > 0
            && reading.disk.total + reading.applied_wal_bytes >= DEAD_BYTES_MIN
            && self
                .wal_bytes_at_attempt
                .is_none_or(|bytes| reading.applied_wal_bytes - bytes >= RELEASABLE_WAL_BYTES);
        let may_retry = self.may_retry(now, reading, last) && !(is_scanning && self.attempt.is_some());
        let merge = reading
            .scope_to_merge()
            .filter(|_| may_retry && !reading.has_view)
            .or(releases_wal.then_some(SizeScope::Disk));
        if let Some(scope) = merge.filter(|_| reading.may_write) {
            self.attempt = Some(Attempt { free: reading.free, ended: None, was_followed_by_scan: false });
            self.wal_bytes_at_attempt = reading.is_disk_low.then_some(reading.applied_wal_bytes);
            return Some(ReclaimStep::Merge(scope));
        }
        if is_scanning {
            return None;
        }
        let changed = reading.scope_to_scan(self.v2_node_bytes_max - reading.v2_node_bytes);
        let hourly = if reading.is_disk_low { SizeScope::Disk } else { SizeScope::Quota };
        let scope = changed.or((now - self.scanned_at >= SCAN_INTERVAL).then_some(hourly))?;
        self.scanned_at = now;
        if scope == SizeScope::Disk {
            self.v2_node_bytes_max = reading.v2_node_bytes;
        }
        if let Some(attempt) = &mut self.attempt {
            attempt.was_followed_by_scan |= changed.is_some() || reading.v3.removed + reading.v3.grown > 0;
        }
        Some(ReclaimStep::Scan(scope))
    }

    fn may_retry(&mut self, now: Instant, reading: &SpaceReading, last: MergeResult) -> bool {
        let free = reading.free;
        self.attempt.take_if(|_| last == MergeResult::Done);
        let Some(attempt) = &mut self.attempt else { return true };
        if attempt.ended.is_none() {
            attempt.free = attempt.free.min(free);
        }
        let pause = now - *attempt.ended.get_or_insert(now);
        let has_changed =
            attempt.was_followed_by_scan || free.saturating_sub(attempt.free) >= RETRY_FREE_BYTES;
        // Only single groups of files could fit, and the writes of clients cause changes all the time.
        let is_unlikely = !reading.is_disk_low && reading.merge_output > free;
        has_changed && pause >= if is_unlikely { FAILURE_PAUSE } else { RETRY_PAUSE }
            || last == MergeResult::Failed && pause >= FAILURE_PAUSE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A database of 100 MiB. The sizes are in MiB.
    fn reading(dead: u64, removed: u64, quota: u64, spare: u64) -> SpaceReading {
        let mut rows = DeadRows::default();
        (rows.total, rows.likely, rows.removed) = (100 * MIB, dead * MIB, removed * MIB);
        SpaceReading {
            v3: rows,
            quota: Some(quota * MIB),
            disk: rows,
            free: spare * MIB,
            spare: spare * MIB,
            merge_output: (100 - dead) * MIB,
            may_write: true,
            ..SpaceReading::default()
        }
    }

    /// The seconds of the first ten minutes in which a step starts.
    fn steps(last: MergeResult, at: impl Fn(u64) -> SpaceReading) -> Vec<u64> {
        let start = Instant::now();
        let mut schedule = ReclaimSchedule::new(start);
        let starts = |second: &u64| {
            schedule.next_step(start + Duration::from_secs(*second), &at(*second), last, false).is_some()
        };
        (0..600).filter(starts).collect()
    }

    #[test]
    fn allowance_shrinks_with_the_room_in_the_quota_and_on_the_disk() {
        // The quota and the spare space, and the least MiB that cause a scan and a merge.
        for (quota, spare, expected) in [
            (999, 999, [11, 20]),
            (130, 999, [4, 10]),
            (100, 999, [3, 5]),
            (999, 124, [4, 12]),
            (999, 0, [3, 5]),
        ] {
            let scan = (0..99).find(|mib| reading(0, *mib, quota, spare).scope_to_scan(0).is_some());
            let merge = (0..99).find(|mib| reading(*mib, 0, quota, spare).scope_to_merge().is_some());
            assert_eq!([scan, merge], expected.map(Some), "{quota}, {spare}");
        }
    }

    #[test]
    fn member_that_is_full_of_live_rows_tries_once() {
        let full = |second: u64| SpaceReading {
            is_disk_low: true,
            room_after_flush: MIB,
            applied_wal_bytes: second * 1000,
            ..reading(0, 0, 100, 10)
        };
        assert_eq!(steps(MergeResult::NoRoom, full), [0]);
        assert!(steps(MergeResult::Done, |_| reading(4, 1, 100, 999)).is_empty());
    }

    #[test]
    fn refused_merge_is_repeated_after_removals_or_with_more_space() {
        let bloated =
            |second| reading(50, if second == 100 { 9 } else { 0 }, 999, if second < 200 { 10 } else { 20 });
        assert_eq!(steps(MergeResult::NoRoom, bloated), [0, 100, 101, 200]);
        assert_eq!(steps(MergeResult::Failed, |_| reading(50, 0, 999, 10))[..3], [0, 61, 122]);
    }

    #[test]
    fn deletions_of_v2_are_measured_only_when_the_disk_is_short() {
        let shrinking = |spare| {
            steps(MergeResult::Done, move |second| SpaceReading {
                v2_node_bytes: if second < 7 { 50 * MIB } else { 0 },
                ..reading(0, 0, 999, spare)
            })
        };
        assert_eq!([9999, 120].map(shrinking), [vec![], vec![7]]);
    }
}
