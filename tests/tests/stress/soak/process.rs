//! Reads what the kernel counts for a process, and kills it above a memory limit, for which a cgroup would need root.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, thread};

use anyhow::Context as _;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// The unit of the times in `/proc`.
const TICK_MILLIS: u64 = 10;

pub(super) struct MonitoredProcess {
    pid: u32,
    /// The thread that sets it ends when it is dropped.
    has_exceeded_limit: Arc<AtomicBool>,
}

impl MonitoredProcess {
    pub(super) fn new(pid: u32, limit_kib: u64) -> anyhow::Result<Self> {
        // Unlike the id, this never refers to a later process.
        let handle = pidfd_open(Pid::from_raw(pid as i32).context("a process id")?, PidfdFlags::empty())?;
        let has_exceeded_limit = Arc::new(AtomicBool::new(false));
        let weak = Arc::downgrade(&has_exceeded_limit);
        thread::spawn(move || {
            while let (Some(flag), Ok(used)) = (weak.upgrade(), read_counter(pid, "status", "RssAnon:")) {
                if used > limit_kib {
                    flag.store(true, Ordering::SeqCst);
                    // It fails only if the process has ended.
                    let _ = pidfd_send_signal(&handle, Signal::KILL);
                }
                // Reason to sleep: it sets the rate of the samples.
                thread::sleep(SAMPLE_INTERVAL);
            }
        });
        Ok(Self { pid, has_exceeded_limit })
    }

    pub(super) fn has_exceeded_limit(&self) -> bool {
        self.has_exceeded_limit.load(Ordering::SeqCst)
    }

    pub(super) fn anonymous_kib(&self) -> anyhow::Result<u64> {
        read_counter(self.pid, "status", "RssAnon:")
    }

    /// The most resident memory since the start, without the program's code.
    pub(super) fn peak_kib(&self) -> anyhow::Result<u64> {
        let counter = |name| read_counter(self.pid, "status", name);
        Ok(counter("VmHWM:")?.saturating_sub(counter("RssFile:")? + counter("RssShmem:")?))
    }

    pub(super) fn read_bytes(&self) -> anyhow::Result<u64> {
        read_counter(self.pid, "io", "rchar:")
    }

    pub(super) fn open_files(&self) -> anyhow::Result<u64> {
        Ok(fs::read_dir(format!("/proc/{}/fd", self.pid))?.count() as u64)
    }

    /// User and system time.
    pub(super) fn cpu_millis(&self) -> anyhow::Result<u64> {
        let text = fs::read_to_string(format!("/proc/{}/stat", self.pid))?;
        let (_, fields) = text.rsplit_once(") ").context("the end of the program's name")?;
        let ticks: Result<u64, _> = fields.split(' ').skip(11).take(2).map(str::parse::<u64>).sum();
        Ok(ticks? * TICK_MILLIS)
    }
}

fn read_counter(pid: u32, file: &str, name: &str) -> anyhow::Result<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}"))?;
    let value = text.split_once(name).and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok());
    value.with_context(|| format!("/proc/{pid}/{file} has no {name}"))
}
