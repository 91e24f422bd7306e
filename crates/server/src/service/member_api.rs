//! The interface to the gateway, for unauthenticated callers. Where permissions matter, requests are executed as
//! [`ANONYMOUS`]. [`AuthenticatedMember`] is the member as an identified caller sees it.

use std::sync::Arc;
use std::time::Duration;

use api::{
    AddedMember, AlarmAction, ApiError, AuthReply, AuthRequest, Caller, Compact, Consistency, Downgrade,
    GrantedLease, Header, KvHash, LeaseStatus, RaftStats, RangeStream, Reply, SnapshotStream, Stats, Status,
    V2Auth, V2Reply, V2Ttl, V2Watcher, WatchStream,
};
use async_trait::async_trait;
use command::{Command, Effect};
use members::Change;
use types::v2::{self, Expiry, Write};
use types::{
    Alarm, DeleteRange, DeleteReply, LeaseId, Limits, MemberId, MemberRecord, MemberUrl, Put, PutReply,
    RangeQuery, RangeReply, Revision, Txn, TxnReply,
};

use crate::auth::authenticator::ANONYMOUS;
use crate::member::Member;
use crate::metrics::operations;
use crate::service::authorized::AuthenticatedMember;
use crate::service::error::{effect_or_error, unexpected_outcome};

#[async_trait]
impl api::Member for Member {
    fn auth_enabled(&self) -> bool {
        self.node.state.load().auth.is_enabled()
    }

    fn for_caller(self: Arc<Self>, caller: Caller) -> Arc<dyn api::Member> {
        Arc::new(AuthenticatedMember::new(self, caller))
    }

    fn identify_caller(&self, caller: &Caller) {
        // Invalid credentials are reported when the request is executed.
        let _ = self.node.identify_caller(caller);
    }

    async fn auth(&self, request: AuthRequest) -> Result<Reply<AuthReply>, ApiError> {
        self.auth_for(&ANONYMOUS, request).await
    }

    async fn auth_with_hash(&self, request: AuthRequest, hash: String) -> Result<Reply<AuthReply>, ApiError> {
        self.auth_with_hash_for(&ANONYMOUS, request, hash).await
    }

    fn header(&self) -> Header {
        self.header_at(self.revision())
    }

    fn limits(&self) -> Limits {
        self.settings.limits
    }

    fn v2_enabled(&self) -> bool {
        self.settings.v2_enabled
    }

    fn has_leader(&self) -> bool {
        self.node.shared.leader() != MemberId(0)
    }

    fn is_learner(&self) -> bool {
        self.node.state.load().members.is_learner(self.id)
    }

    async fn range(
        &self,
        query: RangeQuery,
        consistency: Consistency,
    ) -> Result<Reply<RangeReply>, ApiError> {
        self.range_for(&ANONYMOUS, query, consistency).await
    }

    async fn put(&self, put: Put) -> Result<Reply<PutReply>, ApiError> {
        self.put_for(&ANONYMOUS, put).await
    }

    async fn delete_range(&self, delete: DeleteRange) -> Result<Reply<DeleteReply>, ApiError> {
        self.delete_range_for(&ANONYMOUS, delete).await
    }

    async fn txn(&self, txn: Txn, serializable_reads: bool) -> Result<Reply<TxnReply>, ApiError> {
        self.txn_for(&ANONYMOUS, txn, serializable_reads).await
    }

    async fn compact(&self, compact: Compact) -> Result<Reply<()>, ApiError> {
        self.compact_for(&ANONYMOUS, compact).await
    }

    async fn hash(&self) -> Result<Reply<u32>, ApiError> {
        self.node.require_root(&ANONYMOUS)?;
        self.hash_keyspace().await
    }

    async fn hash_kv(&self, revision: Option<Revision>) -> Result<Reply<KvHash>, ApiError> {
        self.node.require_root(&ANONYMOUS)?;
        self.hash_history(revision).await
    }

    async fn status(&self) -> Result<Reply<Status>, ApiError> {
        let shared = &self.node.shared;
        let leader = shared.leader();
        let mut errors = Vec::new();
        if leader == MemberId(0) {
            errors.push(ApiError::NoLeader.text().to_owned());
        }
        let replicated = self.node.state.load_full();
        errors.extend(replicated.alarms.list().iter().map(ToString::to_string));
        let body = Status {
            db_bytes_in_use: replicated.store.counted_bytes_in_use(),
            db_bytes: replicated.store.counted_bytes(),
            leader,
            raft_index: shared.commit(),
            raft_term: shared.term(),
            raft_applied_index: shared.applied(),
            errors,
            learner: replicated.members.is_learner(self.id),
            db_bytes_quota: self.node.write_space.quota_bytes().unwrap_or(0),
        };
        Ok(self.reply(self.revision(), body))
    }

    async fn members(&self, consistency: Consistency) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.catch_up(consistency).await?;
        // The header of the Cluster service carries no revision.
        Ok(self.reply(Revision::default(), self.node.state.load().members.list()))
    }

    async fn member_add(
        &self,
        peer_urls: Vec<MemberUrl>,
        learner: bool,
    ) -> Result<Reply<AddedMember>, ApiError> {
        self.add_member(&ANONYMOUS, &peer_urls, learner).await
    }

    async fn member_remove(&self, id: MemberId) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.change_membership(&ANONYMOUS, Change::Remove(id)).await
    }

    async fn member_update(
        &self,
        id: MemberId,
        peer_urls: Vec<MemberUrl>,
    ) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        let peer_urls = peer_urls.iter().map(ToString::to_string).collect();
        self.change_membership(&ANONYMOUS, Change::Update { id, peer_urls }).await
    }

    async fn member_promote(&self, id: MemberId) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.promote_member(&ANONYMOUS, id).await
    }

    async fn move_leader(&self, target: MemberId) -> Result<(), ApiError> {
        self.node.require_root(&ANONYMOUS)?;
        self.transfer_leadership(target).await
    }

    async fn alarm(&self, action: AlarmAction) -> Result<Reply<Vec<Alarm>>, ApiError> {
        self.alarm_for(&ANONYMOUS, action).await
    }

    async fn range_stream(
        &self,
        query: RangeQuery,
        consistency: Consistency,
    ) -> Result<Box<dyn RangeStream>, ApiError> {
        self.range_stream_for(&ANONYMOUS, query, consistency).await
    }

    async fn snapshot(&self) -> Result<Box<dyn SnapshotStream>, ApiError> {
        self.node.require_root(&ANONYMOUS)?;
        self.export_snapshot().await
    }

    async fn defragment(&self) -> Result<(), ApiError> {
        self.node.require_root(&ANONYMOUS)?;
        self.run_defragment().await
    }

    async fn downgrade(&self, action: Downgrade) -> Result<Reply<String>, ApiError> {
        self.node.require_root(&ANONYMOUS)?;
        self.handle_downgrade(&action)
    }

    async fn lease_grant(&self, id: LeaseId, ttl: i64) -> Result<Reply<GrantedLease>, ApiError> {
        self.grant_lease(&ANONYMOUS, id, ttl).await
    }

    async fn lease_revoke(&self, id: LeaseId) -> Result<Reply<()>, ApiError> {
        self.revoke_lease(&ANONYMOUS, id).await
    }

    async fn lease_keep_alive(&self, ids: Vec<LeaseId>) -> Result<Reply<Vec<i64>>, ApiError> {
        self.keep_alive(&ANONYMOUS, &ids).await
    }

    async fn lease_time_to_live(&self, id: LeaseId, keys: bool) -> Result<Reply<LeaseStatus>, ApiError> {
        self.time_to_live(&ANONYMOUS, id, keys).await
    }

    async fn leases(&self) -> Result<Reply<Vec<LeaseId>>, ApiError> {
        self.list_leases(&ANONYMOUS).await
    }

    async fn draining(&self) {
        self.lock_calls.draining().await;
    }

    fn report_owner(&self, written: Revision) {
        self.lock_calls.report_owner(written);
    }

    fn has_reported_owner(&self, written: Revision) -> bool {
        self.lock_calls.has_reported_owner(written)
    }

    fn append_rates(&self) -> (api::AppendRates, api::AppendRates) {
        self.node.shared.v2_stats.append_rates()
    }

    fn stats(&self) -> Option<Stats> {
        Some(self.v2_stats())
    }

    async fn reports(&self) -> Vec<api::MemberReport> {
        super::reports::gather(&self.node, self.id).await
    }

    fn raft_stats(&self) -> Option<RaftStats> {
        Some(self.collect_raft_stats())
    }

    async fn v2_get(&self, get: v2::Get, consistency: Consistency) -> Result<V2Reply, ApiError> {
        if self.node.v2_bridge.layout().is_some() {
            return self.bridged_get(get, consistency).await;
        }
        self.linearize(consistency).await?;
        let result = self.v2_read(&get).await?.map(Arc::new);
        self.node.shared.v2_stats.count_read(result.is_ok());
        self.metrics.operations.count_v2_read(get.recursive, result.is_ok());
        Ok(self.v2_reply(result))
    }

    async fn v2_write(&self, mut write: Write, ttl: V2Ttl) -> Result<V2Reply, ApiError> {
        let now = self.now();
        let expires = match ttl {
            V2Ttl::Never => Expiry::Never,
            V2Ttl::Seconds(seconds) => Expiry::after(now, seconds),
        };
        match &mut write {
            Write::Set { expiry, .. }
            | Write::Create { expiry, .. }
            | Write::Update { expiry, .. }
            | Write::CompareAndSwap { expiry, .. } => *expiry = expires,
            Write::Delete { .. } | Write::CompareAndDelete { .. } | Write::Expire { .. } => {}
        }
        if self.node.v2_bridge.layout().is_some() {
            return self.bridged_write(write, now).await;
        }
        if self.node.write_space.refuses_v2(&write) {
            return Err(ApiError::NoSpace);
        }
        let action = operations::action_of(&write);
        let outcome = self.write_v2(Command::V2 { write, now }).await?;
        match effect_or_error(outcome.result)? {
            Effect::V2(Ok(events)) => {
                Ok(self.v2_reply(Ok(events.into_iter().next().ok_or_else(unexpected_outcome)?)))
            }
            Effect::V2(Err(error)) => {
                self.metrics.operations.count_v2_rejected(action);
                self.node.shared.v2_stats.count_rejected(action);
                Ok(self.v2_reply(Err(error)))
            }
            _ => Err(unexpected_outcome()),
        }
    }

    fn watch(&self, requires_leader: bool) -> Result<Box<dyn WatchStream>, ApiError> {
        Ok(Box::new(self.open_watch_stream(ANONYMOUS.clone(), requires_leader)?))
    }

    fn v2_auth(&self) -> Option<&dyn V2Auth> {
        Some(self)
    }

    async fn v2_watch(&self, watch: v2::Watch) -> Result<Result<V2Watcher, v2::V2Error>, ApiError> {
        self.metrics.operations.count_v2_watch();
        let shared = &self.node.shared;
        if shared.is_corrupt() {
            return Err(ApiError::Corrupt);
        }
        let started =
            self.node.v2_watches.start(watch, &self.node.state).map_err(|error| self.read_error(error))?;
        Ok(started.map(|(index, events)| V2Watcher {
            index,
            raft_index: shared.commit(),
            raft_term: shared.term(),
            events,
        }))
    }

    async fn health(&self, consistency: Consistency) -> Result<(), String> {
        if consistency == Consistency::Linearizable && self.node.shared.leader() == MemberId(0) {
            return Err("RAFT NO LEADER".to_owned());
        }
        // A restart, which follows a failed liveness probe, does not help a member with the CORRUPT alarm.
        let ready = match consistency {
            Consistency::Serializable => self.catch_up(consistency).await,
            Consistency::Linearizable => self.linearize(consistency).await,
        };
        ready.map_err(|error| format!("RANGE ERROR:{error}"))?;
        if consistency == Consistency::Linearizable && !self.has_joined() {
            return Err("kvorum: this member does not serve clients yet".to_owned());
        }
        Ok(())
    }

    fn stages(&self, span: Duration) -> api::StageLatencies {
        self.metrics.work.stage_latencies(span)
    }

    fn metrics(&self) -> String {
        self.metrics.render(self)
    }
}
