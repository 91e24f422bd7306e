//! What remains of a call when its client leaves, or when its member stops.

use std::net::SocketAddr;
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, LinkState, program_under_test};
use ::tests::http1::{self, LineStream};
use ::tests::json::{self, base64};
use ::tests::metrics::{metric_sum, wait_metric};
use ::tests::{Cluster, until};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(20);

fn wait_for_lock_queue_length(cluster: &Cluster, length: usize) -> anyhow::Result<()> {
    let client = cluster.member(0).client()?;
    until(TIMEOUT, || (client.get_prefix("job/").ok()?.kvs.len() == length).then_some(()))
        .with_context(|| format!("the queue does not have {length} keys: {:?}", client.get_prefix("job/")))
}

fn lock_request(cluster: &Cluster) -> anyhow::Result<Value> {
    Ok(json!({"name": base64("job"), "lease": cluster.member(0).client()?.grant_lease(600)?}))
}

fn unlock(address: SocketAddr, held: &Value) -> anyhow::Result<Value> {
    json::call_v3(address, "lock/unlock", &json!({"key": held["key"]}))
}

#[test]
fn client_that_gave_up_gets_no_lock_even_if_its_member_notices_late() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3))?;
    let leader = cluster.wait_leader()?;
    let (address, follower) =
        (cluster.member(leader).address(), cluster.member(cluster.other_members(leader)[0]));
    for (path, is_paused) in [("lock/lock", false), ("election/campaign", false), ("lock/lock", true)] {
        let held = json::call_v3(address, "lock/lock", &lock_request(&cluster)?)?;
        let waiting = json::start_v3_call(follower.address(), path, &lock_request(&cluster)?)?;
        wait_for_lock_queue_length(&cluster, 2)?;
        if is_paused {
            follower.pause()?;
        }
        drop(waiting);
        unlock(address, &held)?;
        follower.resume()?;
        wait_for_lock_queue_length(&cluster, 0).context(path)?;
    }
    cluster.mark_passed()
}

#[test]
fn lock_waiter_keeps_queue_position_when_its_member_stops() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3))?;
    let address = cluster.member(0).address();
    let held = json::call_v3(address, "lock/lock", &lock_request(&cluster)?)?;
    let first = lock_request(&cluster)?;
    let mut cut_off = json::start_v3_call(cluster.member(1).address(), "lock/lock", &first)?;
    wait_for_lock_queue_length(&cluster, 2)?;
    let _second = json::start_v3_call(address, "lock/lock", &lock_request(&cluster)?)?;
    wait_for_lock_queue_length(&cluster, 3)?;
    cluster.member_mut(1).terminate()?;
    let error = cut_off.receive()?.unwrap_or_default();
    ensure!(error.contains(r#""code":14"#), "clients repeat only what is unavailable: {error}");
    cluster.wait_leader()?;
    unlock(address, &held)?;
    ensure!(json::call_v3(cluster.member(2).address(), "lock/lock", &first)?["key"].is_string());
    wait_for_lock_queue_length(&cluster, 2)?;
    cluster.mark_passed()
}

#[test]
fn unforwarded_write_is_dropped_when_its_client_disconnects() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_links())?;
    let leader = cluster.wait_leader()?;
    let away = cluster.other_members(leader)[0];
    let (address, client) = (cluster.member(away).address(), cluster.member(away).client()?);
    cluster.links().partition(&[away], &cluster.other_members(away), LinkState::Cut);
    until(TIMEOUT, || (client.status().ok()?.leader == 0).then_some(())).context("it still has a leader")?;
    let v3 = json::start_v3_call(address, "kv/put", &json!({"key": base64("abandoned")}))?;
    let v2 = LineStream::open(
        address,
        &http1::encode_request("PUT", "/v2/keys/abandoned", &[], Some(b"value=1")),
        TIMEOUT,
    )?;
    let pending = |count| {
        let is_so =
            || (metric_sum(address, "etcd_server_proposals_pending", "").ok()? as u64 == count).then_some(());
        until(TIMEOUT, is_so).with_context(|| format!("not {count} pending writes"))
    };
    pending(2)?;
    drop((v3, v2));
    wait_metric(address, "etcd_server_proposals_failed_total", "", 2.0..)
        .context("the member has not noticed that the clients left")?;
    cluster.links().heal();
    until(TIMEOUT, || client.put("later", "").ok()).context("no write after the partition")?;
    assert_eq!(client.get("abandoned")?, None);
    let v2 = http1::send_on_new_connection(
        address,
        &http1::encode_request("GET", "/v2/keys/abandoned?quorum=true", &[], None),
        TIMEOUT,
    )?;
    assert_eq!(v2.status, 404);
    cluster.mark_passed()
}

#[test]
fn v2_watches_end_with_truncated_body_when_member_stops() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 1))?;
    let mut waits = Vec::new();
    for target in ["/v2/keys/a?wait=true", "/v2/keys/a?wait=true&stream=true"] {
        let mut wait = LineStream::open(
            cluster.member(0).address(),
            &http1::encode_request("GET", target, &[], None),
            TIMEOUT,
        )?;
        wait.read_head()?;
        waits.push(wait);
    }
    cluster.member_mut(0).terminate()?;
    for mut wait in waits {
        let end = wait.receive();
        ensure!(end.is_err(), "a wait ended as if it were complete: {end:?}");
    }
    cluster.mark_passed()
}
