//! A client that works like the Kubernetes API server: it lists in pages, watches from that revision, and writes only
//! if an object has not changed since it was read.
//!
//! INVARIANT: its state comes from one list and the subsequent events, in order. If the history was compacted, it
//! lists again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use proto::mvccpb::event::EventType;
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Streaming};

use crate::list_watch::{increment_counter, store_max_revision};

/// Number of objects per page.
const PAGE_SIZE: i64 = 37;

/// Prefix of all objects.
const PREFIX: &str = "/registry/pods/";
const PREFIX_END: &str = "/registry/pods0";

/// Timeout for the next event when events are missing.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// How often a waiting client checks the condition by itself.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The API server translates this error to "410 Gone".
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

/// The state of a client: the value of each object and its revision.
pub(crate) type ObjectCache = BTreeMap<Vec<u8>, (Vec<u8>, i64)>;

/// State shared by all clients.
#[derive(Debug, Default)]
pub(crate) struct SharedLoadState {
    pub(crate) objects: usize,
    pub(crate) newest: AtomicI64,
    pub(crate) writes: AtomicU64,
    pub(crate) conflicts: AtomicU64,
    /// Number of watches that failed because of a compaction.
    pub(crate) relists: AtomicU64,
    /// Number of lists that failed between two pages because of a compaction.
    pub(crate) expired: AtomicU64,
    pub(crate) compactions: AtomicU64,
    /// The revision of the last compaction.
    pub(crate) compacted: AtomicI64,
    pub(crate) stopped: AtomicBool,
    /// Number of writers that have stopped. When all have, the newest revision is final.
    pub(crate) ended: AtomicU64,
    pub(crate) changed: Notify,
}

impl SharedLoadState {
    /// Waits until the history is compacted beyond a revision.
    async fn wait_compacted(&self, revision: i64) {
        while self.compacted.load(Ordering::Relaxed) <= revision {
            let changed = self.changed.notified();
            let _late = tokio::time::timeout(POLL_INTERVAL, changed).await;
        }
    }

    /// Tells all clients to stop writing.
    pub(crate) fn stop_writing(&self) {
        self.stopped.store(true, Ordering::Relaxed);
        self.changed.notify_waiters();
    }
}

/// A client.
pub(crate) struct Informer {
    number: usize,
    kv: KvClient<Channel>,
    watch: WatchClient<Channel>,
    shared: Arc<SharedLoadState>,
    state: ObjectCache,
    /// All events up to this revision are in the state.
    revision: i64,
}

impl Informer {
    pub(crate) fn new(number: usize, channel: Channel, shared: Arc<SharedLoadState>) -> Self {
        let (kv, watch) = (KvClient::new(channel.clone()), WatchClient::new(channel));
        Self { number, kv, watch, shared, state: ObjectCache::new(), revision: 0 }
    }

    /// The same as [`Informer::run`], but the client pauses twice until its revision is compacted: between two pages
    /// of its first list, and before its first watch.
    pub(crate) async fn run_with_compacted_revisions(mut self) -> anyhow::Result<ObjectCache> {
        let (_, revision) = read_page(&mut self.kv, PREFIX.as_bytes(), 0).await?;
        self.shared.wait_compacted(revision).await;
        let Err(gone) = read_page(&mut self.kv, PREFIX.as_bytes(), revision).await else {
            bail!("a page at revision {revision}, which is compacted");
        };
        ensure!(gone.code() == Code::OutOfRange && gone.message() == COMPACTED, "{gone:?}");
        increment_counter(&self.shared.expired);
        (self.state, self.revision) = list_with_retry(&mut self.kv).await?;
        self.shared.wait_compacted(self.revision).await;
        // Another member answered the compaction. After a linearizable read, this one has applied it too.
        read_page(&mut self.kv, PREFIX.as_bytes(), 0).await?;
        let (_requests, mut stream) = self.watch_from_revision(self.revision + 1).await?;
        ensure!(
            !self.is_watch_accepted(&mut stream).await?,
            "a watch from {}, which is compacted",
            self.revision
        );
        increment_counter(&self.shared.relists);
        self.run().await
    }

    /// Receives the response that creates the watch, and the next one: `false` if the history was compacted.
    async fn is_watch_accepted(&mut self, stream: &mut Streaming<WatchResponse>) -> anyhow::Result<bool> {
        Ok(self.receive_watch_response(stream).await? && self.receive_watch_response(stream).await?)
    }

    /// Lists, watches and writes until told to stop, then receives the remaining events.
    pub(crate) async fn run(mut self) -> anyhow::Result<ObjectCache> {
        let mut turn = self.number;
        let mut done = false;
        'again: loop {
            (self.state, self.revision) = list_with_retry(&mut self.kv).await?;
            let (_requests, mut stream) = self.watch_from_revision(self.revision + 1).await?;
            loop {
                let stopped = self.shared.stopped.load(Ordering::Relaxed);
                if !stopped {
                    turn += 7;
                    self.write_if_unchanged(turn % self.shared.objects).await?;
                } else if !done {
                    done = true;
                    self.shared.ended.fetch_add(1, Ordering::Relaxed);
                    self.shared.changed.notify_waiters();
                }
                let all_ended =
                    self.shared.ended.load(Ordering::Relaxed) == crate::list_watch::CLIENTS as u64;
                let newest = self.shared.newest.load(Ordering::Relaxed);
                if all_ended && self.revision >= newest {
                    return Ok(self.state);
                }
                // Events of this client's or of other writes are still missing.
                if self.revision < newest {
                    if !self.receive_watch_response(&mut stream).await? {
                        increment_counter(&self.shared.relists);
                        continue 'again;
                    }
                } else if done {
                    let changed = self.shared.changed.notified();
                    let _late = tokio::time::timeout(POLL_INTERVAL, changed).await;
                }
            }
        }
    }

    /// Receives the next message; `false` if the history was compacted and a new list is needed.
    async fn receive_watch_response(
        &mut self,
        stream: &mut Streaming<WatchResponse>,
    ) -> anyhow::Result<bool> {
        let next = tokio::time::timeout(SILENCE_MAX, stream.message()).await;
        let message = next.with_context(|| format!("nothing came after {}", self.revision))??;
        let message = message.context("the stream ended")?;
        if message.canceled {
            let compacted = message.compact_revision;
            ensure!(compacted > self.revision, "canceled at {compacted}: {}", message.cancel_reason);
            return Ok(false);
        }
        let header = message.header.context("a message without a header")?.revision;
        for event in message.events {
            let pair = event.kv.context("an event without a key")?;
            ensure!(
                pair.mod_revision > self.revision,
                "an event of {} after {}",
                pair.mod_revision,
                self.revision
            );
            ensure!(pair.mod_revision <= header, "an event of {} under {header}", pair.mod_revision);
            let before = event.prev_kv.map(|before| before.mod_revision);
            let held = self.state.get(pair.key.as_ref()).map(|(_, revision)| *revision);
            // The previous value may be missing because it was compacted.
            ensure!(before.is_none() || before == held, "before it was {before:?}, and it holds {held:?}");
            match EventType::try_from(event.r#type) {
                Ok(EventType::Put) => {
                    self.state.insert(pair.key.to_vec(), (pair.value.to_vec(), pair.mod_revision));
                }
                _ => bail!("an unexpected delete"),
            }
            // Each revision changes only one key here.
            self.revision = pair.mod_revision;
        }
        Ok(true)
    }

    async fn watch_from_revision(
        &mut self,
        revision: i64,
    ) -> anyhow::Result<(mpsc::Sender<WatchRequest>, Streaming<WatchResponse>)> {
        let (requests, receiver) = mpsc::channel(1);
        let create = WatchCreateRequest {
            key: PREFIX.into(),
            range_end: PREFIX_END.into(),
            start_revision: revision,
            progress_notify: true,
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        requests.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).await?;
        let stream = self.watch.watch(ReceiverStream::new(receiver)).await.context("watch")?.into_inner();
        Ok((requests, stream))
    }

    /// Writes an object if it has not changed. A change by another client is returned by the failed transaction, and
    /// also arrives as an event.
    async fn write_if_unchanged(&mut self, object: usize) -> anyhow::Result<()> {
        let key = object_key(object);
        let known = self.state.get(key.as_bytes()).map_or(0, |(_, revision)| *revision);
        let compare = Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: key.clone().into(),
            target_union: Some(TargetUnion::ModRevision(known)),
            ..Compare::default()
        };
        let value = format!("by {} over {known}", self.number);
        let put = PutRequest { key: key.clone().into(), value: value.into(), ..PutRequest::default() };
        let range = RangeRequest { key: key.into(), ..RangeRequest::default() };
        let txn = TxnRequest {
            compare: vec![compare],
            success: vec![RequestOp { request: Some(Op::RequestPut(put)) }],
            failure: vec![RequestOp { request: Some(Op::RequestRange(range)) }],
        };
        let reply = self.kv.txn(txn).await.context("write over what was seen")?.into_inner();
        if reply.succeeded {
            store_max_revision(
                &self.shared.newest,
                reply.header.context("an answer without a header")?.revision,
            );
            increment_counter(&self.shared.writes);
        } else {
            increment_counter(&self.shared.conflicts);
        }
        Ok(())
    }
}

/// Lists all objects in pages at the revision of the first page. Returns them with that revision.
pub(crate) async fn list_with_retry(kv: &mut KvClient<Channel>) -> anyhow::Result<(ObjectCache, i64)> {
    loop {
        match list_pages(kv).await {
            Err(status) if status.code() == Code::OutOfRange => {}
            result => return result.context("list"),
        }
    }
}

async fn list_pages(kv: &mut KvClient<Channel>) -> Result<(ObjectCache, i64), tonic::Status> {
    let mut state = ObjectCache::new();
    let mut from = PREFIX.as_bytes().to_vec();
    let mut revision = 0;
    loop {
        let reply;
        (reply, revision) = read_page(kv, &from, revision).await?;
        for pair in reply.kvs {
            from = [pair.key.as_ref(), &[0]].concat();
            state.insert(pair.key.to_vec(), (pair.value.to_vec(), pair.mod_revision));
        }
        if !reply.more {
            return Ok((state, revision));
        }
    }
}

/// Reads one page. Returns the revision for the following pages.
async fn read_page(
    kv: &mut KvClient<Channel>,
    from: &[u8],
    revision: i64,
) -> Result<(RangeResponse, i64), tonic::Status> {
    let request = RangeRequest {
        key: from.to_vec().into(),
        range_end: PREFIX_END.into(),
        limit: PAGE_SIZE,
        revision,
        ..RangeRequest::default()
    };
    let page = kv.range(request).await?.into_inner();
    let first = page.header.as_ref().map_or(0, |header| header.revision);
    Ok((page, if revision == 0 { first } else { revision }))
}

/// The key of an object.
pub(crate) fn object_key(object: usize) -> String {
    format!("{PREFIX}pod-{object:05}")
}
