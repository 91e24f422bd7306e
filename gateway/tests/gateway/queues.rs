//! Uploads and responses that wait for memory, and those that stall.

use std::time::Duration;

use gateway::Limits;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::TestGateway;
use crate::grpc::connect_channel;

const UPLOAD_BYTES: usize = 200_000;
/// More than a body may have before it needs a permit.
const BEGINNING_BYTES: usize = 70_000;
const PUT: &[u8] = br#"{"key":"YQ=="}"#;
const LARGE_RANGE: &[u8] =
    b"POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 18\r\n\r\n\
    {\"key\":\"bGFyZ2U=\"}";
const RESPONSE_END: &str = r#""count":"12"}"#;

/// Waits until a series has this value.
async fn wait_for_metric(gateway: &TestGateway, series: &str, value: usize) {
    let line = format!("\n{series} {value}\n");
    let reached = async {
        while !gateway
            .send_raw(b"GET /metrics HTTP/1.1\r\nConnection: close\r\n\r\n")
            .await
            .contains("200 OK")
            || !gateway.registry.render().contains(&line)
        {
            tokio::task::yield_now().await;
        }
    };
    assert!(tokio::time::timeout(Duration::from_mins(1), reached).await.is_ok(), "never seen: {line}");
}

async fn read_response(stream: &mut TcpStream) -> String {
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("text");
    answer
}

/// Sends the first `bytes` of a large put.
async fn begin_upload(gateway: &TestGateway, bytes: usize) -> TcpStream {
    let head =
        format!("POST /v3/kv/put HTTP/1.1\r\nContent-Length: {UPLOAD_BYTES}\r\nConnection: close\r\n\r\n");
    let mut stream = gateway.connect().await;
    stream.write_all(&[head.as_bytes(), &vec![b' '; bytes]].concat()).await.expect("sent");
    stream
}

async fn finish_upload(mut stream: TcpStream) {
    let rest = [PUT, &vec![b' '; UPLOAD_BYTES - BEGINNING_BYTES - PUT.len()]].concat();
    stream.write_all(&rest).await.expect("sent");
    let answer = read_response(&mut stream).await;
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
}

fn limits_for_one_upload() -> Limits {
    Limits {
        arriving_bytes_max: UPLOAD_BYTES,
        discard_time_max: Duration::from_millis(50),
        ..Limits::default()
    }
}

#[tokio::test]
async fn uploads_wait_for_memory_and_content_length_reserves_none() {
    let gateway =
        TestGateway::start(Limits { arriving_patience: Duration::from_mins(5), ..limits_for_one_upload() })
            .await;
    let announced = begin_upload(&gateway, 1000).await;
    let mut uploads = Vec::new();
    for waiting in 0..3 {
        uploads.push(begin_upload(&gateway, BEGINNING_BYTES).await);
        wait_for_metric(&gateway, r#"kvorum_queue_used{queue="uploads"}"#, UPLOAD_BYTES).await;
        wait_for_metric(&gateway, r#"kvorum_queue_length{queue="uploads"}"#, waiting).await;
    }
    for upload in uploads {
        finish_upload(upload).await;
    }
    wait_for_metric(&gateway, r#"kvorum_queue_used{queue="uploads"}"#, 0).await;
    drop(announced);
    gateway.stop().await;
}

#[tokio::test]
async fn stalled_upload_is_aborted_when_another_waits() {
    let gateway =
        TestGateway::start(Limits { arriving_patience: Duration::ZERO, ..limits_for_one_upload() }).await;
    let mut stalled = begin_upload(&gateway, BEGINNING_BYTES).await;
    wait_for_metric(&gateway, r#"kvorum_queue_used{queue="uploads"}"#, UPLOAD_BYTES).await;
    finish_upload(begin_upload(&gateway, BEGINNING_BYTES).await).await;
    let answer = read_response(&mut stalled).await;
    assert!(answer.starts_with("HTTP/1.1 429 ") && answer.contains("too many requests"), "{answer}");
    wait_for_metric(&gateway, r#"kvorum_gateway_limits_total{limit="gave-way"}"#, 1).await;
    gateway.stop().await;
}

#[tokio::test]
async fn upload_is_refused_when_queue_is_full() {
    // The queue has capacity for one and a half times this.
    let gateway = TestGateway::start(Limits {
        connection_window_bytes: UPLOAD_BYTES as u32,
        ..limits_for_one_upload()
    })
    .await;
    let first = begin_upload(&gateway, BEGINNING_BYTES).await;
    wait_for_metric(&gateway, r#"kvorum_queue_used{queue="uploads"}"#, UPLOAD_BYTES).await;
    let second = begin_upload(&gateway, BEGINNING_BYTES).await;
    wait_for_metric(&gateway, r#"kvorum_queue_length{queue="uploads"}"#, 1).await;
    let answer = read_response(&mut begin_upload(&gateway, BEGINNING_BYTES).await).await;
    assert!(
        answer.starts_with("HTTP/1.1 429 ") && answer.contains("etcdserver: too many requests"),
        "{answer}"
    );
    wait_for_metric(&gateway, r#"kvorum_gateway_limits_total{limit="arriving-bytes"}"#, 1).await;
    finish_upload(first).await;
    finish_upload(second).await;
    assert_eq!(gateway.fake.take_calls().len(), 2, "the refused one was not executed");
    gateway.stop().await;
}

/// A keep-alive in JSON that is as large as an upload.
fn large_keep_alive() -> String {
    format!("{{\"ID\":5{}}}", " ".repeat(UPLOAD_BYTES - 8))
}

#[tokio::test]
async fn large_message_of_a_stream_waits_like_an_upload() {
    let gateway =
        TestGateway::start(Limits { arriving_patience: Duration::from_mins(5), ..limits_for_one_upload() })
            .await;
    let upload = begin_upload(&gateway, BEGINNING_BYTES).await;
    wait_for_metric(&gateway, r#"kvorum_queue_used{queue="uploads"}"#, UPLOAD_BYTES).await;
    let body = format!("{{\"ID\":4}}{}{{\"ID\":6}}", large_keep_alive());
    let request = format!(
        "POST /v3/lease/keepalive HTTP/1.1\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let create = pb::WatchCreateRequest { key: vec![b'k'; 2_000_000].into(), ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let watch = async {
        let mut client = WatchClient::new(connect_channel(&gateway).await);
        let mut answers = client.watch(tokio_stream::once(create)).await.expect("a stream").into_inner();
        answers.message().await.expect("no error").expect("an answer")
    };
    let make_room = async {
        wait_for_metric(&gateway, r#"kvorum_queue_length{queue="uploads"}"#, 2).await;
        finish_upload(upload).await;
    };
    let (renewals, created, ()) = tokio::join!(gateway.send_raw(request.as_bytes()), watch, make_room);
    let ids: Vec<&str> = renewals.split(r#""ID":""#).skip(1).map(|rest| &rest[..1]).collect();
    assert_eq!(ids, ["4", "5", "6"], "{renewals}");
    assert!(created.created);
    wait_for_metric(&gateway, r#"kvorum_queue_used{queue="uploads"}"#, 0).await;
    gateway.stop().await;
}

#[tokio::test]
async fn stalled_message_of_a_stream_is_aborted_when_another_waits() {
    let gateway =
        TestGateway::start(Limits { arriving_patience: Duration::ZERO, ..limits_for_one_upload() }).await;
    let head = format!("POST /v3/lease/keepalive HTTP/1.1\r\nContent-Length: {UPLOAD_BYTES}\r\n\r\n");
    let mut stalled = gateway.connect().await;
    stalled.write_all((head + &large_keep_alive()[..BEGINNING_BYTES]).as_bytes()).await.expect("sent");
    wait_for_metric(&gateway, r#"kvorum_queue_used{queue="uploads"}"#, UPLOAD_BYTES).await;
    finish_upload(begin_upload(&gateway, BEGINNING_BYTES).await).await;
    let answer = read_response(&mut stalled).await;
    assert!(answer.starts_with("HTTP/1.1 429 ") && answer.contains("too many requests"), "{answer}");
    gateway.stop().await;
}

/// Asks for a large response, and reads only its status.
async fn open_stalled_connection(gateway: &TestGateway) -> TcpStream {
    let mut stream = gateway.connect().await;
    stream.write_all(LARGE_RANGE).await.expect("sent");
    let mut head = [0; 12];
    stream.read_exact(&mut head).await.expect("an answer");
    assert_eq!(&head, b"HTTP/1.1 200");
    stream
}

#[tokio::test]
async fn stalled_response_is_truncated_when_another_waits() {
    let limits =
        Limits { leaving_bytes_max: 30 << 20, leaving_patience: Duration::ZERO, ..Limits::default() };
    let gateway = TestGateway::start(limits).await;
    let mut stalled = open_stalled_connection(&gateway).await;
    assert!(gateway.send_raw(LARGE_RANGE).await.ends_with(RESPONSE_END));
    let cut = read_response(&mut stalled).await;
    assert!(cut.len() < 16 << 20 && !cut.ends_with(RESPONSE_END), "{} bytes", cut.len());
    wait_for_metric(&gateway, r#"kvorum_gateway_limits_total{limit="gave-way"}"#, 1).await;
    gateway.stop().await;
}

#[tokio::test]
async fn response_holds_memory_until_client_has_read_it() {
    let limits =
        Limits { leaving_bytes_max: 30 << 20, leaving_patience: Duration::from_mins(5), ..Limits::default() };
    let gateway = TestGateway::start(limits).await;
    let mut stalled = open_stalled_connection(&gateway).await;
    let mut waiting = gateway.connect().await;
    waiting.write_all(LARGE_RANGE).await.expect("sent");
    wait_for_metric(&gateway, r#"kvorum_queue_length{queue="large-responses"}"#, 1).await;
    for stream in [&mut stalled, &mut waiting] {
        let answer = read_response(stream).await;
        assert!(answer.len() > 16 << 20 && answer.ends_with(RESPONSE_END), "{} bytes", answer.len());
    }
    wait_for_metric(&gateway, r#"kvorum_queue_used{queue="large-responses"}"#, 0).await;
    gateway.stop().await;
}
