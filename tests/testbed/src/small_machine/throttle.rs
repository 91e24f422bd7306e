//! A limit on the CPU time of some threads of a process.

use std::fs;

use anyhow::{Context as _, ensure};

use super::cgroup::Cgroup;

/// The kernel's default period, in which a quota applies.
const PERIOD_MICROSECONDS: u64 = 100_000;

/// A cgroup for single threads. Their process must have exited before it is dropped.
#[derive(Debug)]
pub struct ThreadThrottle(Cgroup);

impl ThreadThrottle {
    /// Creates it without threads. It needs the controller `cpu` of cgroup v1.
    pub fn create() -> anyhow::Result<Self> {
        let cgroup = Cgroup::create("cpu", &super::unique_name())?;
        ensure!(cgroup.is_v1, "slowing single threads down needs the controller cpu of cgroup v1");
        Ok(Self(cgroup))
    }

    /// Gives the threads of `pid` whose names start with `name` this percentage of one core together.
    pub fn limit(&self, pid: u32, name: &str, percent: u64) -> anyhow::Result<()> {
        let mut is_found = false;
        for thread in fs::read_dir(format!("/proc/{pid}/task")).context("cannot list the threads")? {
            let thread = thread?;
            // A thread can end after the listing.
            if fs::read_to_string(thread.path().join("comm")).is_ok_and(|found| found.starts_with(name)) {
                self.0.write("tasks", &thread.file_name().to_string_lossy())?;
                is_found = true;
            }
        }
        ensure!(is_found, "the process has no thread {name} to slow down");
        self.0.write("cpu.cfs_quota_us", &(PERIOD_MICROSECONDS * percent / 100).to_string())
    }

    /// Lets them run at full speed again.
    pub fn release(&self) -> anyhow::Result<()> {
        self.0.write("cpu.cfs_quota_us", "-1")
    }
}
