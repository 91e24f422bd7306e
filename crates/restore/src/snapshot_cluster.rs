//! Reads which cluster a snapshot is from, without its keys and without verifying its checksum.

use std::path::Path;

use bolt::Reader;
use types::{ClusterId, MemberRecord, Term};

use crate::{Progress, SnapshotSource, SourceError};

/// The cluster that has written a snapshot.
#[derive(Clone, Debug)]
pub struct SnapshotCluster {
    /// Its id.
    pub id: ClusterId,
    /// The term of the snapshot's last entry.
    pub term: Term,
    /// Its members at that entry.
    pub members: Vec<MemberRecord>,
}

impl SnapshotCluster {
    /// Reads a local snapshot of Kvorum that is not encrypted.
    pub fn read(path: &Path) -> Result<Self, SourceError> {
        let source = SnapshotSource::open(path, Progress::default())?;
        let failed = |error| source.bolt_error(error);
        let head = etcd_snapshot::read_header(&Reader::open(&source).map_err(failed)?).map_err(failed)?;
        let head = head.ok_or_else(|| SourceError::Foreign(path.to_owned()))?;
        Ok(Self { id: head.cluster, term: head.id.term, members: source.etcd_members().map_err(failed)? })
    }
}
