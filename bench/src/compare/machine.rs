//! The properties of the machine that affect results. Its name is never recorded.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fmt, fs};

use serde::{Deserialize, Serialize};

/// The machine of a measurement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct MachineInfo {
    /// CPU cores available to this program.
    pub(super) cores: usize,
    /// The name of the processor.
    pub(super) processor: String,
    /// Memory in MiB.
    pub(super) memory_mib: u64,
    /// The version of the kernel.
    pub(super) kernel: String,
    /// File system and type of the disk.
    pub(super) disk: String,
}

impl fmt::Display for MachineInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cores, processor, memory_mib, kernel, disk } = self;
        write!(f, "{cores} cores ({processor}), {memory_mib} MiB, Linux {kernel}; disk: {disk}")
    }
}

/// Reads the properties of this machine. `disk` is the directory on the real disk.
pub(super) fn detect_machine_info(disk: &Path) -> MachineInfo {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let field = |text: &str, name: &str| {
        let line = text.lines().find(|line| line.starts_with(name))?;
        line.split_once(':').map(|(_, value)| value.trim().to_owned())
    };
    let memory = field(&read("/proc/meminfo"), "MemTotal").unwrap_or_default();
    MachineInfo {
        cores: std::thread::available_parallelism().map_or(0, usize::from),
        processor: field(&read("/proc/cpuinfo"), "model name").unwrap_or_else(|| "unknown".into()),
        memory_mib: memory.split(' ').next().and_then(|kib| kib.parse::<u64>().ok()).unwrap_or(0) / 1024,
        kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
        disk: disk_kind(disk).unwrap_or_else(|| "unknown".into()),
    }
}

fn disk_kind(dir: &Path) -> Option<String> {
    let device = fs::metadata(dir).ok()?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    let kind = file_system(&mounts, &format!("{major}:{minor}"))?;
    let block = format!("/sys/dev/block/{major}:{minor}");
    let read_queue = |file: &str| fs::read_to_string(format!("{block}/queue/{file}")).ok();
    let rotational = match read_queue("rotational").as_deref().map(str::trim) {
        Some("0") => ", not rotational",
        Some("1") => ", says rotational",
        _ => "",
    };
    let cache = read_queue("write_cache").map_or(String::new(), |cache| format!(", {} cache", cache.trim()));
    Some(format!("{kind}{rotational}{cache}"))
}

/// The type of the file system on device `number`, from the kernel's list of mounts.
fn file_system(mounts: &str, number: &str) -> Option<String> {
    let line = mounts.lines().find(|line| line.split(' ').nth(2) == Some(number))?;
    let (_, tail) = line.split_once(" - ")?;
    tail.split(' ').next().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_system_is_found_by_device_number() {
        let mounts = "22 27 0:21 / /proc rw - proc proc rw\n27 1 254:0 / / rw,discard - ext4 /dev/vda rw\n";
        assert_eq!(file_system(mounts, "254:0").as_deref(), Some("ext4"));
        assert_eq!(file_system(mounts, "1:1"), None);
    }
}
