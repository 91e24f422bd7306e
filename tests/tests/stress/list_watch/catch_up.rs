//! Ten thousand watches start at an old revision: each must get every event of its key once and in order, while
//! another client keeps writing.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, program_under_test};
use ::tests::{Cluster, client};
use anyhow::{Context, ensure};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

/// Number of streams, and of watches per stream.
const STREAMS: usize = 10;
const WATCHES: usize = 1000;

/// Number of watched keys, and of writes per key.
const KEYS: usize = 500;
const WRITES: usize = 10;

/// Keys written by one transaction.
const BATCH: usize = 100;

/// Timeout for the whole test.
const TIMEOUT: Duration = Duration::from_mins(3);

#[test]
fn ten_thousand_watchers_catch_up() {
    let cluster =
        Cluster::start(&ClusterConfig::new(&program_under_test().expect("a program"), 1)).expect("it starts");
    let run = client::runtime().block_on(async {
        tokio::time::timeout(TIMEOUT, check_watchers_catch_up(&cluster)).await.context("it takes too long")?
    });
    run.unwrap_or_else(|error| panic!("{error:#}"));
    cluster.mark_passed().expect("the end");
}

async fn check_watchers_catch_up(cluster: &Cluster) -> anyhow::Result<()> {
    let address = cluster.member(0).address();
    let channel = client::lazy_channel(address, TIMEOUT)?;
    let mut kv = KvClient::new(channel);
    for _ in 0..WRITES {
        for first in (0..KEYS).step_by(BATCH) {
            let success = (first..first + BATCH)
                .map(|key| RequestOp { request: Some(Op::RequestPut(put_request(key))) });
            kv.txn(TxnRequest { success: success.collect(), ..TxnRequest::default() })
                .await
                .context("write")?;
        }
    }
    let done = Arc::new(AtomicBool::new(false));
    let beside = tokio::spawn(put_until_done(client::lazy_channel(address, TIMEOUT)?, Arc::clone(&done)));
    let mut streams = Vec::new();
    for _ in 0..STREAMS {
        streams.push(tokio::spawn(check_watch_stream(client::lazy_channel(address, TIMEOUT)?)));
    }
    for stream in streams {
        stream.await.context("a stream panicked")??;
    }
    done.store(true, Ordering::Relaxed);
    beside.await.context("the writing client panicked")?
}

/// Runs one stream with its watches. Each must get all writes of its key in order.
async fn check_watch_stream(channel: Channel) -> anyhow::Result<()> {
    let (requests, receiver) = mpsc::channel(WATCHES);
    for watch in 0..WATCHES {
        let create = WatchCreateRequest {
            key: key_name(watch % KEYS).into(),
            start_revision: 1,
            watch_id: i64::try_from(watch).context("a small number")? + 1,
            ..WatchCreateRequest::default()
        };
        requests.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).await?;
    }
    let mut client = WatchClient::new(channel);
    let mut stream = client.watch(ReceiverStream::new(receiver)).await.context("watch")?.into_inner();
    let mut seen: HashMap<i64, i64> = HashMap::new();
    let mut complete = 0;
    while complete < WATCHES {
        let message = stream.message().await?.context("the stream ended")?;
        ensure!(!message.canceled, "canceled: {}", message.cancel_reason);
        let watch = message.watch_id;
        for event in message.events {
            let pair = event.kv.context("an event without a key")?;
            let key = usize::try_from(watch - 1).context("a watch that was asked for")? % KEYS;
            ensure!(pair.key == key_name(key).as_bytes(), "watch {watch} sees another key");
            let version = seen.entry(watch).or_default();
            ensure!(pair.version == *version + 1, "watch {watch} sees {} after {version}", pair.version);
            *version = pair.version;
            complete += usize::from(pair.version == WRITES as i64);
        }
    }
    Ok(())
}

/// Puts keys one after the other until `done` is set.
async fn put_until_done(channel: Channel, done: Arc<AtomicBool>) -> anyhow::Result<()> {
    let mut kv = KvClient::new(channel);
    let mut puts = 0;
    while !done.load(Ordering::Relaxed) {
        let request = PutRequest { key: "beside".into(), value: "x".into(), ..PutRequest::default() };
        kv.put(request).await.context("a concurrent put")?;
        puts += 1;
    }
    ensure!(puts > 0, "nothing was put meanwhile");
    Ok(())
}

fn put_request(key: usize) -> PutRequest {
    PutRequest { key: key_name(key).into(), value: "value".into(), ..PutRequest::default() }
}

fn key_name(key: usize) -> String {
    format!("crowd/{key:05}")
}
