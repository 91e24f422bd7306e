//! The table of the features, with the worst line first, and the verdict on it.

use std::fmt::Write as _;

use super::catalog::Meter;
use crate::compare::table::{TextTable, format_number, median, to_strings};

/// Against another build, a line fails if it costs more than this many times as much.
const LOSS_MAX: f64 = 1.05;
/// With `--growth`, the two sizes differ by this factor.
pub(super) const SIZE_FACTOR: f64 = 10.0;
/// The highest growth of a cost between them. It leaves room for noise, for caches and for the logarithm of an index.
const GROWTH_MAX: f64 = 1.5 * SIZE_FACTOR;

/// One meter of one case.
#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) name: String,
    pub(super) meter: Meter,
    /// The median cost of one operation in each system, in seconds or bytes.
    pub(super) costs: [f64; 2],
    /// Why Kvorum may cost more than etcd.
    pub(super) deliberate: Option<String>,
    /// The cost of the first system, divided by its cost at the smaller size.
    pub(super) growth: Option<f64>,
}

impl Row {
    fn advantage(&self) -> f64 {
        let [ours, theirs] = self.costs;
        if ours == 0.0 && theirs == 0.0 { 1.0 } else { theirs / ours }
    }

    pub(super) fn loses(&self) -> bool {
        self.costs[0] > self.costs[1] * LOSS_MAX
    }

    fn grows_too_fast(&self) -> bool {
        self.growth.is_some_and(|growth| growth > GROWTH_MAX)
    }

    /// Its name, its meter, both costs and the advantage.
    pub(super) fn cells(&self) -> Vec<String> {
        let meter = match self.meter {
            Meter::Server => "server CPU",
            Meter::Proxy => "proxy CPU",
            Meter::Client => "client CPU",
            Meter::Total => "all CPU",
            Meter::Wall => "wall time",
            Meter::Written => "written",
        };
        let [ours, theirs] = self.costs.map(|cost| match (self.meter, cost) {
            (Meter::Written, _) => format!("{} kB", format_number(cost / 1e3)),
            (_, ..1e-3) => format!("{} µs", format_number(cost * 1e6)),
            _ => format!("{} ms", format_number(cost * 1e3)),
        });
        to_strings(&[&self.name, meter, &ours, &theirs, &format!("{:.2}x", self.advantage())])
    }
}

/// The results of a run.
#[derive(Default)]
pub(super) struct Report {
    /// The names of both systems.
    pub(super) systems: [String; 2],
    /// Whether the second system is another build of Kvorum.
    pub(super) is_against_build: bool,
    pub(super) rows: Vec<Row>,
    /// The cases that have failed or whose answers differ, each with its error.
    pub(super) errors: Vec<(String, String)>,
}

impl Report {
    /// Why the command fails, if it does.
    pub(super) fn failures(&self) -> Vec<String> {
        let errors = self
            .errors
            .iter()
            .map(|(name, error)| format!("**Error** in {name}: {}", error.replace('\n', " ")));
        let losses = self.rows.iter().filter(|row| self.is_against_build && row.loses()).map(|row| {
            let percent = (row.costs[0] / row.costs[1] - 1.0) * 100.0;
            format!("**Loss** in {}: it costs {percent:.0} % more than in `{}`.", row.name, self.systems[1])
        });
        let growths = self.rows.iter().filter(|row| row.grows_too_fast()).map(|row| {
            let growth = row.growth.unwrap_or_default();
            format!(
                "**Growth** in {}: it costs {growth:.0} times as much at {SIZE_FACTOR} times the size.",
                row.name
            )
        });
        errors.chain(losses).chain(growths).collect()
    }

    /// The failures, the table and the summary as Markdown.
    pub(super) fn to_markdown(&self) -> String {
        let mut out = String::new();
        for text in self.failures() {
            let _ = writeln!(out, "{text}\n");
        }
        let mut rows: Vec<&Row> = self.rows.iter().collect();
        rows.sort_by(|left, right| left.advantage().total_cmp(&right.advantage()));
        let has_growth = rows.iter().any(|row| row.growth.is_some());
        let mut head = to_strings(&["line", "meter", &self.systems[0], &self.systems[1], "advantage"]);
        head.extend(has_growth.then(|| "growth".to_owned()));
        let cells = |row: &&Row| {
            let mut cells = row.cells();
            if self.is_deliberate(row) {
                cells[0].push_str(", deliberate");
            }
            cells.extend(
                has_growth.then(|| row.growth.map_or_else(String::new, |growth| format!("{growth:.1}x"))),
            );
            cells
        };
        TextTable { head, rows: rows.iter().map(cells).collect() }.render(&mut out);
        for row in rows.iter().filter(|row| self.is_deliberate(row)) {
            let _ = writeln!(
                out,
                "Deliberate in {}: {}\n",
                row.name,
                row.deliberate.as_deref().unwrap_or_default()
            );
        }
        out + &self.summary()
    }

    fn is_deliberate(&self, row: &Row) -> bool {
        !self.is_against_build && row.deliberate.is_some()
    }

    fn summary(&self) -> String {
        let advantages: Vec<f64> = self.rows.iter().map(Row::advantage).collect();
        let below = |limit: f64| self.rows.iter().filter(move |row| row.advantage() < limit);
        let counts = if self.is_against_build {
            let losses = self.rows.iter().filter(|row| row.loses()).count();
            format!("{losses} that lose more than {:.0} %", (LOSS_MAX - 1.0) * 100.0)
        } else {
            let deliberate = below(1.0).filter(|row| self.is_deliberate(row)).count();
            format!(
                "{} below 1x ({deliberate} deliberate), {} below 2x",
                below(1.0).count(),
                below(2.0).count()
            )
        };
        format!(
            "{} lines, median advantage {:.2}x, {counts}, {} errors",
            self.rows.len(),
            median(&advantages),
            self.errors.len()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(name: &str, costs: [f64; 2]) -> Row {
        Row { name: name.to_owned(), meter: Meter::Server, costs, deliberate: None, growth: None }
    }

    fn report(is_against_build: bool) -> Report {
        let chosen = Row { deliberate: Some("It is safer.".to_owned()), ..row("chosen", [2.0, 1.0]) };
        let rows = vec![
            row("fast", [1.0, 4.0]),
            chosen,
            row("level", [1.04, 1.0]),
            row("slow", [4.0, 1.0]),
            row("good", [1.0, 1.5]),
        ];
        Report { is_against_build, rows, ..Report::default() }
    }

    #[test]
    fn worst_line_comes_first_and_summary_counts_lines() {
        let text = report(false).to_markdown();
        let names: Vec<&str> =
            text.lines().skip(2).filter_map(|line| line.split('|').nth(1)).map(str::trim).collect();
        assert_eq!(names, ["slow", "chosen, deliberate", "level", "good", "fast"]);
        assert!(
            text.ends_with(
                "5 lines, median advantage 0.96x, 3 below 1x (1 deliberate), 4 below 2x, 0 errors"
            ),
            "{text}"
        );
    }

    #[test]
    fn loss_fails_only_against_a_build_and_above_five_percent() {
        assert!(report(false).failures().is_empty());
        let failures = report(true).failures();
        assert!(
            matches!(&failures[..], [chosen, slow] if chosen.contains("chosen") && slow.contains("300 %")),
            "{failures:?}"
        );
    }

    #[test]
    fn errors_and_fast_growth_fail() {
        let rows = [("linear", 11.0), ("quadratic", 90.0)]
            .map(|(name, growth)| Row { growth: Some(growth), ..row(name, [1.0, 2.0]) });
        let errors = vec![("wrong".to_owned(), "answer 1 differs".to_owned())];
        let failures = Report { rows: rows.into(), errors, ..Report::default() }.failures();
        assert!(
            matches!(&failures[..], [error, growth] if error.contains("wrong") && growth.contains("quadratic")),
            "{failures:?}"
        );
    }
}
