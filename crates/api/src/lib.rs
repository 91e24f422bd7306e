//! The interface between the gateway and a member: the traits that make up a [`Member`], and all errors that clients can get.
//!
//! The gateway depends on this crate only, so its tests can use a fake member.

mod auth;
mod console;
mod error;
mod events;
mod lease;
mod maintenance;
mod member;
mod stats;
mod v2;
mod v2auth;
pub mod version;
mod watch;

pub use auth::{AuthReply, AuthRequest, Caller};
pub use console::{
    AccessTarget, ConsoleApi, LeaseOverview, LeaseSelection, LeaseSummary, Logout, UserAccess, UserOverview,
};
pub use error::{ApiError, Code, HealthError};
pub use events::{ClusterEvent, ClusterEventKind};
pub use lease::{GrantedLease, LeaseStatus};
pub use maintenance::{Downgrade, RangeStream, Snapshot, SnapshotChunk, SnapshotOptions, SnapshotStream};
pub use member::{
    AuthApi, ClusterApi, KvApi, LeaseApi, LockApi, MaintenanceApi, Member, StatusApi, V2Api, WatchApi,
};
pub use stats::{
    AppendRates, KeyspaceStats, Latency, MemberVersionReport, OpCounts, PeerStats, Progress, ProgressState,
    RaftRole, RaftStats, StageLatencies, Stats,
};
pub use v2::{V2Events, V2Reply, V2SharedEvent, V2Ttl, V2Watcher};
pub use v2auth::{V2Auth, V2AuthRead, V2Caller, V2Writer};
pub use watch::{StoredEvents, WatchBody, WatchReply, WatchStream};

use types::{Alarm, AlarmKind, ClusterId, Index, MemberId, MemberRecord, Revision, Term};

/// The header of every v3 response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The cluster.
    pub cluster: ClusterId,
    /// The member that answered.
    pub member: MemberId,
    /// The keyspace's revision when it answered.
    pub revision: Revision,
    /// The Raft term when it answered.
    pub term: Term,
}

/// A response with its header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply<T> {
    /// The header.
    pub header: Header,
    /// The response.
    pub body: T,
}

/// The consistency of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// The read sees every write that was acknowledged before the read started.
    #[default]
    Linearizable,
    /// The read sees what this member has applied. It works without a leader.
    Serializable,
}

/// A compaction request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compact {
    /// The history before this revision can be deleted. Zero or less is "already compacted", as in etcd.
    pub revision: i64,
    /// Respond only when the history has also been deleted from disk.
    pub physical: bool,
}

/// The hash of the history up to a revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KvHash {
    /// CRC-32C of all versions up to `revision` that a compaction at `compacted` keeps.
    pub hash: u32,
    /// The revision of the last compaction; 0 before the first one.
    pub compacted: Revision,
    /// The revision that was hashed.
    pub revision: Revision,
}

/// The cluster's level before and after an operator has raised it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LevelChange {
    /// The level before.
    pub previous: u32,
    /// The level now, which is the same if no member supports a higher one.
    pub level: u32,
}

/// The content hashes of all members after the same entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberComparison {
    /// The index of that entry.
    pub index: Index,
    /// All members, including learners.
    pub members: Vec<MemberHash>,
}

/// One member in a [`MemberComparison`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberHash {
    /// Its id.
    pub id: MemberId,
    /// Its name, which is empty until it has started.
    pub name: String,
    /// Its hash, if it has reported one.
    pub hash: Option<u64>,
    /// Why it is not known to have the data of the others, as a clause that follows its name.
    pub problem: Option<&'static str>,
}

/// The status of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Database size on disk, in bytes.
    pub db_bytes: u64,
    /// Estimated size of the live data on disk, in bytes.
    pub db_bytes_in_use: u64,
    /// The leader, as far as this member knows; zero if there is none.
    pub leader: MemberId,
    /// The last index known to be committed.
    pub raft_index: Index,
    /// The Raft term.
    pub raft_term: Term,
    /// The last index applied.
    pub raft_applied_index: Index,
    /// Current problems other than alarms, one sentence each, in etcd's words.
    pub errors: Vec<String>,
    /// The active alarms of all members.
    pub alarms: Vec<Alarm>,
    /// Whether this member is a learner.
    pub learner: bool,
    /// The quota of the database in bytes; 0 if there is none.
    pub db_bytes_quota: u64,
}

/// The result of adding a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddedMember {
    /// The new member. Its name and client URLs are empty until it starts.
    pub member: MemberRecord,
    /// All members, sorted by id.
    pub members: Vec<MemberRecord>,
}

/// An operation on alarms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlarmAction {
    /// List the alarms of this kind of all members; `None` lists all alarms.
    Get(Option<AlarmKind>),
    /// Raise an alarm. Raising it again changes nothing.
    Raise(Alarm),
    /// Disarm an alarm.
    Lower(Alarm),
}
