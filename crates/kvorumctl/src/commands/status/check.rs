//! `check`: measures the performance of a cluster, and its memory use.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use client::{Client, ClientError};
use indicatif::ProgressBar;
use proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, PutRequest, RangeRequest,
};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{interval, timeout};

use crate::commands::support::common::key_range;
use crate::commands::support::progress::{self, DRAW_INTERVAL};
use crate::commands::support::signal::StopSignal;
use crate::error::{CliError, CliResult, exit};
use crate::go;
use crate::output::{eprint_line, print_line};
use crate::session::{Session, client_config};

/// The duration of `check_perf`.
const PERF_DURATION: Duration = Duration::from_mins(1);

/// The size of keys and values in bytes.
const KEY_BYTES: usize = 256;
const VALUE_BYTES: usize = 1024;

/// The interval at which permits for writes are issued.
const TICK: Duration = Duration::from_millis(10);

/// The requirements: part of the requested rate, slowest request, and standard deviation.
const THROUGHPUT_MIN: f64 = 0.9;
const SLOWEST_MAX: f64 = 0.5;
const STDDEV_MAX: f64 = 0.1;

/// The timeout for deleting the keys after an interruption.
const STOP_CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of errors that are printed.
const FAILURES_SHOWN_MAX: usize = 5;

#[derive(Debug, Subcommand)]
pub(crate) enum CheckCommand {
    /// Write at a fixed rate for 60 seconds, and judge throughput and latency.
    Perf(LoadArgs),
    /// Write many keys, and show how much memory the member needs for them.
    Datascale(LoadArgs),
}

#[derive(Debug, Args)]
pub(crate) struct LoadArgs {
    /// Size of the workload: s, m, l or xl.
    #[arg(long = "load", default_value = "s", value_name = "s|m|l|xl")]
    size: String,
    /// Prefix of the keys to write; they are deleted afterwards.
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<String>,
    /// Compact afterwards.
    #[arg(long)]
    auto_compact: bool,
    /// Defragment afterwards.
    #[arg(long)]
    auto_defrag: bool,
}

/// The workload.
#[derive(Clone, Copy, Debug)]
struct Workload {
    /// Writes per second; `None` means as fast as possible.
    rate: Option<u64>,
    /// The total number of writes.
    writes: u64,
    clients: u64,
    key_bytes: usize,
}

/// The result of a measurement.
#[derive(Debug, Default)]
struct WorkloadResult {
    latencies: Vec<f64>,
    failures: Vec<String>,
    took: Duration,
    /// The exit code, if a signal stopped the measurement.
    stopped: Option<u8>,
}

impl CheckCommand {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        match self {
            Self::Perf(load) => check_perf(session, &load).await,
            Self::Datascale(load) => check_datascale(session, &load).await,
        }
    }
}

impl LoadArgs {
    /// The index of the load in s, m, l, xl.
    fn parse_workload_size(&self) -> Result<usize, CliError> {
        match self.size.as_str() {
            "s" | "small" => Ok(0),
            "m" | "medium" => Ok(1),
            "l" | "large" => Ok(2),
            "xl" | "xLarge" => Ok(3),
            other => Err(CliError::new(exit::BAD_FEATURE, format!("unknown load option {other}"))),
        }
    }

    fn prefix(&self, otherwise: &str) -> String {
        self.prefix.clone().unwrap_or_else(|| otherwise.to_owned())
    }
}

async fn check_perf(session: &Session, load: &LoadArgs) -> CliResult {
    let (rate, clients) = [(150, 50), (1000, 200), (8000, 500), (15_000, 1000)]
        .get(load.parse_workload_size()?)
        .copied()
        .unwrap_or_default();
    let prefix = load.prefix("/etcdctl-check-perf/");
    require_empty_prefix(session, &prefix).await?;
    let writes = rate * PERF_DURATION.as_secs();
    let plan = Workload { rate: Some(rate), writes, clients, key_bytes: KEY_BYTES };
    let measured = measure_workload(session, load, &prefix, plan).await?;
    let cleared = clean_up_keys(session, load, &prefix).await;
    let good = print_verdict(&measured, rate)?;
    print_line(if good { "PASS" } else { "FAIL" })?;
    with_cleanup_hint(cleared, session, &prefix)?;
    if good { Ok(()) } else { Err(CliError::silent(exit::ERROR)) }
}

fn print_verdict(measured: &WorkloadResult, rate: u64) -> Result<bool, CliError> {
    let mut good = true;
    let mut verdict = |passed: bool, pass_text: String, fail_text: String| {
        good &= passed;
        print_line(&if passed { format!("PASS: {pass_text}") } else { format!("FAIL: {fail_text}") })
    };
    if !measured.failures.is_empty() {
        verdict(false, String::new(), "too many errors".to_owned())?;
        measured
            .failures
            .iter()
            .take(FAILURES_SHOWN_MAX)
            .for_each(|failure| eprint_line(&format!("Error: {failure}")));
    }
    let count = measured.latencies.len() as f64;
    let achieved = count / measured.took.as_secs_f64();
    verdict(
        achieved / rate as f64 > THROUGHPUT_MIN,
        format!("Throughput is {} writes/s", achieved as u64),
        format!("Throughput too low: {} writes/s", achieved as u64),
    )?;
    let slowest = measured.latencies.iter().copied().fold(0.0, f64::max);
    verdict(
        slowest <= SLOWEST_MAX,
        format!("Slowest request took {slowest:.6}s"),
        format!("Slowest request took too long: {slowest:.6}s"),
    )?;
    let mean = measured.latencies.iter().sum::<f64>() / count.max(1.0);
    let squares = measured.latencies.iter().map(|seconds| (seconds - mean).powi(2)).sum::<f64>();
    let spread = (squares / count.max(1.0)).sqrt();
    verdict(
        spread <= STDDEV_MAX,
        format!("Stddev is {spread:.6}s"),
        format!("Stddev too high: {spread:.6}s"),
    )?;
    Ok(good)
}

async fn check_datascale(session: &Session, load: &LoadArgs) -> CliResult {
    let (writes, clients) = [(10_000, 50), (100_000, 200), (1_000_000, 500), (3_000_000, 1000)]
        .get(load.parse_workload_size()?)
        .copied()
        .unwrap_or_default();
    let prefix = load.prefix("/etcdctl-check-datascale/");
    require_empty_prefix(session, &prefix).await?;
    let before = resident_memory(session).await?;
    print_line(&format!(
        "Start data scale check for work load [{writes} key-value pairs, {VALUE_BYTES} bytes per key-value, {clients} \
         concurrent clients]."
    ))?;
    let plan = Workload { rate: None, writes, clients, key_bytes: KEY_BYTES };
    let measured = measure_workload(session, load, &prefix, plan).await?;
    let after = resident_memory(session).await?;
    let cleared = clean_up_keys(session, load, &prefix).await;
    if !measured.failures.is_empty() {
        print_line("FAIL: too many errors")?;
        measured
            .failures
            .iter()
            .take(FAILURES_SHOWN_MAX)
            .for_each(|failure| eprint_line(&format!("Error: {failure}")));
        with_cleanup_hint(cleared, session, &prefix)?;
        return Err(CliError::silent(exit::ERROR));
    }
    let used = (after - before) / (1024.0 * 1024.0);
    print_line(&format!("PASS: Approximate system memory used : {used:.2} MB."))?;
    with_cleanup_hint(cleared, session, &prefix)
}

/// Adds a hint about remaining keys if they could not be deleted. The measurement is still valid.
fn with_cleanup_hint(cleared: CliResult, session: &Session, prefix: &str) -> CliResult {
    cleared.map_err(|mut failure| {
        failure.details.push(format!(
            "hint: some keys of the check may be left; delete them with `{} del --prefix {prefix}`",
            session.name
        ));
        failure
    })
}

/// Fails if there are keys with the prefix, so that no other data is deleted.
async fn require_empty_prefix(session: &Session, prefix: &str) -> CliResult {
    let (key, range_end) = key_range(prefix.to_owned().into_bytes().into(), true, false);
    let reply = session.call(RangeRequest { key, range_end, limit: 1, ..Default::default() }).await?;
    if reply.kvs.is_empty() {
        return Ok(());
    }
    let name = session.name;
    let text = format!("prefix {prefix:?} has keys. Delete with `{name} del --prefix {prefix}` first.");
    Err(CliError::new(exit::INVALID_INPUT, text))
}

/// Runs the workload. If it is interrupted, deletes its keys.
async fn measure_workload(
    session: &Session,
    load: &LoadArgs,
    prefix: &str,
    plan: Workload,
) -> Result<WorkloadResult, CliError> {
    let mut stop = StopSignal::listen()?;
    let measured = Box::pin(run_workload(session, prefix, plan, &mut stop)).await?;
    let Some(status) = measured.stopped else { return Ok(measured) };
    let left = match timeout(STOP_CLEANUP_TIMEOUT, clean_up_keys(session, load, prefix)).await {
        Ok(Ok(())) => "its keys were deleted".to_owned(),
        _ => format!("its keys are still there; delete them with `{} del --prefix {prefix}`", session.name),
    };
    let text = format!("check stopped after {} of {} writes; {left}", measured.latencies.len(), plan.writes);
    Err(CliError { status, text: None, details: vec![text] })
}

/// Runs the workload with a progress bar on stderr.
async fn run_workload(
    session: &Session,
    prefix: &str,
    plan: Workload,
    stop: &mut StopSignal,
) -> Result<WorkloadResult, CliError> {
    let bar = progress::writes_bar(plan.writes);
    bar.enable_steady_tick(DRAW_INTERVAL);
    let endpoints: Vec<String> = session.client.endpoints().map(ToString::to_string).collect();
    let (permits, number) = (Arc::new(Semaphore::new(0)), Arc::new(AtomicU64::new(0)));
    let mut writers = JoinSet::new();
    let started = Instant::now();
    // Only once, because it can ask for the password.
    let config = client_config(&session.globals, endpoints.iter().map(String::as_str))?;
    for _ in 0..plan.clients {
        let client = Client::new(config.clone());
        let writer = WorkloadWriter {
            client,
            prefix: prefix.to_owned(),
            key_bytes: plan.key_bytes,
            permits: Arc::clone(&permits),
            number: Arc::clone(&number),
            bar: bar.clone(),
            timeout: session.timeout(),
        };
        writers.spawn(writer.run());
    }
    let stopped = tokio::select! {
        () = issue_write_permits(&permits, plan) => None,
        status = stop.recv_exit_code() => Some(status),
    };
    // Let running writes complete, so that none of them follows the deletion of the keys.
    permits.close();
    let mut measured = WorkloadResult { stopped, ..WorkloadResult::default() };
    while let Some(written) = writers.join_next().await {
        let (seconds, failures) = written.map_err(|error| CliError::general(error.to_string()))?;
        measured.latencies.extend(seconds);
        measured.failures.extend(failures);
    }
    measured.took = started.elapsed();
    bar.finish_and_clear();
    Ok(measured)
}

/// Issues permits for writes at the given rate, with at most one waiting per client.
async fn issue_write_permits(permits: &Semaphore, plan: Workload) {
    let (started, mut issued) = (Instant::now(), 0);
    let mut ticks = interval(TICK);
    while issued < plan.writes && (plan.rate.is_none() || started.elapsed() < PERF_DURATION) {
        ticks.tick().await;
        let due =
            plan.rate.map_or(plan.writes, |rate| (started.elapsed().as_secs_f64() * rate as f64) as u64);
        let free = match plan.rate {
            Some(_) => plan.clients.saturating_sub(permits.available_permits() as u64),
            None => plan.writes,
        };
        let more = due.min(plan.writes).saturating_sub(issued).min(free);
        permits.add_permits(more as usize);
        issued += more;
    }
    // Wait until all permits are taken.
    while permits.available_permits() > 0 {
        ticks.tick().await;
    }
}

/// A client that writes.
struct WorkloadWriter {
    client: Client,
    prefix: String,
    key_bytes: usize,
    permits: Arc<Semaphore>,
    number: Arc<AtomicU64>,
    bar: ProgressBar,
    timeout: Option<Duration>,
}

impl WorkloadWriter {
    async fn run(self) -> (Vec<f64>, Vec<String>) {
        let value = bytes::Bytes::from(vec![0; VALUE_BYTES]);
        let (mut seconds, mut failures) = (Vec::new(), Vec::new());
        while let Ok(permit) = self.permits.acquire().await {
            permit.forget();
            // Spread the keys evenly over the key space, in a pseudo-random order.
            let number = self.number.fetch_add(1, Ordering::Relaxed).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let mut key = format!("{}{number:016x}", self.prefix).into_bytes();
            key.resize(self.prefix.len() + self.key_bytes, 0);
            let request = PutRequest { key: key.into(), value: value.clone(), ..Default::default() };
            let started = Instant::now();
            match self.client.call(request, self.timeout).await {
                Ok(_) => seconds.push(started.elapsed().as_secs_f64()),
                Err(error) => failures.push(error.to_string()),
            }
            self.bar.inc(1);
        }
        (seconds, failures)
    }
}

/// The time to delete the keys of a check, as in etcdctl.
const DELETE_TIMEOUT: Duration = Duration::from_secs(30);

/// Deletes the keys of the check, unless it is interrupted (again).
async fn clean_up_keys(session: &Session, load: &LoadArgs, prefix: &str) -> CliResult {
    let mut stop = StopSignal::listen()?;
    tokio::select! {
        done = delete_keys(session, load, prefix) => done,
        () = stop.recv() => Err(CliError::general("context canceled")),
    }
}

async fn delete_keys(session: &Session, load: &LoadArgs, prefix: &str) -> CliResult {
    let (key, range_end) = key_range(prefix.to_owned().into_bytes().into(), true, false);
    let request = DeleteRangeRequest { key, range_end, ..Default::default() };
    let deleted = session.client.call(request, Some(DELETE_TIMEOUT)).await?;
    let revision = deleted.header.map_or(0, |header| header.revision);
    if load.auto_compact {
        print_line(&format!("Compacting with revision {revision}"))?;
        session.client.call(CompactionRequest { revision, physical: true }, None).await?;
        print_line(&format!("Compacted with revision {revision}"))?;
    }
    if load.auto_defrag {
        for endpoint in session.client.endpoints() {
            let name = go::quote(endpoint.to_string().as_bytes());
            print_line(&format!("Defragmenting {name}"))?;
            session.client.for_endpoint(endpoint).call(DefragmentRequest {}, None).await?;
            print_line(&format!("Defragmented {name}"))?;
        }
    }
    Ok(())
}

/// The resident memory of the member at the first endpoint, in bytes.
async fn resident_memory(session: &Session) -> Result<f64, CliError> {
    const NAME: &str = "process_resident_memory_bytes ";
    let endpoint =
        session.client.endpoints().next().ok_or_else(|| CliError::general("no endpoint is given"))?;
    let failed = |error: ClientError| CliError::from(error).wrap_message("cannot read the metrics: {}");
    let page = session
        .client
        .for_endpoint(endpoint)
        .http_get("/metrics", None, session.timeout())
        .await
        .map_err(failed)?;
    let text = String::from_utf8_lossy(&page.body);
    let value = text.lines().find_map(|line| line.strip_prefix(NAME)?.trim().parse().ok());
    value.ok_or_else(|| CliError::general(format!("could not find: {NAME}")))
}
