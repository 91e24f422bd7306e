//! The hash of the key history in an etcd file, as computed by `endpoint hashkv` and `etcdutl hashkv`, over the encoded
//! rows of the bucket.
//!
//! Up to the compacted revision, only the newest version of each key is included, and no deletions. So the result does
//! not depend on how much a member has already removed after the compaction. etcd's own does, while it has no key at all.

use std::collections::{HashMap, HashSet};

use bolt::{ReadAt, Reader, Row};
use prost::Message as _;
use proto::mvccpb;
use types::Revision;

use crate::import::{ImportError, read_meta, row_error};
use crate::revision::EtcdRevision;
use crate::{buckets, revision};

/// The hash of the history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketHash {
    /// CRC-32C.
    pub hash: u32,
    /// The last revision included in the hash.
    pub revision: Revision,
    /// The last revision in the file.
    pub last: Revision,
    /// The compacted revision, if any.
    pub compacted: Option<Revision>,
}

/// The hash of the history, with what a comparison with a running etcd needs to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryHash {
    /// As etcd computes it.
    pub etcd: BucketHash,
    /// The hash without the empty rows of `etcdutl snapshot restore --bump-revision`, which are not imported.
    pub without_empty_rows: u32,
    /// Whether etcd's hash can differ until it has finished a compaction.
    pub depends_on_progress: bool,
}

/// Hashes the history up to `at`, or all of it.
pub fn hash_etcd(file: &Reader<impl ReadAt>, at: Option<Revision>) -> Result<BucketHash, ImportError> {
    Ok(hash_history(file, at, None)?.etcd)
}

/// Like [`hash_etcd`], as if the history had also been compacted at `compacted`.
pub fn hash_history(
    file: &Reader<impl ReadAt>,
    at: Option<Revision>,
    compacted: Option<Revision>,
) -> Result<HistoryHash, ImportError> {
    let compacted = read_meta(file)?.compacted.max(compacted);
    let compacted_main = compacted.map_or(-1, |compacted| i64::try_from(compacted.0).unwrap_or(i64::MAX));
    let end = at.map_or(i64::MAX, |at| i64::try_from(at.0).unwrap_or(i64::MAX));
    let mut kept = if compacted.is_some() { live_versions(file, end)? } else { HashSet::new() };
    let depends_on_progress = compacted.is_some() && kept.is_empty();
    if depends_on_progress {
        // Without a live key, etcd skips nothing: it hashes whatever the compaction has left.
        kept = live_versions(file, compacted_main)?;
    }
    let mut hash = crc32c::crc32c(buckets::KEY);
    let mut without_empty_rows = hash;
    let mut last = Revision::FIRST.max(compacted.unwrap_or_default());
    let mut rows = file.bucket(buckets::KEY)?.ok_or(ImportError::Missing("key"))?;
    while let Some(Row { key: row, value, .. }) = rows.next_row()? {
        let (stamp, _) = revision::decode(row).ok_or_else(|| row_error("key", row))?;
        last = last.max(Revision(stamp.main.unsigned_abs()));
        if stamp.main > end || (stamp.main <= compacted_main && !kept.contains(&(stamp.main, stamp.sub))) {
            continue;
        }
        let append = |hash| crc32c::crc32c_append(crc32c::crc32c_append(hash, row), value);
        hash = append(hash);
        if !value.is_empty() {
            without_empty_rows = append(without_empty_rows);
        }
    }
    let etcd = BucketHash { hash, revision: at.unwrap_or(last), last, compacted };
    Ok(HistoryHash { etcd, without_empty_rows, depends_on_progress })
}

/// The main and sub revision of the version of each key that exists at the revision `end`.
fn live_versions(file: &Reader<impl ReadAt>, end: i64) -> Result<HashSet<(i64, i64)>, ImportError> {
    let mut newest = HashMap::new();
    let mut rows = file.bucket(buckets::KEY)?.ok_or(ImportError::Missing("key"))?;
    while let Some(Row { key: row, value, .. }) = rows.next_row()? {
        let (EtcdRevision { main, sub }, is_tombstone) =
            revision::decode(row).ok_or_else(|| row_error("key", row))?;
        // Rows are ordered by revision.
        if main > end {
            break;
        }
        let pair = mvccpb::KeyValue::decode(value).map_err(|_| row_error("key", row))?;
        if is_tombstone {
            newest.remove(&pair.key[..]);
        } else {
            newest.insert(pair.key.to_vec(), (main, sub));
        }
    }
    Ok(newest.into_values().collect())
}
