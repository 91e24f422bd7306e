//! Consistent reads: a snapshot of the database, unaffected by later writes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use rocksdb::{ReadOptions, Snapshot};

use crate::read::cached::{self, read_error};
use crate::{Cursor, DBPinnableSlice, Direction, Family, Span, Store, StoreError};

/// A scan over all rows reads ahead in each of its files, by this part of the store's memory, and at most this many bytes.
const READ_AHEAD_DIVISOR: usize = 32;
const READ_AHEAD_BYTES_MAX: usize = 2 << 20;

/// A snapshot of the database. All reads through it see the same state.
pub struct ReadSnapshot<'a> {
    store: &'a Store,
    // `None` in a frozen store, which has its own.
    snapshot: Option<Arc<Snapshot<'a>>>,
    fills_cache: bool,
}

impl<'a> ReadSnapshot<'a> {
    pub(crate) fn new(store: &'a Store) -> Self {
        let snapshot = store.frozen.is_none().then(|| Arc::new(store.database().snapshot()));
        Self { store, snapshot, fills_cache: true }
    }

    /// The same snapshot, whose reads use the block cache but add nothing to it.
    #[must_use]
    pub fn without_cache_fill(&self) -> Self {
        Self { store: self.store, snapshot: self.snapshot.clone(), fills_cache: false }
    }

    /// See [`Store::memory_bytes`].
    pub fn memory_bytes(&self) -> usize {
        self.store.memory_bytes()
    }

    /// Whether a block that is added to the cache would evict another one.
    pub fn is_block_cache_full(&self) -> bool {
        let capacity = self.store.budget.cache_bytes.load(Ordering::Relaxed);
        // Shards do not fill evenly.
        self.store.budget.cache.get_usage() > capacity / 8 * 7
    }

    /// The value of `key` in this snapshot.
    pub fn get(&self, family: Family, key: &[u8]) -> Result<Option<DBPinnableSlice<'_>>, StoreError> {
        let read = self.read_options();
        self.store.database().get_pinned_cf_opt(self.store.cf_handle(family), key, &read).map_err(read_error)
    }

    /// The values of several keys, which must be in ascending order. Cheaper than reading them one by one.
    pub fn get_many(
        &self,
        family: Family,
        keys: &[Vec<u8>],
    ) -> Result<Vec<Option<DBPinnableSlice<'_>>>, StoreError> {
        debug_assert!(keys.is_sorted(), "keys must be in ascending order");
        if !cached::are_disk_reads_allowed() {
            // RocksDB's MultiGet reads the disk even if it is told not to.
            return keys.iter().map(|key| self.get(family, key)).collect();
        }
        let (database, family) = (self.store.database(), self.store.cf_handle(family));
        let values = database.batched_multi_get_cf_opt(family, keys, true, &self.read_options());
        values.into_iter().map(|value| value.map_err(read_error)).collect()
    }

    /// Iterates over the rows of a span in key order.
    pub fn scan(&self, family: Family, span: &Span, direction: Direction) -> Cursor<'_> {
        Cursor::new(self.store.database(), self.store.cf_handle(family), span, direction, self.read_options())
    }

    /// Like [`ReadSnapshot::scan`] forward, for a one-time scan of many rows: it reads far ahead and does not fill the cache.
    pub fn scan_bulk(&self, family: Family, span: &Span) -> Cursor<'_> {
        let mut read = self.read_options();
        read.fill_cache(false);
        read.set_readahead_size((self.store.memory_bytes() / READ_AHEAD_DIVISOR).min(READ_AHEAD_BYTES_MAX));
        let (database, handle) = (self.store.database(), self.store.cf_handle(family));
        Cursor::new(database, handle, span, Direction::Forward, read)
    }

    /// Like [`ReadSnapshot::scan`] forward, for rows that are read only once: they are not added to the cache.
    pub fn scan_uncached(&self, family: Family, span: &Span) -> Cursor<'_> {
        let mut read = self.read_options();
        read.fill_cache(false);
        Cursor::new(self.store.database(), self.store.cf_handle(family), span, Direction::Forward, read)
    }

    /// Like [`ReadSnapshot::scan`], but the cursor stops when it would have to skip more than `tombstones_max`
    /// consecutive rows that were removed but not yet dropped by RocksDB; see [`Cursor::hit_skip_limit`]. After a seek it
    /// can be used again.
    pub fn scan_with_tombstone_limit(
        &self,
        family: Family,
        span: &Span,
        direction: Direction,
        tombstones_max: u64,
    ) -> Cursor<'_> {
        let mut read = self.read_options();
        read.set_max_skippable_internal_keys(tombstones_max);
        Cursor::new(self.store.database(), self.store.cf_handle(family), span, direction, read)
    }

    fn read_options(&self) -> ReadOptions {
        let mut read = self.store.read_options();
        if let Some(snapshot) = &self.snapshot {
            read.set_snapshot(snapshot);
        }
        if !self.fills_cache {
            read.fill_cache(false);
        }
        read
    }
}
