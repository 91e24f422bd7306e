//! The keep-alive pings of HTTP/2.

use std::sync::Arc;
use std::time::Duration;

use fake_member::FakeMember;
use gateway::{Connection, Gateway, GatewayConfig, Limits};
use telemetry::Registry;
use tokio::io::{AsyncWriteExt as _, duplex};
use tokio::time::{Instant, interval};

const SECOND: Duration = Duration::from_secs(1);
const PREFACE_AND_SETTINGS: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const WINDOW_UPDATE: &[u8] = b"\0\0\x04\x08\0\0\0\0\0\0\0\0\x01";

#[tokio::test(start_paused = true)]
async fn client_that_answers_no_ping_is_closed_only_after_its_last_window_update() {
    let limits = Limits { ping_after: 3 * SECOND, ping_time_max: 2 * SECOND, ..Limits::default() };
    let member: Arc<dyn api::Member> = FakeMember::new();
    let gateway = Gateway::new(GatewayConfig { limits, ..GatewayConfig::default() }, &Registry::new());
    gateway.attach_member(member);
    let ((mut client, server), began) = (duplex(4096), Instant::now());
    let downloading = async {
        client.write_all(PREFACE_AND_SETTINGS).await.expect("it is open");
        let mut ticks = interval(SECOND);
        for _ in 0..=20 {
            ticks.tick().await;
            client.write_all(WINDOW_UPDATE).await.expect("it is open");
        }
    };
    tokio::join!(gateway.serve_stream(server, Connection::default()), downloading);
    assert_eq!(began.elapsed().as_secs(), 20 + 3 + 2);
}
