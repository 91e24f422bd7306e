//! Rows above the stored revision, which a writer has spilled and not committed.
//!
//! While they may exist, the row of the revision is *open*: it has a second number. Versions that do not know such rows
//! cannot read that one either, so they never take them for committed.
//!
//! INVARIANT: without that mark, newer rows are damage, and are not removed.

use backend::{Family, ReadSnapshot, Store};
use types::Revision;

use crate::key_index_cache::changes_after;
use crate::row::{self, EventRecord};
use crate::version::stage_revisions;
use crate::{Mvcc, OpenError};

/// The size of the batches that remove the rows.
const BATCH_BYTES: usize = 256 << 10;

/// The key and the record that mark `revision` as open.
pub(crate) fn open_revision_row(revision: Revision) -> (&'static [u8], Vec<u8>) {
    (row::META_REVISION, row::encode_meta_numbers(row::META_REVISION, &[revision.0, 0]))
}

/// The stored revision, and whether it is open.
pub(crate) fn read_revision(snapshot: &ReadSnapshot<'_>) -> Result<(Revision, bool), OpenError> {
    let Some(record) = snapshot.get(Family::Meta, row::META_REVISION)? else {
        return Ok((Revision::FIRST, false));
    };
    if let Ok([revision, 0]) = row::decode_meta_numbers(row::META_REVISION, &record) {
        return Ok((Revision(revision), true));
    }
    let [revision] = row::decode_meta_numbers(row::META_REVISION, &record)?;
    Ok((Revision(revision), false))
}

/// Removes the rows of a writer that a crash has interrupted. The log has its entries. Opening the keyspace does that too,
/// but here `on_write` is called after each batch, and may block.
pub fn remove_uncommitted_rows(store: &Store, on_write: &dyn Fn(&Store)) -> Result<(), OpenError> {
    let snapshot = store.snapshot();
    let (revision, true) = read_revision(&snapshot)? else { return Ok(()) };
    let (mut changes, mut batch, mut version) =
        (changes_after(&snapshot, revision), store.batch(), Vec::new());
    while let Some((row_key, record)) = changes.row() {
        let (position, event) = EventRecord::decode(row_key, record)?;
        row::row_key(event.key, position, &mut version);
        batch.delete(Family::Keys, &version);
        batch.delete(Family::Revisions, row_key);
        if batch.size_bytes() >= BATCH_BYTES {
            store.write(std::mem::replace(&mut batch, store.batch()))?;
            on_write(store);
        }
        changes.step();
    }
    changes.finish()?;
    stage_revisions(revision, None, &mut batch);
    Ok(store.write(batch)?)
}

impl Mvcc {
    /// Runs `copy` while the store has no uncommitted rows. Only a writer that needs to spill waits for it.
    pub fn without_uncommitted_rows<T>(&self, copy: impl FnOnce() -> T) -> T {
        let _no_spill = self.spill_lock.read();
        copy()
    }
}
