//! Whether a request may reach the nodes that it names.
//!
//! v2's own roles have patterns for the text of a path. v3's permissions are for keys, in which a file is one key and a directory is
//! a range. A caller can have one without the other, and some requests work on both. Then the node at the path decides: that of
//! the result for a read, and that of a lookup for a write.
//!
//! INVARIANT: with v3's users, a response has no value that the caller may not read.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use api::{ApiError, Consistency, NodeKinds, V2Auth, V2Caller, V2Reply};
use types::v2::{Event, Get, Page, Path, Write};
use types::v2auth::Access;

use crate::context::GatewayState;
use crate::v2::basic_auth::active_auth;
use crate::v2::params::KeyOperation;

/// What a request can reach at its path.
#[derive(Clone, Copy)]
enum Reach {
    File,
    Directory,
    /// The file or the directory, whichever is there.
    Node,
    /// Everything below the path, and the file if there is one.
    Subtree,
}

/// A caller, and what its request needs.
pub(crate) struct KeyAccess {
    caller: V2Caller,
    /// For v2's own roles.
    access: Access,
    pub(super) path: Path,
    reach: Reach,
    /// Whether its result depends on a stored value.
    reads: bool,
    /// The revision of the users that was seen before the last check.
    checked_revision: AtomicU64,
}

/// What a permitted request may do at its path.
#[derive(Clone, Copy)]
pub(crate) struct Grant {
    kinds: NodeKinds,
    may_read_file: bool,
}

impl Grant {
    pub(crate) const ALL: Self = Self { kinds: NodeKinds::BOTH, may_read_file: true };

    /// Whether it holds for only one of the kinds of node on which the request works.
    pub(crate) fn depends_on_node(self) -> bool {
        self.kinds != NodeKinds::BOTH
    }

    /// Whether it holds for the node that a read has found.
    pub(crate) fn permits_result(self, reply: &V2Reply) -> bool {
        reply
            .result
            .as_ref()
            .map_or(true, |event| if event.node.dir { self.kinds.directory } else { self.kinds.file })
    }

    /// Removes the previous value from the result of a write, if the caller may not read it.
    pub(crate) fn hide_previous_value(self, reply: &mut V2Reply) {
        if !self.may_read_file
            && let Ok(event) = &mut reply.result
            && let Some(previous) = &mut Arc::make_mut(event).prev_node
        {
            previous.value = None;
        }
    }
}

impl KeyAccess {
    pub(crate) fn new(caller: V2Caller, access: Access, operation: &KeyOperation) -> Self {
        let of_read = |recursive: bool| if recursive { Reach::Subtree } else { Reach::Node };
        let (path, reach, reads) = match operation {
            KeyOperation::Get { get, page, .. } => {
                let includes_hidden = page.as_ref().is_some_and(|page| page.includes_hidden);
                (get.path.clone(), of_read(get.recursive || includes_hidden), true)
            }
            KeyOperation::Watch(watch) => (watch.path.clone(), of_read(watch.recursive), true),
            KeyOperation::Write { write, .. } => reach_of_write(write),
        };
        Self { caller, access, path, reach, reads, checked_revision: AtomicU64::new(0) }
    }

    pub(crate) fn for_read(caller: V2Caller, key: &str, recursive: bool) -> Self {
        let get = Get { path: Path::clean(key), recursive, sorted: false };
        let access = Access::Key { path: key.to_owned(), write: false, recursive };
        Self::new(caller, access, &KeyOperation::Get { get, page: None, quorum: None })
    }

    /// Whether the caller may do now all that `grant` has allowed.
    pub(crate) async fn still_has(&self, auth: &dyn V2Auth, grant: Grant) -> bool {
        matches!(self.check(auth).await, Ok(Some(now)) if now.kinds == grant.kinds || !now.depends_on_node())
    }

    /// `None` if the request is not permitted now, whatever is at its path.
    pub(crate) async fn check(&self, auth: &dyn V2Auth) -> Result<Option<Grant>, ApiError> {
        self.checked_revision.store(auth.revision(), Ordering::Relaxed);
        if !auth.follows_v3() {
            return Ok(auth.permits(self.caller.clone(), self.access.clone()).await?.then_some(Grant::ALL));
        }
        let rights = auth.path_rights(self.caller.clone(), &self.path).await?;
        let read = if self.reads { rights.read } else { NodeKinds::BOTH };
        let write = if matches!(self.access, Access::Key { write: true, .. }) {
            rights.write
        } else {
            NodeKinds::BOTH
        };
        let kinds = NodeKinds { file: read.file && write.file, directory: read.directory && write.directory };
        let is_permitted = match self.reach {
            Reach::File => kinds.file,
            Reach::Directory | Reach::Subtree => kinds.directory,
            Reach::Node => kinds.file || kinds.directory,
        };
        // Such a request fails by itself on the other kind of node.
        let kinds =
            if matches!(self.reach, Reach::File | Reach::Directory) { NodeKinds::BOTH } else { kinds };
        Ok(is_permitted.then_some(Grant { kinds, may_read_file: rights.read.file }))
    }

    /// Whether a wait may get this event now.
    pub(crate) async fn permits_event(&self, shared: &GatewayState, event: &Event) -> bool {
        let Some(auth) = active_auth(shared) else { return true };
        let mut nodes = [Some(&event.node), event.prev_node.as_ref()].into_iter().flatten();
        let shows_file = nodes.any(|node| !node.dir && node.key == self.path.as_str());
        self.check(auth).await.ok().flatten().is_some_and(|grant| grant.kinds.file || !shows_file)
    }

    /// Ends when a change of users or roles has taken the permission away.
    pub(crate) async fn wait_until_denied(&self, auth: &dyn V2Auth) {
        loop {
            auth.wait_for_change(self.checked_revision.load(Ordering::Relaxed)).await;
            if !self.check(auth).await.is_ok_and(|grant| grant.is_some()) {
                return;
            }
        }
    }
}

/// The node that a write to `path` would change.
pub(super) async fn look_up(shared: &GatewayState, path: &Path) -> Result<V2Reply, ApiError> {
    let get = Get { path: path.clone(), recursive: false, sorted: false };
    let (reply, _) =
        shared.member.v2_get(get, Page::new(String::new(), 1), Consistency::Linearizable).await?;
    Ok(reply)
}

fn reach_of_write(write: &Write) -> (Path, Reach, bool) {
    let (path, reach, reads) = match write {
        // It replaces a file.
        Write::Set { path, dir: true, refresh, .. } => (path, Reach::Subtree, *refresh),
        Write::Create { path, dir, in_order, .. } if *dir || *in_order => (path, Reach::Directory, false),
        // Without a value, it can give a directory a TTL, whose end deletes all that it contains.
        Write::Update { path, value, refresh, .. } if value.is_empty() => (path, Reach::Node, *refresh),
        Write::Set { path, refresh, .. } | Write::Update { path, refresh, .. } => {
            (path, Reach::File, *refresh)
        }
        Write::CompareAndSwap { path, .. } | Write::CompareAndDelete { path, .. } => {
            (path, Reach::File, true)
        }
        Write::Delete { path, recursive: true, .. } => (path, Reach::Subtree, false),
        Write::Delete { path, dir: true, .. } => (path, Reach::Node, false),
        Write::Create { path, .. } | Write::Delete { path, .. } => (path, Reach::File, false),
        Write::Expire { .. } => return (Path::clean("/"), Reach::Directory, false),
    };
    (path.clone(), reach, reads)
}
