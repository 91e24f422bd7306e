//! The active site is lost, `kvorum recover` makes the standby take over, and the old site returns as the standby.

use ::tests::Cluster;
use ::tests::cluster::sites::{self, EAST, WEST};
use ::tests::revision_clock::{self, ensure_jumped};
use anyhow::{Context as _, ensure};

use super::{SUPERSEDED, expect_output, recover, rejoin};
use crate::cluster::sites::{all_members, config, members_of, switch_over};
use crate::cluster::startup::{
    expect_log, expect_value, expect_waiting, lose_volumes, wait_raft_started, write,
};
use crate::support::file_names;

const LOST: &str = "--lost=east";

/// Recovers the cluster at the best member of `west`, and waits until all members of that site vote.
fn fail_over(cluster: &Cluster) -> anyhow::Result<String> {
    let west = members_of(cluster, WEST);
    west.iter().try_for_each(|number| cluster.member(*number).wait_no_leader())?;
    let is_best = |number: &&usize| {
        cluster.member(**number).recover(&[LOST, "--dry-run"]).is_ok_and(|output| output.status.success())
    };
    let best = west.iter().find(is_best).context("every member refuses")?;
    let printed = recover(cluster.member(*best), &[LOST])?;
    sites::wait_list(cluster, *best, |list| list.has_all_votes(WEST) && list.voters().len() == west.len())?;
    sites::wait_healthy(cluster, &west)?;
    Ok(printed)
}

fn check_failovers(size: usize) -> anyhow::Result<()> {
    let mut cluster = sites::start(&config(size)?, size)?;
    let (all, east, west) = (all_members(&cluster), members_of(&cluster, EAST), members_of(&cluster, WEST));
    for recoveries in 1..=2 {
        let since = revision_clock::now();
        write(&cluster, &all, "copied")?;
        cluster.kill_members(&west)?;
        write(&cluster, &east, "lost")?;
        cluster.kill_members(&east)?;
        for number in west.iter().copied() {
            cluster.spawn_member(number)?;
            wait_raft_started(cluster.member(number))?;
        }
        fail_over(&cluster)?;
        expect_value(&cluster, &west, "copied")?;
        ensure_jumped(cluster.member(size).client()?.put("key", "recovered")?, since)?;
        assert_eq!(cluster.member(size).recovery_count()?, recoveries);

        for number in east.iter().copied() {
            cluster.spawn_member(number)?;
            expect_log(cluster.member(number), &[SUPERSEDED])?;
            rejoin(cluster.member(number))?;
        }
        sites::wait_healthy(&cluster, &all)?;
        sites::wait_active(&cluster, &all, WEST)?;
        expect_value(&cluster, &east, "recovered")?;
        let names = file_names(&cluster.member(0).data_dir())?;
        let kept = names.iter().filter(|name| name.starts_with("fenced-")).count();
        ensure!(kept == recoveries, "the data with the lost writes is not kept: {names:?}");
        switch_over(&cluster, 0, EAST, &[])?;
        assert_eq!(cluster.member(0).client()?.members()?.len(), all.len());
    }
    cluster.wait_equal_hashes(&all)?;
    cluster.mark_passed()
}

#[test]
fn single_standby_takes_over_and_hands_back_twice() -> anyhow::Result<()> {
    check_failovers(1)
}

#[test]
#[ignore = "make test-full PART=sites: six members, and two recoveries"]
fn standby_of_three_takes_over_and_hands_back_twice() -> anyhow::Result<()> {
    check_failovers(3)
}

#[test]
#[ignore = "make test-full PART=sites: waits for a recovery and a rejoin"]
fn emptied_active_site_founds_no_cluster_and_returns_as_the_standby() -> anyhow::Result<()> {
    let mut cluster = sites::start(&config(1)?, 1)?;
    write(&cluster, &[0, 1], "first")?;
    expect_output(&cluster.member(1).recover(&[LOST, "--yes"])?, 1, &["nothing was changed"])?;
    lose_volumes(&mut cluster, &[0])?;
    cluster.member(1).wait_no_leader()?;
    cluster.spawn_member(0)?;
    expect_waiting(cluster.member_mut(0), "no leader")?;
    expect_output(
        &cluster.member(1).recover(&["--lost=west", "--yes"])?,
        1,
        &["west", "nothing was changed"],
    )?;

    let printed = fail_over(&cluster)?;
    ensure!(printed.contains("It has all writes that were acknowledged until"), "{printed}");
    sites::wait_healthy(&cluster, &[0, 1])?;
    sites::wait_active(&cluster, &[0, 1], WEST)?;
    expect_value(&cluster, &[0, 1], "first")?;
    cluster.mark_passed()
}
