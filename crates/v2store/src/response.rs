//! Conversion of single nodes into those of responses and events.

use types::v2::{Node as V2Node, Path, Timestamp};

use crate::node::{Content, Node};

/// A node without its children.
pub(crate) fn response_node(path: &Path, node: &Node, now: Timestamp) -> V2Node {
    let key = if path.is_root() { String::new() } else { path.as_str().to_owned() };
    response_node_for_key(key, node, now)
}

/// The two nodes of an event that removed a node at `index`: the node after the event, and the node before it.
pub(crate) fn removal_event_nodes(path: Path, node: Node, index: u64, now: Timestamp) -> (V2Node, V2Node) {
    let key = String::from(path);
    let response = V2Node {
        key: key.clone(),
        dir: node.is_directory(),
        modified_index: index,
        created_index: node.created_index,
        ..V2Node::default()
    };
    let dir = node.is_directory();
    let value = match node.content {
        Content::File(value) => Some(value),
        Content::Directory(_) => None,
    };
    let (expiration, ttl) = (node.expiration, node.expiration.map_or(0, |at| remaining_ttl_seconds(at, now)));
    let (modified_index, created_index) = (node.modified_index, node.created_index);
    let before =
        V2Node { key, value, dir, expiration, ttl, nodes: Vec::new(), modified_index, created_index };
    (response, before)
}

pub(crate) fn response_node_for_key(key: String, node: &Node, now: Timestamp) -> V2Node {
    V2Node {
        key,
        value: match &node.content {
            Content::File(value) => Some(value.clone()),
            Content::Directory(_) => None,
        },
        dir: node.is_directory(),
        expiration: node.expiration,
        ttl: node.expiration.map_or(0, |at| remaining_ttl_seconds(at, now)),
        nodes: Vec::new(),
        modified_index: node.modified_index,
        created_index: node.created_index,
    }
}

/// Whole seconds from `now` to `at`, rounded up: 0 if just expired, negative if expired for a second or more.
fn remaining_ttl_seconds(at: Timestamp, now: Timestamp) -> i64 {
    const SECOND_NS: i64 = 1_000_000_000;
    // Saturates like the difference of two times in Go.
    let left_ns = at.0.saturating_sub(now.0);
    // Integer division truncates towards zero, which already rounds negative values up.
    left_ns / SECOND_NS + i64::from(left_ns % SECOND_NS > 0)
}
