//! The memory limit of this process, as set by a container or by systemd, and how much of it is in use.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock};

use crate::plan::{DEFAULT_LIMIT_BYTES, MemoryPlan};

type ReadFile<'a> = &'a dyn Fn(&Path) -> Option<String>;

/// What [`MemoryLimit::refresh`] has found last. Zero bytes mean no limit.
static PROCESS_BYTES: AtomicU64 = AtomicU64::new(0);
static CGROUPS: RwLock<Vec<LimitedCgroup>> = RwLock::new(Vec::new());

/// The memory that a process may use. By default, there is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryLimit(LimitSource);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LimitSource {
    #[default]
    Unlimited,
    Fixed(u64),
    Process,
}

impl MemoryLimit {
    /// A limit of `bytes`.
    pub const fn new(bytes: u64) -> Self {
        Self(LimitSource::Fixed(bytes))
    }

    /// The lowest limit of this process's cgroup and its parents, or the memory of a small machine.
    pub fn detect() -> Self {
        detect_limit(&read_file)
    }

    /// Like [`Self::detect`], but the result and all its copies take the value of each later call. Gauges do so too. If a file
    /// cannot be read, the value stays.
    pub fn refresh() -> Self {
        let has_failed = Cell::new(false);
        let read = |path: &Path| read_or_note_failure(path, &has_failed);
        let cgroups = find_limited_cgroups(&read);
        let bytes = lowest_limit(&cgroups, &read).unwrap_or(0);
        if !has_failed.get() || PROCESS_BYTES.load(Ordering::Relaxed) == 0 {
            *CGROUPS.write().unwrap_or_else(PoisonError::into_inner) = cgroups;
            PROCESS_BYTES.store(bytes, Ordering::Relaxed);
        }
        Self(LimitSource::Process)
    }

    /// The limit in bytes, if there is one.
    pub fn bytes(self) -> Option<u64> {
        match self.0 {
            LimitSource::Unlimited => None,
            LimitSource::Fixed(bytes) => Some(bytes),
            LimitSource::Process => Some(PROCESS_BYTES.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0),
        }
    }

    /// [`MemoryPlan::for_limit`] for its current value. This is for sizes that depend on nothing but the limit: a running member has
    /// one plan that also knows its flags and its keys.
    #[inline]
    pub fn plan(self) -> MemoryPlan {
        MemoryPlan::for_limit(self.bytes())
    }
}

/// Measures the memory that the kernel cannot reclaim, which leaves out cached files.
#[derive(Debug)]
pub struct MemoryGauge {
    limit: MemoryLimit,
}

impl MemoryGauge {
    /// A gauge for this process, which has `limit`.
    pub fn new(limit: MemoryLimit) -> Self {
        MemoryLimit::refresh();
        Self { limit }
    }

    /// The part of its limit that this process uses, or cannot get because others in a cgroup around it use that memory.
    /// `None` without a limit, or if neither can be read.
    pub fn used_fraction(&self) -> Option<f64> {
        self.measure(&CGROUPS.read().unwrap_or_else(PoisonError::into_inner), &read_file)
    }

    /// What [`Self::used_fraction`] leaves, in bytes.
    pub fn free_bytes(&self) -> Option<usize> {
        let cgroups = CGROUPS.read().unwrap_or_else(PoisonError::into_inner);
        Some(((1.0 - self.measure(&cgroups, &read_file)?) * self.effective_limit(&cgroups)?) as usize)
    }

    /// The part of its limit that this process cannot get because other processes in a cgroup around it use it, in bytes.
    pub fn neighbour_bytes(&self) -> usize {
        self.measure_neighbours(&CGROUPS.read().unwrap_or_else(PoisonError::into_inner), &read_file)
            .unwrap_or(0) as usize
    }

    fn measure_neighbours(&self, cgroups: &[LimitedCgroup], read: ReadFile<'_>) -> Option<u64> {
        let limit = self.effective_limit(cgroups)? as u64;
        let used = cgroups.iter().filter_map(|cgroup| {
            // Sockets and the kernel's own memory may be those of this process.
            Some(
                cgroup
                    .used_bytes(&cgroup.usage_fields[..2], read)?
                    .saturating_sub(cgroup.limit.saturating_sub(limit)),
            )
        });
        used.max()?.checked_sub(field(&read("/proc/self/status".as_ref())?, "RssAnon:")? << 10)
    }

    /// The program's code in memory, if no cgroup makes the kernel evict it at the limit.
    pub fn resident_code_bytes(&self) -> Option<usize> {
        let enforced =
            CGROUPS.read().unwrap_or_else(PoisonError::into_inner).iter().map(|cgroup| cgroup.limit).min();
        self.limit.bytes().filter(|bytes| *bytes < enforced.unwrap_or(u64::MAX))?;
        Some((field(&read_file("/proc/self/status".as_ref())?, "RssFile:")? << 10) as usize)
    }

    fn effective_limit(&self, cgroups: &[LimitedCgroup]) -> Option<f64> {
        Some(cgroups.iter().map(|cgroup| cgroup.limit).fold(self.limit.bytes()?, u64::min) as f64)
    }

    /// The memory that the machine has available beyond what the default sizes are made for. Zero if there may be a limit.
    pub fn spare_machine_bytes(&self) -> u64 {
        let available = self.limit.bytes().is_none().then(available_machine_bytes).flatten().unwrap_or(0);
        available.saturating_sub(DEFAULT_LIMIT_BYTES as u64)
    }

    /// The memory that the machine has available. The limit of a hidden parent cgroup may be lower.
    pub fn available_bytes_max() -> Option<u64> {
        Some(field(&read_file("/proc/meminfo".as_ref())?, "MemAvailable:")? << 10)
    }

    fn measure(&self, cgroups: &[LimitedCgroup], read: ReadFile<'_>) -> Option<f64> {
        let limit = self.effective_limit(cgroups)?;
        let own = read("/proc/self/status".as_ref()).and_then(|status| field(&status, "RssAnon:"));
        let shared = cgroups.iter().filter_map(|cgroup| {
            let used = cgroup.used_bytes(cgroup.usage_fields, read)?;
            Some(1.0 - (cgroup.limit as f64 - used as f64) / limit)
        });
        own.map(|kib| (kib << 10) as f64 / limit).into_iter().chain(shared).reduce(f64::max)
    }
}

/// The memory that the machine has available, if this process can see that neither its cgroup nor any parent has a limit.
///
/// In a container with cgroup v2, the parents are usually hidden, so the result is `None`. Each call reads several files.
pub fn available_machine_bytes() -> Option<u64> {
    let has_failed = Cell::new(false);
    available_without_limit(&|path| read_or_note_failure(path, &has_failed)).filter(|_| !has_failed.get())
}

fn available_without_limit(read: ReadFile<'_>) -> Option<u64> {
    let (limited, sees_all_parents) = scan_cgroups(read);
    let bytes = field(&read("/proc/meminfo".as_ref())?, "MemAvailable:")? << 10;
    (limited.is_empty() && sees_all_parents).then_some(bytes)
}

/// A cgroup around this process that has a limit.
#[derive(Debug)]
struct LimitedCgroup {
    limit: u64,
    dir: PathBuf,
    /// The lines of its `memory.stat` that count what the kernel cannot reclaim. The first two are the memory of processes.
    usage_fields: &'static [&'static str],
}

impl LimitedCgroup {
    fn used_bytes(&self, fields: &[&str], read: ReadFile<'_>) -> Option<u64> {
        let stats = read(&self.dir.join("memory.stat"))?;
        Some(fields.iter().filter_map(|name| field(&stats, name)).sum())
    }
}

fn read_file(path: &Path) -> Option<String> {
    read_kernel_file(path).ok()
}

/// The kernel reports no size for its files, so `fs::read` would begin with 32 bytes, and need many calls.
fn read_kernel_file(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::with_capacity(8 << 10);
    File::open(path)?.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy_owned(bytes))
}

/// Sets `has_failed` after an error that can pass, such as a lack of file descriptors.
fn read_or_note_failure(path: &Path, has_failed: &Cell<bool>) -> Option<String> {
    let note = |error: &io::Error| {
        let is_lasting = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied);
        has_failed.set(has_failed.get() || !is_lasting);
    };
    read_kernel_file(path).inspect_err(note).ok()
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
    lowest_limit(&find_limited_cgroups(read), read).map_or_default(MemoryLimit::new)
}

fn lowest_limit(cgroups: &[LimitedCgroup], read: ReadFile<'_>) -> Option<u64> {
    // A larger machine is shared with programs that nothing is known about.
    let small_machine = || machine_bytes(read).filter(|bytes| *bytes < DEFAULT_LIMIT_BYTES as u64);
    cgroups.iter().map(|cgroup| cgroup.limit).min().or_else(small_machine)
}

fn find_limited_cgroups(read: ReadFile<'_>) -> Vec<LimitedCgroup> {
    scan_cgroups(read).0
}

/// The cgroups around this process that have a limit, and whether it is certain that there are no others.
fn scan_cgroups(read: ReadFile<'_>) -> (Vec<LimitedCgroup>, bool) {
    let [groups, mounts] =
        ["/proc/self/cgroup", "/proc/self/mountinfo"].map(|path| read(path.as_ref()).unwrap_or_default());
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let uses_v1 = groups.lines().filter_map(|line| line.split(':').nth(1)).any(has_memory);
    let (mut found, mut sees_all_parents) = (Vec::new(), false);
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
                (field(&file("memory.stat"), "hierarchical_memory_limit"), &["total_rss", "total_shmem"][..])
            } else {
                let limits = ["memory.max", "memory.high"].map(|name| file(name).trim().parse::<u64>().ok());
                (limits.into_iter().flatten().min(), &["anon", "shmem", "sock", "slab_unreclaimable"][..])
            };
            // The top of a cgroup namespace looks like the root, but only the real root has no `cgroup.events`.
            let is_root =
                || read(&dir.join("cgroup.controllers")).is_some() && file("cgroup.events").is_empty();
            sees_all_parents |= if kind == "cgroup" { limit.is_some() } else { !uses_v1 && is_root() };
            found.extend(limit.map(|limit| LimitedCgroup { limit, dir, usage_fields }));
        }
    }
    // A limit above the machine's memory limits nothing. cgroup v1 shows a number near 2^63 if there is none.
    let bytes_max = machine_bytes(read).unwrap_or(1 << 60);
    found.retain(|cgroup| cgroup.limit < bytes_max);
    (found, sees_all_parents)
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
                let gauge = MemoryGauge { limit: MemoryLimit::new(own_limit) };
                gauge
                    .measure(&find_limited_cgroups(read), read)
                    .map(|fraction| (fraction * 100.0).round() as u32)
            })
        };
        let v2 = [
            ("/cg/pod/memory.max", "10000"),
            ("/cg/pod/memory.stat", "anon_thp 7\nanon 4000\nsock 1000\nfile 4000\nshmem 1000\n"),
            ("/cg/pod/c/memory.stat", "anon 1024\n"),
        ];
        let v1 = [
            ("/cg/memory/memory.stat", "rss 1\nhierarchical_memory_limit 10000\ntotal_rss 7000\n"),
            ("/cg/memory/own/memory.stat", "hierarchical_memory_limit 10000\ntotal_rss 1024\n"),
        ];
        assert_eq!(percent(10_000, "0::/pod/c", V2, &v2), Some(60));
        assert_eq!(percent(1024, "0::/pod/c", V2, &v2), Some(100));
        assert_eq!(percent(10_000, "4:memory:/docker/c/own", V1, &v1), Some(70));
        // Neighbours count only as far as they leave less than the process's own limit.
        for (own_limit, expected) in [("2048", 50), ("8000", 50), ("4096", 25)] {
            let files = [&v2[..], &[("/cg/pod/c/memory.max", own_limit)]].concat();
            assert_eq!(percent(10_000, "0::/pod/c", V2, &files), Some(expected));
        }
        assert_eq!(percent(2048, "", "", &[]), Some(50));
    }

    #[test]
    fn neighbours_count_without_sockets_and_only_within_the_own_limit() {
        let files = [
            ("/cg/pod/memory.max", "10000"),
            ("/cg/pod/memory.stat", "anon 7024\nsock 1000\n"),
            ("/proc/self/status", "RssAnon: 1 kB\n"),
        ];
        let neighbours = |own_limit| {
            let gauge = MemoryGauge { limit: MemoryLimit::new(own_limit) };
            with_files("0::/pod/c", V2, &files, |read| {
                gauge.measure_neighbours(&find_limited_cgroups(read), read)
            })
        };
        assert_eq!([10_000, 5000, 2000].map(neighbours), [Some(6000), Some(1000), None]);
    }

    #[test]
    fn machine_memory_is_available_only_if_no_parent_can_have_a_limit() {
        let available = |groups, mounts, files: &[(&str, &str)]| {
            let files = [files, &[("/proc/meminfo", "MemTotal: 8 kB\nMemAvailable: 4 kB\n")]].concat();
            with_files(groups, mounts, &files, available_without_limit)
        };
        let top = ("/cg/cgroup.controllers", "cpu memory\n");
        assert_eq!(available("0::/slice/unit", V2, &[top]), Some(4096));
        assert_eq!(available("0::/slice/unit", V2, &[top, ("/cg/slice/memory.high", "700")]), None);
        let namespace = [top, ("/cg/cgroup.events", "populated 1\n"), ("/cg/memory.max", "max\n")];
        assert_eq!(available("0::/", V2, &namespace), None);
        assert_eq!((available("0::/", V2, &[]), available("0::/", "", &[top])), (None, None));

        let v1 = |stats| {
            let files = [("/cg/memory/memory.stat", stats), ("/cg/unified/cgroup.controllers", "")];
            available("4:memory:/docker/c\n0::/", V1, &files)
        };
        assert_eq!(v1("hierarchical_memory_limit 9223372036854771712\n"), Some(4096));
        assert_eq!((v1("hierarchical_memory_limit 700\n"), v1("")), (None, None));
    }
}
