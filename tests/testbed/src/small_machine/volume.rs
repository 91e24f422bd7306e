//! An ext4 file system on a loop device, to which the processes of one cgroup write at a limited rate.
//!
//! cgroup v1 limits only the writes that a process causes itself, as with a sync. The kernel's own writeback is not limited.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use rustix::fs::{major, minor, syncfs};
use tempfile::NamedTempFile;

use super::DiskTraffic;
use super::cgroup::Cgroup;

/// The image is a sparse file, so it takes only the space that was written.
const VOLUME_BYTES: u64 = 16 << 30;
const SECTOR_BYTES: u64 = 512;

#[derive(Debug)]
pub(super) struct ThrottledVolume {
    pub(super) cgroup: Cgroup,
    dir: PathBuf,
    bytes_per_second: u64,
}

impl ThrottledVolume {
    /// Mounts a new volume at `dir`, with its throttle on. `name` is that of its cgroup.
    pub(super) fn mount(name: &str, dir: &Path, bytes_per_second: u64) -> anyhow::Result<Self> {
        let cgroup = Cgroup::create("blkio", name)?;
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        // The loop device keeps the image open, so its name can go when this function returns.
        let image = NamedTempFile::new_in(dir.parent().unwrap_or(dir)).context("cannot create an image")?;
        image.as_file().set_len(VOLUME_BYTES).context("cannot set the size of an image")?;
        // Otherwise the kernel would write the inode tables while the server runs.
        run(Command::new("mkfs.ext4").args(["-q", "-E", "lazy_itable_init=0"]).arg(image.path()))?;
        run(Command::new("mount").args(["-o", "loop"]).arg(image.path()).arg(dir))
            .context("a volume needs root, and a loop device")?;
        let volume = Self { cgroup, dir: dir.to_owned(), bytes_per_second };
        volume.set_throttled(true)?;
        Ok(volume)
    }

    pub(super) fn set_throttled(&self, is_throttled: bool) -> anyhow::Result<()> {
        let root = File::open(&self.dir).with_context(|| format!("cannot open {}", self.dir.display()))?;
        if is_throttled {
            // What was written without the throttle must not wait for it.
            syncfs(&root).context("cannot sync a volume")?;
        }
        let (device, rate) = (self.device()?, self.bytes_per_second);
        let (file, limit) = match (self.cgroup.is_v1, is_throttled) {
            (true, true) => ("blkio.throttle.write_bps_device", format!("{device} {rate}")),
            (true, false) => ("blkio.throttle.write_bps_device", format!("{device} 0")),
            (false, true) => ("io.max", format!("{device} wbps={rate}")),
            (false, false) => ("io.max", format!("{device} wbps=max")),
        };
        self.cgroup.write(file, &limit)
    }

    pub(super) fn throttle_reads(&self, operations_per_second: u64) -> anyhow::Result<()> {
        let (device, rate) = (self.device()?, self.bytes_per_second);
        if self.cgroup.is_v1 {
            self.cgroup.write("blkio.throttle.read_bps_device", &format!("{device} {rate}"))?;
            self.cgroup.write("blkio.throttle.read_iops_device", &format!("{device} {operations_per_second}"))
        } else {
            self.cgroup.write("io.max", &format!("{device} rbps={rate} riops={operations_per_second}"))
        }
    }

    pub(super) fn traffic(&self) -> anyhow::Result<DiskTraffic> {
        syncfs(File::open(&self.dir)?).context("cannot sync a volume")?;
        let counters = fs::read_to_string(format!("/sys/dev/block/{}/stat", self.device()?))?;
        let counter = |at| counters.split_whitespace().nth(at).unwrap_or_default().parse::<u64>();
        Ok(DiskTraffic { read_operations: counter(0)?, written_bytes: counter(6)? * SECTOR_BYTES })
    }

    fn device(&self) -> anyhow::Result<String> {
        let number = self.dir.metadata()?.dev();
        Ok(format!("{}:{}", major(number), minor(number)))
    }
}

impl Drop for ThrottledVolume {
    fn drop(&mut self) {
        // Unmounting writes what is left in the page cache. If the throttle stays, that only takes longer.
        drop(self.set_throttled(false));
        if let Err(error) = run(Command::new("umount").arg("-l").arg(&self.dir)) {
            eprintln!("{} could not be unmounted: {error:#}", self.dir.display());
        }
    }
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let program = command.get_program().display().to_string();
    let output = command.output().with_context(|| format!("cannot start {program}"))?;
    ensure!(output.status.success(), "{program} failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
