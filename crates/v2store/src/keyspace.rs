//! The tree, its expirations and its index: finding, adding and removing nodes. `change` implements the kinds of
//! writes, `response` converts nodes into responses.

use std::sync::Arc;

use types::v2::{Event, PATH_BYTES_MAX, PATH_DEPTH_MAX, Path, Timestamp, V2Error, code};

use crate::expiries::Expiries;
use crate::history::{HISTORY_EVENTS_MAX, History};
use crate::node::{Content, Node};
use crate::row::RowWriter;

/// The whole keyspace in memory.
#[derive(Debug)]
pub(crate) struct Keyspace {
    root: Node,
    expiries: Expiries,
    index: u64,
    history: History,
    /// Approximate memory use of all nodes except the root.
    bytes: usize,
    files: usize,
}

/// Why a path was not found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LookupError {
    /// The first node on the path that does not exist.
    Absent(String),
    /// A node on the path that is a file.
    NotDirectory(String),
}

impl Keyspace {
    /// An empty tree without history, at `index`.
    pub(crate) fn new(index: u64) -> Self {
        Self {
            root: Node::root(),
            expiries: Expiries::default(),
            index,
            history: History::new(index),
            bytes: 0,
            files: 0,
        }
    }

    /// The approximate memory use of the tree and its expirations, in bytes.
    pub(crate) fn tree_bytes(&self) -> usize {
        self.bytes + self.expiries.memory_bytes()
    }

    pub(crate) fn node_bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn file_count(&self) -> usize {
        self.files
    }

    /// Checks the counters against the tree.
    #[cfg(test)]
    pub(crate) fn assert_counters(&self) {
        assert_eq!(self.files, self.root.file_count());
        assert_eq!(self.bytes, self.root.subtree_bytes("") - self.root.bytes_without_children(""));
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    pub(crate) fn history_mut(&mut self) -> &mut History {
        &mut self.history
    }

    /// Adds the events of a write to the history.
    pub(crate) fn record_events(&mut self, events: &[Arc<Event>]) {
        // A large expiry keeps only its last events.
        let skipped = events.len().saturating_sub(HISTORY_EVENTS_MAX as usize);
        for event in events.iter().skip(skipped) {
            self.history.push(Arc::clone(event));
        }
    }

    /// Writes rows for the new events in the history and for the index. The rows of nodes are already staged.
    pub(crate) fn stage_history_and_index(&mut self, rows: &mut RowWriter<'_, '_>) {
        self.history.stage_event_rows(self.index, rows);
    }

    pub(crate) fn bump_index(&mut self, indexes: u64, rows: &mut RowWriter<'_, '_>) {
        self.index = self.index.saturating_add(indexes);
        self.history.clear(self.index, rows);
        rows.put_index(self.index);
    }

    /// Gives the current index to the nodes that were last modified after `index`.
    pub(crate) fn touch_nodes_modified_after(&mut self, index: u64, rows: &mut RowWriter<'_, '_>) {
        let mut unvisited = vec![(String::new(), &mut self.root)];
        while let Some((path, node)) = unvisited.pop() {
            if node.modified_index > index {
                node.modified_index = self.index;
                rows.put(&path, node);
            }
            let children = node.children_mut().into_iter().flatten();
            let is_wanted = |child: &Node| child.is_directory() || child.modified_index > index;
            unvisited.extend(
                children
                    .filter(|(_, child)| is_wanted(child))
                    .map(|(name, child)| (format!("{path}/{name}"), child)),
            );
        }
    }

    pub(crate) fn index(&self) -> u64 {
        self.index
    }

    /// The index of the next event.
    pub(crate) fn next_index(&self) -> u64 {
        self.index + 1
    }

    pub(crate) fn next_expiry(&self) -> Option<Timestamp> {
        self.expiries.first_time()
    }

    /// The number of nodes that have expired at `now`, counting at most `nodes_max`.
    pub(crate) fn count_expired(&self, now: Timestamp, nodes_max: usize) -> usize {
        self.expiries.expired(now).take(nodes_max).count()
    }

    /// See [`crate::V2Store::longest_expired_path`].
    pub(crate) fn longest_expired_path(&self, now: Timestamp, nodes_max: usize) -> usize {
        self.expiries.expired(now).take(nodes_max).map(|path| path.as_str().len()).max().unwrap_or(0)
    }

    /// Removes the first node that has expired at `now`, with its subtree.
    pub(crate) fn remove_expired(
        &mut self,
        now: Timestamp,
        rows: &mut RowWriter<'_, '_>,
    ) -> Option<(Path, Node)> {
        let path = self.expiries.pop_expired(now)?;
        let node = self.detach_node(&path, rows);
        self.clear_subtree_expiries(&path, &node);
        Some((path, node))
    }

    pub(crate) fn find(&self, path: &Path) -> Result<&Node, LookupError> {
        let mut node = &self.root;
        for (name, prefix) in path_prefixes(path) {
            let children =
                node.children().ok_or_else(|| LookupError::NotDirectory(prefix.parent.to_owned()))?;
            node = children.get(name).ok_or_else(|| LookupError::Absent(prefix.here.to_owned()))?;
        }
        Ok(node)
    }

    /// Like [`Keyspace::find`], but converts a failed lookup into the error for the client.
    pub(crate) fn require_node(&self, path: &Path) -> Result<&Node, V2Error> {
        self.find(path).map_err(|error| self.lookup_error(error))
    }

    pub(crate) fn v2_error(&self, code: u16, cause: impl Into<String>) -> V2Error {
        V2Error { code, cause: cause.into(), index: self.index }
    }

    pub(crate) fn lookup_error(&self, error: LookupError) -> V2Error {
        match error {
            LookupError::Absent(cause) => self.v2_error(code::KEY_NOT_FOUND, cause),
            LookupError::NotDirectory(cause) => self.v2_error(code::NOT_A_DIRECTORY, cause),
        }
    }

    /// Stores `node` at `path`, replacing an existing file, and creates missing parent directories.
    ///
    /// This cannot fail, so first call [`Keyspace::find`] to check that no parent is a file, and
    /// [`Keyspace::check_depth`] to check the length of the path.
    pub(crate) fn insert(&mut self, path: &Path, node: Node, rows: &mut RowWriter<'_, '_>) {
        let index = self.next_index();
        rows.put(path.as_str(), &node);
        let expiration = node.expiration;
        let mut at = &mut self.root;
        let mut steps = path_prefixes(path).peekable();
        while let Some((name, prefix)) = steps.next() {
            let children = at.children_mut().expect("the caller checked that no parent is a file");
            if steps.peek().is_none() {
                self.bytes += node.bytes_without_children(name);
                self.files += node.file_count();
                let before = children.insert(name.into(), node);
                self.files -= before.as_ref().map_or(0, Node::file_count);
                let gone = before.as_ref().map_or(0, |before| before.bytes_without_children(name));
                self.bytes = self.bytes.saturating_sub(gone);
                self.expiries.update(path, before.and_then(|before| before.expiration), expiration);
                break;
            }
            at = children.entry(name.into()).or_insert_with(|| {
                let directory = Node::new(index, types::v2::Expiry::Never, Content::empty_directory());
                rows.put(prefix.here, &directory);
                self.bytes += directory.bytes_without_children(name);
                directory
            });
        }
    }

    /// Sets the history that was loaded from disk.
    pub(crate) fn restore_history(&mut self, history: History) {
        self.history = history;
    }

    /// Inserts a node that was loaded from disk. Returns false if its parent is missing or is not a directory.
    pub(crate) fn restore_node(&mut self, path: &Path, node: Node) -> bool {
        let mut at = &mut self.root;
        let mut steps = path_prefixes(path).peekable();
        while let Some((name, _)) = steps.next() {
            let Some(children) = at.children_mut() else { return false };
            if steps.peek().is_none() {
                self.expiries.update(path, None, node.expiration);
                self.files += node.file_count();
                self.bytes += node.bytes_without_children(name);
                children.insert(name.into(), node);
                return true;
            }
            let Some(child) = children.get_mut(name) else { return false };
            at = child;
        }
        false
    }

    /// Changes the node at `path`. The caller has checked that it exists.
    pub(crate) fn modify_node(
        &mut self,
        path: &Path,
        rows: &mut RowWriter<'_, '_>,
        alter: impl FnOnce(&mut Node),
    ) {
        let mut node = &mut self.root;
        for (name, _) in path_prefixes(path) {
            node = node.children_mut().and_then(|children| children.get_mut(name)).expect("the node exists");
        }
        let (before, weight) = (node.expiration, node.bytes_without_children(""));
        alter(node);
        self.bytes = (self.bytes + node.bytes_without_children("")).saturating_sub(weight);
        rows.put(path.as_str(), node);
        self.expiries.update(path, before, node.expiration);
    }

    /// Removes the node at `path` with its subtree. The caller has checked that it exists and is not the root.
    pub(crate) fn remove(&mut self, path: &Path, rows: &mut RowWriter<'_, '_>) -> Node {
        let removed = self.detach_node(path, rows);
        self.expiries.update(path, removed.expiration, None);
        self.clear_subtree_expiries(path, &removed);
        removed
    }

    fn detach_node(&mut self, path: &Path, rows: &mut RowWriter<'_, '_>) -> Node {
        let mut children = self.root.children_mut().expect("the root is a directory");
        let mut rest = path.as_str().strip_prefix('/').expect("a path begins with a slash");
        let removed = loop {
            let Some((name, below)) = rest.split_once('/') else { break children.remove(rest) };
            children = children.get_mut(name).and_then(Node::children_mut).expect("the node exists");
            rest = below;
        };
        let removed = removed.expect("the caller checked that it exists and is not the root");
        self.bytes = self.bytes.saturating_sub(removed.subtree_bytes(rest));
        self.files -= removed.file_count();
        if removed.has_children() {
            self.history.save_removed_subtree_values(&removed);
            rows.remove_subtree(path.as_str(), &removed);
        } else {
            rows.remove(path.as_str());
        }
        removed
    }

    /// Increments the index for one event.
    pub(crate) fn advance_index(&mut self) -> u64 {
        self.index = self.next_index();
        self.index
    }

    pub(crate) fn check_depth(&self, path: &Path) -> Result<(), V2Error> {
        if path.components().nth(PATH_DEPTH_MAX).is_some() {
            let cause = format!("the path has more than {PATH_DEPTH_MAX} levels");
            return Err(self.v2_error(code::INVALID_FIELD, cause));
        }
        if path.as_str().len() > PATH_BYTES_MAX {
            let cause = format!("the path has more than {PATH_BYTES_MAX} bytes");
            return Err(self.v2_error(code::INVALID_FIELD, cause));
        }
        Ok(())
    }

    fn clear_subtree_expiries(&mut self, path: &Path, node: &Node) {
        for (name, child) in node.children().into_iter().flatten() {
            // Skip the walk through a large subtree if no node expires.
            if self.expiries.first_time().is_none() {
                return;
            }
            let path = path.child(name);
            self.clear_subtree_expiries(&path, child);
            self.expiries.update(&path, child.expiration, None);
        }
    }
}

/// A position while walking along a path: the node `here` and its `parent`. The root is the empty string.
struct PathPrefix<'a> {
    parent: &'a str,
    here: &'a str,
}

/// The names along a path, each with its position.
fn path_prefixes(path: &Path) -> impl Iterator<Item = (&str, PathPrefix<'_>)> {
    let text = path.as_str();
    let mut length = 0;
    path.components().map(move |name| {
        let parent = length;
        length += 1 + name.len();
        (name, PathPrefix { parent: &text[..parent], here: &text[..length] })
    })
}
