//! The keyspace: the state that readers and the writer share, and how it is loaded at start.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use backend::{Family, ReadSnapshot, Span, Store};
use parking_lot::{Mutex, RwLock};
use types::{KeyRange, KeyValue, LeaseId, RangeQuery, RangeReply, Revision, Txn, TxnReply};

use crate::index::Index;
use crate::read::budget::ResponseBudget;
use crate::read::cache::ValueCache;
use crate::read::count_cache::RangeCountCache;
use crate::read::range_query;
use crate::read::view::{KeyspaceView, PublishedState, resolve_revision};
use crate::row::{self, ChangeKind, VersionRecord};
use crate::version::snapshot_revision;
use crate::{
    Damage, KeyIndexLoader, OpenError, ReadError, Writer, history, key_index_cache, txn, uncommitted,
};

/// How often a single read is repeated after a concurrent sweep removed its row, before it takes the lock.
const SINGLE_TRIES_MAX: usize = 2;

/// The keyspace of one member. Supports any number of reading threads, one writer and one sweep.
pub struct Mvcc {
    pub(crate) store: Arc<Store>,
    pub(crate) state: RwLock<PublishedState>,
    pub(crate) cache: ValueCache,
    pub(crate) page_counts: RangeCountCache,
    /// Held by the writer.
    pub(crate) writer_lock: Mutex<()>,
    /// Held for writing while the store has uncommitted rows.
    pub(crate) spill_lock: RwLock<()>,
    /// Held by the sweep. It has the hash that is computed before the rows are removed.
    pub(crate) sweep_hash: Mutex<Option<crate::hash::HistoryHash>>,
    pub(crate) row_hashes: Mutex<crate::hash::all_rows::RowHashes>,
    // Copies of values in `state` that can be read without waiting.
    revision: AtomicU64,
    compacted_revision: AtomicU64,
    key_count: AtomicU64,
    pub(crate) published_changes: AtomicU64,
    /// The upper bound of [`Self::history_start`].
    released_revision: AtomicU64,
}

/// A range of keys whose part of the index can be read separately.
pub struct IndexPart<'a> {
    store: &'a Store,
    span: Span,
    revision: Revision,
}

/// A part of the index that was read.
pub struct LoadedIndexPart {
    index: Index,
}

impl IndexPart<'_> {
    /// Reads this part. This can take long.
    pub fn read(self) -> Result<LoadedIndexPart, OpenError> {
        load_index(&self.store.snapshot(), &self.span, self.revision)
    }
}

impl Mvcc {
    /// Opens the keyspace and rebuilds the index from the store.
    pub fn open(store: Arc<Store>) -> Result<Self, OpenError> {
        Self::open_with_index_loader(
            store,
            None,
            1,
            |parts| parts.into_iter().map(IndexPart::read).collect(),
            &mut |_, _| {},
        )
    }

    /// Like [`Mvcc::open`], but from its key index cache, or in up to `parts_max` parts, which `read` can read
    /// on several threads and must return in order. Then calls `leased` for every key that is attached to a lease, in
    /// key order.
    pub fn open_with_index_loader(
        store: Arc<Store>,
        index_cache: Option<KeyIndexLoader>,
        parts_max: usize,
        read: impl FnOnce(Vec<IndexPart<'_>>) -> Vec<Result<LoadedIndexPart, OpenError>>,
        leased: &mut dyn FnMut(LeaseId, &[u8]),
    ) -> Result<Self, OpenError> {
        uncommitted::remove_uncommitted_rows(&store, &|_| {})?;
        let state = load_state(&store, index_cache, parts_max, read)?;
        key_index_cache::for_each_leased_key(&state.index, leased);
        Ok(Self::from_state(ValueCache::new(store.value_cache_bytes()), store, state))
    }

    /// The history as it is now, which no later compaction changes. It serves only the methods that read changes, because it
    /// has no live keys. While it exists, the database keeps its rows.
    #[must_use]
    pub fn pin_history(&self) -> Self {
        let state = self.state.read();
        let store = Arc::new(self.store.read_only_view());
        let pinned = PublishedState::new(Index::new(), state.revision, Some(self.history_start()));
        Self::from_state(ValueCache::new(0), store, pinned)
    }

    fn from_state(cache: ValueCache, store: Arc<Store>, state: PublishedState) -> Self {
        let mvcc = Self {
            cache,
            spill_lock: RwLock::new(()),
            page_counts: RangeCountCache::default(),
            store,
            revision: AtomicU64::new(0),
            compacted_revision: AtomicU64::new(0),
            key_count: AtomicU64::new(0),
            published_changes: AtomicU64::new(0),
            released_revision: AtomicU64::new(u64::MAX),
            state: RwLock::new(state),
            writer_lock: Mutex::new(()),
            sweep_hash: Mutex::default(),
            row_hashes: Mutex::default(),
        };
        mvcc.update_revision_atomics(&mvcc.state.read());
        mvcc
    }

    /// The revision of the last published change.
    pub fn revision(&self) -> Revision {
        Revision(self.revision.load(Ordering::Acquire))
    }

    /// The compacted revision; 0 before the first compaction.
    pub fn compacted_revision(&self) -> Revision {
        Revision(self.compacted_revision.load(Ordering::Acquire))
    }

    /// The compacted revision for the methods that read changes. It never decreases, and no sweep passes it. It is the same as
    /// [`Self::compacted_revision`], unless [`Self::retain_history`] was called.
    pub fn history_start(&self) -> Revision {
        self.compacted_revision().min(Revision(self.released_revision.load(Ordering::Acquire)))
    }

    /// Keeps the changes that later compactions cover readable until [`Self::release_history`]. No writer may exist during this
    /// call. The results of requests do not depend on it.
    pub fn retain_history(&self) {
        self.released_revision.store(self.history_start().0, Ordering::Release);
    }

    /// Lets [`Self::history_start`] advance up to `revision`.
    pub fn release_history(&self, revision: Revision) {
        self.released_revision.fetch_max(revision.0, Ordering::AcqRel);
    }

    /// Like [`Self::view`], back to [`Self::history_start`].
    pub(crate) fn history_view(&self) -> KeyspaceView<'_> {
        let mut view = self.view();
        // Read after the snapshot, which therefore has all rows from there on.
        view.compacted = view.compacted.min(Some(self.history_start()));
        view
    }

    /// The number of keys.
    pub fn key_count(&self) -> u64 {
        self.key_count.load(Ordering::Acquire)
    }

    /// The number of puts and deleted keys since the keyspace was opened. A revision can have many.
    pub fn published_changes(&self) -> u64 {
        self.published_changes.load(Ordering::Relaxed)
    }

    /// The number of keys in a range. The cost does not depend on the result.
    pub fn count(&self, range: &KeyRange) -> u64 {
        self.state.read().index.count(range)
    }

    /// The approximate memory used by the index of live keys, in bytes. Cheap.
    pub fn index_bytes(&self) -> usize {
        self.state.read().index.memory_bytes()
    }

    /// Reads a range. Also returns the current revision.
    pub fn range(&self, query: &RangeQuery) -> Result<(Revision, RangeReply), ReadError> {
        self.range_with_byte_limit(query, usize::MAX)
    }

    /// Like [`Mvcc::range`], with a limit for the size of several pairs in bytes: [`ReadError::TooLarge`].
    pub fn range_with_byte_limit(
        &self,
        query: &RangeQuery,
        bytes_max: usize,
    ) -> Result<(Revision, RangeReply), ReadError> {
        self.range_with_budget(query, &ResponseBudget::new(bytes_max))
    }

    /// Like [`Self::range_with_byte_limit`]. If the query has a limit and its result is too large, returns fewer pairs and that there
    /// are more. Clients that read page by page continue after the last one.
    pub fn range_or_truncate(
        &self,
        query: &RangeQuery,
        bytes_max: usize,
    ) -> Result<(Revision, RangeReply), ReadError> {
        self.range_with_budget(query, &ResponseBudget::with_truncation(bytes_max))
    }

    fn range_with_budget(
        &self,
        query: &RangeQuery,
        budget: &ResponseBudget,
    ) -> Result<(Revision, RangeReply), ReadError> {
        if query.at.is_none()
            && let Some(key) = query.range.as_single()
        {
            return self.read_single_key(key, query);
        }
        let view = self.view();
        let reply = view.range(query, budget)?;
        Ok((view.revision, reply))
    }

    /// The first pairs of a range at the revision `at`, without counting the others. They are limited to `bytes_max`.
    pub fn first_kvs(
        &self,
        range: &KeyRange,
        at: Revision,
        limit: usize,
        keys_only: bool,
        bytes_max: usize,
    ) -> Result<Vec<KeyValue>, ReadError> {
        let view = self.view();
        let at = resolve_revision(Some(at), view.revision, view.compacted)?;
        range_query::first_kvs(
            &view.at_revision(at),
            range,
            limit,
            keys_only,
            &ResponseBudget::new(bytes_max),
        )
    }

    /// Answers a transaction for which [`Txn::is_read_only`] is true, at a single revision. Ignores operations that are
    /// not reads. The pairs in all responses together are limited to `bytes_max`.
    pub fn read_txn(&self, txn: &Txn, bytes_max: usize) -> Result<(Revision, TxnReply), ReadError> {
        debug_assert!(txn.is_read_only(), "a transaction that writes goes through the log");
        let view = self.view();
        let reply = txn::execute_read_only(&view, txn, &ResponseBudget::new(bytes_max))?;
        Ok((view.revision, reply))
    }

    /// Starts a writer. Waits for the previous one to end.
    pub fn begin_write(&self) -> Writer<'_> {
        Writer::new(self)
    }

    /// A consistent view of the published state.
    pub(crate) fn view(&self) -> KeyspaceView<'_> {
        let state = self.state.read();
        // Taken under the lock, before any sweep for a later compaction can start. So the snapshot contains every row
        // that can be read at this revision, however long the read takes.
        let snapshot = self.store.snapshot();
        KeyspaceView::new(self, snapshot, &state)
    }

    /// Updates the copies of the state's values. The caller holds the lock of the state.
    pub(crate) fn update_revision_atomics(&self, state: &PublishedState) {
        debug_assert!(state.revision >= self.revision(), "the revision went back");
        debug_assert!(state.compacted.unwrap_or_default() <= state.revision, "compacted beyond the revision");
        self.revision.store(state.revision.0, Ordering::Release);
        self.compacted_revision.store(state.compacted.unwrap_or_default().0, Ordering::Release);
        self.key_count.store(state.index.len(), Ordering::Release);
    }

    /// Reads the current version of one key, the most frequent read: one index lookup and one row.
    fn read_single_key(&self, key: &[u8], query: &RangeQuery) -> Result<(Revision, RangeReply), ReadError> {
        for _ in 0..SINGLE_TRIES_MAX {
            let (revision, meta) = {
                let state = self.state.read();
                (state.revision, state.index.get(key))
            };
            if let Some(reply) = history::read_single_key(self, key, meta, query)? {
                return Ok((revision, reply));
            }
        }
        let state = self.state.read();
        let reply = history::read_single_key(self, key, state.index.get(key), query)?;
        let reply = reply.ok_or_else(|| Damage::missing_row(Family::Keys, key))?;
        Ok((state.revision, reply))
    }
}

fn load_state(
    store: &Store,
    index_cache: Option<KeyIndexLoader>,
    parts_max: usize,
    read: impl FnOnce(Vec<IndexPart<'_>>) -> Vec<Result<LoadedIndexPart, OpenError>>,
) -> Result<PublishedState, OpenError> {
    let snapshot = store.snapshot();
    let revision = snapshot_revision(&snapshot)?;
    let compacted = match snapshot.get(Family::Meta, row::META_COMPACTED)? {
        Some(record) => {
            let [compacted] = row::decode_meta_numbers(row::META_COMPACTED, &record)?;
            Some(Revision(compacted))
        }
        None => None,
    };
    if compacted.unwrap_or_default() > revision {
        return Err(Damage::new("compacted beyond the revision", Family::Meta, row::META_COMPACTED).into());
    }
    if let Some(index_cache) = index_cache {
        let index = index_cache.into_index(&snapshot)?;
        return Ok(PublishedState::new(index, revision, compacted));
    }
    let part = |span| IndexPart { store, span, revision };
    let read = read(split_key_spans(store, parts_max)?.into_iter().map(part).collect());
    let parts = read.into_iter().map(|part| Ok(part?.index)).collect::<Result<_, OpenError>>()?;
    Ok(PublishedState::new(Index::concat(parts), revision, compacted))
}

/// Splits all keys into up to `parts_max` spans of similar size. The rows of a key are never split.
fn split_key_spans(store: &Store, parts_max: usize) -> Result<Vec<Span>, OpenError> {
    let mut dividers = Vec::new();
    for row_key in store.split_points(Family::Keys, parts_max)? {
        dividers.push(row::user_key_prefix(&row_key)?.to_vec());
    }
    dividers.dedup();
    let bounds = |at: usize| Span {
        lower: at.checked_sub(1).and_then(|before| dividers.get(before).cloned()),
        upper: dividers.get(at).cloned(),
    };
    Ok((0..=dividers.len()).map(bounds).collect())
}

/// Reads the newest row of every key, skipping the older ones.
fn load_index(
    snapshot: &ReadSnapshot<'_>,
    span: &Span,
    revision: Revision,
) -> Result<LoadedIndexPart, OpenError> {
    let mut index = Index::new();
    let mut cursor = snapshot.scan_bulk(Family::Keys, span);
    let (mut prefix, mut key) = (Vec::new(), Vec::new());
    while let Some((row_key, record)) = cursor.row() {
        prefix.clear();
        prefix.extend_from_slice(row::user_key_prefix(row_key)?);
        row::unescape_user_key(&prefix, &mut key)?;
        let position = row::decode_position(row_key)?;
        if position.revision() > revision {
            return Err(Damage::new("a row is newer than the current revision", Family::Keys, row_key).into());
        }
        let record = VersionRecord::decode(row_key, record)?;
        if record.kind != ChangeKind::Deleted {
            index.insert(&key, &record.meta(position));
        }
        history::skip_key(&mut cursor, &prefix);
    }
    cursor.finish()?;
    Ok(LoadedIndexPart { index })
}
