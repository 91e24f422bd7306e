//! The small files of a recovery from a lost quorum. `kvorum recover` and the member talk through them, so whoever can write
//! to the data directory can start a recovery, and nobody else.
//!
//! INVARIANT: a file belongs to the owner of the directory, also if root writes it.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;

use types::SERVING_LEVEL_MIN;

use crate::{DataDirError, io_error, read_format, sync, write_format};

/// A file in the directory `member`. Each is replaced atomically and durably.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryFile {
    /// What the command wants from the member.
    Request,
    /// What the member has found out for it.
    Reply,
    /// A recovery that the next start has to finish.
    Plan,
    /// The history that has replaced that of this directory.
    Successor,
    /// The verdict; see [`crate::write_fence`].
    Fence,
    /// The operator has renamed that verdict to this, so that an emptied sole member goes on serving.
    Overruled,
    /// The last start had `--force-new-cluster`, so the next one ignores that flag.
    Forced,
}

impl RecoveryFile {
    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Request => "recovery-request",
            Self::Reply => "recovery-reply",
            Self::Plan => "recovery-plan",
            Self::Successor => "successor",
            Self::Fence => crate::fence::FENCE_FILE,
            Self::Overruled => "overruled",
            Self::Forced => "forced",
        }
    }

    /// Whether it exists.
    pub fn exists(self, member: &Path) -> bool {
        member.join(self.name()).exists()
    }

    /// Its content, if it exists.
    pub fn read(self, member: &Path) -> Result<Option<Vec<u8>>, DataDirError> {
        let path = member.join(self.name());
        match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            bytes => bytes.map(Some).map_err(io_error("read the file", &path)),
        }
    }

    /// Creates or replaces it. Before a plan, the format is raised far enough to keep out the versions that would ignore it.
    pub fn write(self, member: &Path, content: &[u8]) -> Result<(), DataDirError> {
        if self == Self::Plan && read_format(member, member)? < Some(SERVING_LEVEL_MIN) {
            write_format(member, SERVING_LEVEL_MIN)?;
        }
        let (path, temp) = (member.join(self.name()), member.join(format!("{}.tmp", self.name())));
        let fill = |file: &mut File| {
            let owner = member.metadata()?;
            if file.metadata()?.uid() != owner.uid() && rustix::process::geteuid().is_root() {
                fchown(&*file, Some(owner.uid()), Some(owner.gid()))?;
            }
            file.write_all(content)
        };
        stdx::write_atomic(&temp, &path, 0o600, fill).map_err(io_error("write the file", &path))?;
        sync(member)
    }

    /// Removes it, if it exists.
    pub fn remove(self, member: &Path) -> Result<(), DataDirError> {
        let path = member.join(self.name());
        match fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(io_error("remove the file", &path)).and_then(|()| sync(member)),
        }
    }
}

/// Lets the fenced directory `member` serve again. `successor` has the choice by which it is not fenced once more.
pub fn remove_fence(member: &Path, successor: &[u8]) -> Result<(), DataDirError> {
    RecoveryFile::Request.remove(member)?;
    RecoveryFile::Successor.write(member, successor)?;
    RecoveryFile::Fence.remove(member)
}

/// Keeps other commands out of the directory `member`, until the result is dropped. The member itself is not affected.
pub fn lock_for_recovery(member: &Path) -> Result<File, DataDirError> {
    let failed = io_error("lock the directory", member);
    let dir = File::open(member).map_err(&failed)?;
    match dir.try_lock() {
        Ok(()) => Ok(dir),
        Err(TryLockError::WouldBlock) => Err(failed(io::Error::other("another `kvorum recover` is running"))),
        Err(TryLockError::Error(error)) => Err(failed(error)),
    }
}
