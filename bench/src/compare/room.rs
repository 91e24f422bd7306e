//! Measures whether a large database is slower than a small one, and how compaction and defragmentation affect
//! concurrent writes.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde::Serialize;
use tokio::time::sleep;

use super::machine::{self, MachineInfo};
use super::server::Server;
use super::systems::{self, System};
use super::{TMPFS, WARM_UP, write_results};
use crate::call::{self, UnaryClient};
use crate::load::{self, CONNECTIONS, EndCondition, Latency, LoadPlan};
use crate::proc::Memory;
use crate::workload::{LoadKind, WorkloadSpec};

/// Number of clients that write the initial data.
const FILLERS: usize = 64;
/// Number of clients in a measurement, each with one call at a time.
const CLIENTS: usize = 16;
/// Duration of the load before and after the measured operations.
const MARGIN: Duration = Duration::from_secs(1);
/// Size of the small database for the comparison, in bytes.
const SMALL_BYTES: u64 = 100_000_000;

/// The settings of the measurement.
pub(crate) struct RoomSettings {
    /// Names of the servers.
    pub(crate) systems: Vec<String>,
    /// big, compaction; empty for both.
    pub(crate) groups: Vec<String>,
    /// tmpfs or disk.
    pub(crate) medium: String,
    /// A folder on the real disk.
    pub(crate) disk: PathBuf,
    /// The path of kvorum, if it is not next to this program.
    pub(crate) kvorum: Option<PathBuf>,
    /// Size of the values in the large database, in bytes.
    pub(crate) big_bytes: u64,
    /// Size of the compacted history in bytes.
    pub(crate) history_bytes: u64,
    /// Size of a value in bytes.
    pub(crate) value_bytes: usize,
    /// Puts per second during the compaction.
    pub(crate) rate: f64,
    /// Duration of each measurement.
    pub(crate) measured: Duration,
    /// The folder for the result files.
    pub(crate) results: PathBuf,
    /// Part of the file names.
    pub(crate) label: String,
}

/// The results for a database of one size.
#[derive(Serialize)]
struct Sized {
    system: String,
    bytes: u64,
    keys: u64,
    fill_seconds: f64,
    get: Latency,
    put: Latency,
    memory: Memory,
    disk_bytes: u64,
    restart_seconds: f64,
}

/// The results of a compaction and a defragmentation during puts.
#[derive(Serialize)]
struct Compacted {
    system: String,
    live_bytes: u64,
    before: Latency,
    during: Latency,
    compact_seconds: f64,
    defrag_seconds: f64,
    size_before: u64,
    size_between: u64,
    size_after: u64,
    in_use_after: u64,
}

#[derive(Serialize)]
struct Found {
    date: String,
    medium: String,
    machine: MachineInfo,
    value_bytes: usize,
    rate: f64,
    systems: Vec<String>,
    big: Vec<Sized>,
    compaction: Vec<Compacted>,
}

/// Measures everything, prints the tables and writes the result files.
pub(crate) async fn run(settings: &RoomSettings) -> Result<ExitCode> {
    let systems = systems::find(&settings.systems, settings.kvorum.as_deref())?;
    let mut found = Found {
        date: time::OffsetDateTime::now_utc().date().to_string(),
        medium: settings.medium.clone(),
        machine: machine::detect(&settings.disk),
        value_bytes: settings.value_bytes,
        rate: settings.rate,
        systems: systems.iter().map(|system| format!("{}: {}", system.name, system.version)).collect(),
        big: Vec::new(),
        compaction: Vec::new(),
    };
    let wants = |group: &str| settings.groups.is_empty() || settings.groups.iter().any(|name| name == group);
    for system in &systems {
        if wants("compaction") {
            eprintln!("bench: {}: compaction under load", system.name);
            found.compaction.push(compaction(settings, system).await?);
        }
        if wants("big") {
            for bytes in [SMALL_BYTES, settings.big_bytes] {
                eprintln!("bench: {}: {} MB", system.name, bytes / 1_000_000);
                found.big.push(big(settings, system, bytes).await?);
            }
        }
    }
    let text = found.to_markdown();
    write_results(&settings.results, &settings.label, &text, &found)?;
    Ok(ExitCode::SUCCESS)
}

impl RoomSettings {
    fn folder(&self) -> Result<tempfile::TempDir> {
        let parent = if self.medium == "tmpfs" { Path::new(TMPFS) } else { &self.disk };
        tempfile::Builder::new()
            .prefix("kvorum-bench-")
            .tempdir_in(parent)
            .context("cannot create a data folder")
    }

    fn keys(&self, bytes: u64) -> u64 {
        (bytes / self.value_bytes as u64).max(1)
    }

    fn plan(
        &self,
        server: &Server,
        kind: LoadKind,
        keys: u64,
        clients: usize,
        until: EndCondition,
    ) -> LoadPlan {
        let workload = WorkloadSpec {
            kind,
            keys,
            key_bytes: 9,
            value_bytes: self.value_bytes,
            clients,
            seed: 1,
            endpoints: vec![server.authority()],
        };
        let server_pids = vec![server.pid()];
        LoadPlan {
            workload,
            connections: CONNECTIONS,
            rate: None,
            until,
            show_progress: false,
            token: None,
            server_pids,
        }
    }

    fn measured(&self) -> EndCondition {
        EndCondition::Elapsed { warm_up: WARM_UP, measured: self.measured }
    }
}

async fn go(plan: &LoadPlan) -> Result<load::Report> {
    let report = load::run(plan).await?;
    ensure!(report.failures == 0, "calls failed: {:?}", report.failure_texts);
    Ok(report)
}

async fn big(settings: &RoomSettings, system: &System, bytes: u64) -> Result<Sized> {
    let folder = settings.folder()?;
    let mut server = Server::start(system, folder.path()).await?;
    let keys = settings.keys(bytes);
    let fill =
        go(&settings.plan(&server, LoadKind::FillEach, keys, FILLERS, EndCondition::Calls(u64::MAX))).await?;
    server.wait_until_idle().await?;
    server.stop().await?;
    let last = format!("k{:08}", keys - 1).into_bytes();
    let restart = server.restart(system, &last).await?;
    server.wait_until_idle().await?;
    let get = go(&settings.plan(&server, LoadKind::Get, keys, CLIENTS, settings.measured())).await?;
    let put = go(&settings.plan(&server, LoadKind::Put, keys, CLIENTS, settings.measured())).await?;
    let (memory, disk_bytes) = (server.memory()?, server.disk_bytes()?);
    server.stop().await?;
    Ok(Sized {
        system: system.name.clone(),
        bytes,
        keys,
        fill_seconds: fill.seconds,
        get: get.latency_us,
        put: put.latency_us,
        memory,
        disk_bytes,
        restart_seconds: restart.as_secs_f64(),
    })
}

async fn compaction(settings: &RoomSettings, system: &System) -> Result<Compacted> {
    let folder = settings.folder()?;
    let mut server = Server::start(system, folder.path()).await?;
    // A tenth of the written data is live.
    let live = settings.keys(settings.history_bytes / 9);
    go(&settings.plan(&server, LoadKind::FillEach, live, FILLERS, EndCondition::Calls(u64::MAX))).await?;
    let history = settings.keys(settings.history_bytes);
    go(&settings.plan(&server, LoadKind::Put, live, FILLERS, EndCondition::Calls(history))).await?;
    server.wait_until_idle().await?;
    let rate = Some(settings.rate);
    let quiet =
        LoadPlan { rate, ..settings.plan(&server, LoadKind::Put, live, CLIENTS, settings.measured()) };
    let before = go(&quiet).await?;
    let size_before = call::sizes(&server.authority()).await?.total;

    let end = Arc::new(AtomicBool::new(false));
    let loaded = LoadPlan {
        rate,
        ..settings.plan(&server, LoadKind::Put, live, CLIENTS, EndCondition::Stopped(Arc::clone(&end)))
    };
    let authority = server.authority();
    let forgetting = async {
        let done = forget(&authority).await;
        end.store(true, Ordering::Relaxed);
        done
    };
    let (during, done) = tokio::join!(go(&loaded), forgetting);
    let (during, (compact, defrag, size_between)) = (during?, done?);
    let after = call::sizes(&server.authority()).await?;
    server.stop().await?;
    Ok(Compacted {
        system: system.name.clone(),
        live_bytes: live * settings.value_bytes as u64,
        before: before.latency_us,
        during: during.latency_us,
        compact_seconds: compact.as_secs_f64(),
        defrag_seconds: defrag.as_secs_f64(),
        size_before,
        size_between,
        size_after: after.total,
        in_use_after: after.in_use,
    })
}

/// Compacts all history and defragments. Returns the duration of both, and the database size in between.
async fn forget(authority: &str) -> Result<(Duration, Duration, u64)> {
    sleep(MARGIN).await;
    let revision = UnaryClient::connect(authority).await?.count_keys().await?.revision;
    let began = Instant::now();
    call::compact(authority, revision).await?;
    let compact = began.elapsed();
    sleep(MARGIN).await;
    let size = call::sizes(authority).await?.total;
    let began = Instant::now();
    call::defragment(authority).await?;
    let defrag = began.elapsed();
    sleep(MARGIN).await;
    Ok((compact, defrag, size))
}

impl Found {
    fn to_markdown(&self) -> String {
        let ms = |us: f64| us / 1000.0;
        let mb = |bytes: u64| bytes as f64 / 1e6;
        let mut text = format!(
            "# Large databases and compaction, {}, on {}\n\n{}\n{} cores, {} MiB, {}; values of {} bytes\n",
            self.date,
            self.medium,
            self.systems.join("\n"),
            self.machine.cores,
            self.machine.memory_mib,
            self.machine.disk,
            self.value_bytes
        );
        if !self.big.is_empty() {
            text += "\n## A large and a small database\n\n16 clients, after a restart.\n\n| system | MB | get p50 ms | get p99 ms | put p50 ms | put p99 ms | RSS MiB | on disk MB | restart s | fill s |\n|---|---|---|---|---|---|---|---|---|---|\n";
        }
        for one in &self.big {
            // Writing to a String cannot fail.
            let _ = writeln!(
                text,
                "| {} | {:.0} | {:.2} | {:.2} | {:.2} | {:.2} | {} | {:.0} | {:.2} | {:.0} |",
                one.system,
                mb(one.bytes),
                ms(one.get.p50),
                ms(one.get.p99),
                ms(one.put.p50),
                ms(one.put.p99),
                one.memory.rss_kib / 1024,
                mb(one.disk_bytes),
                one.restart_seconds,
                one.fill_seconds
            );
        }
        if !self.compaction.is_empty() {
            let _ = writeln!(
                text,
                "\n## Compaction and defragmentation under {} puts per second\n\n| system | live MB | p99 ms before | during | ratio | slowest put ms before | during | compact s | defrag s | MB before | compacted | after | after, of live |\n|---|---|---|---|---|---|---|---|---|---|---|---|---|",
                self.rate
            );
        }
        for one in &self.compaction {
            let _ = writeln!(
                text,
                "| {} | {:.0} | {:.2} | {:.2} | {:.2} | {:.1} | {:.1} | {:.1} | {:.1} | {:.0} | {:.0} | {:.0} | {:.2} |",
                one.system,
                mb(one.live_bytes),
                ms(one.before.p99),
                ms(one.during.p99),
                one.during.p99 / one.before.p99,
                ms(one.before.max),
                ms(one.during.max),
                one.compact_seconds,
                one.defrag_seconds,
                mb(one.size_before),
                mb(one.size_between),
                mb(one.size_after),
                one.size_after as f64 / one.live_bytes as f64
            );
        }
        text
    }
}
