//! The file system operations that the WAL needs, as traits, so that tests can simulate a power loss between any two.
//!
//! [`OsDisk`] is the real implementation. Nothing here retries, buffers or interprets: every error is returned.

use std::fs;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{FallocateFlags, IFlags, fallocate, fstatfs, ioctl_getflags, ioctl_setflags};

/// Zeros are written in blocks of this size. Linux caches a file in folios as large as the writes that filled it, and every
/// later write and sync walks all blocks of its folio.
pub(crate) const ZERO_BYTES: usize = 64 << 10;

/// A directory that belongs to the WAL.
///
/// Names are plain file names. Creating, renaming and removing files is durable only after [`Disk::sync_dir`].
pub trait Disk: Send + Sync {
    /// Creates the empty file `name`, or truncates an existing one.
    fn create(&self, name: &str) -> io::Result<Arc<dyn File>>;
    /// Opens `name` for reading and writing.
    fn open(&self, name: &str) -> io::Result<Arc<dyn File>>;
    /// Renames `source` to `target`, replacing an existing file. Open files stay open.
    fn rename(&self, source: &str, target: &str) -> io::Result<()>;
    /// Removes `name`. Open files stay readable.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// All file names, in any order.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Makes all previous changes of names durable.
    fn sync_dir(&self) -> io::Result<()>;

    /// The free space in bytes, if it is known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
}

/// An open file. It is shared: one thread writes while others read.
pub trait File: Send + Sync {
    /// Writes all of `bytes` at `offset`, extending the file if necessary.
    fn pwrite(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Fills `into` from `offset`. Fails if the file is too short.
    fn pread(&self, offset: u64, into: &mut [u8]) -> io::Result<()>;
    /// Makes content and length durable.
    fn fdatasync(&self) -> io::Result<()>;
    /// The length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Whether overwriting it needs free space, which a new file would not.
    fn is_copied_on_write(&self) -> bool {
        false
    }

    /// Whether it occupies less than its length, as after a sparse copy.
    fn has_holes(&self) -> bool {
        false
    }

    /// Announces that zeros up to `bytes` follow, and may extend the file with a hole. XFS would otherwise allocate as much again
    /// beyond its end: see [`stdx::Appender`].
    fn announce_len(&self, _bytes: u64) -> io::Result<()> {
        Ok(())
    }

    /// Writes zeros over `source..target`. Not a hole, because later writes must not need to allocate blocks.
    fn zero_fill(&self, source: u64, target: u64) -> io::Result<()> {
        let zeros = vec![0; ZERO_BYTES.min(target.saturating_sub(source) as usize)];
        let mut at = source;
        while at < target {
            let chunk = zeros.get(..(target - at).min(ZERO_BYTES as u64) as usize).unwrap_or(&zeros);
            self.pwrite(at, chunk)?;
            at += chunk.len() as u64;
        }
        Ok(())
    }

    /// Extends the file from `source` to `target` like [`Self::zero_fill`], but only reserves the blocks where that is possible.
    /// The first sync of each block is then slower, because the file system has to record that it is in use.
    fn fallocate(&self, source: u64, target: u64) -> io::Result<()> {
        self.zero_fill(source, target)
    }
}

/// A failed disk operation.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {name} in the log directory")]
pub struct DiskError {
    /// The operation.
    pub action: &'static str,
    /// The file.
    pub name: String,
    /// The error from the operating system.
    #[source]
    pub source: io::Error,
}

/// Adds the operation and the file name to an I/O error.
pub(crate) trait DiskContext<T> {
    fn context(self, action: &'static str, name: &str) -> Result<T, DiskError>;
}

impl<T> DiskContext<T> for io::Result<T> {
    fn context(self, action: &'static str, name: &str) -> Result<T, DiskError> {
        self.map_err(|source| DiskError { action, name: name.to_owned(), source })
    }
}

/// A real directory. It must exist, on a local file system that honours `fdatasync`; no write order is assumed.
pub struct OsDisk {
    path: PathBuf,
}

impl OsDisk {
    /// The directory at `path`.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Disk for OsDisk {
    fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let file = fs::OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            // An existing --wal-dir may be open to others.
            .mode(0o600)
            .open(self.path.join(name))?;
        // On btrfs, zeros reserve space only in a file that is overwritten in place. Other file systems refuse the flag.
        let _ = ioctl_getflags(&file).and_then(|flags| ioctl_setflags(&file, flags | IFlags::NOCOW));
        Ok(Arc::new(OsFile(file)))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let file = fs::OpenOptions::new().read(true).write(true).open(self.path.join(name))?;
        Ok(Arc::new(OsFile(file)))
    }

    fn rename(&self, source: &str, target: &str) -> io::Result<()> {
        fs::rename(self.path.join(source), self.path.join(target))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            // A name that is not UTF-8 cannot belong to the WAL.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn sync_dir(&self) -> io::Result<()> {
        stdx::sync_path(&self.path)
    }

    fn free_bytes(&self) -> Option<u64> {
        stdx::DiskSpace::measure_if_known(&self.path).map(|space| space.free)
    }
}

struct OsFile(fs::File);

impl File for OsFile {
    fn announce_len(&self, bytes: u64) -> io::Result<()> {
        self.0.set_len(bytes)
    }

    fn fallocate(&self, source: u64, target: u64) -> io::Result<()> {
        // Not every file system has this call. A full or broken disk refuses the zeros too.
        fallocate(&self.0, FallocateFlags::empty(), source, target.saturating_sub(source))
            .or_else(|_| self.zero_fill(source, target))
    }

    fn is_copied_on_write(&self) -> bool {
        const BTRFS_MAGIC: u32 = 0x9123_683e;
        fstatfs(&self.0).is_ok_and(|disk| disk.f_type as u32 == BTRFS_MAGIC)
            && ioctl_getflags(&self.0).is_ok_and(|flags| !flags.contains(IFlags::NOCOW))
    }

    fn has_holes(&self) -> bool {
        const STAT_BLOCK_BYTES: u64 = 512;
        self.0.metadata().is_ok_and(|file| file.blocks() * STAT_BLOCK_BYTES < file.len())
    }

    fn pwrite(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn pread(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(into, offset)
    }

    fn fdatasync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_file_is_readable_only_by_its_owner() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().expect("created");
        OsDisk::new(dir.path().to_owned()).create("a").expect("created");
        assert_eq!(fs::metadata(dir.path().join("a")).expect("exists").permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn fallocate_extends_a_file_with_zeros() {
        let dir = tempfile::tempdir().expect("created");
        let file = OsDisk::new(dir.path()).create("a").expect("created");
        file.pwrite(0, &[1]).expect("written");
        file.fallocate(1, 1 << 20).expect("extended");
        let content = fs::read(dir.path().join("a")).expect("readable");
        assert_eq!((content.len(), content.iter().rposition(|byte| *byte != 0)), (1 << 20, Some(0)));
    }
}
