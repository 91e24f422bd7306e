//! Finds out whether a member works, by its `/health`. That needs no user, and an answer of the leader. Also finds out
//! whether the cluster has users.
//!
//! A member that was just cut off does not answer it in time. `/version` tells such a member from one that hangs.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use http_body_util::{BodyExt as _, Limited};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::members::{Health, Member, PROBE_TIME_MAX, ProbeResult};
use crate::v2::upstream::{AttemptError, IdleConnections, OutgoingRequest, Upstream};

/// A full cluster still serves reads and deletions.
const HEALTH_PATH: &str = "/health?exclude=NOSPACE";
/// Most answers arrive within this time, and need no second request.
const VERSION_PROBE_DELAY: Duration = Duration::from_millis(300);
/// Maximum size of a response.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

pub(super) async fn probe_member(upstream: &Upstream, member: &Arc<Member<IdleConnections>>) -> ProbeResult {
    let has_worked = member.health() <= Health::Unknown;
    let report_failure = || {
        if has_worked {
            upstream.failed.notify_one();
        }
    };
    let late = async {
        // Before the probe's timeout, so that the cause can be reported.
        let end = Instant::now() + PROBE_TIME_MAX * 9 / 10;
        sleep(VERSION_PROBE_DELAY).await;
        if let Ok(Ok(_)) = timeout_at(end, http_get(upstream, member, "/version")).await {
            sleep_until(end).await;
            return Err((Health::NoLeader, "it answers, but its health check does not end".to_owned()));
        }
        sleep_until(end).await;
        // If its machine comes back, a write on one of these would fail.
        member.connections.lock().clear();
        report_failure();
        // The caller notices the delay. A slow handshake must be able to finish.
        pending().await
    };
    let health = async {
        let (status, text) = http_get(upstream, member, HEALTH_PATH).await?;
        let health = match status {
            StatusCode::OK => return Ok(()),
            // From a load balancer.
            StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT => Health::Unreachable,
            _ => Health::NoLeader,
        };
        let reason = serde_json::from_slice::<serde_json::Value>(&text).unwrap_or_default();
        let reason = reason["reason"].as_str().map_or_default(|reason| format!(": {reason}"));
        Err((health, format!("/health has the status {}{reason}", status.as_u16())))
    };
    let probed = tokio::select! {
        probed = health => probed,
        probed = late => probed,
    };
    probed.inspect_err(|_| report_failure())
}

/// Whether a member says that v3's authentication is on. Only the console has a route that tells this without a login.
pub(super) async fn has_users(upstream: Arc<Upstream>) -> bool {
    let session = async {
        let reply = upstream.send(&OutgoingRequest::get("/ui/api/session")).await.ok()?;
        let body = Limited::new(reply.response.into_body(), RESPONSE_BYTES_MAX).collect().await.ok()?;
        serde_json::from_slice::<serde_json::Value>(&body.to_bytes()).ok()
    };
    session.await.is_some_and(|session| {
        // If the proxy's certificate has a name, a caller without credentials may be that user.
        session["auth"] == true
            && session["certificate"].is_null()
            && session["unlistedCertificate"].is_null()
    })
}

async fn http_get(
    upstream: &Upstream,
    member: &Arc<Member<IdleConnections>>,
    target: &'static str,
) -> Result<(StatusCode, bytes::Bytes), (Health, String)> {
    let response =
        upstream.send_to_member(member, &OutgoingRequest::get(target)).await.map_err(
            |error| match error {
                AttemptError::Unsent(health, reason) => (health, reason),
                AttemptError::Unanswered(reason) | AttemptError::Failover(reason) => {
                    (Health::Unreachable, reason)
                }
            },
        )?;
    let status = response.status();
    // Only a connection whose response was read to its end can be used again.
    let text = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
    Ok((status, text.map_or_default(http_body_util::Collected::to_bytes)))
}
