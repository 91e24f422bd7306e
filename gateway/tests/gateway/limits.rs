//! Tests of the limits, and of invalid requests.

use std::time::Duration;

use gateway::Limits;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::TestGateway;

const HEALTH: &[u8] = b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n";

/// Reads one response, up to the end of the body of `/health`.
async fn read_health_response(stream: &mut TcpStream) {
    let mut answer = Vec::new();
    while !answer.ends_with(b"\"reason\":\"\"}") {
        let mut part = [0; 1024];
        let bytes = stream.read(&mut part).await.expect("the connection is open");
        assert_ne!(bytes, 0, "closed after {:?}", String::from_utf8_lossy(&answer));
        answer.extend_from_slice(&part[..bytes]);
    }
}

async fn wait_closed(stream: &mut TcpStream) {
    let mut rest = Vec::new();
    drop(stream.read_to_end(&mut rest).await);
}

#[tokio::test]
async fn malformed_http_never_reaches_member() {
    let gateway =
        TestGateway::start(Limits { header_time_max: Duration::from_millis(100), ..Limits::default() }).await;
    let check = async |bytes: &[u8], expected: &str| {
        let answer = gateway.send_raw(bytes).await;
        assert!(answer.starts_with(expected), "{:?}: {answer:?}", String::from_utf8_lossy(bytes));
    };
    check(b"hello\r\n\r\n", "HTTP/1.1 400 ").await;
    check(b"GET / HTTP/1.1\r\nbad header\r\n\r\n", "HTTP/1.1 400 ").await;
    check(b"GET / HTTP/1.1\r\nContent-Length: x\r\n\r\n", "HTTP/1.1 400 ").await;
    check(b"\x16\x03\x01\x02\x00\x01\x00", "HTTP/1.1 400 ").await;
    check(b"GET /v2/keys/a%zz HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", "HTTP/1.1 400 ").await;
    // An incomplete head, and an incomplete HTTP/2 preface.
    check(b"GET / HTTP/1.1\r\n", "").await;
    check(b"PRI * HT", "").await;
    assert!(gateway.fake.take_calls().is_empty(), "invalid requests never reach the member");
    gateway.stop().await;
}

#[tokio::test]
async fn oversized_headers_and_bodies_are_refused() {
    let limits = Limits { header_bytes_max: 16 * 1024, body_bytes_max: 4096, ..Limits::default() };
    let gateway = TestGateway::start(limits).await;
    let request = |filler: usize, body: usize| {
        let filler = "f".repeat(filler);
        let form = format!("value={}", "v".repeat(body));
        format!(
            "PUT /v2/keys/k HTTP/1.1\r\nHost: x\r\nFiller: {filler}\r\nConnection: close\r\n\
             Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{form}",
            form.len()
        )
    };
    let answer = gateway.send_raw(request(8000, 4090).as_bytes()).await;
    assert!(answer.starts_with("HTTP/1.1 201 "), "{answer}");
    let answer = gateway.send_raw(request(20_000, 10).as_bytes()).await;
    assert!(answer.starts_with("HTTP/1.1 431 "), "{answer}");
    let answer = gateway.send_raw(request(10, 4091).as_bytes()).await;
    assert!(answer.starts_with("HTTP/1.1 400 ") && answer.contains("\"http: POST too large\""), "{answer}");
    assert_eq!(gateway.fake.take_calls().len(), 1);
    gateway.stop().await;
}

#[tokio::test]
async fn connection_above_limit_waits_for_free_slot() {
    let gateway = TestGateway::start(Limits { connections_max: 2, ..Limits::default() }).await;
    let (mut first, mut second, mut third) =
        (gateway.connect().await, gateway.connect().await, gateway.connect().await);
    for stream in [&mut first, &mut second, &mut third] {
        stream.write_all(HEALTH).await.expect("sent");
    }
    read_health_response(&mut first).await;
    read_health_response(&mut second).await;
    let waits = tokio::time::timeout(Duration::from_millis(100), third.readable()).await;
    assert!(waits.is_err(), "the third connection was served despite the limit");
    drop(first);
    read_health_response(&mut third).await;
    drop((second, third));
    gateway.stop().await;
}

/// As `nc -N`, `socat` and busybox do.
#[tokio::test]
async fn half_closed_client_gets_response() {
    let limits = Limits { half_closed_time_max: Duration::from_millis(200), ..Limits::default() };
    let gateway = TestGateway::start(limits).await;
    for body in [r#"{"key":"YQ=="}"#, r#"{"key":"Z2F0ZQ=="}"#] {
        let mut stream = gateway.connect().await;
        let request = format!("POST /v3/kv/put HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes()).await.expect("sent");
        stream.shutdown().await.expect("the other side stays open");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("text");
        // The second request would wait for a permit. The client may have disconnected, so it does not wait forever.
        assert_eq!(answer.starts_with("HTTP/1.0 200 "), body.contains("YQ=="), "{answer}");
    }
    assert_eq!(gateway.fake.take_calls().len(), 2);
    gateway.stop().await;
}

/// Some clients send a line break after their request.
#[tokio::test]
async fn disconnect_is_noticed_after_trailing_bytes() {
    let limits =
        Limits { connections_max: 1, idle_time_max: Duration::from_millis(100), ..Limits::default() };
    let gateway = TestGateway::start(limits).await;
    let mut gone = gateway.connect().await;
    let body = r#"{"create_request":{"key":"YQ=="}}"#;
    let request =
        format!("POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}\r\n", body.len());
    gone.write_all(request.as_bytes()).await.expect("sent");
    let still = tokio::time::timeout(Duration::from_millis(300), wait_closed(&mut gone)).await;
    assert!(still.is_err(), "a watch was ended");
    drop(gone);
    let mut next = gateway.connect().await;
    next.write_all(HEALTH).await.expect("sent");
    tokio::time::timeout(Duration::from_secs(10), read_health_response(&mut next))
        .await
        .expect("the slot is free again");
    drop(next);
    gateway.stop().await;
}

#[tokio::test]
async fn slow_and_idle_connections_are_closed_and_busy_ones_are_not() {
    let limits = Limits {
        header_time_max: Duration::from_millis(100),
        idle_time_max: Duration::from_millis(300),
        body_time_max: Duration::from_millis(200),
        ..Limits::default()
    };
    let gateway = TestGateway::start(limits).await;
    let mut busy = gateway.connect().await;
    busy.write_all(b"POST /v3/kv/put HTTP/1.1\r\nContent-Length: 18\r\n\r\n{\"key\":\"Z2F0ZQ==\"}")
        .await
        .expect("sent");
    let mut slow_body = gateway.connect().await;
    slow_body
        .write_all(b"POST /v3/kv/put HTTP/1.1\r\nContent-Length: 18\r\nConnection: close\r\n\r\n{")
        .await
        .expect("sent");
    let mut slow = gateway.connect().await;
    slow.write_all(b"GET /health HTTP/1.1\r\nHost:").await.expect("sent");
    let mut idle = gateway.connect().await;
    idle.write_all(HEALTH).await.expect("sent");
    read_health_response(&mut idle).await;

    wait_closed(&mut slow).await;
    wait_closed(&mut idle).await;
    let mut answer = String::new();
    slow_body.read_to_string(&mut answer).await.expect("text");
    assert!(answer.starts_with("HTTP/1.1 504 "), "{answer}");
    // The busy connection has waited longest, but its request is answered.
    gateway.fake.gate.add_permits(1);
    let mut part = [0; 15];
    busy.read_exact(&mut part).await.expect("the connection is open");
    assert_eq!(&part, b"HTTP/1.1 200 OK");
    gateway.stop().await;
}

#[tokio::test]
async fn slow_body_of_v2_is_no_invalid_form() {
    let gateway =
        TestGateway::start(Limits { body_time_max: Duration::from_millis(200), ..Limits::default() }).await;
    let mut slow = gateway.connect().await;
    let request = b"PUT /v2/keys/k HTTP/1.1\r\nContent-Type: application/x-www-form-urlencoded\r\n\
        Content-Length: 7\r\nConnection: close\r\n\r\nv";
    slow.write_all(request).await.expect("sent");
    let mut answer = String::new();
    slow.read_to_string(&mut answer).await.expect("text");
    assert!(answer.starts_with("HTTP/1.1 503 ") && !answer.contains("errorCode"), "{answer}");
    gateway.stop().await;
}

#[tokio::test]
async fn shutdown_answers_requests_in_flight() {
    let gateway = TestGateway::start(Limits::default()).await;
    let mut busy = gateway.connect().await;
    busy.write_all(b"POST /v3/kv/put HTTP/1.1\r\nContent-Length: 18\r\n\r\n{\"key\":\"Z2F0ZQ==\"}")
        .await
        .expect("sent");
    let mut idle = gateway.connect().await;
    idle.write_all(HEALTH).await.expect("sent");
    read_health_response(&mut idle).await;
    while gateway.fake.calls.lock().is_empty() {
        tokio::task::yield_now().await;
    }
    let (address, fake) = (gateway.address, gateway.fake.clone());
    let closing = tokio::spawn(gateway.stop());
    wait_closed(&mut idle).await;
    while TcpStream::connect(address).await.is_ok() {
        tokio::task::yield_now().await;
    }
    fake.gate.add_permits(1);
    let mut answer = String::new();
    busy.read_to_string(&mut answer).await.expect("text");
    assert!(answer.starts_with("HTTP/1.1 200 OK"), "{answer}");
    closing.await.expect("no panic");
}

#[tokio::test]
async fn shutdown_aborts_requests_after_drain_timeout() {
    let gateway =
        TestGateway::start(Limits { drain_time_max: Duration::from_millis(50), ..Limits::default() }).await;
    let mut stuck = gateway.connect().await;
    stuck
        .write_all(b"POST /v3/kv/put HTTP/1.1\r\nContent-Length: 18\r\n\r\n{\"key\":\"Z2F0ZQ==\"}")
        .await
        .expect("sent");
    while gateway.fake.calls.lock().is_empty() {
        tokio::task::yield_now().await;
    }
    gateway.stop().await;
    wait_closed(&mut stuck).await;
}

#[tokio::test]
async fn oversized_v2_listing_is_refused_not_truncated() {
    let gateway = TestGateway::start(Limits { leaving_bytes_max: 50, ..Limits::default() }).await;
    let refused = gateway.send_raw(b"GET /v2/keys/ HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await;
    assert!(refused.contains(r#"{"errorCode":300,"#) && refused.contains("no memory"), "{refused}");
    gateway.stop().await;
}
