//! Decides when the dead rows are measured, and when they are merged away.
//!
//! Dead rows have an allowance: a quarter of the room that the live rows leave, in the quota and on the disk. The rest is for
//! the writes that arrive until a merge ends. A merge is due when they have used it up. A scan is due when a tenth of v3 may have
//! died, or when the estimates since the last one differ by enough to change the decision.
//!
//! INVARIANT: without writes or new free space, no merge is repeated that has finished or has found no room.

use std::time::{Duration, Instant};

use backend::{DeadRows, SizeScope};

use crate::limits::{
    BLOATED_DIVISOR, DEAD_BYTES_MIN, FAILURE_PAUSE, GAIN_BYTES_MIN, RETRY_PAUSE, ROOM_DIVISOR,
    WORTHWHILE_DIVISOR,
};
use crate::policy::{Job, MergeResult, Trigger};
use crate::reading::Reading;

/// A scan is also made after this time, because the estimate of the removals can be too low.
const SCAN_INTERVAL: Duration = Duration::from_hours(1);
/// If the removed rows would matter unless they compress well, that time is one second for this much of v3.
const SCAN_BYTES_PER_SECOND: u64 = 4 << 20;

/// The dead rows of a scope, and how many bytes of them are allowed.
#[derive(Clone, Copy)]
struct Allowance {
    scope: SizeScope,
    rows: DeadRows,
    allowed: u64,
}

impl Reading {
    /// The wider scope comes first.
    fn allowances(&self) -> [Allowance; 2] {
        let of = |rows: DeadRows, room: u64| (room / ROOM_DIVISOR).max(rows.total / WORTHWHILE_DIVISOR);
        let spare = self.data.maintenance_bytes();
        let disk_room = spare.saturating_add(self.database.likely).saturating_sub(self.merge_output);
        let quota_room = self.quota.unwrap_or(u64::MAX).saturating_sub(self.v3.total - self.v3.likely);
        [
            Allowance {
                scope: SizeScope::Disk,
                rows: self.database,
                allowed: of(self.database, disk_room).max(DEAD_BYTES_MIN),
            },
            Allowance {
                scope: SizeScope::Quota,
                rows: self.v3,
                allowed: of(self.v3, quota_room).min(self.v3.total / BLOATED_DIVISOR),
            },
        ]
    }

    /// Whether hardly any room is left, so that a scan must not be paced.
    pub fn is_urgent(&self) -> bool {
        self.allowances()
            .iter()
            .any(|Allowance { rows, allowed, .. }| *allowed <= rows.total / WORTHWHILE_DIVISOR)
    }

    /// The scope whose dead rows have used up their allowance. An almost full disk allows none.
    pub(super) fn scope_to_merge(&self) -> Option<SizeScope> {
        let is_due = |Allowance { rows, allowed, .. }: &Allowance| {
            rows.likely >= DEAD_BYTES_MIN && (self.data.is_low() || rows.likely >= *allowed)
        };
        self.allowances().into_iter().find(is_due).map(|allowance| allowance.scope)
    }

    fn scan_interval(&self) -> Duration {
        let [_, Allowance { rows, allowed, .. }] = self.allowances();
        let may_matter = rows.removed_max >= DEAD_BYTES_MIN.max(allowed.saturating_sub(rows.likely));
        if may_matter {
            SCAN_INTERVAL.min(Duration::from_secs(rows.total / SCAN_BYTES_PER_SECOND))
        } else {
            SCAN_INTERVAL
        }
    }

    fn scope_to_scan(&self, v2_removed: u64) -> Option<SizeScope> {
        let is_due = |Allowance { scope, rows, allowed }: &Allowance| {
            let removed = rows.removed + if *scope == SizeScope::Disk { v2_removed } else { 0 };
            let step = allowed.saturating_sub(rows.likely).clamp(allowed / 4, allowed / 2);
            removed.abs_diff(rows.grown) > step
                || *scope == SizeScope::Quota && removed > rows.total / BLOATED_DIVISOR / 2
                || self.data.is_low() && removed >= DEAD_BYTES_MIN
        };
        self.allowances().into_iter().find(is_due).map(|allowance| allowance.scope)
    }
}

/// A merge that has not succeeded yet.
struct Attempt {
    /// The smaller of the free bytes at its start and at its end.
    free: u64,
    /// It has failed for another reason than the room, perhaps because a reader was in its way.
    has_failed: bool,
    ended: Option<Instant>,
    was_followed_by_scan: bool,
}

pub(super) struct DeadRowSchedule {
    scanned_at: Instant,
    /// The largest size of v2's nodes since their rows were scanned.
    v2_node_bytes_max: u64,
    attempt: Option<Attempt>,
    /// The applied bytes of the WAL at the last attempt since the disk became almost full.
    wal_bytes_at_attempt: Option<u64>,
}

impl DeadRowSchedule {
    pub(super) fn new(now: Instant) -> Self {
        Self { scanned_at: now, v2_node_bytes_max: 0, attempt: None, wal_bytes_at_attempt: None }
    }

    /// Takes a reading from a time when no merge runs. The caller starts the job that it returns.
    pub(super) fn next_job(
        &mut self,
        now: Instant,
        reading: &Reading,
        is_scanning: bool,
        may_merge: bool,
    ) -> Option<Job> {
        let (is_low, node_bytes) = (reading.data.is_low(), reading.v2.node_bytes);
        self.v2_node_bytes_max = self.v2_node_bytes_max.max(node_bytes);
        self.wal_bytes_at_attempt.take_if(|_| !is_low);
        // On an almost full disk, the flush of a merge is worth making for the WAL that it releases.
        let releases_wal = is_low
            && reading.data.flush_bytes() > reading.unflushed
            && reading.database.total + reading.applied_wal_bytes >= DEAD_BYTES_MIN
            && self
                .wal_bytes_at_attempt
                .is_none_or(|bytes| reading.applied_wal_bytes - bytes >= GAIN_BYTES_MIN);
        let may_retry = self.may_retry(now, reading) && !(is_scanning && self.attempt.is_some());
        let merge = reading
            .scope_to_merge()
            .filter(|_| may_retry && !reading.has_view)
            .or(releases_wal.then_some(SizeScope::Disk));
        if let Some(scope) = merge.filter(|_| may_merge && reading.data.may_merge()) {
            let free = reading.data.volume.free;
            self.attempt =
                Some(Attempt { free, has_failed: false, ended: None, was_followed_by_scan: false });
            self.wal_bytes_at_attempt = is_low.then_some(reading.applied_wal_bytes);
            return Some(Job::Merge(if is_low { Trigger::FullDisk } else { Trigger::DeadRows(scope) }));
        }
        if is_scanning { None } else { self.next_scan(now, reading).map(Job::Scan) }
    }

    /// The caller starts the scan that it returns.
    pub(super) fn next_scan(&mut self, now: Instant, reading: &Reading) -> Option<SizeScope> {
        let (is_low, node_bytes) = (reading.data.is_low(), reading.v2.node_bytes);
        let changed = reading.scope_to_scan(self.v2_node_bytes_max.saturating_sub(node_bytes));
        let hourly = if is_low { SizeScope::Disk } else { SizeScope::Quota };
        let scope = changed.or((now - self.scanned_at >= reading.scan_interval()).then_some(hourly))?;
        self.scanned_at = now;
        if scope == SizeScope::Disk {
            self.v2_node_bytes_max = node_bytes;
        }
        if let Some(attempt) = &mut self.attempt {
            attempt.was_followed_by_scan |= changed.is_some() || reading.v3.removed + reading.v3.grown > 0;
        }
        Some(scope)
    }

    pub(super) fn record_end(&mut self, result: MergeResult) {
        self.attempt.take_if(|_| matches!(result, MergeResult::Done | MergeResult::Deferred));
        self.attempt.iter_mut().for_each(|attempt| attempt.has_failed = result == MergeResult::Failed);
    }

    /// A merge that found no room is tried again after a scan, or when the free space has risen.
    fn may_retry(&mut self, now: Instant, reading: &Reading) -> bool {
        let free = reading.data.volume.free;
        let Some(attempt) = &mut self.attempt else { return true };
        if attempt.ended.is_none() {
            attempt.free = attempt.free.min(free);
        }
        let pause = now - *attempt.ended.get_or_insert(now);
        let has_changed = attempt.was_followed_by_scan || free.saturating_sub(attempt.free) >= GAIN_BYTES_MIN;
        // Only single groups of files could fit, and the writes of clients cause changes all the time.
        let is_unlikely = !reading.data.is_low() && reading.merge_output > free;
        has_changed && pause >= if is_unlikely { FAILURE_PAUSE } else { RETRY_PAUSE }
            || attempt.has_failed && pause >= FAILURE_PAUSE
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::plan::tests::steady_plan;

    const MIB: u64 = 1 << 20;

    /// A database of 100 MiB, on a volume that has `spare` above its reserve. The sizes are in MiB.
    pub(in crate::policy) fn reading(dead: u64, removed: u64, quota: u64, spare: u64) -> Reading {
        let rows =
            DeadRows { total: 100 * MIB, likely: dead * MIB, removed: removed * MIB, ..DeadRows::default() };
        Reading {
            v3: rows,
            quota: Some(quota * MIB),
            database: rows,
            data: steady_plan(spare + 64),
            merge_output: (100 - dead) * MIB,
            ..Reading::default()
        }
    }

    /// The seconds of the first ten minutes in which a job starts.
    fn jobs(result: MergeResult, at: impl Fn(u64) -> Reading) -> Vec<u64> {
        let start = Instant::now();
        let mut schedule = DeadRowSchedule::new(start);
        let starts = |second: &u64| {
            let job = schedule.next_job(start + Duration::from_secs(*second), &at(*second), false, true);
            schedule.record_end(result);
            job.is_some()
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
    fn removals_that_may_not_have_compressed_are_scanned_soon() {
        let first_scan = |removed_max: u64| {
            let mut reading = reading(0, 2, 999, 999);
            reading.v3.removed_max = removed_max * MIB;
            jobs(MergeResult::Done, |_| reading).first().copied()
        };
        assert_eq!([19, 20].map(first_scan), [None, Some(25)]);
    }

    #[test]
    fn volume_of_the_log_causes_no_merge() {
        for free in [10, 70] {
            let reading =
                Reading { log: steady_plan(free), applied_wal_bytes: 99 * MIB, ..reading(19, 0, 999, 999) };
            assert!(jobs(MergeResult::Done, |_| reading).is_empty());
        }
    }

    #[test]
    fn member_that_is_full_of_live_rows_tries_once() {
        let full = |second: u64| Reading {
            data: steady_plan(10),
            applied_wal_bytes: second * 1000,
            ..reading(0, 0, 100, 0)
        };
        assert_eq!(jobs(MergeResult::NoRoom, full), [0]);
        assert!(jobs(MergeResult::Done, |_| reading(4, 1, 100, 999)).is_empty());
    }

    #[test]
    fn refused_merge_is_repeated_after_removals_or_with_more_space() {
        let bloated = |second| Reading {
            merge_output: 90 * MIB,
            ..reading(50, if second == 100 { 9 } else { 0 }, 999, if second < 200 { 10 } else { 20 })
        };
        assert_eq!(jobs(MergeResult::NoRoom, bloated), [0, 100, 101, 200]);
        assert_eq!(jobs(MergeResult::Failed, |_| reading(50, 0, 999, 10))[..3], [0, 61, 122]);
    }

    #[test]
    fn deletions_of_v2_are_measured_only_when_the_disk_is_short() {
        let shrinking = |spare| {
            jobs(MergeResult::Done, move |second| {
                let mut reading = reading(0, 0, 999, spare);
                reading.v2.node_bytes = if second < 7 { 50 * MIB } else { 0 };
                reading
            })
        };
        assert_eq!([9999, 120].map(shrinking), [vec![], vec![7]]);
    }
}
