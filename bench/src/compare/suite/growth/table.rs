//! The table of the growth suite: each figure at both sizes, and the factor between them.

use std::fmt::Write as _;

use super::meter::{CPU, PEAK, PUT_DELAY, READ, RSS_RISE, WATCH_DELAY};
use super::{SIZE_FACTOR, measurement_name};
use crate::compare::table::{
    ComparisonResults, ScenarioRun, TextTable, format_median_and_range, format_number, format_ratio, median,
    to_strings,
};

/// The name of the figure that records N.
pub(super) const SIZE: &str = "N";
/// A higher factor is marked.
const FACTOR_MAX: f64 = 15.0;
/// The figures, each with its noise floor: a smaller value counts as this much in a factor.
const COLUMNS: [(&str, f64); 6] =
    [(CPU, 0.1), (READ, 64.0), (RSS_RISE, 1.0), (PEAK, 1.0), (PUT_DELAY, 1.0), (WATCH_DELAY, 1.0)];

/// Appends the table, with a row per operation and system.
pub(in crate::compare::suite) fn render(results: &ComparisonResults, out: &mut String) {
    let (Some(first), Some((ours, _))) = (results.flows.first(), results.systems.first()) else { return };
    let size = median(&results.measured_values(&first.scenario, &first.system, SIZE));
    let _ = writeln!(
        out,
        "## Growth from N = {size} to {SIZE_FACTOR} N keys, on {}\n\nA cell shows the value at N, that at {SIZE_FACTOR} N, and the \
         factor. A factor above {FACTOR_MAX} is marked with **!**. Ratios between systems are those at {SIZE_FACTOR} N. \
         Delays are from one pass.\n",
        first.medium
    );
    let head = [&["operation", "system"], &COLUMNS.map(|(name, _)| name)[..], &["CPU ms at 10 N"]].concat();
    let mut grid = TextTable { head: to_strings(&head), rows: Vec::new() };
    for ScenarioRun { scenario, .. } in results.first_run_per_scenario() {
        let values = |system: &str, name, multiple| {
            results.measured_values(scenario, system, &measurement_name(name, multiple))
        };
        for (system, _) in &results.systems {
            let mut row = vec![if system == ours { scenario.clone() } else { String::new() }, system.clone()];
            row.extend(COLUMNS.map(|(name, floor)| {
                format_cell(&values(system, name, 1), &values(system, name, SIZE_FACTOR), floor)
            }));
            row.push(format_median_and_range(&values(system, CPU, SIZE_FACTOR)));
            grid.rows.push(row);
        }
        for (other, _) in &results.systems[1..] {
            let mut row = vec![String::new(), format!("{ours} / {other}")];
            row.extend(COLUMNS.map(|(name, floor)| {
                let [ours, other] = [ours, other].map(|system| values(system, name, SIZE_FACTOR));
                if ours.is_empty() || other.is_empty() {
                    return "-".to_owned();
                }
                format_ratio(median(&ours).max(floor), median(&other).max(floor))
            }));
            row.push(String::new());
            grid.rows.push(row);
        }
    }
    grid.render(out);
}

fn format_cell(small: &[f64], large: &[f64], floor: f64) -> String {
    if small.is_empty() || large.is_empty() {
        return "-".to_owned();
    }
    let (small, large) = (median(small), median(large));
    let factor = large.max(floor) / small.max(floor);
    let mark = if factor > FACTOR_MAX { " **!**" } else { "" };
    format!("{} → {}, {factor:.1}x{mark}", format_number(small), format_number(large))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cell_flags_superlinear_cost_growth_above_noise_floor() {
        assert_eq!(format_cell(&[2.0], &[30.0], 1.0), "2.00 → 30.0, 15.0x");
        assert_eq!(format_cell(&[2.0, 9.0, 1.0], &[200.0], 1.0), "2.00 → 200, 100.0x **!**");
        assert_eq!(format_cell(&[0.0], &[3.0], 1.0), "0.00 → 3.00, 3.0x");
        assert_eq!(format_cell(&[2.0], &[], 1.0), "-");
    }
}
