//! Tests of WebSockets on the JSON API.

use std::sync::atomic::Ordering;
use std::time::Duration;

use gateway::Limits;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::TestGateway;

const TIMEOUT: Duration = Duration::from_secs(10);
const TEXT: u8 = 1;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;
const FIN: u8 = 0x80;

/// A client whose connection has become a WebSocket.
struct WebSocketClient(BufReader<TcpStream>);

impl WebSocketClient {
    /// Also returns the head of the response, in lowercase.
    async fn open(gateway: &TestGateway, path: &str, headers: &str) -> (Self, String) {
        let mut stream = gateway.connect().await;
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: a\r\nConnection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n{headers}\r\n"
        );
        stream.write_all(request.as_bytes()).await.expect("sent");
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut head).await.expect("a line"), 0, "{head}");
        }
        (Self(stream), head.to_lowercase())
    }

    /// Sends a frame with up to 125 bytes. With this mask, it contains bytes that are not allowed in a URL.
    async fn send_frame(&mut self, first: u8, text: &str) {
        const MASK: u8 = b'#';
        let head = [first, FIN | u8::try_from(text.len()).expect("a short text"), MASK, MASK, MASK, MASK];
        let masked: Vec<u8> = text.bytes().map(|byte| byte ^ MASK).collect();
        self.0.write_all(&[&head, masked.as_slice()].concat()).await.expect("sent");
    }

    /// The kind and the data of the next message or control frame.
    async fn next_message(&mut self) -> (u8, String) {
        let (mut kind, mut data) = (0, Vec::new());
        loop {
            let first =
                tokio::time::timeout(TIMEOUT, self.0.read_u8()).await.expect("in time").expect("a frame");
            let length = match self.0.read_u8().await.expect("a length") {
                126 => usize::from(self.0.read_u16().await.expect("a length")),
                length => usize::from(length),
            };
            let before = data.len();
            data.resize(before + length, 0);
            self.0.read_exact(&mut data[before..]).await.expect("a payload");
            kind |= first & 0xf;
            if first & FIN != 0 {
                return (kind, String::from_utf8_lossy(&data).into_owned());
            }
        }
    }

    /// Waits until the member closes the connection.
    async fn wait_closed(mut self) {
        let more = tokio::time::timeout(TIMEOUT, self.0.read_u8()).await.expect("in time");
        assert!(more.is_err(), "{more:?}");
    }
}

#[tokio::test]
async fn watch_works_over_websocket() {
    let gateway = TestGateway::start(Limits::default()).await;
    gateway.fake.auth_enabled.store(true, Ordering::Relaxed);
    let (mut socket, head) =
        WebSocketClient::open(&gateway, "/v3/watch", "Sec-WebSocket-Protocol: Bearer, abc\r\n").await;
    assert!(head.starts_with("http/1.1 101 "), "{head}");
    // The example of RFC 6455.
    assert!(head.contains("\r\nsec-websocket-accept: s3pplmbitxaq9kygzzhzrbk+xoo=\r\n"), "{head}");
    assert!(head.contains("\r\nsec-websocket-protocol: bearer\r\n"), "{head}");
    socket.send_frame(TEXT, r#"{"create_request":"#).await;
    socket.send_frame(FIN | PING, "are you there").await;
    assert_eq!(socket.next_message().await, (PONG, "are you there".to_owned()));
    socket.send_frame(FIN, r#"{"key":"ZXZlbnQ=","watch_id":"3"}}"#).await;
    let (kind, created) = socket.next_message().await;
    assert!(kind == TEXT && created.contains(r#""watch_id":"3","created":true"#), "{created}");
    assert!(socket.next_message().await.1.contains(r#""events":["#));
    socket.send_frame(FIN | TEXT, r#"{"cancel_request":{"watch_id":3}}"#).await;
    assert!(socket.next_message().await.1.contains(r#""canceled":true"#));
    let seen = gateway.fake.take_calls();
    assert!(seen.contains(&"called with abc".to_owned()), "{seen:?}");
    socket.send_frame(FIN | CLOSE, "").await;
    assert_eq!(socket.next_message().await.0, CLOSE);
    while gateway.fake.streams.load(Ordering::Relaxed) > 0 {
        tokio::task::yield_now().await;
    }
    drop(socket);
    gateway.stop().await;
}

#[tokio::test]
async fn unary_call_closes_websocket_after_response() {
    let gateway = TestGateway::start(Limits::default()).await;
    let (mut socket, _) = WebSocketClient::open(&gateway, "/v3beta/kv/range", "").await;
    socket.send_frame(FIN | TEXT, r#"{"key":"YQ=="}"#).await;
    let (kind, answer) = socket.next_message().await;
    assert!(kind == TEXT && answer.contains(r#""header":{"#), "{answer}");
    assert_eq!(socket.next_message().await, (CLOSE, "\u{3}\u{fffd}".to_owned()));
    socket.send_frame(FIN | CLOSE, "").await;
    socket.wait_closed().await;
    gateway.stop().await;
}

#[tokio::test]
async fn shutdown_answers_running_call_and_ignores_further_requests() {
    let gateway = TestGateway::start(Limits::default()).await;
    let (mut socket, _) = WebSocketClient::open(&gateway, "/v3/kv/put", "").await;
    // "gate" waits for a permit.
    socket.send_frame(FIN | TEXT, r#"{"key":"Z2F0ZQ=="}"#).await;
    while gateway.fake.calls.lock().is_empty() {
        tokio::task::yield_now().await;
    }
    for _ in 0..4 {
        socket.send_frame(FIN | TEXT, r#"{"key":"YQ=="}"#).await;
    }
    socket.send_frame(FIN | PING, "").await;
    assert_eq!(socket.next_message().await.0, PONG);
    let fake = std::sync::Arc::clone(&gateway.fake);
    let closing = tokio::spawn(gateway.stop());
    tokio::task::yield_now().await;
    fake.gate.add_permits(1);
    assert!(socket.next_message().await.1.contains(r#""header":{"#));
    assert_eq!(socket.next_message().await.0, CLOSE);
    drop(socket);
    closing.await.expect("closed");
}

#[tokio::test]
async fn reset_before_upgrade_frees_connection_slot() {
    let gateway = TestGateway::start(Limits { connections_max: 1, ..Limits::default() }).await;
    for _ in 0..3 {
        let mut stream = gateway.connect().await;
        let request = "GET /v3/watch HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nContent-Length: 1\r\n\
                       Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
        stream.write_all(request.as_bytes()).await.expect("sent");
        // Reason to sleep: nobody can see that the request is accepted, and its body awaited.
        tokio::time::sleep(Duration::from_millis(50)).await;
        stream.set_zero_linger().expect("an open socket");
    }
    let health = tokio::time::timeout(TIMEOUT, gateway.send_raw(b"GET /health HTTP/1.0\r\n\r\n"));
    assert!(health.await.expect("the slot is free again").starts_with("HTTP/1.0 200 "));
    gateway.stop().await;
}

#[tokio::test]
async fn bad_handshake_and_malformed_frame_are_refused() {
    let gateway = TestGateway::start(Limits::default()).await;
    let old = "GET /v3/watch HTTP/1.1\r\nHost: a\r\nConnection: Upgrade, close\r\nUpgrade: websocket\r\n\
               Sec-WebSocket-Version: 8\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
    let answer = gateway.send_raw(old.as_bytes()).await;
    assert!(answer.starts_with("HTTP/1.1 400 ") && answer.contains("Sec-Websocket-Version: 13"), "{answer}");
    let (mut socket, _) = WebSocketClient::open(&gateway, "/v3/watch", "").await;
    socket.send_frame(FIN, "a continuation of nothing").await;
    assert_eq!(socket.next_message().await, (CLOSE, "\u{3}\u{fffd}".to_owned()));
    drop(socket);
    // A client that has not asked for anything does not delay the shutdown.
    let (mut socket, _) = WebSocketClient::open(&gateway, "/v3/watch", "").await;
    let closing = tokio::spawn(gateway.stop());
    assert_eq!(socket.next_message().await.0, CLOSE);
    drop(socket);
    closing.await.expect("closed");
}

#[tokio::test]
async fn malformed_first_message_is_explained() {
    let gateway = TestGateway::start(Limits::default()).await;
    for (path, message, expected) in [
        (
            "/v3/watch",
            r#"{"create_request":{"key":"a.b"}}"#,
            "field create_request.key takes a string in base64",
        ),
        ("/v3/kv/put", "key=a", "must be a JSON object"),
        ("/v3/kv/get", "{}", "POST /v3/kv/range"),
    ] {
        let (mut socket, _) = WebSocketClient::open(&gateway, path, "").await;
        socket.send_frame(FIN | TEXT, message).await;
        let (_, error) = socket.next_message().await;
        assert!(error.contains(expected), "{error}");
    }
    gateway.stop().await;
}

#[tokio::test]
async fn unknown_field_in_a_later_message_ends_the_websocket() {
    let gateway = TestGateway::start(Limits::default()).await;
    let (mut socket, _) = WebSocketClient::open(&gateway, "/v3/watch?method=POST", "").await;
    socket.send_frame(FIN | TEXT, r#"{"create_request":{"key":"YQ=="}}"#).await;
    assert!(socket.next_message().await.1.contains(r#""created":true"#));
    socket.send_frame(FIN | TEXT, r#"{"cancel_request":{"watchID":3}}"#).await;
    let refusal = socket.next_message().await.1;
    assert!(refusal.contains("the nearest valid name is watch_id"), "{refusal}");
    assert_eq!(socket.next_message().await.0, CLOSE);
    drop(socket);
    gateway.stop().await;
}
