//! The headline suite: the most common requests, each on its own, in alternating rounds.
//!
//! Lines that do not disturb each other share their servers. A line with a failed call or an election is not recorded.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::time::sleep;

use crate::compare::cases::{ClientRouting, LoadCase, rotated_system_order};
use crate::compare::cluster::Cluster;
use crate::compare::server;
use crate::compare::settings::Settings;
use crate::compare::systems::ServerProgram;
use crate::compare::table::{
    ComparisonResults, ScenarioRun, TextTable, format_median_and_range, format_number, format_ratio,
    kib_to_mib, median, to_strings,
};
use crate::stream::{
    EVENT_P99, EVENTS_PER_CPU_SECOND, EVENTS_PER_SECOND, FanoutScenario, Measurement, OTHER_CPU,
    PerformanceGoal, TargetServer,
};
use crate::workload::LoadKind;
use crate::{floor, load};

/// The warm-up takes a quarter of the measured time, up to this.
const WARM_UP_MAX: Duration = Duration::from_millis(500);
/// Time for followers to apply the prepared keys: v2 reads are not linearizable.
const REPLICATION_PAUSE: Duration = Duration::from_millis(200);
/// The age of an idle member when its memory is read.
const IDLE_AGE: Duration = Duration::from_secs(1);
/// Number of clients for responses with hundreds of keys.
const LIST_CLIENTS: usize = 4;
const LARGE_VALUE_BYTES: usize = 6000;
/// A larger database is read for this long before it is measured, which fills caches and page tables.
const LARGE_DATABASE_BYTES: u64 = 100_000_000;
const LARGE_WARM_UP: Duration = Duration::from_secs(3);

/// The lines that are also measured on the floor.
const FLOOR_LINES: [&str; 4] = ["put", "get", "range", "range-6k"];

pub(super) const CPU: &str = "server CPU us/op";
const FLOOR: &str = "floor us/op";
const THROUGHPUT: &str = "ops/s";
const P99: &str = "p99 ms";
const RSS: &str = "RSS MiB";
const ANON: &str = "anon MiB";

/// What a line measures.
enum WorkloadKind {
    Idle,
    Requests(LoadCase),
    Watches,
}

/// Lines that share their servers. The keys that the first one reads are written before, even if it is not selected.
struct WorkloadGroup {
    members: usize,
    /// The name for `--only`, the title, and the load.
    lines: Vec<(&'static str, &'static str, WorkloadKind)>,
}

impl WorkloadGroup {
    fn selected_lines(&self, settings: &Settings) -> Vec<&(&'static str, &'static str, WorkloadKind)> {
        let is_selected =
            |name: &str| settings.loads.is_empty() || settings.loads.iter().any(|wanted| wanted == name);
        self.lines.iter().filter(|(name, ..)| is_selected(name)).collect()
    }

    /// Starts its servers in `dir`, and writes its keys.
    async fn start(
        &self,
        settings: &Settings,
        system: &ServerProgram,
        dir: &Path,
        round: u64,
    ) -> Result<Cluster> {
        let mut cluster = Cluster::start(system, dir, self.members).await?;
        if let Some((.., WorkloadKind::Requests(first))) = self.lines.first()
            && first.kind.required_prefill().is_some()
        {
            prefill_keys(settings, system, &mut cluster, first, round).await?;
        }
        Ok(cluster)
    }
}

fn workload_groups(scale: u64) -> Vec<WorkloadGroup> {
    let requests = |case| WorkloadKind::Requests(LoadCase { compressible: true, ..case });
    let one = |kind, clients| requests(LoadCase::new(kind, clients));
    let large = |kind, clients| {
        requests(LoadCase {
            keys: 100_000 / scale,
            value_bytes: LARGE_VALUE_BYTES,
            ..LoadCase::new(kind, clients)
        })
    };
    let spread = |kind, clients| LoadCase::for_cluster(kind, clients, ClientRouting::Spread);
    let three = |kind, clients| requests(spread(kind, clients));
    let v2 = |kind, clients| requests(LoadCase { keys: 250, ..spread(kind, clients) });
    let million = LoadCase { keys: 1_000_000 / scale, ..LoadCase::new(LoadKind::Get, 64) };
    let group = |members, lines| WorkloadGroup { members, lines };
    vec![
        group(
            1,
            vec![
                ("idle", "idle member", WorkloadKind::Idle),
                ("put-1", "put, 1 client", one(LoadKind::Put, 1)),
                ("put", "put, 64 clients", one(LoadKind::Put, 64)),
                ("cas", "compare-and-swap", one(LoadKind::Cas, 64)),
            ],
        ),
        group(3, vec![("put-cluster", "put, 64 clients, three members", three(LoadKind::Put, 64))]),
        group(1, vec![("watch", "put with a watch on each of 1,000 keys", WorkloadKind::Watches)]),
        group(
            1,
            vec![
                ("get", "linearizable get", one(LoadKind::Get, 64)),
                ("range", "range of 500 keys", one(LoadKind::Page, LIST_CLIENTS)),
            ],
        ),
        group(
            1,
            vec![
                ("range-6k", "values of 6 KB: range of 500", large(LoadKind::Page, LIST_CLIENTS)),
                ("get-6k", "values of 6 KB: random get", large(LoadKind::Get, 64)),
                ("put-6k", "values of 6 KB: put", large(LoadKind::Put, 64)),
            ],
        ),
        group(
            1,
            vec![(
                "range-scattered",
                "values of 6 KB, written in scattered order: range of 500",
                large(LoadKind::ScatteredPage, LIST_CLIENTS),
            )],
        ),
        group(1, vec![("get-million", "a million keys: random get", requests(million))]),
        group(
            3,
            vec![
                ("v2-get", "three members: v2 get", v2(LoadKind::V2Get, 64)),
                ("v2-list", "three members: v2 recursive list of 250", v2(LoadKind::V2List, LIST_CLIENTS)),
                ("v2-put", "three members: v2 put", v2(LoadKind::V2Put, 64)),
                ("v2-put-ttl", "three members: v2 put with TTL and prevExist", v2(LoadKind::V2PutTtl, 64)),
                ("v2-post", "three members: v2 in-order POST", v2(LoadKind::V2Post, 64)),
            ],
        ),
        group(
            3,
            vec![
                ("json-get", "three members: JSON get", three(LoadKind::JsonRange, 64)),
                ("json-range", "three members: JSON range of 500", three(LoadKind::JsonPage, LIST_CLIENTS)),
                ("json-put", "three members: JSON put", three(LoadKind::JsonPut, 64)),
            ],
        ),
    ]
}

/// The names of the lines, for the command line.
pub(crate) fn headline_line_names() -> Vec<&'static str> {
    workload_groups(1).into_iter().flat_map(|group| group.lines).map(|(name, ..)| name).collect()
}

/// Measures every round of every selected line.
pub(super) async fn measure_suite(
    settings: &Settings,
    systems: &[ServerProgram],
    results: &mut ComparisonResults,
) {
    for round in 1..=settings.rounds {
        for (at, group) in workload_groups(settings.scale).iter().enumerate() {
            for turn in rotated_system_order(systems.len(), round as usize + at) {
                let system = &systems[turn];
                let has_floor = turn == 0 && !settings.is_training();
                if let Err(error) =
                    measure_workload_group(settings, system, round, group, has_floor, &mut results.flows)
                        .await
                {
                    results.record_failure(settings.storage_medium(), "headline", system, &error);
                }
            }
        }
    }
}

async fn measure_workload_group(
    settings: &Settings,
    system: &ServerProgram,
    round: u64,
    group: &WorkloadGroup,
    has_floor: bool,
    runs: &mut Vec<ScenarioRun>,
) -> Result<()> {
    let lines = group.selected_lines(settings);
    if lines.is_empty() {
        return Ok(());
    }
    // Dropped last: the servers must have exited before their directory is deleted.
    let dir = settings.temp_dir(settings.storage_medium())?;
    let mut cluster = group.start(settings, system, dir.path(), round).await?;
    for (name, title, load) in lines {
        eprintln!("bench: round {round}, {}, {title}", system.name);
        let mut figures = measure_workload(settings, &cluster, load, round).await.context(*title)?;
        let memory = cluster.memory_usage()?;
        figures.push(Measurement::new(RSS, kib_to_mib(memory.rss_kib), PerformanceGoal::Less));
        figures.push(Measurement::new(ANON, kib_to_mib(memory.anon_kib), PerformanceGoal::Less));
        if let WorkloadKind::Requests(case) = load
            && has_floor
            && FLOOR_LINES.contains(name)
        {
            let plan = cluster.load_plan(case, round, 0, warm_up(settings), settings.duration);
            let cpu_us = floor::measure_cpu_us(plan).await.context(*title)?;
            figures.push(Measurement::new(FLOOR, cpu_us, PerformanceGoal::Less));
        }
        runs.push(ScenarioRun::new(settings, system, round, title, figures));
    }
    if settings.is_training() {
        cluster.stop().await?;
    }
    Ok(())
}

fn warm_up(settings: &Settings) -> Duration {
    WARM_UP_MAX.min(settings.duration / 4)
}

async fn prefill_keys(
    settings: &Settings,
    system: &ServerProgram,
    cluster: &mut Cluster,
    reader: &LoadCase,
    round: u64,
) -> Result<()> {
    let leader = cluster.leader().await?.index;
    load::prefill_keys(&reader.workload(round, cluster.endpoints(ClientRouting::Leader, leader)), false)
        .await?;
    sleep(REPLICATION_PAUSE).await;
    // After a burst of writes, etcd 3.4 copies a buffer of that size for every read until it is restarted.
    if system.version.starts_with("etcd 3.4.") {
        cluster.stop().await?;
        cluster.restart(system).await?;
    }
    if reader.keys * reader.value_bytes as u64 > LARGE_DATABASE_BYTES && !settings.is_training() {
        server::wait_until_idle(cluster.servers()).await?;
        cluster.measure_load_case(reader, round, Duration::ZERO, LARGE_WARM_UP).await?;
    }
    Ok(())
}

async fn measure_workload(
    settings: &Settings,
    cluster: &Cluster,
    load: &WorkloadKind,
    round: u64,
) -> Result<Vec<Measurement>> {
    let (cpu_us, throughput, p99_ms, others) = match load {
        WorkloadKind::Idle => {
            sleep(IDLE_AGE).await;
            return Ok(Vec::new());
        }
        WorkloadKind::Requests(case) => {
            let (report, elections) =
                cluster.measure_load_case(case, round, warm_up(settings), settings.duration).await?;
            ensure!(report.failures == 0, "calls failed: {:?}", report.failure_texts);
            ensure!(elections == 0, "the leader was lost");
            let cpu_us = report.server_cpu_us.context("no CPU time")?;
            (
                cpu_us,
                report.throughput,
                report.latency_us.p99 / 1000.0,
                report.foreign_cpu.unwrap_or(0.0) * 100.0,
            )
        }
        WorkloadKind::Watches => {
            let server = cluster.servers().first().context("no server")?;
            let target = TargetServer { authority: server.client_address(), pid: server.pid() };
            // An instrumented program may not sustain the full rate.
            let scenario = if settings.is_training() {
                FanoutScenario::OWN_KEYS_LOW_RATE
            } else {
                FanoutScenario::OWN_KEYS
            };
            let figures = scenario.measure(&target, 1).await?;
            let value = |name: &'static str| {
                figures.iter().find(|figure| figure.name == name).map(|figure| figure.value).context(name)
            };
            // Each put has one event.
            (
                1e6 / value(EVENTS_PER_CPU_SECOND)?,
                value(EVENTS_PER_SECOND)?,
                value(EVENT_P99)?,
                value(OTHER_CPU)?,
            )
        }
    };
    Ok(vec![
        Measurement::new(CPU, cpu_us, PerformanceGoal::Less),
        Measurement::new(THROUGHPUT, throughput, PerformanceGoal::More),
        Measurement::new(P99, p99_ms, PerformanceGoal::Less),
        Measurement::new(OTHER_CPU, others, PerformanceGoal::Less),
    ])
}

/// Appends the table, with a row per line and system.
pub(super) fn render_table(results: &ComparisonResults, out: &mut String) {
    let (Some(first), Some((ours, _))) = (results.flows.first(), results.systems.first()) else { return };
    let _ = writeln!(
        out,
        "## On {}, {} s per measurement\n\n*Advantage* is a system's CPU time divided by that of `{ours}`. CPU time \
         and memory are the sum of all members. *Floor* is the CPU time of a hyper server that \
         sends a fixed response of the same size.\n",
        first.medium, results.seconds
    );
    let head = ["load", "system", CPU, "advantage", FLOOR, THROUGHPUT, P99, RSS, ANON, "others %"];
    let mut grid = TextTable { head: to_strings(&head), rows: Vec::new() };
    for ScenarioRun { scenario, .. } in results.first_run_per_scenario() {
        let our_cpu = median(&results.measured_values(scenario, ours, CPU));
        for (system, _) in &results.systems {
            let values = |figure| results.measured_values(scenario, system, figure);
            let middle = |figure| match values(figure).as_slice() {
                [] => "-".to_owned(),
                found => format_number(median(found)),
            };
            let cpu = values(CPU);
            let compared = system != ours && !cpu.is_empty();
            grid.rows.push(vec![
                if system == ours { scenario.clone() } else { String::new() },
                system.clone(),
                format_median_and_range(&cpu),
                if compared { format_ratio(median(&cpu), our_cpu) } else { String::new() },
                format_median_and_range(&values(FLOOR)),
                format_median_and_range(&values(THROUGHPUT)),
                format_median_and_range(&values(P99)),
                middle(RSS),
                middle(ANON),
                middle(OTHER_CPU),
            ]);
        }
    }
    grid.render(out);
}
