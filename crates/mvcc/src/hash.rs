//! Hashes for comparing the data of members.

pub(crate) mod all_rows;

use backend::{Batch, Family, ReadSnapshot, Span, Store};
use types::Revision;

use crate::error::RowReadError;
use crate::read::view::resolve_revision;
use crate::row::{self, ChangeKind, ChangePosition, VersionRecord};
use crate::{Mvcc, ReadError};

/// A compaction records the hash at its revision if the keyspace has at most this many bytes: it has to read them all.
const RECORDED_BYTES_MAX: u64 = 2 << 30;

/// What etcd reports for an empty keyspace. Responses omit fields that are zero, and scripts expect this one.
const EMPTY_HASH: u32 = 0x40a4_756d;

fn nonzero_hash(hash: u32) -> u32 {
    if hash == 0 { EMPTY_HASH } else { hash }
}

/// The hash of the history up to a revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HashKv {
    /// CRC-32C over row keys and records, in key order, of every version up to `revision` that a compaction at
    /// `compacted` keeps. Members that applied the same entries have the same hash, however far their sweeps are.
    pub hash: u32,
    /// The compacted revision; 0 before the first compaction.
    pub compacted: Revision,
    /// The revision that was hashed.
    pub revision: Revision,
}

impl Mvcc {
    /// Hashes the history up to `at`, or up to the current revision. As in etcd, the result at a revision does not
    /// change by a compaction at that revision.
    pub fn hash_kv(&self, at: Option<Revision>) -> Result<HashKv, ReadError> {
        let view = self.view();
        let revision = resolve_revision(at, view.revision, view.compacted)?;
        let compacted = view.compacted.unwrap_or_default();
        let mut history = HistoryHash::new(revision, compacted);
        if revision == compacted {
            match read_meta_numbers::<3, ReadError>(&view.snapshot, row::META_HASHED)? {
                Some([at, previous, hash]) if at == revision.0 => {
                    return Ok(HashKv {
                        hash: nonzero_hash(hash as u32),
                        compacted: Revision(previous),
                        revision,
                    });
                }
                _ if read_meta_numbers::<3, ReadError>(&view.snapshot, row::META_SWEPT)?
                    .is_some_and(|[at, ..]| at == revision.0) => {}
                _ => {
                    history = HistoryHash::begin_before_compaction::<ReadError>(
                        &self.store,
                        &view.snapshot,
                        revision,
                    )?
                    .unwrap_or(history);
                }
            }
        }
        history.hash_next_keys::<ReadError>(&view.snapshot, usize::MAX)?;
        Ok(HashKv { hash: nonzero_hash(history.hash), compacted: history.compacted, revision })
    }
}

/// Hashes the v3 keyspace of `snapshot` with its history, in both column families. Calls `pause` after about `step_bytes`,
/// and returns `None` if that returns `false`.
pub fn hash_stored_keyspace(
    snapshot: &ReadSnapshot<'_>,
    step_bytes: usize,
    pause: &mut dyn FnMut() -> bool,
) -> Result<Option<u32>, ReadError> {
    let [revision] =
        read_meta_numbers::<1, ReadError>(snapshot, row::META_REVISION)?.unwrap_or([Revision::FIRST.0]);
    let [compacted] = read_meta_numbers::<1, ReadError>(snapshot, row::META_COMPACTED)?.unwrap_or_default();
    let mut history = HistoryHash::new(Revision(revision), Revision(compacted));
    while !history.hash_next_keys::<ReadError>(snapshot, step_bytes)? {
        if !pause() {
            return Ok(None);
        }
    }
    let mut hash = crc32c::crc32c_append(history.hash, &[revision, compacted].map(u64::to_be_bytes).concat());
    let changes =
        Span { lower: Some(ChangePosition::new(compacted + 1, 0).to_row_key().to_vec()), upper: None };
    let (mut cursor, mut unpaused) = (snapshot.scan_uncached(Family::Revisions, &changes), 0);
    while let Some((row_key, record)) = cursor.row() {
        hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, row_key), record);
        unpaused += row_key.len() + record.len();
        if unpaused >= step_bytes {
            unpaused = 0;
            if !pause() {
                return Ok(None);
            }
        }
        cursor.step();
    }
    cursor.finish()?;
    Ok(Some(hash))
}

/// Hashes the versions in `snapshot` that a range can read at some revision, in one pass. Unlike [`hash_stored_keyspace`], it leaves
/// out deletions at the compacted revision, which only some releases of etcd keep.
pub fn hash_visible_versions(snapshot: &ReadSnapshot<'_>) -> Result<u32, ReadError> {
    let [compacted] = read_meta_numbers::<1, ReadError>(snapshot, row::META_COMPACTED)?.unwrap_or_default();
    let mut history = HistoryHash::new(Revision(u64::MAX), Revision(compacted));
    history.deletions_from = Revision(compacted).next();
    history.hash_next_keys::<ReadError>(snapshot, usize::MAX)?;
    Ok(history.hash)
}

/// The hash of the versions up to a revision that a compaction keeps, computed in steps.
pub(crate) struct HistoryHash {
    revision: Revision,
    compacted: Revision,
    /// Earlier deletions are left out.
    deletions_from: Revision,
    hash: u32,
    /// The first row of the next step.
    next: Option<Vec<u8>>,
}

impl HistoryHash {
    fn new(revision: Revision, compacted: Revision) -> Self {
        Self { revision, compacted, deletions_from: compacted, hash: 0, next: None }
    }

    /// The hash at `target` as it was before the compaction at `target`, if that is still to be recorded. The caller
    /// knows that no sweep for `target` has begun.
    pub(crate) fn begin_before_compaction<E: RowReadError>(
        store: &Store,
        snapshot: &ReadSnapshot<'_>,
        target: Revision,
    ) -> Result<Option<Self>, E> {
        let is_recorded =
            read_meta_numbers::<3, E>(snapshot, row::META_HASHED)?.is_some_and(|[at, ..]| at == target.0);
        let is_wanted = !is_recorded && store.family_bytes(Family::Keys) <= RECORDED_BYTES_MAX;
        let previous = read_meta_numbers::<2, E>(snapshot, row::META_PREVIOUS)?
            .filter(|[at, _]| is_wanted && *at == target.0);
        Ok(previous.map(|[_, previous]| Self::new(target, Revision(previous))))
    }

    /// The revision that is hashed.
    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// Stages the finished hash, for [`Mvcc::hash_kv`] at the compacted revision.
    pub(crate) fn add_to_batch(&self, batch: &mut Batch<'_>) {
        let record = row::encode_meta_numbers(
            row::META_HASHED,
            &[self.revision.0, self.compacted.0, self.hash.into()],
        );
        batch.put(Family::Meta, row::META_HASHED, &record);
    }

    /// Reads whole keys, until at least `bytes_min` were read. Returns whether the hash is complete.
    pub(crate) fn hash_next_keys<E: RowReadError>(
        &mut self,
        snapshot: &ReadSnapshot<'_>,
        bytes_min: usize,
    ) -> Result<bool, E> {
        let (mut prefix, mut bytes) = (Vec::new(), 0);
        // Whether the version that was current at the compacted revision has been seen, for the key of `prefix`.
        let mut met = false;
        let mut hasher = RowHasher::new(self.hash);
        let last = ChangePosition::last_in_revision(self.revision);
        let mut cursor = snapshot.scan_uncached(Family::Keys, &Span { lower: self.next.take(), upper: None });
        while let Some((row_key, record)) = cursor.row() {
            if row::user_key_prefix(row_key)? != prefix {
                if bytes >= bytes_min {
                    self.next = Some(row_key.to_vec());
                    break;
                }
                prefix.clear();
                prefix.extend_from_slice(row::user_key_prefix(row_key)?);
                met = false;
            }
            let position = row::decode_position(row_key)?;
            let kept = position.revision() > self.compacted || !std::mem::replace(&mut met, true);
            if kept && position <= last {
                let kind = VersionRecord::decode(row_key, record)?.kind;
                if kind != ChangeKind::Deleted || position.revision() >= self.deletions_from {
                    hasher.add(row_key, record);
                }
            }
            bytes += row_key.len() + record.len();
            cursor.step();
        }
        cursor.finish()?;
        self.hash = hasher.finish();
        Ok(self.next.is_none())
    }
}

/// The CRC-32C of rows. Short ones are collected first, because the checksum is several times faster on long input.
struct RowHasher {
    hash: u32,
    pending: Vec<u8>,
}

impl RowHasher {
    const PENDING_BYTES_MAX: usize = 24 << 10;
    const SHORT_BYTES_MAX: usize = 1 << 10;

    fn new(hash: u32) -> Self {
        Self { hash, pending: Vec::new() }
    }

    fn add(&mut self, row_key: &[u8], record: &[u8]) {
        self.pending.extend_from_slice(row_key);
        if record.len() <= Self::SHORT_BYTES_MAX && self.pending.len() < Self::PENDING_BYTES_MAX {
            self.pending.extend_from_slice(record);
        } else {
            self.hash = crc32c::crc32c_append(self.finish(), record);
            self.pending.clear();
        }
    }

    fn finish(&self) -> u32 {
        crc32c::crc32c_append(self.hash, &self.pending)
    }
}

fn read_meta_numbers<const N: usize, E: RowReadError>(
    snapshot: &ReadSnapshot<'_>,
    row_key: &[u8],
) -> Result<Option<[u64; N]>, E> {
    Ok(snapshot
        .get(Family::Meta, row_key)?
        .map(|record| row::decode_meta_numbers(row_key, &record))
        .transpose()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_hasher_equals_checksum_of_joined_rows() {
        let data: Vec<u8> = (0..40_000_u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
        let (mut hasher, mut joined) = (RowHasher::new(crc32c::crc32c(b"before")), b"before".to_vec());
        for length in (0..1100).chain([30_000, 0, 1]) {
            let (row_key, record) = (&data[length % 7..length % 90 + 7], &data[..length]);
            hasher.add(row_key, record);
            joined.extend([row_key, record].concat());
        }
        assert_eq!(hasher.finish(), crc32c::crc32c(&joined));
    }
}
