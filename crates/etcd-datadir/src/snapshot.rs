//! Finds the snapshot that etcd would start from, which contains the v2 tree as JSON.

use std::fs;

use bytes::Bytes;
use prost::Message;

use crate::log::EtcdWal;
use crate::messages::{ConfState, Snapshot, SnapshotFile, SnapshotMetadata, WalSnapshotRecord};
use crate::{DirImportError, EtcdDataDir};

/// A snapshot, or all fields empty if there is none.
#[derive(Clone, Debug, Default)]
pub(crate) struct V2Snapshot {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) json: Bytes,
    pub(crate) conf_state: ConfState,
}

/// Returns the newest valid snapshot, and the WAL after it. Like etcd, skips snapshots that are damaged, and those that
/// the WAL has not recorded as committed: their installation was interrupted, or they belong to another WAL.
pub(crate) fn load_with_wal(folder: &EtcdDataDir) -> Result<(V2Snapshot, EtcdWal), DirImportError> {
    for path in &folder.snapshots {
        let bytes = fs::read(path).map_err(|source| DirImportError::Io { path: path.clone(), source })?;
        let Some(found) = decode(bytes.into()) else { continue };
        let log = EtcdWal::open_after_snapshot(&folder.segments, &found)?;
        let record = WalSnapshotRecord { index: found.index, term: found.term };
        if log.snapshots.contains(&record) && found.index <= log.hard_state.commit {
            return Ok((found, log));
        }
    }
    Ok((V2Snapshot::default(), EtcdWal::open_after_snapshot(&folder.segments, &V2Snapshot::default())?))
}

fn decode(bytes: Bytes) -> Option<V2Snapshot> {
    let SnapshotFile { crc, data } = SnapshotFile::decode(bytes).ok()?;
    if crc32c::crc32c(&data) != crc {
        return None;
    }
    let Snapshot { data, metadata } = Snapshot::decode(data).ok()?;
    let SnapshotMetadata { conf_state, index, term } = metadata?;
    (index > 0).then_some(V2Snapshot { index, term, json: data, conf_state: conf_state.unwrap_or_default() })
}
