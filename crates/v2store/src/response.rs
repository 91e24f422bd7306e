//! Conversion of nodes into responses: reads, and the nodes in events.

use types::v2::{Action, Event, Get, Node as V2Node, Path, Timestamp, V2Error};

use crate::keyspace::Keyspace;
use crate::node::{Content, Node, is_hidden};

impl Keyspace {
    /// Reads a file or lists a directory.
    pub(crate) fn get(&self, get: &Get, now: Timestamp) -> Result<Event, V2Error> {
        Ok(self.build_get_event(get, self.require_node(&get.path)?, now))
    }

    /// See [`crate::V2Store::get_with_byte_limit`].
    pub(crate) fn get_with_byte_limit(
        &self,
        get: &Get,
        now: Timestamp,
        bytes_max: usize,
    ) -> Option<Result<Event, V2Error>> {
        match self.require_node(&get.path) {
            Ok(node) => listing_bytes(get.path.as_str().len(), node, get.recursive, bytes_max)
                .map(|_| Ok(self.build_get_event(get, node, now))),
            Err(refusal) => Some(Err(refusal)),
        }
    }

    /// See [`crate::V2Store::response_bytes`].
    pub(crate) fn response_bytes(&self, get: &Get, bytes_max: usize) -> Option<usize> {
        let Ok(node) = self.require_node(&get.path) else { return Some(0) };
        let key_bytes = get.path.as_str().len();
        Some(node_bytes(key_bytes, node) + listing_bytes(key_bytes, node, get.recursive, bytes_max)?)
    }

    fn build_get_event(&self, get: &Get, node: &Node, now: Timestamp) -> Event {
        let mut response = response_node(&get.path, node, now);
        response.nodes = list_children(&response.key, node, get.recursive, now);
        Event { action: Action::Get, node: response, prev_node: None, index: self.index(), refresh: false }
    }
}

/// The memory of what [`list_children`] returns, unless it exceeds `bytes_max`.
fn listing_bytes(key_bytes: usize, node: &Node, recursive: bool, bytes_max: usize) -> Option<usize> {
    let mut left = bytes_max;
    for (name, child) in node.children().into_iter().flatten().filter(|(name, _)| !is_hidden(name)) {
        let key_bytes = key_bytes + 1 + name.len();
        left = left.checked_sub(node_bytes(key_bytes, child))?;
        if recursive {
            left -= listing_bytes(key_bytes, child, recursive, left)?;
        }
    }
    Some(bytes_max - left)
}

fn node_bytes(key_bytes: usize, node: &Node) -> usize {
    let value_bytes = if let Content::File(value) = &node.content { value.len() } else { 0 };
    size_of::<V2Node>() + key_bytes + value_bytes
}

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

/// The visible children; with `recursive`, the whole visible subtree.
fn list_children(key: &str, node: &Node, recursive: bool, now: Timestamp) -> Vec<V2Node> {
    let children = node.children().into_iter().flatten();
    let seen = children.filter(|(name, _)| !is_hidden(name));
    seen.map(|(name, child)| {
        let mut response = response_node_for_key(format!("{key}/{name}"), child, now);
        if recursive {
            response.nodes = list_children(&response.key, child, recursive, now);
        }
        response
    })
    .collect()
}

fn response_node_for_key(key: String, node: &Node, now: Timestamp) -> V2Node {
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
