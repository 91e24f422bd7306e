//! Compares servers under the same load, one after the other.
//!
//! Only one server or cluster runs at a time, with an empty data directory for each group of measurements. The order
//! changes with every round and group, so that a machine that becomes slower does not always affect the same server.

mod cases;
mod certificates;
mod cluster;
mod conditions;
mod conversion_downtime;
mod machine;
mod proxy;
mod relay;
mod server;
mod settings;
mod streams;
mod suite;
mod systems;
mod table;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use self::cluster::Cluster;
pub(crate) use self::conditions::Conditions;
pub(crate) use self::conversion_downtime::{DowntimeSettings, run_swap};
pub(crate) use self::proxy::{ProxySettings, run_proxy};

use self::cases::{ClientRouting, LoadCaseGroup};
pub(crate) use self::settings::{BenchSuite, Settings};
pub(crate) use self::suite::background::{
    FIRST_MIXED_SEED, MIXED_SEED_COUNT, Seed, SeedSettings, feature_names,
};
pub(crate) use self::suite::features::{FeatureSettings, run_features};
pub(crate) use self::suite::sites::{SitesSettings, run_sites};
pub(crate) use self::suite::{RowSizes, headline_line_names, row_names, scenario_names, training_settings};
pub(crate) use self::systems::SYSTEM_NAMES;
use self::systems::ServerProgram;
use self::table::{ComparisonResults, LoadSample};
use crate::load::{self};
use crate::output;

const WARM_UP: Duration = Duration::from_secs(1);

fn check_settings(settings: &Settings) -> Result<()> {
    let (groups, many) = settings.case_groups();
    for name in &settings.case_groups {
        let streams = (settings.members == 1).then_some(streams::GROUP);
        let names: Vec<&str> = groups.iter().map(|group| group.name).chain([many]).chain(streams).collect();
        ensure!(names.contains(&name.as_str()), "unknown group {name}: use one of {}", names.join(", "));
    }
    for name in &settings.routings {
        ensure!(name == "leader" || name == "spread", "unknown place {name}: use leader or spread");
    }
    ensure!(!settings.media.is_empty(), "--media is empty");
    ensure!(settings.suite.is_none() || settings.media.len() == 1, "a suite runs on one medium");
    for name in &settings.media {
        ensure!(name == "tmpfs" || name == "disk", "unknown medium {name}: use tmpfs or disk");
    }
    Ok(())
}

/// An estimate in seconds, which is printed at the start.
fn estimate_run_seconds(settings: &Settings) -> u64 {
    let (groups, many) = settings.case_groups();
    let wanted = groups.iter().filter(|group| settings.is_group_selected(group.name));
    let case = (settings.duration + WARM_UP).as_secs_f64() + 0.5;
    // Starting, filling and restarting a server takes some seconds per group.
    let round: f64 = wanted.map(|group| 5.0 + settings.selected_cases(group).count() as f64 * case).sum();
    let million = if settings.is_group_selected(many) { 40.0 + settings.keys as f64 / 25_000.0 } else { 0.0 };
    let each = round * settings.rounds as f64 + million;
    let all = each * settings.systems.len() as f64 * settings.media.len() as f64;
    all as u64 + streams::estimate_run_seconds(settings)
}

/// Measures everything, prints the tables and writes the result files.
pub(crate) async fn run(settings: &Settings) -> Result<ExitCode> {
    check_settings(settings)?;
    let mut systems = systems::find_server_programs(&settings.systems, settings.kvorum.as_deref())?;
    for system in systems.iter_mut().filter(|system| system.is_kvorum()) {
        system.flags.extend_from_slice(&settings.kvorum_flags);
        system.version = [std::slice::from_ref(&system.version), &settings.kvorum_flags].concat().join(" ");
    }
    for system in &mut systems {
        system.conditions = settings.conditions;
    }
    if settings.suite == Some(BenchSuite::Background) {
        return suite::background::run(settings, &systems).await;
    }
    let describe = |system: &ServerProgram| format!("{}{}", system.version, system.conditions);
    let mut results = ComparisonResults {
        date: time::OffsetDateTime::now_utc().date().to_string(),
        profile: settings.profile.clone(),
        suite: settings.suite,
        machine: machine::detect_machine_info(&settings.disk),
        systems: systems.iter().map(|system| (system.name.clone(), describe(system))).collect(),
        members: settings.members,
        rounds: settings.rounds,
        seconds: settings.duration.as_secs_f64(),
        samples: Vec::new(),
        phases: Vec::new(),
        flows: Vec::new(),
        broken: Vec::new(),
    };
    if let Some(suite) = settings.suite {
        suite::measure_suite(suite, settings, &systems, &mut results).await;
        if settings.is_training() {
            ensure!(results.broken.is_empty(), "{} loads of the training run failed", results.broken.len());
            return Ok(ExitCode::SUCCESS);
        }
        return write_results(settings, &results);
    }
    let minutes = estimate_run_seconds(settings).div_ceil(60);
    eprintln!("bench: comparing {}: about {minutes} minutes", settings.systems.join(", "));
    for medium in &settings.media {
        measure_case_groups(settings, &systems, medium, &mut results).await;
        let (_, many) = settings.case_groups();
        if settings.is_group_selected(many) {
            suite::size::measure_systems(settings, &systems, medium, &mut results).await;
        }
    }
    if settings.members == 1 && settings.is_group_selected(streams::GROUP) {
        streams::measure_scenarios(settings, &systems, &mut results).await;
    }
    write_results(settings, &results)
}

/// Measures every round of every group. If a server fails in one group, it is still measured in the others.
async fn measure_case_groups(
    settings: &Settings,
    systems: &[ServerProgram],
    medium: &str,
    results: &mut ComparisonResults,
) {
    for round in 1..=settings.rounds {
        let wanted = settings
            .case_groups()
            .0
            .iter()
            .enumerate()
            .filter(|(_, group)| settings.is_group_selected(group.name));
        for (at, group) in wanted {
            for turn in cases::rotated_system_order(systems.len(), round as usize + at) {
                let system = &systems[turn];
                match measure_case_group(settings, system, medium, round, group).await {
                    Ok(samples) => results.samples.extend(samples),
                    Err(error) => results.record_failure(medium, group.name, system, &error),
                }
            }
        }
    }
}

async fn measure_case_group(
    settings: &Settings,
    system: &ServerProgram,
    medium: &str,
    round: u64,
    group: &LoadCaseGroup,
) -> Result<Vec<LoadSample>> {
    // Dropped last: the servers must have exited before their directory is deleted.
    let dir = settings.temp_dir(medium)?;
    let mut cluster = Cluster::start(system, dir.path(), settings.members).await?;
    if let Some(reader) = group.cases.iter().find(|case| case.kind.required_prefill().is_some()) {
        let leader = cluster.leader().await?.index;
        load::prefill_keys(&reader.workload(round, cluster.endpoints(ClientRouting::Leader, leader)), false)
            .await?;
        // After a burst of writes, etcd 3.4 copies a buffer of that size for every read until it is restarted.
        // Without a restart, this effect of our preparation would be measured instead of the reads.
        cluster.stop().await?;
        cluster.restart(system).await?;
    }
    let mut samples = Vec::new();
    for case in settings.selected_cases(group) {
        eprintln!("bench: {medium}, round {round}, {}, {}", system.name, case.label());
        let (report, elections) = cluster.measure_load_case(case, round, WARM_UP, settings.duration).await?;
        if report.failures > 0 {
            eprintln!("bench: {} calls FAILED: {:?}", report.failures, report.failure_texts);
        }
        samples.push(LoadSample {
            medium: medium.to_owned(),
            point: case.label(),
            system: system.name.clone(),
            round,
            report,
            memory: cluster.memory_usage()?,
            elections,
        });
    }
    cluster.stop().await?;
    Ok(samples)
}

/// Prints the tables, and writes the result files.
fn write_results(settings: &Settings, results: &ComparisonResults) -> Result<ExitCode> {
    let markdown = results.to_markdown(suite::render_tables);
    output::print_line(&markdown);
    settings.write_result_file("md", &markdown)?;
    settings.write_result_file("json", &(serde_json::to_string_pretty(results)? + "\n"))?;
    let failures: u64 = results.samples.iter().map(|sample| sample.report.failures).sum();
    if failures > 0 || !results.broken.is_empty() {
        bail!("{failures} calls and {} groups failed; the report shows where", results.broken.len());
    }
    Ok(ExitCode::SUCCESS)
}
