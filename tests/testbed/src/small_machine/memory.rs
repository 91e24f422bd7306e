//! A memory limit without swap, and what the kernel counts under it.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, thread};

use anyhow::Context as _;

use super::cgroup::Cgroup;

/// How often anonymous memory is read: the kernel records no peak for it.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct MemoryCgroup {
    pub(super) cgroup: Cgroup,
    /// The thread that updates it ends when it is dropped.
    peak_anonymous_bytes: Arc<AtomicU64>,
}

impl MemoryCgroup {
    pub(super) fn create(name: &str, bytes: u64) -> anyhow::Result<Self> {
        let cgroup = Cgroup::create("memory", name)?;
        let (limit, swap, anonymous) = if cgroup.is_v1 {
            ("memory.limit_in_bytes", "memory.swappiness", "rss")
        } else {
            ("memory.max", "memory.swap.max", "anon")
        };
        cgroup.write(limit, &bytes.to_string())?;
        // A kernel without swap does not have this file.
        if cgroup.file(swap).exists() {
            cgroup.write(swap, "0")?;
        }
        let peak_anonymous_bytes = Arc::new(AtomicU64::new(0));
        let (weak_peak, stat) = (Arc::downgrade(&peak_anonymous_bytes), cgroup.file("memory.stat"));
        thread::spawn(move || {
            while let (Some(peak), Ok(now)) = (weak_peak.upgrade(), read_counter(&stat, anonymous)) {
                peak.fetch_max(now, Ordering::Relaxed);
                // Reason to sleep: it sets the rate of the samples.
                thread::sleep(SAMPLE_INTERVAL);
            }
        });
        Ok(Self { cgroup, peak_anonymous_bytes })
    }

    pub(super) fn set_limit(&self, bytes: u64) -> anyhow::Result<()> {
        self.cgroup
            .write(if self.cgroup.is_v1 { "memory.limit_in_bytes" } else { "memory.max" }, &bytes.to_string())
    }

    pub(super) fn oom_kills(&self) -> anyhow::Result<u64> {
        let name = if self.cgroup.is_v1 { "memory.oom_control" } else { "memory.events" };
        read_counter(&self.cgroup.file(name), "oom_kill")
    }

    pub(super) fn peak_anonymous_bytes(&self) -> u64 {
        self.peak_anonymous_bytes.load(Ordering::Relaxed)
    }
}

/// Reads the line `name value` of a file.
fn read_counter(file: &Path, name: &str) -> anyhow::Result<u64> {
    let text = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
    value.with_context(|| format!("{} has no {name}", file.display()))
}
