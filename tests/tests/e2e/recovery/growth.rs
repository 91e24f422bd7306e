//! The recovered member gets its peers back, and those never found a cluster of their own.

use ::tests::etcdctl::kvorumctl;
use ::tests::operator_actions::wait_voters;
use ::tests::{Cluster, until};
use anyhow::ensure;

use super::{
    LOST, NO_SUCCESSOR, expect_output, expect_superseded, lose_quorum, recover, recovered_cluster, rejoin,
    wait_moved_aside,
};
use crate::cluster::startup::{
    ALL, AUTO_REJOIN, TIMEOUT, config, expect_log, expect_restorable, expect_value, expect_waiting, write,
};

/// The second member returns with its data, and the third without.
fn return_lost_members(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.member(2).wipe()?;
    (1..3).try_for_each(|number| cluster.spawn_member(number))?;
    expect_superseded(cluster.member_mut(1))?;
    let member = cluster.member(1);
    expect_output(&member.recover(&["--lost=m1,m3", "--yes"])?, 1, &["this member is fenced"])?;
    expect_output(&member.recover(&["--rejoin", "--dry-run"])?, 0, &["dry run"])?;
    expect_superseded(cluster.member_mut(1))?;
    // It needs no confirmation, and can be repeated.
    expect_output(&cluster.member(1).recover(&["--rejoin"])?, 0, &["fenced-ID"]).map(drop)
}

fn expect_three_voters(cluster: Cluster) -> anyhow::Result<()> {
    wait_voters(&cluster, 3)?;
    expect_value(&cluster, &ALL, "first")?;
    write(&cluster, &ALL, "grown")?;
    cluster.wait_equal_hashes(&ALL)?;
    expect_restorable(&wait_moved_aside(cluster.member(1))?, "lost")?;
    expect_output(&cluster.member(0).recover(&[LOST, "--yes"])?, 1, &["is not lost"])?;
    cluster.mark_passed()
}

fn check_automatic_growth(flags: &[&str]) -> anyhow::Result<()> {
    let mut cluster = lose_quorum(&config()?.with_flags(flags))?;
    let printed = recover(cluster.member(0), &[LOST])?;
    ensure!(printed.contains("join by themselves") && !printed.contains("member add"), "{printed}");
    return_lost_members(&mut cluster)?;
    expect_three_voters(cluster)
}

fn check_growth_by_printed_commands(state: &'static str) -> anyhow::Result<()> {
    let mut cluster = lose_quorum(&config()?)?;
    (1..3).for_each(|number| cluster.member_mut(number).setup.state = state);
    let printed = recover(cluster.member(0), &[LOST])?;
    return_lost_members(&mut cluster)?;
    expect_waiting(cluster.member_mut(2), "kvorumctl member add m3")?;
    expect_log(cluster.member(1), &["kvorumctl member add m2"])?;
    let commands: Vec<_> = printed.lines().filter_map(|line| line.strip_prefix("  kvorumctl ")).collect();
    assert_eq!(commands.len(), 4, "{printed}");
    for command in commands {
        let line = format!("--endpoints={} {command}", cluster.member(0).setup.client_url());
        let run = || kvorumctl(&line.split(' ').collect::<Vec<_>>());
        until(TIMEOUT, || run().ok()).map_or_else(run, Ok)?;
    }
    expect_three_voters(cluster)
}

#[test]
#[ignore = "make test-full PART=recovery: the gate has the same with --auto-replace"]
fn cluster_grows_back_with_auto_rejoin() -> anyhow::Result<()> {
    check_automatic_growth(&AUTO_REJOIN)
}

#[test]
fn cluster_grows_back_with_auto_replace() -> anyhow::Result<()> {
    check_automatic_growth(&["--auto-replace"])
}

#[test]
fn cluster_grows_back_by_the_printed_commands_with_state_new() -> anyhow::Result<()> {
    check_growth_by_printed_commands("new")
}

#[test]
#[ignore = "make test-full PART=recovery: the gate has the same with the state new"]
fn cluster_grows_back_by_the_printed_commands_with_state_existing() -> anyhow::Result<()> {
    check_growth_by_printed_commands("existing")
}

#[test]
fn members_that_moved_their_data_aside_never_bootstrap_while_the_recovered_one_is_down() -> anyhow::Result<()>
{
    let mut cluster = recovered_cluster(&config()?)?;
    (1..3).try_for_each(|number| cluster.spawn_member(number))?;
    (1..3).try_for_each(|number| expect_superseded(cluster.member_mut(number)))?;
    cluster.kill_members(&[0])?;
    for number in [1, 2] {
        rejoin(cluster.member(number))?;
        expect_log(cluster.member(number), &["has not changed its data", NO_SUCCESSOR])?;
    }
    cluster.restart(0)?;
    (1..3).try_for_each(|number| wait_moved_aside(cluster.member(number)).map(drop))?;

    // Two empty members of three that list each other would otherwise bootstrap.
    cluster.kill_members(&ALL)?;
    (1..3).try_for_each(|number| cluster.spawn_member(number))?;
    (1..3).try_for_each(|number| expect_log(cluster.member(number), &["has no data", NO_SUCCESSOR]))?;
    cluster.restart(0)?;
    for member in [1, 2].map(|number| cluster.member(number)) {
        expect_log(member, &["has no data", "recovered without this member"])?;
        ensure!(!member.data_dir().join("member").exists(), "{} has created data", member.name);
    }
    cluster.mark_passed()
}
