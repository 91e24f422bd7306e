//! Tests of endless JSON streams: a sequence of requests, with one line per response, until the client disconnects.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use crate::TestGateway;
use gateway::Limits;

/// Starts a request with a chunked body.
async fn open_stream(
    gateway: &TestGateway,
    path: &str,
    headers: &str,
) -> (OwnedWriteHalf, Lines<BufReader<OwnedReadHalf>>) {
    let (read, mut write) = TcpStream::into_split(gateway.connect().await);
    let head =
        format!("POST {path} HTTP/1.1\r\nHost: localhost\r\n{headers}Transfer-Encoding: chunked\r\n\r\n");
    write.write_all(head.as_bytes()).await.expect("sent");
    (write, BufReader::new(read).lines())
}

async fn send_chunk(write: &mut OwnedWriteHalf, text: &str) {
    let chunk = format!("{:x}\r\n{text}\r\n", text.len());
    write.write_all(chunk.as_bytes()).await.expect("sent");
}

/// The next line with a response.
async fn next_response(lines: &mut Lines<BufReader<OwnedReadHalf>>) -> String {
    loop {
        let line = tokio::time::timeout(Duration::from_secs(10), lines.next_line()).await;
        let line = line.expect("a line within the timeout").expect("UTF-8").expect("another line");
        if line.starts_with("{\"") {
            return line;
        }
    }
}

const HEADER: &str = r#""header":{"cluster_id":"193","member_id":"2","revision":"7","raft_term":"3"}"#;

#[tokio::test]
async fn json_watch_runs_until_client_disconnects() {
    let gateway = TestGateway::start(Limits::default()).await;
    let metadata = "Grpc-Metadata-hasleader: true\r\nAuthorization: somebody\r\n";
    let (mut write, mut lines) = open_stream(&gateway, "/v3alpha/watch", metadata).await;
    // "event" in base64, split into two chunks.
    send_chunk(&mut write, r#"{"create_request":{"key":"ZXZl"#).await;
    send_chunk(&mut write, r#"bnQ=","watch_id":"3"}} {"progress_request":{}}"#).await;
    assert_eq!(
        next_response(&mut lines).await,
        format!(r#"{{"result":{{{HEADER},"watch_id":"3","created":true}}}}"#)
    );
    let put = r#"{"kv":{"key":"ZXZlbnQ=","create_revision":"2","mod_revision":"3","version":"3","value":"YmFy","lease":"7"}}"#;
    let events = next_response(&mut lines).await;
    assert!(events.contains(put) && events.contains(r#"{"type":"DELETE","kv":"#), "{events}");
    assert_eq!(next_response(&mut lines).await, format!(r#"{{"result":{{{HEADER},"watch_id":"-1"}}}}"#));
    send_chunk(&mut write, r#"{"cancel_request":{"watch_id":3}}"#).await;
    assert_eq!(
        next_response(&mut lines).await,
        format!(r#"{{"result":{{{HEADER},"watch_id":"3","canceled":true}}}}"#)
    );
    assert!(gateway.fake.take_calls().contains(&"watch with a leader".to_owned()));
    assert_eq!(gateway.fake.streams.load(Ordering::Relaxed), 1);
    drop((write, lines));
    while gateway.fake.streams.load(Ordering::Relaxed) > 0 {
        tokio::task::yield_now().await;
    }
    gateway.stop().await;
}

#[tokio::test]
async fn watch_outlives_request_body_and_ends_at_shutdown() {
    let gateway = TestGateway::start(Limits::default()).await;
    let (mut write, mut lines) = open_stream(&gateway, "/v3/watch", "").await;
    send_chunk(&mut write, r#"{"create_request":{"key":"YQ=="}}"#).await;
    write.write_all(b"0\r\n\r\n").await.expect("sent");
    assert!(next_response(&mut lines).await.contains(r#""created":true"#));
    let closing = tokio::spawn(gateway.stop());
    let stopped = r#"{"error":{"grpc_code":14,"http_code":503,"message":"etcdserver: server stopped","http_status":"Service Unavailable","code":14}}"#;
    assert_eq!(next_response(&mut lines).await, stopped);
    closing.await.expect("closed");
}

#[tokio::test]
async fn watch_with_ended_request_body_ends_on_disconnect() {
    let gateway = TestGateway::start(Limits::default()).await;
    let (mut write, mut lines) = open_stream(&gateway, "/v3/watch", "").await;
    send_chunk(&mut write, r#"{"create_request":{"key":"YQ=="}}"#).await;
    write.write_all(b"0\r\n\r\n").await.expect("sent");
    assert!(next_response(&mut lines).await.contains(r#""created":true"#));
    drop((write, lines));
    while gateway.fake.streams.load(Ordering::Relaxed) > 0 {
        tokio::task::yield_now().await;
    }
    gateway.stop().await;
}
