//! The inventory: a periodically saved list of all live keys with their metadata, so that a member with a large
//! database can start without reading the whole history.
//!
//! It is written in chunks while the writer continues, so it is not a snapshot: each key is listed as of some revision
//! between `after`, the revision before the first chunk, and `until`, the revision after the last one. When the
//! inventory is loaded, all keys that were changed after `after` are looked up in the rows.
//!
//! INVARIANT: an inventory is used only if the rows of all changes after `after` still exist, and `until` is not
//! greater than the current revision.

use std::ops::ControlFlow;

use store::{Direction, Family, ReadSnapshot, Span, Store};
use types::{LeaseId, Revision};

use crate::export_import::snapshot_revision;
use crate::index::{self, Index};
use crate::row::{self, ChangeKind, ChangePosition, EventRecord, VersionRecord};
use crate::{Mvcc, OpenError, physical_compaction};

/// With more changes than this, reading the whole history is not slower than looking them up one by one.
const CHANGES_MAX: usize = 200_000;

/// An inventory that is being loaded.
pub struct KeyIndexLoader {
    index: Index,
    // The keys that were changed after it was taken, sorted.
    changed: Vec<Vec<u8>>,
}

impl Mvcc {
    /// Appends up to `keys_max` live keys, starting at `from`, to `into`. Returns the key at which to continue, or
    /// `None` at the end. Blocks writers in the meantime.
    pub fn list_keys(&self, from: &[u8], keys_max: usize, into: &mut Vec<u8>) -> Option<Vec<u8>> {
        let (mut listed, mut next) = (0, None);
        self.state.read().index.ascend(from, &mut |key, meta| {
            if listed == keys_max {
                next = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            listed += 1;
            index::put_entry(key, &meta, into);
            ControlFlow::Continue(())
        });
        next
    }
}

impl KeyIndexLoader {
    /// Starts to load an inventory that was taken from revision `after` to `until`. Returns `None` if it cannot be
    /// used.
    pub fn begin(store: &Store, after: Revision, until: Revision) -> Result<Option<Self>, OpenError> {
        let snapshot = store.snapshot();
        if until > snapshot_revision(&snapshot)?
            || physical_compaction::physically_compacted_revision(store)? > after
        {
            return Ok(None);
        }
        let span =
            Span { lower: Some(ChangePosition::new(after.next().0, 0).to_row_key().to_vec()), upper: None };
        let mut cursor = snapshot.scan_uncached(Family::Revisions, &span);
        let mut changed = Vec::new();
        while let Some((row_key, record)) = cursor.row() {
            if changed.len() == CHANGES_MAX {
                return Ok(None);
            }
            changed.push(EventRecord::decode(row_key, record)?.1.key.to_vec());
            cursor.step();
        }
        cursor.finish()?;
        changed.sort_unstable();
        changed.dedup();
        Ok(Some(Self { index: Index::new(), changed }))
    }

    /// Adds the output of [`Mvcc::list_keys`], in the same order. Returns false if it is not valid.
    pub fn add_keys(&mut self, mut listed: &[u8]) -> bool {
        while !listed.is_empty() {
            let Some((key, meta)) = index::take_entry(&mut listed) else { return false };
            self.index.insert(key, &meta);
        }
        true
    }

    /// Returns the index for the current revision.
    pub(crate) fn into_index(mut self, snapshot: &ReadSnapshot<'_>) -> Result<Index, OpenError> {
        let mut cursor = snapshot.scan(Family::Keys, &Span::default(), Direction::Forward);
        let mut newest = Vec::new();
        for key in &self.changed {
            row::row_key(key, ChangePosition::last_in_revision(Revision(u64::MAX)), &mut newest);
            cursor.seek(&newest);
            let prefix = row::user_key_prefix(&newest)?;
            let live = match cursor.row() {
                Some((row_key, record)) if row_key.starts_with(prefix) => {
                    let (at, record) =
                        (row::decode_position(row_key)?, VersionRecord::decode(row_key, record)?);
                    (record.kind != ChangeKind::Deleted).then(|| record.meta(at))
                }
                _ => None,
            };
            cursor.finish()?;
            match live {
                Some(meta) => self.index.insert(key, &meta),
                None => self.index.remove(key),
            };
        }
        Ok(self.index)
    }
}

/// Calls `leased` for every key that is attached to a lease.
pub(crate) fn for_each_leased_key(index: &Index, leased: &mut dyn FnMut(LeaseId, &[u8])) {
    index.ascend(b"", &mut |key, meta| {
        if meta.lease != 0 {
            leased(LeaseId(meta.lease), key);
        }
        ControlFlow::Continue(())
    });
}
