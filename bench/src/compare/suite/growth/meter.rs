//! Measures what one operation costs the server, or how long it delays other clients.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use tokio::time::{sleep, timeout};

use super::probe::LatencyProbe;
use crate::compare::table::kib_to_mib;
use crate::proc;
use crate::stream::{Measurement, PerformanceGoal};

pub(super) const CPU: &str = "server CPU ms";
pub(super) const READ: &str = "read KiB";
pub(super) const RSS_RISE: &str = "RSS rise MiB";
pub(super) const PEAK: &str = "peak RSS MiB";
pub(super) const PUT_DELAY: &str = "slowest put ms";
pub(super) const WATCH_DELAY: &str = "slowest event ms";

const OPERATION_TIMEOUT: Duration = Duration::from_mins(2);
/// Longer than the 100 ms after which etcd commits a write to its database.
const IDLE_INTERVAL: Duration = Duration::from_millis(120);
/// A server that uses less CPU time than this in `IDLE_INTERVAL` is idle.
const IDLE_CPU: Duration = Duration::from_millis(6);
/// After this time, a server's background work is not waited for any longer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The kernel adds a thread's run time to its clock when it stops running, shortly after its response.
const CLOCK_LAG: Duration = Duration::from_millis(2);

/// The meter of one server.
pub(super) struct OperationCostMeter<'a> {
    pub(super) pid: u32,
    pub(super) authority: String,
    /// Whether delays are measured instead of costs.
    pub(super) probed: bool,
    /// The figures of each operation so far.
    pub(super) costs: &'a mut Vec<(&'static str, Vec<Measurement>)>,
}

impl OperationCostMeter<'_> {
    /// Measures an operation that is complete with its response.
    pub(super) async fn measure_read(
        &mut self,
        title: &'static str,
        work: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        self.measure(title, false, work).await.context(title)
    }

    /// Measures an operation together with the background work that follows it.
    pub(super) async fn measure_write(
        &mut self,
        title: &'static str,
        work: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        self.measure(title, true, work).await.context(title)
    }

    async fn measure(
        &mut self,
        title: &'static str,
        writes: bool,
        work: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let work = async { timeout(OPERATION_TIMEOUT, work).await.context("it did not end in time")? };
        let figures = if self.probed {
            let probe = LatencyProbe::start(&self.authority).await;
            work.await?;
            if writes {
                sleep(IDLE_INTERVAL).await;
            }
            let delays = probe.stop().await?;
            vec![(PUT_DELAY, delays.put.as_secs_f64() * 1e3), (WATCH_DELAY, delays.event.as_secs_f64() * 1e3)]
        } else {
            proc::reset_peak_memory(self.pid)?;
            let (memory, read, clock) =
                (proc::memory_usage(self.pid)?, proc::bytes_read(self.pid)?, proc::cpu_time(self.pid)?);
            work.await?;
            if writes {
                self.wait_until_idle().await?;
            } else {
                sleep(CLOCK_LAG).await;
            }
            let cpu = proc::cpu_time(self.pid)?.saturating_sub(clock);
            let peak_kib = proc::memory_usage(self.pid)?.peak_kib;
            vec![
                (CPU, cpu.as_secs_f64() * 1e3),
                (READ, (proc::bytes_read(self.pid)? - read) as f64 / 1024.0),
                (RSS_RISE, kib_to_mib(peak_kib.saturating_sub(memory.rss_kib))),
                (PEAK, kib_to_mib(peak_kib)),
            ]
        };
        let figures =
            figures.into_iter().map(|(name, value)| Measurement::new(name, value, PerformanceGoal::Less));
        self.costs.push((title, figures.collect()));
        Ok(())
    }

    /// Waits until the server is idle.
    pub(super) async fn wait_until_idle(&self) -> Result<()> {
        let begin = Instant::now();
        loop {
            let before = proc::cpu_time(self.pid)?;
            sleep(IDLE_INTERVAL).await;
            if proc::cpu_time(self.pid)?.saturating_sub(before) < IDLE_CPU || begin.elapsed() > IDLE_TIMEOUT {
                return Ok(());
            }
        }
    }
}
