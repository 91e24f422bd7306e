//! Operator mistakes: each leads to a message that names the mistake, and none harms the cluster.

use ::tests::cluster::{ClusterConfig, is_etcd, program_under_test};
use ::tests::files::copy_dir;
use ::tests::{Cluster, operator_actions};
use anyhow::ensure;

/// Fails unless member `number` exits with an error status and one of these messages.
fn expect_exit(cluster: &mut Cluster, number: usize, words: &[&str]) -> anyhow::Result<()> {
    let status = cluster.member_mut(number).wait_exit()?;
    ensure!(!status.success(), "it exited with {status}");
    ensure!(!cluster.member(number).log().contains("panicked"), "{}", cluster.member(number).log_tail());
    cluster.member(number).wait_log_text(words)
}

#[test]
fn peer_url_missing_from_initial_cluster_is_refused() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&program_under_test()?, 3))?;
    cluster.member_mut(0).setup.advertised_port = cluster.member(1).setup.peer_port;
    cluster.spawn_member(0)?;
    expect_exit(&mut cluster, 0, &["but missing from --initial-advertise-peer-urls"])?;
    cluster.mark_passed()
}

#[test]
fn duplicate_peer_url_is_refused() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&program_under_test()?, 2))?;
    let url = cluster.member(0).setup.peer_url();
    cluster.member_mut(0).setup.initial_cluster = format!("m1={url},m2={url}");
    cluster.spawn_member(0)?;
    expect_exit(&mut cluster, 0, &["has duplicate url", "duplicate"])?;
    cluster.mark_passed()
}

#[test]
fn join_without_member_add_is_refused() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 1))?;
    let outsider = cluster.add_process("existing")?;
    cluster.spawn_member(outsider)?;
    expect_exit(&mut cluster, outsider, &["member count is unequal"])?;
    ensure!(cluster.member(0).is_healthy(), "the cluster is not healthy");
    cluster.mark_passed()
}

#[test]
fn removed_member_cannot_rejoin() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3))?;
    let id = cluster.member(2).client()?.member_id()?;
    cluster.member_mut(2).kill()?;
    operator_actions::remove_member(&cluster, &[0, 1], id)?;
    cluster.spawn_member(2)?;
    cluster.member(2).wait_log_text(&["removed"])?;
    ensure!(!cluster.member(2).is_healthy(), "a removed member serves");
    cluster.member(0).client()?.put("k", "1")?;
    ensure!(cluster.member(0).client()?.members()?.len() == 2, "the removed member is in the list again");
    cluster.mark_passed()
}

#[test]
fn data_dir_of_another_cluster_is_refused() -> anyhow::Result<()> {
    let settings = ClusterConfig::new(&program_under_test()?, 1);
    let mut foreign = Cluster::new_unstarted(&settings)?;
    foreign.member_mut(0).setup.token = "another".to_owned();
    foreign.start_all()?;
    foreign.member(0).client()?.put("k", "foreign")?;
    foreign.member_mut(0).terminate()?;

    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3))?;
    cluster.member_mut(2).terminate()?;
    cluster.member(2).wipe()?;
    copy_dir(&foreign.member(0).data_dir(), &cluster.member(2).data_dir())?;
    cluster.spawn_member(2)?;
    if is_etcd(&program_under_test()?) {
        // etcd accepts the directory and serves its content, separate from the cluster.
        cluster.member(0).wait_log_text(&["cluster ID mismatch"])?;
    } else {
        expect_exit(&mut cluster, 2, &["the data directory belongs to another cluster"])?;
    }
    ensure!(cluster.member(0).client()?.get("k")?.is_none(), "the cluster has data of the other cluster");
    foreign.mark_passed()?;
    cluster.mark_passed()
}

#[test]
fn peer_of_another_cluster_is_rejected_and_logged() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&program_under_test()?, 3))?;
    let token = std::mem::replace(&mut cluster.member_mut(2).setup.token, "another".to_owned());
    for number in 0..3 {
        cluster.spawn_member(number)?;
    }
    for number in [0, 2] {
        cluster.member(number).wait_log_text(&["cluster ID mismatch"])?;
    }
    ensure!(!cluster.member(2).is_healthy(), "the foreign member is healthy");
    cluster.member_mut(2).kill()?;
    cluster.member(2).wipe()?;
    cluster.member_mut(2).setup.token = token;
    cluster.start_all()?;
    cluster.member(0).client()?.put("k", "1")?;
    cluster.mark_passed()
}
