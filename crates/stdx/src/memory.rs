//! The memory limit of this process, as set by a container or by systemd, and how much of it is in use.

use std::fs;
use std::path::{Path, PathBuf};

/// The default sizes of caches and queues are made for this much memory.
const DEFAULT_BUDGETS_BYTES: u64 = 1 << 30;

type ReadFile<'a> = &'a dyn Fn(&Path) -> Option<String>;

/// The memory that a process may use. By default, there is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryLimit(Option<u64>);

impl MemoryLimit {
    /// A limit of `bytes`.
    pub const fn new(bytes: u64) -> Self {
        Self(Some(bytes))
    }

    /// The lowest limit of this process's cgroup and its parents, or the memory of a small machine.
    pub fn detect() -> Self {
        detect_limit(&read_file)
    }

    /// The limit in bytes, if there is one.
    pub fn bytes(self) -> Option<u64> {
        self.0
    }

    /// The size of a cache or queue whose default is `bytes`. Below 1 GiB, it shrinks in proportion to the limit.
    pub fn scale(self, bytes: usize) -> usize {
        let limit = self.0.unwrap_or(u64::MAX).min(DEFAULT_BUDGETS_BYTES);
        (bytes as u128 * u128::from(limit) / u128::from(DEFAULT_BUDGETS_BYTES)) as usize
    }

    /// What the limit has beyond the memory that the default sizes are made for, in bytes.
    pub fn surplus_bytes(self) -> u64 {
        self.0.unwrap_or(0).saturating_sub(DEFAULT_BUDGETS_BYTES)
    }
}

/// Measures the memory that the kernel cannot reclaim, which leaves out cached files.
#[derive(Debug)]
pub struct MemoryGauge {
    limit: MemoryLimit,
    cgroup: Option<LimitedCgroup>,
}

impl MemoryGauge {
    /// A gauge for this process, which has `limit`.
    pub fn new(limit: MemoryLimit) -> Self {
        Self { limit, cgroup: limit.0.and_then(|_| find_limited_cgroup(&read_file)) }
    }

    /// The part of its limit that this process uses, or that all processes of its cgroup use of theirs if that is more.
    /// `None` without a limit, or if neither can be read.
    pub fn used_fraction(&self) -> Option<f64> {
        self.measure(&read_file)
    }

    fn measure(&self, read: ReadFile<'_>) -> Option<f64> {
        let limit = self.limit.0?;
        let own = read("/proc/self/status".as_ref()).and_then(|status| field(&status, "RssAnon:"));
        let shared = self.cgroup.as_ref().and_then(|cgroup| {
            let stats = read(&cgroup.dir.join("memory.stat"))?;
            let used: u64 = cgroup.usage_fields.iter().filter_map(|name| field(&stats, name)).sum();
            Some(used as f64 / cgroup.limit as f64)
        });
        own.map(|kib| (kib << 10) as f64 / limit as f64).into_iter().chain(shared).reduce(f64::max)
    }
}

/// The cgroup that sets the limit of this process.
#[derive(Debug)]
struct LimitedCgroup {
    limit: u64,
    dir: PathBuf,
    /// The lines of its `memory.stat` that count its anonymous memory and its files in memory file systems.
    usage_fields: [&'static str; 2],
}

fn read_file(path: &Path) -> Option<String> {
    fs::read_to_string(path).ok()
}

/// The number that follows `name` at the start of a line.
fn field(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_whitespace);
    lines.find_map(|mut words| words.next().filter(|first| *first == name).and(words.next()))?.parse().ok()
}

fn machine_bytes(read: ReadFile<'_>) -> Option<u64> {
    Some(field(&read("/proc/meminfo".as_ref())?, "MemTotal:")? << 10)
}

fn detect_limit(read: ReadFile<'_>) -> MemoryLimit {
    // A larger machine is shared with programs that nothing is known about.
    let small_machine = || machine_bytes(read).filter(|bytes| *bytes < DEFAULT_BUDGETS_BYTES);
    MemoryLimit(find_limited_cgroup(read).map(|cgroup| cgroup.limit).or_else(small_machine))
}

fn find_limited_cgroup(read: ReadFile<'_>) -> Option<LimitedCgroup> {
    let (groups, mounts) = (read("/proc/self/cgroup".as_ref())?, read("/proc/self/mountinfo".as_ref())?);
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let mut found = Vec::new();
    for mount in mounts.lines() {
        let fields: Vec<&str> = mount.split(' ').collect();
        let [_, _, _, root, point, .., kind, _, options] = fields[..] else { continue };
        let own_group = groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let is_v1 = kind == "cgroup" && has_memory(options) && has_memory(controllers);
            (is_v1 || kind == "cgroup2" && controllers.is_empty()).then_some(path)
        });
        let Some(group) = own_group.and_then(|group| Path::new(group).strip_prefix(root).ok()) else {
            continue;
        };
        for dir in group.ancestors().map(|group| Path::new(point).join(group)) {
            let file = |name: &str| read(&dir.join(name)).unwrap_or_default();
            let (limit, usage_fields) = if kind == "cgroup" {
                // This includes the parents that a container cannot see.
                (field(&file("memory.stat"), "hierarchical_memory_limit"), ["total_rss", "total_shmem"])
            } else {
                let limits = ["memory.max", "memory.high"].map(|name| file(name).trim().parse::<u64>().ok());
                (limits.into_iter().flatten().min(), ["anon", "shmem"])
            };
            found.extend(limit.map(|limit| LimitedCgroup { limit, dir, usage_fields }));
        }
    }
    // A limit above the machine's memory limits nothing. cgroup v1 shows a number near 2^63 if there is none.
    let bytes_max = machine_bytes(read).unwrap_or(1 << 60);
    // Of groups with the same limit, the parent counts more processes.
    found.into_iter().rev().filter(|cgroup| cgroup.limit < bytes_max).min_by_key(|cgroup| cgroup.limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    const V1: &str = "40 36 0:36 /docker/c /cg/memory rw shared:9 - cgroup cgroup rw,memory\n\
                      46 36 0:42 / /cg/unified rw - cgroup2 cgroup2 rw";
    const V2: &str =
        "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n30 22 0:26 / /cg rw - cgroup2 cgroup2 rw,nsdelegate";

    fn with_files<T>(
        groups: &str,
        mounts: &str,
        files: &[(&str, &str)],
        run: impl Fn(ReadFile<'_>) -> T,
    ) -> T {
        let own = [("/proc/self/cgroup", groups), ("/proc/self/mountinfo", mounts)];
        run(&|path| {
            let file = own.iter().chain(files).find(|(name, _)| path == Path::new(name));
            file.map(|(_, text)| (*text).to_owned())
        })
    }

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        with_files(groups, mounts, files, detect_limit).bytes()
    }

    #[test]
    fn v1_limit_is_read_at_the_mount_of_a_container() {
        let groups = "5:cpu,cpuacct:/other\n4:memory:/docker/c\n0::/";
        let with_stats = |stats| limit(groups, V1, &[("/cg/memory/memory.stat", stats)]);
        assert_eq!(with_stats("rss 5\nhierarchical_memory_limit 700\n"), Some(700));
        assert_eq!(with_stats("hierarchical_memory_limit 9223372036854771712\n"), None);
    }

    #[test]
    fn v2_limit_is_the_lowest_of_all_parents() {
        let files = [
            ("/cg/pod/c/memory.max", "max\n"),
            ("/cg/pod/memory.max", "500\n"),
            ("/cg/memory.max", "900\n"),
            ("/cg/unit/memory.high", "300\n"),
        ];
        let limits = ["0::/pod/c", "0::/unit", "0::/"].map(|group| limit(group, V2, &files));
        assert_eq!(limits, [Some(500), Some(300), Some(900)]);
        assert_eq!((limit("0::/pod/c", V2, &files[..1]), limit("", "", &files)), (None, None));
    }

    #[test]
    fn limit_above_the_machine_is_ignored_and_a_small_machine_is_a_limit() {
        let on = |machine| limit("0::/", V2, &[("/cg/memory.max", "8589934592"), ("/proc/meminfo", machine)]);
        let machines = ["MemTotal:  16777216 kB", "MemTotal:  4194304 kB", "MemTotal:  524288 kB"];
        assert_eq!(machines.map(on), [Some(8 << 30), None, Some(512 << 20)]);
    }

    #[test]
    fn usage_is_that_of_the_process_or_of_the_group_with_the_limit() {
        let percent = |own_limit, groups, mounts, files: &[(&str, &str)]| {
            let files = [files, &[("/proc/self/status", "Name:\tx\nRssAnon:\t     1 kB\n")]].concat();
            with_files(groups, mounts, &files, |read| {
                let gauge =
                    MemoryGauge { limit: MemoryLimit::new(own_limit), cgroup: find_limited_cgroup(read) };
                gauge.measure(read).map(|fraction| (fraction * 100.0).round() as u32)
            })
        };
        let v2 = [
            ("/cg/pod/memory.max", "10000"),
            ("/cg/pod/memory.stat", "anon_thp 7\nanon 5000\nfile 4000\nshmem 1000\n"),
            ("/cg/pod/c/memory.stat", "anon 1024\n"),
        ];
        let v1 = [
            ("/cg/memory/memory.stat", "rss 1\nhierarchical_memory_limit 10000\ntotal_rss 7000\n"),
            ("/cg/memory/own/memory.stat", "hierarchical_memory_limit 10000\ntotal_rss 1024\n"),
        ];
        assert_eq!(percent(10_000, "0::/pod/c", V2, &v2), Some(60));
        assert_eq!(percent(1024, "0::/pod/c", V2, &v2), Some(100));
        assert_eq!(percent(10_000, "4:memory:/docker/c/own", V1, &v1), Some(70));
        assert_eq!(percent(2048, "", "", &[]), Some(50));
    }

    #[test]
    fn budgets_shrink_only_below_one_gibibyte() {
        let limits = [MemoryLimit::new(128 << 20), MemoryLimit::new(8 << 30), MemoryLimit::default()];
        assert_eq!(limits.map(|limit| limit.scale(64 << 20) >> 20), [8, 64, 64]);
        assert_eq!(limits.map(MemoryLimit::surplus_bytes), [0, 7 << 30, 0]);
    }
}
