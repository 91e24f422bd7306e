//! A node of the tree: a file or a directory. A node does not store its own name.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use types::v2::{Expiry, Page, Timestamp};

/// The nodes of a directory by name. Since they share a parent, this is also the order of their full keys.
pub(crate) type Children = BTreeMap<Box<str>, Node>;

/// The memory of a node besides its name and value: its place in a B-tree, which is half full after inserts in order, and
/// the reference count of its value.
const NODE_BYTES: usize = 2 * size_of::<(Box<str>, Node)>() + 32;
/// The first node of the B-tree of a directory.
const DIRECTORY_BYTES: usize = 9 * size_of::<(Box<str>, Node)>();

/// The names that begin with an underscore. Listings omit such a node, but it can be read by its own path.
const HIDDEN_NAMES: std::ops::Range<&str> = "_".."`";

/// A file or a directory, with its indexes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Node {
    pub(crate) created_index: u64,
    pub(crate) modified_index: u64,
    pub(crate) expiration: Option<Timestamp>,
    pub(crate) content: Content,
}

/// The content of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    File(Bytes),
    Directory(Children),
}

impl Node {
    /// The root: always exists, cannot be written and is not stored on disk.
    pub(crate) fn root() -> Self {
        Self { created_index: 0, modified_index: 0, expiration: None, content: Content::empty_directory() }
    }

    /// A node created at `index`.
    pub(crate) fn new(index: u64, expiry: Expiry, content: Content) -> Self {
        Self { created_index: index, modified_index: index, expiration: expiry.time(), content }
    }

    pub(crate) fn is_directory(&self) -> bool {
        matches!(self.content, Content::Directory(_))
    }

    pub(crate) fn children(&self) -> Option<&Children> {
        match &self.content {
            Content::File(_) => None,
            Content::Directory(children) => Some(children),
        }
    }

    /// The children that a listing shows from the start of `page` on. Hidden names are adjacent, so they are skipped at once.
    pub(crate) fn visible_children<'a>(
        &'a self,
        page: &Page,
    ) -> impl Iterator<Item = (&'a str, &'a Node)> + Clone + use<'a> {
        let after = page.after.as_str();
        let skipped_end = if page.includes_hidden { HIDDEN_NAMES.start } else { HIDDEN_NAMES.end };
        let range = |bounds| self.children().map_or_default(|children| children.range::<str, _>(bounds));
        let (before_hidden, after_hidden) = match (page.is_descending, after) {
            (true, "") => ((Unbounded, Excluded(HIDDEN_NAMES.start)), (Included(skipped_end), Unbounded)),
            (true, _) => (
                (Unbounded, Excluded(after.min(HIDDEN_NAMES.start))),
                (Included(skipped_end), Excluded(after.max(skipped_end))),
            ),
            (false, _) => (
                (Included(after.min(HIDDEN_NAMES.start)), Excluded(HIDDEN_NAMES.start)),
                (Included(after.max(skipped_end)), Unbounded),
            ),
        };
        let mut children =
            range(before_hidden).chain(range(after_hidden)).map(|(name, child)| (&**name, child)).peekable();
        children.next_if(|(name, _)| *name == after);
        let is_descending = page.is_descending;
        std::iter::from_fn(move || if is_descending { children.next_back() } else { children.next() })
    }

    pub(crate) fn children_mut(&mut self) -> Option<&mut Children> {
        match &mut self.content {
            Content::File(_) => None,
            Content::Directory(children) => Some(children),
        }
    }

    /// The approximate memory use of the node with this name, in bytes, without its children.
    pub(crate) fn bytes_without_children(&self, name: &str) -> usize {
        let content = match &self.content {
            Content::File(value) => allocated_bytes(value.len()),
            Content::Directory(_) => DIRECTORY_BYTES,
        };
        NODE_BYTES + allocated_bytes(name.len()) + content
    }

    /// Like [`Node::bytes_without_children`], including the whole subtree.
    pub(crate) fn subtree_bytes(&self, name: &str) -> usize {
        let below = self.children().into_iter().flatten().map(|(name, child)| child.subtree_bytes(name));
        self.bytes_without_children(name) + below.sum::<usize>()
    }

    /// The number of files in the subtree, which may be just this node.
    pub(crate) fn file_count(&self) -> usize {
        self.children().map_or(1, |children| children.values().map(Self::file_count).sum())
    }

    /// Whether this is a non-empty directory.
    pub(crate) fn has_children(&self) -> bool {
        self.children().is_some_and(|children| !children.is_empty())
    }
}

impl Content {
    pub(crate) fn empty_directory() -> Self {
        Self::Directory(Children::new())
    }

    /// A file with a copy of `value`: a slice of the log entry would keep the whole entry in memory.
    pub(crate) fn file(value: &Bytes) -> Self {
        Self::File(Bytes::copy_from_slice(value))
    }
}

pub(crate) fn is_hidden(name: &str) -> bool {
    name.starts_with(HIDDEN_NAMES.start)
}

/// The size of the block for `bytes`. Allocators have four sizes for each power of two.
fn allocated_bytes(bytes: usize) -> usize {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(8))
}
