//! What metrics with etcd's names, and the statistics of v2, say during and after failures.

use std::time::Duration;

use ::tests::cluster::{ClusterConfig, program_under_test};
use ::tests::json::{self, base64};
use ::tests::metrics::metric_sum;
use ::tests::{Cluster, http1, operator_actions, until};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(20);

#[test]
fn abandoned_calls_are_timed_and_counted_as_failed() -> anyhow::Result<()> {
    let mut cluster =
        Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_flags(&["--metrics=extensive"]))?;
    (1..3).try_for_each(|number| cluster.member_mut(number).kill())?;
    let (address, timeout) = (cluster.member(0).address(), Duration::from_secs(1));
    let counted = until(TIMEOUT, || {
        json::call_v3_with_timeout(address, "kv/range", &json!({"key": base64("a")}), timeout).err()?;
        ::tests::Client::with_timeout(address, timeout).ok()?.put("a", "").err()?;
        http1::send_on_new_connection(
            address,
            &http1::encode_request("PUT", "/v2/keys/a", &[], Some(b"value=1")),
            timeout,
        )
        .err()?;
        let series = [
            ("grpc_server_handling_seconds_sum", r#"grpc_method="Range""#),
            ("grpc_server_handling_seconds_sum", r#"grpc_method="Put""#),
            ("grpc_server_handled_total", r#"grpc_code="DeadlineExceeded",grpc_method="Range""#),
            ("grpc_server_handled_total", r#"grpc_code="DeadlineExceeded",grpc_method="Put""#),
            ("etcd_server_slow_read_indexes_total", ""),
            ("etcd_http_failed_total", "PUT"),
        ];
        series
            .iter()
            .all(|(name, label)| metric_sum(address, name, label).is_ok_and(|sum| sum > 0.5))
            .then_some(())
    });
    counted.context("not all calls were measured")?;
    cluster.mark_passed()
}

#[test]
fn peer_metrics_reflect_member_failure_and_removal() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_timing(500, 2500))?;
    let leader = cluster.wait_leader()?;
    let (address, dead) = (cluster.member(leader).address(), cluster.other_members(leader)[0]);
    let id = cluster.member(dead).client()?.member_id()?;
    let (to, remote) = (format!(r#"To="{id:x}""#), format!(r#"Remote="{id:x}""#));
    let count = |name: &str, label: &str| metric_sum(address, name, label).map(|sum| sum as u64);
    assert_eq!(count("etcd_network_known_peers", "")?, 3);
    let late = || count("etcd_server_heartbeat_send_failures_total", "");
    let unsent = || count("etcd_network_peer_sent_failures_total", &to);
    let before = (late()?, unsent()?, count("etcd_network_disconnected_peers_total", &remote)?);
    cluster.member_mut(dead).kill()?;
    until(TIMEOUT, || (unsent().ok()? >= before.1 + 12).then_some(())).context("no failed sends")?;
    ensure!(late()? < before.0 + 4, "a dead peer counts as a leader that is late");
    assert_eq!(count("etcd_network_disconnected_peers_total", &remote)?, before.2 + 1);
    operator_actions::remove_member(&cluster, &[leader], id)?;
    assert_eq!(
        (count("etcd_network_known_peers", &remote)?, count("etcd_network_active_peers", "")?),
        (0, 1)
    );
    cluster.mark_passed()
}

#[test]
fn v2_statistics_have_rates_while_there_are_writes() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3))?;
    let leader = cluster.wait_leader()?;
    for (number, direction) in [(leader, "send"), (cluster.other_members(leader)[0], "recv")] {
        let member = cluster.member(number);
        let has_rates = until(TIMEOUT, || {
            member.client().ok()?.put("key", "value").ok()?;
            let request = http1::encode_request("GET", "/v2/stats/self", &[], None);
            let stats: Value = serde_json::from_slice(
                &http1::send_on_new_connection(member.address(), &request, TIMEOUT).ok()?.body,
            )
            .ok()?;
            let rate = |name: &str| stats[format!("{direction}{name}")].as_f64();
            (rate("BandwidthRate")? > rate("PkgRate")?).then_some(())
        });
        has_rates.with_context(|| format!("no rates for {direction}"))?;
    }
    cluster.mark_passed()
}
