//! Restores that follow each other, or go host by host, with one archive.

use std::fs;

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::{kvorumctl, kvorumctl_path};
use ::tests::revision_clock::{self, ensure_jumped};
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context as _, ensure};

use super::member_restore::HELD;
use crate::support::{file_names, wait_archived};

/// Returns what the command has printed.
fn restore(cluster: &Cluster, number: usize, flags: &[&str]) -> anyhow::Result<String> {
    let (member, mut command) = (cluster.member(number), std::process::Command::new(kvorumctl_path()?));
    drop(member.wipe());
    command
        .current_dir(member.dir())
        .args(["snapshot", "restore", "--archive-dir=../archive", "--data-dir=data"])
        .args(flags);
    command.args(["--name", &member.setup.name, "--initial-cluster", &member.setup.initial_cluster]);
    command.args([
        "--initial-advertise-peer-urls",
        &member.setup.peer_url(),
        "--initial-cluster-token=restored",
    ]);
    Ok(String::from_utf8(command.output()?.stderr)?)
}

/// The rows of `snapshot list`.
fn list(cluster: &Cluster) -> anyhow::Result<String> {
    kvorumctl(&["snapshot", "list", &cluster.dir().join("archive").to_string_lossy()])
}

/// Returns the revision of a write that is in the archive, and in no snapshot.
fn write_and_stop(cluster: &mut Cluster, members: &[usize]) -> anyhow::Result<i64> {
    until(std::time::Duration::from_mins(1), || list(cluster).ok().filter(|rows| rows.contains(".db")))
        .context("no snapshot")?;
    let revision = cluster.member(0).client()?.put("key", "value")?;
    wait_archived(cluster.member(0))?;
    cluster.kill_members(members)?;
    Ok(revision)
}

fn start(size: usize) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(
        &ClusterConfig::new(&ServerBinary::kvorum()?, size).with_flags(&["--archive-dir=../archive"]),
    )?;
    (0..size).try_for_each(|number| cluster.member(number).wait_history_id())?;
    Ok(cluster)
}

#[test]
#[ignore = "make test-full PART=recovery: restores three members twice"]
fn second_restore_begins_above_the_first_which_went_host_by_host() -> anyhow::Result<()> {
    let mut cluster = start(3)?;
    let target = format!("--to-revision={}", write_and_stop(&mut cluster, &[0, 1, 2])?);
    for restores in 1..=2 {
        let since = revision_clock::now();
        for number in 0..3 {
            let printed = restore(&cluster, number, &[&target])?;
            ensure!(
                printed.contains("of the new cluster") && printed.contains("restart flanneld"),
                "{printed}"
            );
            cluster.spawn_member(number)?;
            if number > 0 {
                cluster.member_mut(number).wait_ready()?;
                wait_archived(cluster.member(number))?;
            }
        }
        ensure_jumped(cluster.member(0).client()?.status()?.raft_term, since)?;
        let is_listed = |rows: &String| {
            let ids = rows.lines().filter_map(|row| u64::from_str_radix(row.get(..16)?, 16).ok());
            ids.collect::<std::collections::BTreeSet<_>>().len() == restores + 1
        };
        until(std::time::Duration::from_mins(1), || list(&cluster).ok().filter(is_listed))
            .context("a restore has several histories")?;
        ensure_jumped(write_and_stop(&mut cluster, &[0, 1, 2])?, since)?;
        let printed = restore(&cluster, 0, &[&target, HELD])?;
        ensure!(printed.contains("every host with --bump-revision="), "{printed}");
    }
    cluster.mark_passed()
}

#[test]
fn truncated_archive_is_reported_and_the_restored_log_can_be_moved() -> anyhow::Result<()> {
    const WARNING: &str = "is truncated, and no other file continues it";
    let mut cluster = start(1)?;
    write_and_stop(&mut cluster, &[0])?;
    ensure!(!restore(&cluster, 0, &[])?.contains(WARNING));
    let archive = cluster.dir().join("archive");
    let last = file_names(&archive)?
        .into_iter()
        .filter(|name| name.starts_with("log-"))
        .max()
        .context("no archive file")?;
    // The beginning of a further entry.
    std::io::Write::write_all(&mut fs::File::options().append(true).open(archive.join(last))?, &[9; 5])?;
    let printed = restore(&cluster, 0, &[])?;
    ensure!(printed.contains(WARNING), "{printed}");

    let wal = cluster.member(0).dir().join("wal");
    fs::rename(cluster.member(0).data_dir().join("member/wal"), &wal)?;
    cluster.member_mut(0).setup.flags.push("--wal-dir=wal".to_owned());
    cluster.restart(0)?;
    assert_eq!(cluster.member(0).client()?.get("key")?.as_deref(), Some("value"));
    cluster.kill_members(&[0])?;
    fs::remove_dir_all(wal)?;
    cluster.spawn_member(0)?;
    ensure!(!cluster.member_mut(0).wait_exit()?.success(), "it has started without its log");
    cluster.mark_passed()
}
