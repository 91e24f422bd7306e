//! The load generator: many clients in one thread.
//!
//! Each connection has one task, which handles all clients that share it. There is no task, channel or timer per
//! client: a response is checked and the next request is written in the same step, and a single write sends the
//! requests of all clients that are ready.

mod connection;
mod schedule;
mod stats;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{IsTerminal as _, Write as _};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use self::connection::Connection;
use self::schedule::FixedRateSchedule;
pub(crate) use self::stats::{CallStats, LatencyPercentiles};
use crate::proc;
use crate::wire::http1::Http1Codec;
use crate::wire::http2::Http2Codec;
use crate::workload::{LoadKind, TXN_OPS, Workload, WorkloadSpec};

/// Timeout for running calls at the end of a run.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a run checks whether its stop flag is set.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Default number of connections; fewer if there are fewer clients.
pub(crate) const CONNECTIONS: usize = 8;
/// How much of each response is kept for checks.
const BODY_KEPT_BYTES_MAX: usize = 16 << 10;

/// The end condition of a run.
#[derive(Clone, Debug)]
pub(crate) enum EndCondition {
    /// After this time, not including the warm-up.
    Elapsed {
        /// Duration of the warm-up, which is not counted.
        warm_up: Duration,
        /// Duration of the measurement.
        measured: Duration,
    },
    /// After this number of calls, without warm-up. A fill ends by itself.
    Calls(u64),
    /// When the flag is set, without warm-up.
    Stopped(Arc<AtomicBool>),
}

/// One run of the generator.
#[derive(Clone, Debug)]
pub(crate) struct LoadPlan {
    /// The workload.
    pub(crate) workload: WorkloadSpec,
    /// Number of shared connections. With HTTP/1.1, each client has its own.
    pub(crate) connections: usize,
    /// Calls per second of an open loop; `None` for a closed loop.
    pub(crate) rate: Option<f64>,
    /// The end condition.
    pub(crate) until: EndCondition,
    /// Whether progress is printed to stderr every second.
    pub(crate) show_progress: bool,
    /// The processes of the servers, whose total CPU time is measured.
    pub(crate) server_pids: Vec<u32>,
}

impl LoadPlan {
    /// Executes every call of the workload once, as fast as possible.
    pub(crate) fn new(workload: WorkloadSpec) -> Self {
        Self {
            workload,
            connections: CONNECTIONS,
            rate: None,
            until: EndCondition::Calls(u64::MAX),
            show_progress: false,
            server_pids: Vec::new(),
        }
    }
}

/// The results of a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LoadReport {
    /// The name of the workload.
    pub(crate) workload: String,
    /// Number of concurrent clients.
    pub(crate) clients: usize,
    /// Number of shared connections.
    pub(crate) connections: usize,
    /// Calls per second in an open loop.
    pub(crate) rate: Option<f64>,
    /// Duration of the measurement.
    pub(crate) seconds: f64,
    /// Successful operations. A transaction of a fill contains many.
    pub(crate) operations: u64,
    /// Successful calls.
    pub(crate) calls: u64,
    /// Operations per second.
    pub(crate) throughput: f64,
    /// Latency of calls, in microseconds.
    pub(crate) latency_us: LatencyPercentiles,
    /// CPU time of this program per operation.
    pub(crate) client_cpu_us: f64,
    /// CPU time of the servers per operation.
    pub(crate) server_cpu_us: Option<f64>,
    /// CPU time used by other processes, as a fraction of the machine. Only known if the servers' process ids are
    /// given.
    pub(crate) foreign_cpu: Option<f64>,
    /// Failed calls, including those in the warm-up.
    pub(crate) failures: u64,
    /// Number of failures by error text.
    pub(crate) failure_texts: BTreeMap<String, u64>,
}

/// State shared by all connections of a run.
struct RunState {
    workload: RefCell<Workload>,
    tally: RefCell<CallStats>,
    /// Whether the measurement is running, that is, after the warm-up and before the end.
    measuring: Cell<bool>,
    /// Closed loop: no more calls are started. Open loop: only calls that were due before `end`.
    stopped: Cell<bool>,
    /// Start and end of the measurement, once known.
    begin: Cell<Option<Instant>>,
    end: Cell<Option<Instant>>,
    /// Number of calls that may still be started.
    remaining: Cell<u64>,
    /// Number of running calls.
    in_flight: Cell<u64>,
}

/// CPU times at a moment.
struct CpuUsage {
    at: Instant,
    client: Duration,
    server: Option<Duration>,
    machine: Duration,
}

impl CpuUsage {
    fn now(server_pids: &[u32]) -> Result<Self> {
        let server = server_pids.iter().map(|&pid| proc::cpu_time(pid)).sum::<Result<Duration>>()?;
        Ok(Self {
            at: Instant::now(),
            client: proc::cpu_time(std::process::id())?,
            server: (!server_pids.is_empty()).then_some(server),
            machine: proc::machine_cpu_time()?,
        })
    }
}

/// Runs `plan` on this thread.
///
/// An unreachable server is an error. Failed calls are counted in the report.
pub(crate) async fn run(plan: &LoadPlan) -> Result<LoadReport> {
    let limit = match plan.until {
        EndCondition::Calls(calls) => calls,
        EndCondition::Elapsed { .. } | EndCondition::Stopped(_) => u64::MAX,
    };
    let run = Rc::new(RunState {
        workload: RefCell::new(Workload::new(plan.workload.clone())),
        tally: RefCell::new(CallStats::new()),
        measuring: Cell::new(false),
        stopped: Cell::new(false),
        begin: Cell::new(None),
        end: Cell::new(None),
        remaining: Cell::new(limit),
        in_flight: Cell::new(0),
    });
    LocalSet::new().run_until(drive_load(plan, &run)).await
}

async fn drive_load(plan: &LoadPlan, run: &Rc<RunState>) -> Result<LoadReport> {
    let mut tasks = JoinSet::new();
    let connections = start_connections(plan, run, &mut tasks).await?;
    let mut progress = JoinSet::new();
    if plan.show_progress {
        progress.spawn_local(print_progress(plan.workload.kind, Rc::clone(run)));
    }
    if let EndCondition::Elapsed { warm_up, .. } = plan.until {
        sleep(warm_up).await;
    }
    let before = CpuUsage::now(&plan.server_pids)?;
    run.begin.set(Some(before.at));
    run.measuring.set(true);
    let after = match &plan.until {
        EndCondition::Elapsed { measured, .. } => {
            sleep(*measured).await;
            stop_measuring(plan, run)?
        }
        EndCondition::Calls(_) => {
            join_connection_tasks(run, &mut tasks).await;
            stop_measuring(plan, run)?
        }
        EndCondition::Stopped(stopped) => {
            while !stopped.load(Ordering::Relaxed) {
                sleep(POLL_INTERVAL).await;
            }
            stop_measuring(plan, run)?
        }
    };
    if timeout(DRAIN_TIMEOUT, join_connection_tasks(run, &mut tasks)).await.is_err() {
        tasks.shutdown().await;
        let text = format!("no response {} s after the end of the run", DRAIN_TIMEOUT.as_secs());
        run.tally.borrow_mut().add_failure(&text, run.in_flight.get());
    }
    if plan.show_progress && std::io::stderr().is_terminal() {
        // Keep the last progress line.
        eprintln!();
    }
    Ok(build_report(plan, run, connections, &before, &after))
}

fn stop_measuring(plan: &LoadPlan, run: &RunState) -> Result<CpuUsage> {
    let after = CpuUsage::now(&plan.server_pids)?;
    run.end.set(Some(after.at));
    run.measuring.set(false);
    run.stopped.set(true);
    Ok(after)
}

async fn start_connections(plan: &LoadPlan, run: &Rc<RunState>, tasks: &mut JoinSet<()>) -> Result<usize> {
    let WorkloadSpec { clients, ref endpoints, kind, .. } = plan.workload;
    ensure!(!endpoints.is_empty(), "no server is given");
    let connections = if kind.grpc_method().is_some() { plan.connections.clamp(1, clients) } else { clients };
    let mut sockets = Vec::with_capacity(connections);
    // Connections are distributed over the servers, and clients keep their connection.
    for authority in endpoints.iter().cycle().take(connections) {
        let socket = TcpStream::connect(authority).await;
        let socket = socket.with_context(|| format!("cannot connect to {authority}"))?;
        socket.set_nodelay(true)?;
        sockets.push(socket);
    }
    let origin = Instant::now();
    let mut first_client = 0;
    for (at, (socket, authority)) in sockets.into_iter().zip(endpoints.iter().cycle()).enumerate() {
        let slots = clients / connections + usize::from(at < clients % connections);
        let schedule = plan.rate.map(|rate| {
            let offset = Duration::from_secs_f64(at as f64 / rate);
            FixedRateSchedule::new(origin + offset, rate / connections as f64)
        });
        let shared = Rc::clone(run);
        if let Some(method) = kind.grpc_method() {
            let codec = Http2Codec::new(authority, method, slots, BODY_KEPT_BYTES_MAX);
            tasks.spawn_local(Connection::new(shared, codec, first_client, slots, schedule)?.drive(socket));
        } else {
            let codec = Http1Codec::new(BODY_KEPT_BYTES_MAX);
            tasks.spawn_local(Connection::new(shared, codec, first_client, slots, schedule)?.drive(socket));
        }
        first_client += slots;
    }
    Ok(connections)
}

async fn join_connection_tasks(run: &RunState, tasks: &mut JoinSet<()>) {
    while let Some(ended) = tasks.join_next().await {
        if let Err(error) = ended {
            run.tally.borrow_mut().add_failure(&format!("a connection's task ended: {error}"), 1);
        }
    }
}

async fn print_progress(kind: LoadKind, run: Rc<RunState>) {
    let mut seconds = interval(Duration::from_secs(1));
    seconds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    seconds.tick().await;
    let terminal = std::io::stderr().is_terminal();
    let mut last = Instant::now();
    loop {
        seconds.tick().await;
        let second = run.tally.borrow_mut().take_last_second();
        let elapsed = last.elapsed().as_secs_f64();
        last = Instant::now();
        let line = format!(
            "{:<16} {:>9.0} ops/s   p50 {:>8.0} us   p99 {:>8.0} us   errors {}",
            kind.name(),
            second.operations as f64 / elapsed,
            second.latency.p50,
            second.latency.p99,
            second.failures
        );
        let mut stderr = std::io::stderr().lock();
        // A closed stderr must not stop the measurement.
        let _ = if terminal { write!(stderr, "\r{line}\x1b[K") } else { writeln!(stderr, "{line}") };
    }
}

fn build_report(
    plan: &LoadPlan,
    run: &RunState,
    connections: usize,
    before: &CpuUsage,
    after: &CpuUsage,
) -> LoadReport {
    let stats = run.tally.borrow();
    let (failures, failure_texts) = stats.failures();
    let operations = stats.operation_count();
    let elapsed = after.at - before.at;
    let per_operation = |time: Duration| time.as_secs_f64() * 1e6 / operations.max(1) as f64;
    let client = after.client.saturating_sub(before.client);
    let server = after.server.zip(before.server).map(|(after, before)| after.saturating_sub(before));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let foreign = server.map(|server| {
        let others =
            after.machine.saturating_sub(before.machine).saturating_sub(server).saturating_sub(client);
        others.as_secs_f64() / elapsed.as_secs_f64().max(1e-9) / cores as f64
    });
    LoadReport {
        workload: plan.workload.kind.name().to_owned(),
        clients: plan.workload.clients,
        connections,
        rate: plan.rate,
        seconds: elapsed.as_secs_f64(),
        operations,
        calls: stats.request_count(),
        throughput: operations as f64 / elapsed.as_secs_f64().max(1e-9),
        latency_us: stats.latency(),
        client_cpu_us: per_operation(client),
        server_cpu_us: server.map(per_operation),
        foreign_cpu: foreign,
        failures,
        failure_texts,
    }
}

/// Writes the keys that the workload `shape` reads, if any.
pub(crate) async fn prefill_keys(workload: &WorkloadSpec, show_progress: bool) -> Result<()> {
    let Some(kind) = workload.kind.required_prefill() else { return Ok(()) };
    let kind =
        if kind == LoadKind::Fill && workload.fill_txn_puts() < TXN_OPS { LoadKind::FillEach } else { kind };
    let workload =
        WorkloadSpec { kind, clients: if kind == LoadKind::Fill { 8 } else { 64 }, ..workload.clone() };
    let until = EndCondition::Calls(u64::MAX);
    let plan =
        LoadPlan { workload, connections: 4, rate: None, until, show_progress, server_pids: Vec::new() };
    let report = run(&plan).await?;
    if report.failures > 0 {
        bail!("the keys for the workload could not be written: {:?}", report.failure_texts);
    }
    Ok(())
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
