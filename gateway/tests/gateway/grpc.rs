//! Tests of gRPC with the generated clients, including clients that cancel calls.

use std::sync::atomic::Ordering;
use std::time::Duration;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use types::MemberId;

use crate::TestGateway;
use gateway::Limits;

pub(crate) async fn connect_channel(gateway: &TestGateway) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{}", gateway.address)).expect("an address");
    endpoint.connect().await.expect("connected")
}

pub(crate) fn code_and_text(status: &Status) -> (Code, &str) {
    (status.code(), status.message())
}

fn put_request(key: &str, bytes: usize) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: vec![b'v'; bytes].into(), ..Default::default() }
}

#[tokio::test]
async fn unary_calls_reach_member_and_return_responses() {
    let gateway = TestGateway::start(Limits::default()).await;
    let channel = connect_channel(&gateway).await;
    let mut kv = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let header = Some(pb::ResponseHeader { cluster_id: 0xc1, member_id: 2, revision: 7, raft_term: 3 });

    let answer = kv.put(put_request("foo", 3)).await.expect("a response").into_inner();
    assert_eq!(answer, pb::PutResponse { header, prev_kv: None });
    let request = pb::RangeRequest { key: "foo".into(), range_end: "fop".into(), ..Default::default() };
    let answer = kv.range(request).await.expect("a response").into_inner();
    assert_eq!((answer.header, answer.count, answer.kvs.len()), (header, 12, 1));
    let answer = kv.txn(pb::TxnRequest::default()).await.expect("a response").into_inner();
    assert!(answer.succeeded);
    let request = pb::DeleteRangeRequest { key: "foo".into(), range_end: "\0".into(), prev_kv: true };
    assert_eq!(kv.delete_range(request).await.expect("a response").into_inner().prev_kvs.len(), 1);
    let request = pb::CompactionRequest { revision: 5, physical: true };
    assert_eq!(kv.compact(request).await.expect("a response").into_inner().header, header);

    let mut maintenance = MaintenanceClient::new(channel.clone());
    let status = maintenance.status(pb::StatusRequest {}).await.expect("a response").into_inner();
    assert_eq!((status.version.as_str(), status.leader, status.raft_index), ("3.7.1", 2, 9));
    let hash = maintenance.hash(pb::HashRequest {}).await.expect("a response").into_inner();
    assert_eq!(hash.hash, 0xdead_beef);
    let request = pb::HashKvRequest { revision: 0 };
    let hash = maintenance.hash_kv(request).await.expect("a response").into_inner();
    assert_eq!((hash.hash, hash.compact_revision, hash.hash_revision), (17, -1, 7));

    let mut cluster = ClusterClient::new(channel);
    let request = pb::MemberListRequest { linearizable: true };
    let list = cluster.member_list(request).await.expect("a response").into_inner();
    assert_eq!(list.header.expect("there is one").revision, 0, "cluster headers carry no revision");
    assert_eq!(list.members[0].client_ur_ls, ["http://127.0.0.1:2379"]);

    assert_eq!(
        gateway.fake.take_calls(),
        [
            "put b\"foo\"=3 bytes lease=0",
            "range KeyRange { start: b\"foo\", end: Before(b\"fop\") } Linearizable limit=0",
            "txn 0/0/0 serializable=true",
            "delete KeyRange { start: b\"foo\", end: Unbounded }",
            "Compact { revision: 5, physical: true }",
            "hash_kv None",
            "members Linearizable",
        ]
    );
    gateway.stop().await;
}

#[tokio::test]
async fn call_limit_rejects_excess_but_allows_one_per_connection() {
    const CALLS_MAX: usize = 3;
    let gateway = TestGateway::start(Limits { calls_max: CALLS_MAX, ..Limits::default() }).await;
    let busy = KvClient::new(connect_channel(&gateway).await);
    let mut waiting = tokio::task::JoinSet::new();
    for _ in 0..=CALLS_MAX {
        let mut kv = busy.clone();
        waiting.spawn(async move { kv.put(put_request("gate", 1)).await });
    }
    let is_full = || gateway.fake.calls.lock().len() > CALLS_MAX;
    while !is_full() {
        tokio::task::yield_now().await;
    }
    let error = busy.clone().put(put_request("one more", 1)).await.expect_err("above the limit");
    assert_eq!(code_and_text(&error), (Code::ResourceExhausted, "etcdserver: too many requests"));
    // Other connections with a single call are not affected.
    KvClient::new(connect_channel(&gateway).await).put(put_request("other", 1)).await.expect("a response");
    let request =
        "POST /v3/kv/put HTTP/1.1\r\nConnection: close\r\nContent-Length: 14\r\n\r\n{\"key\":\"YQ==\"}";
    let answer = gateway.send_raw(request.as_bytes()).await;
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    gateway.fake.gate.add_permits(waiting.len());
    while let Some(answer) = waiting.join_next().await {
        answer.expect("no panic").expect("a response");
    }
    busy.clone().put(put_request("one more", 1)).await.expect("below the limit again");
    let metrics = gateway.registry.render();
    assert!(metrics.contains("kvorum_gateway_limits_total{limit=\"calls\"} 1"), "{metrics}");
    gateway.stop().await;
}

#[tokio::test]
async fn errors_have_etcd_codes_and_texts() {
    let gateway = TestGateway::start(Limits::default()).await;
    let channel = connect_channel(&gateway).await;
    let mut kv = KvClient::new(channel.clone());
    for (key, code, text) in [
        ("", Code::InvalidArgument, "etcdserver: key is not provided"),
        ("fault:future", Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision"),
        ("fault:lease", Code::NotFound, "etcdserver: requested lease not found"),
        ("fault:timeout", Code::Unavailable, "etcdserver: request timed out"),
        ("fault:space", Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
        ("fault:busy", Code::Unknown, "etcdserver: too many requests"),
        ("fault:corrupt", Code::DataLoss, "etcdserver: corrupt cluster"),
        ("fault:broken", Code::Unknown, "100% broken: \u{e4}\n"),
    ] {
        let error = kv.put(put_request(key, 0)).await.expect_err("an error");
        assert_eq!(code_and_text(&error), (code, text), "{key}");
    }

    let error = kv.put(put_request("k", 2 * 1024 * 1024)).await.expect_err("too large");
    let text = "grpc: received message larger than max (2097160 vs. 2097152)";
    assert_eq!(code_and_text(&error), (Code::ResourceExhausted, text));
    kv.put(put_request("k", 2 * 1024 * 1024 - 8)).await.expect("within the limit");

    let error =
        AuthClient::new(channel).auth_enable(pb::AuthEnableRequest {}).await.expect_err("not supported");
    assert_eq!(code_and_text(&error), (Code::Unimplemented, "kvorum: not supported"));
    gateway.stop().await;
}

#[tokio::test]
async fn metadata_is_checked_before_calling_member() {
    let gateway = TestGateway::start(Limits::default()).await;
    let mut kv = KvClient::new(connect_channel(&gateway).await);
    let with = |name: &'static str, value: &'static str| {
        let mut request = Request::new(put_request("k", 1));
        request.metadata_mut().insert(name, MetadataValue::from_static(value));
        request
    };
    kv.put(with("hasleader", "true")).await.expect("there is a leader");
    *gateway.fake.leader.lock() = MemberId(0);
    let error = kv.put(with("hasleader", "true")).await.expect_err("there is no leader");
    assert_eq!(code_and_text(&error), (Code::Unavailable, "etcdserver: no leader"));
    kv.put(with("client-api-version", "3.5")).await.expect("any version is accepted");
    assert_eq!(gateway.fake.take_calls().len(), 2);

    let mut request = Request::new(put_request("gate", 1));
    request.set_timeout(Duration::from_millis(20));
    let error = kv.put(request).await.expect_err("the put never finishes");
    assert!(matches!(error.code(), Code::DeadlineExceeded | Code::Cancelled), "{error}");
    gateway.stop().await;
}

#[tokio::test]
async fn learner_serves_only_status_and_serializable_reads() {
    let gateway = TestGateway::start(Limits::default()).await;
    gateway.fake.learner.store(true, Ordering::Relaxed);
    let channel = connect_channel(&gateway).await;
    let (mut kv, mut maintenance) = (KvClient::new(channel.clone()), MaintenanceClient::new(channel.clone()));
    let range = |serializable| pb::RangeRequest { key: "k".into(), serializable, ..Default::default() };
    kv.range(range(true)).await.expect("serializable reads are supported");
    let status = maintenance.status(pb::StatusRequest {}).await.expect("a response");
    assert!(status.into_inner().is_learner);
    let mut cluster = ClusterClient::new(channel);
    for error in [
        kv.range(range(false)).await.err(),
        kv.put(put_request("k", 1)).await.err(),
        kv.txn(pb::TxnRequest::default()).await.err(),
        maintenance.alarm(pb::AlarmRequest::default()).await.err(),
        maintenance.hash(pb::HashRequest {}).await.err(),
        maintenance.move_leader(pb::MoveLeaderRequest::default()).await.err(),
        cluster.member_list(pb::MemberListRequest::default()).await.err(),
        cluster.member_add(pb::MemberAddRequest::default()).await.err(),
    ] {
        let error = error.expect("an error");
        let text = "etcdserver: rpc not supported for learner";
        assert_eq!(code_and_text(&error), (Code::FailedPrecondition, text));
    }
    assert_eq!(gateway.fake.take_calls().len(), 1);
    gateway.stop().await;
}

#[tokio::test]
async fn calls_are_counted_in_grpc_metrics() {
    let gateway = TestGateway::start(Limits::default()).await;
    let mut kv = KvClient::new(connect_channel(&gateway).await);
    kv.put(put_request("k", 1)).await.expect("a response");
    kv.put(put_request("", 1)).await.expect_err("an empty key");
    let metrics = gateway.registry.render();
    let labels = "grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"";
    for line in [
        format!("grpc_server_started_total{{{labels}}} 2"),
        format!("grpc_server_handled_total{{grpc_code=\"OK\",{labels}}} 1"),
        format!("grpc_server_handled_total{{grpc_code=\"InvalidArgument\",{labels}}} 1"),
        format!("grpc_server_msg_received_total{{{labels}}} 2"),
        format!("grpc_server_msg_sent_total{{{labels}}} 1"),
        "etcd_network_client_grpc_received_bytes_total 9".to_owned(),
        "etcd_server_client_requests_total{client_api_version=\"unknown\",type=\"unary\"} 2".to_owned(),
        "grpc_server_started_total{grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",\
         grpc_type=\"bidi_stream\"} 0"
            .to_owned(),
    ] {
        assert!(metrics.lines().any(|have| have == line), "{line} is missing in\n{metrics}");
    }
    gateway.stop().await;
}

/// By default, h2 closes the connection after twenty canceled calls that were not accepted yet, with ENHANCE_YOUR_CALM
/// for all other calls on it.
#[tokio::test]
async fn thousand_cancelled_calls_keep_connection_open() {
    let gateway = TestGateway::start(Limits::default()).await;
    let channel = connect_channel(&gateway).await;
    let mut other = KvClient::new(channel.clone());
    for _ in 0..3 {
        let calls: Vec<_> = (0..1000)
            .map(|_| {
                let mut kv = KvClient::new(channel.clone());
                tokio::spawn(async move { kv.put(put_request("gate", 8)).await })
            })
            .collect();
        for (at, call) in calls.iter().enumerate() {
            call.abort();
            if at % 100 == 0 {
                other.put(put_request("k", 1)).await.expect("the connection is open");
            }
        }
    }
    other.put(put_request("k", 1)).await.expect("the connection is open");
    gateway.stop().await;
}
