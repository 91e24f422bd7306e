//! The results of applied commands.

use std::sync::Arc;

use bytes::Bytes;
use types::v2::{self, Timestamp};
use types::v2auth;
use types::{
    Alarm, AuthOpError, AuthOutcome, DeleteReply, Index, LeaseId, MemberRecord, MembershipError, PutReply,
    Revision, TxnReply,
};

use crate::Checkpoint;

/// The result of one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The v3 revision after the command.
    pub revision: Revision,
    /// The effect, or the reason why there was none.
    pub result: Result<Effect, CommandError>,
    /// The effect lacks rows that were only read, because nobody waited for them, or they were too large.
    pub lacks_rows: bool,
}

/// The effect of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// A put.
    Put(PutReply),
    /// A delete.
    DeleteRange(DeleteReply),
    /// A transaction.
    Txn(TxnReply),
    /// A compaction.
    Compact,
    /// A v2 write. v2 errors are a valid result too. An expiry has one event per node.
    V2(Result<Vec<Arc<v2::Event>>, v2::V2Error>),
    /// A v2 write to the v3 keys below a prefix.
    Bridged(V2BridgeWriteResult),
    /// A member updated its name and client URLs.
    SetMember,
    /// Members were added, promoted, removed or got new URLs. Contains all current members.
    Members(Vec<MemberRecord>),
    /// The alarm that was raised or cleared, or nothing if there was none to clear.
    Alarms(Vec<Alarm>),
    /// A lease was granted.
    Granted {
        /// The lease id.
        id: LeaseId,
        /// The TTL in seconds.
        ttl: i64,
        /// The log index of the grant, which distinguishes leases with the same id.
        born: Index,
    },
    /// These leases, with the index of their grant, were revoked, and their keys deleted.
    Revoked(Vec<(LeaseId, Index)>),
    /// The remaining TTL of these leases was recorded.
    Checkpointed(Vec<Checkpoint>),
    /// The result of a change of v2 users and roles. v2 errors are a valid result too.
    V2Auth(Result<v2auth::ChangeResult, v2auth::V2AuthError>),
    /// Users or roles were changed, or a token was issued.
    Auth(AuthOutcome),
}

/// The result of a v2 write to v3 keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V2BridgeWriteResult {
    /// The prefix of the tree.
    pub prefix: Bytes,
    /// The event, or a v2 error.
    pub result: Result<Arc<v2::Event>, v2::V2Error>,
    /// The lease that was granted for a node that expires.
    pub granted: Option<GrantedLease>,
    /// The leases of replaced nodes that were revoked, with the index of their grant.
    pub ended: Vec<(LeaseId, Index)>,
}

/// A lease with a wall-clock deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrantedLease {
    /// The lease id.
    pub id: LeaseId,
    /// The TTL in seconds.
    pub ttl: i64,
    /// The log index of the grant.
    pub born: Index,
    /// The deadline.
    pub deadline: Timestamp,
}

/// Why a command had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandError {
    /// It refers to the value or the lease of a key that does not exist.
    KeyNotFound,
    /// It refers to a lease that does not exist.
    LeaseNotFound,
    /// It refers to a revision that has been compacted.
    Compacted,
    /// It refers to a revision that has not been reached.
    FutureRevision,
    /// It needs disk space while the NOSPACE alarm is active.
    NoSpace,
    /// A lease with this id exists.
    LeaseExists,
    /// The TTL of a lease exceeds the maximum.
    LeaseTtlTooLarge,
    /// The maximum number of leases is reached.
    TooManyLeases,
    /// The membership change is not allowed.
    Member(MembershipError),
    /// The change of users and roles is not allowed, or the author lacks the permission.
    Auth(AuthOpError),
}
