//! Read-only access to the data directory of a stopped member.
//!
//! INVARIANT: nothing is created, written or removed, not even the content of the lock file.

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::{
    Control, FolderError, Generations, LOCK_FILE, LOG_MARK, failed, lock_holder, read_mark, refuse_foreign,
};

/// A data directory in which no member can start until this value is dropped. Several processes can have one.
#[derive(Debug)]
pub struct Look {
    member: PathBuf,
    default_log: Option<PathBuf>,
    _lock: Option<File>,
}

/// Opens the data directory at `path`.
pub fn look(path: &Path) -> Result<Look, FolderError> {
    let absent = || FolderError::Absent { path: path.to_owned() };
    match std::fs::metadata(path) {
        Ok(found) if !found.is_dir() => return Err(FolderError::NotAFolder { path: path.to_owned() }),
        Ok(_) => {}
        Err(error) if error.kind() == ErrorKind::NotFound => return Err(absent()),
        Err(error) => return Err(failed("read the data directory", path)(error)),
    }
    let member = crate::member_dir(path);
    if !member.is_dir() {
        return Err(absent());
    }
    refuse_foreign(path, &member)?;
    let lock = share_lock(path, &member)?;
    if read_mark(path, &member)?.is_none() {
        return Err(absent());
    }
    Ok(Look { member, default_log: crate::nested::default_log(path), _lock: lock })
}

impl Look {
    /// The directory with the log, the databases and the metadata files.
    pub fn member(&self) -> &Path {
        &self.member
    }

    /// The directory of the log.
    pub fn wal(&self) -> PathBuf {
        self.find_log(None)
    }

    /// The directory of the log for a start with `wanted` as `--wal-dir`: that one, if the log was moved there.
    pub fn find_log(&self, wanted: Option<&Path>) -> PathBuf {
        crate::log_dir::find(&self.member, wanted.or(self.default_log.as_deref()))
    }

    /// Whether a log was completely created here.
    pub fn had_log(&self) -> bool {
        self.member.join(LOG_MARK).exists()
    }

    /// The content of the control file, if there is one.
    pub fn control(&self) -> Result<Option<Control>, FolderError> {
        Control::read(&self.member)
    }

    /// The databases.
    pub fn generations(&self) -> Generations {
        Generations::new(self.member.clone())
    }
}

/// Takes a shared lock, so that no member can start. If the lock file does not exist, as in some copies, no lock is
/// needed.
fn share_lock(path: &Path, member: &Path) -> Result<Option<File>, FolderError> {
    let at = member.join(LOCK_FILE);
    let lock = match File::open(&at) {
        Ok(lock) => lock,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed("open the lock file", &at)(error)),
    };
    match lock.try_lock_shared() {
        Ok(()) => Ok(Some(lock)),
        Err(TryLockError::WouldBlock) => {
            Err(FolderError::InUse { path: path.to_owned(), holder: lock_holder(&at) })
        }
        Err(TryLockError::Error(error)) => Err(failed("lock the file", &at)(error)),
    }
}
