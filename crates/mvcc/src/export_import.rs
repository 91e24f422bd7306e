//! A version as it is exported and imported, and the import of a history.
//!
//! An import accepts versions in any order. Which version followed which is determined at the end, from the order of
//! keys.

use store::{Batch, Family, ReadSnapshot, Span, Store};
use types::{LeaseId, Revision};

use crate::OpenError;
use crate::row::{self, ChangeKind, ChangePosition, ChangeTag, EventRecord, VersionRecord};

/// A batch is written when it has reached this size in bytes.
const BATCH_BYTES: usize = 1 << 20;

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

/// Imports a history into an empty store. It is durable only after the store has been flushed. For versions in the order
/// of their changes, [`crate::BulkImporter`] is much faster.
pub struct Importer<'s> {
    store: &'s Store,
    batch: Batch<'s>,
    bytes: usize,
    row_key: Vec<u8>,
    record: Vec<u8>,
}

impl<'s> Importer<'s> {
    /// Starts an import.
    pub fn new(store: &'s Store) -> Self {
        Self { store, batch: store.batch(), bytes: 0, row_key: Vec::new(), record: Vec::new() }
    }

    /// Adds the row of a version. The row of its change is added by [`Importer::finish_with_changes`], or by the caller.
    pub fn add(&mut self, version: &Version<'_>) -> Result<(), OpenError> {
        let position = ChangePosition::new(version.main, version.sub);
        row::row_key(version.key, position, &mut self.row_key);
        version.to_record().encode(&self.row_key, &mut self.record);
        self.batch.put(Family::Keys, &self.row_key, &self.record);
        self.bytes += self.row_key.len() + self.record.len();
        self.write_if_full(BATCH_BYTES)
    }

    /// Writes the remaining rows.
    pub fn finish(mut self) -> Result<(), OpenError> {
        self.write_if_full(0)
    }

    /// Writes the remaining rows, the rows of all changes, and the revisions of the keyspace. Calls `leased` for every
    /// live key that is attached to a lease.
    pub fn finish_with_changes(
        mut self,
        revision: Revision,
        compacted: Option<Revision>,
        leased: &mut dyn FnMut(LeaseId),
    ) -> Result<(), OpenError> {
        self.write_if_full(0)?;
        let snapshot = self.store.snapshot();
        let mut cursor = snapshot.scan_bulk(Family::Keys, &Span::default());
        let (mut prefix, mut key) = (Vec::new(), Vec::new());
        // The previous row, whose predecessor comes next, if it has one.
        let mut newer: Option<(ChangePosition, ChangeKind)> = None;
        while let Some((row_key, record)) = cursor.row() {
            let (position, record) =
                (row::decode_position(row_key)?, VersionRecord::decode(row_key, record)?);
            let is_next = row::user_key_prefix(row_key)? != prefix;
            if let Some((at, kind)) = newer.take() {
                self.put_change_row(
                    at,
                    kind,
                    if is_next { ChangePosition::default() } else { position },
                    &key,
                )?;
            }
            if is_next {
                prefix.clear();
                prefix.extend_from_slice(row::user_key_prefix(row_key)?);
                row::unescape_user_key(&prefix, &mut key)?;
                if record.lease != 0 {
                    leased(LeaseId(record.lease));
                }
            }
            newer = Some((position, record.kind));
            cursor.step();
        }
        cursor.finish()?;
        if let Some((at, kind)) = newer {
            self.put_change_row(at, kind, ChangePosition::default(), &key)?;
        }
        stage_revisions(revision, compacted, &mut self.batch);
        self.write_if_full(0)
    }

    fn put_change_row(
        &mut self,
        at: ChangePosition,
        kind: ChangeKind,
        replaced: ChangePosition,
        key: &[u8],
    ) -> Result<(), OpenError> {
        let row_key = at.to_row_key();
        EventRecord { kind, replaced, note: ChangeTag::default(), key }.encode(&row_key, &mut self.record);
        self.batch.put(Family::Revisions, &row_key, &self.record);
        self.bytes += row_key.len() + self.record.len();
        self.write_if_full(BATCH_BYTES)
    }

    fn write_if_full(&mut self, bytes_min: usize) -> Result<(), OpenError> {
        if self.bytes >= bytes_min {
            self.store.write(std::mem::replace(&mut self.batch, self.store.batch()))?;
            self.bytes = 0;
        }
        Ok(())
    }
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
    let revision = number(row::META_REVISION)?.map_or(Revision::FIRST, Revision);
    Ok(RevisionState { revision, compacted, is_swept })
}

/// The revision of the keyspace in a store that is not being written.
pub fn stored_revision(store: &Store) -> Result<Revision, OpenError> {
    snapshot_revision(&store.snapshot())
}

pub(crate) fn snapshot_revision(snapshot: &ReadSnapshot<'_>) -> Result<Revision, OpenError> {
    let Some(record) = snapshot.get(Family::Meta, row::META_REVISION)? else { return Ok(Revision::FIRST) };
    let [revision] = row::decode_meta_numbers(row::META_REVISION, &record)?;
    Ok(Revision(revision))
}
