//! The cold reads suite: random gets from a large database, right after it was written, and once the server has settled.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::common_requests::CPU;
use crate::compare::cases::{ClientRouting, LoadCase, rotated_system_order};
use crate::compare::cluster::Cluster;
use crate::compare::server::wait_until_idle;
use crate::compare::settings::Settings;
use crate::compare::systems::ServerProgram;
use crate::compare::table::{ComparisonResults, ScenarioRun, TextTable, format_median_and_range, to_strings};
use crate::load;
use crate::stream::{Measurement, PerformanceGoal};
use crate::workload::LoadKind;

const WARM_UP: Duration = Duration::from_secs(3);
const P50: &str = "p50 ms";
const P99: &str = "p99 ms";

pub(super) async fn measure_suite(
    settings: &Settings,
    systems: &[ServerProgram],
    results: &mut ComparisonResults,
) {
    for round in 1..=settings.rounds {
        for system in rotated_system_order(systems.len(), round as usize).map(|turn| &systems[turn]) {
            if let Err(error) = measure_system(settings, system, round, &mut results.flows).await {
                results.record_failure(settings.storage_medium(), "cold reads", system, &error);
            }
        }
    }
}

async fn measure_system(
    settings: &Settings,
    system: &ServerProgram,
    round: u64,
    runs: &mut Vec<ScenarioRun>,
) -> Result<()> {
    let case = LoadCase {
        keys: 100_000 / settings.scale,
        value_bytes: 6000,
        compressible: true,
        ..LoadCase::new(LoadKind::Get, 64)
    };
    let dir = settings.temp_dir(settings.storage_medium())?;
    let cluster = Cluster::start(system, dir.path(), 1).await?;
    load::prefill_keys(&case.workload(round, cluster.endpoints(ClientRouting::Leader, 0)), false).await?;
    for (title, warm_up) in
        [("random get of 6 KB, cold", Duration::ZERO), ("random get of 6 KB, warm", WARM_UP)]
    {
        if !warm_up.is_zero() {
            wait_until_idle(cluster.servers()).await?;
        }
        eprintln!("bench: round {round}, {}, {title}", system.name);
        let (report, _) = cluster.measure_load_case(&case, round, warm_up, settings.duration).await?;
        ensure!(report.failures == 0, "calls failed: {:?}", report.failure_texts);
        let (cpu_us, latency) = (report.server_cpu_us.context("no CPU time")?, &report.latency_us);
        let figures = [(CPU, cpu_us), (P50, latency.p50 / 1000.0), (P99, latency.p99 / 1000.0)];
        let figures =
            figures.map(|(name, value)| Measurement::new(name, value, PerformanceGoal::Less)).into();
        runs.push(ScenarioRun::new(settings, system, round, title, figures));
    }
    Ok(())
}

/// Appends the table, with a row per load and system.
pub(super) fn render(results: &ComparisonResults, out: &mut String) {
    let Some((first, _)) = results.systems.first() else { return };
    out.push_str(
        "*Advantage* is a system's CPU time divided by that of the first system in the same round.\n\n",
    );
    let mut table =
        TextTable { head: to_strings(&["load", "system", CPU, "advantage", P50, P99]), rows: Vec::new() };
    for ScenarioRun { scenario, .. } in results.first_run_per_scenario() {
        let ours = results.measured_values(scenario, first, CPU);
        for (system, _) in &results.systems {
            let [theirs, p50, p99] =
                [CPU, P50, P99].map(|figure| results.measured_values(scenario, system, figure));
            let ratios = theirs
                .iter()
                .zip(&ours)
                .filter(|_| system != first)
                .map(|(theirs, ours)| theirs / ours)
                .collect();
            let mut row = to_strings(&[if system == first { scenario } else { "" }, system]);
            row.extend([theirs, ratios, p50, p99].map(|values| format_median_and_range(&values)));
            table.rows.push(row);
        }
    }
    table.render(out);
}
