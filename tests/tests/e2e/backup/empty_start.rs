//! A member without data bootstraps no cluster beside its own backups in a directory, and starts in all other cases.

use std::fs;
use std::path::Path;

use ::tests::cluster::{ClusterConfig, Member};
use ::tests::etcdctl::kvorumctl;
use ::tests::{Cluster, until};
use anyhow::{Context as _, ensure};

use super::history_ids::move_files;
use crate::cluster::startup::{
    ALL, TIMEOUT, config, expect_exit, expect_value, expect_waiting, lose_volumes, start, write,
};

const REFUSAL: &str = "so no empty cluster is bootstrapped";

fn wait_snapshot(member: &Member) -> anyhow::Result<()> {
    let has_written = || member.log_since_start().contains("wrote an automatic snapshot").then_some(());
    until(TIMEOUT, has_written).context("no snapshot is written")
}

fn single_member(flag: &str, dir: &Path) -> anyhow::Result<Cluster> {
    let flag = format!("--{flag}={}", dir.display());
    Cluster::new_unstarted(&ClusterConfig { size: 1, ..config()? }.with_flags(&[&flag]))
}

/// Lets a single member write a key and a backup, and deletes its data.
fn run_and_lose_data(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.start_all()?;
    write(cluster, &[0], "first")?;
    wait_snapshot(cluster.member(0))?;
    lose_volumes(cluster, &[0])
}

fn expect_refused(member: &mut Member) -> anyhow::Result<()> {
    let check = member.check_config()?;
    ensure!(!check.status.success() && String::from_utf8_lossy(&check.stderr).contains(REFUSAL), "{check:?}");
    member.spawn()?;
    expect_exit(member, &[REFUSAL, "kvorum restore", "on purpose"])
}

#[test]
fn member_refuses_beside_its_backups_also_after_a_restore_until_they_are_moved() -> anyhow::Result<()> {
    for flag in ["archive-dir", "snapshot-dir"] {
        let (backups, aside) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let mut cluster = single_member(flag, backups.path())?;
        run_and_lose_data(&mut cluster)?;
        expect_refused(cluster.member_mut(0))?;

        let line = cluster.member(0).wait_log_line(&[REFUSAL])?;
        let advised = line.split('`').nth(1).context("no command is logged")?;
        kvorumctl(&advised.split(' ').skip(1).chain(["--dry-run"]).collect::<Vec<_>>())?;

        // The restored cluster has other ids than the flags lead to.
        let restore = cluster.member(0).restore_command(&["--yes"]).output()?;
        ensure!(restore.status.success(), "{restore:?}");
        move_files(backups.path(), aside.path())?;
        run_and_lose_data(&mut cluster)?;
        expect_refused(cluster.member_mut(0))?;

        move_files(backups.path(), aside.path())?;
        fs::rename(aside.path(), backups.path().join("old"))?;
        cluster.start_all()?;
        ensure!(cluster.member(0).client()?.get("key")?.is_none());
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn member_bootstraps_beside_unrelated_files_and_backups_of_another_cluster() -> anyhow::Result<()> {
    let backups = tempfile::tempdir()?;
    fs::write(backups.path().join("snapshot-notes.db"), "text")?;
    let mut other = single_member("archive-dir", backups.path())?;
    let mut cluster = single_member("archive-dir", backups.path())?;
    run_and_lose_data(&mut other)?;
    // The same machine with another token is another cluster too.
    other.member_mut(0).setup.token = "second".to_owned();
    for cluster in [&mut cluster, &mut other] {
        let check = cluster.member(0).check_config()?;
        let warns = String::from_utf8_lossy(&check.stdout).contains("has backups");
        ensure!(check.status.success() && !warns, "{check:?}");
        cluster.start_all()?;
    }
    other.mark_passed()?;
    cluster.mark_passed()
}

#[test]
fn empty_member_waits_beside_the_shared_backups_and_then_rejoins() -> anyhow::Result<()> {
    let mut cluster = start(&config()?.with_flags(&["--archive-dir=../archive", "--auto-replace"]))?;
    wait_snapshot(cluster.member(0))?;
    cluster.kill_members(&[0, 1])?;
    lose_volumes(&mut cluster, &[2])?;
    let check = cluster.member(2).check_config()?;
    let warns = String::from_utf8_lossy(&check.stdout).contains("starts only if its cluster runs");
    ensure!(check.status.success() && warns, "{check:?}");
    cluster.spawn_member(2)?;
    expect_waiting(cluster.member_mut(2), REFUSAL)?;
    cluster.start_members(&[0, 1])?;
    expect_value(&cluster, &ALL, "first")?;
    cluster.mark_passed()
}

#[test]
fn members_that_have_all_lost_their_data_bootstrap_no_cluster() -> anyhow::Result<()> {
    let mut cluster = start(&config()?.with_flags(&["--snapshot-dir=snapshots"]))?;
    ALL.into_iter().try_for_each(|number| wait_snapshot(cluster.member(number)))?;
    lose_volumes(&mut cluster, &ALL)?;
    ALL.into_iter().try_for_each(|number| cluster.spawn_member(number))?;
    for number in ALL {
        cluster.member(number).wait_log_line(&[REFUSAL])?;
        ensure!(!cluster.member(number).data_dir().join("member").exists(), "a member has created data");
    }
    cluster.mark_passed()
}

/// Three members that have lost their data. Only the first one has written backups.
fn lose_cluster_with_one_archive(archive: &Path) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::new_unstarted(&config()?)?;
    cluster.member_mut(0).setup.flags.push(format!("--archive-dir={}", archive.display()));
    cluster.start_all()?;
    write(&cluster, &ALL, "first")?;
    wait_snapshot(cluster.member(0))?;
    lose_volumes(&mut cluster, &ALL)?;
    Ok(cluster)
}

#[test]
fn backups_of_one_member_keep_the_others_from_a_bootstrap_until_they_are_moved() -> anyhow::Result<()> {
    let (archive, aside) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let mut cluster = lose_cluster_with_one_archive(archive.path())?;
    for number in ALL {
        cluster.spawn_member(number)?;
        expect_waiting(cluster.member_mut(number), REFUSAL)?;
    }
    move_files(archive.path(), aside.path())?;
    write(&cluster, &ALL, "second")?;
    cluster.mark_passed()
}

#[test]
fn members_without_backups_wait_for_the_one_that_has_them() -> anyhow::Result<()> {
    let archive = tempfile::tempdir()?;
    let mut cluster = lose_cluster_with_one_archive(archive.path())?;
    (1..3).try_for_each(|number| cluster.spawn_member(number))?;
    (1..3).try_for_each(|number| expect_waiting(cluster.member_mut(number), "has run before, start m1"))?;
    cluster.spawn_member(0)?;
    ALL.into_iter().try_for_each(|number| expect_waiting(cluster.member_mut(number), REFUSAL))?;
    cluster.mark_passed()
}
