//! The calls of a member, with one trait for each subject.
//!
//! All methods can be called from any task, and none blocks the thread. A request of v3 comes with its [`Caller`], whose
//! permissions are checked when the request is executed.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use types::v2::{Get, Page, V2Error, Watch, Write};
use types::{
    Alarm, DeleteRange, DeleteReply, HistoryId, Key, KeyVersions, LeaseId, Limits, MemberId, MemberRecord,
    MemberUrl, PrefixStatsPage, PrefixStatsQuery, Put, PutReply, RangeQuery, RangeReply, Revision, SiteName,
    SiteSurvey, Txn, TxnReply,
};

use crate::{
    AddedMember, AlarmAction, ApiError, AppendRates, AuthReply, AuthRequest, Caller, ClusterEvent, Compact,
    Consistency, ConsoleApi, Downgrade, GrantedLease, Header, HealthError, KvHash, LeaseStatus, LevelChange,
    MemberComparison, MemberVersionReport, RaftStats, RangeStream, Reply, Snapshot, SnapshotOptions,
    StageLatencies, Stats, Status, V2Auth, V2Caller, V2Reply, V2Ttl, V2Watcher, V2Writer, WatchStream,
};

/// A member as the gateway sees it.
pub trait Member:
    KvApi
    + WatchApi
    + LeaseApi
    + LockApi
    + AuthApi
    + ClusterApi
    + MaintenanceApi
    + V2Api
    + StatusApi
    + ConsoleApi
    + Send
    + Sync
    + 'static
{
}

/// The v3 keyspace.
#[async_trait]
pub trait KvApi {
    /// Reads a range.
    async fn range(
        &self,
        caller: &Caller,
        query: RangeQuery,
        consistency: Consistency,
    ) -> Result<Reply<RangeReply>, ApiError>;

    /// Reads a range in chunks, all at one revision, without holding all of it in memory.
    async fn range_stream(
        &self,
        caller: &Caller,
        query: RangeQuery,
        consistency: Consistency,
    ) -> Result<Box<dyn RangeStream>, ApiError>;

    /// One page of the sizes of the keys below a prefix. The caller must be allowed to read all those keys.
    async fn prefix_stats(
        &self,
        caller: &Caller,
        query: PrefixStatsQuery,
        consistency: Consistency,
    ) -> Result<Reply<PrefixStatsPage>, ApiError>;

    /// One page of the stored versions of a key, from the revision `start` on, or from the oldest one. Linearizable.
    async fn key_versions(
        &self,
        caller: &Caller,
        key: Key,
        start: Option<Revision>,
    ) -> Result<Reply<KeyVersions>, ApiError>;

    /// Writes a key.
    async fn put(&self, caller: &Caller, put: Put) -> Result<Reply<PutReply>, ApiError>;

    /// Deletes a range.
    async fn delete_range(
        &self,
        caller: &Caller,
        delete: DeleteRange,
    ) -> Result<Reply<DeleteReply>, ApiError>;

    /// Executes a transaction. `serializable_reads`: all ranges in it were requested as serializable reads.
    async fn txn(
        &self,
        caller: &Caller,
        txn: Txn,
        serializable_reads: bool,
    ) -> Result<Reply<TxnReply>, ApiError>;

    /// Compacts the history.
    async fn compact(&self, caller: &Caller, compact: Compact) -> Result<Reply<()>, ApiError>;
}

/// The watches of v3.
pub trait WatchApi {
    /// Opens a watch stream. With `requires_leader`, the stream ends with [`ApiError::NoLeader`] when this member has had
    /// no leader for some time. The caller's permissions are checked for each watch, and again when they change.
    fn watch(&self, caller: &Caller, requires_leader: bool) -> Result<Box<dyn WatchStream>, ApiError>;
}

/// Leases.
#[async_trait]
pub trait LeaseApi {
    /// Grants a lease. With id 0, the member chooses the id.
    async fn lease_grant(
        &self,
        caller: &Caller,
        id: LeaseId,
        ttl: i64,
    ) -> Result<Reply<GrantedLease>, ApiError>;

    /// Revokes a lease and deletes its keys, all at one revision.
    async fn lease_revoke(&self, caller: &Caller, id: LeaseId) -> Result<Reply<()>, ApiError>;

    /// Renews leases. Returns the TTL of each one, or 0 if it does not exist. The request goes to the leader.
    /// `None` means that a log entry on that lease is pending: the lease is not renewed, and the caller has to ask again.
    async fn lease_keep_alive(
        &self,
        caller: &Caller,
        ids: Vec<LeaseId>,
    ) -> Result<Reply<Vec<Option<i64>>>, ApiError>;

    /// The state of a lease according to the leader. A missing lease is not an error.
    async fn lease_time_to_live(
        &self,
        caller: &Caller,
        id: LeaseId,
        keys: bool,
    ) -> Result<Reply<LeaseStatus>, ApiError>;

    /// All leases, sorted by id. Linearizable.
    async fn leases(&self, caller: &Caller) -> Result<Reply<Vec<LeaseId>>, ApiError>;
}

/// What locks and elections need besides keys, leases and watches.
#[async_trait]
pub trait LockApi {
    /// Waits until this member has begun to stop. Calls that may wait forever end then.
    async fn draining(&self);

    /// Remembers for a while that a client is told that it owns the lock whose key was written at this revision.
    fn report_owner(&self, written: Revision);

    /// Whether [`LockApi::report_owner`] is remembered for this revision.
    fn has_reported_owner(&self, written: Revision) -> bool;
}

/// The users and roles of v3, and the state of authentication.
#[async_trait]
pub trait AuthApi {
    /// Whether authentication is currently enabled.
    fn auth_enabled(&self) -> bool;

    /// Whether only v2 has users, so that the calls which lead to its data need a root of v2.
    fn requires_v2_root(&self) -> bool;

    /// Why this member answers only probes, if it requires authentication and an API that it serves has none.
    fn waiting_for_auth(&self) -> Option<types::MemberCondition>;

    /// Fails unless authentication is disabled, or the caller has the role root. For what the gateway answers itself.
    async fn require_root(&self, caller: &Caller) -> Result<(), ApiError>;

    /// Lets the scheduler count the current request for the user that these credentials prove, if there is one. Every
    /// operation does so by itself; this is for requests that wait before they reach the member.
    fn identify_caller(&self, caller: &Caller);

    /// Waits until this member must know the caller's token, which another member may have issued just now. Must be
    /// awaited before a stream starts.
    async fn wait_for_token(&self, caller: &Caller);

    /// Executes a request about users and roles. With [`AuthRequest::UserAdd`] or [`AuthRequest::UserChangePassword`],
    /// `hash` can be a bcrypt hash that the client has computed. It then takes the place of the request's password.
    async fn auth(
        &self,
        caller: &Caller,
        request: AuthRequest,
        hash: Option<String>,
    ) -> Result<Reply<AuthReply>, ApiError>;
}

/// Members, sites and leadership.
#[async_trait]
pub trait ClusterApi {
    /// Lists the members of the cluster.
    async fn members(
        &self,
        caller: &Caller,
        consistency: Consistency,
    ) -> Result<Reply<Vec<MemberRecord>>, ApiError>;

    /// Adds a member. There is at least one URL, and they are sorted by their text. This member chooses the id.
    async fn member_add(
        &self,
        caller: &Caller,
        peer_urls: Vec<MemberUrl>,
        learner: bool,
    ) -> Result<Reply<AddedMember>, ApiError>;

    /// Removes a member permanently. Returns all remaining members.
    async fn member_remove(
        &self,
        caller: &Caller,
        id: MemberId,
    ) -> Result<Reply<Vec<MemberRecord>>, ApiError>;

    /// Replaces the peer URLs of a member with at least one URL. Returns all members after the change.
    async fn member_update(
        &self,
        caller: &Caller,
        id: MemberId,
        peer_urls: Vec<MemberUrl>,
    ) -> Result<Reply<Vec<MemberRecord>>, ApiError>;

    /// Makes a learner a voting member once it has nearly all of the log. Returns all members after the change.
    async fn member_promote(
        &self,
        caller: &Caller,
        id: MemberId,
    ) -> Result<Reply<Vec<MemberRecord>>, ApiError>;

    /// Transfers the leadership to another voting member and waits until it leads. Only the leader can do this.
    async fn move_leader(&self, caller: &Caller, target: MemberId) -> Result<(), ApiError>;

    /// The sites, and how their members are now.
    async fn sites(&self, caller: &Caller, consistency: Consistency) -> Result<Reply<SiteSurvey>, ApiError>;

    /// Makes a site the active one, or says why not. The votes move afterwards.
    async fn promote_site(
        &self,
        caller: &Caller,
        site: SiteName,
        accepts_fewer_failures: bool,
    ) -> Result<Result<Header, String>, ApiError>;

    /// The reports of this member and of those that it reaches now. Checks no permission.
    async fn reports(&self) -> Vec<MemberVersionReport>;
}

/// The calls with which an operator inspects and maintains a member.
#[async_trait]
pub trait MaintenanceApi {
    /// The member's status. It does not contact other members.
    async fn status(&self, caller: &Caller) -> Result<Reply<Status>, ApiError>;

    /// The id of the cluster's history, once it has one.
    async fn history_id(&self, caller: &Caller) -> Result<Reply<Option<HistoryId>>, ApiError>;

    /// The events that this member has seen since its start, the newest first.
    async fn recent_events(&self, caller: &Caller) -> Result<Vec<ClusterEvent>, ApiError>;

    /// Lists, raises or disarms alarms. Returns the requested alarms, the raised alarm, or the disarmed alarm if it was
    /// active. Linearizable.
    async fn alarm(&self, caller: &Caller, action: AlarmAction) -> Result<Reply<Vec<Alarm>>, ApiError>;

    /// The hash of all data of this member.
    async fn hash(&self, caller: &Caller) -> Result<Reply<u32>, ApiError>;

    /// The hash of the history up to a revision; `None` is the current one. As in etcd, a negative one is a future one.
    async fn hash_kv(&self, caller: &Caller, revision: Option<Revision>) -> Result<Reply<KvHash>, ApiError>;

    /// Has all members hash their content at the same index, and waits for the hashes.
    async fn compare_members(&self, caller: &Caller) -> Result<Reply<MemberComparison>, ApiError>;

    /// Raises the cluster to the level of its newest member, or names the members that hold it back.
    async fn raise_level(&self, caller: &Caller) -> Result<Result<Reply<LevelChange>, String>, ApiError>;

    /// A snapshot of all data, for backups. It has every write that was acknowledged before the call, unless the options allow a
    /// stale one, or the member has lost its directory and may have the last copy.
    async fn snapshot(&self, caller: &Caller, options: SnapshotOptions) -> Result<Snapshot, ApiError>;

    /// Returns free space to the file system, and waits until that is done. It continues if the caller stops waiting.
    async fn defragment(&self, caller: &Caller) -> Result<(), ApiError>;

    /// Validates, starts or cancels a downgrade. Returns the cluster version.
    async fn downgrade(&self, caller: &Caller, action: Downgrade) -> Result<Reply<String>, ApiError>;
}

/// The v2 keyspace. The gateway asks [`V2Auth`] before each call. Only a write is checked again, when it is applied.
#[async_trait]
pub trait V2Api {
    /// Whether the v2 API is enabled.
    fn v2_enabled(&self) -> bool;

    /// The prefix of the v3 keys that v2 shows; `None` if v2 has a tree of its own.
    fn v2_bridge_prefix(&self) -> Option<&str>;

    /// Reads the v2 keyspace, and tells whether children follow the page. `Serializable` is v2's `quorum=false`.
    async fn v2_get(
        &self,
        get: Get,
        page: Page,
        consistency: Consistency,
    ) -> Result<(V2Reply, bool), ApiError>;

    /// Whether a v2 listing may exceed the gateway's memory for responses, because it shares its values with the keyspace.
    fn allows_large_v2_listings(&self) -> bool;

    /// Writes to the v2 keyspace. The expiry in `write` is replaced by `ttl`, which runs from when the write is ordered.
    /// It fails with [`ApiError::PermissionDenied`] if the users at that place in the log refuse it.
    async fn v2_write(&self, writer: &V2Writer, write: Write, ttl: V2Ttl) -> Result<V2Reply, ApiError>;

    /// Waits for changes in the v2 keyspace, as applied by this member. The inner error is v2's own: the requested
    /// history is no longer available.
    async fn v2_watch(&self, watch: Watch) -> Result<Result<V2Watcher, V2Error>, ApiError>;

    /// Whether v3 has keys that `caller` may know of, and could have meant with this v2 path.
    async fn is_v2_path_in_v3(&self, caller: V2Caller, path: types::v2::Path) -> bool;

    /// The largest v2 directories, as applied by this member. `None` if v2 has no tree of its own, as with the bridge.
    async fn v2_sizes(&self, query: types::V2SizesQuery) -> Result<Option<types::V2Sizes>, ApiError>;

    /// The index of v2, and the events after an index that its history still has. `None` as for [`V2Api::v2_sizes`].
    fn v2_recent_events(&self, after: u64) -> Option<(u64, Vec<Arc<types::v2::Event>>)>;

    /// The users and roles of v2; `None` if there are none, so that every request is allowed.
    fn v2_auth(&self) -> Option<&dyn V2Auth>;
}

/// The state, limits, health and statistics of a member. They are public.
#[async_trait]
pub trait StatusApi {
    /// The current cluster id, member id, revision and term.
    fn header(&self) -> Header;

    /// Limits for a single request. The gateway checks transactions against them while it parses them.
    fn limits(&self) -> Limits;

    /// Why this member answers only probes, logins, and requests for its status or a snapshot, if it does.
    fn unavailable_reason(&self) -> Option<&str>;

    /// Whether this member knows that it was removed from the cluster, and is about to exit.
    fn is_removed(&self) -> bool;

    /// Whether this member has failed or was fenced, so that it can finish no request.
    fn has_failed(&self) -> bool;

    /// Whether this is a standby member that refuses what needs a leader, with [`ApiError::CutOff`].
    fn is_cut_off(&self) -> bool;

    /// Whether this member is a learner without a site. The gateway then allows only [`MaintenanceApi::status`] and serializable reads.
    fn is_learner(&self) -> bool;

    /// Whether this member knows a leader.
    fn has_leader(&self) -> bool;

    /// If this member has just lost its leader, waits for the next one, but only until one election timeout after that loss.
    async fn wait_for_election(&self);

    /// The percentage of their memory that queues may use now. It falls as keys fill the memory limit.
    fn working_memory_percent(&self) -> usize;

    /// The memory for keys that is not in use, in bytes. It is negative above the capacity, and `None` without a memory limit.
    fn spare_key_memory_bytes(&self) -> Option<isize>;

    /// The part of that which deleted keys were measured to occupy still. When it is all, the member refuses new keys.
    fn unreleased_key_memory_bytes(&self) -> usize;

    /// Whether this member can serve requests: checked with a linearizable read, or for `Serializable` by its own
    /// state.
    async fn health(&self, consistency: Consistency) -> Result<(), HealthError>;

    /// Statistics since the start; `None` if there are none.
    fn stats(&self) -> Option<Stats>;

    /// The current rates of sent and of received messages with log entries.
    fn append_rates(&self) -> (AppendRates, AppendRates);

    /// The state of Raft; `None` if this member does not use Raft.
    fn raft_stats(&self) -> Option<RaftStats>;

    /// The longest durations during the last `span` of the work that can delay requests; zeros if they are unknown.
    fn stages(&self, span: Duration) -> StageLatencies;

    /// The metrics in the Prometheus text format.
    fn metrics(&self) -> String;
}
