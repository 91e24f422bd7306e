//! The large operations of the training run, each with its data and a check of its result. They run in a fixed order on one server.

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    DefragmentRequest, DeleteRangeRequest, HashKvRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
    RequestOp, SnapshotRequest, TxnRequest, WatchCreateRequest,
};

use crate::compare::cases::LoadCase;
use crate::compare::server::{self, ServerProcess};
use crate::compare::suite::client::{
    Client, WatchStream, header_revision, prefix_range, prefix_range_request, prefix_watch_request, put_op,
};
use crate::load;
use crate::stream::HttpConnection;
use crate::workload::{LoadKind, Rng};

const VALUE_BYTES: usize = 256;
/// Small enough that the largest big transaction fits into etcd's request limit of 1.5 MiB.
const TXN_VALUE_BYTES: usize = 32;
const LONG_KEY_BYTES: usize = 1000;
/// Puts per transaction while data is written.
const BATCH_KEYS: u64 = 100;
const PAGE_KEYS: i64 = 500;
const LEASE_SECONDS: i64 = 3600;

/// Runs all operations at the size of `keys`.
pub(super) async fn run_all(server: &ServerProcess, keys: u64) -> Result<()> {
    let data = Dataset { server, client: Client::connect(&server.client_address(), None).await?, keys };
    // First, so that its compaction has no other history to delete.
    run_range_after_deletes(&data).await?;
    let written = data.write_keys("/data", 0, 0).await?;
    data.write_keys("/data", 0, 0).await?;
    data.wait_until_idle().await?;
    run_ranges(&data, written.1).await?;
    run_watches(&data, written.0).await?;
    run_maintenance(&data).await?;
    run_writes(&data).await?;
    run_v2_requests(&data).await?;
    run_long_keys(&data).await
}

/// A server with a connection, and the size of the operations.
struct Dataset<'a> {
    server: &'a ServerProcess,
    client: Client,
    keys: u64,
}

/// A key that is padded with random letters to at least `bytes`.
fn padded_key(prefix: &str, number: u64, bytes: usize) -> Bytes {
    let mut key = format!("{prefix}/{number:08}").into_bytes();
    let mut random = Rng(number);
    key.resize_with(key.len().max(bytes), || b'a' + random.next_below(26) as u8);
    key.into()
}

fn random_value(number: u64, bytes: usize) -> Bytes {
    let mut random = Rng(number);
    (0..bytes / size_of::<u64>()).flat_map(|_| random.next_below(u64::MAX).to_le_bytes()).collect()
}

impl Dataset<'_> {
    /// Lets the background work of a write end, so that it is part of the profile.
    async fn wait_until_idle(&self) -> Result<()> {
        server::wait_until_briefly_idle(std::slice::from_ref(self.server)).await
    }

    /// Executes `success` in one transaction; returns its revision.
    async fn commit_txn(&self, success: Vec<RequestOp>) -> Result<i64> {
        let count = success.len();
        let response =
            self.client.kv_client().txn(TxnRequest { success, ..TxnRequest::default() }).await?.into_inner();
        ensure!(response.responses.len() == count, "a transaction lacks responses");
        header_revision(response.header)
    }

    fn key_batches(&self) -> impl Iterator<Item = std::ops::Range<u64>> {
        (0..self.keys).step_by(BATCH_KEYS as usize).map(|first| first..self.keys.min(first + BATCH_KEYS))
    }

    /// Writes all keys under `prefix` in order; returns the first and the last revision.
    async fn write_keys(&self, prefix: &str, key_bytes: usize, lease: i64) -> Result<(i64, i64)> {
        let mut revisions = Vec::new();
        for batch in self.key_batches() {
            let puts = batch.map(|number| {
                put_op(padded_key(prefix, number, key_bytes), random_value(number, VALUE_BYTES), lease)
            });
            revisions.push(self.commit_txn(puts.collect()).await?);
        }
        revisions.first().copied().zip(revisions.last().copied()).context("there are no keys")
    }

    async fn expect_range_count(&self, request: RangeRequest, pairs: u64) -> Result<()> {
        let response = self.client.range(request).await?;
        let found = (response.count as u64, response.kvs.len() as u64);
        ensure!(found == (self.keys, pairs), "the count is {}, with {} pairs", found.0, found.1);
        Ok(())
    }

    /// Checks that the first key of the queue at `revision` is the item `number`.
    async fn expect_first_queue_key(&self, revision: i64, number: u64) -> Result<()> {
        let response =
            self.client.range(RangeRequest { limit: 1, revision, ..prefix_range_request("/queue") }).await?;
        let first = response.kvs.first().context("the queue is empty")?;
        ensure!(first.key == padded_key("/queue", number, 0), "the queue does not start with item {number}");
        Ok(())
    }

    async fn delete_range(&self, (key, range_end): (Bytes, Bytes), count: u64) -> Result<()> {
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        let deleted = self.client.kv_client().delete_range(request).await?.into_inner().deleted;
        ensure!(deleted as u64 == count, "{deleted} keys were deleted instead of {count}");
        Ok(())
    }
}

/// Receives `count` events in the order of their revisions, of which `with_previous` have a previous value.
async fn expect_events(watch: &mut WatchStream, count: u64, with_previous: u64) -> Result<()> {
    let (mut events, mut previous, mut revision) = (0, 0, 0);
    while events < count {
        for event in watch.next_events().await? {
            let next = event.kv.context("an event has no key")?.mod_revision;
            ensure!(next >= revision, "events are out of order");
            revision = next;
            events += 1;
            previous += u64::from(event.prev_kv.is_some());
        }
    }
    ensure!(
        (events, previous) == (count, with_previous),
        "{events} events, {previous} with a previous value"
    );
    Ok(())
}

/// A queue through which all keys have passed, so that its head is behind that many deleted keys.
async fn run_range_after_deletes(data: &Dataset<'_>) -> Result<()> {
    let item = |number| padded_key("/queue", number, 0);
    let mut old = (0, 0);
    for batch in data.key_batches() {
        let first = batch.start;
        let consume = DeleteRangeRequest {
            key: item(first.saturating_sub(BATCH_KEYS)),
            range_end: item(first),
            prev_kv: false,
        };
        let consume =
            (first > 0).then_some(RequestOp { request: Some(Request::RequestDeleteRange(consume)) });
        let puts = batch.map(|number| put_op(item(number), random_value(number, VALUE_BYTES), 0));
        let revision = data.commit_txn(puts.chain(consume).collect()).await?;
        if first <= data.keys / 2 {
            old = (revision, first);
        }
    }
    let head = data.key_batches().last().context("there are no keys")?.start;
    data.wait_until_idle().await?;
    let cycles = async {
        for at in 0..data.keys / 100 {
            let put = PutRequest {
                key: item(data.keys + at),
                value: random_value(at, VALUE_BYTES),
                ..PutRequest::default()
            };
            data.client.kv_client().put(put).await?;
            data.delete_range((item(head + at), Bytes::new()), 1).await?;
            data.expect_first_queue_key(0, head + at + 1).await?;
        }
        anyhow::Ok(())
    };
    cycles.await.context("queue: put, delete, get first")?;
    data.wait_until_idle().await?;
    data.expect_first_queue_key(old.0, old.1).await.context("queue: get first at an old revision")?;
    let revision = data.client.current_revision().await?;
    data.client.compact(revision, true).await.context("queue: physical compaction")?;
    data.wait_until_idle().await
}

/// `old` is a revision at which all keys had their first version.
async fn run_ranges(data: &Dataset<'_>, old: i64) -> Result<()> {
    let all = || prefix_range_request("/data");
    data.expect_range_count(all(), data.keys).await.context("range")?;
    data.expect_range_count(RangeRequest { keys_only: true, ..all() }, data.keys)
        .await
        .context("range, keys only")?;
    data.expect_range_count(RangeRequest { count_only: true, ..all() }, 0)
        .await
        .context("range, count only")?;
    let list = async {
        let mut listed = 0;
        let pages = data.client.range_in_pages(
            RangeRequest { limit: PAGE_KEYS, revision: old, ..all() },
            |_, page| {
                ensure!(page.kvs.iter().all(|pair| pair.version == 1), "a page has a newer version");
                listed += page.kvs.len() as u64;
                Ok(())
            },
        );
        pages.await?;
        ensure!(listed == data.keys, "{listed} keys were listed");
        anyhow::Ok(())
    };
    list.await.context("list in pages of 500 at an old revision")
}

/// Each key was written twice since `start_revision`.
async fn run_watches(data: &Dataset<'_>, start_revision: i64) -> Result<()> {
    let catch_up = async |create, count, with_previous| {
        let mut watch = data.client.watch(WatchCreateRequest { start_revision, ..create }).await?;
        expect_events(&mut watch, count, with_previous).await
    };
    // The last key, so that its second event is at the end of the history.
    let narrow = |prev_kv| WatchCreateRequest {
        key: padded_key("/data", data.keys - 1, 0),
        prev_kv,
        ..WatchCreateRequest::default()
    };
    catch_up(narrow(false), 2, 0).await.context("watch of one key from an old revision")?;
    catch_up(narrow(true), 2, 1).await.context("watch of one key from an old revision, prev_kv")?;
    let wide = WatchCreateRequest { prev_kv: false, ..prefix_watch_request("/data") };
    catch_up(wide, 2 * data.keys, 0).await.context("prefix watch from an old revision")
}

async fn run_maintenance(data: &Dataset<'_>) -> Result<()> {
    data.client.maintenance_client().hash_kv(HashKvRequest { revision: 0 }).await.context("hashkv")?;
    let snapshot = async {
        let mut chunks = data.client.maintenance_client().snapshot(SnapshotRequest {}).await?.into_inner();
        let mut bytes = 0;
        while let Some(chunk) = chunks.message().await? {
            bytes += chunk.blob.len();
        }
        ensure!(bytes >= data.keys as usize * VALUE_BYTES, "the snapshot has only {bytes} bytes");
        anyhow::Ok(())
    };
    snapshot.await.context("snapshot")?;
    data.wait_until_idle().await?;
    data.client.maintenance_client().defragment(DefragmentRequest {}).await.context("defragment")?;
    data.wait_until_idle().await
}

async fn run_writes(data: &Dataset<'_>) -> Result<()> {
    let lease = data.client.grant_lease(LEASE_SECONDS).await?;
    data.write_keys("/leased", 0, lease).await?;
    data.write_keys("/watched", 0, 0).await?;
    data.wait_until_idle().await?;

    let puts = (0..data.keys / 10)
        .map(|number| put_op(padded_key("/txn", number, 0), random_value(number, TXN_VALUE_BYTES), 0));
    let puts = puts.collect();
    data.commit_txn(puts).await.context("large transaction")?;
    data.wait_until_idle().await?;
    data.delete_range(prefix_range("/data"), data.keys).await.context("prefix delete")?;
    data.wait_until_idle().await?;

    let mut watch = data.client.watch(prefix_watch_request("/watched")).await?;
    let watched = async {
        let events = expect_events(&mut watch, data.keys, data.keys);
        tokio::try_join!(data.delete_range(prefix_range("/watched"), data.keys), events).map(drop)
    };
    watched.await.context("prefix delete under a prev_kv watch")?;
    data.wait_until_idle().await?;
    drop(watch);

    data.client
        .lease_client()
        .lease_revoke(LeaseRevokeRequest { id: lease })
        .await
        .context("lease revoke")?;
    data.wait_until_idle().await?;
    let left =
        data.client.range(RangeRequest { count_only: true, ..prefix_range_request("/leased") }).await?.count;
    ensure!(left == 0, "{left} keys have outlived their lease");
    Ok(())
}

async fn run_long_keys(data: &Dataset<'_>) -> Result<()> {
    data.write_keys("/long", LONG_KEY_BYTES, 0).await?;
    data.wait_until_idle().await?;
    data.delete_range(prefix_range("/long"), data.keys).await.context("prefix delete, keys of 1 KB")?;
    data.wait_until_idle().await
}

async fn run_v2_requests(data: &Dataset<'_>) -> Result<()> {
    let (keys, authority) = (data.keys, data.server.client_address());
    let list = LoadCase { keys, value_bytes: VALUE_BYTES, ..LoadCase::new(LoadKind::V2List, 1) };
    load::prefill_keys(&list.workload(1, vec![authority.clone()]), false).await?;
    data.wait_until_idle().await?;
    let mut http = HttpConnection::connect(&authority).await?;
    let target = "/v2/keys/bench?recursive=true";
    let get = async {
        let response = http.send("GET", target).await?;
        ensure!(
            response.body_bytes >= keys as usize * VALUE_BYTES,
            "the list has only {} bytes",
            response.body_bytes
        );
        anyhow::Ok(())
    };
    get.await.context("v2 recursive get")?;
    let delete = async {
        let failure = http.send("DELETE", target).await?.failure;
        failure.map_or(Ok(()), |text| Err(anyhow::anyhow!(text)))
    };
    delete.await.context("v2 recursive delete")?;
    data.wait_until_idle().await?;
    let failure = http.send("GET", target).await?.failure;
    ensure!(failure.is_some_and(|text| text.starts_with("HTTP 404")), "the v2 directory still exists");
    Ok(())
}
