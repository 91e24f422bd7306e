//! Recoveries and forced starts that do not count: they are given up, or are made by a member that was removed.

use ::tests::cluster::ClusterConfig;
use ::tests::{Cluster, ServerBinary, revision_clock};

use super::{
    LOST, UNCHANGED, expect_output, expect_superseded, recover, recovered_cluster, rejoin, start_named,
    start_without_quorum, wait_moved_aside, wait_split_brain,
};
use crate::cluster::startup::{FORCE, TIMEOUT, expect_log, expect_value, spawn_once_with, write};
use crate::counters::{NO_CLOCK, expect_jump, write_v2};

fn config() -> anyhow::Result<ClusterConfig> {
    Ok(ClusterConfig::new(&ServerBinary::kvorum()?, 3))
}

/// Its peers will answer before it has applied anything from its log.
fn delay_replay(cluster: &mut Cluster, number: usize) {
    let fault = ("KVORUM_FAULT".to_owned(), "slow-replay".to_owned());
    cluster.member_mut(number).setup.environment.push(fault);
}

#[test]
fn fenced_side_is_kept_and_its_next_recovery_jumps_higher() -> anyhow::Result<()> {
    let mut cluster = recovered_cluster(&config()?)?;
    let (given_up, since) = (write_v2(cluster.member(0), "given up")?, revision_clock::now());
    delay_replay(&mut cluster, 1);
    for number in [1, 2] {
        cluster.spawn_member(number)?;
        expect_superseded(cluster.member_mut(number))?;
    }
    expect_output(&cluster.member(0).recover(&["--rejoin", "--yes"])?, 1, &[UNCHANGED, "stop the member"])?;
    cluster.member_mut(0).terminate()?;
    rejoin(cluster.member(0))?;
    cluster.spawn_member(0)?;
    expect_log(cluster.member(1), &["was given up too"])?;
    expect_output(&cluster.member(1).recover(&["--rejoin", "--yes"])?, 1, &[UNCHANGED, "--keep"])?;
    expect_output(&cluster.member(1).recover(&["--keep", "--yes"])?, 0, &["Patroni"])?;
    expect_value(&cluster, &[1, 2], "lost")?;
    wait_moved_aside(cluster.member(0))?;

    cluster.kill_members(&[0, 1])?;
    let small = ["--lost=m1,m2", NO_CLOCK, "--bump-revision=1000", "--yes"];
    expect_output(&cluster.member(2).recover(&small)?, 1, &[UNCHANGED, "would go back"])?;
    recover(cluster.member(2), &["--lost=m1,m2"])?;
    expect_jump(cluster.member(2), since, &[given_up])?;
    cluster.mark_passed()
}

/// Three stopped members, of which the others have removed the first, and have the value `kept`.
fn with_removed_member() -> anyhow::Result<Cluster> {
    let mut cluster = start_named(&config()?)?;
    cluster.member_mut(0).terminate()?;
    let remove = ["--endpoints", &cluster.member(1).setup.client_url(), "member", "remove", "m1"];
    let is_removed = || {
        drop(::tests::etcdctl::kvorumctl(&remove));
        (cluster.member(1).client().ok()?.members().ok()?.len() == 2).then_some(())
    };
    anyhow::ensure!(::tests::until(TIMEOUT, is_removed).is_some(), "it is not removed");
    write(&cluster, &[1, 2], "kept")?;
    // m2 has the removal in its database, and m3 only in its log.
    cluster.member_mut(1).terminate()?;
    cluster.kill_members(&[2])?;
    delay_replay(&mut cluster, 2);
    Ok(cluster)
}

#[test]
fn recovery_of_a_removed_member_fences_nobody() -> anyhow::Result<()> {
    let mut cluster = with_removed_member()?;
    start_without_quorum(&mut cluster, 0)?;
    recover(cluster.member(0), &[LOST])?;
    cluster.start_members(&[1, 2])?;
    (0..3).try_for_each(|number| wait_split_brain(cluster.member(number)))?;
    expect_value(&cluster, &[1, 2], "kept")?;
    cluster.mark_passed()
}

#[test]
fn forced_start_of_a_removed_member_fences_nobody() -> anyhow::Result<()> {
    let mut cluster = with_removed_member()?;
    spawn_once_with(&mut cluster, 0, &[FORCE])?;
    expect_value(&cluster, &[0], "first")?;
    cluster.start_members(&[1, 2])?;
    expect_value(&cluster, &[1, 2], "kept")?;
    cluster.mark_passed()
}
