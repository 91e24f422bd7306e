//! All data directories are lost under load, after the store was down and members were killed during uploads.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use ::tests::etcdctl::kvorumctl_path;
use ::tests::metrics::{metric_sum, wait_metric};
use ::tests::object_store::{ObjectStore, check_no_credentials};
use ::tests::operator_actions::{KEEP_HISTORY, wait_voters};
use ::tests::v2::V2Client;
use ::tests::{Client, Cluster, until};
use anyhow::{Context as _, ensure};

use super::{
    TIMEOUT, generate_key, list, open_prefix, prepare_cluster, printed, restored_revision, wait_archived,
};

/// Writes `load/N` in v3, and then `/load/N` in v2, each until it is acknowledged. Returns the revision of each N.
fn write_in_turn(members: &[SocketAddr], done: &AtomicUsize, stop: &AtomicBool) -> anyhow::Result<Vec<i64>> {
    let timeout = Duration::from_secs(2);
    let clients = members
        .iter()
        .map(|member| Client::with_timeout(*member, timeout))
        .collect::<anyhow::Result<Vec<_>>>()?;
    let (mut v2, mut revisions, mut turn) =
        (V2Client::new(members, timeout), Vec::new(), clients.iter().cycle());
    let is_stopped = || stop.load(Ordering::Relaxed);
    while !is_stopped() {
        let name = format!("load/{}", revisions.len());
        let put = || turn.next()?.put(&name, &name).ok().or(is_stopped().then_some(i64::MAX));
        revisions.push(until(TIMEOUT, put).context("v3 takes no write")?);
        let set = || {
            let reply = v2.request("PUT", &format!("/{name}"), &[("value", &name)]);
            (reply.is_ok_and(|reply| reply.status < 300) || is_stopped()).then_some(())
        };
        until(TIMEOUT, set).context("v2 takes no write")?;
        done.fetch_add(1, Ordering::Relaxed);
    }
    Ok(revisions)
}

/// Returns a revision that the store is known to have.
fn suffer_faults(cluster: &mut Cluster, store: &mut ObjectStore, done: &AtomicUsize) -> anyhow::Result<i64> {
    let writes_go_on = || {
        let goal = done.load(Ordering::Relaxed) + 20;
        until(TIMEOUT, || (done.load(Ordering::Relaxed) >= goal).then_some(())).context("writes have stopped")
    };
    (0..3).try_for_each(|number| wait_archived(cluster.member(number)))?;
    store.kill();
    wait_metric(cluster.member(0).address(), "kvorum_backup_failing", "archive", 1.0..)?;
    writes_go_on()?;
    cluster.member(0).wait_log_text(&["cannot write the archive"])?;
    let doctor =
        printed(&store.kvorumctl(&["doctor", "--endpoints", &cluster.member(0).setup.client_url()])?);
    ensure!(doctor.contains("cannot write the archive"), "{doctor}");
    cluster.member_mut(1).kill()?;
    cluster.member_mut(1).start()?;
    store.restart()?;
    (0..3).try_for_each(|number| wait_archived(cluster.member(number)))?;

    // Snapshots follow each other without a pause, so these members are killed within an upload.
    store.set_paused(true)?;
    writes_go_on()?;
    for number in [0, 2] {
        cluster.member_mut(number).kill()?;
        cluster.member_mut(number).start()?;
    }
    store.set_paused(false)?;
    let known = cluster.member(1).client()?.put("last", "known")?;
    wait_archived(cluster.member(1))?;
    writes_go_on()?;
    Ok(known)
}

fn check_total_loss(is_encrypted: bool) -> anyhow::Result<()> {
    let (mut store, dir) = (ObjectStore::start()?, tempfile::tempdir()?);
    let (key, recipient) = generate_key(dir.path(), "key")?;
    let recipients = format!("--backup-recipients={}", if is_encrypted { &recipient } else { "" });
    let flags = ["--snapshot-every=1s", "--snapshot-keep=2", "--log-level=debug", &recipients];
    let mut cluster = prepare_cluster(&store, 3, &flags)?;
    cluster.start_all()?;
    // With this, a snapshot has two parts.
    (0..9).try_for_each(|at| {
        cluster.member(0).client()?.put(&format!("large/{at}"), &"x".repeat(1 << 20)).map(drop)
    })?;
    let members: Vec<_> = (0..3).map(|number| cluster.member(number).address()).collect();
    let (done, stop) = (AtomicUsize::new(0), AtomicBool::new(false));
    let (known, revisions) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| write_in_turn(&members, &done, &stop));
        let known = suffer_faults(&mut cluster, &mut store, &done);
        let killed = (0..3).try_for_each(|number| cluster.member_mut(number).kill());
        stop.store(true, Ordering::Relaxed);
        anyhow::Ok((killed.and(known)?, writer.join().expect("no panic")?))
    })?;
    let old_dirs: Vec<_> = (0..3).map(|number| cluster.member(number).dir().join("lost")).collect();
    (0..3).try_for_each(|number| fs::rename(cluster.member(number).data_dir(), &old_dirs[number]))?;

    // A new start of the store ends the requests that it still had.
    store.restart()?;
    let prefix = open_prefix(&store)?;
    let before = list(&prefix, "")?;
    ensure!(before.iter().all(|(path, _)| path.extension().is_some_and(|end| end == "age") == is_encrypted));
    (0..3).try_for_each(|number| cluster.spawn_member(number))?;
    let mut reported = Vec::new();
    for number in 0..3 {
        let line = cluster.member(number).wait_log_line(&["so no empty cluster is bootstrapped"])?;
        ensure!(!cluster.member(number).is_healthy(), "an empty member has started");
        // One that has found no majority still waits. For one that has exited, this only collects the process.
        cluster.member_mut(number).kill()?;
        let command = line.split('`').nth(1).context("a command")?.replace("KEY-FILE", &key);
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", &format!("{command} {}", KEEP_HISTORY.join(" "))])
            .env_clear()
            .envs(store.environment());
        reported.push(restored_revision(&shell.env("PATH", kvorumctl_path()?.with_file_name("")).output()?)?);
    }
    ensure!(list(&prefix, "")? == before, "the backups have changed");
    let revision = reported[0];
    ensure!(reported == [revision; 3] && revision >= known, "{reported:?}, but {known} was archived");

    cluster.start_all()?;
    let restored = cluster.wait_equal_hashes(&[0, 1, 2])?;
    ensure!(restored.0 == revision, "{restored:?} is not at {revision}");
    let nodes = V2Client::new(&members, TIMEOUT).request_with_retry("GET", "/load?quorum=true", &[])?.nodes();
    let in_v3 = cluster.member(0).client()?.get_prefix("load/")?.kvs.len();
    ensure!(
        in_v3 >= revisions.iter().filter(|at| **at <= revision).count(),
        "an acknowledged key is missing"
    );
    ensure!((in_v3 - 1..=in_v3).contains(&nodes.len()), "{} keys in v2, and {in_v3} in v3", nodes.len());
    let is_expected = |(key, value, _): &(String, String, u64)| {
        *key == format!("/{value}") && value["load/".len()..].parse().is_ok_and(|at: usize| at < nodes.len())
    };
    ensure!(nodes.iter().all(is_expected), "v2 has a gap, or a wrong value");
    // The new history prunes its own snapshots, and none of the old ones.
    wait_metric(cluster.member(0).address(), "kvorum_snapshots_saved_total", "", 4.0..)?;
    let after = list(&prefix, "")?;
    ensure!(before.iter().all(|file| after.contains(file)), "the new cluster has deleted old backups");
    (0..3).try_for_each(|number| check_no_credentials(&cluster.member(number).log()))?;

    for (number, old) in old_dirs.iter().enumerate() {
        let member = cluster.member_mut(number);
        member.kill()?;
        member.wipe()?;
        fs::rename(old, member.data_dir())?;
    }
    cluster.start_all()?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    ensure!(cluster.member(0).client()?.hash_kv(revision)?.hash == restored.1, "the old cluster differs");
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs age and MinIO"]
fn encrypted_backups_restore_the_cluster_after_faults_and_total_loss() -> anyhow::Result<()> {
    check_total_loss(true)
}

#[test]
#[ignore = "make test-full PART=storage: takes long"]
fn plain_backups_restore_the_cluster_after_faults_and_total_loss_at_length() -> anyhow::Result<()> {
    check_total_loss(false)
}

#[test]
#[ignore = "make test-interop: needs MinIO"]
fn first_start_waits_for_the_store() -> anyhow::Result<()> {
    let mut store = ObjectStore::start()?;
    let mut cluster = prepare_cluster(&store, 3, &[])?;
    store.kill();
    (0..3).try_for_each(|number| cluster.spawn_member(number))?;
    cluster.member(0).wait_log_text(&["waiting to bootstrap a cluster"])?;
    ensure!(!cluster.member(0).data_dir().exists());
    store.restart()?;
    wait_metric(cluster.member(0).address(), "kvorum_snapshots_saved_total", "", 1.0..)?;
    cluster.wait_ready()?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs MinIO"]
fn empty_member_that_starts_first_waits_and_rejoins_without_a_failed_backup() -> anyhow::Result<()> {
    let store = ObjectStore::start()?;
    let mut cluster = prepare_cluster(&store, 3, &["--auto-rejoin", "--peer-network-trusted"])?;
    cluster.start_all()?;
    wait_metric(cluster.member(1).address(), "kvorum_snapshots_saved_total", "", 1.0..)?;
    cluster.member(1).client()?.put("last", "kept")?;
    (0..3).try_for_each(|number| cluster.member_mut(number).kill())?;
    cluster.member(0).wipe()?;
    cluster.spawn_member(0)?;
    cluster.member(0).wait_log_text(&["start them first", "kvorumctl snapshot restore"])?;
    (1..3).try_for_each(|number| cluster.spawn_member(number))?;
    wait_voters(&cluster, 3)?;
    let member = cluster.member(0);
    ensure!(member.client()?.get("last")?.as_deref() == Some("kept"));
    wait_metric(member.address(), "kvorum_snapshots_saved_total", "", 1.0..)?;
    member.client()?.put("after", "the snapshot")?;
    wait_archived(member)?;
    for name in ["kvorum_snapshots_failed_total", "kvorum_archive_gaps_total"] {
        ensure!(metric_sum(member.address(), name, "")? == 0.0, "{name}");
    }
    cluster.mark_passed()
}
