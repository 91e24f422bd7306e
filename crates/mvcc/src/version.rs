//! A version of a key as it is exported and imported, and the stored revisions of the keyspace.

use backend::{Batch, Family, ReadSnapshot, Store};
use types::Revision;

use crate::OpenError;
use crate::row::{self, ChangeKind, VersionRecord};

/// A version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version<'a> {
    /// The revision of the request that made it.
    pub main: u64,
    /// The number of the change within that request.
    pub sub: u32,
    /// The key.
    pub key: &'a [u8],
    /// The content, or `None` for a deletion.
    pub held: Option<VersionData<'a>>,
}

impl<'a> Version<'a> {
    pub(crate) fn to_record(self) -> VersionRecord<'a> {
        match self.held {
            Some(VersionData { create, version, lease, value }) => {
                let kind = if version == 1 { ChangeKind::Created } else { ChangeKind::Updated };
                VersionRecord { kind, create, version, lease, value }
            }
            None => VersionRecord { kind: ChangeKind::Deleted, create: 0, version: 0, lease: 0, value: &[] },
        }
    }
}

/// The content of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionData<'a> {
    /// The create revision of the key.
    pub create: u64,
    /// The number of writes since then.
    pub version: u64,
    /// The lease, or 0.
    pub lease: i64,
    /// The value.
    pub value: &'a [u8],
}

pub(crate) fn stage_revisions(revision: Revision, compacted: Option<Revision>, batch: &mut Batch<'_>) {
    for (name, number) in [(row::META_REVISION, Some(revision)), (row::META_COMPACTED, compacted)] {
        if let Some(Revision(number)) = number {
            batch.put(Family::Meta, name, &row::encode_meta_numbers(name, &[number]));
        }
    }
}

/// The revisions of the keyspace in a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RevisionState {
    /// The revision of the last change.
    pub revision: Revision,
    /// The compacted revision.
    pub compacted: Option<Revision>,
    /// Whether all rows that the compaction makes unreadable have been deleted.
    pub is_swept: bool,
}

/// Reads the revisions of the keyspace in a store that is not being written.
pub fn read_revision_state(store: &Store) -> Result<RevisionState, OpenError> {
    let number = |name: &[u8]| -> Result<Option<u64>, OpenError> {
        let Some(record) = store.get(Family::Meta, name)? else { return Ok(None) };
        let [number] = row::decode_meta_numbers(name, &record)?;
        Ok(Some(number))
    };
    let compacted = number(row::META_COMPACTED)?.map(Revision);
    let is_swept = match store.get(Family::Meta, row::META_SWEPT)? {
        None => compacted.is_none(),
        Some(record) => {
            let [target, main, _] = row::decode_meta_numbers(row::META_SWEPT, &record)?;
            compacted.is_none_or(|compacted| target == compacted.0 && main > compacted.0)
        }
    };
    let revision = stored_revision(store)?;
    Ok(RevisionState { revision, compacted, is_swept })
}

/// The revision of the keyspace in a store that is not being written.
pub fn stored_revision(store: &Store) -> Result<Revision, OpenError> {
    snapshot_revision(&store.snapshot())
}

pub(crate) fn snapshot_revision(snapshot: &ReadSnapshot<'_>) -> Result<Revision, OpenError> {
    Ok(crate::uncommitted::read_revision(snapshot)?.0)
}
