//! The cold reads suite: random gets from a large database, right after it was written, and once the server has settled.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::common_requests::CPU;
use super::everyday::cpu_and_latency;
use crate::compare::cases::{ClientRouting, LoadCase, rotated_system_order};
use crate::compare::cluster::Cluster;
use crate::compare::server::wait_until_idle;
use crate::compare::settings::Settings;
use crate::compare::systems::ServerProgram;
use crate::compare::table::{ComparisonResults, ScenarioRun};
use crate::load;
use crate::workload::LoadKind;

const WARM_UP: Duration = Duration::from_secs(3);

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
        let figures = cpu_and_latency(CPU, report.server_cpu_us.context("no CPU time")?, &report.latency_us);
        runs.push(ScenarioRun::new(settings, system, round, title, figures));
    }
    Ok(())
}
