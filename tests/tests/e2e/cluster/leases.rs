//! Leases while followers pause, disks stall, and followers forward many calls.

use std::thread;
use std::time::{Duration, Instant};

use ::tests::cluster::{ClusterConfig, LagInjector, LagKind, program_under_test};
use ::tests::keep_alive::KeepAliveStream;
use ::tests::{Cluster, json, until};
use anyhow::{Context as _, ensure};
use serde_json::json;

#[test]
fn leases_survive_while_keep_alives_wait_for_paused_followers() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_timing(100, 4000))?;
    let leader = cluster.wait_leader()?;
    let (client, granted) = (cluster.member(leader).client()?, Instant::now());
    let leases = [client.grant_lease(6)?, client.grant_lease(6)?];
    let stream = KeepAliveStream::open(cluster.member(leader).address())?;
    // Reason to sleep: the pause has to span the end of the leases.
    let sleep_until = |ms| thread::sleep(Duration::from_millis(ms).saturating_sub(granted.elapsed()));
    sleep_until(3600);
    cluster.other_members(leader).iter().try_for_each(|follower| cluster.member(*follower).pause())?;
    // The second one is queued behind the first.
    stream.send(leases[0])?;
    sleep_until(3900);
    stream.send(leases[1])?;
    sleep_until(6800);
    cluster.other_members(leader).iter().try_for_each(|follower| cluster.member(*follower).resume())?;
    assert_eq!([stream.receive()?, stream.receive()?], leases.map(|lease| (lease, 6)));
    cluster.mark_passed()
}

#[test]
fn only_lease_of_an_idle_cluster_expires_also_if_its_leader_is_paused() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_timing(50, 500))?;
    for is_paused in [false, true] {
        let leader = cluster.wait_leader()?;
        let client = cluster.member(cluster.other_members(leader)[0]).client()?;
        client.put_with_lease("owner", client.grant_lease(3)?)?;
        if is_paused {
            cluster.member(leader).pause()?;
        }
        // These reads do not reach the leader.
        let is_gone = || client.get_serializable("owner").ok()?.is_none().then_some(());
        until(Duration::from_mins(1), is_gone).context("the lease lives on")?;
        cluster.member(leader).resume()?;
    }
    cluster.mark_passed()
}

#[test]
fn lease_expires_despite_repeated_disk_stalls_needs_cc() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&program_under_test()?, 1))?;
    LagInjector::compile_library(cluster.dir())?.set_ld_preload(&mut cluster.member_mut(0).setup);
    cluster.start_all()?;
    let client = cluster.member(0).client()?;
    client.put_with_lease("owner", client.grant_lease(3)?)?;
    cluster.member(0).inject_lag(LagKind::SyncLag, Duration::from_millis(1400))?;
    let is_gone = || {
        client.put("load", "").and_then(|_| client.get_serializable("owner")).ok()?.is_none().then_some(())
    };
    until(Duration::from_mins(1), is_gone).context("the lease lives on")?;
    let stalls = cluster.member(0).injected_delay_count(LagKind::SyncLag);
    ensure!(stalls >= 2, "the disk stalled {stalls} times");
    cluster.mark_passed()
}

#[test]
fn follower_reuses_connections_to_forward_lease_calls() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3))?;
    let leader = cluster.wait_leader()?;
    let follower = cluster.member(cluster.other_members(leader)[0]);
    let lease = follower.client()?.grant_lease(600)?;
    let port = format!(":{:04X} ", cluster.member(leader).setup.peer_port);
    // This includes connections that were closed within the last minute.
    let sockets = || std::fs::read_to_string("/proc/net/tcp").map(|table| table.matches(&port).count());
    let (before, stream) = (sockets()?, KeepAliveStream::open(follower.address())?);
    for _ in 0..200 {
        stream.send(lease)?;
        assert_eq!(stream.receive()?, (lease, 600));
        assert_eq!(
            json::call_v3(follower.address(), "lease/timetolive", &json!({"ID": lease}))?["grantedTTL"],
            "600"
        );
    }
    let opened = sockets()?.saturating_sub(before);
    ensure!(opened < 40, "{opened} more sockets");
    cluster.mark_passed()
}
