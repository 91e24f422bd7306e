//! Creates tables from measurements: medians over all rounds, and ratios of the first system to the others.

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use super::machine::MachineInfo;
use super::settings::{BenchSuite, Settings};
use super::systems::ServerProgram;
use crate::load::LoadReport;
use crate::proc::MemoryUsage;
use crate::stream::Measurement;

/// The result of a single measurement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct LoadSample {
    /// tmpfs or disk.
    pub(super) medium: String,
    /// The name of the measurement.
    pub(super) point: String,
    /// The name of the server program.
    pub(super) system: String,
    /// The round, counted from one.
    pub(super) round: u64,
    /// The result of the load generator.
    pub(super) report: LoadReport,
    /// The total memory of all servers after the measurement.
    pub(super) memory: MemoryUsage,
    /// Number of terms that passed during the measurement, that is, how many times the leader was lost.
    pub(super) elections: u64,
}

/// The result of one scenario on one server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ScenarioRun {
    /// tmpfs or disk.
    pub(super) medium: String,
    /// The name of the scenario.
    pub(super) scenario: String,
    /// A description of the scenario.
    pub(super) title: String,
    /// The name of the server program.
    pub(super) system: String,
    /// The round, counted from one.
    pub(super) round: u64,
    /// The measured figures.
    pub(super) figures: Vec<Measurement>,
    /// What figures cannot say, such as the text of an error.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) notes: Vec<String>,
}

impl ScenarioRun {
    /// The result of a scenario in a suite.
    pub(super) fn new(
        settings: &Settings,
        system: &ServerProgram,
        round: u64,
        title: &str,
        figures: Vec<Measurement>,
    ) -> Self {
        Self {
            medium: settings.storage_medium().to_owned(),
            scenario: title.to_owned(),
            title: title.to_owned(),
            system: system.name.clone(),
            round,
            figures,
            notes: Vec::new(),
        }
    }
}

/// All results of a comparison.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ComparisonResults {
    /// The date of the run in UTC.
    pub(super) date: String,
    /// The name of the profile.
    pub(super) profile: String,
    /// The suite; `None` for groups of measurements.
    pub(super) suite: Option<BenchSuite>,
    /// The machine.
    pub(super) machine: MachineInfo,
    /// Names and versions of the servers, in the order of the command line.
    pub(super) systems: Vec<(String, String)>,
    /// Members per cluster; one for single servers.
    pub(super) members: usize,
    /// Number of rounds. Medians over all rounds are shown.
    pub(super) rounds: u64,
    /// Duration of each measurement in seconds.
    pub(super) seconds: f64,
    /// All measurements of all rounds.
    pub(super) samples: Vec<LoadSample>,
    /// The phases of size runs.
    pub(super) phases: Vec<ScenarioRun>,
    /// The results of all streaming scenarios.
    pub(super) flows: Vec<ScenarioRun>,
    /// Groups in which a server failed, with the error.
    pub(super) broken: Vec<String>,
}

/// The median; the mean of the two middle values if their number is even, and zero if there are none.
pub(super) fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    match sorted.len() {
        0 => 0.0,
        odd if odd % 2 == 1 => sorted[odd / 2],
        even => f64::midpoint(sorted[even / 2 - 1], sorted[even / 2]),
    }
}

/// The median, followed by the lowest and the highest value if there are several.
pub(super) fn format_median_and_range(values: &[f64]) -> String {
    let lowest = values.iter().copied().fold(f64::INFINITY, f64::min);
    let highest = values.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    match values {
        [] => "-".to_owned(),
        [only] => format_number(*only),
        _ => format!(
            "{} ({}–{})",
            format_number(median(values)),
            format_number(lowest),
            format_number(highest)
        ),
    }
}

/// The ratio `ours / other`; `None` if it is not defined.
fn ratio(ours: f64, other: f64) -> Option<f64> {
    (ours.is_finite() && other.is_finite() && other > 0.0).then(|| ours / other)
}

/// The medians of one measurement and one system.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct MedianRow {
    throughput: f64,
    p50_us: f64,
    p99_us: f64,
    p999_us: f64,
    cpu_us: f64,
    rss_mib: f64,
    anon_mib: f64,
    peak_mib: f64,
    client_us: f64,
    foreign: f64,
    failures: u64,
}

impl MedianRow {
    fn from_samples(samples: &[&LoadSample]) -> Self {
        let over = |value: fn(&LoadSample) -> f64| {
            median(&samples.iter().map(|sample| value(sample)).collect::<Vec<f64>>())
        };
        Self {
            throughput: over(|sample| sample.report.throughput),
            p50_us: over(|sample| sample.report.latency_us.p50),
            p99_us: over(|sample| sample.report.latency_us.p99),
            p999_us: over(|sample| sample.report.latency_us.p999),
            cpu_us: over(|sample| sample.report.server_cpu_us.unwrap_or(0.0)),
            rss_mib: over(|sample| kib_to_mib(sample.memory.rss_kib)),
            anon_mib: over(|sample| kib_to_mib(sample.memory.anon_kib)),
            peak_mib: over(|sample| kib_to_mib(sample.memory.peak_kib)),
            client_us: over(|sample| sample.report.client_cpu_us),
            foreign: over(|sample| sample.report.foreign_cpu.unwrap_or(0.0)),
            failures: samples.iter().map(|sample| sample.report.failures).sum(),
        }
    }
}

/// Converts KiB to MiB.
pub(super) fn kib_to_mib(kib: u64) -> f64 {
    kib as f64 / 1024.0
}

/// A table that is aligned for reading as plain text and as Markdown.
pub(super) struct TextTable {
    /// The names of the columns.
    pub(super) head: Vec<String>,
    /// The cells of each row.
    pub(super) rows: Vec<Vec<String>>,
}

impl TextTable {
    /// Appends it to `out`.
    pub(super) fn render(&self, out: &mut String) {
        let width = |column: usize| {
            let cells = self.rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count());
            cells.chain([self.head[column].chars().count(), 3]).max().unwrap_or(3)
        };
        let widths: Vec<usize> = (0..self.head.len()).map(width).collect();
        let mut line = |cells: &mut dyn Iterator<Item = &str>| {
            for (column, (cell, width)) in cells.zip(&widths).enumerate() {
                // Writing to a String cannot fail, here and below. Names are aligned left, numbers right.
                let _ = if column < 2 {
                    write!(out, "| {cell:<width$} ")
                } else {
                    write!(out, "| {cell:>width$} ")
                };
            }
            out.push_str("|\n");
        };
        line(&mut self.head.iter().map(String::as_str));
        let dashes: Vec<String> = widths
            .iter()
            .enumerate()
            .map(|(column, &width)| if column < 2 { "-".repeat(width) } else { "-".repeat(width - 1) + ":" })
            .collect();
        line(&mut dashes.iter().map(String::as_str));
        for row in &self.rows {
            line(&mut row.iter().map(String::as_str));
        }
        out.push('\n');
    }
}

impl ComparisonResults {
    /// Records and prints that `system` could not be measured in `group`.
    pub(super) fn record_failure(
        &mut self,
        medium: &str,
        group: &str,
        system: &ServerProgram,
        error: &anyhow::Error,
    ) {
        let text = format!("{}, {group} on {medium}: {error:#}", system.name);
        eprintln!("bench: FAILED: {text}");
        self.broken.push(text);
    }

    /// The whole report as Markdown. `render_scenarios` appends the tables of the suite or of the streams.
    pub(super) fn to_markdown(&self, render_scenarios: fn(&Self, &mut String)) -> String {
        let mut out = String::new();
        let _ = writeln!(
            out,
            "# Comparison: {}\n\nMeasured on {}. {}. The load generator and all servers share the cores. Medians of {} \
             round(s), with the lowest and highest value in parentheses.\n",
            self.profile, self.date, self.machine, self.rounds
        );
        for (name, version) in &self.systems {
            let _ = writeln!(out, "- `{name}`: {version}");
        }
        out.push('\n');
        for medium in ["tmpfs", "disk"] {
            self.render_load_cases(medium, &mut out);
        }
        render_scenarios(self, &mut out);
        for sample in self.samples.iter().filter(|sample| sample.elections > 0) {
            let LoadSample { medium, point, system, round, elections, .. } = sample;
            let _ = writeln!(
                out,
                "**Elections**: {elections} terms in {system}, {point} on {medium}, round {round}\n"
            );
        }
        for text in &self.broken {
            let _ = writeln!(out, "**Not measured**: {text}\n");
        }
        out.push_str("The RSS of etcd includes its memory-mapped database; `anon` is memory that belongs to no file.\n");
        out
    }

    /// The first run of each scenario, in the order in which they were measured.
    pub(super) fn first_run_per_scenario(&self) -> Vec<&ScenarioRun> {
        let mut firsts: Vec<&ScenarioRun> = Vec::new();
        for run in &self.flows {
            if firsts.iter().all(|first| first.scenario != run.scenario) {
                firsts.push(run);
            }
        }
        firsts
    }

    /// The values of a figure in all rounds.
    pub(super) fn measured_values(&self, scenario: &str, system: &str, figure: &str) -> Vec<f64> {
        let runs = self.flows.iter().filter(|run| run.scenario == scenario && run.system == system);
        let figures = runs.flat_map(|run| &run.figures);
        figures.filter(|found| found.name == figure).map(|found| found.value).collect()
    }

    fn median_row(&self, medium: &str, case: &str, system: &str) -> Option<MedianRow> {
        let same =
            |sample: &&LoadSample| sample.medium == medium && sample.point == case && sample.system == system;
        let samples: Vec<&LoadSample> = self.samples.iter().filter(same).collect();
        (!samples.is_empty()).then(|| MedianRow::from_samples(&samples))
    }

    fn render_load_cases(&self, medium: &str, out: &mut String) {
        let mut labels: Vec<&str> = Vec::new();
        for sample in self.samples.iter().filter(|sample| sample.medium == medium) {
            if !labels.contains(&sample.point.as_str()) {
                labels.push(&sample.point);
            }
        }
        if labels.is_empty() {
            return;
        }
        let _ =
            writeln!(out, "## On {medium}: {} member(s), {} s per measurement\n", self.members, self.seconds);
        let head = vec![
            "workload",
            "system",
            "ops/s",
            "p50 ms",
            "p99 ms",
            "p99.9 ms",
            "server CPU us/op",
            "RSS MiB",
            "anon",
            "peak",
            "generator",
            "others",
            "errors",
        ];
        let mut grid = TextTable { head: to_strings(&head), rows: Vec::new() };
        for label in labels {
            let found: Vec<(&str, MedianRow)> = self
                .systems
                .iter()
                .filter_map(|(name, _)| Some((name.as_str(), self.median_row(medium, label, name)?)))
                .collect();
            grid.rows.extend(found.iter().map(|(name, row)| row_cells(label, name, row)));
            if let Some(((ours, our_row), others)) = found.split_first() {
                grid.rows.extend(
                    others.iter().map(|(name, row)| ratio_cells(&format!("{ours} / {name}"), our_row, row)),
                );
            }
        }
        grid.render(out);
    }
}

fn row_cells(label: &str, name: &str, row: &MedianRow) -> Vec<String> {
    vec![
        label.to_owned(),
        name.to_owned(),
        format_number(row.throughput),
        format!("{:.2}", row.p50_us / 1000.0),
        format!("{:.2}", row.p99_us / 1000.0),
        format!("{:.2}", row.p999_us / 1000.0),
        format_number(row.cpu_us),
        format_number(row.rss_mib),
        format_number(row.anon_mib),
        format_number(row.peak_mib),
        format_number(row.client_us),
        format!("{:.0}%", row.foreign * 100.0),
        row.failures.to_string(),
    ]
}

fn ratio_cells(name: &str, ours: &MedianRow, other: &MedianRow) -> Vec<String> {
    vec![
        String::new(),
        name.to_owned(),
        format_ratio(ours.throughput, other.throughput),
        format_ratio(ours.p50_us, other.p50_us),
        format_ratio(ours.p99_us, other.p99_us),
        format_ratio(ours.p999_us, other.p999_us),
        format_ratio(ours.cpu_us, other.cpu_us),
        format_ratio(ours.rss_mib, other.rss_mib),
        format_ratio(ours.anon_mib, other.anon_mib),
        format_ratio(ours.peak_mib, other.peak_mib),
        String::new(),
        String::new(),
        String::new(),
    ]
}

/// The names of a table's columns.
pub(super) fn to_strings(head: &[&str]) -> Vec<String> {
    head.iter().map(|&name| name.to_owned()).collect()
}

/// Three significant digits, without an exponent.
pub(super) fn format_number(value: f64) -> String {
    match value.abs() {
        100.0.. => format!("{value:.0}"),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

/// A ratio as text.
pub(super) fn format_ratio(ours: f64, other: f64) -> String {
    ratio(ours, other).map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}x"))
}

#[cfg(test)]
#[path = "table_tests.rs"]
mod tests;
