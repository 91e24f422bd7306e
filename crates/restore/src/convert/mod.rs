//! Replaces etcd's data in a data directory by Kvorum's, with the same cluster and member ids.
//!
//! A [`DirLayout`] says where the result goes, a [`StagingDir`] is the directory in which it is built, and a
//! [`Conversion`] fills that from etcd's files. Which member's result counts is not decided here.

mod placement;
mod staging;

use std::error::Error;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use apply::{EtcdConversionRecord, StateMachine};
use backend::{Store, StoreError};
use etcd_datadir::{DataDirImport, EtcdDataDir, StateDigest, Summary};
use types::Index;

pub use placement::{DirLayout, space_needed};
pub use staging::{MemberIdentity, StagingDir, repair_wal_link};

use crate::RestoreError;
use crate::create::open_store;

/// Why a directory was not converted. etcd's files are as they were.
#[derive(Debug, thiserror::Error)]
pub enum ConvertError {
    /// etcd, or another conversion, uses the directory.
    #[error(
        "another process still runs on it: stop etcd on all machines, and then start Kvorum on all of them"
    )]
    InUse,
    /// The member was removed, or has not yet received the entry that added it.
    #[error("its log does not list it as a member: move the directory aside, and add the member again")]
    NotAMember,
    /// A disk is too small for both versions of the data.
    #[error("it needs {} MiB, and {} MiB are free: free some space, or defragment etcd first", needed >> 20, free >> 20)]
    NoSpace {
        /// In bytes.
        needed: u64,
        /// In bytes.
        free: u64,
    },
    /// The disk of the WAL is too small for a second WAL.
    #[error("the disk of {} needs {} MiB for the new log: free some space", .0.display(), .1 >> 20)]
    NoLogSpace(PathBuf, u64),
    /// The file system cannot exchange two directories.
    #[error(
        "this file system cannot exchange two directories: use `kvorumctl snapshot restore --from-data-dir`"
    )]
    NoExchange(#[source] io::Error),
    /// The file system, with this name, has no links either.
    #[error(
        "a conversion cannot work on the file system {0}: use `kvorumctl snapshot restore --from-data-dir`"
    )]
    FileSystem(String),
    /// The file `db` itself is a link or a mount point.
    #[error(
        "{} is a link or a mount point, and our database is a directory, which cannot take the place of that file: link or \
         mount the directory member/snap instead", .0.display()
    )]
    LinkedDatabase(PathBuf),
    /// A link leads nowhere.
    #[error("the link {} leads nowhere: mount its disk, or put back what it led to", .0.display())]
    DanglingLink(PathBuf),
    /// A file cannot be read, or a directory cannot be written.
    #[error("this user cannot use {}: run Kvorum as etcd's user, with etcd's directories writable", .0.display())]
    NoAccess(PathBuf, #[source] io::Error),
    /// The data cannot be read or written.
    #[error(transparent)]
    Data(Box<RestoreError>),
}

impl ConvertError {
    /// Whether etcd's files are damaged or incomplete, so that only the data of other members can help.
    pub fn is_damage(&self) -> bool {
        let Self::Data(error) = self else { return matches!(self, Self::NotAMember) };
        let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
        // Our own database has failed, or the operator can help.
        let is_other = |cause: &(dyn Error + 'static)| {
            let kind = cause.downcast_ref().map(io::Error::kind);
            cause.is::<StoreError>()
                || matches!(kind, Some(io::ErrorKind::PermissionDenied | io::ErrorKind::Other))
        };
        matches!(**error, RestoreError::Take(_) | RestoreError::EtcdFolder(_)) && !causes.any(is_other)
    }
}

fn data_error(error: impl Into<RestoreError>) -> ConvertError {
    ConvertError::Data(Box::new(error.into()))
}

/// An import that has not reached the end of the WAL, and its database.
type PartialImport = (DataDirImport, Arc<Store>);

/// The data of a stopped etcd, and its conversion into a [`StagingDir`].
pub struct Conversion {
    pub(crate) staging: Arc<StagingDir>,
    etcd: EtcdDataDir,
    summary: Summary,
    partial_import: Mutex<Option<PartialImport>>,
}

impl std::fmt::Debug for Conversion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Conversion").field("draft", &self.staging).finish_non_exhaustive()
    }
}

impl Conversion {
    /// Reads the WAL in the data directory of `staging`. Changes nothing.
    pub fn read(staging: Arc<StagingDir>) -> Result<Self, ConvertError> {
        let DirLayout { data_dir, etcd_wal, .. } = &staging.layout;
        let etcd = EtcdDataDir::open(data_dir, Some(etcd_wal)).map_err(|error| match error {
            etcd_datadir::DataDirError::Used(_) => ConvertError::InUse,
            error => data_error(error),
        })?;
        let summary = etcd_datadir::summarize(&etcd).map_err(data_error)?;
        if summary.members.iter().all(|member| member.id != summary.member) {
            return Err(ConvertError::NotAMember);
        }
        Ok(Self { staging, etcd, summary, partial_import: Mutex::default() })
    }

    /// The member, its cluster and its WAL.
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// The member for which results are completed here.
    pub fn member_identity(&self) -> MemberIdentity {
        MemberIdentity { cluster: self.summary.cluster, member: self.summary.member, term: self.summary.term }
    }

    /// The digest of the state after entry `index`, and that index. It is a later one if the database already has later
    /// entries, which that of etcd 3.4 does not record. This replaces a result in the staging directory.
    pub fn digest_at_index(&self, index: Index) -> Result<(Index, StateDigest), ConvertError> {
        let (mut import, store) = self.resume_or_restart_import(index)?;
        import.replay_until(index).map_err(data_error)?;
        fail::fail_point!("amid-comparison");
        let digest = (import.applied_position().index, import.digest().map_err(data_error)?);
        *self.partial_import() = Some((import, store));
        Ok(digest)
    }

    /// Converts the database and the whole WAL, committed or not, into a complete result with this id.
    pub fn convert_into_staging(&self, id: u64) -> Result<(), ConvertError> {
        let (import, store) = self.resume_or_restart_import(self.summary.last.index)?;
        let position = import.finish().map_err(data_error)?;
        let mut machine = StateMachine::open(Arc::clone(&store)).map_err(data_error)?;
        let mut batch = store.batch();
        let awaited = self.summary.members.iter().map(|member| member.id).collect();
        EtcdConversionRecord::new(position.index, Some(id), awaited).write_to_batch(&mut batch);
        for id in &self.summary.removed {
            machine.members().mark_removed(*id, &mut batch);
        }
        store.write(batch).map_err(data_error)?;
        machine.bootstrap(position, &self.summary.members).map_err(data_error)?;
        drop((machine, store));
        self.staging.complete_conversion(self.member_identity(), position)
    }

    /// Discards what was converted.
    pub fn discard(&self) -> Result<(), ConvertError> {
        *self.partial_import() = None;
        self.staging.clear()
    }

    /// Converts everything, and puts it in the place of etcd's data. Only one member of a cluster may do this.
    pub fn convert(&self) -> Result<(), ConvertError> {
        self.complete_and_activate(|| self.convert_into_staging(rand::random()))
    }

    pub(crate) fn complete_and_activate(
        &self,
        complete: impl FnOnce() -> Result<(), ConvertError>,
    ) -> Result<(), ConvertError> {
        // If this fails too, the next attempt removes the staged files.
        complete().inspect_err(|_| drop(self.discard()))?;
        self.staging.swap_into_place()
    }

    /// The import so far, or a new one if that has passed `index`.
    fn resume_or_restart_import(&self, index: Index) -> Result<PartialImport, ConvertError> {
        let unfinished = self.partial_import().take();
        if let Some(usable) = unfinished.filter(|(import, _)| import.applied_position().index <= index) {
            return Ok(usable);
        }
        let store = Arc::new(open_store(&self.staging.begin_conversion()?).map_err(data_error)?);
        Ok((DataDirImport::begin(&self.etcd, &store).map_err(data_error)?, store))
    }

    fn partial_import(&self) -> MutexGuard<'_, Option<PartialImport>> {
        self.partial_import.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn io_error(path: &Path) -> impl Fn(io::Error) -> ConvertError {
    move |source| data_error(RestoreError::Disk { path: path.to_owned(), source })
}

/// The size of a file, or of all files below a directory. What vanishes meanwhile does not count.
fn dir_size_bytes(path: &Path) -> u64 {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::read_dir(path)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| dir_size_bytes(&entry.path()))
            .sum(),
        found => found.map_or(0, |found| found.len()),
    }
}
