//! Names of earlier releases.

mod archive;
mod plan;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use types::MemberRecord;

use crate::{
    Conversion, ConvertError, RestoreError, RestorePlan, RestoreReport, SnapshotSource, StagingDir,
    WalArchive,
};

#[deprecated(note = "use `DefragReport`")]
pub type Defragmented = crate::DefragReport;
#[deprecated(note = "use `RestoreReport`")]
pub type Restored = RestoreReport;
#[deprecated(note = "use `restore_data_dir`")]
pub fn restore_folder(
    folder: &Path,
    log: Option<&Path>,
    salvage: bool,
    plan: &RestorePlan,
) -> Result<RestoreReport, RestoreError> {
    crate::restore_data_dir(folder, log, salvage, plan)
}
#[deprecated(note = "use `is_kvorum_dir`")]
pub fn is_own(path: &Path) -> bool {
    crate::is_kvorum_dir(path)
}
#[deprecated(note = "use `check_data_dir`")]
pub fn check_folder(path: &Path) -> Result<(), RestoreError> {
    crate::check_data_dir(path)
}
#[deprecated(note = "use `RestorePlan`")]
pub type Plan = RestorePlan;
#[deprecated(note = "use `RecoveryTarget`")]
pub use crate::RecoveryTarget as Goal;
#[deprecated(note = "use `WalArchive`")]
pub type Archive = WalArchive;
#[deprecated(note = "use `ReplayReport`")]
pub type Replayed = crate::ReplayReport;
#[deprecated(note = "use `Progress`")]
pub type Sight = crate::Progress;
#[deprecated(note = "use `SnapshotSource`")]
pub type Source = crate::SnapshotSource;

#[doc(hidden)]
impl WalArchive {
    #[deprecated(note = "use `Backups::plan`")]
    pub fn base(&self) -> Result<PathBuf, RestoreError> {
        Ok(self.list()?.plan(self.goal.into(), None)?.snapshot.path)
    }
}

#[doc(hidden)]
impl Conversion {
    #[deprecated(note = "use `StagingDir::find` and `Conversion::read`")]
    pub fn find(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Option<Self>, ConvertError> {
        StagingDir::find(data_dir, wal_dir)?.map(|staging| Self::read(Arc::new(staging))).transpose()
    }

    #[deprecated(note = "use `StagingDir::etcd_backup_paths`")]
    pub fn backup(&self) -> PathBuf {
        self.staging.backup_dir()
    }

    #[deprecated(note = "use `StagingDir::progress_bytes`")]
    pub fn progress(&self) -> (u64, u64) {
        self.staging.progress_bytes()
    }

    #[deprecated(note = "use `StagingDir::complete_without_data` and `StagingDir::swap_into_place`")]
    pub fn follow(&self) -> Result<(), ConvertError> {
        let etcdfolder::Summary { cluster, member, members, .. } = self.summary();
        self.discard()?;
        self.complete_and_activate(|| self.staging.complete_without_data((*cluster, *member), members, None))
    }
}

#[deprecated(note = "use `data_dir_owner`")]
pub fn member_of(path: &Path, log: Option<&Path>) -> Result<Option<MemberRecord>, RestoreError> {
    crate::data_dir_owner(path, log)
}

#[doc(hidden)]
impl SnapshotSource {
    #[deprecated(note = "use `size_bytes`")]
    pub fn bytes(&self) -> u64 {
        self.size_bytes()
    }
}
