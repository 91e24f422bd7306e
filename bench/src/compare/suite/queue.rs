//! The queue suite: what it costs to take the first job of a large v2 queue, and to list all of it.

use std::slice;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::compare::cases::LoadCase;
use crate::compare::server::{ServerProcess, wait_until_idle};
use crate::compare::settings::Settings;
use crate::compare::systems::ServerProgram;
use crate::compare::table::{ComparisonResults, ScenarioRun, kib_to_mib};
use crate::load::{self, EndCondition, LoadPlan};
use crate::proc::{cpu_time, reset_peak_memory};
use crate::stream::{HttpConnection, Measurement, PerformanceGoal};
use crate::workload::LoadKind;

/// The directory that [`LoadKind::V2Post`] fills.
const QUEUE: &str = "/v2/keys/bench-queue";
const SMALL_JOB_BYTES: usize = 100;
const LARGE_JOB_BYTES: usize = 5000;
/// A turn takes so many jobs, which are replaced before the next one.
const TURN_JOBS: u64 = 50;
const TURNS: u64 = 40;

pub(super) async fn measure_suite(
    settings: &Settings,
    systems: &[ServerProgram],
    results: &mut ComparisonResults,
) {
    for round in 1..=settings.rounds {
        for system in systems {
            eprintln!("bench: round {round}, {}", system.name);
            let mut lines = vec![("list 500 MB in values of 5 KB", measure_listing(settings, system).await)];
            if system.is_kvorum() {
                lines.push(("take the first job", measure_first_job(settings, system).await));
            }
            for (title, figures) in lines {
                match figures {
                    Ok(figures) => {
                        results.flows.push(ScenarioRun::new(settings, system, round, title, figures));
                    }
                    Err(error) => results.record_failure(settings.storage_medium(), title, system, &error),
                }
            }
        }
    }
}

async fn measure_listing(settings: &Settings, system: &ServerProgram) -> Result<Vec<Measurement>> {
    let (dir, jobs) = (settings.temp_dir(settings.storage_medium())?, 100_000 / settings.scale);
    let server = ServerProcess::start(system, dir.path()).await?;
    post_jobs(&server, jobs, LARGE_JOB_BYTES).await?;
    wait_until_idle(slice::from_ref(&server)).await?;
    let mut connection = HttpConnection::connect(&server.client_address()).await?;
    reset_peak_memory(server.pid())?;
    let (before, began) = (server.memory_usage()?.rss_kib, Instant::now());
    let listed = connection.send("GET", QUEUE).await?;
    let (took, more) = (began.elapsed(), server.memory_usage()?.peak_kib.saturating_sub(before));
    ensure!(
        listed.body_bytes > jobs as usize * LARGE_JOB_BYTES,
        "the listing is incomplete: {:?}",
        listed.failure
    );
    Ok(vec![
        Measurement::new("more memory MiB", kib_to_mib(more), PerformanceGoal::Less),
        Measurement::new("seconds", took.as_secs_f64(), PerformanceGoal::Less),
    ])
}

/// The two queues take turns, because the speed of a shared machine changes.
async fn measure_first_job(settings: &Settings, system: &ServerProgram) -> Result<Vec<Measurement>> {
    let mut queues = Vec::new();
    for jobs in [100, (1_000_000 / settings.scale).max(100)] {
        let dir = settings.temp_dir(settings.storage_medium())?;
        let server = ServerProcess::start(system, dir.path()).await?;
        post_jobs(&server, jobs, SMALL_JOB_BYTES).await?;
        wait_until_idle(slice::from_ref(&server)).await?;
        queues.push((server, dir));
    }
    let mut cpu_us = [0.0; 2];
    for _ in 0..TURNS {
        for ((server, _), mean) in queues.iter().zip(&mut cpu_us) {
            let mut connection = HttpConnection::connect(&server.client_address()).await?;
            let before = cpu_time(server.pid())?;
            for _ in 0..TURN_JOBS {
                take_first_job(&mut connection).await?;
            }
            let used = cpu_time(server.pid())?.saturating_sub(before);
            *mean += used.as_secs_f64() * 1e6 / (TURNS * TURN_JOBS) as f64;
            post_jobs(server, TURN_JOBS, SMALL_JOB_BYTES).await?;
        }
    }
    Ok(vec![
        Measurement::new("server CPU us, 100 jobs", cpu_us[0], PerformanceGoal::Less),
        Measurement::new("server CPU us, a million jobs", cpu_us[1], PerformanceGoal::Less),
        Measurement::new("ratio", cpu_us[1] / cpu_us[0], PerformanceGoal::Less),
    ])
}

async fn take_first_job(connection: &mut HttpConnection) -> Result<()> {
    connection.send("GET", &format!("{QUEUE}?limit=1")).await?;
    let page: Value = serde_json::from_slice(connection.response_body()).context("the answer is no page")?;
    let key = page["node"]["nodes"][0]["key"].as_str().context("the page has no job")?;
    let deleted = connection.send("DELETE", &format!("/v2/keys{key}")).await?;
    ensure!(deleted.failure.is_none(), "a deletion failed: {:?}", deleted.failure);
    Ok(())
}

async fn post_jobs(server: &ServerProcess, jobs: u64, value_bytes: usize) -> Result<()> {
    let case =
        LoadCase { value_bytes, compressible: true, ..LoadCase::new(LoadKind::V2Post, TURN_JOBS as usize) };
    let plan = LoadPlan::new(case.workload(1, vec![server.client_address()]));
    let report = load::run(&LoadPlan { until: EndCondition::Calls(jobs), ..plan }).await?;
    ensure!(report.failures == 0, "posts failed: {:?}", report.failure_texts);
    Ok(())
}
