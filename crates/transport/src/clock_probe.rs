//! Compares the wall clock of each peer with this member's. A v2 key expires by the leader's clock, so a follower needs the
//! offset for the remaining TTL, and the key expires early or late if another member takes over.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use tokio::time::sleep;

use crate::fetch;
use crate::remote_peer::RemotePeer;
use crate::state::TransportState;

/// The time between two comparisons.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// How soon a new connection is noticed.
const CONNECTION_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A larger difference is logged, as in etcd.
const OFFSET_SECONDS_MAX: f64 = 1.0;
/// The minimum time between two warnings about one peer.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// The wall clock, in milliseconds since 1970.
pub(crate) fn unix_now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as i64)
}

/// Runs until the peer is stopped.
pub(crate) async fn run(shared: Arc<TransportState>, peer: Arc<RemotePeer>) {
    let probing = async {
        let mut warned: Option<Instant> = None;
        let mut pause = CONNECTION_POLL_INTERVAL;
        loop {
            sleep(pause).await;
            if peer.health().connected_since.is_none() {
                pause = CONNECTION_POLL_INTERVAL;
                continue;
            }
            pause = PROBE_INTERVAL;
            let Some(seconds) = offset_seconds(&shared, &peer).await else { continue };
            peer.set_clock_offset(seconds);
            if seconds.abs() > OFFSET_SECONDS_MAX && warned.is_none_or(|at| at.elapsed() > WARNING_INTERVAL) {
                warned = Some(Instant::now());
                tracing::warn!(
                    { "remote-peer-id" } = %peer.id, { "clock-drift" } = format!("{seconds:.3}s"),
                    "prober found high clock drift"
                );
            }
        }
    };
    peer.stop.run_until_cancelled(probing).await;
}

/// How far the peer's clock is ahead, at least: it was read between the request and the response.
async fn offset_seconds(shared: &TransportState, peer: &RemotePeer) -> Option<f64> {
    let sent_ms = unix_now_ms();
    let response = fetch::request_peer(shared, peer, "/version", None).await.ok()?;
    let (peer_ms, received_ms) = (response.wall_ms, unix_now_ms());
    // Only a connection whose response was read is used again.
    response.read_to_end(fetch::RESPONSE_BYTES_MAX).await.ok()?;
    let (least, most) = (peer_ms?.saturating_sub(received_ms), peer_ms?.saturating_sub(sent_ms));
    Some(least.max(0).saturating_add(most.min(0)) as f64 / 1000.0)
}
