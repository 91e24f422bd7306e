//! The clients of v3: writers of busy and of quiet keys, their watchers, and the holder of a lock.

use std::collections::BTreeMap;

use ::tests::client::runtime;
use anyhow::{Context as _, ensure};
use bytes::Bytes;
use client::{Call, Client, Watch, keep_alive_once, prefix_end};
use proto::etcdserverpb::{
    LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, WatchCreateRequest,
    request_op,
};
use proto::v3lockpb::LockRequest;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::site::{QUIET, Site};
use super::{REQUEST_TIMEOUT, TIMEOUT, repeat};

pub(super) const BUSY: &str = "busy/";
const BUSY_KEYS: u64 = 8;
/// Two jumps fit into it.
const LOCK_TTL_SECONDS: i64 = 1800;
/// With this much each hour, the WAL reaches the size that a member keeps within three days.
const WAL_FILLER_BYTES: usize = 1_400_000;

/// Repeats a request until it succeeds, because a jump ends all that is in flight within the cluster.
pub(super) fn call<C: Call>(client: &Client, request: &C) -> anyhow::Result<C::Reply> {
    repeat(|| Ok(runtime().block_on(client.call(request.clone(), Some(REQUEST_TIMEOUT)))?)).context(C::PATH)
}

pub(super) fn list(client: &Client, prefix: &'static str) -> anyhow::Result<RangeResponse> {
    call(
        client,
        &RangeRequest { key: prefix.into(), range_end: prefix_end(prefix.as_bytes()), ..Default::default() },
    )
}

/// Follows a prefix, and fails if it misses a version of a key.
struct Watcher {
    name: String,
    revision: watch::Receiver<i64>,
    task: JoinHandle<anyhow::Result<()>>,
}

impl Watcher {
    fn start(client: &Client, prefix: &'static str, way: &str) -> Self {
        let (client, (seen, revision)) = (client.clone(), watch::channel(0));
        let range_end = prefix_end(prefix.as_bytes());
        let create = WatchCreateRequest {
            key: prefix.into(),
            range_end,
            start_revision: 1,
            progress_notify: true,
            ..Default::default()
        };
        let task = runtime().spawn(async move {
            let (mut watch, mut versions) = (Watch::open(&client, create), BTreeMap::new());
            loop {
                let response = watch.next().await.context("it has ended")??;
                ensure!(!response.canceled, "it was canceled: {response:?}");
                for pair in response.events.into_iter().filter_map(|event| event.kv) {
                    let before = versions.insert(pair.key.to_vec(), pair.version).unwrap_or(0);
                    ensure!(
                        pair.version == before + 1,
                        "version {} of {:?} follows {before}",
                        pair.version,
                        pair.key
                    );
                    ensure!(
                        seen.send_replace(pair.mod_revision) < pair.mod_revision,
                        "a revision has gone back"
                    );
                }
            }
        });
        Self { name: format!("the watch of {prefix} at {way}"), revision, task }
    }

    fn wait_for(&mut self, revision: i64) -> anyhow::Result<()> {
        let waited = runtime().block_on(async {
            let has_ended = tokio::time::timeout(TIMEOUT, self.revision.wait_for(|seen| *seen >= revision))
                .await?
                .is_err();
            if has_ended { (&mut self.task).await? } else { Ok(()) }
        });
        waited.with_context(|| format!("{} does not get revision {revision}", self.name))
    }
}

pub(super) struct V3Clients {
    pub(super) direct: Client,
    proxied: Client,
    busy_watchers: [Watcher; 2],
    quiet_watchers: [Watcher; 2],
    lock_lease: i64,
    lock_key: Bytes,
    value_bytes: usize,
    /// The acknowledged value of each busy key.
    pub(super) values: BTreeMap<Bytes, Bytes>,
}

impl V3Clients {
    pub(super) fn start(site: &Site) -> anyhow::Result<Self> {
        let (direct, proxied) = (site.client(&site.urls)?, site.proxy_client()?);
        let lock_lease = call(&direct, &LeaseGrantRequest { ttl: LOCK_TTL_SECONDS, id: 0 })?.id;
        let lock_key = call(&proxied, &LockRequest { name: "lock".into(), lease: lock_lease })?.key;
        let [busy_watchers, quiet_watchers] = [BUSY, QUIET].map(|prefix| {
            [Watcher::start(&direct, prefix, "a member"), Watcher::start(&proxied, prefix, "the proxy")]
        });
        // Without compaction, the data has to grow. With it, there must be enough to show if it does.
        let value_bytes = if site.options.compacts() { 16 << 10 } else { 16 };
        Ok(Self {
            direct,
            proxied,
            busy_watchers,
            quiet_watchers,
            lock_lease,
            lock_key,
            value_bytes,
            values: BTreeMap::new(),
        })
    }

    pub(super) fn run_round(&mut self, round: u64) -> anyhow::Result<()> {
        let (writer, reader) = if round.is_multiple_of(2) {
            (&self.direct, &self.proxied)
        } else {
            (&self.proxied, &self.direct)
        };
        let key = Bytes::from(format!("{BUSY}{}", round % BUSY_KEYS));
        let found = call(reader, &RangeRequest { key: key.clone(), ..Default::default() })?.kvs;
        ensure!(
            found.first().map(|pair| &pair.value) == self.values.get(&key),
            "the last write of {key:?} is lost"
        );
        let mut value = vec![0; self.value_bytes];
        rand::fill(&mut value[..]);
        let put = PutRequest { key, value: value.into(), ..Default::default() };
        let revision = call(writer, &put)?.header.unwrap_or_default().revision;
        self.values.insert(put.key, put.value);
        self.busy_watchers.iter_mut().try_for_each(|watcher| watcher.wait_for(revision))?;

        let renewal = async || {
            tokio::time::timeout(REQUEST_TIMEOUT, keep_alive_once(writer, self.lock_lease, None)).await
        };
        let renewed =
            repeat(|| Ok(runtime().block_on(renewal())??)).context("the lock's lease is not renewed")?;
        ensure!(
            renewed.ttl > 0 && list(reader, "lock/")?.kvs.iter().map(|pair| &pair.key).eq([&self.lock_key]),
            "the lock is lost"
        );
        Ok(())
    }

    /// Sends a large put in the branch of a transaction that is not taken, so that only the WAL grows.
    pub(super) fn fill_wal(&self) -> anyhow::Result<()> {
        let put = PutRequest {
            key: "unused".into(),
            value: vec![0; WAL_FILLER_BYTES].into(),
            ..Default::default()
        };
        let failure = vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
        call(&self.direct, &TxnRequest { failure, ..Default::default() }).map(drop)
    }

    /// Returns the key.
    pub(super) fn write_quiet_key(&mut self, day: u32) -> anyhow::Result<String> {
        let key = format!("{QUIET}{day}");
        let revision = call(&self.direct, &PutRequest { key: key.clone().into(), ..Default::default() })?
            .header
            .unwrap_or_default()
            .revision;
        self.quiet_watchers.iter_mut().try_for_each(|watcher| watcher.wait_for(revision))?;
        Ok(key)
    }
}
