//! The status of a member at which no login is possible, because it has no leader. It is put together from `/metrics`, which
//! needs no login.
//!
//! INVARIANT: such a status has no leader and the Raft term 0, which the status of a serving member never has.

use std::time::Duration;

use client::{Client, Endpoint};
use proto::etcdserverpb::{ResponseHeader, StatusResponse};

use crate::commands::status::labels::{label, label_values};
use crate::commands::support::metrics::{Metrics, fetch_metrics};

/// How often a member is asked whether it still has a leader, while a login waits.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What a report lacks if no member has accepted a login.
pub(super) const NO_LOGIN: &str =
    "a login needs a quorum, so this report has only what the members at --endpoints tell without one";

/// Whether `status` comes from [`fetch_public_status`].
pub(super) fn is_public(status: &StatusResponse) -> bool {
    status.leader == 0 && status.raft_term == 0
}

/// `None` unless the member at `endpoint` serves clients, and has no leader.
pub(super) async fn fetch_public_status(
    client: &Client,
    endpoint: &Endpoint,
    timeout: Option<Duration>,
) -> Option<StatusResponse> {
    let status = status_from_metrics(&fetch_metrics(client, endpoint, timeout).await?.0)?;
    let page = client.for_endpoint(endpoint).http_get("/health", None, timeout).await.ok()?;
    let health: serde_json::Value = serde_json::from_slice(&page.body).ok()?;
    (!matches!(health["reason"].as_str(), Some("STARTING" | "FENCED"))).then_some(status)
}

/// Completes when the member has no leader. It notices the loss of the quorum only after an election timeout.
pub(super) async fn wait_for_public_status(
    client: &Client,
    endpoint: &Endpoint,
    timeout: Option<Duration>,
) -> StatusResponse {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Some(status) = fetch_public_status(client, endpoint, timeout).await {
            return status;
        }
    }
}

fn status_from_metrics(metrics: &Metrics) -> Option<StatusResponse> {
    let parse_id = |text: &str| u64::from_str_radix(text, 16).ok();
    metrics.sum("etcd_server_has_leader").filter(|has_leader| *has_leader == 0.0)?;
    // A gRPC proxy has no ID.
    let member_id = parse_id(label_values(metrics, "etcd_server_id", "server_id").first()?)?;
    let alarms = metrics.values_with_labels("etcd_debugging_server_alarms");
    let alarms = alarms.iter().filter(|(_, active)| *active > 0.0).filter_map(|(labels, _)| {
        let (id, kind) = (parse_id(label(labels, "server_id")?)?, label(labels, "alarm_type")?);
        Some(format!("memberID:{id} alarm:{kind}"))
    });
    let number = |name: &str| metrics.sum(name).unwrap_or(0.0).max(0.0);
    let revision = number("etcd_debugging_mvcc_current_revision") as i64;
    Some(StatusResponse {
        header: Some(ResponseHeader { member_id, revision, ..Default::default() }),
        version: label_values(metrics, "etcd_server_version", "server_version").pop().unwrap_or_default(),
        db_size: number("etcd_mvcc_db_total_size_in_bytes") as i64,
        db_size_in_use: number("etcd_mvcc_db_total_size_in_use_in_bytes") as i64,
        db_size_quota: number("etcd_server_quota_backend_bytes") as i64,
        raft_index: number("etcd_server_proposals_committed_total") as u64,
        raft_applied_index: number("etcd_server_proposals_applied_total") as u64,
        is_learner: number("etcd_server_is_learner") > 0.0,
        errors: ["etcdserver: no leader".to_owned()].into_iter().chain(alarms).collect(),
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_without_a_leader_has_a_public_status() {
        let status = |page: &str| status_from_metrics(&Metrics::parse(page));
        let page = "etcd_server_has_leader 0\netcd_server_id{server_id=\"1f\"} 1\n\
                    etcd_debugging_server_alarms{server_id=\"1f\",alarm_type=\"NOSPACE\"} 1\n\
                    etcd_debugging_server_alarms{server_id=\"1f\",alarm_type=\"CORRUPT\"} 0\n";
        let found = status(page).expect("it has no leader");
        assert!(is_public(&found));
        assert_eq!(found.errors, ["etcdserver: no leader", "memberID:31 alarm:NOSPACE"]);
        assert_eq!(status(&page.replace("has_leader 0", "has_leader 1")), None);
        assert_eq!(status("etcd_server_has_leader 0\n"), None);
    }
}
