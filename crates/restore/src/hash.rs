//! The hash of the v3 history in a snapshot at a revision, as returned by the kind of server that created the file: for
//! Kvorum's files Kvorum's hash, for etcd's files etcd's, which is computed differently. Equal hashes mean equal data.

use std::path::Path;
use std::sync::Arc;

use bolt::Reader;
use mvcc::{HashKv, Mvcc, OpenError, ReadError};
use types::Revision;

use crate::create::open_store;
use crate::{RestoreError, SnapshotSource};

/// The hash of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileHash {
    /// The hash, as computed by a member.
    pub hash: u32,
    /// The last revision included in the hash.
    pub revision: Revision,
    /// The compacted revision, if any.
    pub compacted: Option<Revision>,
}

/// Why the hash cannot be computed.
#[derive(Debug, thiserror::Error)]
pub enum HashError {
    /// The file cannot be imported.
    #[error(transparent)]
    Take(#[from] RestoreError),
    /// The history cannot be read.
    #[error("cannot read the v3 keyspace of the snapshot")]
    Keyspace(#[from] OpenError),
    /// The revision is not available.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The revision is greater than the last one in an etcd file. Same text as [`ReadError`].
    #[error("the revision is in the future")]
    Future,
    /// The revision is compacted in an etcd file. Same text as [`ReadError`].
    #[error("the revision has been compacted")]
    Compacted,
}

/// Hashes the history in `source` up to revision `at`, or all of it. Uses the existing directory `place` for temporary
/// files.
pub fn hash_file(
    source: &mut SnapshotSource,
    at: Option<Revision>,
    place: &Path,
) -> Result<FileHash, HashError> {
    source.check_format().map_err(RestoreError::from)?;
    if let Some(found) = source.hash_etcd_file(at)? {
        return Ok(found);
    }
    let database = place.join("database");
    source.import_bolt_file(&database)?;
    let store = open_store(&database).map_err(RestoreError::from)?;
    let mvcc = Mvcc::open(Arc::new(store))?;
    let revision = at.unwrap_or_else(|| mvcc.revision());
    let HashKv { hash, compacted, .. } = mvcc.hash_kv(Some(revision))?;
    Ok(FileHash { hash, revision, compacted: Some(compacted).filter(|compacted| compacted.0 > 0) })
}

impl SnapshotSource {
    /// The hash of a file that was written or changed by etcd, otherwise `None`.
    fn hash_etcd_file(&self, at: Option<Revision>) -> Result<Option<FileHash>, HashError> {
        let reader = Reader::open(self).map_err(|error| RestoreError::from(self.bolt_error(error)))?;
        if etcd_snapshot::read_header(&reader)
            .map_err(|error| RestoreError::from(self.bolt_error(error)))?
            .is_some()
        {
            return Ok(None);
        }
        let found = etcd_snapshot::hash_etcd(&reader, at).map_err(|error| self.import_error(error))?;
        match at {
            Some(at) if at > found.last => Err(HashError::Future),
            Some(at) if found.compacted.is_some_and(|compacted| at <= compacted) => Err(HashError::Compacted),
            _ => {
                Ok(Some(FileHash { hash: found.hash, revision: found.revision, compacted: found.compacted }))
            }
        }
    }
}
