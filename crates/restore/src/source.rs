//! A snapshot file that can be read several times. Reading can be canceled.

use std::fs::File;
use std::io::{self, Read, Seek as _, Write as _};
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use backup_store::{Access, Location};

/// The offset of the magic number in files of bbolt, etcd's database, and its bytes.
const BOLT_MAGIC_AT: usize = 16;
const BOLT_MAGIC: [u8; 4] = [0xed, 0xda, 0x0c, 0xed];
/// The number of bytes needed to detect the format.
const DETECT_BYTES: u64 = 20;

/// Shared state of a running operation: its progress over all passes, and a flag to cancel it.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    read: Arc<AtomicU64>,
    expected: Arc<AtomicU64>,
    stopped: Arc<AtomicBool>,
}

/// An open snapshot file.
#[derive(Debug)]
pub struct SnapshotSource {
    pub(crate) path: PathBuf,
    pub(crate) file: File,
    size_bytes: u64,
    pub(crate) progress: Progress,
    is_bolt: bool,
}

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// An I/O error.
    #[error("cannot read {path}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The temporary copy of an object, a stream or an encrypted file cannot be written.
    #[error("cannot read {path}: no copy can be written to {temp_dir}")]
    NoCopy {
        /// The file.
        path: PathBuf,
        /// The directory of the copy.
        temp_dir: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// An etcd database without a checksum. The text begins like etcd's.
    #[error(
        "snapshot missing hash but --skip-hash-check=false: {0} was not created by `snapshot save`; if it is a \
         copy of member/snap/db, add --skip-hash-check"
    )]
    Unsummed(PathBuf),
    /// The file is not a snapshot.
    #[error(
        "{0} is not a snapshot of Kvorum or etcd: use a file created by `snapshot save`, and unpack it if it is compressed or armored"
    )]
    Foreign(PathBuf),
    /// The file is incomplete or damaged.
    #[error("{path} is damaged: {what}; use another copy of the file or another snapshot")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The kind of damage.
        what: String,
    },
    /// Canceled with [`Progress::stop`].
    #[error("stopped")]
    Stopped,
}

/// Whether the first bytes of a file are those of a snapshot that is not encrypted.
pub fn begins_like_snapshot(head: &[u8]) -> bool {
    head.get(BOLT_MAGIC_AT..).is_some_and(|rest| rest.starts_with(&BOLT_MAGIC))
}

impl Progress {
    /// Cancels the operation soon.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    /// The number of bytes read in all passes.
    pub fn read_bytes(&self) -> u64 {
        self.read.load(Ordering::Relaxed)
    }

    /// Notes that this many more bytes will be read.
    pub fn expect_bytes(&self, bytes: u64) {
        self.expected.store(self.read_bytes().saturating_add(bytes), Ordering::Relaxed);
    }

    /// What [`Self::read_bytes`] will reach; 0 while that is unknown.
    pub fn expected_bytes(&self) -> u64 {
        self.expected.load(Ordering::Relaxed)
    }

    pub(crate) fn add_read_bytes(&self, bytes: usize) {
        self.read.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }
}

impl SnapshotSource {
    /// Opens a file.
    pub fn open(path: &Path, progress: Progress) -> Result<Self, SourceError> {
        let file = File::open(path).map_err(|source| SourceError::Io { path: path.to_owned(), source })?;
        Self::from_file(path, file, progress)
    }

    /// Like [`Self::open`], also for an `s3://` URL, a pipe or an encrypted file. These are copied to a file without a name in
    /// `temp_dir`, which disappears with the process.
    pub fn fetch(
        path: &Path,
        access: &Access,
        temp_dir: &Path,
        progress: Progress,
    ) -> Result<Self, SourceError> {
        let failed = |source| SourceError::Io { path: path.to_owned(), source };
        let is_encrypted =
            || path.is_file() && File::open(path).and_then(backup_store::is_encrypted).unwrap_or(false);
        let is_pipe = || path.metadata().is_ok_and(|about| about.file_type().is_fifo());
        if !backup_store::is_url(path) && !is_pipe() && !is_encrypted() {
            return Self::open(path, progress);
        }
        let content =
            Location::open(path, access).and_then(|location| location.read(path)).map_err(failed)?;
        Self::copy_stream(path, content, temp_dir, progress)
    }

    /// Copies the decrypted `content` of `path` to a file without a name in `temp_dir`.
    pub(crate) fn copy_stream(
        path: &Path,
        mut content: impl Read,
        temp_dir: &Path,
        progress: Progress,
    ) -> Result<Self, SourceError> {
        const PART_BYTES: u64 = 1 << 20;
        let failed = |source| SourceError::Io { path: path.to_owned(), source };
        let no_copy =
            |source| SourceError::NoCopy { path: path.to_owned(), temp_dir: temp_dir.to_owned(), source };
        let (mut file, mut part) = (tempfile::tempfile_in(temp_dir).map_err(no_copy)?, Vec::new());
        while content.by_ref().take(PART_BYTES).read_to_end(&mut part).map_err(failed)? > 0 {
            if progress.is_stopped() {
                return Err(SourceError::Stopped);
            }
            stdx::Appender(&file).write_all(&part).map_err(no_copy)?;
            progress.add_read_bytes(part.len());
            part.clear();
        }
        file.rewind().map_err(no_copy)?;
        Self::from_file(path, file, progress)
    }

    fn from_file(path: &Path, mut file: File, progress: Progress) -> Result<Self, SourceError> {
        let failed = |source| SourceError::Io { path: path.to_owned(), source };
        let about = file.metadata().map_err(failed)?;
        if about.is_dir() {
            return Err(failed(io::ErrorKind::IsADirectory.into()));
        }
        let mut begin = Vec::new();
        Read::by_ref(&mut file).take(DETECT_BYTES).read_to_end(&mut begin).map_err(failed)?;
        let is_bolt = begins_like_snapshot(&begin);
        Ok(Self { path: path.to_owned(), file, size_bytes: about.len(), progress, is_bolt })
    }

    /// The size in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Refuses a file that is no bbolt database, as which etcd and every release of Kvorum save their snapshots.
    pub(crate) fn check_format(&self) -> Result<(), SourceError> {
        if self.is_bolt { Ok(()) } else { Err(SourceError::Foreign(self.path.clone())) }
    }

    pub(crate) fn io_error(&self, source: io::Error) -> SourceError {
        SourceError::Io { path: self.path.clone(), source }
    }
}

impl Read for SnapshotSource {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.progress.is_stopped() {
            return Err(io::Error::other("stopped"));
        }
        let read = self.file.read(into)?;
        self.progress.add_read_bytes(read);
        Ok(read)
    }
}
