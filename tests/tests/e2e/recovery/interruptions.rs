//! A recovery happens exactly once: also on a stopped member, after a crash at any step, and if it is requested twice.

use std::fs;

use ::tests::cluster::{ClusterConfig, Member};
use ::tests::files::ensure_unchanged;
use ::tests::operator_actions::{register_member, wait_voters};
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context as _, ensure};
use testbed::disk::TmpfsDisk;

use super::{
    LOST, RECOVERED, WRITES_MAX, expect_output, expect_recovered_once, expect_superseded, lose_quorum,
    recover, recovered_cluster, rejoin, revision, start_named, start_without_quorum, wait_moved_aside,
    without_survivor,
};
use crate::cluster::startup::{
    ALL, AUTO_REJOIN, TIMEOUT, config, crash_at, expect_log, expect_restorable, expect_value,
    wait_raft_started, write,
};
use crate::counters::LARGE_BUMP;
use crate::support::KillOnDrop;

/// In the order in which a recovery reaches them.
const FAILPOINTS: [&str; 5] =
    ["before-recovery-plan", "after-recovery-plan", "before-fork", "after-fork", "after-fork-term"];
const WAL_DIR: &str = "--wal-dir=wal";

/// Leaves a request with a stopped member.
fn request_recovery(member: &Member, lost: &str) -> anyhow::Result<()> {
    expect_output(&member.recover(&[lost, "--yes"])?, 0, &["Start this member within"]).map(drop)
}

#[test]
fn stopped_and_killed_members_recover_when_they_start() -> anyhow::Result<()> {
    for is_killed in [false, true] {
        let mut cluster = start_named(&config()?)?;
        if !is_killed {
            cluster.member_mut(0).terminate()?;
        }
        cluster.kill_members(&ALL[usize::from(!is_killed)..])?;
        let member = cluster.member(0);
        ensure_unchanged(&member.data_dir(), || {
            expect_output(&member.recover(&["--lost=m2", "--yes"])?, 1, &["m3 cannot be asked"])?;
            expect_output(&member.recover(&[LOST, "--dry-run"])?, 0, &["m1 is the best survivor"])
        })?;
        // The second request replaces the first.
        expect_output(&member.recover(&[LOST, "--yes", &format!("--bump-revision={LARGE_BUMP}")])?, 0, &[])?;
        request_recovery(member, LOST)?;
        cluster.restart(0)?;
        expect_recovered_once(&cluster, 0, "first")?;
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn request_on_a_stopped_member_is_dropped_if_the_lost_members_are_back() -> anyhow::Result<()> {
    let mut cluster = start_named(&config()?)?;
    cluster.kill_members(&ALL)?;
    request_recovery(cluster.member(0), LOST)?;
    cluster.start_members(&[1, 2])?;
    write(&cluster, &[1, 2], "second")?;
    cluster.restart(0)?;
    expect_log(cluster.member(0), &["was not carried out", "is not lost"])?;
    let request = cluster.member(0).data_dir().join("member/recovery-request");
    ensure!(until(TIMEOUT, || (!request.exists()).then_some(())).is_some(), "the request stays");
    expect_value(&cluster, &ALL, "second")?;
    ensure!(revision(cluster.member(0))? < WRITES_MAX, "the revision has jumped");
    cluster.mark_passed()
}

#[test]
fn recovery_that_crashes_at_every_step_in_turn_happens_once() -> anyhow::Result<()> {
    for flags in [&[][..], &[WAL_DIR]] {
        let mut cluster = start_named(&config()?.with_flags(flags))?;
        cluster.kill_members(&ALL)?;
        request_recovery(cluster.member(0), LOST)?;
        for failpoint in FAILPOINTS {
            crash_at(&mut cluster, 0, failpoint)?;
        }
        cluster.restart(0)?;
        expect_recovered_once(&cluster, 0, "first")?;
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-full PART=recovery: ten clusters"]
fn recovery_of_a_running_member_survives_a_crash_of_it_and_of_the_command() -> anyhow::Result<()> {
    for flags in [&[][..], &[WAL_DIR]] {
        for failpoint in FAILPOINTS {
            let mut cluster = start_named(&config()?.with_flags(flags))?;
            without_survivor(&mut cluster, |_| Ok(()))?;
            let member = cluster.member_mut(0);
            member.setup.environment = vec![("KVORUM_FAILPOINT".to_owned(), format!("{failpoint}:1"))];
            member.spawn()?;
            member.setup.environment.clear();
            wait_raft_started(member)?;
            let command = KillOnDrop(member.recover_command(&[LOST, "--yes"]).spawn()?);
            ensure!(member.wait_exit()?.code().is_none(), "it has not reached {failpoint}");
            drop(command);
            cluster.restart(0)?;
            expect_recovered_once(&cluster, 0, "first").context(failpoint)?;
            cluster.spawn_member(1)?;
            expect_superseded(cluster.member_mut(1))?;
            cluster.mark_passed()?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "make test-full PART=recovery: two clusters that grow back"]
fn crash_while_the_old_data_is_moved_aside_loses_none_of_it() -> anyhow::Result<()> {
    for flags in [&[][..], &[WAL_DIR]] {
        let mut cluster = recovered_cluster(&config()?.with_flags(&AUTO_REJOIN).with_flags(flags))?;
        rejoin(cluster.member(1))?;
        crash_at(&mut cluster, 1, "before-move-aside")?;
        cluster.spawn_member(1)?;
        wait_voters(&cluster, 2)?;
        expect_value(&cluster, &[1], "first")?;
        expect_restorable(&wait_moved_aside(cluster.member(1))?, "lost")?;
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn two_commands_at_once_on_one_member_recover_once() -> anyhow::Result<()> {
    let cluster = lose_quorum(&config()?)?;
    let spawn = || cluster.member(0).recover_command(&[LOST, "--yes"]).spawn();
    let (one, other) = (spawn()?, spawn()?);
    let mut outputs = [one.wait_with_output()?, other.wait_with_output()?];
    outputs.sort_by_key(|output| expect_output(output, 0, &[RECOVERED]).is_err());
    expect_output(&outputs[0], 0, &[RECOVERED])?;
    expect_output(&outputs[1], 1, &["another `kvorum recover` is running"])
        .or_else(|_| expect_output(&outputs[1], 0, &["has already been recovered"]))?;
    expect_recovered_once(&cluster, 0, "first")?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=recovery: four clusters"]
fn member_that_crashed_while_it_installed_a_snapshot_recovers_only_with_the_data() -> anyhow::Result<()> {
    for flags in [&[][..], &[WAL_DIR]] {
        for (failpoint, has_data) in [("before-snapshot-install", false), ("after-snapshot-install", true)] {
            let mut cluster = start_named(&config()?.with_flags(flags))?;
            let new = register_member(&mut cluster, &ALL, &["--learner"])?;
            crash_at(&mut cluster, new, failpoint)?;
            cluster.kill_members(&ALL)?;
            if has_data {
                request_recovery(cluster.member(new), "--lost=m1,m2,m3")?;
                cluster.restart(new)?;
                expect_recovered_once(&cluster, new, "first")?;
            } else {
                let output = cluster.member(new).recover(&["--lost=m1,m2,m3", "--yes"])?;
                expect_output(&output, 1, &["this member has no data"])?;
            }
            cluster.mark_passed()?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs root"]
fn recovery_on_a_full_disk_is_refused_until_space_is_freed_needs_root() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config()?)?;
    let disk = TmpfsDisk::mount(&cluster.member(0).data_dir(), 256 << 20)?;
    cluster.start_all()?;
    write(&cluster, &ALL, "first")?;
    without_survivor(&mut cluster, |_| Ok(()))?;
    start_without_quorum(&mut cluster, 0)?;
    disk.fill()?;
    let member = cluster.member(0);
    expect_log(member, &["the disk is full"])?;
    // The member may have freed a little space, which is then enough for the request.
    let output = member.recover(&[LOST, "--yes"])?;
    expect_output(&output, 1, &["No space left"]).or_else(|_| expect_output(&output, 1, &["almost full"]))?;
    disk.remove_filler()?;
    until(TIMEOUT, || member.recover(&[LOST, "--dry-run"]).ok().filter(|output| output.status.success()))
        .context("it is still refused")?;

    // Now the disk gets full between the plan and the start that carries it out.
    cluster.kill_members(&[0])?;
    request_recovery(cluster.member(0), LOST)?;
    crash_at(&mut cluster, 0, "after-recovery-plan")?;
    expect_output(&cluster.member(0).recover(&[LOST, "--yes"])?, 0, &["already accepted"])?;
    disk.fill()?;
    cluster.spawn_member(0)?;
    // A start frees the preallocated part of the WAL, which may be enough.
    let member = cluster.member_mut(0);
    until(TIMEOUT, || (!member.is_running() || member.has_started_raft()).then_some(()))
        .context("it hangs")?;
    member.kill()?;
    disk.remove_filler()?;
    cluster.restart(0)?;
    expect_recovered_once(&cluster, 0, "first")?;
    cluster.kill_members(&[0])?;
    drop(disk);
    cluster.mark_passed()
}

#[test]
fn member_whose_program_file_was_replaced_recovers() -> anyhow::Result<()> {
    let mut kvorum = ServerBinary::kvorum()?;
    let mut cluster = start_named(&ClusterConfig::new(&kvorum, 3))?;
    without_survivor(&mut cluster, |_| Ok(()))?;
    let dir = tempfile::tempdir_in(kvorum.path.parent().context("a directory")?)?;
    let original = std::mem::replace(&mut kvorum.path, dir.path().join("kvorum"));
    fs::hard_link(&original, &kvorum.path)?;
    cluster.member_mut(0).set_program(&kvorum);
    start_without_quorum(&mut cluster, 0)?;
    fs::remove_file(&kvorum.path)?;
    fs::hard_link(&original, &kvorum.path)?;
    recover(cluster.member(0), &[LOST])?;
    expect_recovered_once(&cluster, 0, "first")?;
    cluster.mark_passed()
}
