//! A start on the data directories of real etcd members. `tls::conversion` does it under load.

use std::fs;
use std::process::Command;

use ::tests::cluster::Settings;
use ::tests::disk::Disk;
use ::tests::v2::V2;
use ::tests::{Cluster, Program, Release};
use anyhow::ensure;

use super::{LONG, checksums, refusal};

/// The newest etcd that the tests have.
const NEWEST: Release = Release::ALL[Release::ALL.len() - 1];

/// A running etcd cluster with a v3 key in two versions, and a v2 key.
fn etcd(release: Release, size: usize, flags: &[&str]) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(&Settings::new(&Program::release(release)?, size).flags(flags))?;
    for value in ["old", "new"] {
        cluster.member(0).client()?.put("key", value)?;
    }
    V2::new(&[cluster.member(0).address()], LONG).insist("PUT", "/node", &[("value", "v2")])?;
    Ok(cluster)
}

/// Kills these members. Their next start is Kvorum's.
fn swap(cluster: &mut Cluster, members: &[usize]) -> anyhow::Result<()> {
    for number in members {
        cluster.member_mut(*number).kill()?;
        cluster.member_mut(*number).set_program(&Program::kvorum()?);
    }
    Ok(())
}

fn ensure_whole(cluster: &Cluster, number: usize) -> anyhow::Result<()> {
    ensure!(cluster.etcdctl(&[number], &["get", "key"])? == "key\nnew\n", "the key");
    ensure!(cluster.etcdctl(&[number], &["get", "key", "--rev=2"])? == "key\nold\n", "its history");
    let node = V2::new(&[cluster.member(number).address()], LONG).insist("GET", "/node", &[])?;
    ensure!(node.node("value") == "v2", "{node:?}");
    Ok(())
}

#[test]
fn kill_at_any_step_loses_nothing_and_etcd_fails_afterwards() -> anyhow::Result<()> {
    for (release, flags) in
        [(NEWEST, &[][..]), (NEWEST, &["--wal-dir=wal"]), (Release::ALL[0], &["--wal-dir=wal"])]
    {
        let mut cluster = etcd(release, 1, flags)?;
        swap(&mut cluster, &[0])?;
        let (data, wal) = (cluster.member(0).data_dir(), cluster.member(0).folder().join("wal"));
        fs::create_dir_all(&wal)?;
        let (files, log) = (checksums(&data.join("member"))?, checksums(&wal)?);
        let member = cluster.member_mut(0);
        for step in ["amid-conversion", "before-exchange", "after-exchange"] {
            member.setup.environment = vec![("KVORUM_FAILPOINT".to_owned(), format!("{step}:1"))];
            member.spawn()?;
            ensure!(member.wait_ended()?.code().is_none(), "{step} is not reached:\n{}", member.log_tail());
        }
        member.setup.environment.clear();
        member.start()?;
        member.client()?.put("later", "write")?;
        member.kill()?;
        ensure!(checksums(&data.join("etcd-backup/member"))? == files, "etcd's files have changed");
        let now = checksums(&wal)?;
        ensure!(log.iter().all(|(name, sum)| now.get(name) == Some(sum)), "etcd's log has changed");

        member.set_program(&Program::release(release)?);
        member.spawn()?;
        ensure!(!member.wait_ended()?.success(), "etcd accepts the converted directory");
        member.set_program(&Program::kvorum()?);
        member.start()?;
        ensure!(member.client()?.get("later")?.as_deref() == Some("write"));
        ensure_whole(&cluster, 0)?;
        cluster.done()?;
    }
    Ok(())
}

#[test]
fn nothing_changes_while_etcd_runs_on_the_directory_or_on_a_peer() -> anyhow::Result<()> {
    let mut cluster = etcd(NEWEST, 3, &[])?;
    let data = cluster.member(0).data_dir();
    let output = Program::kvorum()?.run(&[&format!("--data-dir={}", data.display())])?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(said.contains("another process still runs on it: stop etcd on all machines"), "{said}");

    swap(&mut cluster, &[0])?;
    let files = checksums(&data)?;
    let said = refusal(&mut cluster, &[])?.unwrap_or_default();
    ensure!(said.contains("still runs etcd, and a cluster cannot have both"), "{said}");
    ensure!(checksums(&data)? == files, "files have changed");
    cluster.done()
}

#[test]
fn a_minority_waits_and_a_late_member_follows() -> anyhow::Result<()> {
    let mut cluster = etcd(NEWEST, 3, &[])?;
    // Only the other two have this write.
    swap(&mut cluster, &[2])?;
    cluster.wait_leader()?;
    cluster.member(0).client()?.put("missed", "by one")?;
    swap(&mut cluster, &[0, 1])?;
    cluster.spawn(2)?;
    cluster.member(2).wait_logged(&["waiting for a majority of the members to start on etcd's data"])?;
    cluster.restart(1)?;
    cluster.member(1).wait_logged(&["Going back to them discards every later write"])?;
    cluster.member(1).client()?.put("later", "write")?;
    cluster.restart(0)?;
    cluster.wait_ready()?;
    for number in 0..3 {
        ensure_whole(&cluster, number)?;
        ensure!(cluster.member(number).client()?.get("missed")?.as_deref() == Some("by one"));
    }
    cluster.wait_equal(&[0, 1, 2])?;
    cluster.done()
}

#[test]
fn one_survivor_starts_with_force_new_cluster() -> anyhow::Result<()> {
    let mut cluster = etcd(NEWEST, 3, &[])?;
    swap(&mut cluster, &[0, 1, 2])?;
    let refused = refusal(&mut cluster, &["--force-new-cluster"])?;
    ensure!(refused.is_none(), "{refused:?}");
    ensure!(cluster.member(0).client()?.members()?.len() == 1);
    ensure_whole(&cluster, 0)?;
    cluster.done()
}

#[test]
fn directories_from_etcds_snapshot_restore_form_a_cluster() -> anyhow::Result<()> {
    for (release, tool) in [(Release::ALL[0], "etcdctl"), (NEWEST, "etcdutl")] {
        let source = etcd(release, 1, &[])?;
        let snapshot = source.folder().join("snapshot.db").display().to_string();
        source.etcdctl(&[0], &["snapshot", "save", &snapshot])?;
        let mut cluster = Cluster::prepare(&Settings::new(&Program::kvorum()?, 3))?;
        for member in (0..3).map(|number| cluster.member(number)) {
            let output = Command::new(release.program(tool)?)
                .args(["snapshot", "restore", &snapshot, "--name", &member.setup.name, "--data-dir"])
                .arg(member.data_dir())
                .args(["--initial-cluster", &member.setup.initial_cluster])
                .args(["--initial-advertise-peer-urls", &member.setup.peer_url()])
                .output()?;
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
        cluster.start_all()?;
        ensure!(cluster.member(1).client()?.put("later", "write")? == 4, "the revision");
        for number in 0..3 {
            ensure!(cluster.etcdctl(&[number], &["get", "key", "--rev=2"])? == "key\nold\n");
        }
        cluster.wait_equal(&[0, 1, 2])?;
        source.done().and(cluster.done())?;
    }
    Ok(())
}

#[test]
fn conversion_without_room_changes_nothing_needs_root() -> anyhow::Result<()> {
    let mut cluster = etcd(NEWEST, 1, &[])?;
    swap(&mut cluster, &[0])?;
    let disk = Disk::mount(&cluster.folder().join("disk"), 200 << 20)?;
    let data = disk.folder().join("data");
    super::copy(&cluster.member(0).data_dir(), &data)?;
    disk.fill()?;
    let (files, flag) = (checksums(&data)?, format!("--data-dir={}", data.display()));
    let said = refusal(&mut cluster, &[&flag])?.unwrap_or_default();
    ensure!(said.contains("MiB are free: free some space"), "{said}");
    ensure!(checksums(&data)? == files, "files have changed");
    drop(disk);
    cluster.done()
}
