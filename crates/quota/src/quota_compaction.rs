//! Decides when a voter compacts because its database nears the quota (`--auto-compaction-at-quota`).
//!
//! Each voter has its own quota and its own size, so each decides by itself. They need no agreement. Voters that decide at the
//! same moment start from the same compacted revision, and so propose nearly the same one. After that, each waits until it has
//! measured the effect of a compaction, whoever has proposed it.
//!
//! INVARIANT: no revision is proposed that this member has known for less than [`HISTORY_KEPT_MIN`].

#[cfg(test)]
mod tests;

use std::time::Duration;

use stdx::{ProposalStatus, ProposalTracker};
use types::Revision;

use crate::Retention;
use crate::timeline::RevisionTimeline;

/// Clients need this much history to resume their watches after the restart of a member.
const HISTORY_KEPT_MIN: Duration = Duration::from_secs(10);
/// A compaction waits until this fraction of the history is old enough. One that covers less, as after a replay of the log,
/// would free little, and begin a pause for nothing.
const OLD_ENOUGH_MIN_DIVISOR: u64 = 8;
/// A compaction that frees less than this fraction of the quota shows that live keys use the space.
const FREED_MIN_DIVISOR: u64 = 100;
/// The next one then waits until this fraction of the quota is written.
const PAUSE_DIVISOR: u64 = 20;
/// A member may put off the scan that measures a compaction. The wait for it ends when the size in use has risen by this
/// fraction of the quota,
const UNMEASURED_GROWTH_DIVISOR: u64 = 10;
/// or during NOSPACE, when a scan at this rate would have read the quota's size,
const SCAN_BYTES_PER_SECOND: u64 = 32 << 20;
/// but not before this time.
const SCAN_WAIT_MIN: Duration = Duration::from_secs(5);
/// The pause after a proposal without effect. It doubles, because a member that accepts no entries never learns that its
/// proposal has succeeded.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_mins(1);
/// The history counts as cut short for this long after a compaction.
const CUT_SHORT_REPORT_TIME: Duration = Duration::from_hours(1);

/// What the decision depends on. The sizes are in bytes.
#[derive(Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct QuotaObservation {
    /// The current revision.
    pub revision: Revision,
    /// The revision of the last compaction.
    pub compacted: Revision,
    /// The rows of the history before it are removed. It stays behind while a slow watcher retains them.
    pub physically_compacted: Revision,
    /// Whether `in_use` may still count rows that were removed.
    pub has_unmeasured_removals: bool,
    /// The size of the v3 keyspace without its dead rows.
    pub in_use: u64,
    /// What was written to this database since it was opened.
    pub written: u64,
    /// Whether the database was opened since the last step, by a start or from a snapshot.
    pub is_new_database: bool,
    /// Whether this member is a voter that knows a leader, and is not corrupt.
    pub may_propose: bool,
    /// Whether any member has raised NOSPACE.
    pub has_nospace: bool,
    /// That of the last proposal. A revision that was already compacted counts as rejected.
    pub status: ProposalStatus,
}

/// What the member has to do after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaAction {
    /// Propose a compaction up to this revision.
    Propose(Revision),
    /// Report that this member has compacted the history up to this revision.
    Report(Revision),
}

/// A compaction whose effect on the size in use is not known yet.
struct Measurement {
    compacted: Revision,
    /// The observation before it, if freeing too little leads to a pause.
    before: Option<QuotaObservation>,
    /// When its rows had been removed, with the size in use at that time.
    removed: Option<(Duration, u64)>,
}

/// Decides about compactions near the quota, and tracks the age of the history.
pub struct QuotaCompaction {
    /// `None` without the flag or without a quota. Then only the age of the history is tracked.
    quota: Option<u64>,
    timeline: RevisionTimeline,
    /// The previous observation, with the revision that was then the one to compact.
    last: (QuotaObservation, Revision),
    measurement: Option<Measurement>,
    /// The value of [`QuotaObservation::written`] at which the pause ends.
    paused_until: u64,
    proposal: ProposalTracker<Revision>,
    /// A proposal whose outcome was lost, as in a change of the leader.
    unconfirmed: Option<Revision>,
    retry_at: Duration,
    retry_pause: Duration,
    cut_at: Option<Duration>,
}

impl QuotaCompaction {
    /// Without a `quota`, it never compacts.
    pub fn new(quota: Option<u64>) -> Self {
        Self {
            quota,
            timeline: RevisionTimeline::default(),
            last: Default::default(),
            measurement: None,
            paused_until: 0,
            proposal: ProposalTracker::default(),
            unconfirmed: None,
            retry_at: Duration::ZERO,
            retry_pause: RETRY_PAUSE_MIN,
            cut_at: None,
        }
    }

    /// The argument of [`Self::new`].
    pub fn quota(&self) -> Option<u64> {
        self.quota
    }

    /// Takes an observation. `seen` must have been read before `now`.
    pub fn step(&mut self, now: Duration, seen: QuotaObservation) -> Option<QuotaAction> {
        self.timeline.record(now, seen.revision);
        let target = self.target(now, seen);
        let last = std::mem::replace(&mut self.last, (seen, target));
        let quota = self.quota?;
        self.start_measurement(seen, last);
        if let Some(revision) = self.finish_proposal(now, seen) {
            self.cut_at = Some(now);
            return Some(QuotaAction::Report(revision));
        }
        self.finish_measurement(now, seen, quota);
        let uncompacted = seen.revision.0.saturating_sub(seen.compacted.0);
        let is_due = seen.in_use > quota / 3 * 2
            && target.0 - seen.compacted.0 > uncompacted / OLD_ENOUGH_MIN_DIVISOR
            && self.measurement.is_none()
            && (seen.written >= self.paused_until || seen.has_nospace);
        (is_due && seen.may_propose && self.proposal.is_idle() && now >= self.retry_at).then(|| {
            self.proposal.start(now, target);
            QuotaAction::Propose(target)
        })
    }

    /// How far the history reaches back at least.
    pub fn history_age(&self, now: Duration) -> Duration {
        self.timeline.age_of(now, self.last.0.compacted)
    }

    /// Whether this member has compacted recently, and the history has not grown back to the retention.
    pub fn is_cut_short(&self, now: Duration, retention: Retention) -> bool {
        let (seen, _) = self.last;
        self.cut_at.is_some_and(|at| now < at + CUT_SHORT_REPORT_TIME)
            && match retention {
                Retention::All => true,
                Retention::Time(time) => self.history_age(now) < time,
                Retention::Revisions(count) => seen.revision.0.saturating_sub(seen.compacted.0) < count,
            }
    }

    /// The end of the older half of the history, as far as it is old enough.
    fn target(&self, now: Duration, seen: QuotaObservation) -> Revision {
        let middle = seen.compacted.0 + seen.revision.0.saturating_sub(seen.compacted.0).div_ceil(2);
        let old_enough = self.timeline.newest_older_than(now, HISTORY_KEPT_MIN).unwrap_or_default();
        Revision(middle).min(old_enough).max(seen.compacted)
    }

    /// Returns the revision of a proposal that has taken effect.
    fn finish_proposal(&mut self, now: Duration, seen: QuotaObservation) -> Option<Revision> {
        if let Some((target, _)) = self.proposal.finish(now, seen.status) {
            self.unconfirmed = None;
            if seen.status == ProposalStatus::Applied {
                return Some(target);
            }
            self.unconfirmed = (seen.status != ProposalStatus::Rejected).then_some(target);
            if seen.compacted < target {
                self.retry_at = now + self.retry_pause;
                self.retry_pause = RETRY_PAUSE_MAX.min(self.retry_pause * 2);
            }
        }
        self.unconfirmed.take_if(|target| *target == seen.compacted && self.proposal.is_idle())
    }

    fn start_measurement(
        &mut self,
        seen: QuotaObservation,
        (last, last_target): (QuotaObservation, Revision),
    ) {
        let measurement = Measurement { compacted: seen.compacted, before: None, removed: None };
        if seen.is_new_database {
            (self.measurement, self.paused_until) = (Some(measurement), 0);
        } else if seen.compacted > last.compacted {
            // A client or the retention may compact a few revisions at a time. That says nothing about the older half, and
            // must not prolong a wait again and again. Another voter's compaction goes about as far as this one's would.
            let is_comparable = seen.compacted.0 >= last.compacted.0.midpoint(last_target.0);
            let before = self.measurement.as_ref().and_then(|running| running.before).or(Some(last));
            if is_comparable {
                self.measurement = Some(Measurement { before, ..measurement });
            } else {
                self.measurement.get_or_insert(measurement);
            }
        } else {
            return;
        }
        (self.retry_at, self.retry_pause) = (Duration::ZERO, RETRY_PAUSE_MIN);
    }

    fn finish_measurement(&mut self, now: Duration, seen: QuotaObservation, quota: u64) {
        let Some(running) = &mut self.measurement else { return };
        if seen.physically_compacted < running.compacted {
            return;
        }
        let (removed_at, in_use) = *running.removed.get_or_insert((now, seen.in_use));
        if seen.has_unmeasured_removals {
            let scan_time = SCAN_WAIT_MIN.max(Duration::from_secs(quota / SCAN_BYTES_PER_SECOND));
            let is_overdue = seen.in_use.saturating_sub(in_use) >= quota / UNMEASURED_GROWTH_DIVISOR
                || seen.has_nospace && now.saturating_sub(removed_at) >= scan_time;
            if !is_overdue {
                return;
            }
        } else if let Some(before) = running.before {
            let freed = (before.in_use + (seen.written - before.written)).saturating_sub(seen.in_use);
            let is_futile = freed < quota / FREED_MIN_DIVISOR;
            self.paused_until = if is_futile { before.written + quota / PAUSE_DIVISOR } else { 0 };
        }
        self.measurement = None;
    }
}
