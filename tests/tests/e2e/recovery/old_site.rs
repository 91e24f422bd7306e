//! The lost members return, and meet the recovered one: its history fences theirs, and a third history raises an alert.

use ::tests::Cluster;
use ::tests::cluster::{ClusterConfig, LinkState};
use ::tests::operator_actions::{remove_member, wait_voters};

use super::{
    LOST, expect_recovered_once, expect_superseded, lose_quorum, recover, recovered_cluster, rejoin,
    start_named, start_without_quorum, wait_moved_aside, wait_split_brain,
};
use crate::cluster::startup::{
    ALL, AUTO_REJOIN, FORCE, config, expect_restorable, expect_value, expect_waiting, spawn_once_with, write,
};

/// A recovered member that is cut off from the other two, which are stopped.
fn isolated_recovery(config: ClusterConfig) -> anyhow::Result<Cluster> {
    let cluster = recovered_cluster(&config.with_links())?;
    cluster.links().partition(&[0], &[1, 2], LinkState::Cut);
    Ok(cluster)
}

/// Both lost members must be fenced when the links are open, and stay so when they start with nobody else reachable.
fn expect_fenced_on_contact(mut cluster: Cluster, value: &str) -> anyhow::Result<()> {
    cluster.links().heal();
    (1..3).try_for_each(|number| expect_superseded(cluster.member_mut(number)))?;
    expect_recovered_once(&cluster, 0, "first")?;
    cluster.kill_members(&ALL)?;
    (1..3).try_for_each(|number| cluster.spawn_member(number))?;
    (1..3).try_for_each(|number| expect_superseded(cluster.member_mut(number)))?;
    cluster.kill_members(&[1])?;
    expect_restorable(&cluster.member(1).data_dir(), value)?;
    cluster.mark_passed()
}

/// When the links are open, the first two members must both go on with their own values and alert, until the second rejoins.
fn expect_split_brain_until_rejoin(cluster: Cluster, other_value: &str) -> anyhow::Result<()> {
    cluster.links().heal();
    (0..2).try_for_each(|number| wait_split_brain(cluster.member(number)))?;
    expect_value(&cluster, &[0], "first")?;
    expect_value(&cluster, &[1], other_value)?;
    rejoin(cluster.member(1))?;
    let kept = wait_moved_aside(cluster.member(1))?;
    wait_voters(&cluster, 2)?;
    expect_value(&cluster, &[0, 1], "first")?;
    expect_restorable(&kept, other_value)?;
    cluster.mark_passed()
}

#[test]
fn isolated_old_site_with_a_quorum_is_fenced_durably_on_contact() -> anyhow::Result<()> {
    let mut cluster = isolated_recovery(config()?)?;
    cluster.start_members(&[1, 2])?;
    write(&cluster, &[1, 2], "isolated")?;
    expect_fenced_on_contact(cluster, "isolated")
}

#[test]
#[ignore = "make test-full PART=recovery: a removal waits for stable connections"]
fn old_site_that_ran_throughout_and_has_removed_the_survivor_alerts_and_keeps_serving() -> anyhow::Result<()>
{
    let cluster = start_named(&config()?.with_links())?;
    let id = cluster.member(0).client()?.member_id()?;
    cluster.links().partition(&[0], &[1, 2], LinkState::Cut);
    write(&cluster, &[1, 2], "isolated")?;
    remove_member(&cluster, &[1, 2], id)?;
    recover(cluster.member(0), &[LOST])?;
    cluster.links().heal();
    ALL.into_iter().try_for_each(|number| wait_split_brain(cluster.member(number)))?;
    expect_value(&cluster, &[1, 2], "isolated")?;
    cluster.mark_passed()
}

#[test]
fn contradictory_recoveries_alert_on_both_sides_until_one_rejoins() -> anyhow::Result<()> {
    let mut cluster = lose_quorum(&config()?.with_flags(&AUTO_REJOIN).with_links())?;
    cluster.links().partition(&[0], &[1, 2], LinkState::Cut);
    start_without_quorum(&mut cluster, 1)?;
    recover(cluster.member(0), &[LOST])?;
    recover(cluster.member(1), &["--lost=m1,m3"])?;
    expect_split_brain_until_rejoin(cluster, "lost")
}

#[test]
#[ignore = "make test-full PART=recovery: the gate has a split brain of two recoveries"]
fn forced_old_site_alerts_on_both_sides_until_it_rejoins() -> anyhow::Result<()> {
    let mut cluster = isolated_recovery(config()?.with_flags(&AUTO_REJOIN))?;
    spawn_once_with(&mut cluster, 1, &[FORCE])?;
    write(&cluster, &[1], "forced")?;
    cluster.kill_members(&[1])?;
    cluster.restart(1)?;
    expect_split_brain_until_rejoin(cluster, "forced")
}

/// The recovered member has once started without its volume.
#[test]
#[ignore = "make test-full PART=recovery: the gate has a split brain of two recoveries"]
fn emptied_old_site_that_has_bootstrapped_alerts_on_both_sides_until_it_rejoins() -> anyhow::Result<()> {
    let mut cluster = recovered_cluster(&config()?)?;
    cluster.member_mut(0).terminate()?;
    (1..3).try_for_each(|number| cluster.member(number).wipe())?;
    cluster.bootstrap_without(0)?;
    write(&cluster, &[1, 2], "empty")?;
    cluster.restart(0)?;
    ALL.into_iter().try_for_each(|number| wait_split_brain(cluster.member(number)))?;
    for number in [1, 2] {
        rejoin(cluster.member(number))?;
        expect_restorable(&wait_moved_aside(cluster.member(number))?, "empty")?;
    }
    expect_recovered_once(&cluster, 0, "first")?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=recovery: grows a cluster"]
fn emptied_old_site_with_auto_rejoin_waits_until_it_reaches_the_recovered_member() -> anyhow::Result<()> {
    let mut cluster = isolated_recovery(config()?.with_flags(&AUTO_REJOIN))?;
    for number in [1, 2] {
        cluster.member(number).wipe()?;
        cluster.spawn_member(number)?;
    }
    let survivor = cluster.member(0).setup.peer_url();
    (1..3).try_for_each(|number| expect_waiting(cluster.member_mut(number), &survivor))?;
    cluster.links().heal();
    wait_voters(&cluster, 3)?;
    expect_value(&cluster, &ALL, "first")?;
    cluster.mark_passed()
}
