//! The changes of the keyspace: returned by the writer immediately, or read from the rows later.
//!
//! INVARIANT: all changes of one revision are returned together, in the order in which they were made.

use backend::{Direction, Family, Span};
use bytes::Bytes;
use types::{EventKind, KeyRange, KeyValue, LeaseId, RangeEnd, RangeQuery, Revision};

use crate::key_index_cache::changes_after;
use crate::read::budget::ResponseBudget;
use crate::read::cache::StoredVersion;
use crate::read::range_query::{BytesArena, RangeEntry};
use crate::row::{ChangeKind, ChangePosition, ChangeTag, EventRecord, KeyMeta};
use crate::{Damage, Mvcc, ReadError};

/// A change of one key: one row of the history.
pub struct Change {
    pub(crate) key: Bytes,
    pub(crate) kind: ChangeKind,
    pub(crate) meta: KeyMeta,
    pub(crate) value: Bytes,
    /// The position of the version that this change replaced. The default for a created key.
    pub(crate) prev_revision: ChangePosition,
    pub(crate) note: ChangeTag,
    /// The previous change of the same key in the same overlay.
    pub(crate) previous: Option<usize>,
}

impl Change {
    /// The change in a row of the family `Revisions`, without its value.
    fn decode(row_key: &[u8], record: &[u8], keys: &mut BytesArena) -> Result<Self, Damage> {
        let (modified, EventRecord { kind, replaced: prev_revision, note, key }) =
            EventRecord::decode(row_key, record)?;
        let (key, meta) = (keys.store(key), KeyMeta { modified, ..KeyMeta::default() });
        Ok(Self { key, kind, meta, value: Bytes::new(), prev_revision, note, previous: None })
    }

    /// The key.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// The value. Empty for a deleted key.
    pub fn value(&self) -> &Bytes {
        &self.value
    }

    /// The revision of the change.
    pub fn revision(&self) -> Revision {
        self.meta.modified.revision()
    }

    /// Put or delete.
    pub fn kind(&self) -> EventKind {
        if self.kind == ChangeKind::Deleted { EventKind::Delete } else { EventKind::Put }
    }

    /// The number of writes since the key was created; 0 for a deletion.
    pub fn version(&self) -> u64 {
        self.meta.version
    }

    /// The revision of the version that this change replaced; 0 for a created key.
    pub fn prev_revision(&self) -> Revision {
        self.prev_revision.revision()
    }

    /// The note of the caller that made the change.
    pub fn note(&self) -> ChangeTag {
        self.note
    }

    /// Whether the key did not exist before.
    pub fn is_creation(&self) -> bool {
        self.kind == ChangeKind::Created
    }

    /// Whether it has its value and version; see [`Mvcc::changes_without_values`].
    pub fn is_loaded(&self) -> bool {
        self.kind == ChangeKind::Deleted || self.meta.version > 0
    }

    /// The state of the key after the change, with the given key and value. For a deletion, only key and revision are
    /// set.
    pub fn to_kv(&self, key: Bytes, value: Bytes) -> KeyValue {
        KeyValue {
            key,
            value,
            create_revision: Revision(self.meta.create),
            mod_revision: self.revision(),
            version: self.meta.version,
            lease: LeaseId(self.meta.lease),
        }
    }
}

/// The changes of one publication.
#[derive(Default)]
pub struct Changes {
    /// The revision before it.
    pub after: Revision,
    /// The revision after it; the same if nothing changed.
    pub until: Revision,
    /// The changes, oldest first. Empty if they were [spilled](Self::are_spilled).
    pub list: Vec<Change>,
}

impl Changes {
    /// Whether the changes are only in the history, because they were too large to keep.
    pub fn are_spilled(&self) -> bool {
        self.list.is_empty() && self.after < self.until
    }
}

/// Consecutive changes from the history.
pub struct HistoryChunk {
    /// The first revision in it.
    pub from: Revision,
    /// The last revision in it: all changes from `from` up to this one are included. Less than `from` if there are none
    /// yet.
    pub until: Revision,
    /// The changes, oldest first.
    pub list: Vec<Change>,
    /// The replaced version of each change, if requested; otherwise empty. See [`Mvcc::prev_kv`].
    pub previous: Vec<Option<KeyValue>>,
}

impl Mvcc {
    /// Visits those of the `changes` that were just published which come after the revision `after`, up to `until`. Spilled
    /// ones are read from their rows.
    pub fn for_each_change(
        &self,
        changes: &Changes,
        after: Revision,
        until: Revision,
        visit: &mut dyn FnMut(&Change),
    ) -> Result<(), ReadError> {
        if changes.are_spilled() {
            return self.for_each_stored_change(after, until, visit);
        }
        let end = |revision| changes.list.partition_point(|change| change.revision() <= revision);
        changes.list[end(after)..end(until)].iter().for_each(visit);
        Ok(())
    }

    /// Visits the changes that have rows, with their values, whether they are published or not.
    pub(crate) fn for_each_stored_change(
        &self,
        after: Revision,
        until: Revision,
        visit: &mut dyn FnMut(&Change),
    ) -> Result<(), ReadError> {
        let snapshot = self.store.snapshot();
        let (mut cursor, mut keys) = (changes_after(&snapshot, after), BytesArena::new());
        while let Some((row_key, record)) = cursor.row() {
            let mut change = Change::decode(row_key, record, &mut keys)?;
            if change.revision() > until {
                break;
            }
            if !change.is_loaded() {
                let stored = self.read_version(Some(&snapshot), &change.key, change.meta.modified)?;
                change = self.change_with_value(&change, stored)?;
            }
            visit(&change);
            cursor.step();
        }
        Ok(cursor.finish()?)
    }

    /// Returns all changes from a revision on, up to the last publication. Stops at the end of the revision in which
    /// `changes_max` changes or `bytes_max` bytes of keys and values are reached. A future revision returns nothing.
    pub fn changes(
        &self,
        from: Revision,
        changes_max: usize,
        bytes_max: usize,
        previous: bool,
    ) -> Result<HistoryChunk, ReadError> {
        let (mut chunk, _) = self.changes_without_values(from, 0, changes_max, bytes_max, |_| false)?;
        let mut bytes = 0;
        for change in std::mem::take(&mut chunk.list) {
            if bytes >= bytes_max && chunk.list.last().is_some_and(|last| last.revision() < change.revision())
            {
                chunk.until = Revision(change.revision().0 - 1);
                break;
            }
            let change = self.load_value(&change)?;
            bytes += change.key.len() + change.value.len();
            if previous {
                chunk.previous.push(self.prev_kv(&change)?);
            }
            chunk.list.push(change);
        }
        Ok(chunk)
    }

    /// Like [`Self::changes`], without reading any value: [`Self::load_value`] does that for the changes that are wanted.
    ///
    /// Starts with the change number `first` of its revision. Within a revision, it stops only before a change that
    /// `may_stop` accepts. The list then ends with a part of the revision after [`HistoryChunk::until`], and the returned number
    /// is the `first` for the rest of it; otherwise it is 0.
    pub fn changes_without_values(
        &self,
        from: Revision,
        first: u32,
        changes_max: usize,
        bytes_max: usize,
        may_stop: fn(&Change) -> bool,
    ) -> Result<(HistoryChunk, u32), ReadError> {
        let view = self.history_view();
        if from < view.compacted.unwrap_or_default() {
            return Err(ReadError::Compacted);
        }
        let until = view.revision.max(Revision(from.0.saturating_sub(1)));
        let mut chunk = HistoryChunk { from, until, list: Vec::new(), previous: Vec::new() };
        if from > until {
            return Ok((chunk, 0));
        }
        let span = Span {
            lower: Some(ChangePosition::new(from.0, first).to_row_key().to_vec()),
            upper: Some(ChangePosition::new(until.next().0, 0).to_row_key().to_vec()),
        };
        let mut cursor = view.snapshot.scan(Family::Revisions, &span, Direction::Forward);
        let (mut arena, mut bytes) = (BytesArena::new(), 0);
        while let Some((row_key, record)) = cursor.row() {
            let change = Change::decode(row_key, record, &mut arena)?;
            let modified = change.meta.modified;
            if (chunk.list.len() >= changes_max || bytes >= bytes_max)
                && let Some(last) = chunk.list.last()
            {
                let is_next = last.revision() < change.revision();
                if is_next || may_stop(&change) {
                    chunk.until = Revision(modified.main - 1);
                    return Ok((chunk, if is_next { 0 } else { modified.sub }));
                }
            }
            bytes += change.key.len();
            chunk.list.push(change);
            cursor.step();
        }
        cursor.finish()?;
        Ok((chunk, 0))
    }

    /// The same change with its value and version. Fails if it was compacted meanwhile.
    pub fn load_value(&self, change: &Change) -> Result<Change, ReadError> {
        let stored = if change.is_loaded() {
            Some(StoredVersion { meta: change.meta, value: change.value.clone() })
        } else {
            self.read_version(None, &change.key, change.meta.modified)?
        };
        self.change_with_value(change, stored)
    }

    /// Like [`Self::load_value`] for many changes, in place. Cheaper than one by one. Fails with [`ReadError::TooLarge`] if the
    /// values reach `bytes_max`.
    pub fn load_values<'a>(
        &self,
        changes: impl Iterator<Item = &'a mut Change>,
        bytes_max: usize,
    ) -> Result<(), ReadError> {
        let changes: Vec<_> = changes.filter(|change| !change.is_loaded()).collect();
        let wanted: Vec<_> = changes.iter().map(|change| (change.key(), change.meta.modified)).collect();
        let found = self.read_versions(&wanted, &ResponseBudget::new(bytes_max))?;
        for (change, stored) in changes.into_iter().zip(found) {
            *change = self.change_with_value(change, stored)?;
        }
        Ok(())
    }

    fn change_with_value(&self, change: &Change, stored: Option<StoredVersion>) -> Result<Change, ReadError> {
        match stored {
            Some(StoredVersion { meta, value }) => {
                Ok(Change { key: change.key.clone(), meta, value, ..*change })
            }
            None if change.revision() <= self.history_start() => Err(ReadError::Compacted),
            None => Err(Damage::missing_row(Family::Keys, &change.key).into()),
        }
    }

    /// [`Self::kv_before_revision`] of many changes, in their order. Cheaper than one by one. Fails with
    /// [`ReadError::TooLarge`] if the values reach `bytes_max`.
    pub fn kvs_before_revision(
        &self,
        changes: &[&Change],
        bytes_max: usize,
    ) -> Result<Vec<Option<KeyValue>>, ReadError> {
        let (compacted, budget) = (self.history_start(), ResponseBudget::new(bytes_max));
        let is_replaced_version = |change: &Change| {
            !change.is_creation()
                && change.prev_revision() < change.revision()
                && change.revision() > compacted
        };
        let replacing = changes.iter().filter(|change| is_replaced_version(change));
        let wanted: Vec<_> = replacing.map(|change| (change.key(), change.prev_revision)).collect();
        let mut found = self.read_versions(&wanted, &budget)?.into_iter();
        let before = |change: &&Change| {
            if is_replaced_version(change) {
                self.to_prev_kv(change, found.next().flatten())
            } else {
                let before = self.kv_before_revision(change)?;
                budget.consume(before.as_ref().map_or(0, |kv| kv.value.len()));
                budget.check_not_used_up().map(|()| before)
            }
        };
        changes.iter().map(before).collect()
    }

    /// Like [`Self::previous`], but the state before the whole revision. They differ if a transaction has changed the key
    /// twice: what it wrote first was never visible.
    pub fn kv_before_revision(&self, change: &Change) -> Result<Option<KeyValue>, ReadError> {
        if change.is_creation() || change.prev_revision() < change.revision() {
            return self.prev_kv(change);
        }
        let range = KeyRange { start: Bytes::copy_from_slice(&change.key), end: RangeEnd::Single };
        let at = Some(Revision(change.revision().0 - 1));
        match self
            .history_view()
            .range(&RangeQuery { at, ..RangeQuery::new(range) }, &ResponseBudget::unlimited())
        {
            Ok(mut reply) => Ok(reply.kvs.pop()),
            Err(ReadError::Compacted) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The state of the key before a change. `None` if it did not exist, or if the previous revision has been
    /// compacted.
    pub fn prev_kv(&self, change: &Change) -> Result<Option<KeyValue>, ReadError> {
        if change.kind == ChangeKind::Created || change.revision() <= self.history_start() {
            return Ok(None);
        }
        self.to_prev_kv(change, self.read_version(None, &change.key, change.prev_revision)?)
    }

    fn to_prev_kv(
        &self,
        change: &Change,
        stored: Option<StoredVersion>,
    ) -> Result<Option<KeyValue>, ReadError> {
        match stored {
            Some(StoredVersion { meta, value }) => Ok(Some(
                RangeEntry { key: Bytes::copy_from_slice(&change.key), meta, value: Some(value) }.into_kv(),
            )),
            // A concurrent sweep removed the row.
            None if change.revision() <= self.history_start() => Ok(None),
            None => Err(Damage::missing_row(Family::Keys, &change.key).into()),
        }
    }
}
