//! With etcd's flags alone, a member that has lost its data never votes under its old id.

use ::tests::operator_actions::{etcdctl_with_retry, remove_member, wait_voters};
use anyhow::ensure;

use super::{
    ALL, ALREADY_BOOTSTRAPPED, config, expect_exit, expect_fenced, expect_no_data, expect_value,
    expect_waiting, lose_volumes, spawn_once_with, start, wait_raft_started, write,
};

#[test]
fn empty_member_does_not_elect_a_lagging_one() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    cluster.kill_members(&[2])?;
    write(&cluster, &[0, 1], "second")?;
    cluster.kill_members(&[1])?;
    lose_volumes(&mut cluster, &[0])?;

    cluster.spawn_member(0)?;
    expect_waiting(cluster.member_mut(0), "cannot be asked")?;
    cluster.spawn_member(2)?;
    expect_waiting(cluster.member_mut(0), ALREADY_BOOTSTRAPPED)?;
    cluster.spawn_member(1)?;
    expect_value(&cluster, &[2, 1], "second")?;
    expect_exit(cluster.member_mut(0), &[ALREADY_BOOTSTRAPPED])?;
    expect_no_data(cluster.member(0))?;
    cluster.mark_passed()
}

#[test]
fn empty_majority_waits_for_the_survivor_and_is_recovered_from_it() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    cluster.kill_members(&[0])?;
    lose_volumes(&mut cluster, &[1, 2])?;
    (1..3).try_for_each(|number| cluster.spawn_member(number))?;
    (1..3).try_for_each(|number| expect_waiting(cluster.member_mut(number), "has run before, start m1"))?;
    cluster.spawn_member(0)?;
    (1..3).try_for_each(|number| expect_waiting(cluster.member_mut(number), ALREADY_BOOTSTRAPPED))?;
    crate::recovery::recover(cluster.member(0), &["--lost=m2,m3"])?;
    expect_value(&cluster, &[0], "first")?;
    cluster.mark_passed()
}

#[test]
fn empty_member_joins_with_its_old_flags_after_remove_and_add() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    let old_id = cluster.member(2).client()?.member_id()?;
    lose_volumes(&mut cluster, &[2])?;
    for state in ["existing", "new"] {
        cluster.member_mut(2).setup.state = state;
        cluster.spawn_member(2)?;
        expect_exit(cluster.member_mut(2), &[ALREADY_BOOTSTRAPPED])?;
    }

    remove_member(&cluster, &[0, 1], old_id)?;
    let peer_urls = format!("--peer-urls={}", cluster.member(2).setup.peer_url());
    etcdctl_with_retry(&cluster, &[0, 1], &["member", "add", "m3", &peer_urls])?;
    cluster.restart(2)?;
    ensure!(!wait_voters(&cluster, 3)?.contains(&old_id), "the old id is used again");
    expect_value(&cluster, &ALL, "first")?;
    cluster.mark_passed()
}

#[test]
fn member_that_has_bootstrapped_again_is_fenced_at_first_contact() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    cluster.kill_members(&[1, 2])?;
    lose_volumes(&mut cluster, &[0])?;
    // These processes answer as empty, but bootstrap nothing themselves, so nobody is elected.
    let flags = ["--data-dir=unmounted", "--auto-replace", "--initial-cluster-state=existing"];
    (1..3).try_for_each(|number| spawn_once_with(&mut cluster, number, &flags))?;
    cluster.spawn_member(0)?;
    wait_raft_started(cluster.member(0))?;
    cluster.kill_members(&[1, 2])?;

    cluster.spawn_member(2)?;
    expect_fenced(cluster.member_mut(0), ALREADY_BOOTSTRAPPED)?;
    cluster.spawn_member(1)?;
    expect_value(&cluster, &[1, 2], "first")?;
    cluster.mark_passed()
}
