//! What a member has seen happen to its cluster.

/// What an event is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterEventKind {
    /// A leader was elected or lost.
    Election,
    /// A member was started, lost, reached again, added, promoted or removed.
    Member,
    /// An alarm was raised or disarmed.
    Alarm,
    /// The history was compacted.
    Compaction,
}

/// One event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterEvent {
    /// When the member noticed it, in nanoseconds since 1970.
    pub wall_ns: i64,
    /// What it is about.
    pub kind: ClusterEventKind,
    /// Whether something has become worse.
    pub is_problem: bool,
    /// One sentence. It names members, but no keys or users.
    pub text: String,
}

impl ClusterEvent {
    /// An event with all its fields.
    pub fn new(wall_ns: i64, kind: ClusterEventKind, is_problem: bool, text: String) -> Self {
        Self { wall_ns, kind, is_problem, text }
    }
}
