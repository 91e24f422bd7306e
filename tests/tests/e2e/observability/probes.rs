//! `/livez`, `/readyz` and `/health` of a member in a cluster, and of one that lost its cluster.

use std::net::SocketAddr;
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::{Cluster, ServerBinary, http1};
use anyhow::ensure;

/// Without a majority, a member responds after its own timeout for reads, which is a few seconds.
const TIMEOUT: Duration = Duration::from_mins(1);

fn http_get(address: SocketAddr, path: &str) -> anyhow::Result<(u16, String)> {
    let reply =
        http1::send_on_new_connection(address, &http1::encode_request("GET", path, &[], None), TIMEOUT)?;
    Ok((reply.status, reply.body_text()))
}

fn check_response(address: SocketAddr, path: &str, status: u16, body: &str) -> anyhow::Result<()> {
    let (found, text) = http_get(address, path)?;
    ensure!(found == status && text == body, "{path}: {found} {text:?}, and not {status} {body:?}");
    Ok(())
}

#[test]
fn quorum_loss_fails_readyz_but_not_livez() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    let address = cluster.member(0).address();
    for path in ["/livez", "/readyz"] {
        check_response(address, path, 200, "ok\n")?;
    }
    check_response(address, "/livez?verbose", 200, "[+]serializable_read ok\nok\n")?;
    check_response(
        address,
        "/readyz?verbose",
        200,
        "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n",
    )?;
    for path in [
        "/livez/serializable_read",
        "/readyz/data_corruption",
        "/readyz/serializable_read",
        "/readyz/linearizable_read",
        "/readyz/non_learner",
    ] {
        check_response(address, path, 200, "ok\n")?;
        let name = path.rsplit('/').next().unwrap_or_default();
        check_response(address, &format!("{path}?verbose"), 200, &format!("[+]{name} ok\nok\n"))?;
    }
    ensure!(http_get(address, "/livez/linearizable_read")?.0 == 404, "livez accepts an unknown check");
    check_response(address, "/livez?exclude=serializable_read&verbose", 200, "ok\n")?;
    let healthy = r#"{"health":"true","reason":""}"#;
    for path in ["/health", "/health?serializable=true", "/health?serializable=true&exclude=NOSPACE"] {
        check_response(address, path, 200, healthy)?;
    }
    cluster.etcdctl(&[0], &["put", "a", "b"])?;
    for number in [1, 2] {
        cluster.member_mut(number).kill()?;
    }
    // Operators and tools search for etcd's log messages.
    cluster.member(0).wait_log_text(&[" elected leader "])?;
    cluster.member(0).wait_log_text(&[" lost leader "])?;
    // The member itself is alive, and a restart would not help.
    check_response(address, "/livez", 200, "ok\n")?;
    check_response(address, "/health?serializable=true", 200, healthy)?;
    let (status, text) = http_get(address, "/readyz")?;
    // As in etcd, an empty line follows the checks.
    let (before, after) = ("[+]data_corruption ok\n[+]serializable_read ok\n", "\n[+]non_learner ok\n\n");
    let failure = text.strip_prefix(before).and_then(|rest| rest.strip_suffix(after)).unwrap_or_default();
    let has_reason = failure.starts_with("[-]linearizable_read failed: etcdserver: ");
    ensure!(status == 503 && has_reason && !failure.contains('\n'), "{status} {text}");
    cluster.member(0).wait_log_text(&["Health check error"])?;
    let (_, metrics) = http_get(address, "/metrics")?;
    for line in [
        "etcd_server_healthcheck{type=\"readyz\",name=\"linearizable_read\"} 0\n",
        "etcd_server_healthchecks_total{type=\"readyz\",name=\"linearizable_read\",status=\"error\"} 1\n",
        "etcd_server_healthcheck{type=\"livez\",name=\"serializable_read\"} 1\n",
    ] {
        ensure!(metrics.contains(line), "{line} is not in {metrics}");
    }
    ensure!(http_get(address, "/readyz?exclude=linearizable_read")?.0 == 200, "an excluded check fails");
    let (status, text) = http_get(address, "/health")?;
    ensure!(status == 503 && text.starts_with(r#"{"health":"false","reason":""#), "{status} {text}");
    cluster.mark_passed()
}
