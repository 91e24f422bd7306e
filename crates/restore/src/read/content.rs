//! The keys that were read from a backup, and their records in the temporary files.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes};
use lease::LeaseInfo;
use mvcc::{Version, VersionData};
use types::v2::{self, Timestamp};
use types::{ClusterId, LeaseId, Revision};
pub use v2store::StoredNode as BackupNode;

use super::spool::{Records, Spool};
use crate::format_time_ns;

/// The leases that selected keys name. The backup may lack one.
pub(super) type NamedLeases = HashMap<LeaseId, Option<LeaseInfo>>;

/// A key of v3.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupKey {
    /// The key.
    pub key: Bytes,
    /// Its value.
    pub value: Bytes,
    /// The revision of its creation.
    pub create_revision: u64,
    /// The revision of its last change.
    pub mod_revision: u64,
    /// The number of its writes since its creation.
    pub version: u64,
    /// Its lease, or [`LeaseId::NONE`].
    pub lease: LeaseId,
    /// The granted seconds of that lease, if the backup has it.
    pub lease_ttl: Option<i64>,
    /// When that lease ends, if it stands for a TTL of the v2 bridge.
    pub lease_deadline: Option<Timestamp>,
}

/// The state that was read.
#[derive(Clone, Debug)]
pub struct BackupFacts {
    /// The snapshot or the data directory that was used.
    pub path: PathBuf,
    /// The revision of v3.
    pub revision: Revision,
    /// The index of v2. `None` if v2 was not selected, or if the source does not know its state, like a snapshot of etcd.
    pub v2_index: Option<u64>,
    /// The time of the state, if it is known, in nanoseconds since 1970-01-01 UTC.
    pub time_ns: Option<i64>,
    /// The cluster, unless etcd has written the source.
    pub cluster: Option<ClusterId>,
    /// Whether an archive was read up to its end.
    pub is_end_of_archive: bool,
    /// The number of selected v3 keys.
    pub key_count: u64,
    /// The number of selected v2 nodes.
    pub node_count: u64,
}

/// The selected keys of a backup. They can be read any number of times, in constant memory.
#[derive(Debug)]
pub struct BackupContent {
    /// The state that they are from.
    pub facts: BackupFacts,
    pub(super) keys: Spool,
    pub(super) leases: Arc<NamedLeases>,
    pub(super) nodes: Spool,
    pub(super) ancestors: Vec<BackupNode>,
}

/// See [`BackupContent::keys`].
#[derive(Debug)]
pub struct BackupKeys {
    records: Records,
    leases: Arc<NamedLeases>,
}

/// See [`BackupContent::nodes`].
#[derive(Debug)]
pub struct BackupNodes(pub(super) Records);

impl BackupFacts {
    pub(super) fn new(path: &Path, revision: Revision) -> Self {
        Self {
            path: path.to_owned(),
            revision,
            v2_index: None,
            time_ns: None,
            cluster: None,
            is_end_of_archive: false,
            key_count: 0,
            node_count: 0,
        }
    }

    /// Says which revision and time were reached, and from which file.
    pub fn summary(&self) -> String {
        let time = self.time_ns.and_then(format_time_ns).map_or_default(|time| format!(" at {time}"));
        let end = if self.is_end_of_archive { " (the end of the archive)" } else { "" };
        format!("revision {}{time}{end} from {}", self.revision, self.path.display())
    }
}

impl BackupContent {
    /// The v3 keys, in their order.
    pub fn keys(&self) -> BackupKeys {
        BackupKeys { records: self.keys.records(), leases: Arc::clone(&self.leases) }
    }

    /// The v2 nodes, including hidden ones, without the root. They are sorted by their paths with a slash at the end, so a
    /// directory comes directly before its content.
    pub fn nodes(&self) -> BackupNodes {
        BackupNodes(self.nodes.records())
    }

    /// The directories above the selected v2 node that the backup has, the outermost first, without the root.
    pub fn ancestors(&self) -> &[BackupNode] {
        &self.ancestors
    }
}

impl Iterator for BackupKeys {
    type Item = io::Result<BackupKey>;

    fn next(&mut self) -> Option<Self::Item> {
        let decode = |mut record: Bytes| {
            let (version, create_revision, mod_revision) =
                (record.get_u64(), record.get_u64(), record.get_u64());
            let lease = LeaseId(record.get_i64());
            let info = self.leases.get(&lease).copied().flatten();
            let (lease_ttl, lease_deadline) =
                (info.map(|info| info.ttl), info.and_then(|info| info.deadline));
            let key = take_name(&mut record);
            BackupKey {
                key,
                value: record,
                create_revision,
                mod_revision,
                version,
                lease,
                lease_ttl,
                lease_deadline,
            }
        };
        Some(self.records.next()?.map(decode))
    }
}

impl Iterator for BackupNodes {
    type Item = io::Result<BackupNode>;

    fn next(&mut self) -> Option<Self::Item> {
        let decode = |mut record: Bytes| {
            let (is_file, expires, at) = (record.get_u8() == 1, record.get_u8() == 1, record.get_i64());
            let (created_index, modified_index) = (record.get_u64(), record.get_u64());
            let path = v2::Path::clean(&String::from_utf8_lossy(&take_name(&mut record)));
            let (value, expiration) = (is_file.then_some(record), expires.then_some(Timestamp(at)));
            BackupNode { path, value, expiration, created_index, modified_index }
        };
        Some(self.0.next()?.map(decode))
    }
}

/// The record of a version. That of a deletion is empty.
pub(super) fn encode_version(version: &Version<'_>) -> Vec<u8> {
    let Some(VersionData { create, version: writes, lease, value }) = version.held else { return Vec::new() };
    let numbers = [writes, create, version.main, lease as u64, version.key.len() as u64];
    [numbers.map(u64::to_be_bytes).as_flattened(), version.key, value].concat()
}

pub(super) fn encode_node(node: &BackupNode) -> Vec<u8> {
    let mut record = vec![u8::from(node.value.is_some()), u8::from(node.expiration.is_some())];
    record.put_i64(node.expiration.unwrap_or_default().0);
    record.put_u64(node.created_index);
    record.put_u64(node.modified_index);
    record.put_u64(node.path.as_str().len() as u64);
    record.extend_from_slice(node.path.as_str().as_bytes());
    record.extend_from_slice(node.value.as_deref().unwrap_or_default());
    record
}

/// Takes a key or a path, which follows its length.
fn take_name(record: &mut Bytes) -> Bytes {
    let length = record.get_u64() as usize;
    record.split_to(length)
}
