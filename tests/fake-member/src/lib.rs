//! A fake member for the tests of the gateway and of locks, and for the fuzzer. It records the requests, and returns fixed responses.
//!
//! Some keys have a special meaning: `fault:<name>` fails with that fault, and `missing` does not exist.

mod store;
mod v2_auth;
mod watches;

pub use store::FakeStore;
pub use watches::{ReplyReceiver, put_event};

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use api::{
    AddedMember, AlarmAction, ApiError, AppendRates, AuthApi, AuthReply, AuthRequest, Caller, ClusterApi,
    ClusterEvent, Compact, Consistency, Downgrade, GrantedLease, Header, HealthError, KvApi, KvHash,
    LeaseApi, LeaseStatus, LockApi, MaintenanceApi, Member, MemberComparison, MemberVersionReport, RaftStats,
    RangeStream, Reply, Snapshot, SnapshotChunk, SnapshotOptions, SnapshotStream, StageLatencies, Stats,
    Status, StatusApi, V2Api, V2Auth, V2Caller, V2Events, V2Reply, V2SharedEvent, V2Ttl, V2Watcher, V2Writer,
    WatchApi, WatchStream,
};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use types::v2::{Action, Event, Get, Node, Page, Timestamp, V2Error, Watch, Write};
use types::{
    Alarm, AlarmKind, ClusterId, DeleteRange, DeleteReply, HistoryId, Index, Key, KeyValue, KeyVersions,
    LeaseId, Limits, MemberId, MemberRecord, MemberUrl, OpReply, PrefixStatsPage, PrefixStatsQuery, Put,
    PutReply, RangeQuery, RangeReply, Revision, SiteName, SiteSurvey, Term, Txn, TxnOp, TxnReply,
    TxnResponse,
};

use crate::watches::FakeWatches;

/// The fake member.
pub struct FakeMember {
    /// The requests since the last check, mostly in `Debug` format.
    pub calls: Mutex<Vec<String>>,
    /// The errors in its status.
    pub errors: Mutex<Vec<String>>,
    /// The alarms in its status.
    pub alarms: Mutex<Vec<Alarm>>,
    /// Whether it is a learner.
    pub learner: AtomicBool,
    /// The current leader.
    pub leader: Mutex<MemberId>,
    /// Puts of the key `gate` wait for a permit.
    pub gate: Semaphore,
    /// Additional responses for the next watch stream.
    pub watch_replies: Mutex<Option<ReplyReceiver>>,
    /// The number of open watch streams.
    pub streams: AtomicUsize,
    /// Whether authentication is enabled.
    pub auth_enabled: AtomicBool,
    /// The error of every transaction, if there is one.
    pub txn_error: Mutex<Option<ApiError>>,
    /// The caller of the last v2 request that was checked.
    v2_caller: Mutex<Option<V2Caller>>,
    store: Option<Arc<FakeStore>>,
    is_fuzzed: bool,
    this: Weak<Self>,
}

impl FakeMember {
    /// A member without keys and without authentication.
    pub fn new() -> Arc<Self> {
        Self::build(None, false)
    }

    /// A member that executes ranges, deletions, transactions, watches and grants of leases in `store`.
    pub fn with_store(store: Arc<FakeStore>) -> Arc<Self> {
        Self::build(Some(store), false)
    }

    /// A member with authentication in v3 and v2, which permits every request. It records no calls, and no key makes it wait or
    /// return a large value.
    pub fn for_fuzzing() -> Arc<Self> {
        Self::build(None, true)
    }

    fn build(store: Option<Arc<FakeStore>>, is_fuzzed: bool) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            calls: Mutex::default(),
            errors: Mutex::default(),
            alarms: Mutex::default(),
            learner: AtomicBool::default(),
            leader: Mutex::new(MemberId(2)),
            gate: Semaphore::new(if is_fuzzed { Semaphore::MAX_PERMITS } else { 0 }),
            watch_replies: Mutex::default(),
            streams: AtomicUsize::default(),
            auth_enabled: AtomicBool::new(is_fuzzed),
            txn_error: Mutex::default(),
            v2_caller: Mutex::default(),
            store,
            is_fuzzed,
            this: this.clone(),
        })
    }

    /// The requests since the last check.
    pub fn take_calls(&self) -> Vec<String> {
        std::mem::take(&mut self.calls.lock())
    }

    /// The caller of the last v2 request, as the gateway has passed it.
    pub fn take_v2_caller(&self) -> Option<V2Caller> {
        self.v2_caller.lock().take()
    }

    fn record_call(&self, what: fmt::Arguments<'_>) {
        if !self.is_fuzzed {
            self.calls.lock().push(what.to_string());
        }
    }

    fn record_token(&self, caller: &Caller) {
        if let Some(token) = &caller.token {
            self.record_call(format_args!("called with {}", token.expose().escape_ascii()));
        }
    }
}

/// The header of the fixed responses.
pub const HEADER: Header =
    Header { cluster: ClusterId(0xc1), member: MemberId(2), revision: Revision(7), term: Term(3) };

fn reply_with_header<T>(body: T) -> Reply<T> {
    Reply { header: HEADER, body }
}

fn error_for_key(key: &[u8]) -> Result<(), ApiError> {
    Err(match key.strip_prefix(b"fault:") {
        None => return Ok(()),
        Some(b"future") => ApiError::FutureRevision,
        Some(b"lease") => ApiError::LeaseNotFound,
        Some(b"timeout") => ApiError::TimedOut,
        Some(b"space") => ApiError::NoSpace,
        Some(b"busy") => ApiError::TooManyRequests,
        Some(b"corrupt") => ApiError::Corrupt,
        Some(_) => ApiError::Internal("100% broken: \u{e4}\n".to_owned()),
    })
}

fn key_value(key: &Bytes) -> KeyValue {
    KeyValue {
        key: key.clone(),
        value: Bytes::from_static(b"bar"),
        create_revision: Revision(2),
        mod_revision: Revision(5),
        version: 3,
        lease: LeaseId(0),
    }
}

fn op_response(op: &TxnOp) -> TxnResponse {
    let reply = match op {
        TxnOp::Range(query) => {
            OpReply::Range(RangeReply { kvs: vec![key_value(&query.range.start)], more: false, count: 1 })
        }
        TxnOp::Put(_) => OpReply::Put(PutReply::default()),
        TxnOp::Delete(_) => OpReply::Delete(DeleteReply { deleted: 1, prev_kvs: Vec::new() }),
        TxnOp::Txn(txn) => OpReply::Txn(TxnReply {
            succeeded: true,
            responses: txn.success.iter().map(self::op_response).collect(),
        }),
    };
    TxnResponse { revision: Revision(7), reply }
}

impl Member for FakeMember {}

#[async_trait]
impl KvApi for FakeMember {
    async fn range(
        &self,
        caller: &Caller,
        query: RangeQuery,
        consistency: Consistency,
    ) -> Result<Reply<RangeReply>, ApiError> {
        if let Some(store) = &self.store {
            return Ok(store.range(&query));
        }
        self.record_token(caller);
        self.record_call(format_args!("range {:?} {consistency:?} limit={}", query.range, query.limit));
        error_for_key(&query.range.start)?;
        if query.range.start == "missing" {
            return Ok(reply_with_header(RangeReply::default()));
        }
        let mut found = key_value(&query.range.start);
        if query.range.start == "large" && !self.is_fuzzed {
            let request = admission::Request::current().expect("the gateway runs every call in a request");
            request.reserve_memory(17 << 20).await.map_err(|_| ApiError::TooManyRequests)?;
            // More than the kernel buffers for a client that does not read.
            found.value = vec![b'x'; 16 << 20].into();
        }
        Ok(reply_with_header(RangeReply { kvs: vec![found], more: query.limit > 0, count: 12 }))
    }

    async fn range_stream(
        &self,
        _: &Caller,
        query: RangeQuery,
        consistency: Consistency,
    ) -> Result<Box<dyn RangeStream>, ApiError> {
        self.record_call(format_args!("range_stream {:?} {consistency:?}", query.range));
        error_for_key(&query.range.start)?;
        let part = |more| {
            Ok(reply_with_header(RangeReply { kvs: vec![key_value(&query.range.start)], more, count: 2 }))
        };
        Ok(Box::new(FakeReplyStream(vec![part(true), part(false)].into_iter())))
    }

    async fn key_versions(
        &self,
        _: &Caller,
        _: Key,
        _: Option<Revision>,
    ) -> Result<Reply<KeyVersions>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn prefix_stats(
        &self,
        _: &Caller,
        _: PrefixStatsQuery,
        _: Consistency,
    ) -> Result<Reply<PrefixStatsPage>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn put(&self, _: &Caller, put: Put) -> Result<Reply<PutReply>, ApiError> {
        self.record_call(format_args!(
            "put {:?}={} bytes lease={}",
            put.key.as_bytes(),
            put.value.len(),
            put.lease.0
        ));
        if put.key.as_ref() == b"gate" {
            self.gate.acquire().await.map_err(|_| ApiError::Stopped)?.forget();
        }
        error_for_key(put.key.as_ref())?;
        let prev_kv = put.prev_kv.then(|| key_value(put.key.as_bytes()));
        Ok(reply_with_header(PutReply { prev_kv }))
    }

    async fn delete_range(&self, _: &Caller, delete: DeleteRange) -> Result<Reply<DeleteReply>, ApiError> {
        if let Some(store) = &self.store {
            return Ok(store.delete_range(&delete));
        }
        self.record_call(format_args!("delete {:?}", delete.range));
        let prev_kvs = if delete.prev_kv { vec![key_value(&delete.range.start)] } else { Vec::new() };
        Ok(reply_with_header(DeleteReply { deleted: 1, prev_kvs }))
    }

    async fn txn(&self, _: &Caller, txn: Txn, serializable_reads: bool) -> Result<Reply<TxnReply>, ApiError> {
        if let Some(store) = &self.store {
            return store.txn(&txn).await;
        }
        if let Some(error) = self.txn_error.lock().clone() {
            return Err(error);
        }
        let (compare, success, failure) = (txn.compare.len(), txn.success.len(), txn.failure.len());
        self.record_call(format_args!("txn {compare}/{success}/{failure} serializable={serializable_reads}"));
        Ok(reply_with_header(TxnReply {
            succeeded: true,
            responses: txn.success.iter().map(op_response).collect(),
        }))
    }

    async fn compact(&self, _: &Caller, compact: Compact) -> Result<Reply<()>, ApiError> {
        self.record_call(format_args!("{compact:?}"));
        if compact.revision > 7 { Err(ApiError::FutureRevision) } else { Ok(reply_with_header(())) }
    }
}

impl WatchApi for FakeMember {
    fn watch(&self, caller: &Caller, requires_leader: bool) -> Result<Box<dyn WatchStream>, ApiError> {
        if let Some(store) = &self.store {
            return Ok(store.watch());
        }
        self.record_token(caller);
        let this = self.this.upgrade().ok_or(ApiError::Stopped)?;
        if requires_leader {
            self.record_call(format_args!("watch with a leader"));
        }
        Ok(Box::new(FakeWatches::new(this, self.watch_replies.lock().take())))
    }
}

#[async_trait]
impl LeaseApi for FakeMember {
    async fn lease_grant(&self, _: &Caller, id: LeaseId, ttl: i64) -> Result<Reply<GrantedLease>, ApiError> {
        if let Some(store) = &self.store {
            return Ok(store.lease_grant(id, ttl));
        }
        self.record_call(format_args!("lease_grant {} ttl={ttl}", id.0));
        Ok(reply_with_header(GrantedLease {
            id: LeaseId(if id.is_some() { id.0 } else { 0x7f }),
            ttl: ttl.max(2),
        }))
    }

    async fn lease_revoke(&self, _: &Caller, id: LeaseId) -> Result<Reply<()>, ApiError> {
        self.record_call(format_args!("lease_revoke {}", id.0));
        if id == LeaseId(404) { Err(ApiError::LeaseNotFound) } else { Ok(reply_with_header(())) }
    }

    async fn lease_keep_alive(
        &self,
        _: &Caller,
        ids: Vec<LeaseId>,
    ) -> Result<Reply<Vec<Option<i64>>>, ApiError> {
        self.record_call(format_args!("keep_alive {ids:?}"));
        if ids.contains(&LeaseId(600)) {
            self.gate.acquire().await.expect("open").forget();
        }
        if ids.contains(&LeaseId(403)) {
            return Err(ApiError::PermissionDenied);
        }
        if ids.contains(&LeaseId(500)) {
            return Err(ApiError::TimedOut);
        }
        let ttl = |id: &LeaseId| match id.0 {
            404 => Some(0),
            425 if self.gate.available_permits() == 0 => None,
            _ => Some(10),
        };
        Ok(reply_with_header(ids.iter().map(ttl).collect()))
    }

    async fn lease_time_to_live(
        &self,
        _: &Caller,
        id: LeaseId,
        keys: bool,
    ) -> Result<Reply<LeaseStatus>, ApiError> {
        self.record_call(format_args!("lease_time_to_live {} keys={keys}", id.0));
        if id == LeaseId(404) {
            return Ok(reply_with_header(LeaseStatus { id, ttl: -1, granted_ttl: 0, keys: Vec::new() }));
        }
        let keys = if keys { vec!["a".into(), "b".into()] } else { Vec::new() };
        Ok(reply_with_header(LeaseStatus { id, ttl: 9, granted_ttl: 10, keys }))
    }

    async fn leases(&self, _: &Caller) -> Result<Reply<Vec<LeaseId>>, ApiError> {
        Ok(reply_with_header(vec![LeaseId(1), LeaseId(i64::MAX)]))
    }
}

#[async_trait]
impl LockApi for FakeMember {
    async fn draining(&self) {
        std::future::pending::<()>().await;
    }

    fn report_owner(&self, _: Revision) {}

    fn has_reported_owner(&self, _: Revision) -> bool {
        false
    }
}

#[async_trait]
impl AuthApi for FakeMember {
    fn auth_enabled(&self) -> bool {
        self.auth_enabled.load(Ordering::Relaxed)
    }

    fn requires_v2_root(&self) -> bool {
        false
    }

    fn waiting_for_auth(&self) -> Option<types::MemberCondition> {
        None
    }

    async fn require_root(&self, _: &Caller) -> Result<(), ApiError> {
        if self.auth_enabled() { Err(ApiError::PermissionDenied) } else { Ok(()) }
    }

    fn identify_caller(&self, _: &Caller) {}

    async fn wait_for_token(&self, _: &Caller) {}

    async fn auth(
        &self,
        _: &Caller,
        _: AuthRequest,
        _: Option<String>,
    ) -> Result<Reply<AuthReply>, ApiError> {
        Err(ApiError::Unserved)
    }
}

#[async_trait]
impl api::ConsoleApi for FakeMember {
    async fn log_out(&self, _: &Caller) -> Result<api::Logout, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn lease_overview(
        &self,
        _: &Caller,
        _: api::LeaseSelection,
    ) -> Result<api::LeaseOverview, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn user_overview(&self, _: &Caller) -> Result<api::UserOverview, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn access_of_v3_users(
        &self,
        _: &Caller,
        _: api::AccessTarget,
    ) -> Result<Vec<api::UserAccess>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn access_of_v2_users(
        &self,
        _: V2Caller,
        _: api::AccessTarget,
    ) -> Result<Vec<api::UserAccess>, ApiError> {
        Err(ApiError::Unserved)
    }
}

#[async_trait]
impl ClusterApi for FakeMember {
    async fn members(
        &self,
        _: &Caller,
        consistency: Consistency,
    ) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.record_call(format_args!("members {consistency:?}"));
        Ok(reply_with_header(sample_members()))
    }

    async fn member_add(
        &self,
        _: &Caller,
        peer_urls: Vec<MemberUrl>,
        learner: bool,
    ) -> Result<Reply<AddedMember>, ApiError> {
        self.record_call(format_args!("member_add {} learner={learner}", join_urls(&peer_urls)));
        if peer_urls.iter().any(|url| url.host() == "127.0.0.1") {
            return Err(ApiError::PeerUrlExists);
        }
        let peer_urls = peer_urls.iter().map(ToString::to_string).collect();
        let member = MemberRecord {
            id: MemberId(0xabc),
            name: String::new(),
            peer_urls,
            client_urls: vec![],
            learner,
        };
        let mut members = sample_members();
        members.push(member.clone());
        Ok(reply_with_header(AddedMember { member, members }))
    }

    async fn member_remove(&self, _: &Caller, id: MemberId) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.record_call(format_args!("member_remove {id}"));
        check_member_id(id).map(|()| reply_with_header(sample_members()))
    }

    async fn member_update(
        &self,
        _: &Caller,
        id: MemberId,
        peer_urls: Vec<MemberUrl>,
    ) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.record_call(format_args!("member_update {id} {}", join_urls(&peer_urls)));
        check_member_id(id).map(|()| reply_with_header(sample_members()))
    }

    async fn member_promote(&self, _: &Caller, id: MemberId) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.record_call(format_args!("member_promote {id}"));
        check_member_id(id)?;
        Err(ApiError::MemberNotLearner)
    }

    async fn move_leader(&self, _: &Caller, target: MemberId) -> Result<(), ApiError> {
        self.record_call(format_args!("move_leader {target}"));
        check_member_id(target).map_err(|_| ApiError::BadTransferee)
    }

    async fn sites(&self, _: &Caller, _: Consistency) -> Result<Reply<SiteSurvey>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn promote_site(
        &self,
        _: &Caller,
        _: SiteName,
        _: bool,
    ) -> Result<Result<Header, String>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn reports(&self) -> Vec<MemberVersionReport> {
        Vec::new()
    }
}

#[async_trait]
impl MaintenanceApi for FakeMember {
    async fn status(&self, _: &Caller) -> Result<Reply<Status>, ApiError> {
        Ok(reply_with_header(Status {
            db_bytes: 20_480,
            db_bytes_in_use: 16_384,
            leader: *self.leader.lock(),
            raft_index: Index(9),
            raft_term: Term(3),
            raft_applied_index: Index(9),
            errors: self.errors.lock().clone(),
            alarms: self.alarms.lock().clone(),
            learner: self.is_learner(),
            db_bytes_quota: 2_147_483_648,
        }))
    }

    async fn history_id(&self, _: &Caller) -> Result<Reply<Option<HistoryId>>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn compare_members(&self, _: &Caller) -> Result<Reply<MemberComparison>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn raise_level(&self, _: &Caller) -> Result<Result<Reply<api::LevelChange>, String>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn recent_events(&self, _: &Caller) -> Result<Vec<ClusterEvent>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn alarm(&self, _: &Caller, action: AlarmAction) -> Result<Reply<Vec<Alarm>>, ApiError> {
        self.record_call(format_args!("alarm {action:?}"));
        Ok(reply_with_header(match action {
            AlarmAction::Get(_) => vec![Alarm { member: MemberId(2), kind: AlarmKind::Corrupt }],
            AlarmAction::Raise(alarm) => vec![alarm],
            AlarmAction::Lower(_) => Vec::new(),
        }))
    }

    async fn hash(&self, _: &Caller) -> Result<Reply<u32>, ApiError> {
        Ok(reply_with_header(0xdead_beef))
    }

    async fn hash_kv(&self, _: &Caller, revision: Option<Revision>) -> Result<Reply<KvHash>, ApiError> {
        self.record_call(format_args!("hash_kv {revision:?}"));
        Ok(reply_with_header(KvHash { hash: 17, compacted: Revision(0), revision: Revision(7) }))
    }

    async fn snapshot(&self, _: &Caller, options: SnapshotOptions) -> Result<Snapshot, ApiError> {
        self.record_call(format_args!("snapshot"));
        let chunk = |remaining, length: usize| {
            Ok(reply_with_header(SnapshotChunk { remaining, bytes: vec![7; length].into() }))
        };
        let chunks = FakeReplyStream(vec![chunk(100, 5), chunk(32, 68), chunk(0, 32)].into_iter());
        Ok(Snapshot { is_confirmed: !options.allows_stale, chunks: Box::new(chunks) })
    }

    async fn defragment(&self, _: &Caller) -> Result<(), ApiError> {
        self.record_call(format_args!("defragment"));
        Ok(())
    }

    async fn downgrade(&self, _: &Caller, action: Downgrade) -> Result<Reply<String>, ApiError> {
        self.record_call(format_args!("downgrade {action:?}"));
        Ok(reply_with_header("3.7.0".to_owned()))
    }
}

#[async_trait]
impl V2Api for FakeMember {
    fn v2_enabled(&self) -> bool {
        true
    }

    fn v2_bridge_prefix(&self) -> Option<&str> {
        None
    }

    async fn v2_get(&self, get: Get, _: Page, consistency: Consistency) -> Result<(V2Reply, bool), ApiError> {
        self.record_call(format_args!("{get:?} {consistency:?}"));
        let key = get.path.as_str();
        error_for_key(key.trim_start_matches('/').as_bytes())?;
        let result = if key == "/missing" {
            Err(V2Error { code: 100, cause: key.to_owned(), index: 7 })
        } else if get.path.is_root() {
            let node = Node { dir: true, nodes: vec![file_node("/a"), file_node("/b")], ..Node::default() };
            Ok(v2_event(Action::Get, node, None))
        } else {
            Ok(v2_event(Action::Get, file_node(key), None))
        };
        let result = result.map(Arc::new);
        Ok((V2Reply { result, raft_index: Index(9), raft_term: Term(3) }, false))
    }

    fn allows_large_v2_listings(&self) -> bool {
        false
    }

    async fn v2_write(&self, _: &V2Writer, write: Write, ttl: V2Ttl) -> Result<V2Reply, ApiError> {
        self.record_call(format_args!("{write:?} {ttl:?}"));
        let result = match &write {
            Write::Set { path, value, .. } => {
                let mut node = file_node(path.as_str());
                node.value = Some(value.clone());
                if let V2Ttl::Seconds(seconds) = ttl {
                    node.expiration = Some(Timestamp(1_795_195_094_009_237_070));
                    node.ttl = seconds as i64;
                }
                let before = (path.as_str() == "/old").then(|| file_node("/old"));
                Ok(v2_event(Action::Set, node, before))
            }
            Write::Create { path, in_order: true, .. } => Ok(v2_event(
                Action::Create,
                file_node(&format!("{}/00000000000000000007", path.as_str())),
                None,
            )),
            Write::Create { path, .. } => {
                Err(V2Error { code: 105, cause: path.as_str().to_owned(), index: 7 })
            }
            Write::CompareAndSwap { .. } | Write::CompareAndDelete { .. } => {
                Err(V2Error { code: 101, cause: "[x != 1]".to_owned(), index: 7 })
            }
            Write::Update { path, .. } => {
                Ok(v2_event(Action::Update, file_node(path.as_str()), Some(file_node(path.as_str()))))
            }
            Write::Delete { path, .. } => {
                let node = Node { value: None, ..file_node(path.as_str()) };
                Ok(v2_event(Action::Delete, node, Some(file_node(path.as_str()))))
            }
            Write::Expire { .. } => Err(V2Error { code: 400, cause: String::new(), index: 7 }),
        };
        let result = result.map(Arc::new);
        Ok(V2Reply { result, raft_index: Index(9), raft_term: Term(3) })
    }

    async fn v2_watch(&self, watch: Watch) -> Result<Result<V2Watcher, V2Error>, ApiError> {
        self.record_call(format_args!("{watch:?}"));
        let key = watch.path.as_str();
        error_for_key(key.trim_start_matches('/').as_bytes())?;
        if watch.since == Some(1) {
            return Ok(Err(V2Error { code: 401, cause: "cleared".to_owned(), index: 7 }));
        }
        let count = if watch.stream { 3 } else { 1 };
        let news = (0..count).map(|_| v2_event(Action::Set, file_node(key), None)).map(Arc::new);
        let news: Vec<_> =
            news.map(|event| Arc::new(V2SharedEvent { event, wire: OnceLock::new() })).collect();
        // A hidden node never has events.
        let silent = key.starts_with("/_") && !self.is_fuzzed;
        let events = Box::new(FakeV2Events { events: news.into_iter(), silent });
        Ok(Ok(V2Watcher { index: 7, raft_index: Index(9), raft_term: Term(3), events }))
    }

    async fn is_v2_path_in_v3(&self, _: V2Caller, _: types::v2::Path) -> bool {
        false
    }

    async fn v2_sizes(&self, _: types::V2SizesQuery) -> Result<Option<types::V2Sizes>, ApiError> {
        Ok(None)
    }

    fn v2_recent_events(&self, _: u64) -> Option<(u64, Vec<Arc<Event>>)> {
        None
    }

    fn v2_auth(&self) -> Option<&dyn V2Auth> {
        if self.is_fuzzed { Some(self) } else { None }
    }
}

#[async_trait]
impl StatusApi for FakeMember {
    fn header(&self) -> Header {
        HEADER
    }

    fn limits(&self) -> Limits {
        Limits::default()
    }

    fn unavailable_reason(&self) -> Option<&str> {
        None
    }

    fn is_removed(&self) -> bool {
        false
    }

    fn has_failed(&self) -> bool {
        false
    }

    fn is_cut_off(&self) -> bool {
        false
    }

    fn is_learner(&self) -> bool {
        self.learner.load(Ordering::Relaxed)
    }

    fn has_leader(&self) -> bool {
        *self.leader.lock() != MemberId(0)
    }

    async fn wait_for_election(&self) {}

    fn working_memory_percent(&self) -> usize {
        100
    }

    fn spare_key_memory_bytes(&self) -> Option<isize> {
        None
    }

    fn unreleased_key_memory_bytes(&self) -> usize {
        0
    }

    async fn health(&self, consistency: Consistency) -> Result<(), HealthError> {
        let leaderless = *self.leader.lock() == MemberId(0);
        if leaderless && consistency == Consistency::Linearizable {
            return Err(HealthError::NoLeader);
        }
        Ok(())
    }

    fn stats(&self) -> Option<Stats> {
        None
    }

    fn append_rates(&self) -> (AppendRates, AppendRates) {
        Default::default()
    }

    fn raft_stats(&self) -> Option<RaftStats> {
        None
    }

    fn stages(&self, _: Duration) -> StageLatencies {
        StageLatencies::default()
    }

    fn metrics(&self) -> String {
        "# TYPE up gauge\nup 1\n".to_owned()
    }
}

/// A stream with fixed parts.
struct FakeReplyStream<T>(std::vec::IntoIter<Result<Reply<T>, ApiError>>);

#[async_trait]
impl RangeStream for FakeReplyStream<RangeReply> {
    async fn next(&mut self) -> Result<Option<Reply<RangeReply>>, ApiError> {
        self.0.next().transpose()
    }
}

#[async_trait]
impl SnapshotStream for FakeReplyStream<SnapshotChunk> {
    async fn next(&mut self) -> Result<Option<Reply<SnapshotChunk>>, ApiError> {
        self.0.next().transpose()
    }
}

/// The events of a watch. With `silent`, it never returns any.
struct FakeV2Events {
    events: std::vec::IntoIter<Arc<V2SharedEvent>>,
    silent: bool,
}

#[async_trait]
impl V2Events for FakeV2Events {
    async fn next(&mut self) -> Option<Arc<V2SharedEvent>> {
        if self.silent {
            std::future::pending::<()>().await;
        }
        self.events.next()
    }

    fn progress(&self) -> Option<u64> {
        None
    }
}

fn file_node(key: &str) -> Node {
    Node {
        key: key.to_owned(),
        value: Some(Bytes::from_static(b"1")),
        modified_index: 6,
        created_index: 4,
        ..Node::default()
    }
}

fn v2_event(action: Action, node: Node, prev_node: Option<Node>) -> Event {
    Event { action, node, prev_node, index: 7, refresh: false }
}

fn sample_members() -> Vec<MemberRecord> {
    vec![MemberRecord {
        id: MemberId(2),
        name: "a".to_owned(),
        peer_urls: vec!["http://127.0.0.1:2380".to_owned()],
        client_urls: vec!["http://127.0.0.1:2379".to_owned()],
        learner: false,
    }]
}

/// Member 2 exists, 9 was removed, and all others never existed.
fn check_member_id(id: MemberId) -> Result<(), ApiError> {
    match id.0 {
        2 => Ok(()),
        9 => Err(ApiError::MemberRemoved),
        _ => Err(ApiError::MemberNotFound),
    }
}

fn join_urls(urls: &[MemberUrl]) -> String {
    let texts: Vec<&str> = urls.iter().map(MemberUrl::as_str).collect();
    texts.join(" ")
}
