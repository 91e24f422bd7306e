//! Lists a directory in one pass over its keys.
//!
//! The keys below a directory follow each other, so a stack of open directories builds the tree. They are not quite in the order
//! of the names, because `a-b` sorts between the file `a` and the directory `a/`.

use types::v2::{Node as V2Node, Path};
use types::{KeyValue, RangeEnd};

use crate::tree::{Directory, KeySource, PAGE_KEYS_FIRST, PAGE_KEYS_MAX, V2TreeView, successor_key};

/// A listing that is being built.
struct Listing<'t, 'a, S> {
    tree: &'t V2TreeView<'a, S>,
    is_recursive: bool,
    includes_hidden: bool,
    /// The listed directory. Its key is empty if it is the root.
    top: V2Node,
    /// The directories below it that contain the last key, outermost first.
    open: Vec<V2Node>,
}

/// What a key has added to a listing.
enum Added {
    File,
    Directory,
    Nothing,
}

impl<S: KeySource> V2TreeView<'_, S> {
    /// The visible children of a directory; with `is_recursive`, the whole visible subtree.
    pub(crate) fn list_directory(
        &self,
        path: &Path,
        is_recursive: bool,
        includes_hidden: bool,
    ) -> Result<Vec<V2Node>, S::Error> {
        let top = V2Node { key: path.as_str().trim_end_matches('/').to_owned(), ..V2Node::default() };
        let mut listing = Listing { tree: self, is_recursive, includes_hidden, top, open: Vec::new() };
        let (mut range, mut limit) = (self.layout.directory_range(path), PAGE_KEYS_FIRST);
        loop {
            let kvs = self.source.read_range(&range, limit, false)?;
            let next = kvs.get(limit - 1).map(|last| successor_key(&last.key));
            let (mut files, mut directories) = (0, 0);
            for kv in kvs {
                match listing.add(kv) {
                    Added::File => files += 1,
                    Added::Directory => directories += 1,
                    Added::Nothing => {}
                }
            }
            let Some(next) = next else { return Ok(listing.finish()) };
            range.start = next;
            let skipped = listing.open.first().filter(|_| !is_recursive);
            limit = if let Some(skipped) = skipped
                && let RangeEnd::Before(past) = self.layout.directory_range(&Path::clean(&skipped.key)).end
            {
                range.start = range.start.max(past);
                // Only the first key of a subdirectory is of use, so pages grow only while they have no others.
                let useful: usize = files + directories;
                if useful == limit { 2 * limit } else { useful.max(1) }
            } else {
                16 * limit
            }
            .min(PAGE_KEYS_MAX);
        }
    }
}

impl<S: KeySource> Listing<'_, '_, S> {
    fn add(&mut self, kv: KeyValue) -> Added {
        let Some((parts, is_marker)) = self.tree.layout.split_key(&kv.key) else { return Added::Nothing };
        let path = ["/", parts].concat();
        let is_inside =
            |directory: &V2Node| path.strip_prefix(&directory.key).is_some_and(|rest| rest.starts_with('/'));
        while self.open.last().is_some_and(|directory| !is_inside(directory)) {
            self.close_directory();
        }
        let mut added = Added::Nothing;
        while self.is_recursive || self.open.is_empty() {
            let parent = self.open.last_mut().unwrap_or(&mut self.top);
            // The marker of the listed directory has no name below it.
            let Some(below) = path.get(parent.key.len() + 1..) else { break };
            let end = below.find('/').map_or(path.len(), |slash| parent.key.len() + 1 + slash);
            if end == path.len() && !is_marker {
                if self.includes_hidden || !below.starts_with('_') {
                    parent.nodes.push(self.tree.file_node(path, kv));
                }
                return Added::File;
            }
            let marker = (end == path.len()).then(|| kv.clone());
            let directory = Directory { marker, since: kv.create_revision, has_children: true };
            self.open.push(self.tree.directory_node(&Path::clean(&path[..end]), &directory));
            added = Added::Directory;
        }
        added
    }

    fn close_directory(&mut self) {
        let Some(mut directory) = self.open.pop() else { return };
        let parent = self.open.last_mut().unwrap_or(&mut self.top);
        if self.includes_hidden || !directory.key[parent.key.len() + 1..].starts_with('_') {
            sort_by_name(&mut directory.nodes);
            parent.nodes.push(directory);
        }
    }

    fn finish(mut self) -> Vec<V2Node> {
        while !self.open.is_empty() {
            self.close_directory();
        }
        sort_by_name(&mut self.top.nodes);
        self.top.nodes
    }
}

/// Also drops each file that a directory of the same name hides.
fn sort_by_name(nodes: &mut Vec<V2Node>) {
    if !nodes.is_sorted_by(|one, next| one.key < next.key) {
        nodes.sort_by(|one, other| one.key.cmp(&other.key).then(other.dir.cmp(&one.dir)));
        nodes.dedup_by(|later, first| later.key == first.key);
    }
    // The memory of a response is counted by its nodes.
    nodes.shrink_to_fit();
}
