//! The member as one identified caller sees it: what the caller may not do is rejected.
//!
//! v2 has its own users, and health and metrics are public: these calls are passed on unchecked.

use std::sync::Arc;
use std::time::Duration;

use api::{
    AddedMember, AlarmAction, ApiError, AuthReply, AuthRequest, Caller, Compact, Consistency, Downgrade,
    GrantedLease, Header, KvHash, LeaseStatus, RangeStream, Reply, SnapshotStream, Stats, Status, V2Auth,
    V2Reply, V2Ttl, V2Watcher, WatchStream,
};
use async_trait::async_trait;
use members::Change;
use types::v2::{self, Write};
use types::{
    Alarm, DeleteRange, DeleteReply, LeaseId, Limits, MemberId, MemberRecord, MemberUrl, Put, PutReply,
    RangeQuery, RangeReply, Revision, Txn, TxnReply,
};

use crate::member::Member;

/// A member on behalf of a caller.
pub(crate) struct AuthenticatedMember {
    member: Arc<Member>,
    caller: Caller,
}

impl AuthenticatedMember {
    pub(crate) fn new(member: Arc<Member>, caller: Caller) -> Self {
        Self { member, caller }
    }

    fn root(&self) -> Result<(), ApiError> {
        self.member.node.require_root(&self.caller).map(drop)
    }
}

#[async_trait]
impl api::Member for AuthenticatedMember {
    fn header(&self) -> Header {
        self.member.header()
    }

    fn limits(&self) -> Limits {
        self.member.limits()
    }

    fn v2_enabled(&self) -> bool {
        self.member.v2_enabled()
    }

    fn has_leader(&self) -> bool {
        self.member.has_leader()
    }

    fn is_learner(&self) -> bool {
        self.member.is_learner()
    }

    fn auth_enabled(&self) -> bool {
        self.member.auth_enabled()
    }

    fn for_caller(self: Arc<Self>, caller: Caller) -> Arc<dyn api::Member> {
        Arc::new(Self::new(Arc::clone(&self.member), caller))
    }

    async fn wait_for_token(&self) {
        self.member.wait_for_token_of(&self.caller).await;
    }

    async fn require_root(&self) -> Result<(), ApiError> {
        self.wait_for_token().await;
        self.root()
    }

    async fn range(
        &self,
        query: RangeQuery,
        consistency: Consistency,
    ) -> Result<Reply<RangeReply>, ApiError> {
        self.wait_for_token().await;
        self.member.range_for(&self.caller, query, consistency).await
    }

    async fn put(&self, put: Put) -> Result<Reply<PutReply>, ApiError> {
        self.wait_for_token().await;
        self.member.put_for(&self.caller, put).await
    }

    async fn delete_range(&self, delete: DeleteRange) -> Result<Reply<DeleteReply>, ApiError> {
        self.wait_for_token().await;
        self.member.delete_range_for(&self.caller, delete).await
    }

    async fn txn(&self, txn: Txn, serializable_reads: bool) -> Result<Reply<TxnReply>, ApiError> {
        self.wait_for_token().await;
        self.member.txn_for(&self.caller, txn, serializable_reads).await
    }

    async fn compact(&self, compact: Compact) -> Result<Reply<()>, ApiError> {
        self.wait_for_token().await;
        self.member.compact_for(&self.caller, compact).await
    }

    async fn hash(&self) -> Result<Reply<u32>, ApiError> {
        self.wait_for_token().await;
        self.root()?;
        self.member.hash_keyspace().await
    }

    async fn hash_kv(&self, revision: Option<Revision>) -> Result<Reply<KvHash>, ApiError> {
        self.wait_for_token().await;
        self.root()?;
        self.member.hash_history(revision).await
    }

    async fn status(&self) -> Result<Reply<Status>, ApiError> {
        self.wait_for_token().await;
        self.member.node.require_user(&self.caller)?;
        self.member.status().await
    }

    async fn members(&self, consistency: Consistency) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.wait_for_token().await;
        self.member.node.require_user(&self.caller)?;
        self.member.members(consistency).await
    }

    async fn member_add(
        &self,
        peer_urls: Vec<MemberUrl>,
        learner: bool,
    ) -> Result<Reply<AddedMember>, ApiError> {
        self.wait_for_token().await;
        self.member.add_member(&self.caller, &peer_urls, learner).await
    }

    async fn member_remove(&self, id: MemberId) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.wait_for_token().await;
        self.member.change_membership(&self.caller, Change::Remove(id)).await
    }

    async fn member_update(
        &self,
        id: MemberId,
        peer_urls: Vec<MemberUrl>,
    ) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.wait_for_token().await;
        let peer_urls = peer_urls.iter().map(ToString::to_string).collect();
        self.member.change_membership(&self.caller, Change::Update { id, peer_urls }).await
    }

    async fn member_promote(&self, id: MemberId) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.wait_for_token().await;
        self.member.promote_member(&self.caller, id).await
    }

    async fn move_leader(&self, target: MemberId) -> Result<(), ApiError> {
        self.wait_for_token().await;
        self.root()?;
        self.member.transfer_leadership(target).await
    }

    async fn alarm(&self, action: AlarmAction) -> Result<Reply<Vec<Alarm>>, ApiError> {
        self.wait_for_token().await;
        self.member.alarm_for(&self.caller, action).await
    }

    async fn lease_grant(&self, id: LeaseId, ttl: i64) -> Result<Reply<GrantedLease>, ApiError> {
        self.wait_for_token().await;
        self.member.grant_lease(&self.caller, id, ttl).await
    }

    async fn lease_revoke(&self, id: LeaseId) -> Result<Reply<()>, ApiError> {
        self.wait_for_token().await;
        self.member.revoke_lease(&self.caller, id).await
    }

    async fn lease_keep_alive(&self, ids: Vec<LeaseId>) -> Result<Reply<Vec<i64>>, ApiError> {
        self.wait_for_token().await;
        self.member.keep_alive(&self.caller, &ids).await
    }

    async fn lease_time_to_live(&self, id: LeaseId, keys: bool) -> Result<Reply<LeaseStatus>, ApiError> {
        self.wait_for_token().await;
        self.member.time_to_live(&self.caller, id, keys).await
    }

    async fn leases(&self) -> Result<Reply<Vec<LeaseId>>, ApiError> {
        self.wait_for_token().await;
        self.member.list_leases(&self.caller).await
    }

    async fn range_stream(
        &self,
        query: RangeQuery,
        consistency: Consistency,
    ) -> Result<Box<dyn RangeStream>, ApiError> {
        self.wait_for_token().await;
        self.member.range_stream_for(&self.caller, query, consistency).await
    }

    async fn snapshot(&self) -> Result<Box<dyn SnapshotStream>, ApiError> {
        self.wait_for_token().await;
        self.root()?;
        self.member.export_snapshot().await
    }

    async fn defragment(&self) -> Result<(), ApiError> {
        self.wait_for_token().await;
        self.root()?;
        self.member.run_defragment().await
    }

    async fn downgrade(&self, action: Downgrade) -> Result<Reply<String>, ApiError> {
        self.wait_for_token().await;
        self.root()?;
        self.member.handle_downgrade(&action)
    }

    async fn auth(&self, request: AuthRequest) -> Result<Reply<AuthReply>, ApiError> {
        self.wait_for_token().await;
        self.member.auth_for(&self.caller, request).await
    }

    async fn auth_with_hash(&self, request: AuthRequest, hash: String) -> Result<Reply<AuthReply>, ApiError> {
        self.wait_for_token().await;
        self.member.auth_with_hash_for(&self.caller, request, hash).await
    }

    fn watch(&self, requires_leader: bool) -> Result<Box<dyn WatchStream>, ApiError> {
        Ok(Box::new(self.member.open_watch_stream(self.caller.clone(), requires_leader)?))
    }

    async fn v2_get(&self, get: v2::Get, consistency: Consistency) -> Result<V2Reply, ApiError> {
        self.member.v2_get(get, consistency).await
    }

    async fn v2_write(&self, write: Write, ttl: V2Ttl) -> Result<V2Reply, ApiError> {
        self.member.v2_write(write, ttl).await
    }

    async fn v2_watch(&self, watch: v2::Watch) -> Result<Result<V2Watcher, v2::V2Error>, ApiError> {
        self.member.v2_watch(watch).await
    }

    fn v2_auth(&self) -> Option<&dyn V2Auth> {
        self.member.v2_auth()
    }

    async fn draining(&self) {
        self.member.draining().await;
    }

    fn report_owner(&self, written: Revision) {
        self.member.report_owner(written);
    }

    fn has_reported_owner(&self, written: Revision) -> bool {
        self.member.has_reported_owner(written)
    }

    fn stats(&self) -> Option<Stats> {
        self.member.stats()
    }

    async fn health(&self, consistency: Consistency) -> Result<(), String> {
        self.member.health(consistency).await
    }

    fn stages(&self, span: Duration) -> api::StageLatencies {
        self.member.stages(span)
    }

    fn metrics(&self) -> String {
        self.member.metrics()
    }
}
