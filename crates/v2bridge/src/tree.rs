//! The v2 tree as derived from v3 keys: finds nodes, and converts them for responses.
//!
//! INVARIANT: a directory hides a value at its own path. Hidden values and keys without a node are neither shown nor
//! counted.

use std::cell::Cell;
use std::ops::ControlFlow;

use bytes::Bytes;
use lease::Leases;
use types::v2::{Node as V2Node, Path, Timestamp, V2Error, code};
use types::{KeyRange, KeyValue, LeaseId, Revision};

use crate::layout::{Layout, NodePath, ancestors};

/// The number of keys per read while walking through a directory. The first read is smaller.
pub(crate) const PAGE_KEYS_MAX: usize = 1024;
pub(crate) const PAGE_KEYS_FIRST: usize = 4;
/// The number of keys per read while a directory is removed.
const REMOVAL_PAGE_KEYS: usize = if cfg!(test) { 2 } else { 128 };

/// A source of v3 keys at one revision.
pub(crate) trait KeySource {
    type Error;
    /// The first pairs of a range.
    fn read_range(
        &self,
        range: &KeyRange,
        limit: usize,
        keys_only: bool,
    ) -> Result<Vec<KeyValue>, Self::Error>;
    /// The revision of the data.
    fn revision(&self) -> Revision;
}

/// Why a request failed.
pub(crate) enum TreeError<E> {
    /// Refused with a v2 error.
    Refused(V2Error),
    /// The keys cannot be read.
    Failed(E),
}

/// The node at a path.
#[derive(Clone, Debug)]
pub(crate) enum Node {
    File(KeyValue),
    Directory(Directory),
}

/// An existing directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct Directory {
    /// Its marker, if it has one.
    pub(crate) marker: Option<KeyValue>,
    /// The create revision of its first key; zero for the root.
    pub(crate) since: Revision,
    pub(crate) has_children: bool,
}

/// The result of a lookup.
pub(crate) enum LookupResult {
    Node(Node),
    /// The first node on the path that does not exist.
    Absent(Path),
    /// A node on the path that is a file.
    NotDirectory(Path),
}

/// The tree in the state of a source.
pub(crate) struct V2TreeView<'a, S> {
    pub(crate) layout: &'a Layout,
    pub(crate) source: &'a S,
    pub(crate) leases: &'a Leases,
    /// The time for which remaining TTLs are computed.
    pub(crate) now: Timestamp,
    /// A lease had ended before it was looked up. So the keys that referred to it have been published anew.
    pub(crate) is_outdated: Cell<bool>,
}

impl<'a, S: KeySource> V2TreeView<'a, S> {
    pub(crate) fn new(layout: &'a Layout, source: &'a S, leases: &'a Leases, now: Timestamp) -> Self {
        Self { layout, source, leases, now, is_outdated: Cell::new(false) }
    }

    pub(crate) fn find_node(&self, path: &Path) -> Result<LookupResult, S::Error> {
        if let Some(directory) = self.find_directory(path)? {
            return Ok(LookupResult::Node(Node::Directory(directory)));
        }
        if let Some(file) = self.find_file(path)? {
            return Ok(LookupResult::Node(Node::File(file)));
        }
        for above in ancestors(path) {
            if self.find_directory(&above)?.is_none() {
                let is_file = self.find_file(&above)?.is_some();
                return Ok(if is_file {
                    LookupResult::NotDirectory(above)
                } else {
                    LookupResult::Absent(above)
                });
            }
        }
        Ok(LookupResult::Absent(path.clone()))
    }

    /// Like [`V2TreeView::find_node`], but converts a failed lookup into the error for the client.
    pub(crate) fn require_node(&self, path: &Path) -> Result<Node, TreeError<S::Error>> {
        match self.find_node(path).map_err(TreeError::Failed)? {
            LookupResult::Node(node) => Ok(node),
            LookupResult::Absent(absent) => Err(self.v2_error(code::KEY_NOT_FOUND, absent.as_str())),
            LookupResult::NotDirectory(file) => Err(self.v2_error(code::NOT_A_DIRECTORY, file.as_str())),
        }
    }

    pub(crate) fn v2_error(&self, code: u16, cause: impl Into<String>) -> TreeError<S::Error> {
        TreeError::Refused(V2Error { code, cause: cause.into(), index: self.source.revision().0 })
    }

    /// A node without its children.
    pub(crate) fn response_node(&self, path: &Path, node: &Node) -> V2Node {
        match node {
            Node::File(file) => self.file_node(path.as_str().to_owned(), file.clone()),
            Node::Directory(directory) => self.directory_node(path, directory),
        }
    }

    pub(crate) fn file_node(&self, path: String, file: KeyValue) -> V2Node {
        let lease = file.lease;
        let response = file_node(path, file, self.leases, self.now);
        self.mark_outdated_if_lease_gone(lease);
        response
    }

    pub(crate) fn directory_node(&self, path: &Path, directory: &Directory) -> V2Node {
        let response = directory_node(path, directory, self.leases, self.now);
        directory.marker.iter().for_each(|marker| self.mark_outdated_if_lease_gone(marker.lease));
        response
    }

    /// Checks a lease after it was used: it may be dropped at any time.
    fn mark_outdated_if_lease_gone(&self, lease: LeaseId) {
        if lease.is_some() && self.leases.get_published(lease).is_none() {
            self.is_outdated.set(true);
        }
    }

    /// The directory at a path, if there is one. Reads only its first keys.
    pub(crate) fn find_directory(&self, path: &Path) -> Result<Option<Directory>, S::Error> {
        if path.is_root() {
            let has_children = self.has_matching_node(&self.layout.directory_range(path), &mut |_| true)?;
            return Ok(Some(Directory { has_children, ..Directory::default() }));
        }
        let mut found: Option<Directory> = None;
        self.visit_nodes(&self.layout.directory_range(path), true, &mut |place, kv| {
            let directory =
                found.get_or_insert_with(|| Directory { since: kv.create_revision, ..Directory::default() });
            if place.marker && place.path == *path {
                directory.marker = Some(kv);
                return ControlFlow::Continue(());
            }
            directory.has_children = true;
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    fn find_file(&self, path: &Path) -> Result<Option<KeyValue>, S::Error> {
        if path.is_root() {
            return Ok(None);
        }
        Ok(self.source.read_range(&self.layout.file_range(path), 1, false)?.pop())
    }

    /// Whether a range contains a node for which `wanted` is true.
    pub(crate) fn has_matching_node(
        &self,
        range: &KeyRange,
        wanted: &mut dyn FnMut(&NodePath) -> bool,
    ) -> Result<bool, S::Error> {
        let mut found = false;
        self.visit_nodes(range, true, &mut |place, _| {
            found = wanted(&place);
            if found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(found)
    }

    /// The first keys of visible nodes in a range, in order and without values, and the rest of the range.
    pub(crate) fn visible_keys(
        &self,
        range: KeyRange,
    ) -> Result<(Vec<KeyValue>, Option<KeyRange>), S::Error> {
        let kvs = self.source.read_range(&range, REMOVAL_PAGE_KEYS, true)?;
        let last = kvs.get(REMOVAL_PAGE_KEYS - 1);
        let rest = last.map(|last| KeyRange { start: successor_key(&last.key), ..range });
        let (mut kvs, mut visible) = (kvs.into_iter().peekable(), Vec::new());
        while let Some(kv) = kvs.next() {
            let Some((path, marker)) = self.layout.split_key(&kv.key) else { continue };
            // A value at the path of a directory is hidden. All keys that begin with its key follow it directly.
            let is_hidden = !marker
                && kvs.peek().is_none_or(|next| next.key.starts_with(&kv.key))
                && self.has_matching_node(&self.layout.directory_range(&Path::clean(path)), &mut |_| true)?;
            if !is_hidden {
                visible.push(kv);
            }
        }
        Ok((visible, rest))
    }

    /// Visits the nodes of a range in the order of their keys. Returns whether the end of the range was reached.
    pub(crate) fn visit_nodes(
        &self,
        range: &KeyRange,
        keys_only: bool,
        visit: &mut dyn FnMut(NodePath, KeyValue) -> ControlFlow<()>,
    ) -> Result<bool, S::Error> {
        let (mut range, mut limit) = (range.clone(), PAGE_KEYS_FIRST);
        loop {
            let kvs = self.source.read_range(&range, limit, keys_only)?;
            let is_last = kvs.len() < limit;
            let mut last = None;
            for kv in kvs {
                last = Some(kv.key.clone());
                if let Some(place) = self.layout.parse_key(&kv.key)
                    && visit(place, kv).is_break()
                {
                    return Ok(false);
                }
            }
            match last {
                Some(last) if !is_last => range.start = successor_key(&last),
                _ => return Ok(true),
            }
            limit = (limit * 16).min(PAGE_KEYS_MAX);
        }
    }
}

/// Converts a file into a v2 node.
pub(crate) fn file_node(path: String, file: KeyValue, leases: &Leases, now: Timestamp) -> V2Node {
    let (expiration, ttl) = expiration_and_ttl(file.lease, leases, now);
    V2Node {
        key: path,
        value: Some(file.value),
        expiration,
        ttl,
        modified_index: file.mod_revision.0,
        created_index: file.create_revision.0,
        ..V2Node::default()
    }
}

pub(crate) fn directory_node(path: &Path, directory: &Directory, leases: &Leases, now: Timestamp) -> V2Node {
    let marker = directory.marker.as_ref();
    let (expiration, ttl) =
        expiration_and_ttl(marker.map_or(LeaseId::NONE, |marker| marker.lease), leases, now);
    V2Node {
        key: if path.is_root() { String::new() } else { path.as_str().to_owned() },
        dir: true,
        expiration,
        ttl,
        modified_index: marker.map_or(directory.since, |marker| marker.mod_revision).0,
        created_index: marker.map_or(directory.since, |marker| marker.create_revision).0,
        ..V2Node::default()
    }
}

/// The expiration of a node with a lease, and the remaining seconds, rounded up. For leases of v3 clients, which can be
/// renewed, this is the time after a renewal.
pub(crate) fn expiration_and_ttl(
    lease: LeaseId,
    leases: &Leases,
    now: Timestamp,
) -> (Option<Timestamp>, i64) {
    const SECOND_NS: i64 = 1_000_000_000;
    let Some(info) =
        Some(lease).filter(|lease| lease.is_some()).and_then(|lease| leases.get_published(lease))
    else {
        return (None, 0);
    };
    if let Some(at) = info.deadline {
        let left_ns = at.0.saturating_sub(now.0);
        // Integer division truncates towards zero, which already rounds negative values up.
        (Some(at), left_ns / SECOND_NS + i64::from(left_ns % SECOND_NS > 0))
    } else {
        let at = now.0.saturating_add(info.ttl.saturating_mul(SECOND_NS));
        (Some(Timestamp(at)), info.ttl)
    }
}

/// The first possible key after `key`.
pub(crate) fn successor_key(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
