//! Writes v2 nodes into a store whose v2 keyspace is not open, and reads them back, for imports.

use backend::{Batch, Family, Span, Store};
use bytes::Bytes;
use types::v2::{Path, Timestamp};

use crate::event_row;
use crate::load::{OpenError, damaged_row_error};
use crate::node::{Content, Node};
use crate::row::{self, RowWriter};

/// A node as its row describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredNode {
    /// Its path.
    pub path: Path,
    /// Its value; `None` for a directory.
    pub value: Option<Bytes>,
    /// When it expires, unless a directory above it expires earlier.
    pub expiration: Option<Timestamp>,
    /// The index of its creation.
    pub created_index: u64,
    /// The index of its last change.
    pub modified_index: u64,
}

impl StoredNode {
    /// Decodes a row of [`Family::V2`]; `None` for a row of events.
    pub fn decode(key: &[u8], bytes: &[u8]) -> Result<Option<Self>, OpenError> {
        if key < event_row::END.as_slice() {
            return Ok(None);
        }
        let damaged = |damage| damaged_row_error(key, damage);
        let path = Path::clean(row::decode_key(key).map_err(damaged)?);
        let Node { created_index, modified_index, expiration, content } =
            row::decode(key, bytes).map_err(damaged)?;
        let value = if let Content::File(value) = content { Some(value) } else { None };
        Ok(Some(Self { path, value, expiration, created_index, modified_index }))
    }
}

/// Decodes a row of [`Family::Meta`]; `None` if it is not that of the index.
pub fn decode_index_row(key: &[u8], bytes: &[u8]) -> Result<Option<u64>, OpenError> {
    let decode = || row::decode_index(bytes).map_err(|damage| damaged_row_error(key, damage));
    (key == row::INDEX_KEY).then(decode).transpose()
}

/// Stages a node; without a value it is a directory. The indexes are those of its creation and of its last change.
pub fn stage_node(
    path: &Path,
    (created_index, modified_index): (u64, u64),
    expiration: Option<Timestamp>,
    value: Option<Bytes>,
    batch: &mut Batch<'_>,
) {
    let content = value.map_or_else(Content::empty_directory, Content::File);
    RowWriter::new(batch).put(path.as_str(), &Node { created_index, modified_index, expiration, content });
}

/// Visits the path, expiration and value of every stored node, including hidden ones. A directory has no value.
pub fn for_each_node(
    store: &Store,
    visit: &mut impl FnMut(&str, Option<Timestamp>, Option<&[u8]>),
) -> Result<(), OpenError> {
    let snapshot = store.snapshot();
    let mut cursor =
        snapshot.scan_uncached(Family::V2, &Span { lower: Some(event_row::END.to_vec()), upper: None });
    while let Some((key, bytes)) = cursor.row() {
        if let Some(node) = StoredNode::decode(key, bytes)? {
            visit(node.path.as_str(), node.expiration, node.value.as_deref());
        }
        cursor.step();
    }
    Ok(cursor.finish()?)
}

/// Whether any node other than the root is stored.
pub fn has_nodes(store: &Store) -> Result<bool, OpenError> {
    let snapshot = store.snapshot();
    let mut cursor =
        snapshot.scan_uncached(Family::V2, &Span { lower: Some(event_row::END.to_vec()), upper: None });
    while let Some((key, _)) = cursor.row() {
        if row::decode_key(key).map_err(|damage| damaged_row_error(key, damage))? != "/" {
            return Ok(true);
        }
        cursor.step();
    }
    cursor.finish()?;
    Ok(false)
}

/// Stages the index of the last change.
pub fn stage_index(index: u64, batch: &mut Batch<'_>) {
    RowWriter::new(batch).put_index(index);
}
