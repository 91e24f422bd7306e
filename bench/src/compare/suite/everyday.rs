//! The everyday suite: three members at the rates of Flannel or Patroni, where nothing is batched.
//!
//! All systems get a load at the same time, so that the state of the machine affects them alike. Their requests are offset
//! against each other, so that they do not compete for the cores.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::compare::cases::{ClientRouting, rotated_system_order};
use crate::compare::cluster::Cluster;
use crate::compare::settings::Settings;
use crate::compare::systems::ServerProgram;
use crate::compare::table::{ComparisonResults, ScenarioRun, TextTable, format_median_and_range, to_strings};
use crate::load::{CallStats, LatencyPercentiles};
use crate::proc;
use crate::stream::{HttpConnection, Measurement, PerformanceGoal};

pub(super) const CPU: &str = "server CPU ms/s";
const P50: &str = "p50 ms";
const P99: &str = "p99 ms";

const DIRECTORY: &str = "/v2/keys/everyday";
const WAITS: u64 = 250;
/// Time for new clusters to finish the work of their start.
const START_PAUSE: Duration = Duration::from_secs(2);
/// Time to connect and to replicate the key before a load.
const SETUP_TIME: Duration = Duration::from_millis(500);
/// A load fails if it takes this much longer than planned.
const OVERRUN_MAX: Duration = Duration::from_mins(1);
/// The training runs each load at this rate, because the compiler optimizes rare code for size.
const TRAINING_RATE: u32 = 100;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    Idle,
    Scrape,
    CompressedScrape,
    Get,
    Waits,
    Put,
}

/// Titles and requests per second. Puts come last, because a key with a TTL causes background work.
const LOADS: [(&str, Load, u32); 7] = [
    ("idle", Load::Idle, 1),
    ("one scrape per second", Load::Scrape, 1),
    ("compressed scrapes, 10 per second", Load::CompressedScrape, 10),
    ("v2 get on a new connection, 50 per second", Load::Get, 50),
    ("250 v2 waits, 2 changes per second", Load::Waits, 2),
    ("v2 put with TTL, 2 per second", Load::Put, 2),
    ("v2 put with TTL, 50 per second", Load::Put, 50),
];

pub(super) async fn measure_suite(
    settings: &Settings,
    systems: &[ServerProgram],
    results: &mut ComparisonResults,
) {
    for round in 1..=settings.rounds {
        match measure_round(settings, systems, round).await {
            Ok(runs) => results.flows.extend(runs),
            Err(error) => {
                eprintln!("bench: round {round} FAILED: {error:#}");
                results.broken.push(format!("round {round}: {error:#}"));
            }
        }
    }
}

/// Has equally many runs of each system, so that they pair up by their order.
async fn measure_round(
    settings: &Settings,
    systems: &[ServerProgram],
    round: u64,
) -> Result<Vec<ScenarioRun>> {
    let (mut started, mut runs) = (Vec::new(), Vec::new());
    for system in rotated_system_order(systems.len(), round as usize).map(|turn| &systems[turn]) {
        let dir = settings.temp_dir(settings.storage_medium())?;
        let cluster = Cluster::start(system, dir.path(), 3).await.context(system.name.clone())?;
        started.push((system, cluster.leader().await?, cluster, dir));
    }
    sleep(START_PAUSE).await;
    for (title, load, rate) in LOADS {
        eprintln!("bench: round {round}, {title}");
        let period = Duration::from_secs(1) / if settings.is_training() { TRAINING_RATE } else { rate };
        let count = settings.duration.div_duration_f64(period).ceil() as u32;
        let (start, mut tasks) = (Instant::now() + SETUP_TIME, JoinSet::new());
        for (at, (_, leader, cluster, _)) in started.iter().enumerate() {
            let start = start + period * at as u32 / systems.len() as u32;
            let endpoints = cluster.endpoints(ClientRouting::Spread, leader.index);
            let work = measure_load(load, endpoints, cluster.pids(), start, period, count);
            tasks.spawn_local(async move { (at, work.await) });
        }
        for (at, figures) in
            timeout(settings.duration + OVERRUN_MAX, tasks.join_all()).await.context(title)?
        {
            let system = started[at].0;
            let figures = figures.with_context(|| format!("{}, {title}", system.name))?;
            runs.push(ScenarioRun::new(settings, system, round, title, figures));
        }
    }
    for (system, leader, cluster, _) in &mut started {
        if settings.is_training() {
            cluster.stop().await?;
        } else {
            ensure!(cluster.leader().await? == *leader, "{} lost its leader", system.name);
        }
    }
    Ok(runs)
}

/// Sends `count` requests, one per `period` from `start` on, to the members in turn.
async fn measure_load(
    load: Load,
    endpoints: Vec<String>,
    pids: Vec<u32>,
    start: Instant,
    period: Duration,
    count: u32,
) -> Result<Vec<Measurement>> {
    let (key, latencies) = (format!("{DIRECTORY}/key"), Rc::new(RefCell::new(CallStats::new())));
    let (mut connections, mut waits) = (Vec::new(), JoinSet::new());
    for endpoint in &endpoints {
        connections.push(HttpConnection::connect(endpoint).await?);
    }
    // The value is the time of the put, from which a wait calculates its latency.
    let put = || format!("{key}?value={:0256}", start.elapsed().as_micros());
    send(&mut connections[0], "PUT", &put()).await?;
    if load == Load::Waits {
        let (index, _) = index_and_time(&connections[0])?;
        for endpoint in endpoints.iter().cycle().take(WAITS as usize) {
            let connection = HttpConnection::connect(endpoint).await?;
            waits.spawn_local(wait_for_changes(connection, index, start, Rc::clone(&latencies)));
        }
    }
    sleep_until(start).await;
    let read_cpu = || pids.iter().map(|pid| proc::cpu_time(*pid)).sum::<Result<Duration>>();
    let (before, began) = (read_cpu()?, Instant::now());
    for number in 0..count {
        sleep_until(start + period * number).await;
        let (member, sent) = (number as usize % endpoints.len(), Instant::now());
        let connection = &mut connections[member];
        match load {
            Load::Idle => break,
            Load::Scrape => send(connection, "GET", "/metrics").await?,
            Load::CompressedScrape => {
                // Older builds do not compress. That must not fail the round, which would lose their other loads too.
                if !connection.get_accepting_gzip("/metrics").await? && number == 0 {
                    eprintln!("bench: WARNING: {} does not compress its metrics", endpoints[member]);
                }
            }
            Load::Get => send(&mut HttpConnection::connect(&endpoints[member]).await?, "GET", &key).await?,
            Load::Put => send(connection, "PUT", &(put() + "&ttl=30")).await?,
            Load::Waits => {
                send(connection, "PUT", &put()).await?;
                continue;
            }
        }
        latencies.borrow_mut().add_success(sent.elapsed(), 1, true);
    }
    sleep_until(start + period * count).await;
    while load == Load::Waits && latencies.borrow().request_count() < WAITS * u64::from(count) {
        if let Ok(Some(failed)) = timeout(period, waits.join_next()).await {
            failed??;
        }
    }
    let cpu = read_cpu()?.saturating_sub(before);
    Ok(cpu_and_latency(CPU, 1000.0 * cpu.div_duration_f64(began.elapsed()), &latencies.borrow().latency()))
}

/// Follows the directory from the change after `index` on, until it fails or is aborted.
async fn wait_for_changes(
    mut connection: HttpConnection,
    mut index: u64,
    start: Instant,
    latencies: Rc<RefCell<CallStats>>,
) -> Result<()> {
    loop {
        send(
            &mut connection,
            "GET",
            &format!("{DIRECTORY}?wait=true&recursive=true&waitIndex={}", index + 1),
        )
        .await?;
        let (changed, sent) = index_and_time(&connection)?;
        ensure!(changed > index, "a wait after index {index} returned index {changed}");
        index = changed;
        latencies.borrow_mut().add_success(start.elapsed().saturating_sub(sent), 1, true);
    }
}

async fn send(connection: &mut HttpConnection, method: &str, target: &str) -> Result<()> {
    let failure = connection.send(method, target).await?.failure;
    ensure!(failure.is_none(), "a {method} failed: {}", failure.unwrap_or_default());
    Ok(())
}

/// The index of the node in the last response, and the time in its value.
fn index_and_time(connection: &HttpConnection) -> Result<(u64, Duration)> {
    let body: Value = serde_json::from_slice(connection.response_body())?;
    let micros = body["node"]["value"].as_str().context("a response has no value")?.parse()?;
    Ok((
        body["node"]["modifiedIndex"].as_u64().context("a response has no index")?,
        Duration::from_micros(micros),
    ))
}

/// The figures that [`render`] shows. A load without requests has no latencies.
pub(super) fn cpu_and_latency(
    name: &'static str,
    cpu: f64,
    latency: &LatencyPercentiles,
) -> Vec<Measurement> {
    let latencies =
        [(P50, latency.p50 / 1000.0), (P99, latency.p99 / 1000.0)].into_iter().filter(|(_, ms)| *ms > 0.0);
    latencies
        .chain([(name, cpu)])
        .map(|(name, value)| Measurement::new(name, value, PerformanceGoal::Less))
        .collect()
}

/// Appends the table, with a row per load and system. `cpu` names the figure for CPU time.
pub(super) fn render(results: &ComparisonResults, cpu: &str, out: &mut String) {
    let Some((first, _)) = results.systems.first() else { return };
    out.push_str(
        "*Advantage* is a system's CPU time divided by that of the first system in the same round.\n\n",
    );
    let mut table =
        TextTable { head: to_strings(&["load", "system", cpu, "advantage", P50, P99]), rows: Vec::new() };
    for ScenarioRun { scenario, .. } in results.first_run_per_scenario() {
        let ours = results.measured_values(scenario, first, cpu);
        for (system, _) in &results.systems {
            let [theirs, p50, p99] =
                [cpu, P50, P99].map(|figure| results.measured_values(scenario, system, figure));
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
