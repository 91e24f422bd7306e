//! Reads selected keys of v3 and v2 from a backup, for `kvorumctl import` and `export`.
//!
//! The files are found, checked and replayed as for a restore. The snapshot is scanned once, and only the selected keys are kept.
//! If entries have to be replayed, they are read twice: first to find what their results depend on, and then to apply them to a
//! temporary database that has only this part of the snapshot.
//!
//! INVARIANT: the result is that of a restore to the same target, restricted to the selection.
//! INVARIANT: the whole source has been checked before the caller gets the first key.
//! INVARIANT: only the owner can read the temporary files, and none has a name when the reading returns.

mod collector;
mod content;
mod dependencies;
mod key_set;
mod snapshot;
mod spool;

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use etcd_datadir::EtcdDataDir;
use types::{KeyRange, Revision, v2};

use self::collector::Collector;
pub use self::content::{BackupContent, BackupFacts, BackupKey, BackupKeys, BackupNode, BackupNodes};
use crate::create::open_store;
use crate::{
    BackupSource, Origin, Progress, RecoveryError, RestoreError, SourceError, check_data_dir, from_data_dir,
    is_kvorum_dir,
};

/// The keys to read.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// The keys of v3, if any.
    pub v3: Option<KeyRange>,
    /// The node of v2 that is read with all nodes below it, if any.
    pub v2: Option<v2::Path>,
}

/// Why the keys cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// A restore would fail in the same way, or a temporary file cannot be written.
    #[error(transparent)]
    Backup(#[from] RecoveryError),
    /// The history in a single snapshot does not include the requested revision.
    #[error(
        "{path} has the revisions from {first} to {last}, but not {wanted}: name another snapshot, or add --archive-dir"
    )]
    NoRevision {
        /// The snapshot.
        path: PathBuf,
        /// Its compacted revision.
        first: Revision,
        /// Its revision.
        last: Revision,
        /// The requested revision.
        wanted: Revision,
    },
    /// An earlier revision was requested from a single snapshot that has selected v2 nodes.
    #[error(
        "{0} has no earlier states of its v2 keys: add --api=v3 to read only v3, or name a place with an archive"
    )]
    NoV2History(PathBuf),
    /// Only v2 was selected in a snapshot of etcd.
    #[error("etcd has written {0}, so it has no v2 keys: only a data directory of etcd has them")]
    NoV2(PathBuf),
}

impl From<RestoreError> for ReadError {
    fn from(error: RestoreError) -> Self {
        Self::Backup(error.into())
    }
}

impl ReadError {
    /// Whether [`Progress::stop`] has ended the reading.
    pub fn is_stopped(&self) -> bool {
        matches!(self, Self::Backup(RecoveryError::Restore(RestoreError::Source(SourceError::Stopped))))
    }

    /// Whether a full or read-only directory for the temporary files can cause this error.
    pub fn concerns_temp_dir(&self) -> bool {
        matches!(
            self,
            Self::Backup(RecoveryError::Restore(
                RestoreError::Source(SourceError::NoCopy { .. })
                    | RestoreError::Disk { .. }
                    | RestoreError::Store(_)
                    | RestoreError::Intake(_)
                    | RestoreError::Take(_)
                    | RestoreError::Apply(_)
            ))
        )
    }
}

impl Selection {
    fn has_key(&self, key: &[u8]) -> bool {
        self.v3.as_ref().is_some_and(|range| range.contains(key))
    }

    fn has_node(&self, path: &v2::Path) -> bool {
        self.v2.as_ref().is_some_and(|top| is_within(path, top))
    }

    /// Whether `path` is the selected node, or a node above it.
    fn leads_through(&self, path: &v2::Path) -> bool {
        self.v2.as_ref().is_some_and(|top| is_within(top, path))
    }
}

/// Whether `path` is `top`, or below it.
fn is_within(path: &v2::Path, top: &v2::Path) -> bool {
    top.is_root()
        || path
            .as_str()
            .strip_prefix(top.as_str())
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The path of the directory above `path`; `None` for the root.
fn parent(path: &str) -> Option<&str> {
    let (above, name) = path.rsplit_once('/')?;
    (!name.is_empty()).then_some(if above.is_empty() { "/" } else { above })
}

impl BackupSource {
    /// Reads the selected keys at the target. If the source is a single snapshot, `at` chooses an earlier revision in it.
    pub fn read(
        &mut self,
        selection: &Selection,
        at: Option<Revision>,
        skip_hash_check: bool,
        temp_dir: &Path,
        progress: &Progress,
    ) -> Result<BackupContent, ReadError> {
        let job = snapshot::ReadJob { selection, at, skip_hash_check, temp_dir };
        let (mut content, compacted) =
            self.try_snapshots(temp_dir, progress, |source, archive| job.read(source, archive))?;
        let facts = &mut content.facts;
        if selection.v2.is_some() && facts.v2_index.is_none() {
            let error = ReadError::NoV2(facts.path.clone());
            if selection.v3.is_none() {
                return Err(error);
            }
            (self.warn)(&format!("note: {error}"));
        }
        if let Some(wanted) = at.filter(|wanted| *wanted != facts.revision) {
            let (path, first, last) = (facts.path.clone(), compacted.max(Revision::FIRST), facts.revision);
            if wanted < first || wanted > last {
                return Err(ReadError::NoRevision { path, first, last, wanted });
            }
            if facts.node_count > 0 {
                return Err(ReadError::NoV2History(path));
            }
            (facts.revision, facts.v2_index, facts.time_ns) = (wanted, None, None);
        }
        Ok(content)
    }
}

/// Reads the selected keys from a copy of the data directory of a stopped member: see [`crate::restore_data_dir`].
pub fn read_data_dir(
    dir: &Path,
    wal_dir: Option<&Path>,
    salvage: bool,
    selection: &Selection,
    temp_dir: &Path,
    progress: &Progress,
) -> Result<BackupContent, ReadError> {
    let read = || {
        let scratch = private_dir(temp_dir)?;
        let database = scratch.path().join("database");
        let cluster = if is_kvorum_dir(dir) {
            // The log of a running member has entries that may never be committed.
            check_data_dir(dir)?;
            let origin = from_data_dir::import_dir(dir, wal_dir, salvage, &database)?;
            if let Origin::Stopped(cluster, _) = origin { cluster } else { None }
        } else {
            etcd_datadir::import_dir(&EtcdDataDir::open(dir, wal_dir)?, &Arc::new(open_store(&database)?))?;
            None
        };
        let store = open_store(&database)?;
        let mut collector = Collector::new(selection, temp_dir)?;
        let revision = collector.add_store(&store, Revision::default(), |_| true, progress)?;
        collector.finish(BackupFacts { cluster, ..BackupFacts::new(dir, revision) }, progress)
    };
    Ok(read()?)
}

/// A directory that only its owner can enter, and that is removed when it is dropped.
fn private_dir(temp_dir: &Path) -> Result<tempfile::TempDir, RestoreError> {
    tempfile::Builder::new()
        .prefix("kvorum-read-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(temp_dir)
        .map_err(temp_error(temp_dir))
}

fn temp_error(temp_dir: &Path) -> impl Fn(io::Error) -> RestoreError + Copy + '_ {
    move |source| RestoreError::Disk { path: temp_dir.to_owned(), source }
}

#[cfg(test)]
mod tests;
