//! The table of leases, sorted by id, each with its attached keys.
//!
//! Only the grants are stored as rows. The live version of each key names its lease, so the attached keys are
//! collected while the keyspace is opened (docs/decisions/0010).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::atomic::{AtomicUsize, Ordering};

use backend::{Batch, Direction, Family, Span, Store, StoreError};
use bytes::Bytes;
use parking_lot::RwLock;
use types::v2::Timestamp;
use types::{Index, LeaseId};

use crate::row;

/// The maximum number of leases. It is the same on all members and never changes, since outcomes depend on it.
pub const LEASES_MAX: usize = 4_194_304;
/// The longest TTL that can be granted, in seconds, as in etcd: 285 years.
pub const TTL_MAX_SECONDS: i64 = 9_000_000_000;

/// The memory of a lease here, and in the leader's table and queues.
const LEASE_BYTES: usize = 320;
/// The first node of the set of its keys.
const KEY_SET_BYTES: usize = 160;
/// The memory of an attached key besides its bytes.
const KEY_BYTES: usize = 36;

/// The properties of a lease, without its keys. Times are in seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseInfo {
    /// How long it lives without being renewed.
    pub ttl: i64,
    /// How long it lives under a new leader, according to its last checkpoint; 0 means the whole TTL.
    pub remaining: i64,
    /// The log index at which it was granted. It distinguishes the lease from earlier ones with the same id.
    pub born: Index,
    /// When it ends by the wall clock, unless it is renewed before. Used for the TTL of v2 nodes.
    pub deadline: Option<Timestamp>,
}

impl LeaseInfo {
    /// How long it lives from the moment when a new leader starts.
    pub fn remaining_ttl(&self) -> i64 {
        if self.remaining > 0 { self.remaining.min(self.ttl) } else { self.ttl }
    }
}

/// Why a lease was not granted or changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaseError {
    /// There is no such lease, or the id is 0.
    #[error("the lease was not found")]
    NotFound,
    /// There already is a lease with this id.
    #[error("the lease exists")]
    Exists,
    /// The TTL is above [`TTL_MAX_SECONDS`].
    #[error("the time to live is too large")]
    TtlTooLarge,
    /// There already are [`LEASES_MAX`] leases.
    #[error("there are too many leases")]
    TooMany,
}

/// Why the leases cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The rows cannot be read.
    #[error("cannot read the leases")]
    Store(#[from] StoreError),
    /// A row is damaged.
    #[error("the row {key} of the leases is damaged")]
    Damaged {
        /// The key of the row, as escaped text.
        key: String,
    },
    /// A key names a lease that does not exist.
    #[error("the key {key} refers to lease {lease}, which does not exist: the database is damaged")]
    Dangling {
        /// The key, as escaped text.
        key: String,
        /// The lease.
        lease: LeaseId,
    },
}

/// All leases. Any thread can read them; a single one applies changes.
///
/// A reader may see a change before its batch is written, as with the member list.
#[derive(Debug, Default)]
pub struct Leases {
    table: RwLock<BTreeMap<LeaseId, Lease>>,
    /// Leases that ended, while the published keys may still refer to them.
    ended: RwLock<BTreeMap<LeaseId, LeaseInfo>>,
    /// The sum of [`Lease::keys_memory_bytes`].
    keys_bytes: AtomicUsize,
}

#[derive(Debug, Default)]
struct Lease {
    info: LeaseInfo,
    keys: BTreeSet<Box<[u8]>>,
    keys_bytes: usize,
}

impl Lease {
    fn keys_memory_bytes(&self) -> usize {
        if self.keys.is_empty() { 0 } else { KEY_SET_BYTES + self.keys_bytes }
    }

    /// Attaches or detaches a key, and keeps `total_bytes` up to date.
    fn set_attached(&mut self, key: &[u8], is_attached: bool, total_bytes: &AtomicUsize) {
        let (before, bytes) = (self.keys_memory_bytes(), KEY_BYTES + key.len() + key.len() / 8);
        if is_attached && self.keys.insert(key.into()) {
            self.keys_bytes += bytes;
        } else if !is_attached && self.keys.remove(key) {
            self.keys_bytes -= bytes;
            if self.keys.is_empty() {
                // This frees the first node.
                self.keys.clear();
            }
        }
        total_bytes.fetch_add(self.keys_memory_bytes().wrapping_sub(before), Ordering::Relaxed);
    }
}

impl Leases {
    /// Reads the grants. Then the keyspace adds the attached keys with [`Leases::attach_recovered_key`].
    pub fn open(store: &Store) -> Result<Self, OpenError> {
        let mut table = BTreeMap::new();
        Self::for_each_stored(store, |id, info| {
            table.insert(id, Lease { info, ..Lease::default() });
            Ok::<_, OpenError>(())
        })?;
        Ok(Self { table: RwLock::new(table), ..Self::default() })
    }

    /// Reads the grants one by one, in the order of their ids.
    pub fn for_each_stored<E: From<OpenError>>(
        store: &Store,
        mut visit: impl FnMut(LeaseId, LeaseInfo) -> Result<(), E>,
    ) -> Result<(), E> {
        let span = Span { lower: Some(row::PREFIX.to_vec()), upper: Some(row::END.to_vec()) };
        let mut cursor = store.scan(Family::Meta, &span, Direction::Forward);
        while let Some((key, row)) = cursor.row() {
            if let Some((id, info)) = Self::decode_row(key, row)? {
                visit(id, info)?;
            }
            cursor.step();
        }
        Ok(cursor.finish().map_err(OpenError::from)?)
    }

    /// Decodes a row of [`Family::Meta`]; `None` if it is not that of a grant.
    pub fn decode_row(key: &[u8], row: &[u8]) -> Result<Option<(LeaseId, LeaseInfo)>, OpenError> {
        let damaged = || OpenError::Damaged { key: key.escape_ascii().to_string() };
        key.starts_with(row::PREFIX).then(|| row::decode(key, row).ok_or_else(damaged)).transpose()
    }

    /// Attaches a key to the lease that it names, while the keyspace is opened.
    pub fn attach_recovered_key(&self, lease: LeaseId, key: &[u8]) -> Result<(), OpenError> {
        let mut table = self.table.write();
        let dangling = || OpenError::Dangling { key: key.escape_ascii().to_string(), lease };
        table.get_mut(&lease).ok_or_else(dangling)?.set_attached(key, true, &self.keys_bytes);
        Ok(())
    }

    /// Whether there is such a lease.
    pub fn contains(&self, id: LeaseId) -> bool {
        self.table.read().contains_key(&id)
    }

    /// The properties of a lease.
    pub fn get(&self, id: LeaseId) -> Option<LeaseInfo> {
        self.table.read().get(&id).map(|lease| lease.info)
    }

    /// The properties of a lease that a published key refers to, even if it has just ended. `None` means that the key
    /// was published anew in the meantime.
    pub fn get_published(&self, id: LeaseId) -> Option<LeaseInfo> {
        // It is added to the second table before it is removed from the first.
        self.get(id).or_else(|| self.ended.read().get(&id).copied())
    }

    /// Drops the leases that have ended. Called when no published key refers to them any more.
    pub fn drop_revoked(&self) {
        // Only the caller's thread adds leases, so the check needs no lock for writing.
        if !self.ended.read().is_empty() {
            self.ended.write().clear();
        }
    }

    /// The number of keys attached to a lease.
    pub fn key_count(&self, id: LeaseId) -> usize {
        self.table.read().get(&id).map_or(0, |lease| lease.keys.len())
    }

    /// The keys attached to a lease, in order.
    pub fn keys(&self, id: LeaseId) -> Vec<Bytes> {
        let table = self.table.read();
        let keys = table.get(&id).into_iter().flat_map(|lease| &lease.keys);
        keys.map(|key| Bytes::copy_from_slice(key)).collect()
    }

    /// Visits the first `max` keys of a lease, in order.
    pub fn visit_keys(&self, id: LeaseId, max: usize, mut visit: impl FnMut(&[u8])) {
        self.table
            .read()
            .get(&id)
            .into_iter()
            .flat_map(|lease| &lease.keys)
            .take(max)
            .for_each(|key| visit(key));
    }

    /// The first key of a lease at or after `from`.
    pub fn seek_key(&self, id: LeaseId, from: &[u8]) -> Option<Bytes> {
        let table = self.table.read();
        let mut keys = table.get(&id)?.keys.range::<[u8], _>((Bound::Included(from), Bound::Unbounded));
        keys.next().map(|key| Bytes::copy_from_slice(key))
    }

    /// Whether `predicate` holds for every key attached to a lease. Also true if there is no such lease.
    pub fn all_lease_keys_match(&self, id: LeaseId, mut predicate: impl FnMut(&[u8]) -> bool) -> bool {
        self.table.read().get(&id).is_none_or(|lease| lease.keys.iter().all(|key| predicate(key)))
    }

    /// Whether `predicate` holds for every key attached to any lease.
    pub fn all_attached_keys_match(&self, mut predicate: impl FnMut(&[u8]) -> bool) -> bool {
        self.table.read().values().flat_map(|lease| &lease.keys).all(|key| predicate(key))
    }

    /// The approximate memory of the leases and their keys on a member that leads, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.len() * LEASE_BYTES + self.keys_bytes.load(Ordering::Relaxed)
    }

    /// The approximate memory of the keys of a lease, and of what [`Self::keys`] returns, in bytes.
    pub fn keys_memory_bytes(&self, id: LeaseId) -> usize {
        self.table.read().get(&id).map_or(0, Lease::keys_memory_bytes)
    }

    /// The number of leases.
    pub fn len(&self) -> usize {
        self.table.read().len()
    }

    /// Whether there are no leases.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All ids, in order.
    pub fn ids(&self) -> Vec<LeaseId> {
        self.table.read().keys().copied().collect()
    }

    /// All leases, in the order of their ids.
    pub fn list(&self) -> Vec<(LeaseId, LeaseInfo)> {
        self.table.read().iter().map(|(id, lease)| (*id, lease.info)).collect()
    }

    /// Grants a lease and stages its row.
    pub fn apply_grant(&self, id: LeaseId, info: LeaseInfo, batch: &mut Batch<'_>) -> Result<(), LeaseError> {
        let mut table = self.table.write();
        // The checks are in etcd's order.
        if !id.is_some() {
            return Err(LeaseError::NotFound);
        }
        if info.ttl > TTL_MAX_SECONDS {
            return Err(LeaseError::TtlTooLarge);
        }
        if table.contains_key(&id) {
            return Err(LeaseError::Exists);
        }
        if table.len() >= LEASES_MAX {
            return Err(LeaseError::TooMany);
        }
        table.insert(id, Lease { info, ..Lease::default() });
        stage_lease_row(id, &info, batch);
        Ok(())
    }

    /// Makes all leases count as granted at `born`, the beginning of a new log, and stages their rows. They lose their
    /// checkpoints, because they may have been renewed since the backup.
    pub fn apply_log_reset(&self, born: Index, batch: &mut Batch<'_>) {
        for (id, lease) in self.table.write().iter_mut() {
            (lease.info.born, lease.info.remaining) = (born, 0);
            stage_lease_row(*id, &lease.info, batch);
        }
    }

    /// Ends a lease and stages this. If `born` is given, only the lease that was granted then is ended. Returns when
    /// it was granted, and its keys in order, which the caller has to delete. Their memory is freed as the caller takes them.
    pub fn apply_revoke(
        &self,
        id: LeaseId,
        born: Option<Index>,
        batch: &mut Batch<'_>,
    ) -> Result<(Index, impl Iterator<Item = Bytes> + use<>), LeaseError> {
        let mut table = self.table.write();
        let lease = table.get(&id).ok_or(LeaseError::NotFound)?;
        if born.is_some_and(|born| born != lease.info.born) {
            return Err(LeaseError::NotFound);
        }
        self.ended.write().insert(id, lease.info);
        let lease = table.remove(&id).ok_or(LeaseError::NotFound)?;
        self.keys_bytes.fetch_sub(lease.keys_memory_bytes(), Ordering::Relaxed);
        batch.delete(Family::Meta, &row::key(id));
        Ok((lease.info.born, lease.keys.into_iter().map(Bytes::from)))
    }

    /// Sets the remaining time of the lease that was granted at `born`, and stages this; 0 means the whole TTL, and
    /// also removes the deadline.
    pub fn apply_checkpoint(
        &self,
        id: LeaseId,
        born: Index,
        remaining: i64,
        batch: &mut Batch<'_>,
    ) -> Result<(), LeaseError> {
        let mut table = self.table.write();
        let lease = table.get_mut(&id).filter(|lease| lease.info.born == born).ok_or(LeaseError::NotFound)?;
        lease.info.remaining = remaining.max(0);
        if lease.info.remaining == 0 {
            lease.info.deadline = None;
        }
        stage_lease_row(id, &lease.info, batch);
        Ok(())
    }

    /// Moves a key from one lease to another, or to none, according to its new live version.
    pub fn apply_key_move(&self, key: &[u8], source: LeaseId, target: LeaseId) {
        let mut table = self.table.write();
        // The old lease may just have ended.
        if let Some(lease) = table.get_mut(&source) {
            lease.set_attached(key, false, &self.keys_bytes);
        }
        if target.is_some() {
            let lease = table.get_mut(&target);
            debug_assert!(lease.is_some(), "a put only names a lease that exists");
            if let Some(lease) = lease {
                lease.set_attached(key, true, &self.keys_bytes);
            }
        }
    }
}

fn stage_lease_row(id: LeaseId, info: &LeaseInfo, batch: &mut Batch<'_>) {
    let key = row::key(id);
    batch.put(Family::Meta, &key, &row::encode(&key, info));
}
