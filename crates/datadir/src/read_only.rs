//! Read-only access to the data directory of a member, which is usually stopped.
//!
//! INVARIANT: nothing is created, written or removed, not even the content of the lock file.

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::{
    ControlData, DataDirError, Generations, LOCK_FILE, WAL_MARKER, io_error, lock_holder, read_format,
    refuse_foreign_data,
};

/// A data directory in which no member can start until this value is dropped, unless it is from [`open_unlocked`]. Several
/// processes can have one.
#[derive(Debug)]
pub struct ReadOnlyDataDir {
    member_dir: PathBuf,
    default_wal: Option<PathBuf>,
    _lock: Option<File>,
}

/// Opens the data directory at `path`.
pub fn open_read_only(path: &Path) -> Result<ReadOnlyDataDir, DataDirError> {
    open_with_lock(path, |member_dir| lock_shared(path, member_dir))
}

/// Like [`open_read_only`], for a directory in which a member may run. That can change or delete a file while it is read.
pub fn open_unlocked(path: &Path) -> Result<ReadOnlyDataDir, DataDirError> {
    open_with_lock(path, |_| Ok(None))
}

fn open_with_lock(
    path: &Path,
    lock: impl FnOnce(&Path) -> Result<Option<File>, DataDirError>,
) -> Result<ReadOnlyDataDir, DataDirError> {
    let absent = || DataDirError::Absent { path: path.to_owned() };
    match std::fs::metadata(path) {
        Ok(found) if !found.is_dir() => return Err(DataDirError::NotAFolder { path: path.to_owned() }),
        Ok(_) => {}
        Err(error) if error.kind() == ErrorKind::NotFound => return Err(absent()),
        Err(error) => return Err(io_error("read the data directory", path)(error)),
    }
    let member_dir = crate::member_dir(path);
    crate::check_readable(&member_dir, 0)?;
    if !member_dir.is_dir() {
        return Err(absent());
    }
    refuse_foreign_data(path, &member_dir)?;
    let lock = lock(&member_dir)?;
    if read_format(path, &member_dir)?.is_none() {
        return Err(absent());
    }
    Ok(ReadOnlyDataDir {
        member_dir,
        default_wal: crate::nested_data_dir::default_wal_dir(path),
        _lock: lock,
    })
}

impl ReadOnlyDataDir {
    /// The directory with the WAL, the databases and the metadata files.
    pub fn member_dir(&self) -> &Path {
        &self.member_dir
    }

    /// The directory of the WAL.
    pub fn wal(&self) -> PathBuf {
        self.find_wal(None)
    }

    /// The directory of the WAL for a start with `wanted` as `--wal-dir`: that one, if the WAL was moved there.
    pub fn find_wal(&self, wanted: Option<&Path>) -> PathBuf {
        crate::wal_dir::find_wal_dir(&self.member_dir, wanted.or(self.default_wal.as_deref()))
    }

    /// Fails if this directory was copied or moved aside, and `wal` is the WAL of the member at its old place.
    pub fn refuse_shared_wal(&self, wal: &Path) -> Result<(), DataDirError> {
        let path = self.member_dir.parent().unwrap_or(&self.member_dir);
        match crate::wal_dir::refuse_copied_data_dir(path, &self.member_dir, wal) {
            // Data must stay readable without its control file.
            Err(DataDirError::Damaged { .. }) => Ok(()),
            checked => checked,
        }
    }

    /// Whether a WAL was completely created here.
    pub fn has_wal_marker(&self) -> bool {
        self.member_dir.join(WAL_MARKER).exists()
    }

    /// The content of the control file, if there is one.
    pub fn control_data(&self) -> Result<Option<ControlData>, DataDirError> {
        ControlData::read(&self.member_dir)
    }

    /// The databases.
    pub fn generations(&self) -> Generations {
        Generations::new(self.member_dir.clone())
    }
}

/// Takes a shared lock, so that no member can start. If the lock file does not exist, as in some copies, no lock is
/// needed.
fn lock_shared(path: &Path, member: &Path) -> Result<Option<File>, DataDirError> {
    let at = member.join(LOCK_FILE);
    let lock = match File::open(&at) {
        Ok(lock) => lock,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("open the lock file", &at)(error)),
    };
    match lock.try_lock_shared() {
        Ok(()) => Ok(Some(lock)),
        Err(TryLockError::WouldBlock) => {
            Err(DataDirError::InUse { path: path.to_owned(), holder: lock_holder(&at) })
        }
        Err(TryLockError::Error(error)) => Err(io_error("lock the file", &at)(error)),
    }
}

/// Where the WAL of the data directory at `path` is, for a start with `wanted` as `--wal-dir`. Takes no lock.
pub fn find_wal(path: &Path, wanted: Option<&Path>) -> PathBuf {
    let default = crate::nested_data_dir::default_wal_dir(path);
    crate::wal_dir::find_wal_dir(&crate::member_dir(path), wanted.or(default.as_deref()))
}
