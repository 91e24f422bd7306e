//! Automatic compaction: when history is compacted, and up to which revision. As in etcd, each member tracks its
//! revisions over time, so that a new leader can continue; only the leader compacts.
//!
//! By time: there are ten checks per retention time (or per hour, if that is less), and older history is compacted.
//! By revisions: every five minutes, everything except the newest revisions is compacted.

use std::collections::VecDeque;
use std::time::Duration;

use types::Revision;

/// How much history is kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Retention {
    /// All, until a client compacts it.
    #[default]
    All,
    /// The history of this much time.
    Time(Duration),
    /// This many revisions.
    Revisions(u64),
}

/// Even if the retention time is longer, history is compacted this often.
const COMPACT_INTERVAL_MAX: Duration = Duration::from_hours(1);
/// The number of checks in this time.
const CHECKS_PER_INTERVAL: u32 = 10;
/// The minimum interval between two checks.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The interval between two checks if revisions are counted.
const REVISION_CHECK_INTERVAL: Duration = Duration::from_mins(5);

/// The schedule of automatic compactions. All times are relative to the same start.
#[derive(Debug)]
pub struct Compactor {
    retention: Retention,
    // The revisions at the latest checks, as far back as the retention time, oldest first.
    samples: VecDeque<Revision>,
    next_check: Duration,
    /// The time of the last compaction, or of the start.
    compacted_at: Duration,
    // The revision of the last compaction; `None` before the first.
    compacted: Option<Revision>,
}

impl Compactor {
    /// Starts at `now`, with the current revision.
    pub fn new(retention: Retention, now: Duration, revision: Revision) -> Self {
        let mut compactor =
            Self { retention, samples: VecDeque::new(), next_check: now, compacted_at: now, compacted: None };
        compactor.record_revision(revision);
        compactor.next_check = now.saturating_add(compactor.check_interval());
        compactor
    }

    /// The time until the next check.
    pub fn time_until_check(&self, now: Duration) -> Duration {
        match self.retention {
            Retention::All => Duration::MAX,
            _ => self.next_check.saturating_sub(now),
        }
    }

    /// Returns the revision to compact, if a compaction is due and this member is the leader.
    pub fn revision_to_compact(
        &mut self,
        now: Duration,
        revision: Revision,
        is_leader: bool,
    ) -> Option<Revision> {
        if !self.time_until_check(now).is_zero() {
            return None;
        }
        self.next_check = now.saturating_add(self.check_interval());
        let target = match self.retention {
            Retention::All => None,
            Retention::Time(_) => self.samples.front().copied().filter(|_| self.is_due(now)),
            Retention::Revisions(kept) => revision.0.checked_sub(kept).filter(|at| *at > 0).map(Revision),
        };
        self.record_revision(revision);
        target.filter(|target| is_leader && self.compacted != Some(*target))
    }

    /// Records a successful compaction.
    pub fn record_compaction(&mut self, now: Duration, revision: Revision) {
        (self.compacted_at, self.compacted) = (now, Some(revision));
    }

    // Before the first compaction, the whole retention time has to pass.
    fn is_due(&self, now: Duration) -> bool {
        let Retention::Time(time) = self.retention else { return true };
        let wait = if self.compacted.is_none() { time } else { time.min(COMPACT_INTERVAL_MAX) };
        now.saturating_sub(self.compacted_at) >= wait
    }

    fn check_interval(&self) -> Duration {
        match self.retention {
            Retention::Time(time) => {
                (time.min(COMPACT_INTERVAL_MAX) / CHECKS_PER_INTERVAL).max(CHECK_INTERVAL_MIN)
            }
            Retention::All | Retention::Revisions(_) => REVISION_CHECK_INTERVAL,
        }
    }

    fn record_revision(&mut self, revision: Revision) {
        let Retention::Time(time) = self.retention else { return };
        self.samples.push_back(revision);
        let kept = time.as_nanos() / self.check_interval().as_nanos() + 1;
        if self.samples.len() as u128 > kept {
            self.samples.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates one revision per minute, and returns which revisions are compacted in which minutes.
    fn simulate_minutes(
        retention: Retention,
        minutes: u64,
        is_leader: impl Fn(u64) -> bool,
    ) -> Vec<(u64, u64)> {
        let mut compactor = Compactor::new(retention, Duration::ZERO, Revision(1));
        let mut done = Vec::new();
        for minute in 1..=minutes {
            let now = Duration::from_mins(minute);
            if let Some(target) = compactor.revision_to_compact(now, Revision(1 + minute), is_leader(minute))
            {
                compactor.record_compaction(now, target);
                done.push((minute, target.0));
            }
        }
        done
    }

    #[test]
    fn periodic_mode_compacts_old_history_at_least_hourly() {
        // As in etcd, the window is one check longer than the retention time.
        let two_hours = Retention::Time(Duration::from_hours(2));
        assert_eq!(simulate_minutes(two_hours, 330, |_| true), [(120, 1), (180, 55), (240, 115), (300, 175)]);
        let ten_minutes = Retention::Time(Duration::from_mins(10));
        assert_eq!(simulate_minutes(ten_minutes, 35, |_| true), [(10, 1), (20, 10), (30, 20)]);
        assert_eq!(simulate_minutes(Retention::All, 1000, |_| true), []);
    }

    #[test]
    fn new_leader_compacts_from_its_own_samples() {
        let ten_minutes = Retention::Time(Duration::from_mins(10));
        assert_eq!(simulate_minutes(ten_minutes, 35, |minute| minute > 22), [(23, 13), (33, 23)]);
    }

    #[test]
    fn revision_mode_compacts_every_five_minutes() {
        let ten = Retention::Revisions(10);
        assert_eq!(simulate_minutes(ten, 21, |_| true), [(10, 1), (15, 6), (20, 11)]);
    }

    #[test]
    fn only_unconfirmed_compaction_is_retried() {
        let mut compactor =
            Compactor::new(Retention::Time(Duration::from_mins(10)), Duration::ZERO, Revision(1));
        let mut check =
            |minute, revision| compactor.revision_to_compact(Duration::from_mins(minute), revision, true);
        assert_eq!(check(10, Revision(9)), Some(Revision(1)));
        assert_eq!(check(11, Revision(9)), Some(Revision(1)), "the compaction was not confirmed");
        compactor.record_compaction(Duration::from_mins(11), Revision(1));
        let mut quiet = Compactor::new(Retention::Revisions(5), Duration::ZERO, Revision(9));
        assert_eq!(quiet.revision_to_compact(Duration::from_mins(5), Revision(9), true), Some(Revision(4)));
        quiet.record_compaction(Duration::from_mins(5), Revision(4));
        assert_eq!(
            quiet.revision_to_compact(Duration::from_mins(10), Revision(9), true),
            None,
            "nothing new"
        );
    }
}
