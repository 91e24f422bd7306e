//! The table of the machines suite: a line per figure, and a column per system.

use crate::compare::table::{
    ComparisonResults, TextTable, format_median_and_range, format_ratio, median, to_strings,
};

/// Its value is 1 if the kernel has killed the server, and 0 otherwise.
pub(super) const KILLED: &str = "lives or killed";
pub(super) const PEAK_ANON: &str = "peak anon MiB";
pub(super) const SLOWEST_PUT: &str = "slowest put ms";
pub(super) const FAILED_PUTS: &str = "failed puts";
pub(super) const COMPACTION: &str = "compaction s";
pub(super) const ELECTIONS: &str = "elections";
pub(super) const LOST_LOCKS: &str = "lost locks";
pub(super) const ROUND_TRIPS: &str = "round trips";

/// Figures that are added up over the rounds, because a median would hide a failure.
const COUNTS: [&str; 4] = [KILLED, LOST_LOCKS, FAILED_PUTS, ELECTIONS];

pub(in crate::compare::suite) fn render(results: &ComparisonResults, out: &mut String) {
    let Some(((ours, _), others)) = results.systems.split_first() else { return };
    out.push_str("## Small machines, slow disks and distance\n\nCounts are the sum of all rounds.\n\n");
    let mut grid = TextTable { head: to_strings(&["condition", "figure"]), rows: Vec::new() };
    grid.head.extend(results.systems.iter().map(|(system, _)| system.clone()));
    grid.head.extend(others.iter().map(|(other, _)| format!("{ours} / {other}")));
    for run in results.first_run_per_scenario() {
        for (at, figure) in run.figures.iter().enumerate() {
            let name = figure.name.as_str();
            let values = |system: &str| results.measured_values(&run.scenario, system, name);
            let mut line = to_strings(&[if at == 0 { run.title.as_str() } else { "" }, name]);
            line.extend(results.systems.iter().map(|(system, _)| format_cell(name, &values(system))));
            line.extend(others.iter().map(|(other, _)| {
                let (ours, other) = (values(ours), values(other));
                let comparable = !COUNTS.contains(&name) && !ours.is_empty() && !other.is_empty();
                if comparable { format_ratio(median(&ours), median(&other)) } else { String::new() }
            }));
            grid.rows.push(line);
        }
    }
    grid.render(out);
}

fn format_cell(figure: &str, rounds: &[f64]) -> String {
    if rounds.is_empty() || !COUNTS.contains(&figure) {
        return format_median_and_range(rounds);
    }
    match (figure, rounds.iter().sum::<f64>() as usize) {
        (KILLED, 0) => "lives".to_owned(),
        (KILLED, kills) if kills == rounds.len() => "killed".to_owned(),
        (KILLED, kills) => format!("killed in {kills} of {} rounds", rounds.len()),
        (_, count) => count.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kill_in_one_round_is_not_hidden_by_median() {
        assert_eq!(format_cell(KILLED, &[0.0, 0.0]), "lives");
        assert_eq!(format_cell(KILLED, &[0.0, 1.0, 0.0]), "killed in 1 of 3 rounds");
        assert_eq!(format_cell(KILLED, &[1.0]), "killed");
        assert_eq!(format_cell(KILLED, &[]), "-");
    }
}
