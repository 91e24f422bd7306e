//! Decides which job runs, and when the database is flushed and the WAL released. It reads no clock and no disk.
//!
//! One job runs at a time. A requested defragmentation goes first, then a merge for the budget of v2, then whatever the
//! dead rows call for. A merge ends a scan. It runs in steps, and each step is admitted by itself.
//!
//! An automatic merge is optional, so it is *deferred* if the volume lacks room for it beside a checkpoint or another job,
//! or if a write has had to wait for its last step. It is not deferred otherwise, because its dead rows would raise NOSPACE.

mod dead_rows;
pub(crate) mod flush;
mod v2;
pub(crate) mod wal_retention;

use std::time::{Duration, Instant};

use backend::{CompactionBound, Family, SizeScope};

use self::dead_rows::DeadRowSchedule;
use self::v2::V2Schedule;
use crate::ledger::Reserved;
use crate::limits::{FAILURE_PAUSE, RETRY_PAUSE, backup_floor};
use crate::reading::Reading;

/// Dead rows are reclaimed when their removal has ended, so that one merge gets them all, or when it has run for this long.
const SWEEP_WAIT_MAX: Duration = Duration::from_secs(5);

/// What the thread `space` does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    /// Measures the dead rows.
    Scan(SizeScope),
    /// Rewrites files without their dead rows.
    Merge(Trigger),
}

/// Why a merge runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trigger {
    /// An operator's defragmentation. It frees all that it can, and so waits until the compacted history is removed.
    Request,
    /// The same for an almost full volume.
    FullDisk,
    /// It waits for no watch, and ends after its flush if that has dropped enough of them.
    DeadRows(SizeScope),
    /// Removed values of v2 count towards its budget.
    V2Budget,
}

impl Trigger {
    /// What the merge rewrites.
    pub fn families(self) -> &'static [Family] {
        match self {
            Self::Request | Self::FullDisk => &Family::ALL,
            Self::DeadRows(scope) => scope.families(),
            Self::V2Budget => &[Family::V2],
        }
    }

    /// Whether the merge yields to clients and to other jobs.
    pub fn is_optional(self) -> bool {
        matches!(self, Self::DeadRows(_) | Self::V2Budget)
    }
}

/// How a merge has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeResult {
    /// It has done all that was due.
    Done,
    /// It has yielded, and is tried again.
    Deferred,
    /// A step did not fit on the volume.
    NoRoom,
    /// It has stopped for another reason.
    Failed,
}

/// What the policy is told.
#[derive(Clone, Copy)]
pub enum Event<'a> {
    /// A new reading, which must have begun after the last job has ended.
    Measured(&'a Reading),
    /// An operator wants a defragmentation.
    Requested,
    /// The scan has finished, or was given up.
    ScanEnded,
    /// The merge has ended in this way.
    MergeEnded(MergeResult),
}

/// The next step of a merge, which has entered its request into the ledger.
#[derive(Clone, Copy)]
pub struct Step {
    /// The most that it writes.
    pub bound: CompactionBound,
    /// Whether that was measured on the live rows, rather than taken from the sizes of the files.
    pub is_live_bound: bool,
    /// The earlier entries of the ledger.
    pub ahead: Reserved,
    /// The free space after those were read.
    pub free: u64,
    /// Whether a checkpoint keeps the files that it replaces.
    pub is_pinned: bool,
}

/// The decision about a [`Step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It fits.
    Run,
    /// The files do not fit, but the live rows do if they have at most this many bytes.
    MeasureLiveRows(u64),
    /// It has to wait for a checkpoint, another job, or the writes of clients.
    Defer,
    /// It does not fit, even alone.
    NoRoom,
    /// It would fit without a checkpoint or another job.
    InUse,
}

/// Decides which scan or merge runs.
pub struct Policy {
    /// The database that the schedules are about, which a snapshot replaces.
    generation: u64,
    dead_rows: DeadRowSchedule,
    v2: V2Schedule,
    running: Option<Job>,
    is_requested: bool,
    /// [`Reading::delayed_writes`] when the running job began.
    delayed_writes: u64,
    sweeping_since: Option<Instant>,
    /// When the last merge was deferred, while it is still wanted.
    deferred_at: Option<Instant>,
    /// A merge is due, but another job has reserved the rest of the volume.
    waits_for_reservation: bool,
    /// When the live rows were last read for a merge that was then deferred.
    measured_in_vain_at: Option<Instant>,
}

impl Policy {
    /// For a member that starts `now`.
    pub fn new(now: Instant) -> Self {
        Self {
            generation: 0,
            dead_rows: DeadRowSchedule::new(now),
            v2: V2Schedule::default(),
            running: None,
            is_requested: false,
            delayed_writes: 0,
            sweeping_since: None,
            deferred_at: None,
            waits_for_reservation: false,
            measured_in_vain_at: None,
        }
    }

    /// Returns the job to start. If a scan runs, that has ended with it.
    pub fn step(&mut self, now: Instant, event: Event<'_>) -> Option<Job> {
        match (event, self.running) {
            (Event::Measured(reading), None | Some(Job::Scan(_))) => {
                let job = self.next_job(now, reading)?;
                (self.running, self.delayed_writes) = (Some(job), reading.delayed_writes);
                return Some(job);
            }
            (Event::Requested, _) => (self.is_requested, self.deferred_at) = (true, None),
            (Event::ScanEnded, Some(Job::Scan(_))) => self.running = None,
            (Event::MergeEnded(result), Some(Job::Merge(Trigger::V2Budget))) => {
                self.v2.record_end(now, result == MergeResult::Done);
                self.running = None;
            }
            (Event::MergeEnded(result), Some(Job::Merge(trigger))) => {
                let is_deferred = result == MergeResult::Deferred;
                self.is_requested |= is_deferred && trigger == Trigger::Request;
                self.dead_rows.record_end(result);
                (self.running, self.deferred_at) = (None, is_deferred.then_some(now));
            }
            _ => {}
        }
        None
    }

    fn next_job(&mut self, now: Instant, reading: &Reading) -> Option<Job> {
        if std::mem::replace(&mut self.generation, reading.generation) != reading.generation {
            (self.dead_rows, self.v2) = (DeadRowSchedule::new(now), V2Schedule::default());
        }
        let is_scanning = self.running.is_some();
        // The attempts of a deferred merge must not keep a scan from ever ending.
        self.deferred_at.take_if(|at| now - *at >= RETRY_PAUSE && !is_scanning);
        self.sweeping_since = reading.is_sweeping.then(|| self.sweeping_since.unwrap_or(now));
        if self.deferred_at.is_none() && std::mem::take(&mut self.is_requested) {
            return Some(Job::Merge(Trigger::Request));
        }
        let is_reserved = reading.data.is_reserved();
        self.waits_for_reservation = is_reserved && reading.scope_to_merge().is_some();
        let is_v2_due = reading.v2_budget.is_some_and(|budget| self.v2.is_due(now, reading.v2, budget));
        if is_v2_due && reading.fits_v2_merge && !is_reserved && !(is_scanning && self.v2.was_incomplete) {
            self.v2.record_start(now, reading.v2);
            return Some(Job::Merge(Trigger::V2Budget));
        }
        if self.sweeping_since.is_some_and(|since| now - since <= SWEEP_WAIT_MAX) {
            return None;
        }
        // On an almost full volume, a merge is not optional.
        let may_merge = reading.data.is_low() || self.deferred_at.is_none() && !is_reserved;
        self.dead_rows.next_job(now, reading, is_scanning, may_merge)
    }

    /// Whether dead rows are about to go, so that they should not raise NOSPACE.
    pub fn is_reclaiming(&self) -> bool {
        self.running.is_some()
            || self.waits_for_reservation
            || self.sweeping_since.is_some()
            || self.deferred_at.is_some()
    }

    /// Whether the running merge still has something to do after its flush.
    pub fn is_merge_due(&self, reading: &Reading) -> bool {
        !matches!(self.running, Some(Job::Merge(Trigger::DeadRows(_)))) || reading.scope_to_merge().is_some()
    }

    /// The scan that the running merge makes before it reports how much room it lacks. A merge can end a scan, or begin before
    /// it, and rows that were not measured count as live.
    pub fn scan_after_no_room(&mut self, now: Instant, reading: &Reading) -> Option<SizeScope> {
        self.dead_rows.next_scan(now, reading)
    }

    /// Decides about the next step of the running merge.
    pub fn admit_step(&mut self, now: Instant, reading: &Reading, step: Step) -> Verdict {
        let Some(Job::Merge(trigger)) = self.running else { unreachable!("only a merge has steps") };
        let Step { bound, is_live_bound, ahead, free, is_pinned } = step;
        if reading.generation != self.generation
            || trigger.is_optional() && reading.delayed_writes > self.delayed_writes
        {
            return Verdict::Defer;
        }
        // RocksDB's own compaction ends before this step begins, but beside a checkpoint, its space does not come back.
        let kept = if is_pinned { bound.pinned.saturating_add(ahead.merging) } else { 0 };
        let (plan, left) = (&reading.data, free.saturating_sub(ahead.requested).saturating_sub(kept));
        let is_shared = is_pinned || ahead.requested > 0;
        let room = |is_live_bound| {
            if ahead.requested > 0 {
                left.saturating_sub(backup_floor(plan.volume.size))
            } else if is_shared && is_live_bound && plan.is_low() {
                // It would take the last free space, and return none.
                0
            } else {
                plan.merge_bytes(left, reading.unflushed, is_live_bound && !is_shared)
            }
        };
        // A request waits only for jobs that end by themselves, and not for a client's download.
        let may_defer =
            is_shared && trigger.is_optional() || ahead.requested > 0 && trigger == Trigger::Request;
        if bound.output <= room(is_live_bound) {
            Verdict::Run
        } else if may_defer {
            self.measured_in_vain_at.take_if(|at| now - *at >= FAILURE_PAUSE);
            self.measured_in_vain_at = self.measured_in_vain_at.or(is_live_bound.then_some(now));
            let may_fit = self.measured_in_vain_at.is_none() && reading.merge_output <= room(true);
            if may_fit { Verdict::MeasureLiveRows(room(true)) } else { Verdict::Defer }
        } else if !is_live_bound {
            Verdict::MeasureLiveRows(plan.merge_bytes(free, reading.unflushed, true))
        } else if is_shared && bound.output <= plan.merge_bytes(free, reading.unflushed, true) {
            Verdict::InUse
        } else {
            Verdict::NoRoom
        }
    }
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
