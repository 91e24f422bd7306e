//! A fake member without any state: it records the requests, and returns fixed responses.
//!
//! Some keys have a special meaning: `error_for_key:<name>` fails with that fault, and `missing` does not exist.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use api::{
    AddedMember, AlarmAction, ApiError, Compact, Consistency, Downgrade, GrantedLease, Header, KvHash,
    LeaseStatus, Member, RangeStream, Reply, SnapshotChunk, SnapshotStream, Status, V2Events, V2Reply,
    V2SharedEvent, V2Ttl, V2Watcher, WatchStream,
};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use types::v2::{Action, Event, Get, Node, Timestamp, V2Error, Watch, Write};
use types::{
    Alarm, AlarmKind, ClusterId, DeleteRange, DeleteReply, Index, KeyValue, LeaseId, Limits, MemberId,
    MemberRecord, MemberUrl, OpReply, Put, PutReply, RangeQuery, RangeReply, Revision, Term, Txn, TxnOp,
    TxnReply, TxnResponse,
};

use crate::fake_watches::{FakeWatches, ReplyReceiver};

/// The fake member.
pub(crate) struct FakeMember {
    /// The requests since the last check, mostly in `Debug` format.
    pub(crate) calls: Mutex<Vec<String>>,
    /// The errors in its status.
    pub(crate) errors: Mutex<Vec<String>>,
    /// The alarms in its status.
    pub(crate) alarms: Mutex<Vec<Alarm>>,
    /// Whether it is a learner.
    pub(crate) learner: AtomicBool,
    /// The current leader.
    pub(crate) leader: Mutex<MemberId>,
    /// Puts of the key `gate` wait for a permit.
    pub(crate) gate: Semaphore,
    /// Additional responses for the next watch stream.
    pub(crate) watch_replies: Mutex<Option<ReplyReceiver>>,
    /// The number of open watch streams.
    pub(crate) streams: AtomicUsize,
    /// Whether authentication is enabled.
    pub(crate) auth_enabled: AtomicBool,
    this: Weak<Self>,
}

impl FakeMember {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            watch_replies: Mutex::default(),
            streams: AtomicUsize::default(),
            auth_enabled: AtomicBool::default(),
            this: this.clone(),
            calls: Mutex::default(),
            errors: Mutex::default(),
            alarms: Mutex::default(),
            learner: AtomicBool::default(),
            leader: Mutex::new(MemberId(2)),
            gate: Semaphore::new(0),
        })
    }

    pub(crate) fn take_calls(&self) -> Vec<String> {
        std::mem::take(&mut self.calls.lock())
    }

    pub(crate) fn record_call(&self, what: String) {
        self.calls.lock().push(what);
    }
}

pub(crate) const HEADER: Header =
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

#[async_trait]
impl Member for FakeMember {
    fn for_caller(self: Arc<Self>, caller: api::Caller) -> Arc<dyn Member> {
        if let Some(token) = caller.token {
            self.record_call(format!("called with {}", String::from_utf8_lossy(token.expose())));
        }
        self
    }

    fn auth_enabled(&self) -> bool {
        self.auth_enabled.load(Ordering::Relaxed)
    }

    fn header(&self) -> Header {
        HEADER
    }

    fn limits(&self) -> Limits {
        Limits::default()
    }

    fn v2_enabled(&self) -> bool {
        true
    }

    fn has_leader(&self) -> bool {
        *self.leader.lock() != MemberId(0)
    }

    fn is_learner(&self) -> bool {
        self.learner.load(Ordering::Relaxed)
    }

    async fn range(
        &self,
        query: RangeQuery,
        consistency: Consistency,
    ) -> Result<Reply<RangeReply>, ApiError> {
        self.record_call(format!("range {:?} {consistency:?} limit={}", query.range, query.limit));
        error_for_key(&query.range.start)?;
        if query.range.start == "missing" {
            return Ok(reply_with_header(RangeReply::default()));
        }
        let mut found = key_value(&query.range.start);
        if query.range.start == "large" {
            let request = admission::Request::current().expect("the gateway runs every call in a request");
            request.reserve_memory(17 << 20).await.map_err(|_| ApiError::TooManyRequests)?;
            // More than the kernel buffers for a client that does not read.
            found.value = vec![b'x'; 16 << 20].into();
        }
        Ok(reply_with_header(RangeReply { kvs: vec![found], more: query.limit > 0, count: 12 }))
    }

    async fn put(&self, put: Put) -> Result<Reply<PutReply>, ApiError> {
        self.record_call(format!(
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

    async fn delete_range(&self, delete: DeleteRange) -> Result<Reply<DeleteReply>, ApiError> {
        self.record_call(format!("delete {:?}", delete.range));
        let prev_kvs = if delete.prev_kv { vec![key_value(&delete.range.start)] } else { Vec::new() };
        Ok(reply_with_header(DeleteReply { deleted: 1, prev_kvs }))
    }

    async fn txn(&self, txn: Txn, serializable_reads: bool) -> Result<Reply<TxnReply>, ApiError> {
        let (compare, success, failure) = (txn.compare.len(), txn.success.len(), txn.failure.len());
        self.record_call(format!("txn {compare}/{success}/{failure} serializable={serializable_reads}"));
        Ok(reply_with_header(TxnReply {
            succeeded: true,
            responses: txn.success.iter().map(op_response).collect(),
        }))
    }

    async fn compact(&self, compact: Compact) -> Result<Reply<()>, ApiError> {
        self.record_call(format!("{compact:?}"));
        if compact.revision > 7 { Err(ApiError::FutureRevision) } else { Ok(reply_with_header(())) }
    }

    async fn hash(&self) -> Result<Reply<u32>, ApiError> {
        Ok(reply_with_header(0xdead_beef))
    }

    async fn hash_kv(&self, revision: Option<Revision>) -> Result<Reply<KvHash>, ApiError> {
        self.record_call(format!("hash_kv {revision:?}"));
        Ok(reply_with_header(KvHash { hash: 17, compacted: Revision(0), revision: Revision(7) }))
    }

    async fn status(&self) -> Result<Reply<Status>, ApiError> {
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

    async fn members(&self, consistency: Consistency) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.record_call(format!("members {consistency:?}"));
        Ok(reply_with_header(sample_members()))
    }

    async fn member_add(
        &self,
        peer_urls: Vec<MemberUrl>,
        learner: bool,
    ) -> Result<Reply<AddedMember>, ApiError> {
        self.record_call(format!("member_add {} learner={learner}", join_urls(&peer_urls)));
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

    async fn member_remove(&self, id: MemberId) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.record_call(format!("member_remove {id}"));
        check_member_id(id).map(|()| reply_with_header(sample_members()))
    }

    async fn member_update(
        &self,
        id: MemberId,
        peer_urls: Vec<MemberUrl>,
    ) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.record_call(format!("member_update {id} {}", join_urls(&peer_urls)));
        check_member_id(id).map(|()| reply_with_header(sample_members()))
    }

    async fn member_promote(&self, id: MemberId) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.record_call(format!("member_promote {id}"));
        check_member_id(id)?;
        Err(ApiError::MemberNotLearner)
    }

    async fn move_leader(&self, target: MemberId) -> Result<(), ApiError> {
        self.record_call(format!("move_leader {target}"));
        check_member_id(target).map_err(|_| ApiError::BadTransferee)
    }

    async fn alarm(&self, action: AlarmAction) -> Result<Reply<Vec<Alarm>>, ApiError> {
        self.record_call(format!("alarm {action:?}"));
        Ok(reply_with_header(match action {
            AlarmAction::Get(_) => vec![Alarm { member: MemberId(2), kind: AlarmKind::Corrupt }],
            AlarmAction::Raise(alarm) => vec![alarm],
            AlarmAction::Lower(_) => Vec::new(),
        }))
    }

    fn watch(&self, requires_leader: bool) -> Result<Box<dyn WatchStream>, ApiError> {
        let this = self.this.upgrade().ok_or(ApiError::Stopped)?;
        if requires_leader {
            self.record_call("watch with a leader".to_owned());
        }
        Ok(Box::new(FakeWatches::new(this, self.watch_replies.lock().take())))
    }

    async fn lease_keep_alive(&self, ids: Vec<LeaseId>) -> Result<Reply<Vec<Option<i64>>>, ApiError> {
        self.record_call(format!("keep_alive {ids:?}"));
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

    async fn range_stream(
        &self,
        query: RangeQuery,
        consistency: Consistency,
    ) -> Result<Box<dyn RangeStream>, ApiError> {
        self.record_call(format!("range_stream {:?} {consistency:?}", query.range));
        error_for_key(&query.range.start)?;
        let part = |more| {
            Ok(reply_with_header(RangeReply { kvs: vec![key_value(&query.range.start)], more, count: 2 }))
        };
        Ok(Box::new(FakeReplyStream(vec![part(true), part(false)].into_iter())))
    }

    async fn snapshot(&self) -> Result<Box<dyn SnapshotStream>, ApiError> {
        self.record_call("snapshot".to_owned());
        let chunk = |remaining, length: usize| {
            Ok(reply_with_header(SnapshotChunk { remaining, bytes: vec![7; length].into() }))
        };
        Ok(Box::new(FakeReplyStream(vec![chunk(100, 5), chunk(32, 68), chunk(0, 32)].into_iter())))
    }

    async fn lease_grant(&self, id: LeaseId, ttl: i64) -> Result<Reply<GrantedLease>, ApiError> {
        self.record_call(format!("lease_grant {} ttl={ttl}", id.0));
        Ok(reply_with_header(GrantedLease {
            id: LeaseId(if id.is_some() { id.0 } else { 0x7f }),
            ttl: ttl.max(2),
        }))
    }

    async fn lease_revoke(&self, id: LeaseId) -> Result<Reply<()>, ApiError> {
        self.record_call(format!("lease_revoke {}", id.0));
        if id == LeaseId(404) { Err(ApiError::LeaseNotFound) } else { Ok(reply_with_header(())) }
    }

    async fn lease_time_to_live(&self, id: LeaseId, keys: bool) -> Result<Reply<LeaseStatus>, ApiError> {
        self.record_call(format!("lease_time_to_live {} keys={keys}", id.0));
        if id == LeaseId(404) {
            return Ok(reply_with_header(LeaseStatus { id, ttl: -1, granted_ttl: 0, keys: Vec::new() }));
        }
        let keys = if keys { vec!["a".into(), "b".into()] } else { Vec::new() };
        Ok(reply_with_header(LeaseStatus { id, ttl: 9, granted_ttl: 10, keys }))
    }

    async fn leases(&self) -> Result<Reply<Vec<LeaseId>>, ApiError> {
        Ok(reply_with_header(vec![LeaseId(1), LeaseId(i64::MAX)]))
    }

    async fn defragment(&self) -> Result<(), ApiError> {
        self.record_call("defragment".to_owned());
        Ok(())
    }

    async fn downgrade(&self, action: Downgrade) -> Result<Reply<String>, ApiError> {
        self.record_call(format!("downgrade {action:?}"));
        Ok(reply_with_header("3.7.0".to_owned()))
    }

    async fn v2_get(&self, get: Get, consistency: Consistency) -> Result<V2Reply, ApiError> {
        self.record_call(format!("{get:?} {consistency:?}"));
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
        Ok(V2Reply { result, raft_index: Index(9), raft_term: Term(3) })
    }

    async fn v2_watch(&self, watch: Watch) -> Result<Result<V2Watcher, V2Error>, ApiError> {
        self.record_call(format!("{watch:?}"));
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
        let silent = key.starts_with("/_");
        let events = Box::new(FakeV2Events { events: news.into_iter(), silent });
        Ok(Ok(V2Watcher { index: 7, raft_index: Index(9), raft_term: Term(3), events }))
    }

    async fn v2_write(&self, write: Write, ttl: V2Ttl) -> Result<V2Reply, ApiError> {
        self.record_call(format!("{write:?} {ttl:?}"));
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

    async fn health(&self, consistency: Consistency) -> Result<(), api::HealthError> {
        let leaderless = *self.leader.lock() == MemberId(0);
        if leaderless && consistency == Consistency::Linearizable {
            return Err(api::HealthError::NoLeader);
        }
        Ok(())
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
