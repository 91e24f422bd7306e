//! Runs a server with a memory limit and on a throttled volume, with cgroup v1 or v2. Both need root.
//!
//! INVARIANT: a process is in its cgroups before its program starts, because Kvorum reads its memory limit only then.

mod cgroup;
mod memory;
mod throttle;
mod volume;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use self::memory::MemoryCgroup;
pub use self::throttle::ThreadThrottle;
use self::volume::ThrottledVolume;

/// Joins the cgroups whose files are named before `--`, and runs the rest with the same process id.
const JOIN_AND_EXEC: &str =
    r#"while [ "$1" != -- ]; do echo $$ > "$1" || exit; shift; done; shift; exec "$@""#;

/// The number of machines and throttles that this process has created, for unique names.
static CREATED: AtomicU64 = AtomicU64::new(0);

fn unique_name() -> String {
    format!("kvorum-{}-{}", std::process::id(), CREATED.fetch_add(1, Ordering::Relaxed))
}

/// The limits of a machine. The default has none.
#[derive(Clone, Copy, Debug, Default)]
pub struct MachineLimits {
    /// Its memory, including the page cache. It has no swap.
    pub memory_bytes: Option<u64>,
    /// The rate of writes to its volume. Without one, it has no volume of its own.
    pub disk_bytes_per_second: Option<u64>,
}

/// What the device of a volume has counted.
#[derive(Clone, Copy, Debug)]
pub struct DiskTraffic {
    /// The completed reads.
    pub read_operations: u64,
    /// The written bytes, including those of the file system itself.
    pub written_bytes: u64,
}

/// The cgroups and the volume of one server. Dropping it removes them, so the server must have exited by then. The default has
/// no limits, and needs no root.
#[derive(Debug, Default)]
pub struct SmallMachine {
    volume: Option<ThrottledVolume>,
    memory: Option<MemoryCgroup>,
}

impl SmallMachine {
    /// Creates a machine for a server whose files are in `dir`. Only the data is on the volume, so the log outlives it.
    pub fn create(dir: &Path, limits: MachineLimits) -> anyhow::Result<Self> {
        let name = unique_name();
        let memory = limits.memory_bytes.map(|bytes| MemoryCgroup::create(&name, bytes)).transpose()?;
        let mount = |rate| ThrottledVolume::mount(&name, &dir.join("volume"), rate);
        Ok(Self { volume: limits.disk_bytes_per_second.map(mount).transpose()?, memory })
    }

    /// A command that runs `program` on this machine.
    pub fn command(&self, program: &Path) -> Command {
        let cgroups = self.memory.iter().map(|memory| &memory.cgroup);
        let cgroups = cgroups.chain(self.volume.iter().map(|volume| &volume.cgroup));
        let files: Vec<PathBuf> = cgroups.map(|cgroup| cgroup.file("cgroup.procs")).collect();
        if files.is_empty() {
            return Command::new(program);
        }
        let mut command = Command::new("/bin/sh");
        command.args(["-c", JOIN_AND_EXEC, "sh"]).args(files).arg("--").arg(program);
        command
    }

    /// Whether it has a volume that can be throttled.
    pub fn has_volume(&self) -> bool {
        self.volume.is_some()
    }

    /// The server's data directory, relative to the directory of its files.
    pub fn relative_data_dir(&self) -> &'static str {
        if self.has_volume() { "volume/data" } else { "data" }
    }

    /// Switches the throttle of its volume off, to load data quickly, or on again.
    pub fn set_throttled(&self, is_throttled: bool) -> anyhow::Result<()> {
        self.volume.as_ref().map_or(Ok(()), |volume| volume.set_throttled(is_throttled))
    }

    /// Gives the reads of its volume the same rate of bytes as the writes, and limits their number.
    pub fn throttle_reads(&self, operations_per_second: u64) -> anyhow::Result<()> {
        self.volume.iter().try_for_each(|volume| volume.throttle_reads(operations_per_second))
    }

    /// Syncs its volume, and reads the counters.
    pub fn disk_traffic(&self) -> anyhow::Result<DiskTraffic> {
        self.volume.as_ref().ok_or_else(|| anyhow::anyhow!("the machine has no volume"))?.traffic()
    }

    /// Changes its memory limit in place, if it has one.
    pub fn set_memory_bytes(&self, bytes: u64) -> anyhow::Result<()> {
        self.memory.iter().try_for_each(|memory| memory.set_limit(bytes))
    }

    /// The number of its processes that the kernel has killed for lack of memory; 0 without a memory limit.
    pub fn oom_kills(&self) -> anyhow::Result<u64> {
        self.memory.as_ref().map_or(Ok(0), MemoryCgroup::oom_kills)
    }

    /// The highest sample of its anonymous memory since it was created; 0 without a memory limit.
    pub fn peak_anonymous_bytes(&self) -> u64 {
        self.memory.as_ref().map_or(0, MemoryCgroup::peak_anonymous_bytes)
    }
}
