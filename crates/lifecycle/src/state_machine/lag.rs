//! Measures on a learner, and on all members during a switchover, how long ago it last had everything that was committed.
//!
//! Its own commit index cannot tell, because the leader reports none beyond the learner's log. A read index can.

use std::time::{Duration, Instant};

use super::RunAction;
use crate::MemberStatus;

/// The next sample begins at the first tick after this pause.
const SAMPLE_PAUSE: Duration = Duration::from_millis(100);
/// A sample that took no time is outdated after this.
const SAMPLE_LIFETIME: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct LagSampler {
    /// When the sample that is under way has begun.
    asked_at: Option<Instant>,
    ended_at: Option<Instant>,
    /// When the last successful one has begun, and how long it took.
    sample: Option<(Instant, Duration)>,
}

impl LagSampler {
    pub(super) fn tick(&mut self, now: Instant, own: &MemberStatus) -> Option<RunAction> {
        // Only then can writes be committed without this member's site.
        let is_measured = own.is_learner() || own.voters().any(|voter| own.sites.is_standby(voter.id));
        self.sample.take_if(|_| !is_measured);
        let is_due = self.asked_at.is_none() && self.ended_at.is_none_or(|at| now - at >= SAMPLE_PAUSE);
        (is_measured && is_due).then(|| {
            self.asked_at = Some(now);
            RunAction::MeasureLag
        })
    }

    pub(super) fn finish_sample(&mut self, now: Instant, has_succeeded: bool) {
        self.sample = self.asked_at.take().filter(|_| has_succeeded).map(|at| (at, now - at)).or(self.sample);
        self.ended_at = Some(now);
    }

    /// The time that the last sample took, or its age once the next is overdue.
    pub(super) fn lag(&self, now: Instant) -> Option<Duration> {
        self.sample.map(|(at, took)| if now - at > SAMPLE_LIFETIME + 2 * took { now - at } else { took })
    }
}
