//! The kinds of writes. Each first does all checks, then makes all changes in one revision, then creates the event.

use backend::Batch;
use bytes::Bytes;
use lease::{LeaseInfo, Leases, TTL_MAX_SECONDS};
use mvcc::{ChangeTag, KeyEdit, LeaseMove, WriteError, Writer};
use types::v2::{
    Action, Condition, Event, Expiry, Node as V2Node, PATH_DEPTH_MAX, Path, Timestamp, V2Error, Write, code,
};
use types::{Index, KeyRange, KeyValue, LeaseId, Revision};

use crate::event_hint::EventHint;
use crate::layout::{Layout, NodePath, is_descendant, parent, path_depth};
use crate::tree::{KeySource, LookupResult, Node, TreeError, V2TreeView, expiration_and_ttl};
use crate::{GrantedLease, RevokedLease};

/// Why a write failed. The member must stop, except after a lease error.
#[derive(Debug)]
pub enum ApplyError {
    /// The node has a TTL, but its lease cannot be granted.
    Lease(lease::LeaseError),
    /// The keyspace cannot be read.
    Keyspace(WriteError),
}

/// The result of a write.
#[derive(Debug)]
pub struct WriteOutcome {
    /// The response.
    pub result: Result<Event, V2Error>,
    /// The lease granted for the TTL of the node.
    pub granted: Option<GrantedLease>,
    /// Leases of replaced or removed nodes that were revoked because no key uses them.
    pub ended: Vec<RevokedLease>,
}

/// The context of a write: the keyspace and the leases while a log entry is applied.
pub struct WriteContext<'a, 'w, 'b, 's> {
    /// The mapping between keys and the tree.
    pub layout: &'a Layout,
    /// The keyspace.
    pub writer: &'a mut Writer<'w>,
    /// The leases.
    pub leases: &'a Leases,
    /// The batch of the log entry.
    pub batch: &'b mut Batch<'s>,
    /// The index of the log entry.
    pub born: Index,
}

/// The planned changes of a write.
struct WritePlan {
    action: Action,
    /// The node after the write, without its expiration.
    node: V2Node,
    prev_node: Option<V2Node>,
    removed: Option<Removal>,
    /// Leases whose keys are replaced or removed.
    leases: Vec<LeaseId>,
    /// The key of the written node, its value and its note.
    put: Option<(Bytes, Bytes, ChangeTag)>,
    /// The marker of the parent directory, if the write leaves it empty.
    marker_if_emptied: Option<Bytes>,
    expiry: Expiry,
    refresh: bool,
}

/// The state as seen by the writer, including the unpublished changes of earlier requests.
pub(crate) struct UnpublishedKeySource<'a, 'w>(pub(crate) &'a Writer<'w>);

impl KeySource for UnpublishedKeySource<'_, '_> {
    type Error = WriteError;

    fn read_range(
        &self,
        range: &KeyRange,
        limit: usize,
        keys_only: bool,
    ) -> Result<Vec<KeyValue>, WriteError> {
        self.0.first_kvs(range, limit, keys_only)
    }

    fn revision(&self) -> Revision {
        self.0.revision()
    }
}

/// Applies a write. `now` is the clock of the proposer. If the node has a TTL, its lease gets the ID `lease` or the
/// next free one. [`Write::Expire`] does not apply to this tree and is refused.
pub fn apply(
    context: &mut WriteContext<'_, '_, '_, '_>,
    write: &Write,
    now: Timestamp,
    lease: LeaseId,
) -> Result<WriteOutcome, ApplyError> {
    let source = UnpublishedKeySource(&*context.writer);
    let planner = WritePlanner(V2TreeView::new(context.layout, &source, context.leases, now));
    let mut plan = match planner.plan(write) {
        Ok(plan) => plan,
        Err(TreeError::Refused(refusal)) => {
            return Ok(WriteOutcome { result: Err(refusal), granted: None, ended: Vec::new() });
        }
        Err(TreeError::Failed(error)) => return Err(ApplyError::Keyspace(error)),
    };
    let granted = context.grant_ttl_lease(plan.expiry, now, lease).map_err(ApplyError::Lease)?;
    let id = granted.map_or(LeaseId::NONE, |granted| granted.id);
    (plan.node.expiration, plan.node.ttl) = expiration_and_ttl(id, context.leases, now);
    if let Some(removal) = plan.removed {
        context.remove(removal, &mut plan.leases).map_err(ApplyError::Keyspace)?;
    }
    let put = plan.put.map(|(key, value, note)| KeyEdit { key, content: Some((value, id)), note });
    for edit in put.into_iter().chain(plan.marker_if_emptied.map(empty_dir_marker)) {
        context.writer.apply_edit(edit).map_err(ApplyError::Keyspace)?;
    }
    let ended = context.end_request(&plan.leases);
    let WritePlan { action, node, prev_node, refresh, .. } = plan;
    let event = Event { action, node, prev_node, index: context.writer.revision().0, refresh };
    Ok(WriteOutcome { result: Ok(event), granted, ended })
}

/// Whether the node that a write would find at `path` is a directory. `None` if there is no such node.
pub fn is_directory(
    layout: &Layout,
    writer: &Writer<'_>,
    leases: &Leases,
    path: &Path,
) -> Result<Option<bool>, WriteError> {
    let source = UnpublishedKeySource(writer);
    // The time only affects the TTLs in responses.
    Ok(match V2TreeView::new(layout, &source, leases, Timestamp(0)).find_node(path)? {
        LookupResult::Node(node) => Some(matches!(node, Node::Directory(_))),
        LookupResult::Absent(_) | LookupResult::NotDirectory(_) => None,
    })
}

/// Creates the marker that keeps an empty directory, since v2 directories do not vanish with their last node.
pub(crate) fn empty_dir_marker(key: Bytes) -> KeyEdit {
    KeyEdit { key, content: Some((Bytes::new(), LeaseId::NONE)), note: EventHint::Silent.to_change_tag() }
}

impl WriteContext<'_, '_, '_, '_> {
    /// Grants the lease for the TTL of a node.
    fn grant_ttl_lease(
        &mut self,
        expiry: Expiry,
        now: Timestamp,
        lease: LeaseId,
    ) -> Result<Option<GrantedLease>, lease::LeaseError> {
        const SECOND_NS: i64 = 1_000_000_000;
        let Expiry::At(deadline) = expiry else { return Ok(None) };
        let left_ns = deadline.0.saturating_sub(now.0).max(0);
        let ttl = (left_ns / SECOND_NS + i64::from(left_ns % SECOND_NS > 0)).min(TTL_MAX_SECONDS);
        let mut id = LeaseId(lease.0.max(1));
        while self.leases.contains(id) {
            id = LeaseId(id.0.checked_add(1).unwrap_or(1));
        }
        let info = LeaseInfo { ttl, remaining: 0, born: self.born, deadline: Some(deadline) };
        self.leases.apply_grant(id, info, self.batch)?;
        Ok(Some(GrantedLease { id, ttl, deadline }))
    }

    /// Removes a node with its visible subtree, as they were before the request. Adds the leases of a subtree to `leases`.
    pub(crate) fn remove(&mut self, removal: Removal, leases: &mut Vec<LeaseId>) -> Result<(), WriteError> {
        let (path, action) = match removal {
            Removal::File(key, hint) => {
                return self.writer.apply_edit(KeyEdit { key, content: None, note: hint.to_change_tag() });
            }
            Removal::Directory(path, action) => (path, action),
        };
        let note = EventHint::Directory(action, path_depth(&path)).to_change_tag();
        let mut rest = Some(self.layout.directory_range(&path));
        while let Some(range) = rest {
            let source = UnpublishedKeySource(self.writer);
            let page;
            (page, rest) = V2TreeView::new(self.layout, &source, self.leases, Timestamp::default())
                .visible_keys(range)?;
            for KeyValue { key, lease, .. } in page {
                if lease.is_some() && leases.last() != Some(&lease) {
                    leases.push(lease);
                }
                self.writer.apply_edit(KeyEdit { key, content: None, note })?;
            }
        }
        Ok(())
    }

    /// Completes the revision. Revokes those of the `leases` that were granted by v2 writes and are no longer used by any key.
    pub(crate) fn end_request(&mut self, leases: &[LeaseId]) -> Vec<RevokedLease> {
        self.writer.end_request();
        for LeaseMove { key, source, target } in self.writer.take_lease_moves() {
            self.leases.apply_key_move(&key, source, target);
        }
        let mut ended = Vec::new();
        for id in leases {
            let is_spent = self.leases.get(*id).is_some_and(|info| info.deadline.is_some())
                && self.leases.key_count(*id) == 0;
            if is_spent && let Ok((born, _)) = self.leases.apply_revoke(*id, None, self.batch) {
                ended.push((*id, born));
            }
        }
        ended
    }
}

/// A node to create: the common parameters of `plan_set` and `plan_create`.
struct NewNode<'a> {
    path: &'a Path,
    value: &'a Bytes,
    dir: bool,
    expiry: Expiry,
}

/// A node to change: the common parameters of `update` and `compareAndSwap`.
struct NodeUpdate<'a> {
    path: &'a Path,
    value: &'a Bytes,
    expiry: Expiry,
    refresh: bool,
}

struct WritePlanner<'a, S>(V2TreeView<'a, S>);

impl<S: KeySource> WritePlanner<'_, S> {
    fn plan(&self, write: &Write) -> Result<WritePlan, TreeError<S::Error>> {
        match write {
            Write::Set { path, value, dir, expiry, refresh } => {
                self.plan_set(&NewNode { path, value, dir: *dir, expiry: *expiry }, *refresh)
            }
            Write::Create { path, value, dir, expiry, in_order } => {
                let name = in_order.then(|| format!("{:020}", self.next_revision().0));
                let path = &name.map_or_else(|| path.clone(), |name| path.child(&name));
                self.plan_create(&NewNode { path, value, dir: *dir, expiry: *expiry })
            }
            Write::Update { path, value, expiry, refresh } => {
                self.check_not_root(path)?;
                let node = self.0.require_node(path)?;
                if matches!(node, Node::Directory(_)) && !value.is_empty() {
                    return Err(self.0.v2_error(code::NOT_A_FILE, path.as_str()));
                }
                let update = NodeUpdate { path, value, expiry: *expiry, refresh: *refresh };
                Ok(self.plan_node_update(Action::Update, &update, &node))
            }
            Write::CompareAndSwap { path, condition, value, expiry, refresh } => {
                self.check_not_root(path)?;
                let node = Node::File(self.check_condition(path, condition)?);
                let update = NodeUpdate { path, value, expiry: *expiry, refresh: *refresh };
                Ok(self.plan_node_update(Action::CompareAndSwap, &update, &node))
            }
            Write::Delete { path, dir, recursive } => self.plan_delete(path, *dir, *recursive),
            Write::CompareAndDelete { path, condition } => {
                let file = self.check_condition(path, condition)?;
                self.plan_node_removal(Action::CompareAndDelete, path, &Node::File(file))
            }
            // Unreachable: the log contains no such write for this tree.
            Write::Expire { .. } => Err(self.0.v2_error(code::ROOT_IS_READ_ONLY, "/")),
        }
    }

    fn plan_set(&self, new: &NewNode<'_>, refresh: bool) -> Result<WritePlan, TreeError<S::Error>> {
        let path = new.path;
        self.check_not_root(path)?;
        let before = match self.0.find_node(path).map_err(TreeError::Failed)? {
            LookupResult::Node(Node::Directory(_)) => {
                return Err(self.0.v2_error(code::NOT_A_FILE, path.as_str()));
            }
            LookupResult::Node(Node::File(file)) => Some(file),
            LookupResult::Absent(_) if !refresh => None,
            LookupResult::Absent(absent) => {
                return Err(self.0.v2_error(code::KEY_NOT_FOUND, absent.as_str()));
            }
            LookupResult::NotDirectory(file) => {
                return Err(self.0.v2_error(code::NOT_A_DIRECTORY, file.as_str()));
            }
        };
        let value = before.as_ref().filter(|_| refresh).map_or(new.value, |file| &file.value).clone();
        let mut plan =
            self.plan_new_node(Action::Set, &NewNode { value: &value, ..*new }, before.as_ref(), refresh)?;
        plan.prev_node = before.map(|file| self.0.response_node(path, &Node::File(file)));
        Ok(plan)
    }

    fn plan_create(&self, new: &NewNode<'_>) -> Result<WritePlan, TreeError<S::Error>> {
        self.check_not_root(new.path)?;
        match self.0.find_node(new.path).map_err(TreeError::Failed)? {
            LookupResult::Node(_) => Err(self.0.v2_error(code::KEY_EXISTS, new.path.as_str())),
            LookupResult::Absent(_) => self.plan_new_node(Action::Create, new, None, false),
            LookupResult::NotDirectory(file) => Err(self.0.v2_error(code::NOT_A_DIRECTORY, file.as_str())),
        }
    }

    fn plan_delete(&self, path: &Path, dir: bool, recursive: bool) -> Result<WritePlan, TreeError<S::Error>> {
        self.check_not_root(path)?;
        let node = self.0.require_node(path)?;
        if let Node::Directory(directory) = &node {
            if !dir && !recursive {
                return Err(self.0.v2_error(code::NOT_A_FILE, path.as_str()));
            }
            if directory.has_children && !recursive {
                return Err(self.0.v2_error(code::DIRECTORY_NOT_EMPTY, path.as_str()));
            }
        }
        self.plan_node_removal(Action::Delete, path, &node)
    }

    /// Creates a node at a path that is free or holds a file. No parent may be a file.
    fn plan_new_node(
        &self,
        action: Action,
        new: &NewNode<'_>,
        before: Option<&KeyValue>,
        refresh: bool,
    ) -> Result<WritePlan, TreeError<S::Error>> {
        let path = new.path;
        if path_depth(path) > PATH_DEPTH_MAX {
            let cause = format!("the path has more than {PATH_DEPTH_MAX} levels");
            return Err(self.0.v2_error(code::INVALID_FIELD, cause));
        }
        let layout = self.0.layout;
        let key = if new.dir { layout.dir_marker_key(path) } else { layout.file_key(path) };
        let value = if new.dir { Bytes::new() } else { new.value.clone() };
        // A replaced file keeps its key, and so its create revision.
        let created = before.filter(|_| !new.dir).map_or(self.next_revision(), |file| file.create_revision);
        let node = V2Node {
            key: path.as_str().to_owned(),
            value: (!new.dir).then(|| value.clone()),
            dir: new.dir,
            modified_index: self.next_revision().0,
            created_index: created.0,
            ..V2Node::default()
        };
        let hint = if refresh { EventHint::Silent } else { EventHint::Node(action) };
        Ok(WritePlan {
            action,
            node,
            prev_node: None,
            removed: before
                .filter(|_| new.dir)
                .map(|file| Removal::File(file.key.clone(), EventHint::Silent)),
            leases: before.map(|file| file.lease).into_iter().collect(),
            put: Some((key, value, hint.to_change_tag())),
            marker_if_emptied: None,
            expiry: new.expiry.never_if_before_2000(),
            refresh,
        })
    }

    /// Changes the expiration of an existing node, and its value unless `refresh` is set.
    fn plan_node_update(&self, action: Action, update: &NodeUpdate<'_>, node: &Node) -> WritePlan {
        let NodeUpdate { path, value, expiry, refresh } = *update;
        let before = self.0.response_node(path, node);
        let hint = if refresh { EventHint::Silent } else { EventHint::Node(action) };
        let (key, value, lease) = match node {
            Node::File(file) => {
                let value = if refresh { &file.value } else { value };
                (file.key.clone(), value.clone(), Some(file.lease))
            }
            // Keep any value that a v3 client has stored in the marker.
            Node::Directory(directory) => {
                let marker = directory.marker.as_ref();
                let value = marker.map_or_default(|marker| marker.value.clone());
                (self.0.layout.dir_marker_key(path), value, marker.map(|marker| marker.lease))
            }
        };
        let after = V2Node {
            value: (!before.dir).then(|| value.clone()),
            modified_index: self.next_revision().0,
            ..before.clone()
        };
        WritePlan {
            action,
            node: after,
            prev_node: Some(before),
            removed: None,
            leases: lease.into_iter().collect(),
            put: Some((key, value, hint.to_change_tag())),
            marker_if_emptied: None,
            expiry,
            refresh,
        }
    }

    /// Removes an existing node with its visible subtree.
    fn plan_node_removal(
        &self,
        action: Action,
        path: &Path,
        node: &Node,
    ) -> Result<WritePlan, TreeError<S::Error>> {
        let prev_node = self.0.response_node(path, node);
        let (removal, leases) = match node {
            Node::File(file) => (Removal::File(file.key.clone(), EventHint::Node(action)), vec![file.lease]),
            Node::Directory(_) => (Removal::Directory(path.clone(), action), Vec::new()),
        };
        let response = V2Node {
            key: path.as_str().to_owned(),
            dir: prev_node.dir,
            modified_index: self.next_revision().0,
            created_index: prev_node.created_index,
            ..V2Node::default()
        };
        Ok(WritePlan {
            action,
            node: response,
            prev_node: Some(prev_node),
            removed: Some(removal),
            leases,
            put: None,
            marker_if_emptied: marker_for_emptied_parent(&self.0, path).map_err(TreeError::Failed)?,
            expiry: Expiry::Never,
            refresh: false,
        })
    }

    /// The file at `path`, if `condition` holds for it.
    fn check_condition(&self, path: &Path, condition: &Condition) -> Result<KeyValue, TreeError<S::Error>> {
        let Node::File(file) = self.0.require_node(path)? else {
            // etcd stores client keys under an internal prefix and strips it from the cause, which leaves nothing of
            // the root.
            let cause = if path.is_root() { "" } else { path.as_str() };
            return Err(self.0.v2_error(code::NOT_A_FILE, cause));
        };
        let mut causes = Vec::new();
        if let Some(expected) = condition.prev_value.as_ref().filter(|expected| **expected != file.value) {
            let (expected, value) = (String::from_utf8_lossy(expected), String::from_utf8_lossy(&file.value));
            causes.push(format!("[{expected} != {value}]"));
        }
        if let Some(expected) = condition.prev_index.filter(|expected| *expected != file.mod_revision.0) {
            causes.push(format!("[{expected} != {}]", file.mod_revision));
        }
        if causes.is_empty() {
            Ok(file)
        } else {
            Err(self.0.v2_error(code::COMPARE_FAILED, causes.join(" ")))
        }
    }

    fn check_not_root(&self, path: &Path) -> Result<(), TreeError<S::Error>> {
        if path.is_root() { Err(self.0.v2_error(code::ROOT_IS_READ_ONLY, "/")) } else { Ok(()) }
    }

    /// The revision that the write will create.
    fn next_revision(&self) -> Revision {
        self.0.source.revision().next()
    }
}

/// A node to remove.
pub(crate) enum Removal {
    File(Bytes, EventHint),
    Directory(Path, Action),
}

/// The marker that the parent directory needs if removing `path` leaves it empty.
pub(crate) fn marker_for_emptied_parent<S: KeySource>(
    tree: &V2TreeView<'_, S>,
    path: &Path,
) -> Result<Option<Bytes>, S::Error> {
    let directory = parent(path);
    if directory.is_root() {
        return Ok(None);
    }
    let mut stays = |place: &NodePath| place.path != *path && !is_descendant(&place.path, path);
    let stays = tree.has_matching_node(&tree.layout.directory_range(&directory), &mut stays)?;
    Ok((!stays).then(|| tree.layout.dir_marker_key(&directory)))
}
