//! The overload suite: noisy clients ask for more than a cluster can serve at once, beside a quiet client.
//!
//! Each load runs on a new cluster. Failed calls, lost leases and elections are results here, not errors of the run.

mod errors;
mod noisy_clients;
mod quiet_client;
mod scenarios;
mod table;
mod watcher;

use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::time::{Instant, sleep};

use self::errors::ErrorCount;
use self::noisy_clients::NoisyClients;
use self::quiet_client::{QuietClient, RequestKind};
use self::scenarios::{LOADS, OverloadScenario};
pub(super) use self::table::render;
use self::watcher::WatchLatencyProbe;
use super::client::Client;
use crate::compare::cases::rotated_system_order;
use crate::compare::cluster::Cluster;
use crate::compare::server;
use crate::compare::settings::Settings;
use crate::compare::systems::ServerProgram;
use crate::compare::table::{ComparisonResults, ScenarioRun, kib_to_mib};
use crate::proc::{self, MemoryUsage};
use crate::stream::{CpuMeter, Measurement, PerformanceGoal};

/// A fill of this size leaves background work, which must end before the measurement.
const SETTLE_BYTES: usize = 100_000_000;
/// How often anonymous memory is read: the kernel records no peak for it.
const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The names of the loads, for the command line.
pub(crate) fn scenario_names() -> [&'static str; LOADS.len()] {
    LOADS.map(|load| load.name)
}

/// Measures every round of every selected load.
pub(super) async fn measure_suite(
    settings: &Settings,
    systems: &[ServerProgram],
    results: &mut ComparisonResults,
) {
    let wanted = |load: &&OverloadScenario| {
        settings.loads.is_empty() || settings.loads.iter().any(|name| name == load.name)
    };
    for round in 1..=settings.rounds {
        for (at, load) in LOADS.iter().filter(wanted).enumerate() {
            for turn in rotated_system_order(systems.len(), round as usize + at) {
                let system = &systems[turn];
                eprintln!("bench: round {round}, {}, {}", system.name, load.title);
                match measure_scenario(settings, system, load).await {
                    Ok((figures, notes)) => {
                        results.flows.push(ScenarioRun {
                            notes,
                            ..ScenarioRun::new(settings, system, round, load.title, figures)
                        });
                    }
                    Err(error) => {
                        results.record_failure(settings.storage_medium(), load.name, system, &error);
                    }
                }
            }
        }
    }
}

/// Returns the figures, and the first error of each kind of client.
async fn measure_scenario(
    settings: &Settings,
    system: &ServerProgram,
    load: &'static OverloadScenario,
) -> Result<(Vec<Measurement>, Vec<String>)> {
    // Dropped last: the servers must have exited before their directory is deleted.
    let dir = settings.temp_dir(settings.storage_medium())?;
    let cluster = Cluster::start(system, dir.path(), load.members).await?;
    let leader = cluster.leader().await?;
    // All clients use one member, so that they compete for its limits.
    let authority = cluster.servers()[leader.index].client_address();
    let client = Client::connect(&authority, None).await?;
    load.prefill_keys(&client).await.context("the fill failed")?;
    if load.data_bytes() >= SETTLE_BYTES {
        server::wait_until_idle(cluster.servers()).await?;
    }
    let noisy = NoisyClients::connect(load, &authority, load.shared.then_some(&client)).await?;
    if noisy.is_rpc_unimplemented().await {
        return Ok((Vec::new(), vec!["has no RangeStream".to_owned()]));
    }

    let epoch = Instant::now();
    let watcher = if load.shared { Some(WatchLatencyProbe::start(&client, epoch).await?) } else { None };
    cluster.pids().into_iter().try_for_each(proc::reset_peak_memory)?;
    let quiet = QuietClient::start(&authority, load, epoch).await?;
    let meter = CpuMeter::start_for_pids(cluster.pids())?;
    let (counts, peak) = with_peak_memory(&cluster, noisy.run(settings.duration)).await?;
    let used = meter.usage()?;
    let quiet = quiet.stop().await?;
    let elections = cluster.leader().await?.term.saturating_sub(leader.term);

    let less = |name: &str, value| Measurement::new(name, value, PerformanceGoal::Less);
    let more = |name: &str, value| Measurement::new(name, value, PerformanceGoal::More);
    let latency = quiet.all.latency();
    let mut figures = vec![
        more(table::SERVED, counts.served as f64),
        less(table::FAILED, counts.errors.count as f64),
        more(table::CALLS_PER_SECOND, counts.served as f64 / used.seconds),
        more(table::MEGABYTES_PER_SECOND, counts.bytes as f64 / 1e6 / used.seconds),
        less(table::QUIET_ERRORS, quiet.errors.count as f64),
        less(table::LEASES_LOST, f64::from(quiet.lease_lost)),
        less(table::QUIET_P50, latency.p50 / 1000.0),
        less(table::QUIET_P99, latency.p99 / 1000.0),
        less(table::QUIET_MAX, latency.max / 1000.0),
        less(table::PEAK, kib_to_mib(peak.peak_kib)),
        less(table::PEAK_ANON, kib_to_mib(peak.anon_kib)),
        less(table::ELECTIONS, elections as f64),
        less(table::SECONDS, used.seconds),
    ];
    for (kind, stats) in RequestKind::ALL.into_iter().zip(&quiet.by_kind) {
        figures.push(less(&table::p99_column_name(kind), stats.latency().p99 / 1000.0));
    }
    figures.extend(used.measurements());
    let mut watch_errors = ErrorCount::default();
    if let Some(watcher) = watcher {
        match watcher.stop().await {
            Ok(delays) => figures.push(less(table::EVENT_P99, delays.p99 / 1000.0)),
            Err(error) => watch_errors.record(&error),
        }
        figures.push(less(table::WATCHES_LOST, watch_errors.count as f64));
    }
    let errors = [("noisy clients", counts.errors), ("quiet client", quiet.errors), ("watch", watch_errors)];
    let first =
        |(who, errors): (&str, ErrorCount)| Some(format!("first error of the {who}: `{}`", errors.first?));
    Ok((figures, errors.into_iter().filter_map(first).collect()))
}

/// Runs `work`. Also returns the highest resident and anonymous memory of any one member.
async fn with_peak_memory<T>(
    cluster: &Cluster,
    work: impl Future<Output = Result<T>>,
) -> Result<(T, MemoryUsage)> {
    let mut work = std::pin::pin!(work);
    let mut peak = MemoryUsage::default();
    loop {
        let done = tokio::select! {
            done = &mut work => Some(done?),
            () = sleep(MEMORY_SAMPLE_INTERVAL) => None,
        };
        for server in cluster.servers() {
            let memory = server.memory_usage()?;
            peak.peak_kib = peak.peak_kib.max(memory.peak_kib);
            peak.anon_kib = peak.anon_kib.max(memory.anon_kib);
        }
        if let Some(done) = done {
            return Ok((done, peak));
        }
    }
}
