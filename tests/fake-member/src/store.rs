//! The keyspace for the tests of locks and elections. It stores its keys in a map and its history in a list.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use api::{ApiError, GrantedLease, Header, Reply, WatchBody, WatchReply, WatchStream};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use types::{
    CompareResult, CompareTarget, DeleteRange, DeleteReply, Event, EventKind, KeyValue, LeaseId, OpReply,
    Put, PutReply, RangeQuery, RangeReply, Revision, SharedEvent, SortOrder, Txn, TxnOp, TxnReply,
    TxnResponse, WatchId, WatchSpec,
};

/// The keys, leases and watches of a [`crate::FakeMember`].
pub struct FakeStore {
    state: Mutex<Keyspace>,
    changed: watch::Sender<u64>,
    /// Each transaction takes a permit.
    pub txn_permits: Semaphore,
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
    /// An empty keyspace.
    pub fn new() -> Arc<Self> {
        let state = Keyspace { revision: 1, ..Keyspace::default() };
        Arc::new(Self {
            state: Mutex::new(state),
            changed: watch::Sender::new(1),
            txn_permits: Semaphore::new(1_000),
        })
    }

    /// All keys with their values, in order.
    pub fn keys(&self) -> Vec<String> {
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let state = self.state.lock();
        state.keys.values().map(|kv| format!("{}={}", text(&kv.key), text(&kv.value))).collect()
    }

    /// Waits until `condition` is true for the keys.
    pub async fn wait_for_keys(&self, condition: impl Fn(&[String]) -> bool) {
        let mut changes = self.changed.subscribe();
        while !condition(&self.keys()) {
            // The sender lives as long as `self`.
            let _ = changes.changed().await;
        }
    }

    /// Waits until this many watches are open, which means that calls are waiting.
    pub async fn wait_for_watches(&self, count: usize) {
        let mut changes = self.changed.subscribe();
        while self.state.lock().watches != count {
            // The sender lives as long as `self`.
            let _ = changes.changed().await;
        }
    }

    /// Ends a lease.
    pub fn expire_lease(&self, lease: LeaseId) {
        self.mutate_keyspace(|state| {
            state.leases.retain(|known| *known != lease);
            let bound: Vec<Bytes> =
                state.keys.values().filter(|kv| kv.lease == lease).map(|kv| kv.key.clone()).collect();
            state.delete(&bound);
        });
    }

    /// Compacts the whole history.
    pub fn compact(&self) {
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

impl FakeStore {
    pub(crate) fn header(&self) -> Header {
        Header { revision: Revision(self.state.lock().revision), ..Header::default() }
    }

    pub(crate) fn range(&self, query: &RangeQuery) -> Reply<RangeReply> {
        let found = self.state.lock().range(query);
        self.reply(found)
    }

    pub(crate) fn delete_range(&self, delete: &DeleteRange) -> Reply<DeleteReply> {
        let deleted = self.mutate_keyspace(|state| {
            let keys: Vec<Bytes> =
                state.keys.keys().filter(|key| delete.range.contains(key)).cloned().collect();
            state.delete(&keys)
        });
        self.reply(DeleteReply { deleted, prev_kvs: Vec::new() })
    }

    pub(crate) async fn txn(&self, txn: &Txn) -> Result<Reply<TxnReply>, ApiError> {
        self.txn_permits.acquire().await.map_err(|_| ApiError::Stopped)?.forget();
        let done = self.mutate_keyspace(|state| state.txn(txn))?;
        Ok(self.reply(done))
    }

    pub(crate) fn watch(self: &Arc<Self>) -> Box<dyn WatchStream> {
        self.mutate_keyspace(|state| state.watches += 1);
        Box::new(FakeWatchStream { member: Arc::clone(self), watches: Vec::new(), changed: None })
    }

    pub(crate) fn lease_grant(&self, id: LeaseId, ttl: i64) -> Reply<GrantedLease> {
        let id = if id.is_some() { id } else { LeaseId(0x77) };
        self.mutate_keyspace(|state| state.leases.push(id));
        self.reply(GrantedLease { id, ttl })
    }
}
