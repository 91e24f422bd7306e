//! Tests of streaming calls with the generated clients: their responses, how they end, and clients that do not read.

use std::sync::atomic::Ordering;
use std::time::Duration;

use api::{ApiError, WatchBody, WatchReply};
use bytes::Bytes;
use fake_member::{HEADER, put_event};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::health::health_client::HealthClient;
use proto::health::{HealthCheckRequest, health_check_response::ServingStatus};
use proto::reflection as refl;
use proto::reflection::server_reflection_client::ServerReflectionClient;
use proto::reflection::server_reflection_request::MessageRequest as Question;
use proto::reflection::server_reflection_response::MessageResponse as Answer;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};
use types::{MemberId, WatchId};

use crate::TestGateway;
use crate::grpc::{code_and_text, connect_channel};
use gateway::Limits;

fn watch_create_request(key: &str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.to_owned().into(), ..Default::default() }
}

fn watch_request(create: pb::WatchCreateRequest) -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
}

/// Opens a watch stream. Returns the sender of requests and the stream of responses.
async fn open_watch(
    client: &mut WatchClient<Channel>,
) -> (mpsc::Sender<pb::WatchRequest>, Streaming<pb::WatchResponse>) {
    let (sender, receiver) = mpsc::channel(16);
    let answers = client.watch(ReceiverStream::new(receiver)).await.expect("a response").into_inner();
    (sender, answers)
}

async fn next_message<T>(answers: &mut Streaming<T>) -> T {
    answers.message().await.expect("no error").expect("a message")
}

async fn final_status<T: std::fmt::Debug>(answers: &mut Streaming<T>) -> Status {
    answers.message().await.expect_err("an error")
}

fn watch_events_reply(id: i64, count: usize, bytes: usize, fragment: bool) -> WatchReply {
    let value = Bytes::from(vec![b'v'; bytes]);
    let events = (0..count).map(|at| put_event(b"k", at as u64 + 2, value.clone())).collect();
    WatchReply { header: HEADER, id: WatchId(id), body: WatchBody::Events { events, fragment } }
}

#[tokio::test]
async fn watch_requests_reach_member_and_get_responses() {
    let gateway = TestGateway::start(Limits::default()).await;
    let mut client = WatchClient::new(connect_channel(&gateway).await);
    let (requests, mut answers) = open_watch(&mut client).await;
    requests.send(watch_request(watch_create_request("event"))).await.expect("sent");
    assert_eq!(
        next_message(&mut answers).await,
        pb::WatchResponse { header: expected_response_header(), created: true, ..Default::default() }
    );
    let response = next_message(&mut answers).await;
    let kinds: Vec<i32> = response.events.iter().map(|event| event.r#type).collect();
    assert_eq!((response.watch_id, kinds), (0, vec![0, 1]));
    assert_eq!(response.events[1].prev_kv.as_ref().map(|kv| kv.value.as_ref()), Some(&b"bar"[..]));
    requests
        .send(watch_request(pb::WatchCreateRequest {
            range_end: "\0".into(),
            start_revision: 9,
            progress_notify: true,
            filters: vec![1, 0, 77],
            prev_kv: true,
            watch_id: -4,
            fragment: true,
            ..watch_create_request("")
        }))
        .await
        .expect("sent");
    assert_eq!(next_message(&mut answers).await.watch_id, -4);
    requests
        .send(watch_request(pb::WatchCreateRequest { range_end: "a".into(), ..watch_create_request("b") }))
        .await
        .expect("sent");
    let refused = next_message(&mut answers).await;
    assert_eq!((refused.watch_id, refused.created, refused.canceled), (-1, true, true));
    assert_eq!(refused.cancel_reason, "mvcc: watcher range is empty");
    requests
        .send(watch_request(pb::WatchCreateRequest { start_revision: 1, ..watch_create_request("a") }))
        .await
        .expect("sent");
    assert!(next_message(&mut answers).await.created);
    let canceled = next_message(&mut answers).await;
    assert_eq!((canceled.canceled, canceled.compact_revision), (true, 5));
    // A client that sends no more requests still gets responses.
    drop(requests);
    assert_eq!(
        gateway.fake.take_calls(),
        [
            r#"watch KeyRange { start: b"event", end: Single } start=None id=None flags=00000"#,
            r#"watch KeyRange { start: b"\0", end: Unbounded } start=Some(9) id=Some(-4) flags=11111"#,
            r#"watch KeyRange { start: b"b", end: Before(b"a") } start=None id=None flags=00000"#,
            r#"watch KeyRange { start: b"a", end: Single } start=Some(1) id=None flags=00000"#,
        ]
    );
    gateway.stop().await;
    let error = final_status(&mut answers).await;
    assert_eq!(code_and_text(&error), (Code::Unavailable, "etcdserver: server stopped"));
}

#[allow(clippy::unnecessary_wraps, reason = "messages have their header in an Option")]
fn expected_response_header() -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { cluster_id: 0xc1, member_id: 2, revision: 7, raft_term: 3 })
}

const MIB: usize = 1024 * 1024;

#[tokio::test]
async fn large_event_batches_are_split_or_fragmented_intact() {
    let gateway = TestGateway::start(Limits::default()).await;
    let mut client = WatchClient::new(connect_channel(&gateway).await).max_decoding_message_size(usize::MAX);
    let (feed, fed) = mpsc::channel(16);
    *gateway.fake.watch_replies.lock() = Some(fed);
    let (_asks, mut answers) = open_watch(&mut client).await;
    for (count, bytes, fragment, expect) in [
        (1, 0, false, &[1][..]),
        (300, 10, true, &[300]),
        (2, 5000, true, &[2]),
        (5, MIB, false, &[1, 1, 1, 1, 1]),
        (9, MIB / 2, false, &[3, 3, 3]),
        (5, MIB, true, &[1, 1, 1, 1, 1]),
        (9, MIB / 2, true, &[3, 3, 3]),
        (1, 3 * MIB, true, &[1]),
    ] {
        feed.send(Ok(watch_events_reply(1, count, bytes, fragment))).await.expect("sent");
        let mut revisions = Vec::new();
        for (at, expect_count) in expect.iter().enumerate() {
            let answer = next_message(&mut answers).await;
            assert_eq!((answer.watch_id, answer.events.len()), (1, *expect_count));
            assert_eq!(answer.fragment, fragment && at + 1 < expect.len());
            for event in answer.events {
                let kv = event.kv.expect("there is one");
                assert!(kv.value.len() == bytes && kv.value.iter().all(|byte| *byte == b'v'));
                revisions.push(kv.mod_revision);
            }
        }
        assert_eq!(revisions, (2..count as i64 + 2).collect::<Vec<_>>());
    }
    let one_revision = (0..3).map(|_| put_event(b"k", 2, vec![b'v'; MIB].into())).collect();
    let body = WatchBody::Events { events: one_revision, fragment: false };
    feed.send(Ok(WatchReply { header: HEADER, id: WatchId(1), body })).await.expect("sent");
    assert_eq!(next_message(&mut answers).await.events.len(), 3);
    gateway.stop().await;
}

#[tokio::test]
async fn event_batch_above_backlog_limit_reaches_every_watch_stream() {
    let gateway = TestGateway::start(Limits { backlog_bytes_max: 4 * MIB, ..Limits::default() }).await;
    let mut client = WatchClient::new(connect_channel(&gateway).await).max_decoding_message_size(usize::MAX);
    let mut streams = Vec::new();
    for _ in 0..4 {
        let (feed, fed) = mpsc::channel(1);
        *gateway.fake.watch_replies.lock() = Some(fed);
        streams.push((feed, open_watch(&mut client).await));
    }
    let mut readers = tokio::task::JoinSet::new();
    for (feed, (_, mut answers)) in streams {
        let events = (0..8000).map(|_| put_event(b"k", 2, vec![b'v'; 1000].into())).collect();
        let body = WatchBody::Events { events, fragment: false };
        feed.send(Ok(WatchReply { header: HEADER, id: WatchId(1), body })).await.expect("sent");
        readers.spawn(async move { (next_message(&mut answers).await.events.len(), feed) });
    }
    assert!(readers.join_all().await.iter().all(|(count, _)| *count == 8000));
    gateway.stop().await;
}

#[tokio::test]
async fn stalled_client_blocks_only_its_own_stream() {
    let gateway = TestGateway::start(Limits::default()).await;
    let channel = connect_channel(&gateway).await;
    let (feed, fed) = mpsc::channel(1);
    *gateway.fake.watch_replies.lock() = Some(fed);
    let mut client = WatchClient::new(channel.clone());
    let (_asks, mut answers) = open_watch(&mut client).await;
    // Windows and buffers take some of the data; then the member's stream is not polled any more.
    let mut sent = 0;
    while tokio::time::timeout(Duration::from_millis(300), feed.reserve()).await.is_ok_and(|permit| {
        permit.expect("open").send(Ok(watch_events_reply(1, 100, 1000, false)));
        true
    }) {
        sent += 1;
        assert!(sent < 100, "10 MB were sent to a client that does not read");
    }
    KvClient::new(channel.clone())
        .put(pb::PutRequest { key: "k".into(), ..Default::default() })
        .await
        .expect("served");
    for _ in 0..sent {
        assert_eq!(next_message(&mut answers).await.events.len(), 100);
    }
    gateway.stop().await;
}

#[tokio::test]
async fn client_disconnect_ends_its_watches() {
    let gateway = TestGateway::start(Limits::default()).await;
    let mut client = WatchClient::new(connect_channel(&gateway).await);
    let (requests, mut answers) = open_watch(&mut client).await;
    requests.send(watch_request(watch_create_request("k"))).await.expect("sent");
    next_message(&mut answers).await;
    assert_eq!(gateway.fake.streams.load(Ordering::Relaxed), 1);
    drop((requests, answers));
    while gateway.fake.streams.load(Ordering::Relaxed) > 0 {
        tokio::task::yield_now().await;
    }
    let metrics = gateway.registry.render();
    let labels = "grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"";
    for line in [
        format!("grpc_server_started_total{{{labels}}} 1"),
        format!("grpc_server_handled_total{{grpc_code=\"Canceled\",{labels}}} 1"),
        format!("grpc_server_msg_received_total{{{labels}}} 1"),
        format!("grpc_server_msg_sent_total{{{labels}}} 1"),
        "etcd_server_client_requests_total{client_api_version=\"unknown\",type=\"stream\"} 1".to_owned(),
    ] {
        assert!(metrics.lines().any(|have| have == line), "{line} is missing in\n{metrics}");
    }
    gateway.stop().await;
}

#[tokio::test]
async fn streams_end_on_leader_loss_timeout_or_oversized_request() {
    let gateway = TestGateway::start(Limits::default()).await;
    let mut client = WatchClient::new(connect_channel(&gateway).await);
    let (feed, fed) = mpsc::channel(1);
    *gateway.fake.watch_replies.lock() = Some(fed);
    let (requests, mut answers) = open_watch(&mut client).await;
    requests.send(watch_request(watch_create_request("k"))).await.expect("sent");
    next_message(&mut answers).await;
    feed.send(Err(ApiError::NoLeader)).await.expect("sent");
    assert_eq!(
        code_and_text(&final_status(&mut answers).await),
        (Code::Unavailable, "etcdserver: no leader")
    );

    let (requests, mut answers) = open_watch(&mut client).await;
    requests.send(watch_request(watch_create_request(&"k".repeat(2 * 1024 * 1024)))).await.expect("sent");
    let error = final_status(&mut answers).await;
    let text = "grpc: received message larger than max (2097162 vs. 2097152)";
    assert_eq!(code_and_text(&error), (Code::ResourceExhausted, text));

    let mut request = Request::new(tokio_stream::pending::<pb::WatchRequest>());
    request.set_timeout(Duration::from_millis(50));
    let error = match client.watch(request).await {
        Ok(answers) => final_status(&mut answers.into_inner()).await,
        Err(error) => error,
    };
    assert!(matches!(error.code(), Code::DeadlineExceeded | Code::Cancelled), "{error}");

    let with_leader = || {
        let mut request = Request::new(tokio_stream::pending::<pb::WatchRequest>());
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        request
    };
    client.watch(with_leader()).await.expect("there is a leader");
    assert!(gateway.fake.take_calls().contains(&"watch with a leader".to_owned()));
    *gateway.fake.leader.lock() = MemberId(0);
    let error = client.watch(with_leader()).await.expect_err("there is no leader");
    assert_eq!(code_and_text(&error), (Code::Unavailable, "etcdserver: no leader"));
    gateway.stop().await;
}

#[tokio::test]
async fn keep_alives_are_batched_and_answered_in_order() {
    let gateway = TestGateway::start(Limits::default()).await;
    let mut client = LeaseClient::new(connect_channel(&gateway).await);
    let ids = [1, 404, 1, 7];
    let requests = tokio_stream::iter(ids.map(|id| pb::LeaseKeepAliveRequest { id }));
    let mut answers = client.lease_keep_alive(requests).await.expect("a response").into_inner();
    for id in ids {
        let ttl = if id == 404 { 0 } else { 10 };
        assert_eq!(
            next_message(&mut answers).await,
            pb::LeaseKeepAliveResponse { header: expected_response_header(), id, ttl }
        );
    }
    assert_eq!(answers.message().await.expect("no error"), None);
    // Requests that arrive together are forwarded together, which depends on the network.
    let calls = gateway.fake.take_calls();
    assert!(
        calls.len() <= 4 && calls.iter().flat_map(|call| call.matches("LeaseId")).count() == 4,
        "{calls:?}"
    );
    let (feed, fed) = mpsc::channel(1);
    *gateway.fake.watch_replies.lock() = Some(fed);
    let (sender, requests) = mpsc::channel(1);
    let mut request = Request::new(ReceiverStream::new(requests));
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    let mut answers = client.lease_keep_alive(request).await.expect("there is a leader").into_inner();
    sender.send(pb::LeaseKeepAliveRequest { id: 1 }).await.expect("sent");
    assert_eq!(next_message(&mut answers).await.ttl, 10);
    feed.send(Err(ApiError::NoLeader)).await.expect("sent");
    assert_eq!(
        code_and_text(&final_status(&mut answers).await),
        (Code::Unavailable, "etcdserver: no leader")
    );

    let requests = tokio_stream::iter([pb::LeaseKeepAliveRequest { id: 500 }]);
    let error = match client.lease_keep_alive(requests).await {
        Ok(answers) => final_status(&mut answers.into_inner()).await,
        Err(error) => error,
    };
    assert_eq!(code_and_text(&error), (Code::Unavailable, "etcdserver: request timed out"));
    gateway.stop().await;
}

#[tokio::test]
async fn denied_keep_alive_does_not_block_other_leases() {
    let gateway = TestGateway::start(Limits::default()).await;
    let requests = tokio_stream::iter([1, 403, 7].map(|id| pb::LeaseKeepAliveRequest { id }));
    let mut leases = LeaseClient::new(connect_channel(&gateway).await);
    let mut answers = leases.lease_keep_alive(requests).await.expect("a response").into_inner();
    for id in [1, 7] {
        assert_eq!(next_message(&mut answers).await.id, id);
    }
    let error = final_status(&mut answers).await;
    assert_eq!(code_and_text(&error), (Code::PermissionDenied, "etcdserver: permission denied"));
    gateway.stop().await;
}

#[tokio::test]
async fn waiting_keep_alive_does_not_block_other_leases() {
    let gateway = TestGateway::start(Limits::default()).await;
    let (sender, requests) = mpsc::channel(8);
    let mut leases = LeaseClient::new(connect_channel(&gateway).await);
    let mut answers =
        leases.lease_keep_alive(ReceiverStream::new(requests)).await.expect("a response").into_inner();
    for other in [1, 7] {
        for id in [425, other] {
            sender.send(pb::LeaseKeepAliveRequest { id }).await.expect("sent");
        }
        assert_eq!(next_message(&mut answers).await.id, other);
    }
    drop(sender);
    gateway.fake.gate.add_permits(1);
    for _ in 0..2 {
        assert_eq!(next_message(&mut answers).await.id, 425);
    }
    assert_eq!(answers.message().await.expect("no error"), None);
    gateway.stop().await;
}

/// Without a leader, the keep-alives of thousands of leases accumulate.
#[tokio::test]
async fn queued_keep_alives_keep_connection_usable() {
    const COUNT: i64 = 40_000;
    let gateway = TestGateway::start(Limits::default()).await;
    let channel = connect_channel(&gateway).await;
    // Each request gets a frame of its own.
    let requests = tokio_stream::iter(0..COUNT).then(|number| async move {
        tokio::task::yield_now().await;
        pb::LeaseKeepAliveRequest { id: 600 + number }
    });
    let mut leases = LeaseClient::new(channel.clone());
    let mut answers = leases.lease_keep_alive(requests).await.expect("a response").into_inner();
    while gateway.fake.calls.lock().is_empty() {
        tokio::task::yield_now().await;
    }
    // This needs the same connection.
    for _ in 0..100 {
        KvClient::new(channel.clone()).range(pb::RangeRequest::default()).await.expect_err("it has no key");
    }
    gateway.fake.gate.add_permits(1);
    for number in 0..COUNT {
        assert_eq!(next_message(&mut answers).await.id, 600 + number);
    }
    assert_eq!(answers.message().await.expect("no error"), None);
    gateway.stop().await;
}

#[tokio::test]
async fn snapshots_and_ranges_are_streamed_in_chunks() {
    let gateway = TestGateway::start(Limits::default()).await;
    let channel = connect_channel(&gateway).await;
    let mut kv = KvClient::new(channel.clone());
    let range = |key: &str| pb::RangeRequest { key: key.to_owned().into(), ..Default::default() };
    let mut parts = kv.range_stream(range("foo")).await.expect("a response").into_inner();
    for more in [true, false] {
        let part = next_message(&mut parts).await.range_response.expect("there is one");
        assert_eq!(
            (part.header, part.kvs.len(), part.more, part.count),
            (expected_response_header(), 1, more, 2)
        );
    }
    assert_eq!(parts.message().await.expect("no error"), None);
    let error = kv.range_stream(range("fault:future")).await.expect_err("an error");
    let text = "etcdserver: mvcc: required revision is a future revision";
    assert_eq!(code_and_text(&error), (Code::OutOfRange, text));

    // Learners support snapshots.
    gateway.fake.learner.store(true, Ordering::Relaxed);
    let mut maintenance = MaintenanceClient::new(channel.clone());
    let mut chunks = maintenance.snapshot(pb::SnapshotRequest {}).await.expect("a response").into_inner();
    for (remaining, length) in [(100, 5), (32, 68), (0, 32)] {
        let chunk = next_message(&mut chunks).await;
        assert_eq!((chunk.remaining_bytes, chunk.blob.as_ref()), (remaining, &vec![7; length][..]));
        assert_eq!((chunk.header.is_some(), chunk.version.as_str()), (remaining == 100, "3.6.0"));
    }
    assert_eq!(chunks.message().await.expect("no error"), None);
    let error = WatchClient::new(channel).watch(tokio_stream::empty()).await;
    let text = "etcdserver: rpc not supported for learner";
    assert_eq!(code_and_text(&error.expect_err("an error")), (Code::FailedPrecondition, text));
    gateway.stop().await;
}

#[tokio::test]
async fn grpc_health_and_reflection_services_respond() {
    let gateway = TestGateway::start(Limits::default()).await;
    let channel = connect_channel(&gateway).await;
    let mut health = HealthClient::new(channel.clone());
    let of = |service: &str| HealthCheckRequest { service: service.to_owned() };
    let status = health.check(of("")).await.expect("a response").into_inner().status();
    assert_eq!(status, ServingStatus::Serving);
    let failure = health.check(of("nobody")).await.expect_err("an unknown service");
    assert_eq!(code_and_text(&failure), (Code::NotFound, "unknown service"));
    let mut response = health.watch(of("nobody")).await.expect("a response").into_inner();
    assert_eq!(next_message(&mut response).await.status(), ServingStatus::ServiceUnknown);

    let mut reflection = ServerReflectionClient::new(channel);
    let question =
        |question| refl::ServerReflectionRequest { message_request: Some(question), ..Default::default() };
    let requests = tokio_stream::iter([
        question(Question::ListServices(String::new())),
        question(Question::FileContainingSymbol("etcdserverpb.Watch.Watch".to_owned())),
        question(Question::FileContainingSymbol("nobody.Knows".to_owned())),
    ]);
    let mut answers = reflection.server_reflection_info(requests).await.expect("served").into_inner();
    let Some(Answer::ListServicesResponse(list)) = next_message(&mut answers).await.message_response else {
        panic!("no list")
    };
    let names: Vec<&str> = list.service.iter().map(|service| service.name.as_str()).collect();
    assert!(names.contains(&"etcdserverpb.KV") && names.contains(&"grpc.health.v1.Health"), "{names:?}");
    let Some(Answer::FileDescriptorResponse(files)) = next_message(&mut answers).await.message_response
    else {
        panic!("no files")
    };
    assert_eq!(files.file_descriptor_proto.len(), 3, "watch.proto and its imports");
    let Some(Answer::ErrorResponse(error)) = next_message(&mut answers).await.message_response else {
        panic!("no error")
    };
    assert_eq!(error.error_code, 5);
    gateway.stop().await;
}
