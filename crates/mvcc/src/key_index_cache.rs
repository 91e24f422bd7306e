//! The key index cache, which the log and the manual call the inventory of keys.
//!
//! It is a periodically saved list of all live keys with their metadata, so that a member with a large
//! database can start without reading the whole history.
//!
//! It is written in chunks while the writer continues, so it is not a snapshot: each key is listed as of some revision
//! between `after`, the revision before the first chunk, and `until`, the revision after the last one. When the
//! cache is loaded, all keys that were changed after `after` are looked up in the rows.
//!
//! INVARIANT: a cache is used only if the rows of all changes after `after` still exist, and `until` is not
//! greater than the current revision.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use backend::{Cursor, Family, ReadSnapshot, Span, Store};
use types::{LeaseId, Revision};

use crate::history::versions;
use crate::index::{self, Index};
use crate::row::{ChangeKind, ChangePosition, EventRecord};
use crate::version::snapshot_revision;
use crate::{Damage, Mvcc, OpenError, physical_compaction};

/// Up to this number of changes, they are always looked up.
const CHANGES_MIN: u64 = 200_000;
/// Looking up a change costs about as much as scanning this many bytes of the history.
const SCANNED_BYTES_PER_CHANGE: u64 = 4 << 10;
/// The memory for the changed keys that are looked up together, with [`ENTRY_BYTES`] for each.
const WINDOW_BYTES_MAX: usize = if cfg!(test) { 1 << 10 } else { 16 << 20 };
const ENTRY_BYTES: usize = 96;

/// A cache that is being loaded.
pub struct KeyIndexLoader {
    index: Index,
    after: Revision,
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
    /// Starts to load a cache that was taken from revision `after` to `until`. Returns `None` if it cannot be
    /// used.
    pub fn begin(store: &Store, after: Revision, until: Revision) -> Result<Option<Self>, OpenError> {
        let snapshot = store.snapshot();
        if until > snapshot_revision(&snapshot)?
            || physical_compaction::physically_compacted_revision(store)? > after
        {
            return Ok(None);
        }
        let changes_max = CHANGES_MIN.max(store.family_bytes(Family::Keys) / SCANNED_BYTES_PER_CHANGE);
        let mut changes = changes_after(&snapshot, after);
        for _ in 0..changes_max {
            if changes.key().is_none() {
                break;
            }
            changes.step();
        }
        changes.finish()?;
        Ok(changes.key().is_none().then(|| Self { index: Index::new(), after }))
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
        let mut changes = changes_after(snapshot, self.after);
        while changes.key().is_some() {
            // The last change of each key. Later windows overwrite what this one finds.
            let (mut window, mut bytes) = (BTreeMap::new(), 0);
            while bytes < WINDOW_BYTES_MAX
                && let Some((row_key, record)) = changes.row()
            {
                let (position, event) = EventRecord::decode(row_key, record)?;
                if window.insert(event.key.to_vec(), (position, event.kind)).is_none() {
                    bytes += event.key.len() + ENTRY_BYTES;
                }
                changes.step();
            }
            let mut written = Vec::with_capacity(window.len());
            for (key, (position, kind)) in window {
                if kind == ChangeKind::Deleted {
                    self.index.remove(&key);
                } else {
                    written.push((key, position));
                }
            }
            versions::read_version_rows::<_, OpenError>(
                snapshot,
                &mut written,
                |(key, position)| (key, *position),
                &mut |(key, position), record| {
                    let record = record.ok_or_else(|| Damage::missing_row(Family::Keys, key))?;
                    self.index.insert(key, &record.meta(*position));
                    Ok(ControlFlow::Continue(()))
                },
            )?;
        }
        changes.finish()?;
        Ok(self.index)
    }
}

pub(crate) fn changes_after<'a>(snapshot: &'a ReadSnapshot<'_>, after: Revision) -> Cursor<'a> {
    let first = ChangePosition::new(after.next().0, 0).to_row_key().to_vec();
    snapshot.scan_uncached(Family::Revisions, &Span { lower: Some(first), upper: None })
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::{Importer, Version, VersionData};

    #[test]
    fn changes_in_many_windows_give_the_same_index_as_a_scan() {
        let mut rng = StdRng::seed_from_u64(1);
        let store = Arc::new(Store::open_in_memory(&backend::Options::in_memory()).expect("opens"));
        let mut importer = Importer::new(&store);
        for main in 2..500 {
            let held = Some(VersionData { create: 2, version: main, lease: 0, value: b"value" });
            let (key, held) = ([rng.random_range(0..60)], held.filter(|_| rng.random_ratio(2, 3)));
            importer.add(&Version { main, sub: 0, key: &key, held }).expect("added");
        }
        importer.finish_with_changes(Revision(499), None, &mut drop).expect("imported");
        let empty = KeyIndexLoader::begin(&store, Revision::FIRST, Revision::FIRST).expect("readable");
        let no_scan = |_: Vec<crate::IndexPart<'_>>| panic!("the history is scanned");
        let updated = Mvcc::open_with_index_loader(Arc::clone(&store), empty, 1, no_scan, &mut |_, _| {});
        let [updated, scanned] = [updated, Mvcc::open(store)].map(|mvcc| {
            let mut listed = Vec::new();
            mvcc.expect("opens").list_keys(b"", usize::MAX, &mut listed);
            listed
        });
        assert!(!scanned.is_empty() && updated == scanned);
    }
}
