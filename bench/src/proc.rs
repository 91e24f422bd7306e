//! CPU time, memory and I/O of processes.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result};
use nix::time::ClockId;
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

/// Clock ticks per second in /proc. Linux uses 100 on all common machines.
const TICKS_PER_SECOND: u64 = 100;

/// The memory of a process.
#[expect(clippy::struct_field_names, reason = "the last word is the unit")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemoryUsage {
    /// Resident memory, including mapped files.
    pub(crate) rss_kib: u64,
    /// Peak resident memory.
    pub(crate) peak_kib: u64,
    /// Memory that belongs to no file: heap, stacks, runtime.
    pub(crate) anon_kib: u64,
    /// Memory-mapped files, such as etcd's database.
    pub(crate) file_kib: u64,
}

impl std::iter::Sum for MemoryUsage {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |sum, part| Self {
            rss_kib: sum.rss_kib + part.rss_kib,
            peak_kib: sum.peak_kib + part.peak_kib,
            anon_kib: sum.anon_kib + part.anon_kib,
            file_kib: sum.file_kib + part.file_kib,
        })
    }
}

/// The CPU time of all threads of `pid`, including ended ones, with a resolution of nanoseconds.
pub(crate) fn cpu_time(pid: u32) -> Result<Duration> {
    let clock = ClockId::pid_cpu_clock_id(Pid::from_raw(pid.try_into()?));
    Ok(clock.and_then(ClockId::now).context("cannot read the server's CPU clock")?.into())
}

/// The bytes that a process has passed to system calls such as `pread` and `write`, including those that the page cache served.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct IoBytes {
    pub(crate) read: u64,
    pub(crate) written: u64,
}

impl std::ops::Add for IoBytes {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { read: self.read + other.read, written: self.written + other.written }
    }
}

impl std::ops::Sub for IoBytes {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { read: self.read - other.read, written: self.written - other.written }
    }
}

/// What `pid` has read and written since its start.
pub(crate) fn io_bytes(pid: u32) -> Result<IoBytes> {
    let text = fs::read_to_string(format!("/proc/{pid}/io")).context("cannot read the server's /proc/io")?;
    let count = |name: &str| {
        let count = text.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
        count.context("cannot parse the server's /proc/io")
    };
    Ok(IoBytes { read: count("rchar: ")?, written: count("wchar: ")? })
}

/// Whether a thread of `pid` runs, or waits for a core.
pub(crate) fn has_runnable_thread(pid: u32) -> Result<bool> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).context("cannot list the server's threads")?;
    // A thread can end between the listing and the read.
    let mut stats = tasks.filter_map(|task| fs::read_to_string(task.ok()?.path().join("stat")).ok());
    Ok(stats.any(|text| text.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('R'))))
}

/// The current memory of `pid`.
pub(crate) fn memory_usage(pid: u32) -> Result<MemoryUsage> {
    let text =
        fs::read_to_string(format!("/proc/{pid}/status")).context("cannot read the server's status")?;
    Ok(parse_memory_usage(&text))
}

/// Resets the peak memory of `pid` to its current memory.
pub(crate) fn reset_peak_memory(pid: u32) -> Result<()> {
    fs::write(format!("/proc/{pid}/clear_refs"), "5").context("cannot reset the server's peak memory")
}

/// The total CPU time of the machine, without idle time and waiting for disks.
pub(crate) fn machine_cpu_time() -> Result<Duration> {
    let text = fs::read_to_string("/proc/stat").context("cannot read /proc/stat")?;
    parse_machine_cpu_time(&text).context("cannot parse /proc/stat")
}

fn ticks_to_duration(count: u64) -> Duration {
    Duration::from_millis(count * (1000 / TICKS_PER_SECOND))
}

fn parse_memory_usage(text: &str) -> MemoryUsage {
    let kib = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        line.and_then(|rest| rest.trim().strip_suffix(" kB")?.trim().parse().ok()).unwrap_or(0)
    };
    MemoryUsage {
        rss_kib: kib("VmRSS"),
        peak_kib: kib("VmHWM"),
        anon_kib: kib("RssAnon"),
        file_kib: kib("RssFile") + kib("RssShmem"),
    }
}

fn parse_machine_cpu_time(text: &str) -> Option<Duration> {
    // The fields are user, nice, system, idle, iowait, irq, softirq, steal. Guest time is part of user time.
    let line = text.lines().next()?.strip_prefix("cpu ")?;
    let fields: Vec<u64> = line.split_ascii_whitespace().map_while(|field| field.parse().ok()).collect();
    let [user, nice, system, _idle, _wait, irq, softirq, ..] = fields[..] else { return None };
    Some(ticks_to_duration(user + nice + system + irq + softirq))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_parsed_from_proc_status() {
        let text = "Name:\tetcd\nVmHWM:\t  3000 kB\nVmRSS:\t  2000 kB\nRssAnon:\t 500 kB\nRssFile:\t 1400 kB\n\
                    RssShmem:\t 100 kB\nThreads:\t9\n";
        let expect = MemoryUsage { rss_kib: 2000, peak_kib: 3000, anon_kib: 500, file_kib: 1500 };
        assert_eq!(parse_memory_usage(text), expect);
        assert_eq!(parse_memory_usage("Name:\tzombie\n"), MemoryUsage::default());
    }

    #[test]
    fn cpu_time_includes_ended_threads() {
        let work = Duration::from_millis(3);
        let thread_time = || Duration::from(ClockId::CLOCK_THREAD_CPUTIME_ID.now().expect("Linux has it"));
        let before = cpu_time(std::process::id()).expect("it is running");
        std::thread::spawn(move || while thread_time() < work {}).join().expect("it does not panic");
        assert!(cpu_time(std::process::id()).expect("it is running") >= before + work);
    }

    #[test]
    fn busy_time_excludes_idle_and_iowait() {
        let text = "cpu  100 0 50 9999 777 5 45 3 0 0\ncpu0 1 2 3\n";
        assert_eq!(parse_machine_cpu_time(text), Some(Duration::from_secs(2)));
        assert_eq!(parse_machine_cpu_time("intr 1 2"), None);
    }

    #[test]
    fn own_cpu_time_and_memory_are_readable() {
        let pid = std::process::id();
        assert!(cpu_time(pid).is_ok());
        assert!(memory_usage(pid).expect("it is running").rss_kib > 0);
        assert!(machine_cpu_time().is_ok());
    }
}
