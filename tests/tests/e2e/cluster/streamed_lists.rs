//! The lists of Kubernetes 1.37 across a stop of a member. They use `RangeStream`, which Go's client does not repeat, so every
//! error reaches the user of the API server, or makes it fill a watch cache again.
//!
//! The API server has one connection per member for its lists and watches. It fills a watch cache with one stream without a
//! limit. A list in pages has one stream per page, and the later pages start after the last key, at the first page's revision.

use std::error::Error as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use ::tests::client::runtime;
use ::tests::cluster::{ClusterConfig, Member};
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context as _, ensure};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    PutRequest, RangeRequest, RangeResponse, RangeStreamResponse, RequestOp, TxnRequest, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tonic::transport::{Channel, Endpoint};
use tonic::{Status, Streaming};

const TIMEOUT: Duration = Duration::from_mins(1);

const PREFIX: &str = "/registry/pods/";
const PREFIX_END: &str = "/registry/pods0";
const PODS: usize = 1200;
const POD_BYTES: usize = 6000;
const PODS_PER_TXN: usize = 100;
/// The page size of kubectl and of client-go's pager.
const PAGE: usize = 500;

/// A page is far larger than this, so the member cannot have sent it before the client reads it.
const STREAM_WINDOW_BYTES: u32 = 64 << 10;

fn pod_key(number: usize) -> String {
    format!("{PREFIX}default/pod-{number:05}")
}

fn pod_value(number: usize) -> String {
    format!("{number:05}").repeat(POD_BYTES / 5)
}

/// Returns the cluster and its revision.
fn start_with_pods(size: usize, pods: usize) -> anyhow::Result<(Cluster, i64)> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, size))?;
    let leader = cluster.wait_leader()?;
    let (mut client, mut revision) = (KvClient::new(connect(cluster.member(leader))?), 0);
    for numbers in (0..pods).collect::<Vec<_>>().chunks(PODS_PER_TXN) {
        let puts = numbers.iter().map(|number| {
            let (key, value) = (pod_key(*number).into(), pod_value(*number).into());
            RequestOp {
                request: Some(Request::RequestPut(PutRequest { key, value, ..PutRequest::default() })),
            }
        });
        let txn = TxnRequest { success: puts.collect(), ..TxnRequest::default() };
        revision = runtime().block_on(client.txn(txn))?.into_inner().header.context("no header")?.revision;
    }
    Ok((cluster, revision))
}

fn connect(member: &Member) -> anyhow::Result<Channel> {
    let endpoint = Endpoint::from_shared(member.setup.client_url())?;
    Ok(runtime().block_on(endpoint.initial_stream_window_size(STREAM_WINDOW_BYTES).connect())?)
}

/// The request for the pods from the number `first` on. A `limit` of 0 means all, and a `revision` of 0 the current one.
fn list_request(first: usize, limit: usize, revision: i64) -> RangeRequest {
    let key = first.checked_sub(1).map_or(PREFIX.to_owned(), |last| pod_key(last) + "\0");
    RangeRequest {
        key: key.into(),
        range_end: PREFIX_END.into(),
        limit: limit as i64,
        revision,
        ..RangeRequest::default()
    }
}

/// A list whose first chunk has arrived.
struct List {
    chunks: Vec<RangeResponse>,
    stream: Streaming<RangeStreamResponse>,
}

impl List {
    async fn begin(channel: &Channel, request: RangeRequest) -> Result<Self, Status> {
        let mut stream = KvClient::new(channel.clone()).range_stream(request).await?.into_inner();
        let first = stream.message().await?.and_then(|chunk| chunk.range_response);
        Ok(Self { chunks: Vec::from_iter(first), stream })
    }

    /// Reads the rest. It must be the pods from `first` on, up to the `limit`, of `total` pods. Returns the header's revision.
    async fn finish(mut self, first: usize, limit: usize, total: usize) -> anyhow::Result<i64> {
        while let Some(chunk) = timeout(TIMEOUT, self.stream.message())
            .await?
            .with_context(|| format!("the list from pod {first} broke after {} chunks", self.chunks.len()))?
        {
            self.chunks.push(chunk.range_response.context("an empty message")?);
        }
        let end = if limit == 0 { total } else { total.min(first + limit) };
        let found =
            self.chunks.iter().flat_map(|chunk| &chunk.kvs).map(|kv| (kv.key.clone(), kv.value.clone()));
        let expected = (first..end).map(|number| (pod_key(number).into(), pod_value(number).into()));
        ensure!(found.eq(expected), "the list does not have exactly the pods {first} to {end}");
        // The API server takes `more` and `count` from the last chunk, and the revision from the first one with a header.
        let last = self.chunks.last().context("no chunk")?;
        ensure!(
            (last.more, last.count) == (end < total, (total - first) as i64),
            "{} {}",
            last.more,
            last.count
        );
        Ok(self.chunks.iter().find_map(|chunk| chunk.header.as_ref()).context("no header")?.revision)
    }
}

async fn open_watch(channel: &Channel) -> anyhow::Result<Streaming<WatchResponse>> {
    let create = WatchCreateRequest { key: "/registry/health".into(), ..WatchCreateRequest::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut watch = WatchClient::new(channel.clone()).watch(requests).await?.into_inner();
    ensure!(watch.message().await?.is_some_and(|response| response.created));
    Ok(watch)
}

/// Stops a member in the middle of three lists, and reads the last page from another one, or after the restart.
fn check_lists_across_stop(size: usize, stops_leader: bool) -> anyhow::Result<()> {
    let (mut cluster, revision) = start_with_pods(size, PODS)?;
    let leader = cluster.wait_leader()?;
    let stopped = if stops_leader { leader } else { cluster.other_members(leader)[0] };
    let channel = connect(cluster.member(stopped))?;
    let mut watch = runtime().block_on(open_watch(&channel))?;
    let mut lists = Vec::new();
    for (first, limit, at) in [(0, 0, 0), (0, PAGE, 0), (PAGE, PAGE, revision)] {
        lists.push((
            runtime().block_on(List::begin(&channel, list_request(first, limit, at)))?,
            first,
            limit,
        ));
    }
    // No list may show these changes.
    let client = cluster.member(stopped).client()?;
    for number in [PAGE - 1, 2 * PAGE - 1, PODS - 1] {
        client.delete(&pod_key(number))?;
    }
    cluster.member(stopped).send_sigterm()?;
    runtime().block_on(async {
        // The end of the watch shows that the stop has reached this connection.
        while let Ok(Some(_)) = timeout(TIMEOUT, watch.message()).await? {}
        for (list, first, limit) in lists {
            ensure!(list.finish(first, limit, PODS).await? == revision, "a list has another revision");
        }
        Ok(())
    })?;
    cluster.member_mut(stopped).wait_exit()?;
    if size == 1 {
        cluster.restart(stopped)?;
    }
    let channel = connect(cluster.member((stopped + 1) % size))?;
    let last_page = runtime().block_on(List::begin(&channel, list_request(2 * PAGE, PAGE, revision)))?;
    runtime().block_on(last_page.finish(2 * PAGE, PAGE, PODS))?;
    cluster.mark_passed()
}

#[test]
fn streamed_lists_complete_when_the_only_member_stops() -> anyhow::Result<()> {
    check_lists_across_stop(1, true)
}

#[test]
fn streamed_lists_complete_when_their_leader_stops() -> anyhow::Result<()> {
    check_lists_across_stop(3, true)
}

#[test]
fn streamed_lists_complete_when_their_follower_stops() -> anyhow::Result<()> {
    check_lists_across_stop(3, false)
}

/// etcd fails the reads that wait during a change of the leader, and relies on the client to repeat them.
#[test]
fn streamed_lists_that_begin_while_the_leader_stops_get_no_error() -> anyhow::Result<()> {
    const FEW_PODS: usize = 20;
    const LISTS_MIN: usize = 20;
    let (mut cluster, _) = start_with_pods(3, FEW_PODS)?;
    let (leader, is_done) = (cluster.wait_leader()?, Arc::new(AtomicBool::new(false)));
    let mut listers = Vec::new();
    for number in 0..cluster.len() {
        let (channel, is_done) = (connect(cluster.member(number))?, Arc::clone(&is_done));
        let count = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&count);
        let task = runtime().spawn(async move {
            while !is_done.load(Ordering::Relaxed) {
                match timeout(TIMEOUT, List::begin(&channel, list_request(0, PAGE, 0))).await? {
                    // Only an error of the transport has a source. gRPC sends a call elsewhere if no member has accepted it.
                    Err(status) if number == leader && status.source().is_some() => break,
                    list => list?.finish(0, PAGE, FEW_PODS).await?,
                };
                counted.fetch_add(1, Ordering::Relaxed);
            }
            anyhow::Ok(())
        });
        listers.push((task, count));
    }
    let wait_for_more_lists = || {
        listers.iter().try_for_each(|(task, count)| {
            let wanted = count.load(Ordering::Relaxed) + LISTS_MIN;
            let has_listed = || (task.is_finished() || count.load(Ordering::Relaxed) >= wanted).then_some(());
            until(TIMEOUT, has_listed).context("the lists make no progress")
        })
    };
    wait_for_more_lists()?;
    cluster.member_mut(leader).terminate()?;
    wait_for_more_lists()?;
    is_done.store(true, Ordering::Relaxed);
    for (number, (task, count)) in listers.into_iter().enumerate() {
        runtime().block_on(task)?.with_context(|| format!("member {number}, while {leader} stops"))?;
        ensure!(count.load(Ordering::Relaxed) >= LISTS_MIN, "member {number} did not list before the stop");
    }
    cluster.mark_passed()
}
