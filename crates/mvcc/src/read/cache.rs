//! Recently read versions in memory, by their position. A hit costs neither a search in RocksDB nor a copy.
//!
//! INVARIANT: a position names one version forever, so an entry is never stale. Versions that are replaced are removed soon
//! afterwards, so that the cache follows the size of the live data. A Raft snapshot brings a new keyspace, with a cache of its own.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::hash::BuildHasherDefault;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicUsize, Ordering};

use backend::{Family, ReadSnapshot, StoreError};
use bytes::Bytes;
use parking_lot::Mutex;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};
use rustc_hash::FxHasher;

use crate::events::Change;
use crate::history::versions;
use crate::read::budget::ResponseBudget;
use crate::row::{self, ChangeKind, ChangePosition, KeyMeta, VersionRecord};
use crate::{Mvcc, ReadError};

/// The memory of an entry besides its value.
const ENTRY_BYTES: usize = 192;
/// A value above the size of a shard is not kept.
const SHARDS: usize = 8;
/// Fewer versions are read one by one: a cursor has to read a block of every file first.
const MULTI_READ_MIN: usize = 16;
/// Of the reads that miss at least [`MULTI_READ_MIN`] values, one in this many may evict from full caches. A list that does
/// not fit then spends little on entries that are never hit, and one that is repeated is still cached in the end. It is a
/// prime, so that the turn moves on among lists that take turns.
const EVICTING_READ_INTERVAL: usize = 11;

/// So many replaced versions stay, besides those of the last write: watches read them as previous values.
const REPLACED_KEPT: usize = 1024;

/// A version without its key.
#[derive(Clone)]
pub(crate) struct StoredVersion {
    pub(crate) meta: KeyMeta,
    pub(crate) value: Bytes,
}

impl StoredVersion {
    pub(crate) fn new(record: &VersionRecord<'_>, position: ChangePosition) -> Self {
        Self { meta: record.meta(position), value: Bytes::copy_from_slice(record.value) }
    }
}

#[derive(Clone)]
struct BytesWeighter;

impl Weighter<ChangePosition, StoredVersion> for BytesWeighter {
    fn weight(&self, _: &ChangePosition, stored: &StoredVersion) -> u64 {
        (ENTRY_BYTES + stored.value.len()) as u64
    }
}

/// The cache; see the module documentation.
pub(crate) struct ValueCache {
    versions: Cache<ChangePosition, StoredVersion, BytesWeighter, BuildHasherDefault<FxHasher>>,
    large_reads: AtomicUsize,
    /// The versions that were replaced last, oldest first.
    replaced: Mutex<VecDeque<ChangePosition>>,
}

impl ValueCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let options = OptionsBuilder::new()
            .shards(SHARDS)
            .estimated_items_capacity(bytes_max / (8 * ENTRY_BYTES))
            .weight_capacity(bytes_max as u64)
            .build()
            .expect("the capacity is set");
        let versions = Cache::with_options(
            options,
            BytesWeighter,
            BuildHasherDefault::new(),
            DefaultLifecycle::default(),
        );
        Self { versions, large_reads: AtomicUsize::new(0), replaced: Mutex::default() }
    }

    /// Notes the versions that `changes` replace, and removes those that were replaced long before.
    pub(crate) fn record_changes(&self, changes: &[Change]) {
        let mut replaced = self.replaced.lock();
        let excess = replaced.len().saturating_sub(REPLACED_KEPT);
        for position in replaced.drain(..excess) {
            self.versions.remove(&position);
        }
        replaced.shrink_to(4 * REPLACED_KEPT);
        let replacing = changes.iter().filter(|change| change.kind != ChangeKind::Created);
        replaced.extend(replacing.map(|change| change.prev_revision));
    }

    /// Whether an insert would probably evict. Shards do not fill evenly.
    pub(crate) fn is_full(&self) -> bool {
        self.versions.weight() > self.versions.capacity() / 8 * 7
    }

    /// Whether a read that has missed this many values may evict others, here and in the block cache.
    pub(crate) fn may_evict_for_read(&self, missed: usize) -> bool {
        missed < MULTI_READ_MIN
            || self.large_reads.fetch_add(1, Ordering::Relaxed).is_multiple_of(EVICTING_READ_INTERVAL)
    }

    pub(crate) fn get(&self, position: ChangePosition) -> Option<StoredVersion> {
        self.versions.get(&position)
    }

    /// Caches a version that was read from its row, and returns its value.
    pub(crate) fn insert(&self, stored: StoredVersion) -> Bytes {
        let value = stored.value.clone();
        self.versions.insert(stored.meta.modified, stored);
        value
    }
}

impl Mvcc {
    /// The memory used by the cache of values, in bytes.
    pub fn cache_bytes(&self) -> u64 {
        self.cache.versions.weight()
    }

    /// Sets the caches of values and of blocks to `percent` of their full size.
    pub fn resize_caches(&self, percent: usize) {
        let bytes = (self.store.value_cache_bytes() * percent.min(100) / 100).next_multiple_of(SHARDS) as u64;
        if self.cache.versions.capacity() != bytes {
            self.cache.versions.set_capacity(bytes);
        }
        self.store.resize_block_cache(percent);
    }

    /// A version from the cache or from its row, in `snapshot` if there is one. `None` if the row does not exist.
    pub(crate) fn read_version(
        &self,
        snapshot: Option<&ReadSnapshot<'_>>,
        key: &[u8],
        position: ChangePosition,
    ) -> Result<Option<StoredVersion>, ReadError> {
        match self.cache.get(position) {
            None => self.read_version_row(snapshot, key, position),
            cached => Ok(cached),
        }
    }

    /// Like [`Self::read_version`] for many versions in any order, which is much cheaper if their keys are neighbours.
    pub(crate) fn read_versions(
        &self,
        wanted: &[(&[u8], ChangePosition)],
        budget: &ResponseBudget,
    ) -> Result<Vec<Option<StoredVersion>>, ReadError> {
        let count = |stored: Option<StoredVersion>| {
            budget.consume(stored.as_ref().map_or(0, |stored| stored.value.len()));
            budget.check_not_used_up().map(|()| stored)
        };
        if wanted.len() < MULTI_READ_MIN {
            return wanted
                .iter()
                .map(|(key, position)| count(self.read_version(None, key, *position)?))
                .collect();
        }
        let mut found: Vec<_> =
            wanted.iter().map(|(_, position)| count(self.cache.get(*position))).collect::<Result<_, _>>()?;
        let mut missed: Vec<_> = wanted.iter().zip(&mut found).filter(|(_, found)| found.is_none()).collect();
        if !missed.is_empty() {
            missed.sort_unstable_by_key(|((key, position), _)| (*key, Reverse(*position)));
            versions::read_version_rows::<_, ReadError>(
                &self.store.snapshot(),
                &mut missed,
                |(wanted, _)| **wanted,
                &mut |item, record| {
                    let ((_, position), found) = item;
                    **found = count(record.map(|record| StoredVersion::new(record, *position)))?;
                    Ok(ControlFlow::Continue(()))
                },
            )?;
        }
        Ok(found)
    }

    /// The value of a current version, which is kept for the next read. `None` if the row does not exist.
    pub(crate) fn current_value(
        &self,
        key: &[u8],
        position: ChangePosition,
    ) -> Result<Option<Bytes>, ReadError> {
        match self.cache.get(position) {
            Some(cached) => Ok(Some(cached.value)),
            None => Ok(self.read_version_row(None, key, position)?.map(|stored| self.cache.insert(stored))),
        }
    }

    fn read_version_row(
        &self,
        snapshot: Option<&ReadSnapshot<'_>>,
        key: &[u8],
        at: ChangePosition,
    ) -> Result<Option<StoredVersion>, ReadError> {
        let mut row_key = Vec::with_capacity(key.len() + 16);
        row::row_key(key, at, &mut row_key);
        let record: Result<_, StoreError> = match snapshot {
            Some(snapshot) => snapshot.get(Family::Keys, &row_key),
            None => self.store.get(Family::Keys, &row_key),
        };
        let Some(record) = record? else { return Ok(None) };
        Ok(Some(StoredVersion::new(&VersionRecord::decode(&row_key, &record)?, at)))
    }
}
