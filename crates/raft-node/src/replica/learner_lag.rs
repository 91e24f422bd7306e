//! How far, in time, each learner is behind the leader. A learner that is silent falls behind like one that is slow.

use std::collections::BTreeMap;

use types::MemberId;

/// What a leader has seen of its learners.
#[derive(Default)]
pub(crate) struct LearnerLags(BTreeMap<MemberId, LearnerLag>);

#[derive(Clone, Copy)]
struct LearnerLag {
    /// The learner has everything that was committed at this tick.
    current_at: Option<u64>,
    /// A later tick, and the commit index at that time.
    target: (u64, u64),
}

impl LearnerLags {
    /// A message from `learner` has arrived at the tick `now`.
    pub(crate) fn record(&mut self, learner: MemberId, now: u64, matched: u64, committed: u64) {
        let lag = self.0.entry(learner).or_insert(LearnerLag { current_at: None, target: (now, committed) });
        if matched >= lag.target.1 {
            let current_at = Some(if matched >= committed { now } else { lag.target.0 });
            *lag = LearnerLag { current_at, target: (now, committed) };
        }
    }

    /// Whether `learner` is known to have everything that was committed at the tick `since`.
    pub(crate) fn is_current_since(&self, learner: MemberId, since: u64) -> bool {
        self.0.get(&learner).and_then(|lag| lag.current_at).is_some_and(|at| at >= since)
    }

    /// Forgets all other members.
    pub(crate) fn retain(&mut self, learners: &[MemberId]) {
        self.0.retain(|member, _| learners.contains(member));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a learner is at most 10 ticks behind at tick 1000, if 100 entries are committed in each tick.
    fn is_current(last_message: u64, matched: impl Fn(u64) -> u64) -> bool {
        let mut lags = LearnerLags::default();
        (0..=last_message).for_each(|now| lags.record(MemberId(1), now, matched(now), 100 * now));
        lags.is_current_since(MemberId(1), 990)
    }

    #[test]
    fn learner_is_current_only_if_it_answers_and_keeps_up() {
        assert!(is_current(1000, |now| 100 * now));
        assert!(is_current(1000, |now| 100 * now.saturating_sub(4)));
        assert!(!is_current(989, |now| 100 * now));
        assert!(!is_current(1000, |now| 98 * now));
        assert!(!LearnerLags::default().is_current_since(MemberId(1), 0));
    }
}
