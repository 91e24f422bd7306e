//! The private directory for the snapshot and the copy, and the limit on the space that they take.
//!
//! Mounts and containers hide which directories share a disk, so every disk is treated as etcd's.
//!
//! INVARIANT: work begins only if it fits beside a reserve for etcd, and ends when that reserve is touched.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use restore::{Progress, RehearsalError};
use tempfile::TempDir;

use super::error::Error;
use super::plan::Plan;
use super::report::{format_size, print_progress};

/// etcd may need this much for new WAL files, in bytes. It also keeps the size of its database, to grow or to receive one.
const WAL_RESERVE_BYTES: u64 = 256 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The types of tmpfs and ramfs in `statfs`.
const MEMORY_FS_TYPES: [u32; 2] = [0x0102_1994, 0x8584_58f6];

/// The directory is removed when this is dropped.
pub(crate) struct ScratchDir {
    dir: TempDir,
    reserve_bytes: u64,
    cancel_handle: Progress,
}

impl ScratchDir {
    pub(crate) fn create(plan: &Plan, database_bytes: u64) -> Result<Self, Error> {
        let parent = plan.scratch_dir.clone().unwrap_or_else(default_parent_dir);
        let refused = |reason: String| Error::Scratch { path: parent.clone(), reason };
        let resolved = parent.canonicalize().map_err(|error| refused(error.to_string()))?;
        let parts = ["", "member", "member/snap", "member/wal"].map(|part| plan.data_dir.join(part));
        let mut etcds = parts.iter().chain(&plan.wal_dir).filter_map(|path| path.canonicalize().ok());
        if let Some(path) = etcds.find(|path| resolved.starts_with(path)) {
            return Err(refused(format!("it is in etcd's directory {}", path.display())));
        }
        // The converted data, and beside it first the snapshot and then the export.
        let needed = restore::space_needed(database_bytes, 0).saturating_add(database_bytes);
        let reserve_bytes = database_bytes.saturating_add(WAL_RESERVE_BYTES);
        let free = free_bytes(&resolved).map_err(|error| refused(error.to_string()))?;
        if free < needed.saturating_add(reserve_bytes) {
            let (needed, reserve, free) =
                (format_size(needed), format_size(reserve_bytes), format_size(free));
            return Err(refused(format!(
                "it needs {needed}, {reserve} must stay free for etcd, and {free} are free"
            )));
        }
        let mut builder = tempfile::Builder::new();
        builder.prefix("kvorum-rehearsal-").permissions(Permissions::from_mode(0o700));
        let dir = builder.tempdir_in(&resolved).map_err(|error| refused(error.to_string()))?;
        Ok(Self { dir, reserve_bytes, cancel_handle: Progress::default() })
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Cancels the work on files in the directory.
    pub(crate) fn cancel_handle(&self) -> Progress {
        self.cancel_handle.clone()
    }

    pub(crate) fn is_in_memory(&self) -> bool {
        is_in_memory(self.path())
    }

    pub(crate) fn keep(self) {
        drop(self.dir.keep());
    }

    /// Runs a step and shows its progress, as long as the disk has free space.
    pub(crate) async fn run_step<T>(
        &self,
        what: &str,
        step: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        print_progress(what);
        let (began, mut shown) = (Instant::now(), Instant::now());
        let mut step = std::pin::pin!(step);
        let mut polls = tokio::time::interval(POLL_INTERVAL);
        loop {
            tokio::select! {
                done = &mut step => return done,
                _ = polls.tick() => {}
            }
            if free_bytes(self.path()).is_ok_and(|free| free < self.reserve_bytes) {
                let reason = format!("less than {} are left for etcd", format_size(self.reserve_bytes));
                return Err(Error::Scratch { path: self.path().to_owned(), reason });
            }
            if shown.elapsed() >= PROGRESS_INTERVAL {
                shown = Instant::now();
                let (seconds, bytes) = (began.elapsed().as_secs(), format_size(total_bytes(self.path())));
                print_progress(&format!("{what}: {seconds} s, {bytes} in the scratch folder"));
            }
        }
    }

    /// Like [`Self::run_step`], for a step that blocks.
    pub(crate) async fn run_blocking_step<T: Send + 'static>(
        &self,
        what: &str,
        step: impl FnOnce() -> Result<T, RehearsalError> + Send + 'static,
    ) -> Result<T, Error> {
        self.run_step(what, async { Ok(tokio::task::spawn_blocking(step).await??) }).await
    }
}

/// `TMPDIR` if it is set. /tmp is in memory on many systems, and /var/tmp is not.
fn default_parent_dir() -> PathBuf {
    let (usual, on_disk) = (std::env::temp_dir(), Path::new("/var/tmp"));
    let is_writable = rustix::fs::access(on_disk, rustix::fs::Access::WRITE_OK).is_ok();
    if usual == Path::new("/tmp") && is_writable { on_disk.to_owned() } else { usual }
}

fn is_in_memory(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|disk| MEMORY_FS_TYPES.contains(&(disk.f_type as u32)))
}

/// A file system in memory may be larger than the memory that is left.
fn free_bytes(path: &Path) -> std::io::Result<u64> {
    let free = stdx::DiskSpace::measure(path)?.free;
    Ok(is_in_memory(path).then(available_memory).flatten().map_or(free, |memory| memory.min(free)))
}

fn available_memory() -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

/// The size of a file, or of all files below a directory.
fn total_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| total_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}
