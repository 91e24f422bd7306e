//! Decides when members are compared with each other: their levels, their content hashes and their fingerprints.

use std::time::Duration;

use super::POLL_INTERVAL;

/// A higher level or a hash check is asked for again after this time, if it is still due.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct CheckObservation {
    pub(super) has_leader: bool,
    pub(super) is_leader: bool,
    /// Whether work waits for the thread `background`. That may take long, so no check is added to it.
    pub(super) is_busy: bool,
    pub(super) may_raise_level: bool,
    pub(super) is_hash_due: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    Level,
    ContentHash,
    OwnFingerprint,
    AllFingerprints,
}

pub(super) struct CheckSchedule {
    compare_every: Duration,
    retry_every: Duration,
    compared_at: Option<Duration>,
    /// The earliest time to ask for a higher level or a hash check.
    retry_at: Duration,
}

impl CheckSchedule {
    /// See [`super::PeriodicConfig`] for the two intervals.
    pub(super) fn new(compare_every: Duration, hash_every: Duration) -> Self {
        Self {
            compare_every,
            retry_every: RETRY_INTERVAL.min(hash_every),
            compared_at: None,
            retry_at: Duration::ZERO,
        }
    }

    /// Returns the checks to start, and the deadline.
    pub(super) fn step(&mut self, now: Duration, seen: CheckObservation) -> (Vec<Check>, Duration) {
        let mut checks = Vec::new();
        if seen.has_leader && !seen.is_busy {
            if seen.is_leader && now >= self.retry_at && (seen.may_raise_level || seen.is_hash_due) {
                self.retry_at = now + self.retry_every;
                checks.extend(seen.may_raise_level.then_some(Check::Level));
                checks.extend(seen.is_hash_due.then_some(Check::ContentHash));
            }
            if self.compared_at.is_none_or(|at| seen.is_leader && now.saturating_sub(at) > self.compare_every)
            {
                checks.push(
                    self.compared_at.replace(now).map_or(Check::OwnFingerprint, |_| Check::AllFingerprints),
                );
            }
        }
        (checks, now + POLL_INTERVAL)
    }
}
