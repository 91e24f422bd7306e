//! CPU time, memory and I/O of processes, from /proc.

use std::collections::HashMap;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result};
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

/// The CPU time of all threads of `pid`, including ended ones, with a resolution of ten milliseconds.
pub(crate) fn cpu_time(pid: u32) -> Result<Duration> {
    let text =
        fs::read_to_string(format!("/proc/{pid}/stat")).context("cannot read the server's /proc/stat")?;
    parse_stat_cpu_time(&text).context("cannot parse the server's /proc/stat")
}

/// A reading of a process's CPU time with a resolution of nanoseconds, for operations that take less than a tick.
pub(crate) struct CpuTimeReading {
    /// The run time of each living thread, by its id.
    threads: HashMap<u32, Duration>,
    /// See [`cpu_time`].
    tick_time: Duration,
}

impl CpuTimeReading {
    /// Reads the clock of `pid`.
    pub(crate) fn read(pid: u32) -> Result<Self> {
        let tasks = fs::read_dir(format!("/proc/{pid}/task")).context("cannot list the server's threads")?;
        // A thread can end between the listing and the read.
        let threads: HashMap<u32, Duration> = tasks
            .filter_map(|task| {
                let task = task.ok()?;
                let text = fs::read_to_string(task.path().join("schedstat")).ok()?;
                let ns = text.split(' ').next()?.parse().ok()?;
                Some((task.file_name().to_str()?.parse().ok()?, Duration::from_nanos(ns)))
            })
            .collect();
        anyhow::ensure!(!threads.is_empty(), "this kernel has no /proc/PID/task/TID/schedstat");
        Ok(Self { threads, tick_time: cpu_time(pid)? })
    }

    /// The CPU time since `earlier`. Threads that have ended meanwhile are only part of the ticks, which therefore
    /// give a lower bound: user and system time can each be one tick too high.
    pub(crate) fn cpu_time_since(&self, earlier: &Self) -> Duration {
        let before = |id| earlier.threads.get(id).copied().unwrap_or_default();
        let living: Duration = self.threads.iter().map(|(id, time)| time.saturating_sub(before(id))).sum();
        living.max(self.tick_time.saturating_sub(earlier.tick_time).saturating_sub(ticks_to_duration(2)))
    }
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

/// What `pid` has read and written since its start.
pub(crate) fn io_bytes(pid: u32) -> Result<IoBytes> {
    let text = fs::read_to_string(format!("/proc/{pid}/io")).context("cannot read the server's /proc/io")?;
    let count = |name: &str| {
        let count = text.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
        count.context("cannot parse the server's /proc/io")
    };
    Ok(IoBytes { read: count("rchar: ")?, written: count("wchar: ")? })
}

/// The bytes that `pid` has read with `read` and `pread`, including those from the page cache.
pub(crate) fn bytes_read(pid: u32) -> Result<u64> {
    Ok(io_bytes(pid)?.read)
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

fn parse_stat_cpu_time(text: &str) -> Option<Duration> {
    // The second field is the program's name in parentheses, which can itself contain spaces and parentheses.
    let (_, rest) = text.rsplit_once(')')?;
    let mut fields = rest.split_ascii_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(ticks_to_duration(user + system))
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
    fn stat_parses_process_name_with_parentheses() {
        let text = "4242 (a) b (c)) S 1 4242 4242 0 -1 4194560 1 2 3 4 150 50 9 9 20 0 8 0 100 1 2";
        assert_eq!(parse_stat_cpu_time(text), Some(Duration::from_secs(2)));
        assert_eq!(parse_stat_cpu_time("4242 (x) S 1"), None);
        assert_eq!(parse_stat_cpu_time(""), None);
    }

    #[test]
    fn memory_is_parsed_from_proc_status() {
        let text = "Name:\tetcd\nVmHWM:\t  3000 kB\nVmRSS:\t  2000 kB\nRssAnon:\t 500 kB\nRssFile:\t 1400 kB\n\
                    RssShmem:\t 100 kB\nThreads:\t9\n";
        let expect = MemoryUsage { rss_kib: 2000, peak_kib: 3000, anon_kib: 500, file_kib: 1500 };
        assert_eq!(parse_memory_usage(text), expect);
        assert_eq!(parse_memory_usage("Name:\tzombie\n"), MemoryUsage::default());
    }

    #[test]
    fn cpu_clock_counts_new_and_ended_threads() {
        let ms = Duration::from_millis;
        let clock = |threads: &[(u32, u64)], ticked| CpuTimeReading {
            threads: threads.iter().map(|&(id, time)| (id, ms(time))).collect(),
            tick_time: ms(ticked),
        };
        let before = clock(&[(1, 100), (2, 500)], 600);
        assert_eq!(clock(&[(1, 101), (3, 2)], 610).cpu_time_since(&before), ms(3));
        assert_eq!(clock(&[(1, 101)], 900).cpu_time_since(&before), ms(280));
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
