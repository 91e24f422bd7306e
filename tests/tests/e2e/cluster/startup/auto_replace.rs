//! `--auto-replace` replaces a voter that has lost its data at its recorded peer URLs, and admits nobody else.

use ::tests::operator_actions::{add_member, register_member, wait_voters};
use ::tests::until;
use anyhow::{Context as _, ensure};

use super::{
    ALL, AUTO_REJOIN, TIMEOUT, config, expect_value, expect_waiting, lose_volumes, spawn_once_with, start,
    write,
};

const FLAG: &str = "--auto-replace";

#[test]
fn lost_volume_is_replaced_only_when_the_member_with_all_writes_is_back() -> anyhow::Result<()> {
    let mut cluster = start(&config()?.with_flags(&[FLAG]))?;
    let old_ids = wait_voters(&cluster, 3)?;
    cluster.kill_members(&[2])?;
    write(&cluster, &[0, 1], "second")?;
    cluster.kill_members(&[1])?;
    lose_volumes(&mut cluster, &[0])?;

    cluster.spawn_member(0)?;
    expect_waiting(cluster.member_mut(0), "cannot be asked")?;
    cluster.spawn_member(2)?;
    expect_waiting(cluster.member_mut(0), "no leader")?;
    cluster.spawn_member(1)?;
    expect_value(&cluster, &[2, 1, 0], "second")?;
    let ids = wait_voters(&cluster, 3)?;
    ensure!(ids[0] != old_ids[0] && ids[1..] == old_ids[1..], "{old_ids:x?} became {ids:x?}");
    cluster.mark_passed()
}

#[test]
fn two_lost_volumes_wait_and_serve_no_empty_store() -> anyhow::Result<()> {
    let mut cluster = start(&config()?.with_flags(&[FLAG]))?;
    cluster.kill_members(&[2])?;
    lose_volumes(&mut cluster, &[0, 1])?;
    (0..2).try_for_each(|number| cluster.spawn_member(number))?;
    let silent = cluster.member(2).setup.peer_url();
    (0..2).try_for_each(|number| expect_waiting(cluster.member_mut(number), &silent))?;
    cluster.spawn_member(2)?;
    (0..2).try_for_each(|number| expect_waiting(cluster.member_mut(number), "no leader"))?;
    cluster.mark_passed()
}

#[test]
fn new_name_and_known_name_at_another_url_wait() -> anyhow::Result<()> {
    let mut cluster = start(&config()?.with_flags(&[FLAG]))?;
    cluster.member_mut(2).terminate()?;
    write(&cluster, &[0, 1], "second")?;
    let members = cluster.member(0).client()?.members()?;
    let new = cluster.add_process("new")?;
    let urls = [0, 1, new].map(|number| cluster.member(number).setup.peer_url());
    for name in ["m4", "m3"] {
        let list = format!("--initial-cluster=m1={},m2={},{name}={}", urls[0], urls[1], urls[2]);
        // The leader's flag decides, whatever the new process has.
        for flags in [&[][..], &AUTO_REJOIN] {
            spawn_once_with(&mut cluster, new, &[&[&*format!("--name={name}"), &list], flags].concat())?;
            expect_waiting(cluster.member_mut(new), "--auto-rejoin")?;
            cluster.kill_members(&[new])?;
        }
    }
    assert_eq!(cluster.member(0).client()?.members()?, members);
    cluster.mark_passed()
}

#[test]
fn member_add_works_and_a_learner_stays_a_learner() -> anyhow::Result<()> {
    let mut cluster = start(&config()?.with_flags(&[FLAG]))?;
    let learner = register_member(&mut cluster, &ALL, &["--learner"])?;
    cluster.spawn_member(learner)?;
    let client = cluster.member(learner).client()?;
    until(TIMEOUT, || client.get_serializable("key").ok()?).context("the learner gets no data")?;
    let voter = add_member(&mut cluster, &ALL)?;
    expect_value(&cluster, &[voter], "first")?;

    // In the time that a replaced member needs to promote itself, the learner could have done so too.
    lose_volumes(&mut cluster, &[voter])?;
    cluster.spawn_member(voter)?;
    expect_value(&cluster, &[voter], "first")?;
    ensure!(client.status()?.is_learner, "the learner was promoted");
    cluster.mark_passed()
}
