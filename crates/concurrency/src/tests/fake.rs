//! A fake member that stores its keys in a map and its history in a list.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use api::{
    AddedMember, AlarmAction, ApiError, Compact, Consistency, Downgrade, GrantedLease, Header, KvHash,
    LeaseStatus, Member, RangeStream, Reply, SharedEvent, SnapshotStream, Status, V2Reply, V2Ttl, WatchBody,
    WatchId, WatchReply, WatchSpec, WatchStream,
};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use types::{
    Alarm, CompareResult, CompareTarget, DeleteRange, DeleteReply, Event, EventKind, KeyValue, LeaseId,
    Limits, MemberId, MemberRecord, MemberUrl, OpReply, Put, PutReply, RangeQuery, RangeReply, Revision,
    SortOrder, Txn, TxnOp, TxnReply, TxnResponse, v2,
};

/// The fake member.
pub(crate) struct FakeStore {
    state: Mutex<Keyspace>,
    changed: watch::Sender<u64>,
    /// Each transaction takes a permit.
    pub(crate) txn_permits: Semaphore,
}

#[derive(Default)]
struct Keyspace {
    revision: u64,
    compacted: u64,
    leases: Vec<LeaseId>,
    keys: BTreeMap<Bytes, KeyValue>,
    history: Vec<Event>,
    watches: usize,
}

impl FakeStore {
    pub(crate) fn new() -> Arc<Self> {
        let state = Keyspace { revision: 1, ..Keyspace::default() };
        Arc::new(Self {
            state: Mutex::new(state),
            changed: watch::Sender::new(1),
            txn_permits: Semaphore::new(1_000),
        })
    }

    /// All keys with their values, in order.
    pub(crate) fn keys(&self) -> Vec<String> {
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let state = self.state.lock();
        state.keys.values().map(|kv| format!("{}={}", text(&kv.key), text(&kv.value))).collect()
    }

    /// Waits until `condition` is true for the keys.
    pub(crate) async fn wait_for_keys(&self, condition: impl Fn(&[String]) -> bool) {
        let mut changes = self.changed.subscribe();
        while !condition(&self.keys()) {
            changes.changed().await.expect("the fake exists");
        }
    }

    /// Waits until this many watches are open, which means that calls are waiting.
    pub(crate) async fn wait_for_watches(&self, count: usize) {
        let mut changes = self.changed.subscribe();
        while self.state.lock().watches != count {
            changes.changed().await.expect("the fake exists");
        }
    }

    /// Ends a lease.
    pub(crate) fn expire_lease(&self, lease: LeaseId) {
        self.mutate_keyspace(|state| {
            state.leases.retain(|known| *known != lease);
            let bound: Vec<Bytes> =
                state.keys.values().filter(|kv| kv.lease == lease).map(|kv| kv.key.clone()).collect();
            state.delete(&bound);
        });
    }

    pub(crate) fn compact(&self) {
        self.mutate_keyspace(|state| state.compacted = state.revision);
    }

    fn mutate_keyspace<T>(&self, act: impl FnOnce(&mut Keyspace) -> T) -> T {
        let done = act(&mut self.state.lock());
        self.changed.send_modify(|turn| *turn += 1);
        done
    }

    fn reply<T>(&self, body: T) -> Reply<T> {
        Reply { header: self.header(), body }
    }
}

impl Keyspace {
    fn delete(&mut self, keys: &[Bytes]) -> u64 {
        if !keys.is_empty() {
            self.revision += 1;
        }
        for key in keys {
            let mut kv = self.keys.remove(key).expect("it exists");
            kv.mod_revision = Revision(self.revision);
            self.history.push(Event { kind: EventKind::Delete, kv, prev: None });
        }
        keys.len() as u64
    }

    fn put(&mut self, put: &Put) -> Result<(), ApiError> {
        if put.lease.is_some() && !self.leases.contains(&put.lease) {
            return Err(ApiError::LeaseNotFound);
        }
        self.revision += 1;
        let revision = Revision(self.revision);
        let before = self.keys.get(put.key.as_bytes());
        let kv = KeyValue {
            key: put.key.as_bytes().clone(),
            value: put.value.clone(),
            create_revision: before.map_or(revision, |kv| kv.create_revision),
            mod_revision: revision,
            version: before.map_or(1, |kv| kv.version + 1),
            lease: put.lease,
        };
        self.keys.insert(kv.key.clone(), kv.clone());
        self.history.push(Event { kind: EventKind::Put, kv, prev: None });
        Ok(())
    }

    fn range(&self, query: &RangeQuery) -> RangeReply {
        let mut kvs: Vec<KeyValue> =
            self.keys.values().filter(|kv| query.range.contains(&kv.key)).cloned().collect();
        let count = kvs.len() as u64;
        kvs.retain(|kv| query.create_bounds.contains(kv.create_revision));
        kvs.sort_by_key(|kv| kv.create_revision);
        if query.order == SortOrder::Descend {
            kvs.reverse();
        }
        let limit = if query.limit == 0 { usize::MAX } else { query.limit as usize };
        kvs.truncate(limit);
        RangeReply { kvs, more: false, count }
    }

    fn txn(&mut self, txn: &Txn) -> Result<TxnReply, ApiError> {
        let holds = |compare: &types::Compare| {
            assert_eq!(compare.result, CompareResult::Equal);
            let kv = self.keys.get(&compare.range.start);
            match compare.target {
                CompareTarget::Create(wanted) => kv.map_or(0, |kv| kv.create_revision.to_wire()) == wanted,
                CompareTarget::Mod(wanted) => kv.map_or(0, |kv| kv.mod_revision.to_wire()) == wanted,
                _ => panic!("only revisions are compared"),
            }
        };
        let succeeded = txn.compare.iter().all(holds);
        let mut responses = Vec::new();
        for op in if succeeded { &txn.success } else { &txn.failure } {
            let reply = match op {
                TxnOp::Range(query) => OpReply::Range(self.range(query)),
                TxnOp::Put(put) => {
                    self.put(put)?;
                    OpReply::Put(PutReply::default())
                }
                TxnOp::Delete(delete) => {
                    let exists = self.keys.contains_key(&delete.range.start);
                    let keys = if exists { vec![delete.range.start.clone()] } else { Vec::new() };
                    OpReply::Delete(DeleteReply { deleted: self.delete(&keys), prev_kvs: Vec::new() })
                }
                TxnOp::Txn(txn) => OpReply::Txn(self.txn(txn)?),
            };
            responses.push(TxnResponse { revision: Revision(self.revision), reply });
        }
        Ok(TxnReply { succeeded, responses })
    }
}

/// A watch stream: for each watch its specification and its position in the history.
struct FakeWatchStream {
    member: Arc<FakeStore>,
    watches: Vec<(WatchSpec, usize)>,
    // Completes when something has changed since the last check.
    changed: Option<WatchWakeupFuture>,
}

type WatchWakeupFuture = Pin<Box<dyn Future<Output = Result<(), ApiError>> + Send>>;

impl Drop for FakeWatchStream {
    fn drop(&mut self) {
        self.member.mutate_keyspace(|state| state.watches -= 1);
    }
}

impl FakeWatchStream {
    fn next_reply(&mut self) -> Option<(WatchId, WatchBody)> {
        let state = self.member.state.lock();
        for (spec, next) in &mut self.watches {
            let id = spec.id.unwrap_or_default();
            if *next < state.history.len() && spec.start.is_some_and(|start| start.0 < state.compacted) {
                let compacted = Some(Revision(state.compacted));
                return Some((id, WatchBody::Canceled { compacted, reason: String::new() }));
            }
            while let Some(event) = state.history.get(*next) {
                *next += 1;
                let unwanted = match event.kind {
                    EventKind::Put => spec.without_puts,
                    EventKind::Delete => spec.without_deletes,
                };
                let early = spec.start.is_some_and(|start| event.kv.mod_revision < start);
                if !unwanted && !early && spec.range.contains(&event.kv.key) {
                    let shared = SharedEvent { event: event.clone(), wire: OnceLock::new() };
                    return Some((
                        id,
                        WatchBody::Events { events: [Arc::new(shared)].into(), fragment: false },
                    ));
                }
            }
        }
        None
    }
}

impl WatchStream for FakeWatchStream {
    fn create(&mut self, spec: WatchSpec) {
        self.watches.push((spec, 0));
        self.changed = None;
    }

    fn cancel(&mut self, _: WatchId) {}

    fn progress(&mut self) {}

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<WatchReply, ApiError>> {
        loop {
            if self.changed.is_none() {
                // Subscribe before checking, so that no change is missed.
                let mut changes = self.member.changed.subscribe();
                if let Some((id, body)) = self.next_reply() {
                    return Poll::Ready(Ok(WatchReply { header: self.member.header(), id, body }));
                }
                let changed = async move { changes.changed().await.map_err(|_| ApiError::Stopped) };
                self.changed = Some(Box::pin(changed));
            }
            if let Some(changed) = &mut self.changed {
                ready!(changed.as_mut().poll(context))?;
            }
            self.changed = None;
        }
    }
}

/// The API of a [`FakeStore`], which is shared with its watch streams.
pub(crate) struct FakeMember(pub(crate) Arc<FakeStore>);

impl FakeStore {
    fn header(&self) -> Header {
        Header { revision: Revision(self.state.lock().revision), ..Header::default() }
    }
}

#[async_trait]
impl Member for FakeMember {
    fn for_caller(self: Arc<Self>, _caller: api::Caller) -> Arc<dyn Member> {
        self
    }

    fn header(&self) -> Header {
        self.0.header()
    }

    fn limits(&self) -> Limits {
        Limits::default()
    }

    fn v2_enabled(&self) -> bool {
        false
    }

    fn has_leader(&self) -> bool {
        true
    }

    fn is_learner(&self) -> bool {
        false
    }

    async fn range(&self, query: RangeQuery, _: Consistency) -> Result<Reply<RangeReply>, ApiError> {
        let found = self.0.state.lock().range(&query);
        Ok(self.0.reply(found))
    }

    async fn put(&self, put: Put) -> Result<Reply<PutReply>, ApiError> {
        self.0.mutate_keyspace(|state| state.put(&put))?;
        Ok(self.0.reply(PutReply::default()))
    }

    async fn delete_range(&self, delete: DeleteRange) -> Result<Reply<DeleteReply>, ApiError> {
        let deleted = self.0.mutate_keyspace(|state| {
            let keys: Vec<Bytes> =
                state.keys.keys().filter(|key| delete.range.contains(key)).cloned().collect();
            state.delete(&keys)
        });
        Ok(self.0.reply(DeleteReply { deleted, prev_kvs: Vec::new() }))
    }

    async fn txn(&self, txn: Txn, _: bool) -> Result<Reply<TxnReply>, ApiError> {
        self.0.txn_permits.acquire().await.map_err(|_| ApiError::Stopped)?.forget();
        let done = self.0.mutate_keyspace(|state| state.txn(&txn))?;
        Ok(self.0.reply(done))
    }

    fn watch(&self, _: bool) -> Result<Box<dyn WatchStream>, ApiError> {
        self.0.mutate_keyspace(|state| state.watches += 1);
        Ok(Box::new(FakeWatchStream { member: Arc::clone(&self.0), watches: Vec::new(), changed: None }))
    }

    async fn lease_grant(&self, id: LeaseId, ttl: i64) -> Result<Reply<GrantedLease>, ApiError> {
        let id = if id.is_some() { id } else { LeaseId(0x77) };
        self.0.mutate_keyspace(|state| state.leases.push(id));
        Ok(self.0.reply(GrantedLease { id, ttl }))
    }

    async fn lease_revoke(&self, _: LeaseId) -> Result<Reply<()>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn lease_keep_alive(&self, _: Vec<LeaseId>) -> Result<Reply<Vec<Option<i64>>>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn lease_time_to_live(&self, _: LeaseId, _: bool) -> Result<Reply<LeaseStatus>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn leases(&self) -> Result<Reply<Vec<LeaseId>>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn range_stream(&self, _: RangeQuery, _: Consistency) -> Result<Box<dyn RangeStream>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn snapshot(&self) -> Result<Box<dyn SnapshotStream>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn defragment(&self) -> Result<(), ApiError> {
        Err(ApiError::Unserved)
    }

    async fn downgrade(&self, _: Downgrade) -> Result<Reply<String>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn compact(&self, _: Compact) -> Result<Reply<()>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn hash(&self) -> Result<Reply<u32>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn hash_kv(&self, _: Option<Revision>) -> Result<Reply<KvHash>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn status(&self) -> Result<Reply<Status>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn members(&self, _: Consistency) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn member_add(&self, _: Vec<MemberUrl>, _: bool) -> Result<Reply<AddedMember>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn member_remove(&self, _: MemberId) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn member_update(
        &self,
        _: MemberId,
        _: Vec<MemberUrl>,
    ) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn member_promote(&self, _: MemberId) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn move_leader(&self, _: MemberId) -> Result<(), ApiError> {
        Err(ApiError::Unserved)
    }

    async fn alarm(&self, _: AlarmAction) -> Result<Reply<Vec<Alarm>>, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn v2_get(&self, _: v2::Get, _: Consistency) -> Result<V2Reply, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn v2_write(&self, _: v2::Write, _: V2Ttl) -> Result<V2Reply, ApiError> {
        Err(ApiError::Unserved)
    }

    async fn health(&self, _: Consistency) -> Result<(), api::HealthError> {
        Ok(())
    }

    fn metrics(&self) -> String {
        String::new()
    }
}
