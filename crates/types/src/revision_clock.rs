//! How far revisions, v2 indexes and terms jump after a restore, a recovery or a forced start.
//!
//! The data that a new history begins with cannot tell how far the lost histories went. The wall clock can: it is counted in
//! units that pass faster than a cluster writes, so a history that begins at its value begins above all earlier ones.
//!
//! INVARIANT: a jump ends at the clock's value unless the data is ahead of it, or the operator asks for more. A fixed margin
//! would put each history ahead of the clock, and the next restore of an older backup would go back.

use serde::{Deserialize, Serialize};

use crate::Term;

/// The jump of a history that cannot use the clock.
pub const REVISION_BUMP_DEFAULT: u64 = 1_000_000_000;

/// The clock is 0 at 2025-01-01T00:00:00Z.
const EPOCH_NS: i64 = 1_735_689_600_000_000_000;
const TICK_NS: i64 = 10_000;
const TICKS_PER_SECOND: u64 = 100_000;
/// It is reached in May 2056. Lua prints numbers from 10^14 on inexactly, and the rest is left for writes.
const TICKS_MAX: u64 = 99_000_000_000_000;
/// How far the clocks of two machines may differ.
const SKEW_MAX_TICKS: u64 = 60 * TICKS_PER_SECOND;

/// A time, in units of 10 µs since 2025.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RevisionClock(pub u64);

/// Why a new history cannot take its revision from this machine's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClockError {
    /// It is before 2025, or after the limit.
    #[error(
        "this machine's clock is outside of the years 2025 to 2056, and the new revision is taken from it"
    )]
    OutOfRange,
    /// It is this many seconds before a time that has passed.
    #[error(
        "this machine's clock is at least {0} s before the time of the data, and the new revision is taken from it"
    )]
    Behind(u64),
}

impl RevisionClock {
    /// The value at `wall_ns`, in nanoseconds since 1970.
    pub fn at(wall_ns: i64) -> Result<Self, ClockError> {
        let ticks = u64::try_from(wall_ns.saturating_sub(EPOCH_NS) / TICK_NS).ok();
        ticks.filter(|ticks| *ticks < TICKS_MAX).map(Self).ok_or(ClockError::OutOfRange)
    }

    /// The value for a recovery or a forced start of data in `term`, which an earlier jump may have taken from another clock.
    pub fn for_fork(wall_ns: i64, term: Term) -> Result<Self, ClockError> {
        Self::at(wall_ns)?.not_before(Self(term.0).less_skew())
    }

    /// The earliest value that a clock can have after another machine's has had this one.
    #[must_use]
    pub fn less_skew(self) -> Self {
        Self(self.0.saturating_sub(SKEW_MAX_TICKS))
    }

    /// Fails if it is before `earliest`.
    pub fn not_before(self, earliest: Self) -> Result<Self, ClockError> {
        match earliest.0.saturating_sub(self.0) {
            0 => Ok(self),
            ticks => Err(ClockError::Behind(ticks.div_ceil(TICKS_PER_SECOND))),
        }
    }

    /// How far a counter jumps from `known`: to this value, and at least by `minimum`. `last` is the value at the counter's last jump.
    ///
    /// A counter that is ahead of the clock still gains half of the time since `last`. So two restores of one backup differ, and
    /// the clock catches up.
    pub fn bump(self, known: u64, minimum: u64, last: Option<Self>) -> u64 {
        let margin = match last.filter(|last| *last < self) {
            Some(last) => minimum.saturating_add((self.0 - last.0).div_ceil(2)),
            None => minimum.max(REVISION_BUMP_DEFAULT),
        };
        margin.max(self.0.saturating_sub(known))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 6_000_000_000_000;

    fn after(seconds: u64) -> RevisionClock {
        RevisionClock(NOW + seconds * TICKS_PER_SECOND)
    }

    #[test]
    fn clock_outside_of_its_range_or_behind_the_data_is_refused() {
        assert_eq!(RevisionClock::at(EPOCH_NS + 1_000_000_000), Ok(RevisionClock(100_000)));
        for wall_ns in [i64::MIN, 0, EPOCH_NS - TICK_NS, 2_730_000_000_000_000_000, i64::MAX] {
            assert_eq!(RevisionClock::at(wall_ns), Err(ClockError::OutOfRange), "{wall_ns}");
        }
        let wall_ns = EPOCH_NS + NOW as i64 * TICK_NS;
        assert_eq!(RevisionClock::for_fork(wall_ns, Term(after(60).0)), Ok(after(0)));
        assert_eq!(RevisionClock::for_fork(wall_ns, Term(after(65).0)), Err(ClockError::Behind(5)));
    }

    #[test]
    fn jumps_from_any_backups_rise_with_the_time() {
        let begin = |seconds, known: u64, last| known + after(seconds).bump(known, 0, last);
        let first = begin(0, 12, None);
        // A backup of the restored cluster, twice, and then the older one again.
        let later = [
            begin(2, first + 500, Some(after(0))),
            begin(4, first + 500, Some(after(0))),
            begin(6, 12, None),
        ];
        assert_eq!((first, later), (NOW, [2, 4, 6].map(|seconds| after(seconds).0)));
    }

    #[test]
    fn counter_ahead_of_the_clock_jumps_further_each_time() {
        let known = 10 * NOW;
        let bumps = [2, 4].map(|seconds| after(seconds).bump(known, 7, Some(after(0))));
        assert_eq!(bumps, [100_007, 200_007]);
        for last in [None, Some(after(9))] {
            assert_eq!(after(0).bump(known, 7, last), REVISION_BUMP_DEFAULT);
            assert_eq!(after(0).bump(1, 2 * NOW, last), 2 * NOW);
        }
    }
}
