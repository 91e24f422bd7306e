//! The interface to the gateway, for unauthenticated callers. Where permissions matter, requests are executed as
//! [`NOBODY`]. [`AuthenticatedMember`] is the member as an identified caller sees it.

use std::sync::Arc;
use std::time::Duration;

use api::{
    Added, AlarmAction, AuthReply, AuthRequest, Caller, Compact, Consistency, Downgrade, Fault, Grant,
    Header, KvHash, LeaseStatus, RaftStats, RangeStream, Reply, SnapshotStream, Stats, Status, V2Auth,
    V2Reply, V2Ttl, V2Watching, WatchStream,
};
use async_trait::async_trait;
use command::{Command, Effect};
use members::Change;
use types::v2::{self, Expiry, Write};
use types::{
    Alarm, DeleteRange, DeleteReply, LeaseId, Limits, MemberId, MemberRecord, MemberUrl, Put, PutReply,
    RangeQuery, RangeReply, Revision, Txn, TxnReply,
};

use crate::auth::authenticator::NOBODY;
use crate::member::Member;
use crate::metrics::operations;
use crate::service::authorized::AuthenticatedMember;
use crate::service::error::{done, odd};

#[async_trait]
impl api::Member for Member {
    fn guards(&self) -> bool {
        self.core.state.load().auth.is_enabled()
    }

    fn for_caller(self: Arc<Self>, caller: Caller) -> Arc<dyn api::Member> {
        Arc::new(AuthenticatedMember::new(self, caller))
    }

    fn identify(&self, caller: &Caller) {
        // Invalid credentials are reported when the request is executed.
        let _ = self.core.identify(caller);
    }

    async fn auth(&self, request: AuthRequest) -> Result<Reply<AuthReply>, Fault> {
        self.auth_for(&NOBODY, request).await
    }

    async fn auth_with_hash(&self, request: AuthRequest, hash: String) -> Result<Reply<AuthReply>, Fault> {
        self.auth_with_hash_for(&NOBODY, request, hash).await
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
        self.core.shared.leader() != MemberId(0)
    }

    fn is_learner(&self) -> bool {
        self.core.state.load().members.is_learner(self.id)
    }

    async fn range(&self, query: RangeQuery, consistency: Consistency) -> Result<Reply<RangeReply>, Fault> {
        self.range_for(&NOBODY, query, consistency).await
    }

    async fn put(&self, put: Put) -> Result<Reply<PutReply>, Fault> {
        self.put_for(&NOBODY, put).await
    }

    async fn delete_range(&self, delete: DeleteRange) -> Result<Reply<DeleteReply>, Fault> {
        self.delete_range_for(&NOBODY, delete).await
    }

    async fn txn(&self, txn: Txn, serializable_reads: bool) -> Result<Reply<TxnReply>, Fault> {
        self.txn_for(&NOBODY, txn, serializable_reads).await
    }

    async fn compact(&self, compact: Compact) -> Result<Reply<()>, Fault> {
        self.compact_for(&NOBODY, compact).await
    }

    async fn hash(&self) -> Result<Reply<u32>, Fault> {
        self.core.admit_root(&NOBODY)?;
        self.whole_hash().await
    }

    async fn hash_kv(&self, revision: Option<Revision>) -> Result<Reply<KvHash>, Fault> {
        self.core.admit_root(&NOBODY)?;
        self.history_hash(revision).await
    }

    async fn status(&self) -> Result<Reply<Status>, Fault> {
        let shared = &self.core.shared;
        let leader = shared.leader();
        let mut errors = Vec::new();
        if leader == MemberId(0) {
            errors.push(Fault::NoLeader.text().to_owned());
        }
        let replicated = self.core.state.load_full();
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
            db_bytes_quota: self.core.write_space.quota_bytes().unwrap_or(0),
        };
        Ok(self.reply(self.revision(), body))
    }

    async fn members(&self, consistency: Consistency) -> Result<Reply<Vec<MemberRecord>>, Fault> {
        self.catch_up(consistency).await?;
        // The header of the Cluster service carries no revision.
        Ok(self.reply(Revision::default(), self.core.state.load().members.list()))
    }

    async fn member_add(&self, peer_urls: Vec<MemberUrl>, learner: bool) -> Result<Reply<Added>, Fault> {
        self.add(&NOBODY, &peer_urls, learner).await
    }

    async fn member_remove(&self, id: MemberId) -> Result<Reply<Vec<MemberRecord>>, Fault> {
        self.change(&NOBODY, Change::Remove(id)).await
    }

    async fn member_update(
        &self,
        id: MemberId,
        peer_urls: Vec<MemberUrl>,
    ) -> Result<Reply<Vec<MemberRecord>>, Fault> {
        let peer_urls = peer_urls.iter().map(ToString::to_string).collect();
        self.change(&NOBODY, Change::Update { id, peer_urls }).await
    }

    async fn member_promote(&self, id: MemberId) -> Result<Reply<Vec<MemberRecord>>, Fault> {
        self.promote(&NOBODY, id).await
    }

    async fn move_leader(&self, target: MemberId) -> Result<(), Fault> {
        self.core.admit_root(&NOBODY)?;
        self.hand_over(target).await
    }

    async fn alarm(&self, action: AlarmAction) -> Result<Reply<Vec<Alarm>>, Fault> {
        self.alarm_for(&NOBODY, action).await
    }

    async fn range_stream(
        &self,
        query: RangeQuery,
        consistency: Consistency,
    ) -> Result<Box<dyn RangeStream>, Fault> {
        self.parts(&NOBODY, query, consistency).await
    }

    async fn snapshot(&self) -> Result<Box<dyn SnapshotStream>, Fault> {
        self.core.admit_root(&NOBODY)?;
        self.export().await
    }

    async fn defragment(&self) -> Result<(), Fault> {
        self.core.admit_root(&NOBODY)?;
        self.give_room_back().await
    }

    async fn downgrade(&self, action: Downgrade) -> Result<Reply<String>, Fault> {
        self.core.admit_root(&NOBODY)?;
        self.judge_downgrade(&action)
    }

    async fn lease_grant(&self, id: LeaseId, ttl: i64) -> Result<Reply<Grant>, Fault> {
        self.grant(&NOBODY, id, ttl).await
    }

    async fn lease_revoke(&self, id: LeaseId) -> Result<Reply<()>, Fault> {
        self.revoke(&NOBODY, id).await
    }

    async fn lease_keep_alive(&self, ids: Vec<LeaseId>) -> Result<Reply<Vec<i64>>, Fault> {
        self.keep_alive(&NOBODY, &ids).await
    }

    async fn lease_time_to_live(&self, id: LeaseId, keys: bool) -> Result<Reply<LeaseStatus>, Fault> {
        self.time_to_live(&NOBODY, id, keys).await
    }

    async fn leases(&self) -> Result<Reply<Vec<LeaseId>>, Fault> {
        self.list_leases(&NOBODY).await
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
        self.core.shared.counts.append_rates()
    }

    fn stats(&self) -> Option<Stats> {
        Some(self.count_up())
    }

    async fn reports(&self) -> Vec<api::Report> {
        super::reports::gather(&self.core, self.id).await
    }

    fn raft_stats(&self) -> Option<RaftStats> {
        Some(self.look_at_raft())
    }

    async fn v2_get(&self, get: v2::Get, consistency: Consistency) -> Result<V2Reply, Fault> {
        if self.core.bridging.layout().is_some() {
            return self.bridged_get(get, consistency).await;
        }
        self.linearize(consistency).await?;
        let result = self.v2_read(&get).await?.map(Arc::new);
        self.core.shared.counts.read(result.is_ok());
        self.metrics.operations.v2_read(get.recursive, result.is_ok());
        Ok(self.v2_reply(result))
    }

    async fn v2_write(&self, mut write: Write, ttl: V2Ttl) -> Result<V2Reply, Fault> {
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
        if self.core.bridging.layout().is_some() {
            return self.bridged_write(write, now).await;
        }
        if self.core.write_space.refuses_v2(&write) {
            return Err(Fault::NoSpace);
        }
        let action = operations::action_of(&write);
        let outcome = self.write(Command::V2 { write, now }).await?;
        match done(outcome.result)? {
            Effect::V2(Ok(events)) => Ok(self.v2_reply(Ok(events.into_iter().next().ok_or_else(odd)?))),
            Effect::V2(Err(refusal)) => {
                self.metrics.operations.v2_refused(action);
                self.core.shared.counts.refused(action);
                Ok(self.v2_reply(Err(refusal)))
            }
            _ => Err(odd()),
        }
    }

    fn watch(&self, requires_leader: bool) -> Result<Box<dyn WatchStream>, Fault> {
        Ok(Box::new(self.open_watches(NOBODY.clone(), requires_leader)?))
    }

    fn v2_auth(&self) -> Option<&dyn V2Auth> {
        Some(self)
    }

    async fn v2_watch(&self, watch: v2::Watch) -> Result<Result<V2Watching, v2::Refusal>, Fault> {
        self.metrics.operations.v2_wait();
        let shared = &self.core.shared;
        if shared.is_corrupt() {
            return Err(Fault::Corrupt);
        }
        let begun = self.core.waits.begin(watch, &self.core.state).map_err(|error| self.unreadable(error))?;
        Ok(begun.map(|(index, events)| V2Watching {
            index,
            raft_index: shared.commit(),
            raft_term: shared.term(),
            events,
        }))
    }

    async fn health(&self, consistency: Consistency) -> Result<(), String> {
        if consistency == Consistency::Linearizable && self.core.shared.leader() == MemberId(0) {
            return Err("RAFT NO LEADER".to_owned());
        }
        // A restart, which follows a failed liveness probe, does not help a member with the CORRUPT alarm.
        let ready = match consistency {
            Consistency::Serializable => self.catch_up(consistency).await,
            Consistency::Linearizable => self.linearize(consistency).await,
        };
        ready.map_err(|fault| format!("RANGE ERROR:{fault}"))?;
        if consistency == Consistency::Linearizable && !self.has_joined() {
            return Err("kvorum: this member does not serve clients yet".to_owned());
        }
        Ok(())
    }

    fn stages(&self, span: Duration) -> api::Stages {
        self.metrics.work.stages(span)
    }

    fn metrics(&self) -> String {
        self.metrics.render(self)
    }
}
