//! Renders the counts of a seed, and the flagged lines.

use std::fmt::Write as _;

use super::scenario::Scenario;
use super::seed::Seed;
use super::verdict::{Count, Line, Run, flagged_lines};
use crate::compare::table::{TextTable, to_strings};

/// The heading of a seed, and what it drew.
pub(super) fn render_draw(seed: Seed, scenario: &Scenario) -> String {
    format!("## Seed {seed}\n\n{scenario}\n")
}

/// A seed that was measured at least once.
pub(super) struct SeedResult {
    pub(super) seed: Seed,
    pub(super) scenario: Scenario,
    pub(super) runs: Vec<Run>,
}

impl SeedResult {
    fn phase_name(&self, phase: usize) -> &'static str {
        self.runs[0][0][phase].phase
    }

    /// The values of one line in all runs of one program.
    fn values(&self, program: usize, (phase, count): Line) -> String {
        let value = |run: &Run| {
            run[program][phase]
                .get(count)
                .map_or_else(|| "-".to_owned(), |value| count.in_unit(value).to_string())
        };
        self.runs.iter().map(value).collect::<Vec<_>>().join(", ")
    }

    /// What it drew, its table, and the reasons for its faults. `names` are those of the two programs.
    pub(super) fn render(&self, names: [&str; 2]) -> String {
        let mut out = render_draw(self.seed, &self.scenario);
        let is_counted =
            |count: &Count| self.runs.iter().flatten().flatten().any(|it| it.get(*count).is_some());
        let counts: Vec<Count> = Count::ALL.into_iter().filter(is_counted).collect();
        let head: Vec<&str> =
            ["phase", "program"].into_iter().chain(counts.iter().map(|it| it.name())).collect();
        let (mut table, mut reasons) = (TextTable { head: to_strings(&head), rows: Vec::new() }, Vec::new());
        for phase in 0..self.runs[0][0].len() {
            for (program, name) in names.into_iter().enumerate() {
                let (flagged, phase_name) = (flagged_lines(&self.runs, program), self.phase_name(phase));
                let cells = counts.iter().map(|count| {
                    let mark = if flagged.contains(&(phase, *count)) { "! " } else { "" };
                    format!("{mark}{}", self.values(program, (phase, *count)))
                });
                table.rows.push(to_strings(&[phase_name, name]).into_iter().chain(cells).collect());
                for reason in self.runs.iter().flat_map(|run| &run[program][phase].reasons) {
                    let line = format!("- {phase_name}, {name}: {}\n", reason.replace('\n', "\n    "));
                    if !reasons.contains(&line) {
                        reasons.push(line);
                    }
                }
            }
        }
        table.render(&mut out);
        out + &reasons.concat() + if reasons.is_empty() { "" } else { "\n" }
    }
}

/// The list of the lines in which the program with the index `candidate` is flagged.
pub(super) fn render_flags(results: &[SeedResult], names: [&str; 2], candidate: usize) -> String {
    let (control, mut lines) = (1 - candidate, String::new());
    for result in results {
        for (phase, count) in flagged_lines(&result.runs, candidate) {
            let [ours, theirs] = [candidate, control].map(|program| result.values(program, (phase, count)));
            let (seed, phase, count) = (result.seed, result.phase_name(phase), count.name());
            // Writing to a String cannot fail.
            let _ = writeln!(lines, "- seed {seed}, {phase}, {count}: {ours} against {theirs}");
        }
    }
    if lines.is_empty() {
        lines = format!("No line is flagged in {} seeds.\n", results.len());
    }
    format!("## Flagged lines of {} against {}\n\n{lines}\n", names[candidate], names[control])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::suite::background::verdict::Counts;

    #[test]
    fn report_names_the_seed_and_shows_only_what_was_counted() {
        let run = [9000, 40].map(|milliseconds| {
            let mut counts = Counts::new("watch");
            counts.set(Count::Wait, milliseconds);
            vec![counts]
        });
        let seed = "slow-watchers-7".parse().expect("a seed");
        let result = SeedResult { seed, scenario: Scenario::draw(seed, &[]), runs: vec![run.clone(), run] };
        let table = result.render(["new", "old"]);
        assert!(table.contains("! 9000, 9000") && !table.contains(Count::Written.name()), "{table}");
        let flags = render_flags(&[result], ["new", "old"], 0);
        assert!(
            flags.contains("- seed slow-watchers-7, watch, wait ms: 9000, 9000 against 40, 40\n"),
            "{flags}"
        );
    }
}
