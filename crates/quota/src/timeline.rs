//! Remembers when this member first saw a revision, because the history itself has no times.
//!
//! A revision is never younger than its sample: a member that has just started, replays its log or has installed a snapshot
//! sees revisions late. So every age here is a lower bound. All times are monotonic, and the wall clock plays no part.

use std::time::Duration;

use types::Revision;

/// The shortest time between two samples.
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Old samples are thinned out until they are this fraction of their age apart. That leaves a few hundred for a year.
const AGE_DIVISOR: u32 = 16;

#[derive(Default)]
pub(crate) struct RevisionTimeline {
    /// The times with their revisions, oldest first.
    samples: Vec<(Duration, Revision)>,
}

impl RevisionTimeline {
    /// Records the current revision, which must have been read before `now`.
    pub(crate) fn record(&mut self, now: Duration, revision: Revision) {
        if self.samples.last().is_some_and(|&(at, last)| last == revision || now < at + SAMPLE_INTERVAL_MIN) {
            return;
        }
        self.samples.push((now, revision));
        // A sample goes only if its neighbours are close to each other, so the one before a pause in the writes stays.
        let is_redundant = |three: &[(Duration, Revision)]| {
            let (before, after) = (three[0].0, three[2].0);
            after.saturating_sub(before) < now.saturating_sub(after) / AGE_DIVISOR
        };
        if let Some(first) = self.samples.windows(3).position(is_redundant) {
            self.samples.remove(first + 1);
        }
    }

    /// The newest revision that is known to have existed for `age`.
    pub(crate) fn newest_older_than(&self, now: Duration, age: Duration) -> Option<Revision> {
        let limit = now.checked_sub(age)?;
        self.samples.iter().rfind(|(at, _)| *at <= limit).map(|(_, revision)| *revision)
    }

    /// How long `revision` has existed at least.
    pub(crate) fn age_of(&self, now: Duration, revision: Revision) -> Duration {
        let first = self.samples.iter().find(|(_, sampled)| *sampled >= revision);
        first.map_or(Duration::ZERO, |(at, _)| now.saturating_sub(*at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeline_stays_small_and_never_overstates_an_age() {
        let (mut timeline, tick, ticks) = (RevisionTimeline::default(), Duration::from_millis(250), 40_000);
        for number in 0..=ticks {
            timeline.record(tick * number, Revision(number.into()));
        }
        assert!(timeline.samples.len() < 300, "{} samples", timeline.samples.len());
        let now = tick * ticks;
        for number in (0..ticks).step_by(7) {
            let (real, found) =
                (now.saturating_sub(tick * number), timeline.age_of(now, Revision(number.into())));
            assert!(found <= real && found >= real * 9 / 10, "{found:?} for {real:?}");
        }
        let old = timeline.newest_older_than(now, tick * 40).expect("an old revision");
        assert!((39_958..=39_960).contains(&old.0), "{old:?}");
    }

    #[test]
    fn timeline_keeps_the_last_revision_before_a_pause() {
        let mut timeline = RevisionTimeline::default();
        for second in (0..100).chain(10_000..10_200) {
            timeline.record(Duration::from_secs(second), Revision(second));
        }
        let old = timeline.newest_older_than(Duration::from_mins(170), Duration::from_secs(1000));
        assert_eq!(old, Some(Revision(99)));
    }
}
