//! Snapshots and the archive that a member writes automatically, and restoring them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::{kvorumctl, kvorumctl_path};
use ::tests::metrics::{metric_sum, wait_metric};
use ::tests::v2::V2Client;
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context, ensure};
use tempfile::TempDir;

use crate::backup::state::{latest_revision_and_hash, run_kvorumctl};
use crate::cluster::startup::start_restored;
use crate::support::wait_archived;

pub(super) const TIMEOUT: Duration = Duration::from_mins(1);

pub(super) fn start_member_with_archive(dir: &TempDir, flags: &[&str]) -> anyhow::Result<Cluster> {
    let place = format!("--archive-dir={}", dir.path().join("kept").display());
    Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_flags(&[&place]).with_flags(flags))
}

/// The files with this extension, sorted by name.
pub(super) fn files_with_extension(dir: &Path, end: &str) -> anyhow::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir)? {
        paths.push(entry?.path());
    }
    paths.retain(|path| path.to_string_lossy().ends_with(end));
    paths.sort();
    Ok(paths)
}

#[test]
fn automatic_snapshots_are_written_pruned_and_retried() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let kept = dir.path().join("kept");
    let mut cluster = start_member_with_archive(&dir, &["--snapshot-every=1s", "--snapshot-keep=2"])?;
    let client = cluster.member(0).client()?;
    let saved = |more: f64| {
        client.put("key", &more.to_string())?;
        wait_metric(cluster.member(0).address(), "kvorum_snapshots_saved_total", "", more..)
    };
    for number in 1..5 {
        saved(f64::from(number))?;
    }
    // A file replaces the directory: the member logs the error, keeps serving, and recovers when it can.
    let (aside, in_the_way) = (dir.path().join("aside"), dir.path().join("in-the-way"));
    fs::rename(&kept, &aside)?;
    fs::write(&in_the_way, "")?;
    // The member creates the directory whenever it is missing, so several attempts may be needed.
    let blocked = || {
        fs::rename(&in_the_way, &kept)
            .or_else(|_| fs::remove_dir_all(&kept).and(Err(io::ErrorKind::Other.into())))
    };
    until(TIMEOUT, || blocked().ok()).context("the directory cannot be replaced")?;
    cluster.member(0).wait_log_text(&["cannot write an automatic snapshot"])?;
    wait_metric(cluster.member(0).address(), "kvorum_snapshots_failed_total", "", 1.0..)?;
    client.put("key", "meanwhile")?;
    fs::remove_file(&kept)?;
    let given_back = || {
        fs::rename(&aside, &kept).or_else(|_| fs::remove_dir_all(&kept).and(Err(io::ErrorKind::Other.into())))
    };
    until(TIMEOUT, || given_back().ok()).context("the directory cannot be restored")?;
    let before = metric_sum(cluster.member(0).address(), "kvorum_snapshots_saved_total", "")?;
    saved(before + 1.0)?;

    cluster.member_mut(0).terminate()?;
    let files = files_with_extension(&kept, ".db")?;
    ensure!((2..=3).contains(&files.len()), "expected two, or three before the next cleanup: {files:?}");
    for file in &files {
        kvorumctl(&["snapshot", "status", &file.to_string_lossy()])?;
    }
    cluster.mark_passed()
}

/// Writes from several threads at once, so that log entries contain several commands.
fn write_concurrently(cluster: &Cluster, round: usize) -> anyhow::Result<()> {
    let failed = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for writer in 0..8 {
            let failed = &failed;
            scope.spawn(move || {
                let wrote = cluster.member(0).client().and_then(|client| {
                    (0..25).try_for_each(|number| {
                        client.put(&format!("key-{writer}-{number}"), &format!("{round}")).map(drop)
                    })
                });
                if wrote.is_err() {
                    failed.store(true, Ordering::Relaxed);
                }
            });
        }
    });
    ensure!(!failed.load(Ordering::Relaxed), "a write failed");
    Ok(())
}

/// Checks that a restore with these arguments fails for this reason, and leaves no files behind.
pub(super) fn ensure_restore_refused(dir: &TempDir, words: &[&str], reason: &str) -> anyhow::Result<()> {
    let target = dir.path().join("refused").to_string_lossy().into_owned();
    let refused = kvorumctl(&[&["snapshot", "restore"], words, &["--data-dir", &target]].concat());
    let refused = refused.err().with_context(|| format!("{words:?} is not refused"))?.to_string();
    ensure!(refused.contains(reason), "{refused}");
    ensure!(!Path::new(&target).exists(), "files were left behind");
    Ok(())
}

/// The current time, once it is later than the second in which the first snapshot was created.
fn time_after_snapshot(cluster: &Cluster) -> anyhow::Result<String> {
    let saved = metric_sum(cluster.member(0).address(), "kvorum_snapshot_last_timestamp_seconds", "")
        .unwrap_or_default();
    let date = |form: &str| -> anyhow::Result<String> {
        let output = Command::new("date").args(["-u", form]).output()?;
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    };
    let is_later = || date("+%s").ok()?.parse().is_ok_and(|now: f64| now > saved).then_some(());
    until(TIMEOUT, is_later).context("the clock does not advance")?;
    date("+%Y-%m-%dT%H:%M:%S.%NZ")
}

#[test]
fn archive_restores_to_any_revision_or_time() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let kept = dir.path().join("kept");
    let mut cluster = start_member_with_archive(&dir, &["--snapshot-every=1h"])?;
    wait_metric(cluster.member(0).address(), "kvorum_snapshots_saved_total", "", 1.0..)?;
    let (mut hashes, mut moments) = (Vec::new(), Vec::new());
    for round in 0..2 {
        write_concurrently(&cluster, round)?;
        V2Client::new(&[cluster.member(0).address()], TIMEOUT).request_with_retry(
            "PUT",
            "/tree/a",
            &[("value", "x")],
        )?;
        hashes.push(latest_revision_and_hash(&cluster, 0)?);
        wait_archived(cluster.member(0))?;
        moments.push(time_after_snapshot(&cluster)?);
        // The restarted member must continue the archive where it was killed.
        cluster.member_mut(0).kill()?;
        cluster.restart(0)?;
    }
    let (last, _) = *hashes.last().context("two rounds")?;
    let between = (moments.first().context("two rounds")?.clone(), hashes[0]);
    let middle = last - 77;
    let output =
        run_kvorumctl(&cluster, &[0], &["endpoint", "hashkv", "-w", "json", &format!("--rev={middle}")])?;
    let output: serde_json::Value = serde_json::from_str(&output)?;
    hashes.push((
        middle,
        output[0]["HashKV"]["hash"].as_u64().and_then(|hash| u32::try_from(hash).ok()).context("a hash")?,
    ));
    cluster.member_mut(0).kill()?;

    let archive = format!("--archive-dir={}", kept.display());
    for (revision, hash_there) in hashes {
        let copy = start_restored(&[&archive, &format!("--to-revision={revision}")])?;
        ensure!(
            latest_revision_and_hash(&copy, 0)? == (revision, hash_there),
            "revision {revision} is another"
        );
        copy.mark_passed()?;
    }
    // Restore the state at a time between the two rounds.
    let copy = start_restored(&[&archive, &format!("--to-time={}", between.0)])?;
    ensure!(latest_revision_and_hash(&copy, 0)? == between.1, "{} is another state", between.0);
    copy.mark_passed()?;
    let copy = start_restored(&[&archive, "--to-time=2100-01-01T00:00:00Z"])?;
    ensure!(latest_revision_and_hash(&copy, 0)?.0 == last, "not everything was restored");
    copy.mark_passed()?;
    ensure_restore_refused(
        &dir,
        &[&archive, &format!("--to-revision={}", last + 1)],
        "the archive ends at revision",
    )?;
    ensure_restore_refused(&dir, &[&archive, "--to-time=2020-01-01T00:00:00Z"], "no snapshot in")?;
    ensure_damage_reported(&dir, &kept, &archive)?;
    cluster.mark_passed()
}

/// The archive contains both what the lost members wrote alone, and what the survivor has written since.
#[test]
fn archive_omits_writes_lost_by_force_new_cluster() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let archive = format!("--archive-dir={}", dir.path().join("kept").display());
    let flags = [&archive, "--snapshot-every=1h"];
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_flags(&flags))?;
    cluster.member(0).client()?.put("before", "1")?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    // Otherwise its forced history cannot name the one that it replaces, and a restore refuses to choose between them.
    cluster.member(0).wait_history_id()?;
    cluster.member_mut(0).terminate()?;
    cluster.wait_leader_among(&[1, 2])?;
    for number in 0..20 {
        cluster.member(1).client()?.put(&format!("lost-{number}"), "1")?;
    }
    // At its end, a member archives what it has applied.
    for number in [1, 2] {
        cluster.member_mut(number).terminate()?;
        cluster.member(number).wipe()?;
    }
    cluster.member_mut(0).setup.flags.push("--force-new-cluster".to_owned());
    cluster.restart(0)?;
    cluster.member(0).client()?.put("after", "1")?;
    wait_metric(cluster.member(0).address(), "kvorum_snapshots_saved_total", "", 1.0..)?;
    cluster.member(0).client()?.put("after", "2")?;
    wait_archived(cluster.member(0))?;
    let copy = start_restored(&[&archive])?;
    let client = copy.member(0).client()?;
    ensure!(client.get("before")? == Some("1".to_owned()), "the beginning is missing");
    ensure!(client.get("after")? == Some("2".to_owned()), "what the survivor wrote is missing");
    ensure!(client.get_prefix("lost")?.kvs.is_empty(), "what was lost has come back");
    copy.mark_passed()?;
    cluster.mark_passed()
}

fn ensure_damage_reported(dir: &TempDir, kept: &Path, archive: &str) -> anyhow::Result<()> {
    let logs = files_with_extension(kept, ".kvlog")?;
    let (_, earlier) = logs.split_last().context("a file for each run")?;
    // Files before the snapshot are not needed. The file of a whole round is larger than those.
    let bytes = |path: &&PathBuf| path.metadata().map_or(0, |file| file.len());
    let log = earlier.iter().max_by_key(bytes).context("each run of the member has its own files")?;
    let intact = fs::read(log)?;
    let mut bad = intact.clone();
    // A damaged length would look like a truncated file, so change another byte.
    *bad.last_mut().context("a byte")? ^= 1;
    fs::write(log, bad)?;
    ensure_restore_refused(dir, &[archive], "the archive has a gap: entries")?;
    ensure_restore_refused(dir, &[archive], "is damaged at byte")?;
    fs::remove_file(log)?;
    ensure_restore_refused(dir, &[archive], "the archive has a gap: entries")?;
    fs::write(log, intact)?;
    Ok(())
}

#[test]
fn killed_or_failed_restore_leaves_no_partial_data_dir() -> anyhow::Result<()> {
    let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    let client = cluster.member(0).client()?;
    for number in 0..200 {
        client.put(&format!("key-{number}"), &"x".repeat(20_000))?;
    }
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("whole.db").to_string_lossy().into_owned();
    run_kvorumctl(&cluster, &[0], &["snapshot", "save", &file])?;
    let target = dir.path().join("data");
    let words = ["snapshot", "restore", &file, "--data-dir", &target.to_string_lossy()].map(str::to_owned);

    // Limits file sizes to 512 KiB, which has the same effect as a full disk.
    let limited = Command::new("sh")
        .args(["-c", "ulimit -f 1024; trap '' XFSZ; exec \"$0\" \"$@\""])
        .arg(kvorumctl_path()?)
        .args(&words)
        .output()?;
    let output = String::from_utf8_lossy(&limited.stderr);
    ensure!(!limited.status.success() && output.contains("File too large"), "{output}");
    ensure!(!target.exists(), "files were left behind: {output}");

    let mut child =
        Command::new(kvorumctl_path()?).args(&words).stderr(Stdio::null()).stdout(Stdio::null()).spawn()?;
    let begun = until(TIMEOUT, || target.join("restore.tmp").exists().then_some(()));
    child.kill()?;
    let ended = child.wait()?;
    ensure!(begun.is_some() || ended.success(), "it begins");
    let is_there = target.join("member").exists();
    ensure!(!(is_there && target.join("restore.tmp/member").exists()), "an incomplete restore is visible");
    if !is_there {
        let again = kvorumctl(&words.each_ref().map(String::as_str)).err().context("no error")?;
        ensure!(again.to_string().contains("not empty"), "{again}");
        fs::remove_dir_all(&target)?;
        kvorumctl(&words.each_ref().map(String::as_str))?;
    }
    ensure!(target.join("member").exists());
    cluster.mark_passed()
}

#[test]
fn archive_index_is_reported_after_a_restart_in_an_idle_cluster() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let archive = format!("--archive-dir={}", dir.path().join("kept").display());
    let mut cluster =
        Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_flags(&[&archive]))?;
    let follower = (cluster.wait_leader()? + 1) % 3;
    cluster.member(follower).wait_history_id()?;
    wait_metric(cluster.member(follower).address(), "kvorum_snapshots_saved_total", "", 1.0..)?;
    cluster.member(follower).client()?.put("key", "value")?;
    wait_archived(cluster.member(follower))?;
    let archived = metric_sum(cluster.member(follower).address(), "kvorum_archive_index", "")?;
    cluster.member_mut(follower).terminate()?;
    cluster.restart(follower)?;
    wait_metric(cluster.member(follower).address(), "kvorum_archive_index", "", archived..)?;
    cluster.mark_passed()
}
