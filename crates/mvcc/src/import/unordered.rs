//! Imports versions in any order, for tests and a failpoint. Which version followed which is determined at the end, from
//! the order of keys.

use backend::{Batch, Family, Span, Store};
use types::{LeaseId, Revision};

use crate::OpenError;
use crate::row::{self, ChangeKind, ChangePosition, ChangeTag, EventRecord, VersionRecord};
use crate::version::{Version, stage_revisions};

/// A batch is written when it has reached this size in bytes.
const BATCH_BYTES: usize = 1 << 20;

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
