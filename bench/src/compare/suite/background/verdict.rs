//! What a run has counted, and the rule that flags a line.
//!
//! A line is one count of one phase. It is flagged if the candidate is worse than the control in each of two runs.

/// A seed is run at most this often.
pub(super) const RUNS: usize = 2;
/// A count of bytes is worse if it is half as large again, and larger by this much.
const EXCESS_BYTES_MIN: u64 = 32 << 20;
/// The same for a wait. Busy cores and a member's own timeouts make smaller differences.
const EXCESS_MILLISECONDS_MIN: u64 = 5000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Count {
    Read,
    Written,
    PeakSpace,
    FinalSize,
    UsedSpace,
    Overhead,
    Wait,
    Refusals,
    FailedJobs,
    Exits,
}

impl Count {
    pub(super) const ALL: [Self; 10] = [
        Self::Read,
        Self::Written,
        Self::PeakSpace,
        Self::FinalSize,
        Self::UsedSpace,
        Self::Overhead,
        Self::Wait,
        Self::Refusals,
        Self::FailedJobs,
        Self::Exits,
    ];
    const FAULTS: [Self; 3] = [Self::Refusals, Self::FailedJobs, Self::Exits];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Read => "MiB read",
            Self::Written => "MiB written",
            Self::PeakSpace => "peak MiB",
            Self::FinalSize => "final MiB",
            Self::UsedSpace => "used MiB",
            Self::Overhead => "overhead MiB",
            Self::Wait => "wait ms",
            Self::Refusals => "refusals",
            Self::FailedJobs => "failed jobs",
            Self::Exits => "exits",
        }
    }

    /// Its `value` in the unit of its name.
    pub(super) fn in_unit(self, value: u64) -> u64 {
        if self == Self::Wait || Self::FAULTS.contains(&self) { value } else { value >> 20 }
    }
}

/// The counts of one program in one phase.
#[derive(Clone, Debug)]
pub(super) struct Counts {
    pub(super) phase: &'static str,
    /// `None` for what this phase does not count.
    values: [Option<u64>; Count::ALL.len()],
    /// The reason for the first fault of each kind.
    pub(super) reasons: Vec<String>,
}

impl Counts {
    pub(super) fn new(phase: &'static str) -> Self {
        let values = Count::ALL.map(|count| Count::FAULTS.contains(&count).then_some(0));
        Self { phase, values, reasons: Vec::new() }
    }

    pub(super) fn get(&self, count: Count) -> Option<u64> {
        self.values[count as usize]
    }

    pub(super) fn set(&mut self, count: Count, value: u64) {
        self.values[count as usize] = Some(value);
    }

    pub(super) fn add_fault(&mut self, count: Count, reason: &anyhow::Error) {
        let before = self.get(count).unwrap_or(0);
        if before == 0 {
            self.reasons.push(format!("{reason:#}"));
        }
        self.set(count, before + 1);
    }

    fn has_any(&self, counts: &[Count]) -> bool {
        counts.iter().any(|count| self.get(*count) > Some(0))
    }

    /// A program that has refused writes, failed a job or exited has done less work, so the other one is not blamed for more.
    fn is_worse(&self, control: &Self, count: Count) -> bool {
        let (ours, theirs) = (self.get(count).unwrap_or(0), control.get(count).unwrap_or(0));
        let exceeds_by =
            |excess_min: u64| !control.has_any(&Count::FAULTS) && ours >= theirs + excess_min.max(theirs / 2);
        match count {
            Count::Exits => ours > 0 && theirs == 0,
            Count::Refusals => ours > 0 && !control.has_any(&[Count::Refusals, Count::Exits]),
            Count::FailedJobs => ours > 0 && !control.has_any(&Count::FAULTS),
            Count::Wait => exceeds_by(EXCESS_MILLISECONDS_MIN),
            Count::Read
            | Count::Written
            | Count::PeakSpace
            | Count::FinalSize
            | Count::UsedSpace
            | Count::Overhead => exceeds_by(EXCESS_BYTES_MIN),
        }
    }
}

/// The counts of each phase, for each of the two programs.
pub(super) type Run = [Vec<Counts>; 2];

/// The index of a phase, and one of its counts.
pub(super) type Line = (usize, Count);

/// The lines in which the program with the index `candidate` is worse than the other one in all `runs`.
pub(super) fn worse_lines(runs: &[Run], candidate: usize) -> Vec<Line> {
    let phases = runs.first().map_or(0, |run| run[candidate].len());
    let lines = (0..phases).flat_map(|phase| Count::ALL.map(|count| (phase, count)));
    let is_worse =
        |run: &Run, phase: usize, count| run[candidate][phase].is_worse(&run[1 - candidate][phase], count);
    // When two jobs take the same space, a race decides which of them fails, so any fault repeats another.
    let is_repeated = |run: &Run, phase: usize, count| {
        is_worse(run, phase, count)
            || Count::FAULTS.contains(&count)
                && Count::FAULTS.into_iter().any(|fault| is_worse(run, phase, fault))
    };
    let is_flagged = |&(phase, count): &Line| {
        runs.iter().any(|run| is_worse(run, phase, count))
            && runs.iter().all(|run| is_repeated(run, phase, count))
    };
    lines.filter(is_flagged).collect()
}

/// The same, once there are enough runs to flag a line.
pub(super) fn flagged_lines(runs: &[Run], candidate: usize) -> Vec<Line> {
    if runs.len() < RUNS { Vec::new() } else { worse_lines(runs, candidate) }
}

#[cfg(test)]
mod tests {
    use super::Count::{Exits, FailedJobs, Read, Refusals, Wait, Written};
    use super::*;

    const MIB: u64 = 1 << 20;
    const JOBS: usize = 1;

    fn run(candidate: &[(Count, u64)], control: &[(Count, u64)]) -> Run {
        [candidate, control].map(|values| {
            let mut phases = vec![Counts::new("load"), Counts::new("jobs")];
            for &(count, value) in values {
                phases[JOBS].set(count, value);
            }
            phases
        })
    }

    fn worse(candidate: &[(Count, u64)], control: &[(Count, u64)]) -> Vec<Count> {
        worse_lines(&[run(candidate, control)], 0).into_iter().map(|(_, count)| count).collect()
    }

    #[test]
    fn bytes_are_worse_only_by_both_half_and_32_mib() {
        for (ours, theirs, is_worse) in
            [(150, 100, true), (149, 100, false), (42, 10, true), (41, 10, false), (100, 150, false)]
        {
            let found = worse(&[(Read, ours * MIB)], &[(Read, theirs * MIB)]);
            assert_eq!(found == [Read], is_worse, "{ours} against {theirs}");
        }
    }

    #[test]
    fn wait_is_worse_only_by_both_half_and_5_s() {
        for (ours, theirs, is_worse) in
            [(5100, 100, true), (5099, 100, false), (18_000, 12_000, true), (17_999, 12_000, false)]
        {
            assert_eq!(
                worse(&[(Wait, ours)], &[(Wait, theirs)]) == [Wait],
                is_worse,
                "{ours} against {theirs}"
            );
        }
    }

    #[test]
    fn fault_is_worse_only_if_the_control_has_done_its_work() {
        assert_eq!(worse(&[(Refusals, 1), (FailedJobs, 1), (Exits, 1)], &[]), [Refusals, FailedJobs, Exits]);
        assert_eq!(worse(&[(Refusals, 90), (FailedJobs, 1)], &[(Refusals, 1)]), []);
        assert_eq!(worse(&[(Refusals, 1), (Exits, 1)], &[(Exits, 1)]), []);
        assert_eq!(worse(&[(Exits, 1)], &[(Refusals, 1)]), [Exits]);
        assert_eq!(worse(&[(Refusals, 1), (FailedJobs, 1)], &[(FailedJobs, 1)]), [Refusals]);
    }

    #[test]
    fn bytes_are_not_compared_with_a_control_that_did_less() {
        for fault in Count::FAULTS {
            assert_eq!(worse(&[(Written, 900 * MIB)], &[(Written, 100 * MIB), (fault, 1)]), []);
        }
    }

    #[test]
    fn one_kind_of_fault_repeats_another() {
        let runs = [run(&[(Refusals, 9)], &[]), run(&[(FailedJobs, 1)], &[])];
        assert_eq!(flagged_lines(&runs, 0), [(JOBS, Refusals), (JOBS, FailedJobs)]);
    }

    #[test]
    fn flag_needs_the_same_line_in_two_runs() {
        let (reads, both) = (run(&[(Read, 99 * MIB)], &[]), run(&[(Read, 99 * MIB), (Exits, 1)], &[]));
        assert_eq!(flagged_lines(std::slice::from_ref(&both), 0), []);
        assert_eq!(flagged_lines(&[reads.clone(), run(&[(Exits, 1)], &[])], 0), []);
        let runs = [both, reads];
        assert_eq!(flagged_lines(&runs, 0), [(JOBS, Read)]);
        assert_eq!(flagged_lines(&runs, 1), []);
    }
}
