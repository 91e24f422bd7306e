//! A member that rejects every request. Only the parsing of requests is tested.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};

use api::{
    AddedMember, AlarmAction, ApiError, Caller, Compact, Consistency, Downgrade, GrantedLease, Header,
    KvHash, LeaseStatus, Member, RangeStream, Reply, SnapshotStream, Status, V2Auth, V2Caller, V2Reply,
    V2Ttl, WatchBody, WatchId, WatchReply, WatchSpec, WatchStream,
};
use async_trait::async_trait;
use types::v2::{Get, Write};
use types::v2auth::{Access, Change, ChangeResult, Role, User, V2AuthError};
use types::{
    Alarm, DeleteRange, DeleteReply, KeyValue, LeaseId, Limits, MemberId, MemberRecord, MemberUrl, OpReply,
    Put, PutReply, RangeQuery, RangeReply, Revision, Secret, Txn, TxnOp, TxnReply, TxnResponse,
};

/// The member; see the module documentation.
pub(crate) struct FakeMember;

thread_local! {
    /// The caller of the last v2 request, as passed to the member.
    pub(crate) static LAST_V2_CALLER: RefCell<Option<V2Caller>> = const { RefCell::new(None) };
}

type ApiResult<T> = Result<Reply<T>, ApiError>;

fn reply_with_default_header<T>(body: T) -> Reply<T> {
    Reply { header: Header::default(), body }
}

fn fake_range_reply(query: &RangeQuery) -> RangeReply {
    let kv = KeyValue {
        key: query.range.start.clone(),
        value: query.range.start.clone(),
        create_revision: Revision(2),
        mod_revision: Revision(5),
        version: 3,
        lease: LeaseId(0),
    };
    RangeReply { kvs: vec![kv], more: query.limit > 0, count: 1 }
}

fn fake_txn_reply(txn: &Txn) -> TxnReply {
    let response = |op: &TxnOp| {
        let reply = match op {
            TxnOp::Range(query) => OpReply::Range(fake_range_reply(query)),
            TxnOp::Put(_) => OpReply::Put(PutReply::default()),
            TxnOp::Delete(_) => OpReply::Delete(DeleteReply { deleted: 1, prev_kvs: Vec::new() }),
            TxnOp::Txn(inner) => OpReply::Txn(self::fake_txn_reply(inner)),
        };
        TxnResponse { revision: Revision(7), reply }
    };
    TxnReply { succeeded: true, responses: txn.success.iter().map(response).collect() }
}

#[async_trait]
impl Member for FakeMember {
    fn header(&self) -> Header {
        Header::default()
    }

    fn limits(&self) -> Limits {
        Limits::default()
    }

    fn v2_enabled(&self) -> bool {
        true
    }

    fn has_leader(&self) -> bool {
        true
    }

    fn is_learner(&self) -> bool {
        false
    }

    fn auth_enabled(&self) -> bool {
        true
    }

    fn for_caller(self: Arc<Self>, _caller: Caller) -> Arc<dyn Member> {
        self
    }

    async fn range(&self, query: RangeQuery, _consistency: Consistency) -> ApiResult<RangeReply> {
        Ok(reply_with_default_header(fake_range_reply(&query)))
    }

    async fn put(&self, _put: Put) -> ApiResult<PutReply> {
        Ok(reply_with_default_header(PutReply::default()))
    }

    async fn delete_range(&self, _delete: DeleteRange) -> ApiResult<DeleteReply> {
        Ok(reply_with_default_header(DeleteReply { deleted: 1, prev_kvs: Vec::new() }))
    }

    async fn txn(&self, txn: Txn, _serializable_reads: bool) -> ApiResult<TxnReply> {
        Ok(reply_with_default_header(self::fake_txn_reply(&txn)))
    }

    async fn compact(&self, _compact: Compact) -> ApiResult<()> {
        Err(ApiError::Unserved)
    }

    async fn hash(&self) -> ApiResult<u32> {
        Err(ApiError::Unserved)
    }

    async fn hash_kv(&self, _revision: Option<Revision>) -> ApiResult<KvHash> {
        Err(ApiError::Unserved)
    }

    async fn status(&self) -> ApiResult<Status> {
        Err(ApiError::Unserved)
    }

    async fn members(&self, _consistency: Consistency) -> ApiResult<Vec<MemberRecord>> {
        Ok(reply_with_default_header(Vec::new()))
    }

    async fn member_add(&self, _peer_urls: Vec<MemberUrl>, _learner: bool) -> ApiResult<AddedMember> {
        Err(ApiError::Unserved)
    }

    async fn member_remove(&self, _id: MemberId) -> ApiResult<Vec<MemberRecord>> {
        Err(ApiError::Unserved)
    }

    async fn member_update(&self, _id: MemberId, _peer_urls: Vec<MemberUrl>) -> ApiResult<Vec<MemberRecord>> {
        Err(ApiError::Unserved)
    }

    async fn member_promote(&self, _id: MemberId) -> ApiResult<Vec<MemberRecord>> {
        Err(ApiError::Unserved)
    }

    async fn move_leader(&self, _target: MemberId) -> Result<(), ApiError> {
        Err(ApiError::Unserved)
    }

    async fn alarm(&self, _action: AlarmAction) -> ApiResult<Vec<Alarm>> {
        Err(ApiError::Unserved)
    }

    fn watch(&self, _requires_leader: bool) -> Result<Box<dyn WatchStream>, ApiError> {
        Ok(Box::new(EmptyWatchStream::default()))
    }

    async fn lease_grant(&self, _id: LeaseId, _ttl: i64) -> ApiResult<GrantedLease> {
        Err(ApiError::Unserved)
    }

    async fn lease_revoke(&self, _id: LeaseId) -> ApiResult<()> {
        Err(ApiError::Unserved)
    }

    async fn lease_keep_alive(&self, ids: Vec<LeaseId>) -> ApiResult<Vec<Option<i64>>> {
        Ok(reply_with_default_header(vec![Some(10); ids.len()]))
    }

    async fn lease_time_to_live(&self, _id: LeaseId, _keys: bool) -> ApiResult<LeaseStatus> {
        Err(ApiError::Unserved)
    }

    async fn leases(&self) -> ApiResult<Vec<LeaseId>> {
        Err(ApiError::Unserved)
    }

    async fn range_stream(
        &self,
        _query: RangeQuery,
        _consistency: Consistency,
    ) -> Result<Box<dyn RangeStream>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn snapshot(&self) -> Result<Box<dyn SnapshotStream>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn defragment(&self) -> Result<(), ApiError> {
        Err(ApiError::Unserved)
    }

    async fn downgrade(&self, _action: Downgrade) -> ApiResult<String> {
        Err(ApiError::Unserved)
    }

    async fn v2_get(&self, _get: Get, _consistency: Consistency) -> Result<V2Reply, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn v2_write(&self, _write: Write, _ttl: V2Ttl) -> Result<V2Reply, ApiError> {
        Err(ApiError::Unserved)
    }

    fn v2_auth(&self) -> Option<&dyn V2Auth> {
        Some(self)
    }

    async fn health(&self, _consistency: Consistency) -> Result<(), api::HealthError> {
        Ok(())
    }

    fn metrics(&self) -> String {
        String::new()
    }
}

#[async_trait]
impl V2Auth for FakeMember {
    fn is_enabled(&self) -> bool {
        true
    }

    fn follows_v3(&self) -> bool {
        false
    }

    async fn path_rights(
        &self,
        _caller: V2Caller,
        _path: &types::v2::Path,
    ) -> Result<api::PathRights, ApiError> {
        Err(ApiError::AuthNotEnabled)
    }

    fn revision(&self) -> u64 {
        0
    }

    async fn wait_for_change(&self, _seen: u64) {
        std::future::pending::<()>().await;
    }

    async fn permits(&self, caller: V2Caller, _access: Access) -> Result<bool, ApiError> {
        LAST_V2_CALLER.set(Some(caller));
        Ok(true)
    }

    fn users(&self) -> Vec<User> {
        Vec::new()
    }

    fn user(&self, _name: &str) -> Option<User> {
        None
    }

    fn roles(&self) -> Vec<Role> {
        Vec::new()
    }

    fn role(&self, _name: &str) -> Option<Role> {
        None
    }

    async fn change(
        &self,
        _change: Change,
        _password: Option<Secret>,
    ) -> Result<Result<ChangeResult, V2AuthError>, ApiError> {
        Ok(Ok(ChangeResult::Done))
    }
}

/// Watches without events.
#[derive(Default)]
struct EmptyWatchStream {
    // At most one per request.
    replies: VecDeque<WatchReply>,
}

impl EmptyWatchStream {
    fn queue_reply(&mut self, id: WatchId, body: WatchBody) {
        self.replies.push_back(WatchReply { header: Header::default(), id, body });
    }
}

impl WatchStream for EmptyWatchStream {
    fn create(&mut self, spec: WatchSpec) {
        self.queue_reply(spec.id.unwrap_or(WatchId(0)), WatchBody::Created);
    }

    fn cancel(&mut self, id: WatchId) {
        self.queue_reply(id, WatchBody::Canceled { compacted: None, reason: String::new() });
    }

    fn progress(&mut self) {
        self.queue_reply(WatchId::NONE, WatchBody::Progress);
    }

    fn poll_next(&mut self, _context: &mut Context<'_>) -> Poll<Result<WatchReply, ApiError>> {
        self.replies.pop_front().map_or(Poll::Pending, |reply| Poll::Ready(Ok(reply)))
    }
}
