//! The v2 tree in etcd's snapshot: client keys below `/1`, users and roles below `/2`, internal data below `/0`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use backend::Batch;
use bytes::Bytes;
use serde::Deserialize;
use types::v2::Path;

use crate::go_time;
use crate::v2_users::V2AuthTree;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Tree {
    root: Node,
    current_index: u64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    created_index: u64,
    modified_index: u64,
    expire_time: String,
    value: String,
    /// `None` for a file.
    children: Option<BTreeMap<String, Node>>,
}

/// Why the tree cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum TreeError {
    /// The JSON is invalid.
    #[error("the v2 tree cannot be read")]
    Json(#[from] serde_json::Error),
    /// A node is invalid.
    #[error("the v2 node {0:?} is invalid")]
    Node(String),
}

/// Stages the keys in `json` and collects the users. Returns the index of the last change.
pub(crate) fn stage_tree(
    json: &[u8],
    users: &mut V2AuthTree,
    batch: &mut Batch<'_>,
) -> Result<u64, TreeError> {
    if json.is_empty() {
        v2store::stage_index(0, batch);
        return Ok(0);
    }
    let Tree { root, current_index } = serde_json::from_slice(json)?;
    let mut places = root.children.unwrap_or_default();
    if let Some(keys) = places.remove("1") {
        stage_children("", keys, batch)?;
    }
    if let Some(node) = places.remove("2") {
        collect_users("", node, users);
    }
    v2store::stage_index(current_index, batch);
    Ok(current_index)
}

/// The paths and values of the nodes below `/0`, where etcd keeps the members.
pub(crate) fn membership_nodes(json: &[u8]) -> Result<BTreeMap<String, String>, TreeError> {
    let mut found = BTreeMap::new();
    let root = if json.is_empty() { None } else { serde_json::from_slice::<Tree>(json)?.root.children };
    let mut pending: Vec<_> =
        root.and_then(|mut root| root.remove("0")).map(|node| ("/0".to_owned(), node)).into_iter().collect();
    while let Some((path, node)) = pending.pop() {
        pending.extend(
            node.children.into_iter().flatten().map(|(name, child)| (format!("{path}/{name}"), child)),
        );
        found.insert(path, node.value);
    }
    Ok(found)
}

/// A path or value as etcd writes it to a snapshot: each byte that is not UTF-8 becomes a replacement character.
pub(crate) fn to_utf8_like_go(bytes: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = str::from_utf8(bytes) {
        return text.into();
    }
    let chunks = bytes.utf8_chunks();
    chunks.flat_map(|chunk| chunk.valid().chars().chain(chunk.invalid().iter().map(|_| '\u{fffd}'))).collect()
}

fn stage_children(path: &str, node: Node, batch: &mut Batch<'_>) -> Result<(), TreeError> {
    for (name, child) in node.children.unwrap_or_default() {
        let path = format!("{path}/{name}");
        let bad = || TreeError::Node(path.clone());
        let clean = Path::clean(&path);
        let expiration = go_time::parse(&child.expire_time).ok_or_else(bad)?;
        if clean.as_str() != path || child.created_index > child.modified_index {
            return Err(bad());
        }
        let value = child.children.is_none().then(|| Bytes::copy_from_slice(child.value.as_bytes()));
        v2store::stage_node(&clean, (child.created_index, child.modified_index), expiration, value, batch);
        stage_children(&path, child, batch)?;
    }
    Ok(())
}

fn collect_users(path: &str, node: Node, users: &mut V2AuthTree) {
    users.put(path, node.value);
    for (name, child) in node.children.unwrap_or_default() {
        collect_users(&format!("{path}/{name}"), child, users);
    }
}
