//! Members that start while a cluster is restored from a snapshot.

use std::path::PathBuf;

use ::tests::object_store::{ObjectStore, PREFIX};
use ::tests::operator_actions::{restore_snapshot, save_snapshot};
use ::tests::{Cluster, until};
use anyhow::{Context as _, ensure};

use super::{
    ALL, TIMEOUT, config, expect_log, expect_value, expect_waiting, lose_volumes, start, wait_raft_started,
    write,
};

/// Three stopped members without data, and a snapshot of what they had.
fn lose_cluster() -> anyhow::Result<(Cluster, PathBuf)> {
    let mut cluster = start(&config()?)?;
    let snapshot = save_snapshot(&cluster, 0)?;
    lose_volumes(&mut cluster, &ALL)?;
    Ok((cluster, snapshot))
}

#[test]
fn empty_members_get_the_data_of_one_restored_with_their_token() -> anyhow::Result<()> {
    let (mut cluster, snapshot) = lose_cluster()?;
    restore_snapshot(&cluster, 0, &snapshot, "tests")?;
    cluster.spawn_member(0)?;
    wait_raft_started(cluster.member(0))?;
    cluster.start_all()?;
    expect_value(&cluster, &ALL, "first")?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs MinIO"]
fn empty_members_wait_beside_backups_and_one_restored_with_another_token() -> anyhow::Result<()> {
    let store = ObjectStore::start()?;
    let mut cluster = Cluster::new_unstarted(&config()?.with_flags(&[&format!("--archive-dir={PREFIX}")]))?;
    for number in ALL {
        cluster.member_mut(number).setup.environment = store.environment();
    }
    cluster.start_all()?;
    write(&cluster, &ALL, "first")?;
    let has_backup = |number| cluster.member(number).log().contains("wrote an automatic snapshot");
    until(TIMEOUT, || ALL.into_iter().any(has_backup).then_some(())).context("no backup is written")?;
    let snapshot = save_snapshot(&cluster, 0)?;
    lose_volumes(&mut cluster, &ALL)?;

    restore_snapshot(&cluster, 0, &snapshot, "second")?;
    cluster.spawn_member(0)?;
    wait_raft_started(cluster.member(0))?;
    (1..3).try_for_each(|number| cluster.spawn_member(number))?;
    (1..3).try_for_each(|number| expect_waiting(cluster.member_mut(number), "has backups"))?;
    cluster.kill_members(&[1, 2])?;
    (1..3).try_for_each(|number| restore_snapshot(&cluster, number, &snapshot, "second"))?;
    cluster.start_all()?;
    expect_value(&cluster, &ALL, "first")?;
    cluster.mark_passed()
}

#[test]
fn member_restored_a_second_time_does_not_elect_a_lagging_one() -> anyhow::Result<()> {
    let (mut cluster, snapshot) = lose_cluster()?;
    (0..3).try_for_each(|number| restore_snapshot(&cluster, number, &snapshot, "tests"))?;
    cluster.start_all()?;
    cluster.kill_members(&[2])?;
    write(&cluster, &[0, 1], "second")?;
    cluster.kill_members(&[1])?;
    lose_volumes(&mut cluster, &[0])?;
    restore_snapshot(&cluster, 0, &snapshot, "tests")?;

    cluster.spawn_member(0)?;
    cluster.spawn_member(2)?;
    expect_log(cluster.member(2), &["another data directory"])?;
    cluster.spawn_member(1)?;
    expect_value(&cluster, &[2, 1], "second")?;
    ensure!(!cluster.member(0).is_healthy(), "it serves under its old id");
    cluster.mark_passed()
}
