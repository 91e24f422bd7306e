//! An automatic snapshot that is due at a start has the writes from before that start, and one without a quorum is not fresh.

use std::path::{Path, PathBuf};

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl;
use ::tests::metrics::{metric_sum, wait_metric};
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::automatic::{TIMEOUT, files_with_extension};

const RESTORABLE: &str = "kvorum_backup_restorable_timestamp_seconds";

/// Sets `--snapshot-dir` for the next start of the first member.
fn enable_snapshots(cluster: &mut Cluster) -> PathBuf {
    let dir = cluster.dir().join("snapshots");
    cluster.member_mut(0).setup.flags.push(format!("--snapshot-dir={}", dir.display()));
    dir
}

/// Returns the revision of the last write.
fn write_keys(cluster: &Cluster, at: usize, count: usize) -> anyhow::Result<i64> {
    let client = cluster.member(at).client()?;
    (0..count).try_for_each(|number| client.put(&format!("key-{number}"), "value").map(drop))?;
    Ok(client.get_prefix("none")?.header.context("no header")?.revision)
}

/// Waits for the snapshot with this number, counted from 0, and returns its revision.
fn wait_snapshot_revision(dir: &Path, number: usize) -> anyhow::Result<i64> {
    let file = until(TIMEOUT, || files_with_extension(dir, ".db").ok()?.into_iter().nth(number))
        .with_context(|| format!("snapshot {number} is not written"))?;
    let status = kvorumctl(&["snapshot", "status", "-w", "json", &file.to_string_lossy()])?;
    serde_json::from_str::<Value>(&status)?["revision"].as_i64().context("no revision")
}

#[test]
fn first_snapshot_after_a_kill_has_the_replayed_log() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    cluster.member(0).wait_history_id()?;
    // A clean stop flushes the database, so the replay does not begin with an empty one.
    cluster.member_mut(0).terminate()?;
    cluster.start_all()?;
    let written = write_keys(&cluster, 0, 500)?;
    cluster.kill_members(&[0])?;
    let dir = enable_snapshots(&mut cluster);
    cluster.start_all()?;
    let saved = wait_snapshot_revision(&dir, 0)?;
    ensure!(saved == written, "the snapshot has revision {saved} of {written}");
    cluster.mark_passed()
}

#[test]
fn member_without_a_quorum_saves_a_snapshot_and_another_after_catching_up() -> anyhow::Result<()> {
    check_snapshot_without_quorum(false)
}

#[test]
fn snapshot_without_a_quorum_is_repeated_also_after_a_restart() -> anyhow::Result<()> {
    check_snapshot_without_quorum(true)
}

fn check_snapshot_without_quorum(restarts: bool) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    cluster.member(0).wait_history_id()?;
    let known = write_keys(&cluster, 0, 10)?;
    cluster.member_mut(0).terminate()?;
    let leader = cluster.wait_leader_among(&[1, 2])?;
    let missed = write_keys(&cluster, leader, 10)?;
    cluster.kill_members(&[1, 2])?;
    let dir = enable_snapshots(&mut cluster);
    cluster.spawn_member(0)?;
    ensure!(wait_snapshot_revision(&dir, 0)? == known);
    cluster.member(0).wait_log_text(&["wrote an automatic snapshot"])?;
    assert_eq!(metric_sum(cluster.member(0).address(), RESTORABLE, "").ok(), Some(0.0));
    if restarts {
        cluster.kill_members(&[0])?;
    }
    cluster.start_all()?;
    ensure!(wait_snapshot_revision(&dir, 1)? == missed);
    let wait_counted = |cluster: &Cluster| wait_metric(cluster.member(0).address(), RESTORABLE, "", 1.0..);
    wait_counted(&cluster).context("the new snapshot does not count")?;
    // An election is no reason for another one.
    cluster.kill_members(&[0, 1, 2])?;
    cluster.start_all()?;
    wait_counted(&cluster).context("no snapshot counts after a restart")?;
    ensure!(files_with_extension(&dir, ".db")?.len() == 2);
    cluster.mark_passed()
}

#[test]
fn backups_of_a_running_member_age_when_it_loses_its_quorum() -> anyhow::Result<()> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 3)
        .with_flags(&["--archive-dir=kept", "--snapshot-every=1s"]);
    let mut cluster = Cluster::start(&config)?;
    wait_metric(cluster.member(0).address(), RESTORABLE, "", 1.0..).context("no backup")?;
    cluster.kill_members(&[1, 2])?;
    for name in [RESTORABLE, "kvorum_snapshot_last_timestamp_seconds"] {
        let read = |name| metric_sum(cluster.member(0).address(), name, "").ok();
        let age = || Some(read("kvorum_archive_last_timestamp_seconds")? - read(name)?);
        until(TIMEOUT, || age().filter(|age| *age > 8.0)).with_context(|| format!("{name} advances"))?;
    }
    cluster.mark_passed()
}
