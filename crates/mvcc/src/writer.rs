//! The writer: many requests, one batch, one publication.
//!
//! A request is either executed completely or rejected completely. Only the writer itself sees its changes until
//! [`Writer::publish`].

mod overlay;
mod overlay_view;
mod spill;

use backend::{Batch, Family};
use bytes::Bytes;
use parking_lot::MutexGuard;
use types::{
    DeleteRange, DeleteReply, KeyRange, KeyValue, LeaseId, Put, PutReply, RangeQuery, RangeReply, Revision,
    Txn, TxnReply,
};

use self::overlay::Overlay;
use self::overlay_view::OverlayView;
use self::spill::Spill;
use crate::events::{Change, Changes};
use crate::read::budget::ResponseBudget;
use crate::read::deletions::DeletionLog;
use crate::read::range_query::{self, KeySource, RangeEntry};
use crate::read::view::resolve_revision;
use crate::row::{self, ChangeKind, ChangePosition, ChangeTag, EventRecord, KeyMeta, VersionRecord};
use crate::{Mvcc, ReadError, RequestError, WriteError, txn};

/// What the two rows of a change take in a batch besides its key and value, at most.
const ROWS_OVERHEAD_BYTES: usize = 96;
/// Space in a batch for the rows that follow those of the changes, such as the applied index.
const OTHER_ROWS_BYTES: usize = 512;
/// The memory of a change in the overlay and among the lease moves, besides its key and value.
const CHANGE_BYTES: usize = 256;

/// Writes to a keyspace. If it is dropped without [`Writer::publish`], nothing has changed.
pub struct Writer<'a> {
    mvcc: &'a Mvcc,
    _lock: MutexGuard<'a, ()>,
    overlay: Overlay,
    /// The published revision.
    base: Revision,
    revision: Revision,
    compacted_revision: Option<Revision>,
    /// The compacted revision before the last call of `compact`, if there was one.
    previous: Option<Revision>,
    /// The number of changes that are already in a batch.
    staged: usize,
    unstaged_bytes: usize,
    /// The number of changes of the request in progress, which will have the next revision.
    request_changes: u32,
    spill: Spill<'a>,
    moves: Vec<LeaseMove>,
    /// For each deletion in the overlay, the revision at which the key had been created. Incomplete after a spill.
    deleted_creates: Vec<u64>,
    /// For the rows in responses.
    budget: ResponseBudget,
    /// Whether the responses lack rows.
    lacks_rows: bool,
}

/// A change of one key, with a note. Deleting a key that does not exist has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEdit {
    /// The key.
    pub key: Bytes,
    /// The new value and lease, or `None` to delete the key.
    pub content: Option<(Bytes, LeaseId)>,
    /// The note of the change.
    pub note: ChangeTag,
}

impl KeyEdit {
    /// The deletion of `key`, without a note.
    pub fn delete(key: Bytes) -> Self {
        Self { key, content: None, note: ChangeTag::default() }
    }
}

/// A change of the lease that a key is attached to, including by deletion of the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseMove {
    /// The key.
    pub key: Bytes,
    /// The previous lease, if any.
    pub source: LeaseId,
    /// The new lease, if any.
    pub target: LeaseId,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(mvcc: &'a Mvcc) -> Self {
        let lock = mvcc.writer_lock.lock();
        let state = mvcc.state.read();
        let (revision, compacted_revision) = (state.revision, state.compacted);
        drop(state);
        Self {
            mvcc,
            _lock: lock,
            overlay: Overlay::default(),
            base: revision,
            revision,
            compacted_revision,
            previous: None,
            staged: 0,
            unstaged_bytes: 0,
            request_changes: 0,
            spill: Spill::default(),
            moves: Vec::new(),
            deleted_creates: Vec::new(),
            budget: ResponseBudget::unlimited(),
            lacks_rows: false,
        }
    }

    /// The revision of the last change, including unpublished ones.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The compacted revision, including an unpublished compaction; 0 before the first compaction.
    pub fn compacted_revision(&self) -> Revision {
        self.compacted_revision.unwrap_or_default()
    }

    /// Limits the rows that the following requests read only for their responses, in bytes. If they exceed this, they
    /// are missing in the responses. With 0 they are not read. By default, there is no limit.
    pub fn limit_response_bytes(&mut self, bytes_max: usize) {
        self.budget = ResponseBudget::new(bytes_max);
    }

    /// Like [`Self::limit_response_bytes`] for the memory of the rows, which is more than their size in a response.
    pub fn limit_response_memory(&mut self, bytes_max: usize) {
        self.budget = ResponseBudget::for_memory(bytes_max);
    }

    /// What is left of the limit.
    pub fn response_bytes_left(&self) -> usize {
        self.budget.remaining_bytes()
    }

    /// Whether responses since the last call lack rows.
    pub fn take_rows_omitted_flag(&mut self) -> bool {
        std::mem::take(&mut self.lacks_rows)
    }

    /// All changes so far, oldest first.
    pub fn changes(&self) -> &[Change] {
        self.overlay.changes()
    }

    /// Writes a key. Does not check whether the lease exists.
    pub fn put(&mut self, put: &Put) -> Result<PutReply, WriteError> {
        let reply = self.put_in_request(put)?;
        self.end_request();
        Ok(reply)
    }

    /// Deletes a range. If no key is deleted, the revision does not change.
    pub fn delete_range(&mut self, delete: &DeleteRange) -> Result<DeleteReply, WriteError> {
        let reply = self.delete_in_request(delete)?;
        self.end_request();
        Ok(reply)
    }

    /// Makes many changes at a single revision, in the given order. Does not check whether the leases exist.
    pub fn apply_edits(&mut self, edits: Vec<KeyEdit>) {
        for edit in edits {
            self.push_edit(edit);
        }
        self.end_request();
    }

    /// Like [`Self::apply_edits`] for one change after the other, which can be spilled. [`Self::end_request`] must follow.
    pub fn apply_edit(&mut self, edit: KeyEdit) -> Result<(), WriteError> {
        self.push_edit(edit);
        self.spill_if_full()
    }

    /// Completes the revision of the last calls of [`Self::apply_edit`], if they have changed anything.
    pub fn end_request(&mut self) {
        (self.revision, self.request_changes) = (self.request_revision(), 0);
    }

    /// Returns the lease changes since the last call, in order.
    pub fn take_lease_moves(&mut self) -> Vec<LeaseMove> {
        std::mem::take(&mut self.moves)
    }

    /// Executes a transaction. It is rejected if an operation of a selected branch uses a lease that does not exist.
    pub fn txn(&mut self, txn: &Txn, lease_exists: &dyn Fn(LeaseId) -> bool) -> Result<TxnReply, WriteError> {
        let plan = txn::select_branches(self, txn)?;
        txn::validate_ops(self, txn, &plan, lease_exists)?;
        let reply = txn::execute(self, txn, &plan)?;
        self.end_request();
        Ok(reply)
    }

    /// Reads a range, including the unpublished changes of this writer.
    pub fn range(&self, query: &RangeQuery) -> Result<RangeReply, WriteError> {
        Ok(self.range_with_budget(query, &ResponseBudget::unlimited())?)
    }

    /// The first pairs of a range, without counting the others. It does not see a request that is in progress.
    pub fn first_kvs(
        &self,
        range: &KeyRange,
        limit: usize,
        keys_only: bool,
    ) -> Result<Vec<KeyValue>, WriteError> {
        Ok(range_query::first_kvs(
            &self.view_at(self.revision),
            range,
            limit,
            keys_only,
            &ResponseBudget::unlimited(),
        )?)
    }

    /// Compacts the history before `revision`. Readers see it after the publication; later sweeps delete the rows.
    pub fn compact(&mut self, revision: i64) -> Result<(), WriteError> {
        // etcd allows one compaction at revision 0, if the keyspace was never compacted.
        let Ok(target) = u64::try_from(revision).map(Revision) else {
            return Err(RequestError::Compacted.into());
        };
        if self.compacted_revision.is_some_and(|compacted| target <= compacted) {
            return Err(RequestError::Compacted.into());
        }
        if target > self.revision {
            return Err(RequestError::FutureRevision.into());
        }
        self.previous = Some(self.compacted_revision());
        self.compacted_revision = Some(target);
        Ok(())
    }

    /// Raises the revision by `revisions` and compacts all history before that. This is for a keyspace that was
    /// restored from a backup: clients that saw later revisions must not mistake new changes for ones that they know.
    pub fn bump_revision(&mut self, revisions: u64) -> Result<(), WriteError> {
        let target = self.revision.0.checked_add(revisions).filter(|target| i64::try_from(*target).is_ok());
        self.revision = Revision(target.ok_or(RequestError::FutureRevision)?);
        self.compacted_revision = Some(self.revision);
        self.previous = self.compacted_revision;
        Ok(())
    }

    /// The published keys that were last modified after `revision`. This visits all keys in memory.
    pub fn keys_modified_after(&self, revision: Revision) -> Vec<Bytes> {
        let (mut keys, later) = (Vec::new(), ChangePosition::new(revision.next().0, 0));
        self.mvcc.state.read().index.ascend(&[], &mut |key, meta| {
            if meta.modified >= later {
                keys.push(Bytes::copy_from_slice(key));
            }
            std::ops::ControlFlow::Continue(())
        });
        keys
    }

    /// Adds the rows of all changes that are not in a batch yet to `batch`, with the new revisions.
    pub fn stage(&mut self, batch: &mut Batch<'_>) {
        stage_changes(&self.overlay.changes()[self.staged..], batch);
        if !self.spill.unstaged.is_empty() {
            stage_changes(&self.spill.unstaged, batch);
        }
        self.mark_staged();
        if self.revision != self.base {
            let revision = row::encode_meta_numbers(row::META_REVISION, &[self.revision.0]);
            batch.put(Family::Meta, row::META_REVISION, &revision);
        }
        if let Some(previous) = self.previous {
            let previous =
                row::encode_meta_numbers(row::META_PREVIOUS, &[self.compacted_revision().0, previous.0]);
            batch.put(Family::Meta, row::META_PREVIOUS, &previous);
            let compacted = row::encode_meta_numbers(row::META_COMPACTED, &[self.compacted_revision().0]);
            batch.put(Family::Meta, row::META_COMPACTED, &compacted);
        }
    }

    /// Makes all changes visible to readers at once, and returns them. The batch into which they were staged must have
    /// been written.
    pub fn publish(self) -> Changes {
        debug_assert_eq!(self.staged, self.overlay.changes().len(), "published before it was staged");
        let mut state = self.mvcc.state.write();
        debug_assert_eq!(state.revision, self.base, "another writer has published");
        let has_spilled = self.has_spilled();
        let count = self.staged as u64 + self.spill.deleted.remove_from(&mut state.index);
        for change in self.overlay.newest_changes() {
            if change.kind == ChangeKind::Deleted {
                state.index.remove(&change.key);
            } else {
                state.index.insert(&change.key, &change.meta);
            }
        }
        if has_spilled {
            state.deletions = DeletionLog::new(self.revision);
        } else {
            let deletions = self.overlay.changes().iter().filter(|change| change.kind == ChangeKind::Deleted);
            for (create, change) in self.deleted_creates.iter().zip(deletions) {
                state.deletions.push(&change.key, *create, change.revision());
            }
            state.deletions.trim(self.compacted_revision.unwrap_or_default(), self.mvcc.store.memory_bytes());
        }
        state.revision = self.revision;
        state.compacted = self.compacted_revision;
        self.mvcc.update_revision_atomics(&state);
        drop(state);
        self.mvcc.cache.record_changes(self.overlay.changes());
        self.mvcc.published_changes.fetch_add(count, std::sync::atomic::Ordering::Relaxed);
        let list = if has_spilled { Vec::new() } else { self.overlay.into_changes() };
        Changes { after: self.base, until: self.revision, list }
    }

    /// Like [`Writer::range`], within a limit.
    pub(crate) fn range_with_budget(
        &self,
        query: &RangeQuery,
        budget: &ResponseBudget,
    ) -> Result<RangeReply, ReadError> {
        match self.resolve_revision(query.at)? {
            None => range_query::execute_range(&self.latest_view(), query, budget),
            // Up to the base revision, the published state is complete.
            Some(at) if at <= self.base => {
                range_query::execute_range(&self.mvcc.view().at_revision(at), query, budget)
            }
            Some(at) => range_query::execute_range(&self.view_at(at), query, budget),
        }
    }

    /// Reads rows that are only needed for a response. `None` if they exceed the budget.
    pub(crate) fn read_for_response<T>(
        &mut self,
        read: impl FnOnce(&Self, &ResponseBudget) -> Result<T, ReadError>,
    ) -> Result<Option<T>, ReadError> {
        match self.budget.check_not_used_up().and_then(|()| read(self, &self.budget)) {
            Err(ReadError::TooLarge) => {
                self.lacks_rows = true;
                Ok(None)
            }
            shown => shown.map(Some),
        }
    }

    /// Checks whether a revision can be read now.
    pub(crate) fn resolve_revision(&self, at: Option<Revision>) -> Result<Option<Revision>, ReadError> {
        resolve_revision(at, self.revision, self.compacted_revision).map(|revision| at.and(Some(revision)))
    }

    /// The published state with all changes of this writer.
    pub(crate) fn latest_view(&self) -> OverlayView<'_> {
        self.view_at(Revision(u64::MAX))
    }

    fn view_at(&self, revision: Revision) -> OverlayView<'_> {
        OverlayView { writer: self, until: ChangePosition::last_in_revision(revision) }
    }

    /// Whether the key exists now.
    pub fn key_exists(&self, key: &[u8]) -> bool {
        self.current_meta(key).is_some()
    }

    pub(crate) fn put_in_request(&mut self, put: &Put) -> Result<PutReply, WriteError> {
        let key = put.key.as_bytes();
        let current = self.current_meta(key);
        if current.is_none() && (put.ignore_value || put.ignore_lease) {
            return Err(RequestError::KeyNotFound.into());
        }
        let replaced = current.filter(|_| put.prev_kv || put.ignore_value);
        let mut replaced = replaced.map(|meta| RangeEntry { key: key.clone(), meta, value: None });
        let value = match &mut replaced {
            Some(entry) if put.ignore_value => {
                self.latest_view().fetch_missing_values(&mut [entry], &ResponseBudget::unlimited())?;
                entry.value.clone().unwrap_or_default()
            }
            _ => put.value.clone(),
        };
        let prev_kv = match replaced.filter(|_| put.prev_kv) {
            Some(mut entry) => {
                let complete = |writer: &Self, budget: &ResponseBudget| {
                    range_query::fill_values(&writer.latest_view(), std::slice::from_mut(&mut entry), budget)
                };
                self.read_for_response(complete)?.map(|()| entry.into_kv())
            }
            None => None,
        };
        let lease = current.filter(|_| put.ignore_lease).map_or(put.lease.0, |meta| meta.lease);
        self.push_version(key, value, lease, current, ChangeTag::default());
        self.spill_if_full()?;
        Ok(PutReply { prev_kv })
    }

    pub(crate) fn delete_in_request(&mut self, delete: &DeleteRange) -> Result<DeleteReply, WriteError> {
        let mut reply = DeleteReply { deleted: 0, prev_kvs: Vec::new() };
        if delete.prev_kv {
            let read = |writer: &Self, budget: &ResponseBudget| {
                range_query::first_kvs(&writer.latest_view(), &delete.range, usize::MAX, false, budget)
            };
            reply.prev_kvs = self.read_for_response(read)?.unwrap_or_default();
        }
        let mut rest = Some(delete.range.clone());
        while let Some(range) = rest {
            let page;
            (page, rest) = range_query::next_page(&self.latest_view(), range, false)?;
            self.spill.next_ranks = self.consecutive_ranks(&page).unwrap_or_default();
            for entry in page {
                reply.deleted += 1;
                self.push_tombstone(entry.key, &entry.meta, ChangeTag::default());
                self.spill_if_full()?;
            }
        }
        Ok(reply)
    }

    fn push_edit(&mut self, KeyEdit { key, content, note }: KeyEdit) {
        match (content, self.current_meta(&key)) {
            (Some((value, lease)), current) => self.push_version(&key, value, lease.0, current, note),
            (None, Some(meta)) => self.push_tombstone(key, &meta, note),
            (None, None) => {}
        }
    }

    fn push_version(
        &mut self,
        key: &Bytes,
        value: Bytes,
        lease: i64,
        current: Option<KeyMeta>,
        note: ChangeTag,
    ) {
        let modified = self.next_position();
        let (kind, create, version) = match current {
            Some(meta) => (ChangeKind::Updated, meta.create, meta.version.saturating_add(1)),
            None => (ChangeKind::Created, modified.main, 1),
        };
        let replaced = current.map_or_default(|meta| meta.modified);
        self.record_lease_move(key, current.map_or(0, |meta| meta.lease), lease);
        let meta = KeyMeta { modified, create, version, lease };
        self.push(Change {
            key: key.clone(),
            kind,
            meta,
            value,
            prev_revision: replaced,
            note,
            previous: None,
        });
    }

    fn push_tombstone(&mut self, key: Bytes, current: &KeyMeta, note: ChangeTag) {
        self.record_lease_move(&key, current.lease, 0);
        if !self.has_spilled() {
            self.deleted_creates.push(current.first_revision());
        }
        let meta = KeyMeta { modified: self.next_position(), ..KeyMeta::default() };
        let (kind, prev_revision) = (ChangeKind::Deleted, current.modified);
        self.push(Change { key, kind, meta, value: Bytes::new(), prev_revision, note, previous: None });
    }

    fn push(&mut self, change: Change) {
        self.unstaged_bytes += CHANGE_BYTES + change.key.len() + change.value.len() + rows_bytes(&change);
        if self.has_spilled() && change.kind == ChangeKind::Deleted && change.prev_revision() <= self.base {
            let rank = self
                .spill
                .next_ranks
                .next()
                .unwrap_or_else(|| self.mvcc.state.read().index.rank(&change.key));
            debug_assert_eq!(rank, self.mvcc.state.read().index.rank(&change.key));
            self.spill.deleted.insert(rank, change.revision());
            self.spill.unstaged.push(change);
        } else {
            self.overlay.push(change);
        }
    }

    fn mark_staged(&mut self) {
        (self.staged, self.unstaged_bytes) = (self.overlay.changes().len(), 0);
        self.spill.unstaged.clear();
    }

    fn record_lease_move(&mut self, key: &Bytes, source: i64, target: i64) {
        if source != target {
            let (source, target) = (LeaseId(source), LeaseId(target));
            self.moves.push(LeaseMove { key: key.clone(), source, target });
        }
    }

    /// The revision that the request in progress has seen or created so far.
    pub(crate) fn request_revision(&self) -> Revision {
        if self.request_changes == 0 { self.revision } else { self.revision.next() }
    }

    fn next_position(&mut self) -> ChangePosition {
        let position = ChangePosition::new(self.revision.next().0, self.request_changes);
        self.request_changes = position.sub.checked_add(1).expect("a request makes fewer than 2^32 changes");
        position
    }

    fn current_meta(&self, key: &[u8]) -> Option<KeyMeta> {
        self.latest_view().get(key)
    }
}

/// Adds the two rows of each change to `batch`.
fn stage_changes(changes: &[Change], batch: &mut Batch<'_>) {
    let (mut row_key, mut record) = (Vec::new(), Vec::new());
    batch.reserve(changes.iter().map(rows_bytes).sum::<usize>() + OTHER_ROWS_BYTES);
    for change in changes {
        let KeyMeta { modified, create, version, lease } = change.meta;
        row::row_key(&change.key, modified, &mut row_key);
        VersionRecord { kind: change.kind, create, version, lease, value: &change.value }
            .encode(&row_key, &mut record);
        batch.put(Family::Keys, &row_key, &record);
        let row_key = modified.to_row_key();
        let Change { kind, prev_revision, note, key, .. } = change;
        EventRecord { kind: *kind, replaced: *prev_revision, note: *note, key }.encode(&row_key, &mut record);
        batch.put(Family::Revisions, &row_key, &record);
    }
}

fn rows_bytes(change: &Change) -> usize {
    2 * change.key.len() + change.value.len() + ROWS_OVERHEAD_BYTES
}
