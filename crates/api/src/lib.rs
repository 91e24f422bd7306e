//! The interface between the gateway and a member: the [`Member`] trait, and all errors that clients can get.
//!
//! The gateway depends on this crate only, so its tests can use a fake member.

mod auth;
mod error;
mod events;
mod lease;
mod maintenance;
mod stats;
mod v2;
mod v2auth;
pub mod version;
mod watch;

pub use auth::{AuthReply, AuthRequest, Caller};
pub use error::{ApiError, Code, HealthError};
pub use events::{ClusterEvent, ClusterEventKind};
pub use lease::{GrantedLease, LeaseStatus};
pub use maintenance::{Downgrade, RangeStream, SnapshotChunk, SnapshotStream};
pub use stats::{
    AppendRates, KeyspaceStats, Latency, MemberVersionReport, OpCounts, PeerStats, Progress, ProgressState,
    RaftRole, RaftStats, StageLatencies, Stats,
};
pub use types::{Secret, SharedEvent, WatchId, WatchSpec};
pub use v2::{V2Events, V2Reply, V2SharedEvent, V2Ttl, V2Watcher};
pub use v2auth::{NodeKinds, PathRights, V2Auth, V2AuthRead, V2Caller};
pub use watch::{StoredEvents, WatchBody, WatchReply, WatchStream};

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use types::v2::{Get, Page, V2Error, Watch, Write};
use types::{
    Alarm, AlarmKind, ClusterId, DeleteRange, DeleteReply, HistoryId, Index, LeaseId, Limits, MemberId,
    MemberRecord, MemberUrl, PrefixStatsPage, PrefixStatsQuery, Put, PutReply, RangeQuery, RangeReply,
    Revision, SiteName, SiteSurvey, Term, Txn, TxnReply,
};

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

/// A member as the gateway sees it. All methods can be called from any task, and none blocks the thread.
///
/// Direct calls are unauthenticated: while authentication is enabled, protected operations are rejected. See
/// [`Member::for_caller`].
///
/// Errors are [`ApiError`]s, which have etcd's texts and codes.
#[async_trait]
pub trait Member: Send + Sync + 'static {
    /// The current cluster id, member id, revision and term.
    fn header(&self) -> Header;

    /// Limits for a single request. The gateway checks transactions against them while it parses them.
    fn limits(&self) -> Limits;

    /// Why this member answers only probes, logins, and requests for its status or a snapshot, if it does.
    fn unavailable_reason(&self) -> Option<&str> {
        None
    }

    /// Why this member answers only probes, if it requires authentication and an API that it serves has none.
    fn waiting_for_auth(&self) -> Option<types::MemberCondition> {
        None
    }

    /// Whether this member knows that it was removed from the cluster, and is about to exit.
    fn is_removed(&self) -> bool {
        false
    }

    /// Whether this member has failed or was fenced, so that it can finish no request.
    fn has_failed(&self) -> bool {
        false
    }

    /// Whether this is a standby member that refuses what needs a leader, with [`ApiError::CutOff`].
    fn is_cut_off(&self) -> bool {
        false
    }

    /// Whether only v2 has users, so that the calls which lead to its data need a root of v2.
    fn requires_v2_root(&self) -> bool {
        false
    }

    /// The percentage of their memory that queues may use now. It falls as keys fill the memory limit.
    fn working_memory_percent(&self) -> usize {
        100
    }

    /// The memory for keys that is not in use, in bytes. It is negative above the capacity, and `None` without a memory limit.
    fn spare_key_memory_bytes(&self) -> Option<isize> {
        None
    }

    /// The part of that which deleted keys were measured to occupy still. When it is all, the member refuses new keys.
    fn unreleased_key_memory_bytes(&self) -> usize {
        0
    }

    /// Whether the v2 API is enabled.
    fn v2_enabled(&self) -> bool;

    /// Whether this member is a learner without a site. The gateway then allows only [`Member::status`] and serializable reads.
    fn is_learner(&self) -> bool;

    /// Whether this member knows a leader.
    fn has_leader(&self) -> bool;

    /// If this member has just lost its leader, waits for the next one, but only until one election timeout after that loss.
    async fn wait_for_election(&self) {}

    /// Whether authentication is currently enabled.
    fn auth_enabled(&self) -> bool {
        false
    }

    /// This member with the permissions of `caller`, which are checked when an operation is executed. Streams must use
    /// it even while authentication is disabled, because it may be enabled while they are open.
    fn for_caller(self: Arc<Self>, caller: Caller) -> Arc<dyn Member>;

    /// Fails unless authentication is disabled, or the caller has the role root. For what the gateway answers itself.
    async fn require_root(&self) -> Result<(), ApiError> {
        if self.auth_enabled() { Err(ApiError::PermissionDenied) } else { Ok(()) }
    }

    /// Lets the scheduler count the current request for the user that these credentials prove, if there is one. Every
    /// operation does so by itself; this is for requests that wait before they reach the member.
    fn identify_caller(&self, _caller: &Caller) {}

    /// Waits until this member must know the caller's token, which another member may have issued just now. Must be
    /// awaited before a stream starts.
    async fn wait_for_token(&self) {}

    /// Waits until this member has begun to stop. Calls that may wait forever end then.
    async fn draining(&self) {
        std::future::pending::<()>().await;
    }

    /// Remembers for a while that a client is told that it owns the lock whose key was written at this revision.
    fn report_owner(&self, _written: Revision) {}

    /// Whether [`Member::report_owner`] is remembered for this revision.
    fn has_reported_owner(&self, _written: Revision) -> bool {
        false
    }

    /// Executes a request about users and roles.
    async fn auth(&self, request: AuthRequest) -> Result<Reply<AuthReply>, ApiError> {
        let _ = request;
        Err(ApiError::Unserved)
    }

    /// Executes [`AuthRequest::UserAdd`] or [`AuthRequest::UserChangePassword`] with a bcrypt hash that the client has
    /// computed, instead of the request's password.
    async fn auth_with_hash(&self, request: AuthRequest, hash: String) -> Result<Reply<AuthReply>, ApiError> {
        let _ = (request, hash);
        Err(ApiError::Unserved)
    }

    /// Reads a range.
    async fn range(&self, query: RangeQuery, consistency: Consistency)
    -> Result<Reply<RangeReply>, ApiError>;

    /// One page of the sizes of the keys below a prefix.
    async fn prefix_stats(
        &self,
        _query: PrefixStatsQuery,
        _consistency: Consistency,
    ) -> Result<Reply<PrefixStatsPage>, ApiError> {
        Err(ApiError::Unserved)
    }

    /// The sites, and how their members are now.
    async fn sites(&self, _consistency: Consistency) -> Result<Reply<SiteSurvey>, ApiError> {
        Err(ApiError::Unserved)
    }

    /// Makes a site the active one, or says why not. The votes move afterwards.
    async fn promote_site(
        &self,
        _site: SiteName,
        _accepts_fewer_failures: bool,
    ) -> Result<Result<Header, String>, ApiError> {
        Err(ApiError::Unserved)
    }

    /// The id of the cluster's history, once it has one.
    async fn history_id(&self) -> Result<Reply<Option<HistoryId>>, ApiError> {
        Err(ApiError::Unserved)
    }

    /// Writes a key.
    async fn put(&self, put: Put) -> Result<Reply<PutReply>, ApiError>;

    /// Deletes a range.
    async fn delete_range(&self, delete: DeleteRange) -> Result<Reply<DeleteReply>, ApiError>;

    /// Executes a transaction. `serializable_reads`: all ranges in it were requested as serializable reads.
    async fn txn(&self, txn: Txn, serializable_reads: bool) -> Result<Reply<TxnReply>, ApiError>;

    /// Compacts the history.
    async fn compact(&self, compact: Compact) -> Result<Reply<()>, ApiError>;

    /// The hash of all data of this member.
    async fn hash(&self) -> Result<Reply<u32>, ApiError>;

    /// The hash of the history up to a revision; `None` is the current one. As in etcd, a negative one is a future one.
    async fn hash_kv(&self, revision: Option<Revision>) -> Result<Reply<KvHash>, ApiError>;

    /// The member's status. It does not contact other members.
    async fn status(&self) -> Result<Reply<Status>, ApiError>;

    /// The events that this member has seen since its start, the newest first.
    async fn recent_events(&self) -> Result<Vec<ClusterEvent>, ApiError> {
        Err(ApiError::Unserved)
    }

    /// Lists the members of the cluster.
    async fn members(&self, consistency: Consistency) -> Result<Reply<Vec<MemberRecord>>, ApiError>;

    /// Adds a member. There is at least one URL, and they are sorted by their text. This member chooses the id.
    async fn member_add(
        &self,
        peer_urls: Vec<MemberUrl>,
        learner: bool,
    ) -> Result<Reply<AddedMember>, ApiError>;

    /// Removes a member permanently. Returns all remaining members.
    async fn member_remove(&self, id: MemberId) -> Result<Reply<Vec<MemberRecord>>, ApiError>;

    /// Replaces the peer URLs of a member with at least one URL. Returns all members after the change.
    async fn member_update(
        &self,
        id: MemberId,
        peer_urls: Vec<MemberUrl>,
    ) -> Result<Reply<Vec<MemberRecord>>, ApiError>;

    /// Makes a learner a voting member once it has nearly all of the log. Returns all members after the change.
    async fn member_promote(&self, id: MemberId) -> Result<Reply<Vec<MemberRecord>>, ApiError>;

    /// Transfers the leadership to another voting member and waits until it leads. Only the leader can do this.
    async fn move_leader(&self, target: MemberId) -> Result<(), ApiError>;

    /// Lists, raises or disarms alarms. Returns the requested alarms, the raised alarm, or the disarmed alarm if it was
    /// active. Linearizable.
    async fn alarm(&self, action: AlarmAction) -> Result<Reply<Vec<Alarm>>, ApiError>;

    /// Opens a watch stream. With `requires_leader`, the stream ends with [`ApiError::NoLeader`] when this member has had
    /// no leader for some time.
    fn watch(&self, requires_leader: bool) -> Result<Box<dyn WatchStream>, ApiError>;

    /// Grants a lease. With id 0, the member chooses the id.
    async fn lease_grant(&self, id: LeaseId, ttl: i64) -> Result<Reply<GrantedLease>, ApiError>;

    /// Revokes a lease and deletes its keys, all at one revision.
    async fn lease_revoke(&self, id: LeaseId) -> Result<Reply<()>, ApiError>;

    /// Renews leases. Returns the TTL of each one, or 0 if it does not exist. The request goes to the leader.
    /// `None` means that a log entry on that lease is pending: the lease is not renewed, and the caller has to ask again.
    async fn lease_keep_alive(&self, ids: Vec<LeaseId>) -> Result<Reply<Vec<Option<i64>>>, ApiError>;

    /// The state of a lease according to the leader. A missing lease is not an error.
    async fn lease_time_to_live(&self, id: LeaseId, keys: bool) -> Result<Reply<LeaseStatus>, ApiError>;

    /// All leases, sorted by id. Linearizable.
    async fn leases(&self) -> Result<Reply<Vec<LeaseId>>, ApiError>;

    /// Reads a range in chunks, all at one revision, without holding all of it in memory.
    async fn range_stream(
        &self,
        query: RangeQuery,
        consistency: Consistency,
    ) -> Result<Box<dyn RangeStream>, ApiError>;

    /// A snapshot of all data of this member, for backups.
    async fn snapshot(&self) -> Result<Box<dyn SnapshotStream>, ApiError>;

    /// Returns free space to the file system, and waits until that is done. It continues if the caller stops waiting.
    async fn defragment(&self) -> Result<(), ApiError>;

    /// Validates, starts or cancels a downgrade. Returns the cluster version.
    async fn downgrade(&self, action: Downgrade) -> Result<Reply<String>, ApiError>;

    /// Reads the v2 keyspace; `Serializable` is v2's `quorum=false`.
    async fn v2_get(&self, get: Get, consistency: Consistency) -> Result<V2Reply, ApiError>;

    /// Like [`Self::v2_get`] for a page of a directory, and tells whether children follow it.
    async fn v2_get_page(
        &self,
        get: Get,
        page: Page,
        consistency: Consistency,
    ) -> Result<(V2Reply, bool), ApiError> {
        let _ = (get, page, consistency);
        Err(ApiError::Unserved)
    }

    /// Whether a v2 listing may exceed the gateway's memory for responses, because it shares its values with the keyspace.
    fn allows_large_v2_listings(&self) -> bool {
        false
    }

    /// Writes to the v2 keyspace. The expiry in `write` is replaced by `ttl`, which runs from when the write is ordered.
    async fn v2_write(&self, write: Write, ttl: V2Ttl) -> Result<V2Reply, ApiError>;

    /// Waits for changes in the v2 keyspace, as applied by this member. The inner error is v2's own: the requested
    /// history is no longer available.
    async fn v2_watch(&self, watch: Watch) -> Result<Result<V2Watcher, V2Error>, ApiError> {
        let _ = watch;
        Err(ApiError::Unserved)
    }

    /// Whether v3 has keys that `caller` may know of, and could have meant with this v2 path.
    async fn is_v2_path_in_v3(&self, _caller: V2Caller, _path: types::v2::Path) -> bool {
        false
    }

    /// The largest v2 directories, as applied by this member. `None` if v2 has no tree of its own, as with the bridge.
    async fn v2_sizes(&self, _query: types::V2SizesQuery) -> Result<Option<types::V2Sizes>, ApiError> {
        Ok(None)
    }

    /// The index of v2, and the events after an index that its history still has. `None` as for [`Member::v2_sizes`].
    fn v2_recent_events(&self, _after: u64) -> Option<(u64, Vec<Arc<types::v2::Event>>)> {
        None
    }

    /// The users and roles of v2; `None` if there are none, so that every request is allowed.
    fn v2_auth(&self) -> Option<&dyn V2Auth> {
        None
    }

    /// Statistics since the start; `None` if there are none.
    fn stats(&self) -> Option<Stats> {
        None
    }

    /// The current rates of sent and of received messages with log entries.
    fn append_rates(&self) -> (AppendRates, AppendRates) {
        Default::default()
    }

    /// The state of Raft; `None` if this member does not use Raft.
    fn raft_stats(&self) -> Option<RaftStats> {
        None
    }

    /// The reports of this member and of those that it reaches now. Checks no permission.
    async fn reports(&self) -> Vec<MemberVersionReport> {
        Vec::new()
    }

    /// Whether this member can serve requests: checked with a linearizable read, or for `Serializable` by its own
    /// state.
    async fn health(&self, consistency: Consistency) -> Result<(), HealthError>;

    /// The longest durations during the last `span` of the work that can delay requests; zeros if they are unknown.
    fn stages(&self, span: Duration) -> StageLatencies {
        let _ = span;
        StageLatencies::default()
    }

    /// The metrics in the Prometheus text format.
    fn metrics(&self) -> String;
}
