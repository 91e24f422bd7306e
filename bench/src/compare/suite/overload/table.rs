//! The tables of the overload suite: a row per load and system, and the first errors below.

use std::fmt::Write as _;

use super::quiet_client::RequestKind;
use crate::compare::table::{ComparisonResults, TextTable, format_median_and_range, format_ratio, median};
use crate::stream::OTHER_CPU;

pub(super) const SERVED: &str = "served";
pub(super) const FAILED: &str = "failed";
pub(super) const CALLS_PER_SECOND: &str = "served/s";
pub(super) const MEGABYTES_PER_SECOND: &str = "MB/s";
pub(super) const QUIET_ERRORS: &str = "quiet errors";
pub(super) const LEASES_LOST: &str = "leases lost";
pub(super) const WATCHES_LOST: &str = "watches lost";
pub(super) const QUIET_P50: &str = "quiet p50 ms";
pub(super) const QUIET_P99: &str = "quiet p99 ms";
pub(super) const QUIET_MAX: &str = "quiet max ms";
pub(super) const EVENT_P99: &str = "event p99 ms";
pub(super) const PEAK: &str = "peak MiB";
pub(super) const PEAK_ANON: &str = "anon MiB";
pub(super) const ELECTIONS: &str = "elections";
pub(super) const SECONDS: &str = "seconds";

/// Figures that are added up over the rounds, because a median would hide a failure.
const COUNTS: [&str; 6] = [SERVED, FAILED, QUIET_ERRORS, LEASES_LOST, WATCHES_LOST, ELECTIONS];

pub(super) fn p99_column_name(kind: RequestKind) -> String {
    format!("{} p99 ms", kind.name())
}

pub(in crate::compare::suite) fn render(results: &ComparisonResults, out: &mut String) {
    let seconds = results.seconds;
    let _ = writeln!(out, "## Overload for {seconds} s\n\nCounts are the sum of all rounds.\n");
    let main = [
        SERVED,
        FAILED,
        CALLS_PER_SECOND,
        MEGABYTES_PER_SECOND,
        QUIET_ERRORS,
        LEASES_LOST,
        WATCHES_LOST,
        QUIET_P99,
        PEAK,
        PEAK_ANON,
        ELECTIONS,
    ];
    results_table(results, &main).render(out);
    for run in results.flows.iter().filter(|run| !run.figures.is_empty()) {
        for note in &run.notes {
            let _ = writeln!(out, "- {}, `{}`, round {}: {note}", run.title, run.system, run.round);
        }
    }
    out.push_str("\n### Latencies and CPU time\n\n");
    let kinds = RequestKind::ALL.map(p99_column_name);
    let mut details = vec![QUIET_P50, QUIET_MAX];
    details.extend(kinds.iter().map(String::as_str));
    details.extend([EVENT_P99, SECONDS, "server CPU s", "generator CPU s", OTHER_CPU]);
    results_table(results, &details).render(out);
}

fn results_table(results: &ComparisonResults, figures: &[&str]) -> TextTable {
    let row = |load: &str, system: &str, cell: &dyn Fn(&str) -> String| {
        [load.to_owned(), system.to_owned()]
            .into_iter()
            .chain(figures.iter().map(|name| cell(name)))
            .collect()
    };
    let mut grid = TextTable { head: row("load", "system", &str::to_owned), rows: Vec::new() };
    for load in results.first_run_per_scenario() {
        let values = |system: &str, figure: &str| results.measured_values(&load.scenario, system, figure);
        for (system, _) in &results.systems {
            let mut runs = results.flows.iter();
            let Some(run) = runs.find(|run| run.scenario == load.scenario && run.system == *system) else {
                continue;
            };
            // A run without figures says in its note why it has none.
            let name = match run.notes.first() {
                Some(note) if run.figures.is_empty() => format!("{system}: {note}"),
                _ => system.clone(),
            };
            grid.rows.push(row(&load.title, &name, &|figure| format_cell(figure, &values(system, figure))));
        }
        let Some(((ours, _), others)) = results.systems.split_first() else { continue };
        let measured = |system: &str| !values(system, SERVED).is_empty();
        for (other, _) in others.iter().filter(|(other, _)| measured(ours) && measured(other)) {
            grid.rows.push(row("", &format!("{ours} / {other}"), &|figure| {
                let (ours, other) = (values(ours, figure), values(other, figure));
                let comparable = !COUNTS.contains(&figure) && !ours.is_empty() && !other.is_empty();
                if comparable { format_ratio(median(&ours), median(&other)) } else { String::new() }
            }));
        }
    }
    grid
}

fn format_cell(figure: &str, rounds: &[f64]) -> String {
    if COUNTS.contains(&figure) && !rounds.is_empty() {
        return rounds.iter().sum::<f64>().to_string();
    }
    format_median_and_range(rounds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_in_one_round_is_not_hidden_by_median() {
        assert_eq!(format_cell(FAILED, &[0.0, 7.0, 0.0]), "7");
        assert_eq!(format_cell(FAILED, &[]), "-");
        assert_eq!(format_cell(PEAK, &[100.0, 700.0, 200.0]), "200 (100–700)");
    }
}
