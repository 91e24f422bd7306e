//! Write batches: sets of changes that are applied atomically.

use rocksdb::WriteBatch;

use crate::flush_size::DeletedKeyLengths;
use crate::size::quota::WrittenRowBytes;
use crate::size::row_sample::RowHash;
use crate::{Family, Store};

/// Changes that are written together. If a key is changed more than once, the last change wins.
pub struct Batch<'a> {
    store: &'a Store,
    inner: WriteBatch,
    pub(crate) put_bytes: WrittenRowBytes,
    pub(crate) deleted: DeletedKeyLengths,
    /// The rows that it removes from [`Family::Keys`].
    pub(crate) removed_keys: Vec<RowHash>,
}

impl<'a> Batch<'a> {
    pub(crate) fn new(store: &'a Store) -> Self {
        Self {
            store,
            inner: WriteBatch::default(),
            put_bytes: WrittenRowBytes::default(),
            deleted: DeletedKeyLengths::default(),
            removed_keys: Vec::new(),
        }
    }

    /// The size in memory, in bytes.
    pub fn size_bytes(&self) -> usize {
        self.inner.size_in_bytes()
    }

    /// Reserves capacity for this many bytes, if the batch is empty. A batch that grows by itself is copied again and again.
    pub fn reserve(&mut self, bytes: usize) {
        if self.is_empty() {
            self.inner = WriteBatch::with_capacity_bytes(bytes);
        }
    }

    /// Sets a row.
    pub fn put(&mut self, family: Family, key: &[u8], value: &[u8]) {
        self.put_bytes.add(family, key, value);
        if family == Family::Keys {
            self.store.dead_rows.sample.offer(key, (key.len() + value.len()) as u64);
        }
        self.inner.put_cf(self.store.cf_handle(family), key, value);
    }

    /// Removes a row. It does not have to exist.
    pub fn delete(&mut self, family: Family, key: &[u8]) {
        self.deleted.record_key_length(family, key.len());
        if family == Family::Keys {
            self.removed_keys.push(RowHash::of(key));
        }
        self.inner.delete_cf(self.store.cf_handle(family), key);
    }

    /// Removes all rows from `from` (inclusive) to `to` (exclusive).
    pub fn delete_range(&mut self, family: Family, from: &[u8], to: &[u8]) {
        self.deleted.record_key_length(family, from.len() + to.len());
        self.inner.delete_range_cf(self.store.cf_handle(family), from, to);
    }

    /// The number of changes.
    pub fn len(&self) -> usize {
        self.inner.len()
    }

    /// Whether there are no changes.
    pub fn is_empty(&self) -> bool {
        self.inner.is_empty()
    }

    pub(crate) fn into_inner(self) -> WriteBatch {
        self.inner
    }
}
