//! Reads of files and directories. A listing copies the keys, and shares the values with the tree.
//!
//! INVARIANT: the cost of a page follows its size, and not that of its directory.

use types::v2::{Action, Event, Get, Node as V2Node, Page, Timestamp, V2Error};

use crate::keyspace::Keyspace;
use crate::node::{Content, Node};
use crate::response::{response_node, response_node_for_key};

/// The memory of the nodes in a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListingSize {
    /// What is allocated for it: the nodes and their keys.
    pub copied_bytes: usize,
    /// The same with the values, which it keeps alive if they leave the tree.
    pub total_bytes: usize,
}

impl ListingSize {
    /// A limit of `bytes` for both figures.
    pub const fn at_most(bytes: usize) -> Self {
        Self { copied_bytes: bytes, total_bytes: bytes }
    }

    fn add_node(&mut self, key_bytes: usize, node: &Node) {
        let value_bytes = if let Content::File(value) = &node.content { value.len() } else { 0 };
        self.copied_bytes += size_of::<V2Node>() + key_bytes;
        self.total_bytes += size_of::<V2Node>() + key_bytes + value_bytes;
    }

    /// Adds what [`list_children`] returns; `None` as soon as that exceeds `max`.
    fn add_children(
        &mut self,
        key_bytes: usize,
        node: &Node,
        page: &Page,
        recursive: bool,
        max: Self,
    ) -> Option<()> {
        for (name, child) in node.visible_children(page).take(page.limit) {
            let key_bytes = key_bytes + 1 + name.len();
            self.add_node(key_bytes, child);
            if self.copied_bytes > max.copied_bytes || self.total_bytes > max.total_bytes {
                return None;
            }
            if recursive && child.has_children() {
                self.add_children(key_bytes, child, &page.for_subtree(), true, max)?;
            }
        }
        Some(())
    }
}

impl Keyspace {
    /// Reads a file or lists a directory, and tells whether children follow the page.
    pub(crate) fn get(&self, get: &Get, page: &Page, now: Timestamp) -> Result<(Event, bool), V2Error> {
        let found = self.require_node(&get.path)?;
        let mut node = response_node(&get.path, found, now);
        let has_more = found.has_children() && list_children(&mut node, found, page, get.recursive, now);
        Ok((
            Event { action: Action::Get, node, prev_node: None, index: self.index(), refresh: false },
            has_more,
        ))
    }

    /// See [`crate::V2Store::page_size`].
    pub(crate) fn page_size(&self, get: &Get, page: &Page, max: ListingSize) -> Option<ListingSize> {
        let (mut size, key_bytes) = (ListingSize::default(), get.path.as_str().len());
        if let Ok(node) = self.find(&get.path) {
            size.add_children(key_bytes, node, page, get.recursive, max)?;
            size.add_node(key_bytes, node);
        }
        Some(size)
    }
}

/// Gives `response` a page of the children of `node`. Returns whether more follow.
fn list_children(response: &mut V2Node, node: &Node, page: &Page, recursive: bool, now: Timestamp) -> bool {
    let mut children = node.visible_children(page);
    // A growing vector would need up to three times the memory that was measured.
    response.nodes.reserve_exact(children.clone().take(page.limit).count());
    for (name, child) in children.by_ref().take(page.limit) {
        let mut listed = response_node_for_key([&response.key, "/", name].concat(), child, now);
        if recursive && child.has_children() {
            list_children(&mut listed, child, &page.for_subtree(), true, now);
        }
        response.nodes.push(listed);
    }
    children.next().is_some()
}
