//! The guards of a listener in every state of its member. The clock is simulated.

use std::time::Duration;

use cors::CorsConfig;
use fake_member::FakeMember;
use gateway::{Connection, Gateway, GatewayConfig};
use telemetry::Registry;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use types::{MemberState, NextStep};

/// Each state, whether its member exists, and for how many seconds a request waits before it is refused.
const STATES: [(MemberState, bool, Option<u64>); 7] = [
    (MemberState::Starting, false, Some(5)),
    (MemberState::Waiting, false, Some(5)),
    (MemberState::Waiting, true, Some(5)),
    (MemberState::Joining, true, Some(5)),
    (MemberState::Recovering, false, Some(5)),
    (MemberState::Fenced, false, Some(0)),
    (MemberState::Serving, true, None),
];

fn request(line: &str, headers: &str) -> String {
    let host = if headers.contains("Host") { "" } else { "Host: known\r\n" };
    format!("{line} HTTP/1.1\r\n{host}{headers}Connection: close\r\nContent-Length: 0\r\n\r\n")
}

/// All that arrives until the gateway closes the connection.
async fn send(gateway: &Gateway, bytes: &str) -> String {
    let ((mut near, far), gateway, mut answer) = (tokio::io::duplex(8 << 20), gateway.clone(), Vec::new());
    near.write_all(bytes.as_bytes()).await.expect("it fits");
    tokio::spawn(async move { gateway.serve_stream(far, Connection::default()).await });
    timeout(Duration::from_hours(1), near.read_to_end(&mut answer))
        .await
        .expect("the connection ends")
        .expect("it is in memory");
    String::from_utf8_lossy(&answer).into_owned()
}

#[tokio::test(start_paused = true)]
async fn every_guard_holds_in_every_state() {
    assert!(
        MemberState::ALL.iter().all(|state| STATES.iter().any(|row| row.0 == *state)),
        "a state has no row"
    );
    let guards = [
        ("host", request("GET /metrics", "Host: other\r\n"), "HTTP/1.1 421"),
        ("origin", request("PUT /v2/keys/a", "Origin: http://other\r\n"), "HTTP/1.1 403"),
        (
            "CORS headers",
            request("GET /metrics", "Origin: http://page\r\n"),
            "Access-Control-Allow-Origin: http://page",
        ),
        ("compression", request("GET /metrics", "Accept-Encoding: gzip\r\n"), "Content-Encoding: gzip"),
        ("header fields", request("PUT /v2/keys/a", &"A: b\r\n".repeat(101)), "HTTP/1.1 431"),
        (
            "header size",
            request("PUT /v2/keys/a", &format!("A: {}\r\n", "b".repeat(4 << 20))),
            "HTTP/1.1 431",
        ),
        ("slow head", "PUT /v2/keys/a HTTP/1.1\r\n".to_owned(), ""),
        ("silence", String::new(), ""),
        ("idle connection", "GET /metrics HTTP/1.1\r\nHost: known\r\n\r\n".to_owned(), "HTTP/1.1 200"),
    ];
    for (state, has_member, wait) in STATES {
        let (cors, is_ready) = (
            CorsConfig::new(vec!["known".to_owned()], vec!["http://page".to_owned()]),
            watch::Sender::new(wait.is_none()),
        );
        let config = GatewayConfig {
            max_request_bytes: 1 << 20,
            cors,
            condition: Some(watch::Sender::new(state.because("a reason", NextStep::None))),
            is_ready: Some(is_ready.subscribe()),
            ..GatewayConfig::default()
        };
        let gateway = Gateway::new(config, &Registry::new());
        if has_member {
            gateway.attach_member(FakeMember::new());
        }
        for (guard, bytes, expected) in &guards {
            let answer = send(&gateway, bytes).await;
            assert!(answer.contains(expected), "{guard} while {state:?}: {answer:.300}");
        }
        let Some(seconds) = wait else { continue };
        for line in ["PUT /v2/keys/a", "GET /v2/keys/a?wait=true", "POST /v3/kv/put"] {
            let (began, answer) = (Instant::now(), send(&gateway, &request(line, "")).await);
            assert!(
                answer.starts_with("HTTP/1.1 503") && began.elapsed().as_secs() == seconds,
                "{line} while {state:?}: {answer}"
            );
            assert_eq!(send(&gateway, &request(line, "User-Agent: Patroni/4.1.5\r\n")).await, "");
        }
        assert!(send(&gateway, &request("GET /ui/", "")).await.contains("Content-Security-Policy"));
        assert_eq!(
            send(&gateway, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await,
            "",
            "a gRPC client would use it"
        );
    }
}
