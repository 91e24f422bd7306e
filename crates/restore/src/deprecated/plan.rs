//! The choice of a snapshot, and its errors, as releases up to 0.3 offered them.

use std::io;
use std::path::PathBuf;

use chronicle::{CursorError, PlanError, Refusal};

use crate::{ArchiveError, Backups, RecoveryError, RecoveryTarget, RestoreError, WalArchive};

#[doc(hidden)]
impl WalArchive {
    #[deprecated(note = "use `Backups::plan`")]
    pub fn base_snapshot(&self) -> Result<PathBuf, RestoreError> {
        Ok(self.list()?.plan(self.goal.into(), None)?.snapshot.path)
    }
}

#[doc(hidden)]
impl Backups {
    #[deprecated(note = "use `plan`")]
    pub fn base_snapshot(&mut self, goal: RecoveryTarget) -> Result<PathBuf, RestoreError> {
        Ok(self.plan(goal.into(), None)?.snapshot.path)
    }
}

impl From<RecoveryError> for RestoreError {
    fn from(error: RecoveryError) -> Self {
        match error {
            RecoveryError::Refused(refusal) => Self::Archive(released_error(refusal)),
            RecoveryError::Replay { source, .. } => Self::Archive(source.into()),
            RecoveryError::Restore(error) => error,
            error @ RecoveryError::BumpTooSmall { .. } => Self::Archive(
                CursorError::Folder { path: "of the archive".into(), source: io::Error::other(error) }.into(),
            ),
        }
    }
}

fn released_error(refusal: Refusal) -> ArchiveError {
    match (refusal.error, &refusal.choices[..]) {
        (PlanError::NoSnapshot(path) | PlanError::NoBase(path) | PlanError::NoIntactBase(path), _) => {
            ArchiveError::NoBase(path)
        }
        (PlanError::SeveralHistories, [.., other, newest]) => {
            ArchiveError::Several(newest.snapshot.clone(), other.snapshot.clone())
        }
        (PlanError::MaybeLater(path), _) => ArchiveError::MaybeLater(path),
        (PlanError::Gap { from, until }, _) => CursorError::Gap { from, until, cause: None }.into(),
        (error, _) => {
            CursorError::Folder { path: "of the archive".into(), source: io::Error::other(error) }.into()
        }
    }
}
