//! Finds the snapshot that etcd would start from, which contains the v2 tree as JSON.

use std::fs;

use bytes::Bytes;
use prost::Message;

use crate::log::Log;
use crate::messages::{Sealed, Snapshot, SnapshotMetadata, SnapshotRecord};
use crate::{EtcdFolder, TakeError};

/// A snapshot, or all fields empty if there is none.
#[derive(Clone, Debug, Default)]
pub(crate) struct Found {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) json: Bytes,
}

/// Returns the newest valid snapshot, and the log after it. Like etcd, skips snapshots that are damaged, and those that
/// the log has not recorded as committed: their installation was interrupted, or they belong to another log.
pub(crate) fn with_log(folder: &EtcdFolder) -> Result<(Found, Log), TakeError> {
    for path in &folder.snapshots {
        let bytes = fs::read(path).map_err(|source| TakeError::Io { path: path.clone(), source })?;
        let Some(found) = open(bytes.into()) else { continue };
        let log = Log::after(&folder.segments, &found)?;
        let record = SnapshotRecord { index: found.index, term: found.term };
        if log.snapshots.contains(&record) && found.index <= log.hard_state.commit {
            return Ok((found, log));
        }
    }
    Ok((Found::default(), Log::after(&folder.segments, &Found::default())?))
}

fn open(bytes: Bytes) -> Option<Found> {
    let Sealed { crc, data } = Sealed::decode(bytes).ok()?;
    if crc32c::crc32c(&data) != crc {
        return None;
    }
    let Snapshot { data, metadata } = Snapshot::decode(data).ok()?;
    let SnapshotMetadata { index, term } = metadata?;
    (index > 0).then_some(Found { index, term, json: data })
}
