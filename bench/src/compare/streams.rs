//! Streaming scenarios, each on a new server, alternating between the systems.
//!
//! They only run on the first medium, because they hardly depend on the disk.

use std::fmt::Write as _;

use anyhow::Result;

use super::cases;
use super::server::ServerProcess;
use super::settings::Settings;
use super::systems::ServerProgram;
use super::table::{
    ComparisonResults, ScenarioRun, TextTable, format_median_and_range, format_ratio, median,
};
use crate::stream::{FanoutScenario, Measurement, SCENARIOS, TargetServer};

/// The name of the scenarios in `--only`.
pub(super) const GROUP: &str = "watch";
/// The approximate duration of a scenario, including the start of its server.
const SCENARIO_SECONDS: u64 = 10;

/// An estimate in seconds.
pub(super) fn estimate_run_seconds(settings: &Settings) -> u64 {
    if settings.members > 1 || !settings.is_group_selected(GROUP) {
        return 0;
    }
    SCENARIOS.len() as u64 * SCENARIO_SECONDS * settings.rounds * settings.systems.len() as u64
}

/// Runs every round of every scenario.
pub(super) async fn measure_scenarios(
    settings: &Settings,
    systems: &[ServerProgram],
    results: &mut ComparisonResults,
) {
    let Some(medium) = settings.media.first() else { return };
    for round in 1..=settings.rounds {
        for (at, (name, scenario)) in SCENARIOS.into_iter().enumerate() {
            for turn in cases::rotated_system_order(systems.len(), round as usize + at) {
                let system = &systems[turn];
                eprintln!("bench: {medium}, round {round}, {}, {name}", system.name);
                match run(settings, system, medium, scenario).await {
                    Ok(figures) => results.flows.push(ScenarioRun {
                        medium: medium.clone(),
                        scenario: name.to_owned(),
                        title: scenario.title(settings.scale),
                        system: system.name.clone(),
                        round,
                        figures,
                        notes: Vec::new(),
                    }),
                    Err(error) => results.record_failure(medium, name, system, &error),
                }
            }
        }
    }
}

async fn run(
    settings: &Settings,
    system: &ServerProgram,
    medium: &str,
    scenario: FanoutScenario,
) -> Result<Vec<Measurement>> {
    // Dropped last: the server must have exited before its directory is deleted.
    let dir = settings.temp_dir(medium)?;
    let mut server = ServerProcess::start(system, dir.path()).await?;
    let target = TargetServer { authority: server.client_address(), pid: server.pid() };
    let figures = scenario.measure(&target, settings.scale).await;
    // If the server has exited, its log explains the error better than the broken connection.
    server.check_alive()?;
    if figures.is_ok() {
        server.stop().await?;
    }
    figures
}

/// Appends the table, with a row per figure and a column per system.
pub(super) fn render_table(results: &ComparisonResults, heading: &str, out: &mut String) {
    let Some(first) = results.flows.first() else { return };
    let _ = writeln!(out, "## {heading}, on {}\n", first.medium);
    let systems: Vec<&str> = results
        .systems
        .iter()
        .map(|(name, _)| name.as_str())
        .filter(|name| results.flows.iter().any(|run| run.system == *name))
        .collect();
    let mut head = vec!["scenario".to_owned(), "figure".to_owned()];
    head.extend(systems.iter().map(|&name| name.to_owned()));
    if let Some((ours, others)) = systems.split_first() {
        head.extend(others.iter().map(|name| format!("{ours} / {name}")));
    }
    head.extend(["wanted".to_owned(), "reached".to_owned()]);
    let mut grid = TextTable { head, rows: Vec::new() };
    for run in results.first_run_per_scenario() {
        add_scenario_rows(results, run, &systems, &mut grid);
    }
    grid.render(out);
}

fn add_scenario_rows(
    results: &ComparisonResults,
    first: &ScenarioRun,
    systems: &[&str],
    grid: &mut TextTable,
) {
    for (at, figure) in first.figures.iter().enumerate() {
        let rounds: Vec<Vec<f64>> = systems
            .iter()
            .map(|system| results.measured_values(&first.scenario, system, &figure.name))
            .collect();
        let values: Vec<Option<f64>> =
            rounds.iter().map(|values| (!values.is_empty()).then(|| median(values))).collect();
        let mut row = vec![if at == 0 { first.title.clone() } else { String::new() }, figure.name.clone()];
        row.extend(rounds.iter().map(|values| format_median_and_range(values)));
        let ours = values.first().copied().flatten();
        let others = values.get(1..).unwrap_or_default();
        row.extend(others.iter().map(|other| match (ours, other) {
            (Some(ours), Some(other)) => format_ratio(ours, *other),
            _ => "-".to_owned(),
        }));
        let against = others.first().copied().flatten();
        let reached = ours.and_then(|ours| Measurement::meets_goal(ours, figure.wanted, against));
        row.push(figure.wanted.text());
        row.push(reached.map_or("", |reached| if reached { "yes" } else { "no" }).to_owned());
        grid.rows.push(row);
    }
}
