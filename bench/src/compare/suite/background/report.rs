//! Renders the counts of a seed, and the flagged lines.

use std::fmt::Write as _;

use super::scenario::{Phase, Scenario};
use super::verdict::{Count, Run, flagged_lines};
use crate::compare::table::{TextTable, to_strings};

/// A seed that was measured.
pub(super) struct SeedResult {
    pub(super) scenario: Scenario,
    pub(super) runs: Vec<Run>,
}

impl SeedResult {
    /// The values of one line in all runs of one program.
    fn values(&self, program: usize, phase: Phase, count: Count) -> String {
        let value = |run: &Run| count.in_unit(run[program][phase as usize].get(count)).to_string();
        self.runs.iter().map(value).collect::<Vec<_>>().join(", ")
    }

    /// What it drew, its table, and the reasons for its faults. `names` are those of the two programs.
    pub(super) fn render(&self, names: [&str; 2]) -> String {
        let mut out = format!("{}\n", self.scenario);
        let head = [&["phase", "program"][..], &Count::ALL.map(Count::name)].concat();
        let (mut table, mut reasons) = (TextTable { head: to_strings(&head), rows: Vec::new() }, Vec::new());
        for phase in Phase::ALL {
            for (program, name) in names.into_iter().enumerate() {
                let flagged = flagged_lines(&self.runs, program);
                let cells = Count::ALL.map(|count| {
                    let mark = if flagged.contains(&(phase, count)) { "! " } else { "" };
                    format!("{mark}{}", self.values(program, phase, count))
                });
                table.rows.push([to_strings(&[phase.name(), name]), cells.into()].concat());
                for reason in self.runs.iter().flat_map(|run| &run[program][phase as usize].reasons) {
                    let line = format!("- {}, {name}: {}\n", phase.name(), reason.replace('\n', "\n    "));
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
            let [ours, theirs] = [candidate, control].map(|program| result.values(program, phase, count));
            let (seed, phase, count) = (result.scenario.seed, phase.name(), count.name());
            // Writing to a String cannot fail.
            let _ = writeln!(lines, "- seed {seed}, {phase}, {count}: {ours} against {theirs}");
        }
    }
    if lines.is_empty() {
        lines = format!("No line is flagged in {} seeds.\n", results.len());
    }
    format!("## Flagged lines of {} against {}\n\n{lines}\n", names[candidate], names[control])
}
