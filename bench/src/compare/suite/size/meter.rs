//! Measures one phase of the size run: its time, the CPU time and memory of processes, and the delay of a small put.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::time::sleep;

use super::disk;
use crate::compare::table::kib_to_mib;
use crate::proc::{self, MemoryUsage};
use crate::stream::{BackgroundPuts, CpuMeter, Measurement, OTHER_CPU, PerformanceGoal, TargetServer};

pub(super) const SECONDS: &str = "seconds";
pub(super) const KEYS_PER_SECOND: &str = "keys/s";
pub(super) const CPU: &str = "server CPU s";
pub(super) const GENERATOR_CPU: &str = "generator CPU s";
pub(super) const PEAK: &str = "peak RSS MiB";
pub(super) const PEAK_ANON: &str = "peak anon MiB";
pub(super) const PUT_P99: &str = "put p99 ms";
pub(super) const PUT_MAX: &str = "slowest put ms";
pub(super) const PUT_FAILURES: &str = "failed puts";
pub(super) const DISK: &str = "disk MiB";
/// The columns of the table.
pub(super) const COLUMNS: [&str; 11] = [
    SECONDS,
    KEYS_PER_SECOND,
    CPU,
    PEAK,
    PEAK_ANON,
    PUT_P99,
    PUT_MAX,
    PUT_FAILURES,
    DISK,
    GENERATOR_CPU,
    OTHER_CPU,
];

pub(super) const PHASE_TIMEOUT: Duration = Duration::from_hours(1);
const PUTS_PER_SECOND: u64 = 100;
/// How often anonymous memory, for which the kernel records no peak, and free disk space are read.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The result of a phase.
#[derive(Default)]
pub(super) struct PhaseReport {
    pub(super) figures: Vec<Measurement>,
    pub(super) notes: Vec<String>,
}

impl PhaseReport {
    pub(super) fn add(&mut self, name: &str, value: f64) {
        self.figures.push(Measurement::new(name, value, PerformanceGoal::Less));
    }
}

/// Measures `pids` during `work`, which returns the number of keys that it has read or written, if it counts any.
/// Another client sends small puts to `probed` meanwhile. `dir` is on the disk of the data.
pub(super) async fn measure(
    pids: Vec<u32>,
    probed: Option<TargetServer>,
    dir: &Path,
    work: impl Future<Output = Result<Option<u64>>>,
) -> Result<PhaseReport> {
    pids.iter().copied().try_for_each(proc::reset_peak_memory)?;
    let puts = probed.map(|target| BackgroundPuts::start(&target, PUTS_PER_SECOND, 1));
    let (begin, cpu) = (Instant::now(), CpuMeter::start_for_pids(pids.clone())?);
    let mut work = Box::pin(work);
    let mut peak = MemoryUsage::default();
    let keys = loop {
        let done = tokio::select! {
            done = &mut work => Some(done?),
            () = sleep(SAMPLE_INTERVAL) => None,
        };
        for &pid in &pids {
            let memory = proc::memory_usage(pid)?;
            peak.peak_kib = peak.peak_kib.max(memory.peak_kib);
            peak.anon_kib = peak.anon_kib.max(memory.anon_kib);
        }
        if let Some(keys) = done {
            break keys;
        }
        ensure!(disk::usable_bytes(dir)? > 0, "the disk is almost full");
        ensure!(begin.elapsed() < PHASE_TIMEOUT, "it did not end in {} s", PHASE_TIMEOUT.as_secs());
    };
    let used = cpu.usage()?;
    let mut report = PhaseReport::default();
    report.add(SECONDS, used.seconds);
    let rate = |keys| Measurement::new(KEYS_PER_SECOND, keys as f64 / used.seconds, PerformanceGoal::More);
    report.figures.extend(keys.map(rate));
    report.figures.extend(used.measurements());
    // A process that has ended before the first sample reports no memory.
    if peak.peak_kib > 0 {
        report.add(PEAK, kib_to_mib(peak.peak_kib));
        report.add(PEAK_ANON, kib_to_mib(peak.anon_kib));
    }
    if let Some(puts) = puts {
        let puts = puts.stop_with_failures().await?;
        if puts.calls > 0 {
            report.add(PUT_P99, puts.latency_us.p99 / 1000.0);
            report.add(PUT_MAX, puts.latency_us.max / 1000.0);
        }
        report.add(PUT_FAILURES, puts.failures as f64);
        report
            .notes
            .extend(puts.failure_texts.iter().map(|(text, count)| format!("{count} puts failed: `{text}`")));
    }
    Ok(report)
}
