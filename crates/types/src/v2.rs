//! Requests to the v2 keyspace (a tree of directories and files) and their responses.

use bytes::Bytes;

/// Nanoseconds since 1970-01-01 UTC, by the clock of the leader that ordered the command. The state machine never
/// reads a clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub i64);

/// A normalized absolute path: `/` or `/a/b`, without empty, `.` or `..` components and without a trailing slash.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Path(String);

impl Path {
    /// Normalizes a path as etcd's v2 store does: Go's `path.Clean` of `/` + raw.
    pub fn clean(raw: &str) -> Self {
        let mut path = String::with_capacity(raw.len() + 1);
        for part in raw.split('/') {
            match part {
                "" | "." => {}
                ".." => path.truncate(path.rfind('/').unwrap_or(0)),
                part => path.extend(["/", part]),
            }
        }
        if path.is_empty() {
            path.push('/');
        }
        Self(path)
    }

    /// The path as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether it is `/`.
    pub fn is_root(&self) -> bool {
        self.0 == "/"
    }

    /// The child `name` of this node. `name` is one component: not empty, and without a slash.
    #[must_use]
    pub fn child(&self, name: &str) -> Self {
        debug_assert!(!name.is_empty() && !name.contains('/'), "a name is one component");
        let parent = if self.is_root() { "" } else { self.as_str() };
        Self([parent, "/", name].concat())
    }

    /// The components, in order.
    pub fn components(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.0.split('/').filter(|part| !part.is_empty())
    }
}

impl From<Path> for String {
    fn from(path: Path) -> Self {
        path.0
    }
}

/// The maximum depth of a new node below the root. It limits all recursion over the tree, over responses and over their
/// JSON. etcd has no such limit; deeper paths are rejected with [`code::INVALID_FIELD`].
pub const PATH_DEPTH_MAX: usize = 256;

/// The maximum length of a path in bytes. Longer keys do not fit into etcd's snapshots.
pub const PATH_BYTES_MAX: usize = 32_000;

/// The expiry set by a write. Every write replaces the previous expiry, even with `refresh`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expiry {
    /// The node does not expire.
    #[default]
    Never,
    /// The node expires at this time.
    At(Timestamp),
}

impl Expiry {
    /// `ttl_s` seconds after `now`, in 64-bit arithmetic that wraps around, as in etcd. A TTL of more than about 238
    /// years therefore results in a time far in the past, which [`Expiry::never_if_before_2000`] treats as "never".
    pub fn from_ttl(now: Timestamp, ttl_s: u64) -> Self {
        let span_ns = (ttl_s as i64).wrapping_mul(1_000_000_000);
        match now.0.wrapping_add(span_ns) {
            // In etcd's log entries, zero means "no expiry".
            0 => Self::Never,
            at => Self::At(Timestamp(at)),
        }
    }

    /// The expiry for creating or setting a node: a time before the year 2000 means "never". Updates keep such a time,
    /// so the node expires immediately.
    #[must_use]
    pub fn never_if_before_2000(self) -> Self {
        const YEAR_2000: Timestamp = Timestamp(946_684_800_000_000_000);
        match self {
            Self::At(at) if at < YEAR_2000 => Self::Never,
            expiry => expiry,
        }
    }

    /// The time, if the node expires.
    pub fn time(self) -> Option<Timestamp> {
        match self {
            Self::Never => None,
            Self::At(at) => Some(at),
        }
    }
}

/// The condition of a conditional write. At least one field is `Some`: the gateway converts an absent value and the
/// index 0, which both mean "no comparison", to `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Condition {
    /// The expected current value.
    pub prev_value: Option<Bytes>,
    /// The expected current modified index.
    pub prev_index: Option<u64>,
}

impl Condition {
    /// Whether there is no comparison.
    pub fn is_empty(&self) -> bool {
        self.prev_value.is_none() && self.prev_index.is_none()
    }
}

/// A read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Get {
    /// The node.
    pub path: Path,
    /// List all levels below the node, instead of one.
    pub recursive: bool,
    /// Sort each level by key.
    pub sorted: bool,
}

/// Which children of a directory are listed. With `recursive`, each comes with its whole subtree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// Only children that follow this name. It need not exist, and is empty for the first page.
    pub after: String,
    /// The maximum number of children.
    pub limit: usize,
    /// Whether hidden nodes, whose names begin with an underscore, are listed too.
    pub includes_hidden: bool,
    /// Whether the greatest name comes first.
    pub is_descending: bool,
}

impl Page {
    /// All children that are not hidden.
    pub const ALL: Self = Self::new(String::new(), usize::MAX);

    /// At most `limit` children, which follow the name `after`.
    pub const fn new(after: String, limit: usize) -> Self {
        Self { after, limit, includes_hidden: false, is_descending: false }
    }

    /// The page for the directories below this one: all children, and the hidden ones if this page has them.
    #[must_use]
    pub fn for_subtree(&self) -> Self {
        Self { includes_hidden: self.includes_hidden, ..Self::ALL }
    }
}

/// A watch on a node, or on all nodes below it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watch {
    /// The node. It does not have to exist.
    pub path: Path,
    /// Include events below the node, except those below hidden nodes.
    pub recursive: bool,
    /// Return all events; otherwise the watch ends after the first one.
    pub stream: bool,
    /// The first index of interest, which may be in the past; `None` is the next event.
    pub since: Option<u64>,
}

/// A write, as stored in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Create or replace a node. With `refresh`, the node must exist.
    Set {
        /// The node.
        path: Path,
        /// The value of a file; ignored for a directory.
        value: Bytes,
        /// Create a directory.
        dir: bool,
        /// When the node expires.
        expiry: Expiry,
        /// Keep the value and do not notify watchers.
        refresh: bool,
    },
    /// Create a node that must not exist. With `in_order`, create a child of `path` that is named after the next index.
    Create {
        /// The node, or with `in_order` its parent.
        path: Path,
        /// The value of a file; ignored for a directory.
        value: Bytes,
        /// Create a directory.
        dir: bool,
        /// When the node expires.
        expiry: Expiry,
        /// Name the node after its index, with twenty digits.
        in_order: bool,
    },
    /// Change an existing node. A file keeps its value if `refresh` is set.
    Update {
        /// The node.
        path: Path,
        /// The new value of a file; must be empty for a directory.
        value: Bytes,
        /// When the node expires.
        expiry: Expiry,
        /// Keep the value and do not notify watchers.
        refresh: bool,
    },
    /// Replace the value of a file if the condition is true.
    CompareAndSwap {
        /// The node.
        path: Path,
        /// The condition.
        condition: Condition,
        /// The new value.
        value: Bytes,
        /// When the node expires.
        expiry: Expiry,
        /// Keep the value and do not notify watchers.
        refresh: bool,
    },
    /// Delete a node.
    Delete {
        /// The node.
        path: Path,
        /// Allow a directory (an empty one, unless `recursive` is set).
        dir: bool,
        /// Allow a directory that is not empty; implies `dir`.
        recursive: bool,
    },
    /// Delete a file if the condition is true.
    CompareAndDelete {
        /// The node.
        path: Path,
        /// The condition.
        condition: Condition,
    },
    /// Delete the nodes that have expired at `now`, in the order of their expiry times.
    Expire {
        /// The time on the leader's clock.
        now: Timestamp,
        /// The maximum number of nodes to delete. The rest is left to the next `Expire`.
        nodes_max: u64,
    },
}

impl Write {
    /// The path that it names. An expiry has none.
    pub fn path(&self) -> Option<&Path> {
        match self {
            Self::Set { path, .. }
            | Self::Create { path, .. }
            | Self::Update { path, .. }
            | Self::CompareAndSwap { path, .. }
            | Self::Delete { path, .. }
            | Self::CompareAndDelete { path, .. } => Some(path),
            Self::Expire { .. } => None,
        }
    }
}

/// The action of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A read.
    Get,
    /// A node was created or replaced.
    Set,
    /// A node was created.
    Create,
    /// A node was updated.
    Update,
    /// A node was deleted.
    Delete,
    /// A node has expired.
    Expire,
    /// A file was replaced by a conditional write.
    CompareAndSwap,
    /// A file was deleted by a conditional deletion.
    CompareAndDelete,
}

impl Action {
    /// The name used in responses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Set => "set",
            Self::Create => "create",
            Self::Update => "update",
            Self::Delete => "delete",
            Self::Expire => "expire",
            Self::CompareAndSwap => "compareAndSwap",
            Self::CompareAndDelete => "compareAndDelete",
        }
    }
}

/// A node in a response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// The path as the client knows it; empty for the root.
    pub key: String,
    /// The value; `None` for a directory and for a deleted node.
    pub value: Option<Bytes>,
    /// Whether it is a directory.
    pub dir: bool,
    /// When the node expires.
    pub expiration: Option<Timestamp>,
    /// The remaining TTL in seconds, rounded up, based on the time in the request; 0 is omitted in the response.
    pub ttl: i64,
    /// The children, if the directory was listed.
    pub nodes: Vec<Node>,
    /// The index of the last modification.
    pub modified_index: u64,
    /// The index of the creation.
    pub created_index: u64,
}

impl Node {
    /// Its memory with that of all nodes below it, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let own = size_of::<Self>() + self.key.len() + self.value.as_ref().map_or(0, Bytes::len);
        own + self.nodes.iter().map(Self::memory_bytes).sum::<usize>()
    }
}

/// The response to a v2 request, or an event for watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The action.
    pub action: Action,
    /// The node after the action.
    pub node: Node,
    /// The node before the action, if the action replaced or deleted it.
    pub prev_node: Option<Node>,
    /// The index of the v2 keyspace after the action (`X-Etcd-Index`).
    pub index: u64,
    /// Watchers are not notified. The event still increases the index and is part of the history.
    pub refresh: bool,
}

impl Event {
    /// The size of the values in bytes.
    pub fn value_bytes(&self) -> usize {
        let value = |node: &Node| node.value.as_ref().map_or(0, Bytes::len);
        value(&self.node) + self.prev_node.as_ref().map_or(0, value)
    }
}

/// The etcd v2 error codes used by the keyspace and the gateway.
pub mod code {
    /// The node does not exist.
    pub const KEY_NOT_FOUND: u16 = 100;
    /// The condition is false.
    pub const COMPARE_FAILED: u16 = 101;
    /// The node is a directory, but must be a file.
    pub const NOT_A_FILE: u16 = 102;
    /// The node is a file, but must be a directory.
    pub const NOT_A_DIRECTORY: u16 = 104;
    /// The node exists already.
    pub const KEY_EXISTS: u16 = 105;
    /// The root cannot be modified.
    pub const ROOT_IS_READ_ONLY: u16 = 107;
    /// The directory to delete is not empty.
    pub const DIRECTORY_NOT_EMPTY: u16 = 108;
    /// A field is invalid, or the path is deeper than [`PATH_DEPTH_MAX`](super::PATH_DEPTH_MAX).
    pub const INVALID_FIELD: u16 = 209;
    /// The requested events are no longer in the history.
    pub const HISTORY_CLEARED: u16 = 401;
}

/// An error of the v2 API. The gateway derives `message` and the HTTP status from the code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V2Error {
    /// etcd's v2 error code, 100 to 500.
    pub code: u16,
    /// The details: a path, or both sides of a comparison.
    pub cause: String,
    /// The index of the v2 keyspace.
    pub index: u64,
}
