//! The format of nodes on disk. docs/FORMATS.md specifies it byte by byte.
//!
//! A key is the path of the node followed by a slash. So exactly the keys below `/a` start with `/a/`, and a subtree is
//! one range of rows, from `/a/` to `/a0`, because `0` is the character after the slash. A directory sorts before its
//! contents.

use backend::{Batch, CHECKSUM_BYTES, Family, append_checksum, strip_checksum};
use bytes::Bytes;
use types::v2::Timestamp;

use crate::event_row::{self, EventBatch};
use crate::node::{Content, Node};

/// The key of the index in `Family::Meta`: eight bytes, big-endian, followed by their checksum.
pub(crate) const INDEX_KEY: &[u8] = b"v2/index";

const DIRECTORY: u8 = 0b01;
const EXPIRES: u8 = 0b10;

/// A subtree is removed row by row if that takes at most this many bytes, with [`REMOVED_ROW_BYTES`] for each row.
const SUBTREE_ROWS_BYTES_MAX: usize = 32 << 10;
const REMOVED_ROW_BYTES: usize = 32;
/// A batch of this size gets range deletions for small subtrees too. Only a single entry can make it so large.
const BATCH_BYTES_MAX: usize = 8 << 20;

/// The batch of a log entry, restricted to the rows of the v2 keyspace.
pub(crate) struct RowWriter<'a, 's> {
    batch: &'a mut Batch<'s>,
    /// A reusable buffer for keys.
    key: Vec<u8>,
}

impl<'a, 's> RowWriter<'a, 's> {
    pub(crate) fn new(batch: &'a mut Batch<'s>) -> Self {
        Self { batch, key: Vec::new() }
    }

    pub(crate) fn put(&mut self, path: &str, node: &Node) {
        let key = node_row_key(path);
        let row = encode(&key, node);
        self.batch.put(Family::V2, &key, &row);
    }

    pub(crate) fn remove(&mut self, path: &str) {
        self.key.clear();
        self.key.extend_from_slice(path.as_bytes());
        self.key.push(b'/');
        self.batch.delete(Family::V2, &self.key);
    }

    /// Removes the rows of a directory and its whole subtree.
    ///
    /// RocksDB needs quadratic memory for range deletions that overlap. So only large subtrees get one: a memtable is full
    /// before many of those can be written again. The largest memtable holds 2,000, whose overlaps take less than 10 MiB.
    pub(crate) fn remove_subtree(&mut self, path: &str, directory: &Node) {
        if self.batch.size_bytes() < BATCH_BYTES_MAX
            && bytes_left_after_removal(SUBTREE_ROWS_BYTES_MAX, path.len(), directory).is_some()
        {
            self.key = node_row_key(path);
            return self.remove_each_row(directory);
        }
        let after = format!("{path}0");
        self.batch.delete_range(Family::V2, &node_row_key(path), after.as_bytes());
    }

    /// Removes the row that [`Self::key`] names, and those of the node's subtree.
    fn remove_each_row(&mut self, node: &Node) {
        self.batch.delete(Family::V2, &self.key);
        let length = self.key.len();
        for (name, child) in node.children().into_iter().flatten() {
            self.key.truncate(length);
            self.key.extend_from_slice(name.as_bytes());
            self.key.push(b'/');
            self.remove_each_row(child);
        }
    }

    /// Stores a row of events.
    pub(crate) fn put_events(&mut self, key: &[u8], row: Vec<u8>) {
        self.batch.put(Family::V2, key, &append_checksum(key, row));
    }

    /// Removes a row of events.
    pub(crate) fn remove_events(&mut self, key: &[u8]) {
        self.batch.delete(Family::V2, key);
    }

    pub(crate) fn put_index(&mut self, index: u64) {
        let row = append_checksum(INDEX_KEY, index.to_be_bytes().to_vec());
        self.batch.put(Family::Meta, INDEX_KEY, &row);
    }
}

/// What the removal of each row of a subtree leaves of `bytes`; `None` if they are not enough.
fn bytes_left_after_removal(bytes: usize, path_bytes: usize, node: &Node) -> Option<usize> {
    let mut children = node.children().into_iter().flatten();
    children.try_fold(bytes.checked_sub(path_bytes + REMOVED_ROW_BYTES)?, |left, (name, child)| {
        bytes_left_after_removal(left, path_bytes + 1 + name.len(), child)
    })
}

/// Why a row cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// The checksum does not match.
    #[error("the checksum does not match")]
    Checksum,
    /// The row is too short for its contents.
    #[error("it is truncated")]
    Short,
    /// An unknown flag is set.
    #[error("its flags are unknown")]
    Flags,
    /// The key is not a path.
    #[error("its key is not a path")]
    Key,
    /// The parent directory does not exist.
    #[error("it has no parent directory")]
    Orphan,
    /// The indexes are out of order or greater than the index of the keyspace.
    #[error("its indexes are out of order")]
    Index,
    /// The value that an event wrote to a file was not found.
    #[error("the value of an event is missing")]
    Lost,
}

/// Decodes the path from a key.
pub(crate) fn decode_key(key: &[u8]) -> Result<&str, Damage> {
    let path = std::str::from_utf8(key).ok().and_then(|key| key.strip_suffix('/'));
    path.filter(|path| path.starts_with('/')).ok_or(Damage::Key)
}

/// Decodes a node. A directory has no children yet.
pub(crate) fn decode(key: &[u8], row: &[u8]) -> Result<Node, Damage> {
    let rest = verify_and_strip_checksum(key, row)?;
    let (flags, rest) = rest.split_first().ok_or(Damage::Short)?;
    if flags & !(DIRECTORY | EXPIRES) != 0 {
        return Err(Damage::Flags);
    }
    let (created_index, rest) = take_u64(rest)?;
    let (modified_index, mut rest) = take_u64(rest)?;
    let mut expiration = None;
    if flags & EXPIRES != 0 {
        let (at, after) = take_u64(rest)?;
        expiration = Some(Timestamp(at as i64));
        rest = after;
    }
    let content = match flags & DIRECTORY {
        0 => Content::File(Bytes::copy_from_slice(rest)),
        _ if rest.is_empty() => Content::empty_directory(),
        _ => return Err(Damage::Flags),
    };
    Ok(Node { created_index, modified_index, expiration, content })
}

/// Decodes a row of events.
pub(crate) fn decode_events(key: &[u8], row: &[u8]) -> Result<EventBatch, Damage> {
    event_row::decode(event_row::decode_key(key)?, verify_and_strip_checksum(key, row)?)
}

/// Decodes the row of the index.
pub(crate) fn decode_index(row: &[u8]) -> Result<u64, Damage> {
    match take_u64(verify_and_strip_checksum(INDEX_KEY, row)?)? {
        (index, []) => Ok(index),
        _ => Err(Damage::Short),
    }
}

fn node_row_key(path: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(path.len() + 1);
    key.extend_from_slice(path.as_bytes());
    key.push(b'/');
    key
}

fn encode(key: &[u8], node: &Node) -> Vec<u8> {
    let (kind, value) = match &node.content {
        Content::File(value) => (0, value.as_ref()),
        Content::Directory(_) => (DIRECTORY, &[][..]),
    };
    let expires = if node.expiration.is_some() { EXPIRES } else { 0 };
    let mut row = Vec::with_capacity(29 + value.len());
    row.push(kind | expires);
    row.extend_from_slice(&node.created_index.to_be_bytes());
    row.extend_from_slice(&node.modified_index.to_be_bytes());
    if let Some(at) = node.expiration {
        row.extend_from_slice(&at.0.to_be_bytes());
    }
    row.extend_from_slice(value);
    append_checksum(key, row)
}

fn verify_and_strip_checksum<'a>(key: &[u8], row: &'a [u8]) -> Result<&'a [u8], Damage> {
    let damage = if row.len() < CHECKSUM_BYTES { Damage::Short } else { Damage::Checksum };
    strip_checksum(key, row).ok_or(damage)
}

fn take_u64(bytes: &[u8]) -> Result<(u64, &[u8]), Damage> {
    let (number, rest) = bytes.split_first_chunk::<8>().ok_or(Damage::Short)?;
    Ok((u64::from_be_bytes(*number), rest))
}
