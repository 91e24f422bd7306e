//! `--force-new-cluster` replaces a cluster that has lost its quorum, and never stops one that has kept it.

use ::tests::cluster::{LinkState, Member};
use ::tests::files::{copy_dir, ensure_unchanged};
use ::tests::metrics::metric_sum;
use ::tests::operator_actions::{add_member, register_member};
use ::tests::{Cluster, revision_clock, until};
use anyhow::{Context as _, ensure};

use super::clients::{LONG_TTL, grant_with_key};
use super::{start_named, without_survivor};
use crate::cluster::startup::{
    ALL, FORCE, REPLACED, TIMEOUT, config, expect_exit, expect_fenced, expect_log, expect_restorable,
    expect_value, lose_volumes, spawn_once_with, start, write,
};
use crate::counters::{expect_jump, write_v2};
use crate::support::renew;

fn has_split_brain(member: &Member) -> anyhow::Result<bool> {
    Ok(metric_sum(member.address(), "kvorum_split_brain", "")? as u64 == 1)
}

fn expect_split_brain(cluster: &Cluster) -> anyhow::Result<()> {
    for member in ALL.map(|number| cluster.member(number)) {
        expect_log(member, &["split brain"])?;
        until(TIMEOUT, || has_split_brain(member).ok()?.then_some(()))
            .with_context(|| format!("the gauge of {} is not 1", member.name))?;
    }
    Ok(())
}

#[test]
fn forced_start_beside_a_quorum_is_refused_with_nothing_changed() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    cluster.kill_members(&[2])?;
    write(&cluster, &[0, 1], "second")?;
    ensure_unchanged(&cluster.member(2).data_dir(), || {
        spawn_once_with(&mut cluster, 2, &[FORCE])?;
        expect_exit(cluster.member_mut(2), &["still has a quorum"])
    })?;
    cluster.restart(2)?;
    expect_value(&cluster, &ALL, "second")?;
    cluster.mark_passed()
}

#[test]
fn forced_copy_at_another_address_starts_and_does_not_disturb_the_original() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    let copy = cluster.add_process("new")?;
    cluster.member_mut(2).terminate()?;
    copy_dir(&cluster.member(2).data_dir(), &cluster.member(copy).data_dir())?;
    cluster.restart(2)?;
    spawn_once_with(&mut cluster, copy, &[FORCE])?;
    expect_value(&cluster, &[copy], "first")?;
    write(&cluster, &[copy], "forced")?;

    // The original's quorum is now younger than the fork.
    cluster.kill_members(&ALL)?;
    cluster.start_members(&ALL)?;
    expect_value(&cluster, &ALL, "first")?;
    for number in ALL {
        ensure!(!has_split_brain(cluster.member(number))?, "the original reports a split brain");
    }
    cluster.mark_passed()
}

#[test]
fn cluster_that_kept_its_quorum_goes_on_and_both_sides_report_a_split_brain() -> anyhow::Result<()> {
    let mut cluster = start(&config()?.with_links())?;
    cluster.kill_members(&[2])?;
    write(&cluster, &[0, 1], "second")?;
    cluster.links().partition(&[0, 1], &[2], LinkState::Cut);
    spawn_once_with(&mut cluster, 2, &[FORCE])?;
    write(&cluster, &[2], "forced")?;
    cluster.links().heal();
    expect_split_brain(&cluster)?;
    write(&cluster, &[0, 1], "third")?;

    cluster.kill_members(&ALL)?;
    cluster.restart(2)?;
    cluster.start_members(&[0, 1])?;
    expect_split_brain(&cluster)?;
    expect_value(&cluster, &[0, 1], "third")?;
    expect_value(&cluster, &[2], "forced")?;
    cluster.mark_passed()
}

#[test]
fn members_that_had_lost_their_quorum_are_fenced_although_they_have_a_leader_again() -> anyhow::Result<()> {
    let mut cluster = start(&config()?.with_links())?;
    cluster.kill_members(&ALL)?;
    cluster.links().partition(&[0, 1], &[2], LinkState::Cut);
    spawn_once_with(&mut cluster, 2, &[FORCE])?;
    write(&cluster, &[2], "forced")?;
    cluster.start_members(&[0, 1])?;
    write(&cluster, &[0, 1], "second")?;

    cluster.links().heal();
    (0..2).try_for_each(|number| expect_fenced(cluster.member_mut(number), REPLACED))?;
    expect_value(&cluster, &[2], "forced")?;
    expect_restorable(&cluster.member(0).data_dir(), "second")?;
    cluster.mark_passed()
}

#[test]
fn refused_force_does_not_succeed_during_a_rolling_restart_of_the_others() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    cluster.kill_members(&[2])?;
    write(&cluster, &[0, 1], "second")?;
    spawn_once_with(&mut cluster, 2, &[FORCE])?;
    expect_exit(cluster.member_mut(2), &["still has a quorum"])?;
    for restarted in [0, 1] {
        cluster.member_mut(restarted).terminate()?;
        spawn_once_with(&mut cluster, 2, &[FORCE])?;
        expect_exit(cluster.member_mut(2), &["it was refused while the cluster had a quorum"])?;
        cluster.restart(restarted)?;
    }
    cluster.restart(2)?;
    expect_value(&cluster, &ALL, "second")?;
    cluster.mark_passed()
}

#[test]
fn second_member_is_not_forced_beside_the_first() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    cluster.kill_members(&ALL)?;
    spawn_once_with(&mut cluster, 0, &[FORCE])?;
    write(&cluster, &[0], "forced")?;
    spawn_once_with(&mut cluster, 1, &[FORCE])?;
    expect_exit(cluster.member_mut(1), &["was started with it too"])?;
    cluster.mark_passed()
}

#[test]
fn forced_start_jumps_and_ends_leases_only_when_it_removes_a_voter() -> anyhow::Result<()> {
    let mut cluster = start_named(&config()?)?;
    let (old, kept) = (grant_with_key(&cluster, LONG_TTL)?, write_v2(cluster.member(0), "first")?);
    let lost = without_survivor(&mut cluster, |cluster| write_v2(cluster.member(1), "lost"))?;
    let (member, since) = (cluster.member_mut(0), revision_clock::now());
    member.setup.flags.push(FORCE.to_owned());
    member.start()?;
    expect_log(member, &["the revision has jumped", "old leases end"])?;
    let jumped = expect_jump(member, since, &[kept, lost])?;
    let new = member.client()?.grant_lease(LONG_TTL)?;
    assert_eq!((renew(member, old)?, renew(member, new)?), (0, LONG_TTL));
    member.client()?.put("key", "forced")?;

    // After a start without it, the flag acts again, and removes only a learner.
    member.kill()?;
    member.setup.flags.retain(|flag| flag != FORCE);
    member.start()?;
    register_member(&mut cluster, &[0], &["--learner"])?;
    let member = cluster.member_mut(0);
    member.kill()?;
    member.setup.flags.push(FORCE.to_owned());
    member.start()?;
    let now = write_v2(member, "again")?;
    assert_eq!((now.revision, now.v2_index), (jumped.revision + 1, jumped.v2_index + 1));
    assert_eq!((renew(member, old)?, renew(member, new)?), (0, LONG_TTL));
    assert_eq!(member.client()?.members()?.len(), 1);
    let before = format!("--rev={}", jumped.revision);
    assert_eq!(cluster.etcdctl(&[0], &["get", "key", &before])?, "key\nfirst\n");
    cluster.mark_passed()
}

#[test]
fn flag_that_stays_in_the_settings_forces_no_member_after_a_power_cut() -> anyhow::Result<()> {
    let mut cluster = start(&config()?.with_flags(&["--strict-reconfig-check=false"]))?;
    lose_volumes(&mut cluster, &[1, 2])?;
    cluster.kill_members(&[0])?;
    cluster.member_mut(0).setup.flags.push(FORCE.to_owned());
    cluster.restart(0)?;
    // This member was given the same settings, although it had no data to force.
    let copied = register_member(&mut cluster, &[0], &[])?;
    cluster.member_mut(copied).setup.flags.push(FORCE.to_owned());
    cluster.restart(copied)?;
    let all = [0, copied, add_member(&mut cluster, &[0, copied])?];

    for (first, value) in [(0, "second"), (copied, "third")] {
        let others: Vec<_> = all.into_iter().filter(|number| *number != first).collect();
        cluster.kill_members(&[first])?;
        write(&cluster, &others, value)?;
        cluster.kill_members(&others)?;
        cluster.spawn_member(first)?;
        expect_log(cluster.member(first), &["--force-new-cluster is ignored"])?;
        expect_log(cluster.member(first), &["no quorum", "ignores --force-new-cluster", "kvorum recover"])?;
        cluster.start_members(&others)?;
        expect_value(&cluster, &all, value)?;
    }
    cluster.mark_passed()
}
