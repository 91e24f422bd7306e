//! Which member recovers, with which log, and what becomes of the other survivors.

use std::time::Duration;

use ::tests::cluster::{ClusterConfig, LagInjector, LagKind};
use ::tests::json::call_v3_with_timeout;
use ::tests::operator_actions::{register_member, wait_voters};
use ::tests::{Cluster, until};
use anyhow::{Context as _, ensure};
use serde_json::json;

use super::{
    LOST, RECOVERED, expect_output, expect_recovered_once, expect_superseded, recover, rejoin, start_named,
    wait_moved_aside,
};
use crate::cluster::startup::{
    ALL, AUTO_REJOIN, FORCE, TIMEOUT, config, expect_restorable, expect_value, lose_volumes, spawn_once_with,
    write,
};
use crate::support::make_leader;

#[test]
fn of_two_survivors_that_run_the_command_at_once_one_recovers_and_the_other_rejoins() -> anyhow::Result<()> {
    let mut cluster = start_named(&ClusterConfig { size: 5, ..config()? }.with_flags(&AUTO_REJOIN))?;
    cluster.kill_members(&[2, 3, 4])?;
    (0..2).try_for_each(|number| cluster.member(number).wait_no_leader())?;
    let spawn = |number| cluster.member(number).recover_command(&["--lost=m3,m4,m5", "--yes"]).spawn();
    let (one, other) = (spawn(0)?, spawn(1)?);
    let outputs = [one.wait_with_output()?, other.wait_with_output()?];
    let best = usize::from(outputs[1].status.success());
    expect_output(&outputs[best], 0, &[RECOVERED])?;
    expect_output(&outputs[1 - best], 1, &[])?;

    wait_voters(&cluster, 2)?;
    expect_value(&cluster, &[0, 1], "first")?;
    expect_restorable(&wait_moved_aside(cluster.member(1 - best))?, "first")?;
    cluster.mark_passed()
}

#[test]
fn learner_recovers_a_cluster_that_has_lost_all_voters() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig { size: 1, ..config()? })?;
    write(&cluster, &[0], "first")?;
    let learner = register_member(&mut cluster, &[0], &["--learner"])?;
    cluster.spawn_member(learner)?;
    let client = cluster.member(learner).client()?;
    until(TIMEOUT, || client.get_serializable("key").ok()?).context("the learner gets no data")?;
    cluster.kill_members(&[0])?;
    recover(cluster.member(learner), &["--lost=m1"])?;
    expect_recovered_once(&cluster, learner, "first")?;
    write(&cluster, &[learner], "recovered")?;
    cluster.spawn_member(0)?;
    expect_superseded(cluster.member_mut(0))?;
    cluster.mark_passed()
}

#[test]
fn uncommitted_removal_of_a_dead_peer_is_applied_and_that_peer_is_still_fenced_needs_cc() -> anyhow::Result<()>
{
    let mut cluster = Cluster::new_unstarted(&config()?)?;
    LagInjector::compile_library(cluster.dir())?.set_ld_preload(&mut cluster.member_mut(1).setup);
    cluster.start_all()?;
    cluster.member(2).wait_history_id()?;
    make_leader(&mut cluster, 0)?;
    write(&cluster, &ALL, "first")?;
    let id = cluster.member(2).client()?.member_id()?.to_string();
    cluster.kill_members(&[2])?;

    // The second member answers heartbeats, so that the request passes its checks, but acknowledges no entry.
    cluster.member(1).inject_lag(LagKind::SyncLag, Duration::from_hours(1))?;
    let leader = cluster.member(0);
    let has_uncommitted_entry = || {
        let status = leader.peer_status().ok()?;
        (status["handshake"]["lastEntry"][1].as_u64() > status["applied"].as_u64()).then_some(())
    };
    // A removal is refused while the dead member still counts as connected.
    let is_appended = || {
        let timeout = Duration::from_secs(1);
        drop(call_v3_with_timeout(leader.address(), "cluster/member/remove", &json!({"ID": id}), timeout));
        has_uncommitted_entry()
    };
    until(TIMEOUT, is_appended).context("the removal is not appended")?;
    cluster.kill_members(&[1])?;
    let printed = recover(cluster.member(0), &[LOST])?;
    ensure!(printed.contains("member add m2") && !printed.contains("member add m3"), "{printed}");
    expect_recovered_once(&cluster, 0, "first")?;
    write(&cluster, &[0], "recovered")?;
    cluster.spawn_member(2)?;
    expect_superseded(cluster.member_mut(2))?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=recovery: grows a cluster"]
fn force_flag_that_was_left_in_place_does_not_spoil_a_recovery() -> anyhow::Result<()> {
    let mut cluster = start_named(&config()?.with_flags(&AUTO_REJOIN))?;
    cluster.kill_members(&[0])?;
    lose_volumes(&mut cluster, &[1, 2])?;
    spawn_once_with(&mut cluster, 0, &[FORCE])?;
    cluster.start_members(&[1, 2])?;
    wait_voters(&cluster, 3)?;
    cluster.kill_members(&[1, 2])?;
    recover(cluster.member(0), &[LOST])?;
    expect_recovered_once(&cluster, 0, "first")?;
    for number in [1, 2] {
        cluster.spawn_member(number)?;
        expect_superseded(cluster.member_mut(number))?;
        rejoin(cluster.member(number))?;
    }
    expect_value(&cluster, &ALL, "first")?;
    cluster.mark_passed()
}
