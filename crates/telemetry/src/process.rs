//! Statistics of this process from the operating system: the `process_*` metrics, and two metrics of etcd's own.

use std::fs;

use crate::registry::Registry;

/// Statistics of this process at one moment. A value is zero if it is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProcessStats {
    /// The program and its arguments.
    pub command_line: Vec<String>,
    /// The maximum number of open file descriptors. Also 0 if there is no limit.
    pub descriptors_max: u64,
    /// Anonymous resident memory, in bytes.
    pub heap_bytes: u64,
    /// All resident memory, in bytes.
    pub resident_bytes: u64,
}

impl ProcessStats {
    /// Reads the current values.
    pub fn read() -> Self {
        let read = |file: &str| fs::read_to_string(format!("/proc/self/{file}")).unwrap_or_default();
        let status = read("status");
        let bytes = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            let kib = line.and_then(|line| line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
            kib.unwrap_or_default().saturating_mul(1024)
        };
        let command_line = read("cmdline");
        let limit = open_files_limit(&read("limits")).filter(|limit| limit.is_finite());
        Self {
            command_line: command_line.split_terminator('\0').map(str::to_owned).collect(),
            descriptors_max: limit.map_or(0, |limit| limit as u64),
            heap_bytes: bytes("RssAnon"),
            resident_bytes: bytes("VmRSS"),
        }
    }
}

/// Reads the metrics of the process for a scrape. Those that /proc does not provide keep their last value.
pub(crate) fn update_process_metrics(registry: &Registry) {
    let now = metrics_process::collector::collect();
    if let Some(seconds) = now.cpu_seconds_total {
        let help = "Total user and system CPU time spent in seconds.";
        registry.float("counter", "process_cpu_seconds_total", help, &[]).set(seconds);
    }
    for (name, help, value) in [
        ("os_fd_limit", "The file descriptor limit.", now.max_fds),
        ("os_fd_used", "The number of used file descriptors.", now.open_fds),
        ("process_max_fds", "Maximum number of open file descriptors.", now.max_fds),
        ("process_open_fds", "Number of open file descriptors.", now.open_fds),
        ("process_resident_memory_bytes", "Resident memory size in bytes.", now.resident_memory_bytes),
        (
            "process_start_time_seconds",
            "Start time of the process since unix epoch in seconds.",
            now.start_time_seconds,
        ),
        ("process_threads", "Number of OS threads in the process.", now.threads),
        ("process_virtual_memory_bytes", "Virtual memory size in bytes.", now.virtual_memory_bytes),
        (
            "process_virtual_memory_max_bytes",
            "Maximum amount of virtual memory available in bytes.",
            now.virtual_memory_max_bytes,
        ),
    ] {
        if let Some(value) = value {
            registry.gauge(name, help, &[]).set(value as f64);
        }
    }
}

/// The soft limit of "Max open files". `unlimited` becomes infinity.
fn open_files_limit(limits: &str) -> Option<f64> {
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    match line.split_whitespace().next()? {
        "unlimited" => Some(f64::INFINITY),
        number => number.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::{ProcessStats, open_files_limit};
    use crate::Registry;

    #[test]
    fn process_stats_report_own_process() {
        let stats = ProcessStats::read();
        assert!(stats.command_line.first().is_some_and(|program| program.contains("telemetry")), "{stats:?}");
        assert!(stats.descriptors_max > 0 && stats.heap_bytes > 0, "{stats:?}");
        assert!(stats.resident_bytes > stats.heap_bytes, "{stats:?}");
    }

    #[test]
    fn open_files_limit_is_soft_limit() {
        let limits = "Limit  Soft Limit  Hard Limit  Units\nMax open files            1024                 524288               files\n";
        assert_eq!(open_files_limit(limits), Some(1024.0));
        assert_eq!(open_files_limit("Max open files unlimited unlimited files"), Some(f64::INFINITY));
        assert_eq!(open_files_limit("nothing"), None);
    }

    #[test]
    fn registry_reports_process_memory_and_fds() {
        let text = Registry::new().render();
        for name in [
            "process_resident_memory_bytes",
            "process_open_fds",
            "process_threads",
            "os_fd_used",
            "os_fd_limit",
        ] {
            let value = text.lines().find_map(|line| line.strip_prefix(&format!("{name} ")));
            assert!(
                value.and_then(|value| value.parse().ok()).is_some_and(|value: f64| value > 0.0),
                "{name}: {value:?}"
            );
        }
        assert!(text.contains("# TYPE process_cpu_seconds_total counter\nprocess_cpu_seconds_total "));
    }
}
