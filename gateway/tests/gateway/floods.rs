//! Tests of HTTP/2 floods that cost the client almost nothing: canceled streams (CVE-2023-44487), endless heads
//! (CVE-2024-2758 and similar), pings and settings.

use gateway::Limits;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::TestGateway;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// `:method: GET`, `:scheme: http`, `:path: /health`, `:authority: x`.
const HEALTH: &[u8] = b"\x82\x86\x44\x07/health\x41\x01x";
/// The reason in a GOAWAY frame for excessive load.
const ENHANCE_YOUR_CALM: u32 = 11;
/// The number of frames in a flood.
const FLOOD_FRAMES: u32 = 20_000;

fn http2_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("a small frame").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Sends `bytes`, and returns the payload of the first received frame of the wanted kind, or `None` if the connection
/// ends before.
async fn send_and_find_frame(gateway: &TestGateway, bytes: Vec<u8>, wanted: u8) -> Option<Vec<u8>> {
    let (mut reader, mut writer) = gateway.connect().await.into_split();
    let sending = tokio::spawn(async move {
        // The gateway may close the connection before the end.
        drop(writer.write_all(&bytes).await);
        writer
    });
    let found = async {
        loop {
            let mut head = [0; 9];
            reader.read_exact(&mut head).await.ok()?;
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            reader.read_exact(&mut payload).await.ok()?;
            if head[3] == wanted {
                return Some(payload);
            }
        }
    };
    let found = found.await;
    sending.abort();
    found
}

fn client_preface() -> Vec<u8> {
    [PREFACE, &http2_frame(SETTINGS, 0, 0, &[])].concat()
}

fn goaway_error_code(goaway: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(*goaway.get(4..)?.first_chunk()?))
}

#[tokio::test]
async fn cve_2023_44487_streams_that_are_cancelled_at_once_end_the_connection() {
    let gateway = TestGateway::start(Limits { pending_resets_max: 100, ..Limits::default() }).await;
    let mut flood = client_preface();
    for number in 0..FLOOD_FRAMES {
        let stream = number * 2 + 1;
        flood.extend(http2_frame(HEADERS, END_HEADERS | END_STREAM, stream, HEALTH));
        flood.extend(http2_frame(RESET, 0, stream, &8_u32.to_be_bytes()));
    }
    let goaway = send_and_find_frame(&gateway, flood, GOAWAY).await.expect("a GOAWAY frame");
    assert_eq!(goaway_error_code(&goaway), Some(ENHANCE_YOUR_CALM));
    assert_still_serves(&gateway).await;
    let metrics = gateway.registry.render();
    assert!(metrics.contains("kvorum_gateway_limits_total{limit=\"http2\"} 1"), "{metrics}");
    gateway.stop().await;
}

#[tokio::test]
async fn continuation_flood_closes_connection() {
    let gateway = TestGateway::start(Limits::default()).await;
    let mut flood = client_preface();
    flood.extend(http2_frame(HEADERS, END_STREAM, 1, HEALTH));
    for _ in 0..FLOOD_FRAMES {
        flood.extend(http2_frame(CONTINUATION, 0, 1, b"\x40\x01a\x01b"));
    }
    let goaway = send_and_find_frame(&gateway, flood, GOAWAY).await.expect("a GOAWAY frame");
    assert_eq!(goaway_error_code(&goaway), Some(ENHANCE_YOUR_CALM));
    assert_still_serves(&gateway).await;
    gateway.stop().await;
}

#[tokio::test]
async fn request_is_served_after_ping_or_settings_flood() {
    let gateway = TestGateway::start(Limits::default()).await;
    for flood in [http2_frame(PING, 0, 0, &[0; 8]), http2_frame(SETTINGS, 0, 0, &[])] {
        let mut bytes = client_preface();
        bytes.extend(flood.repeat(FLOOD_FRAMES as usize));
        bytes.extend(http2_frame(HEADERS, END_HEADERS | END_STREAM, 1, HEALTH));
        assert!(
            send_and_find_frame(&gateway, bytes, HEADERS).await.is_some(),
            "the request after the flood is answered"
        );
    }
    assert_still_serves(&gateway).await;
    gateway.stop().await;
}

/// Checks that other clients are not affected.
async fn assert_still_serves(gateway: &TestGateway) {
    let answer = gateway.send_raw(b"GET /health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await;
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    drop(TcpStream::connect(gateway.address).await.expect("the gateway listens"));
}
