//! Reads of published data.

use std::cell::Cell;

use lease::Leases;
use mvcc::{Mvcc, ReadError};
use types::v2::{Action, Event, Get, Page, Path, Timestamp, V2Error};
use types::{KeyRange, KeyValue, RangeQuery, Revision};

use crate::layout::Layout;
use crate::tree::{KeySource, Node, TreeError, V2TreeView, file_node};

/// The number of attempts if the revision is compacted or replaced while it is read.
const TRIES_MAX: usize = 8;

/// The published state at one revision.
pub(crate) struct PublishedKeySource<'a> {
    mvcc: &'a Mvcc,
    at: Revision,
    /// The bytes that may still be read with values. Lookups of keys alone keep nothing.
    bytes_left: Cell<usize>,
}

impl<'a> PublishedKeySource<'a> {
    fn new(mvcc: &'a Mvcc, bytes_max: usize) -> Self {
        Self { mvcc, at: mvcc.revision(), bytes_left: Cell::new(bytes_max) }
    }

    /// Counts memory that is kept of a lookup without values.
    pub(crate) fn charge(&self, bytes: usize) -> Result<(), ReadError> {
        self.bytes_left.set(self.bytes_left.get().checked_sub(bytes).ok_or(ReadError::TooLarge)?);
        Ok(())
    }
}

impl KeySource for PublishedKeySource<'_> {
    type Error = ReadError;

    fn read_range(
        &self,
        range: &KeyRange,
        limit: usize,
        keys_only: bool,
    ) -> Result<Vec<KeyValue>, ReadError> {
        let left = self.bytes_left.get();
        let kvs = self.mvcc.first_kvs(range, self.at, limit, keys_only, left)?;
        if !keys_only {
            let bytes = kvs.iter().map(|kv| size_of::<KeyValue>() + kv.key.len() + kv.value.len()).sum();
            self.bytes_left.set(left.saturating_sub(bytes));
        }
        Ok(kvs)
    }

    fn revision(&self) -> Revision {
        self.at
    }
}

/// A fast path for files, with two index lookups and one row read. Returns `None` if the caller must use [`get_page`].
pub fn get_file(
    layout: &Layout,
    mvcc: &Mvcc,
    leases: &Leases,
    path: &Path,
    now: Timestamp,
) -> Result<Option<Event>, ReadError> {
    if path.is_root() {
        return Ok(None);
    }
    let (index, reply) = mvcc.range(&RangeQuery::new(layout.file_range(path)))?;
    let Some(file) = reply.kvs.first() else { return Ok(None) };
    let count = RangeQuery { count_only: true, ..RangeQuery::new(layout.directory_range(path)) };
    let (after, below) = mvcc.range(&count)?;
    let node = file_node(path.as_str().to_owned(), file.clone(), leases, now);
    // Checked afterwards, since the lease may be dropped at any time.
    let is_outdated = file.lease.is_some() && leases.get_published(file.lease).is_none();
    if below.count > 0 || after != index || is_outdated {
        return Ok(None);
    }
    Ok(Some(event_for_get(node, index)))
}

/// Reads a file, or a page of a directory sorted by key, and tells whether children follow it. The result is consistent at one
/// revision. Fails with [`ReadError::TooLarge`] if it has to read more than `bytes_max`.
pub fn get_page(
    layout: &Layout,
    mvcc: &Mvcc,
    leases: &Leases,
    get: &Get,
    page: &Page,
    now: Timestamp,
    bytes_max: usize,
) -> Result<Result<(Event, bool), V2Error>, ReadError> {
    let mut tries = 1;
    loop {
        let source = PublishedKeySource::new(mvcc, bytes_max);
        let tree = V2TreeView::new(layout, &source, leases, now);
        match get_from_tree(&tree, get, page) {
            Ok(_) if tree.is_outdated.get() && tries < TRIES_MAX => tries += 1,
            Ok(found) => return Ok(Ok(found)),
            Err(TreeError::Refused(refusal)) => return Ok(Err(refusal)),
            Err(TreeError::Failed(ReadError::Compacted)) if tries < TRIES_MAX => tries += 1,
            Err(TreeError::Failed(error)) => return Err(error),
        }
    }
}

fn get_from_tree(
    tree: &V2TreeView<'_, PublishedKeySource<'_>>,
    get: &Get,
    page: &Page,
) -> Result<(Event, bool), TreeError<ReadError>> {
    let node = tree.require_node(&get.path)?;
    let listed = match node {
        Node::File(_) => Ok((Vec::new(), false)),
        Node::Directory(_) if *page == page.for_subtree() => {
            tree.list_directory(&get.path, get.recursive, page.includes_hidden).map(|nodes| (nodes, false))
        }
        Node::Directory(_) => tree.list_page(get, page),
    };
    let (nodes, has_more) = listed.map_err(TreeError::Failed)?;
    let response = types::v2::Node { nodes, ..tree.response_node(&get.path, &node) };
    Ok((event_for_get(response, tree.source.revision()), has_more))
}

fn event_for_get(node: types::v2::Node, index: Revision) -> Event {
    Event { action: Action::Get, node, prev_node: None, index: index.0, refresh: false }
}
