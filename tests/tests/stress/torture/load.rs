//! Writers over gRPC and v2, each with its own keys, which write until the process is killed.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use ::tests::{StandaloneServer, http1, until};
use anyhow::{Context, ensure};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};
use tonic::transport::{Channel, Endpoint};

use crate::torture::write_tracker::{PendingWrite, RecoveredData, WriteTracker, parse_number};

/// Number of writers over gRPC, and over v2.
const WRITERS: usize = 8;
const V2_WRITERS: usize = 2;

/// Number of keys per writer. A low number means that keys are often overwritten and deleted.
const KEYS: usize = 24;

/// Timeout for the load to reach its goal, and for a response.
const TIMEOUT: Duration = Duration::from_secs(30);

/// State that the writers share.
struct WriterState {
    ledger: Mutex<WriteTracker>,
    acknowledged: AtomicU64,
    violation: Mutex<Option<anyhow::Error>>,
}

impl WriterState {
    fn acknowledge(&self, write: PendingWrite, at: u64) {
        let result = self.ledger.lock().expect("no writer panics holding this").acknowledge(write, at);
        if let Err(error) = result {
            self.violation.lock().expect("no writer panics holding this").get_or_insert(error);
        }
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
    }

    fn add_pending(&self, write: PendingWrite) {
        self.ledger.lock().expect("no writer panics holding this").add_pending(write);
    }

    fn key_exists(&self, key: &str) -> bool {
        self.ledger.lock().expect("no writer panics holding this").acknowledged_key_state(key).is_some()
    }
}

/// Writes until `goal` writes are acknowledged, then kills the process. Returns the number of acknowledged writes.
pub(crate) fn write_until_killed(
    node: &mut StandaloneServer,
    ledger: &mut WriteTracker,
    seed: u64,
    goal: u64,
) -> anyhow::Result<u64> {
    let shared = Arc::new(WriterState {
        ledger: Mutex::new(std::mem::take(ledger)),
        acknowledged: AtomicU64::new(0),
        violation: Mutex::new(None),
    });
    let address = node.address();
    let runtime = build_runtime()?;
    let channel = runtime.block_on(connect(address))?;
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let rng = StdRng::seed_from_u64(seed.wrapping_add(writer as u64));
            runtime.spawn(run_v3_writer(KvClient::new(channel.clone()), Arc::clone(&shared), writer, rng))
        })
        .collect();
    let v2_writers: Vec<_> = (0..V2_WRITERS)
        .map(|writer| {
            let shared = Arc::clone(&shared);
            thread::spawn(move || run_v2_writer(address, &shared, writer, seed))
        })
        .collect();
    let reached = until(TIMEOUT, || (shared.acknowledged.load(Ordering::Relaxed) >= goal).then_some(()));
    let alive = node.is_running();
    node.kill()?;
    runtime.block_on(async {
        for writer in writers {
            writer.await.context("a writer")?;
        }
        anyhow::Ok(())
    })?;
    for writer in v2_writers {
        ensure!(writer.join().is_ok(), "a v2 writer panicked");
    }
    *ledger = std::mem::take(&mut *shared.ledger.lock().expect("every writer has ended"));
    ensure!(alive, "the process exited before it was killed; its log:\n{}", node.log_tail());
    let acknowledged = shared.acknowledged.load(Ordering::Relaxed);
    ensure!(reached.is_some(), "only {acknowledged} of {goal} writes were acknowledged within {TIMEOUT:?}");
    match shared.violation.lock().expect("every writer has ended").take() {
        Some(error) => Err(error),
        None => Ok(acknowledged),
    }
}

/// Compacts the history up to a revision.
pub(crate) fn compact(address: SocketAddr, revision: u64) -> anyhow::Result<()> {
    build_runtime()?.block_on(async {
        let revision = i64::try_from(revision).context("a revision that fits")?;
        let request = CompactionRequest { revision, physical: false };
        KvClient::new(connect(address).await?).compact(request).await.context("compact")?;
        Ok(())
    })
}

/// Reads all data of a server.
pub(crate) fn read_recovered_data(address: SocketAddr) -> anyhow::Result<RecoveredData> {
    let request = RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..RangeRequest::default() };
    let reply = build_runtime()?.block_on(async {
        anyhow::Ok(KvClient::new(connect(address).await?).range(request).await.context("range")?.into_inner())
    })?;
    let mut found = RecoveredData {
        revision: require_revision(reply.header.map(|header| header.revision))?,
        ..RecoveredData::default()
    };
    for pair in reply.kvs {
        let at = require_revision(Some(pair.mod_revision))?;
        found.keys.insert(lossy_text(&pair.key), (lossy_text(&pair.value), at));
    }
    let request = http1::encode_request("GET", "/v2/keys/?recursive=true&quorum=true", &[], None);
    let reply = http1::send_on_new_connection(address, &request, TIMEOUT).context("list the v2 keyspace")?;
    ensure!(reply.status == 200, "listing the v2 keyspace returns {}: {}", reply.status, reply.body_text());
    found.v2_index = parse_number(reply.header("x-etcd-index"), "X-Etcd-Index")?;
    let root: Value = serde_json::from_slice(&reply.body).context("the listing is JSON")?;
    collect_v2_nodes(root.get("node").unwrap_or(&Value::Null), &mut found);
    Ok(found)
}

fn collect_v2_nodes(node: &Value, found: &mut RecoveredData) {
    if let (Some(key), Some(value), Some(at)) = (
        node.get("key").and_then(Value::as_str),
        node.get("value").and_then(Value::as_str),
        node.get("modifiedIndex").and_then(Value::as_u64),
    ) {
        found.keys.insert(key.to_owned(), (value.to_owned(), at));
    }
    for child in node.get("nodes").and_then(Value::as_array).into_iter().flatten() {
        collect_v2_nodes(child, found);
    }
}

async fn run_v3_writer(
    mut client: KvClient<Channel>,
    shared: Arc<WriterState>,
    writer: usize,
    mut rng: StdRng,
) {
    loop {
        let first = writer_key("", writer, rng.random_range(0..KEYS));
        let second = writer_key("", writer, rng.random_range(0..KEYS));
        let value = rng.random::<u64>().to_string();
        let write: PendingWrite = match rng.random_range(0..10) {
            0 | 1 if shared.key_exists(&first) => vec![(first, None)],
            2 | 3 if first != second => vec![(first, Some(value.clone())), (second, Some(value))],
            _ => vec![(first, Some(value))],
        };
        match send_write(&mut client, &write).await {
            Some(revision) => shared.acknowledge(write, revision),
            None => return shared.add_pending(write),
        }
    }
}

/// Sends a write. Returns the revision at which it was acknowledged.
async fn send_write(client: &mut KvClient<Channel>, write: &PendingWrite) -> Option<u64> {
    let header = match write.as_slice() {
        [(key, Some(value))] => client.put(put_request(key, value)).await.ok()?.into_inner().header,
        [(key, None)] => {
            let request = DeleteRangeRequest { key: key.clone().into(), ..DeleteRangeRequest::default() };
            client.delete_range(request).await.ok()?.into_inner().header
        }
        writes => {
            let puts = writes.iter().filter_map(|(key, value)| Some(put_request(key, value.as_ref()?)));
            let success = puts.map(|put| RequestOp { request: Some(Op::RequestPut(put)) }).collect();
            client.txn(TxnRequest { success, ..TxnRequest::default() }).await.ok()?.into_inner().header
        }
    };
    require_revision(header.map(|header| header.revision)).ok()
}

fn put_request(key: &str, value: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..PutRequest::default() }
}

fn run_v2_writer(address: SocketAddr, shared: &WriterState, writer: usize, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed.wrapping_sub(writer as u64).wrapping_sub(1));
    loop {
        let key = writer_key("/", writer, rng.random_range(0..KEYS));
        let remove = shared.key_exists(&key) && rng.random_range(0..5) == 0;
        let value = rng.random::<u64>().to_string();
        let target = format!("/v2/keys{key}");
        let request = if remove {
            http1::encode_request("DELETE", &target, &[], None)
        } else {
            http1::encode_request("PUT", &target, &[], Some(format!("value={value}").as_bytes()))
        };
        let write = vec![(key, (!remove).then_some(value))];
        let reply =
            http1::send_on_new_connection(address, &request, TIMEOUT).ok().filter(|reply| reply.status < 300);
        let at = reply.and_then(|reply| {
            let body: Value = serde_json::from_slice(&reply.body).ok()?;
            body.get("node")?.get("modifiedIndex")?.as_u64()
        });
        match at {
            Some(at) => shared.acknowledge(write, at),
            None => return shared.add_pending(write),
        }
    }
}

fn writer_key(prefix: &str, writer: usize, number: usize) -> String {
    format!("{prefix}writer-{writer}-key-{number}")
}

fn require_revision(revision: Option<i64>) -> anyhow::Result<u64> {
    u64::try_from(revision.context("an answer without a header")?).context("a revision below zero")
}

fn lossy_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn build_runtime() -> anyhow::Result<Runtime> {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().context("a runtime")
}

async fn connect(address: SocketAddr) -> anyhow::Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).context("an address")?.timeout(TIMEOUT);
    endpoint.connect().await.context("connect")
}
