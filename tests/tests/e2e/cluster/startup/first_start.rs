//! When members without data bootstrap a cluster.

use std::process::Command;

use ::tests::Cluster;
use ::tests::cluster::ClusterConfig;
use ::tests::operator_actions::add_member;
use anyhow::{Context as _, ensure};

use super::{
    ALL, AUTO_REJOIN, FORCE, config, crash_at, expect_value, expect_waiting, lose_volumes, spawn_once_with,
    start, write,
};
use crate::support::in_network_namespace;

#[test]
fn first_start_waits_for_all_initial_members() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config()?)?;
    for number in [0, 1] {
        cluster.spawn_member(number)?;
    }
    (0..2).try_for_each(|number| expect_waiting(cluster.member_mut(number), "has run before, start m3"))?;
    cluster.spawn_member(2)?;
    write(&cluster, &ALL, "first")?;
    cluster.mark_passed()
}

#[test]
fn initial_member_that_fails_after_its_answer_joins_later() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config()?)?;
    cluster.bootstrap_without(2)?;
    write(&cluster, &[0, 1], "first")?;
    cluster.restart(2)?;
    expect_value(&cluster, &[2], "first")?;
    cluster.mark_passed()
}

#[test]
fn first_start_goes_on_with_a_shorter_list() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config()?)?;
    for number in [0, 1] {
        let list = &mut cluster.member_mut(number).setup.initial_cluster;
        list.truncate(list.find(",m3=").context("m3 is not the last member")?);
    }
    cluster.start_members(&[0, 1])?;
    write(&cluster, &[0, 1], "first")?;
    cluster.mark_passed()
}

#[test]
fn crash_during_the_first_start_is_not_lost_data() -> anyhow::Result<()> {
    for failpoint in ["before-sync", "after-sync", "after-apply", "before-migration"] {
        let mut cluster = Cluster::new_unstarted(&config()?)?;
        (0..2).try_for_each(|number| cluster.spawn_member(number))?;
        crash_at(&mut cluster, 2, failpoint)?;
        cluster.start_all().context(failpoint)?;
        write(&cluster, &ALL, "first")?;
        cluster.mark_passed()?;
    }
    Ok(())
}

/// Starts member 1 so that the peer URL of member 0 leads to it too, as with a stale DNS record.
fn spawn_at_two_addresses(cluster: &mut Cluster) -> anyhow::Result<()> {
    let urls = [0, 1].map(|number| cluster.member(number).setup.peer_url());
    spawn_once_with(cluster, 1, &[&format!("--listen-peer-urls={}", urls.join(","))])
}

#[test]
fn one_process_at_two_addresses_counts_only_once() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config()?)?;
    spawn_at_two_addresses(&mut cluster)?;
    expect_waiting(cluster.member_mut(1), "does not answer as")?;
    cluster.mark_passed()
}

#[test]
fn answer_at_a_stale_address_does_not_count_for_the_member_with_data() -> anyhow::Result<()> {
    let mut cluster = start(&config()?.with_flags(&AUTO_REJOIN))?;
    cluster.member_mut(0).terminate()?;
    lose_volumes(&mut cluster, &[1, 2])?;
    spawn_at_two_addresses(&mut cluster)?;
    cluster.spawn_member(2)?;
    (1..3).try_for_each(|number| expect_waiting(cluster.member_mut(number), "does not answer as"))?;

    cluster.kill_members(&[1])?;
    cluster.spawn_member(1)?;
    spawn_once_with(&mut cluster, 0, &[FORCE])?;
    expect_value(&cluster, &ALL, "first")?;
    cluster.mark_passed()
}

#[test]
fn cluster_is_bootstrapped_again_one_machine_at_a_time() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    for number in ALL {
        lose_volumes(&mut cluster, &[number])?;
        "second".clone_into(&mut cluster.member_mut(number).setup.token);
        cluster.spawn_member(number)?;
        if number < 2 {
            expect_waiting(cluster.member_mut(number), "already running")?;
        }
    }
    cluster.wait_ready()?;
    ensure!(cluster.member(0).client()?.get("key")?.is_none(), "the new cluster has old data");
    write(&cluster, &ALL, "second")?;
    cluster.mark_passed()
}

#[test]
fn emptied_first_member_of_a_grown_cluster_does_not_serve_alone() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig { size: 1, ..config()? })?;
    add_member(&mut cluster, &[0])?;
    lose_volumes(&mut cluster, &[0])?;
    cluster.spawn_member(0)?;
    expect_waiting(cluster.member_mut(0), "its cluster has grown, and still runs")?;
    cluster.kill_members(&[1])?;
    expect_waiting(cluster.member_mut(0), "its cluster has grown, and was last heard")?;
    // As that message says.
    cluster.kill_members(&[0])?;
    cluster.restart(0)?;
    assert_eq!(cluster.member(0).client()?.members()?.len(), 1);
    cluster.mark_passed()
}

#[test]
fn emptied_first_member_waits_without_a_list_and_with_other_ids() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig { size: 1, ..config()? })?;
    add_member(&mut cluster, &[0])?;
    lose_volumes(&mut cluster, &[0])?;
    cluster.member_mut(0).setup.initial_cluster.clear();
    cluster.spawn_member(0)?;
    expect_waiting(cluster.member_mut(0), "its cluster has grown, and still runs")?;
    cluster.kill_members(&[0])?;
    "another".clone_into(&mut cluster.member_mut(0).setup.token);
    cluster.spawn_member(0)?;
    expect_waiting(cluster.member_mut(0), "has a member at this peer URL")?;
    cluster.kill_members(&[1])?;
    cluster.member_mut(0).wait_ready()?;
    cluster.mark_passed()
}

fn nft(rules: &str) -> anyhow::Result<()> {
    let output = Command::new("nft").arg(rules).output().context("run nft")?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

fn check_start_after_silence() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig { size: 1, ..config()? })?;
    add_member(&mut cluster, &[0])?;
    let port = cluster.member(0).setup.peer_port;
    for step in 0..8 {
        nft(&format!(
            "table ip cut {{ chain down {{ type filter hook input priority 0; tcp dport {port} drop; }}; }}"
        ))?;
        lose_volumes(&mut cluster, &[0])?;
        // Reason to sleep: the machine returns in each phase of its peer's attempts to connect.
        std::thread::sleep(std::time::Duration::from_millis(1000 + 450 * step));
        nft("delete table ip cut")?;
        cluster.spawn_member(0)?;
        expect_waiting(cluster.member_mut(0), "its cluster has grown, and still runs")?;
    }
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn emptied_first_member_is_called_in_time_after_a_silence_needs_root() -> anyhow::Result<()> {
    in_network_namespace(check_start_after_silence)
}
