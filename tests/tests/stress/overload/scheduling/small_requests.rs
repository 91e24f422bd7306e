//! Small requests do not wait behind large ones, even on the same connection. No write fails for lack of memory.

use ::tests::http2::Connection;
use ::tests::metrics::queues;
use anyhow::{Context as _, bail, ensure};
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::response_op::Response as Reply;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseKeepAliveRequest,
    LeaseKeepAliveResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, TxnRequest,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use proto::health::HealthCheckRequest;
use proto::health::health_check_response::ServingStatus;
use proto::health::health_client::HealthClient;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::queued_requests::{check_stream_has_two_values, two_value_range_request};
use super::{
    LARGE, LIST_COUNT, MemberFixture, VALUES, block_on_with_timeout, check_large_values, get_request,
    large_value, list_request, put_request, read_and_check_lists, read_successful_responses, start_calls,
    start_uploads, txn_request,
};

const LEASE_SECONDS: i64 = 600;

/// A client with a watch and a lease, as an API server has them on its one connection.
pub(super) struct WatchAndLeaseClient {
    connection: Connection,
    events: Streaming<WatchResponse>,
    lease: i64,
    keep_alives: mpsc::Sender<LeaseKeepAliveRequest>,
    renewals: Streaming<LeaseKeepAliveResponse>,
}

impl WatchAndLeaseClient {
    pub(super) fn start(connection: &Connection) -> anyhow::Result<Self> {
        block_on_with_timeout(async {
            let create = WatchCreateRequest { key: "small".into(), ..Default::default() };
            let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let requests = tokio_stream::once(create).chain(tokio_stream::pending());
            let mut events = WatchClient::new(connection.clone()).watch(requests).await?.into_inner();
            ensure!(events.message().await?.is_some_and(|response| response.created));
            let mut leases = LeaseClient::new(connection.clone());
            let lease =
                leases.lease_grant(LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 }).await?.get_ref().id;
            let (keep_alives, requests) = mpsc::channel(1);
            keep_alives.send(LeaseKeepAliveRequest { id: lease }).await?;
            let mut renewals = leases.lease_keep_alive(ReceiverStream::new(requests)).await?.into_inner();
            renewals.message().await?.context("no renewal")?;
            Ok(Self { connection: connection.clone(), events, lease, keep_alives, renewals })
        })
    }

    /// Makes each kind of small request, with a short value and with one of 20 kB.
    pub(super) fn check_served(&mut self) -> anyhow::Result<()> {
        block_on_with_timeout(async {
            let mut kv = KvClient::new(self.connection.clone());
            for value in [10, 20_000].map(|bytes| "s".repeat(bytes)) {
                let written = kv.put(put_request("small", value.clone())).await.context("put")?.into_inner();
                let revision = written.header.context("no header")?.revision;
                self.receive_event(&value).await?;
                let read = kv.range(get_request("small")).await.context("range")?.into_inner();
                ensure!(read.kvs.first().is_some_and(|pair| pair.value == value));
                let read = kv
                    .txn(txn_request([Op::RequestRange(get_request("small"))]))
                    .await
                    .context("read-only txn")?;
                ensure!(
                    matches!(&read.get_ref().responses[0].response, Some(Reply::ResponseRange(range)) if range.count == 1)
                );
                ensure!(
                    kv.txn(compare_and_swap(revision, value.clone()))
                        .await
                        .context("txn")?
                        .get_ref()
                        .succeeded
                );
                self.receive_event(&value).await?;
            }
            let keys =
                kv.range(RangeRequest { keys_only: true, ..list_request() }).await.context("list of keys")?;
            ensure!(keys.get_ref().kvs.len() == VALUES);
            self.keep_alives.send(LeaseKeepAliveRequest { id: self.lease }).await?;
            let renewal = self.renewals.message().await.context("keep-alive")?;
            ensure!(renewal.is_some_and(|renewal| renewal.ttl == LEASE_SECONDS));
            let mut health = HealthClient::new(self.connection.clone());
            let health = health.check(HealthCheckRequest::default()).await.context("health check")?;
            ensure!(health.get_ref().status() == ServingStatus::Serving);
            Ok(())
        })
    }

    async fn receive_event(&mut self, value: &str) -> anyhow::Result<()> {
        let mut response = self.events.message().await.context("watch")?.context("the watch has ended")?;
        ensure!(response.events.pop().and_then(|event| event.kv).is_some_and(|pair| pair.value == value));
        Ok(())
    }
}

/// An update as Kubernetes writes it.
fn compare_and_swap(revision: i64, value: String) -> TxnRequest {
    let unchanged = Compare {
        key: "small".into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    };
    let failure = txn_request([Op::RequestRange(get_request("small"))]).success;
    TxnRequest {
        compare: vec![unchanged],
        failure,
        ..txn_request([Op::RequestPut(put_request("small", value))])
    }
}

/// Both the streams of `earlier` and new ones work, while `queue` has waiters.
fn check_old_and_new_clients_served(
    server: &MemberFixture,
    queue: &str,
    mut earlier: WatchAndLeaseClient,
) -> anyhow::Result<()> {
    queues::wait_queue_length(server.address, queue, |length| length > 0)?;
    earlier.check_served()?;
    WatchAndLeaseClient::start(&earlier.connection)?.check_served()?;
    server.ensure_queue_not_empty(queue)
}

#[test]
fn small_requests_overtake_queued_lists_on_same_connection() -> anyhow::Result<()> {
    let server = MemberFixture::start()?;
    let connection = server.connect(1)?;
    let quiet = WatchAndLeaseClient::start(&connection)?;
    let stalled = server.send_unread_lists(&[&connection, &server.connect(2)?])?;
    check_old_and_new_clients_served(&server, LARGE, quiet)?;
    read_and_check_lists(stalled)?;
    server.mark_passed()
}

#[test]
fn small_requests_overtake_queued_range_streams_on_same_connection() -> anyhow::Result<()> {
    let server = MemberFixture::start()?;
    let connection = server.connect(1)?;
    let quiet = WatchAndLeaseClient::start(&connection)?;
    let stalled = start_calls(&connection, "RangeStream", &two_value_range_request(), 200);
    check_old_and_new_clients_served(&server, LARGE, quiet)?;
    read_successful_responses(stalled, check_stream_has_two_values)?;
    server.mark_passed()
}

#[test]
fn small_requests_overtake_queued_uploads_on_same_connection() -> anyhow::Result<()> {
    const UPLOADS: usize = 300;
    let server = MemberFixture::start()?;
    let connection = server.connect(1)?;
    let quiet = WatchAndLeaseClient::start(&connection)?;
    let uploads = start_uploads(&connection, UPLOADS);
    // A connection may upload 32 MiB at once.
    queues::wait_queue_length(server.address, "uploads", |length| length >= UPLOADS - 32)?;
    check_old_and_new_clients_served(&server, "uploads", quiet)?;
    read_successful_responses(uploads, |_: Vec<PutResponse>| Ok(()))?;
    let written = block_on_with_timeout(async {
        Ok(KvClient::new(connection).range(get_request("upload")).await?.into_inner())
    })?;
    ensure!(written.kvs.first().map(|pair| pair.version) == Some(UPLOADS as i64));
    server.mark_passed()
}

#[test]
fn writes_with_large_responses_are_answered_while_readers_are_paused() -> anyhow::Result<()> {
    let server = MemberFixture::start()?;
    let connections = [server.connect(2)?, server.connect(3)?];
    let lists = server.send_unread_lists(&connections.each_ref())?;
    let gets: Vec<_> =
        connections.iter().flat_map(|one| start_calls(one, "Range", &get_request("key-0"), 48)).collect();
    server.wait_queued_or_answered("medium-responses", &gets)?;

    server.put_large_values("old-")?;
    let mut kv = KvClient::new(server.connect(4)?).max_decoding_message_size(usize::MAX);
    block_on_with_timeout(async {
        let request = PutRequest { prev_kv: true, ..put_request("old-0", large_value(0)) };
        check_large_values(kv.put(request).await.context("put")?.into_inner().prev_kv.as_slice(), 1)?;
        let request = txn_request([
            Op::RequestPut(put_request("small", String::new())),
            Op::RequestRange(list_request()),
        ]);
        let mut reply = kv.txn(request).await.context("txn")?.into_inner();
        let Some(Reply::ResponseRange(range)) = reply.responses.pop().and_then(|reply| reply.response) else {
            bail!("no range");
        };
        check_large_values(&range.kvs, VALUES)?;
        check_large_values(
            &kv.delete_range(delete_old_keys_request()).await.context("delete")?.get_ref().prev_kvs,
            VALUES,
        )
    })?;
    read_and_check_lists(lists)?;
    read_successful_responses(gets, |replies: Vec<RangeResponse>| {
        check_large_values(&replies.first().context("no message")?.kvs, 1)
    })?;
    server.mark_passed()
}

#[test]
fn write_waits_for_response_memory_before_it_executes() -> anyhow::Result<()> {
    let server = MemberFixture::start()?;
    server.put_large_values("old-")?;
    let connection = server.connect(2)?;
    let mut lists = server.send_unread_lists(&[&connection])?;
    lists.extend(start_calls(&connection, "DeleteRange", &delete_old_keys_request(), 1));
    server.wait_queued_or_answered(LARGE, &lists)?;
    let delete = lists.split_off(LIST_COUNT);
    ensure!(server.cluster.member(0).client()?.get("old-0")?.is_some(), "the waiting write was executed");
    read_and_check_lists(lists)?;
    read_successful_responses(delete, |replies: Vec<DeleteRangeResponse>| {
        check_large_values(&replies.first().context("no message")?.prev_kvs, VALUES)
    })?;
    server.mark_passed()
}

fn delete_old_keys_request() -> DeleteRangeRequest {
    DeleteRangeRequest { key: "old-".into(), range_end: "old.".into(), prev_kv: true }
}
