//! Measures the server's CPU time during a period, and creates a load of puts next to a scenario.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tokio::sync::oneshot;

use super::measurement::{Measurement, PerformanceGoal};
use crate::load::{self, EndCondition, LoadPlan, LoadReport};
use crate::proc;
use crate::workload::{LoadKind, WorkloadSpec};

/// The name of the figure for the CPU time of processes outside the measurement.
pub(crate) const OTHER_CPU: &str = "others, % of the machine";

/// The server under load.
#[derive(Clone, Debug)]
pub(crate) struct TargetServer {
    /// Its `host:port`.
    pub(crate) authority: String,
    /// Its process id.
    pub(crate) pid: u32,
}

/// CPU times at a moment.
pub(crate) struct CpuMeter {
    at: Instant,
    server: Duration,
    client: Duration,
    machine: Duration,
    pids: Vec<u32>,
}

/// The CPU time used since then.
pub(crate) struct CpuUsage {
    /// Elapsed time in seconds.
    pub(crate) seconds: f64,
    /// CPU seconds of the server.
    pub(crate) server_s: f64,
    /// CPU seconds of this program.
    pub(super) client_s: f64,
    /// CPU time used by other processes, as a fraction of the machine.
    pub(super) others: f64,
}

impl CpuMeter {
    /// Starts the measurement.
    pub(super) fn start(target: &TargetServer) -> Result<Self> {
        Self::start_for_pids(vec![target.pid])
    }

    /// Starts the measurement of several servers, whose times are added up.
    pub(crate) fn start_for_pids(pids: Vec<u32>) -> Result<Self> {
        Ok(Self {
            at: Instant::now(),
            server: cpu_time(&pids)?,
            client: proc::cpu_time(std::process::id())?,
            machine: proc::machine_cpu_time()?,
            pids,
        })
    }

    /// The CPU time used since the start.
    pub(crate) fn usage(&self) -> Result<CpuUsage> {
        let seconds = self.at.elapsed().as_secs_f64();
        let server = cpu_time(&self.pids)?.saturating_sub(self.server);
        let client = proc::cpu_time(std::process::id())?.saturating_sub(self.client);
        let machine = proc::machine_cpu_time()?.saturating_sub(self.machine);
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let others = machine.saturating_sub(server).saturating_sub(client).as_secs_f64();
        Ok(CpuUsage {
            seconds,
            server_s: server.as_secs_f64(),
            client_s: client.as_secs_f64(),
            others: others / seconds.max(1e-9) / cores as f64,
        })
    }
}

fn cpu_time(pids: &[u32]) -> Result<Duration> {
    pids.iter().map(|&pid| proc::cpu_time(pid)).sum()
}

impl CpuUsage {
    /// The figures that every scenario shows.
    pub(crate) fn measurements(&self) -> [Measurement; 3] {
        [
            Measurement::new("server CPU s", self.server_s, PerformanceGoal::Less),
            Measurement::new("generator CPU s", self.client_s, PerformanceGoal::Less),
            Measurement::new(OTHER_CPU, self.others * 100.0, PerformanceGoal::Less),
        ]
    }

    /// `count` per CPU second of the server. The kernel measures CPU time in steps of 10 ms.
    pub(super) fn per_server_cpu_second(&self, count: u64) -> f64 {
        count as f64 / self.server_s.max(0.01)
    }
}

/// A load of puts from a separate thread, so that the work of this thread does not affect their latency.
pub(crate) struct BackgroundPuts {
    stopped: Arc<AtomicBool>,
    report: oneshot::Receiver<Result<LoadReport>>,
}

impl BackgroundPuts {
    /// Starts an open loop on `keys` keys that runs until `stop`.
    pub(crate) fn start(target: &TargetServer, per_second: u64, keys: u64) -> Self {
        let stopped = Arc::new(AtomicBool::new(false));
        let workload = WorkloadSpec {
            kind: LoadKind::StampedPut,
            keys,
            key_bytes: 8,
            value_bytes: 256,
            compressible: false,
            clients: 256,
            seed: 1,
            endpoints: vec![target.authority.clone()],
        };
        let plan = LoadPlan {
            workload,
            connections: 4,
            rate: Some(per_second as f64),
            until: EndCondition::Stopped(Arc::clone(&stopped)),
            show_progress: false,
            server_pids: Vec::new(),
        };
        let (done, report) = oneshot::channel();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let result = runtime.context("no runtime").and_then(|runtime| runtime.block_on(load::run(&plan)));
            // If the scenario has failed, the result is not needed.
            let _ = done.send(result);
        });
        Self { stopped, report }
    }

    /// Stops the load, and waits for the last responses. Failed puts are counted in the report.
    pub(crate) async fn stop_with_failures(mut self) -> Result<LoadReport> {
        self.stopped.store(true, Ordering::Relaxed);
        (&mut self.report).await.context("the concurrent load ended without a report")?
    }

    /// The same, but a failed put is an error.
    pub(super) async fn stop(self) -> Result<LoadReport> {
        let report = self.stop_with_failures().await?;
        ensure!(report.failures == 0, "concurrent puts failed: {:?}", report.failure_texts);
        Ok(report)
    }
}

impl Drop for BackgroundPuts {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
    }
}
