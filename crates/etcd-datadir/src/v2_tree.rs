//! The v2 tree in etcd's snapshot: client keys below `/1`, users and roles below `/2`, internal data below `/0`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use backend::Batch;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;
use stdx::{FlatJsonTree, JsonNode, flatten_json_tree};
use types::v2::{PATH_DEPTH_MAX, Path};

use crate::go_time;
use crate::v2_users::V2AuthTree;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Store {
    #[serde(rename = "Root")]
    _root: IgnoredAny,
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
    children: Option<IgnoredAny>,
}

/// The nodes of a snapshot.
struct Tree {
    /// With their depths and names. Each comes directly before its descendants.
    nodes: Vec<(usize, String, Node)>,
    current_index: u64,
}

impl Tree {
    fn parse(json: &[u8]) -> Result<Self, serde_json::Error> {
        if json.is_empty() {
            return Ok(Self { nodes: Vec::new(), current_index: 0 });
        }
        let parse = |node: JsonNode<'_>| -> Result<(usize, String, Node), serde_json::Error> {
            Ok((node.depth, serde_json::from_slice(node.name)?, serde_json::from_slice(node.json)?))
        };
        let FlatJsonTree { nodes, rest } = flatten_json_tree(json, "Root", "Children", parse)?;
        Ok(Self { nodes, current_index: serde_json::from_slice::<Store>(&rest)?.current_index })
    }

    /// The directory with this name below the root, and its descendants. Their paths are relative to it, so its own is empty.
    fn subtree(&self, top: &str) -> impl Iterator<Item = (String, &Node)> {
        let mut nodes = self.nodes.iter().skip_while(move |(depth, name, _)| *depth != 1 || name != top);
        let first = nodes.next().map(|(_, _, node)| (String::new(), node));
        let mut names = vec![""];
        first.into_iter().chain(nodes.take_while(|(depth, ..)| *depth > 1).map(move |(depth, name, node)| {
            names.truncate(depth - 1);
            names.push(name.as_str());
            (names.join("/"), node)
        }))
    }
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
    /// etcd has no limit for the depth.
    #[error("the v2 node {0:?} has more than {PATH_DEPTH_MAX} levels")]
    TooDeep(String),
}

/// Stages the keys in `json` and collects the users. Returns the index of the last change.
pub(crate) fn stage_tree(
    json: &[u8],
    users: &mut V2AuthTree,
    batch: &mut Batch<'_>,
) -> Result<u64, TreeError> {
    let tree = Tree::parse(json)?;
    for (path, node) in tree.subtree("1").skip(1) {
        stage_node(&path, node, batch)?;
    }
    for (path, node) in tree.subtree("2") {
        users.put(&path, node.value.clone());
    }
    v2store::stage_index(tree.current_index, batch);
    Ok(tree.current_index)
}

/// The paths and values of the nodes below `/0`, where etcd keeps the members.
pub(crate) fn membership_nodes(json: &[u8]) -> Result<BTreeMap<String, String>, TreeError> {
    let tree = Tree::parse(json)?;
    let nodes = tree.subtree("0").map(|(path, node)| (format!("/0{path}"), node.value.clone())).collect();
    Ok(nodes)
}

/// A path or value as etcd writes it to a snapshot: each byte that is not UTF-8 becomes a replacement character.
pub(crate) fn to_utf8_like_go(bytes: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = str::from_utf8(bytes) {
        return text.into();
    }
    let chunks = bytes.utf8_chunks();
    chunks.flat_map(|chunk| chunk.valid().chars().chain(chunk.invalid().iter().map(|_| '\u{fffd}'))).collect()
}

fn stage_node(path: &str, node: &Node, batch: &mut Batch<'_>) -> Result<(), TreeError> {
    let bad = || TreeError::Node(path.to_owned());
    let clean = Path::clean(path);
    let expiration = go_time::parse(&node.expire_time).ok_or_else(bad)?;
    if clean.as_str() != path || node.created_index > node.modified_index {
        return Err(bad());
    }
    if clean.components().count() > PATH_DEPTH_MAX {
        return Err(TreeError::TooDeep(path.to_owned()));
    }
    let value = node.children.is_none().then(|| Bytes::copy_from_slice(node.value.as_bytes()));
    v2store::stage_node(&clean, (node.created_index, node.modified_index), expiration, value, batch);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(children: &str) -> String {
        format!(r#"{{"CreatedIndex":1,"ModifiedIndex":1,"ExpireTime":"","Value":"v","Children":{children}}}"#)
    }

    #[test]
    fn deep_key_hides_neither_itself_nor_the_members() -> Result<(), TreeError> {
        let file = node("null");
        let keys = (0..PATH_DEPTH_MAX).fold(file.clone(), |child, _| node(&format!(r#"{{"d":{child}}}"#)));
        let root = node(&format!(r#"{{"1":{keys},"0":{}}}"#, node(&format!(r#"{{"version":{file}}}"#))));
        let json = format!(r#"{{"Root":{root},"CurrentIndex":7}}"#);
        let tree = Tree::parse(json.as_bytes())?;
        let deepest = tree.subtree("1").last().map(|(path, node)| (path, node.children.is_none()));
        assert_eq!((deepest, tree.current_index), (Some(("/d".repeat(PATH_DEPTH_MAX), true)), 7));
        assert_eq!(Vec::from_iter(membership_nodes(json.as_bytes())?.into_keys()), ["/0", "/0/version"]);
        Ok(())
    }
}
