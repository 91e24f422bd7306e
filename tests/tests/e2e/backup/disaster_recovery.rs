//! All members and their data are lost. A snapshot restores everything, to three members and to a single one.

use std::path::Path;

use ::tests::cluster::ClusterConfig;
use ::tests::operator_actions::restore_with_history;
use ::tests::revision_clock::{self, ensure_jumped};
use ::tests::{Cluster, ServerBinary};
use anyhow::{Context, ensure};

use crate::backup::state::{
    ROOT, check_user_permissions, dump_state, latest_revision_and_hash, member_ids, run_kvorumctl,
    wait_equal_hashes, write_keys_and_enable_auth,
};

#[test]
fn snapshot_restores_all_data_after_total_loss() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    let leader = cluster.wait_leader()?;
    let follower = cluster.other_members(leader)[0];
    write_keys_and_enable_auth(&cluster, leader)?;
    let revision = wait_equal_hashes(&cluster, &[0, 1, 2])?;
    let expected = dump_state(&cluster, leader)?;
    let file = cluster.dir().join("backup.db");
    run_kvorumctl(&cluster, &[follower], &[ROOT, "snapshot", "save", &file.to_string_lossy()])?;
    let status = ::tests::etcdctl::kvorumctl(&["snapshot", "status", &file.to_string_lossy(), "-w", "json"])?;
    let status: serde_json::Value = serde_json::from_str(&status)?;
    ensure!(status["revision"] == revision.0 && status["totalKey"].as_u64() > Some(100), "{status}");
    let old = member_ids(&cluster, leader)?;

    // Later writes are lost with the members.
    for number in 0..50 {
        run_kvorumctl(&cluster, &[leader], &[ROOT, "put", &format!("later-{number}"), "x"])?;
    }
    for number in 0..3 {
        cluster.member_mut(number).kill()?;
        cluster.member(number).wipe()?;
        restore_with_history(cluster.member(number), &[&file.to_string_lossy()], "after the disaster")?;
        // The unit file may still have the old token: the one in the data directory takes precedence.
        ensure!(cluster.member(number).setup.token == "tests");
    }
    cluster.start_all()?;
    for number in 0..3 {
        ensure!(latest_revision_and_hash(&cluster, number)? == revision, "the hash or revision differs");
        let found = dump_state(&cluster, number)?;
        ensure!(found == expected, "member {number}: {:?}", first_differing_line(&found, &expected));
        check_user_permissions(&cluster, number)?;
    }
    let new = member_ids(&cluster, 2)?;
    ensure!(new.len() == 3 && new.iter().all(|id| !old.contains(id)), "{old:?} and {new:?}");
    ensure!(
        !run_kvorumctl(&cluster, &[0], &[ROOT, "get", "", "--prefix", "--keys-only"])?.contains("later-")
    );

    // The cluster accepts writes, and keeps them after a restart.
    run_kvorumctl(&cluster, &[2], &[ROOT, "put", "key-1", "since"])?;
    for number in 0..3 {
        cluster.member_mut(number).kill()?;
    }
    cluster.start_all()?;
    wait_equal_hashes(&cluster, &[0, 1, 2])?;
    ensure!(run_kvorumctl(&cluster, &[1], &["--user=ana:word", "get", "key-1"])?.ends_with("since\n"));
    ensure!(latest_revision_and_hash(&cluster, 1)?.0 == revision.0 + 1, "the revision is wrong");

    check_single_member_restore(&file, &expected, revision)?;
    cluster.mark_passed()
}

/// Restores the same file to a cluster of one, and adds another member.
fn check_single_member_restore(file: &Path, expected: &str, revision: (i64, u32)) -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    restore_with_history(cluster.member(0), &[&file.to_string_lossy()], "tests")?;
    cluster.start_all()?;
    ensure!(latest_revision_and_hash(&cluster, 0)? == revision);
    let found = dump_state(&cluster, 0)?;
    ensure!(found == expected, "alone: {:?}", first_differing_line(&found, expected));
    check_user_permissions(&cluster, 0)?;
    let added = cluster.add_process("existing")?;
    let peers = format!("--peer-urls={}", cluster.member(added).setup.peer_url());
    let name = cluster.member(added).setup.name.clone();
    run_kvorumctl(&cluster, &[0], &[ROOT, "member", "add", &name, &peers])?;
    cluster.restart(added)?;
    wait_equal_hashes(&cluster, &[0, added])?;
    let found = dump_state(&cluster, added)?;
    ensure!(found == expected, "added: {:?}", first_differing_line(&found, expected));
    cluster.mark_passed()
}

fn first_differing_line<'a>(found: &'a str, expected: &'a str) -> Option<(&'a str, &'a str)> {
    found.lines().zip(expected.lines()).find(|(found, expected)| found != expected)
}

#[test]
fn restore_makes_old_reads_and_watches_fail() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    let client = cluster.member(0).client()?;
    for number in 0..10 {
        client.put("key", &number.to_string())?;
    }
    let file = cluster.dir().join("backup.db");
    run_kvorumctl(&cluster, &[0], &["snapshot", "save", &file.to_string_lossy()])?;
    let last = latest_revision_and_hash(&cluster, 0)?.0;
    cluster.member_mut(0).kill()?;
    cluster.member(0).wipe()?;
    let (setup, dir) = (cluster.member(0).setup.clone(), cluster.member(0).data_dir());
    let (name, list) =
        (format!("--name={}", setup.name), format!("--initial-cluster={}", setup.initial_cluster));
    let urls = format!("--initial-advertise-peer-urls={}", setup.peer_url());
    let dir = format!("--data-dir={}", dir.display());
    let file = file.to_string_lossy().into_owned();
    // The WAL is on a separate disk, whose file system has the usual directory.
    let log = cluster.dir().join("log");
    std::fs::create_dir_all(log.join("lost+found"))?;
    let log = format!("--wal-dir={}", log.display());
    let words = ["snapshot", "restore", &file, &name, &list, &urls, &dir, &log];
    let since = revision_clock::now();
    ::tests::etcdctl::kvorumctl(&words)?;
    cluster.member_mut(0).setup.flags.push(log);
    cluster.restart(0)?;
    let jumped = latest_revision_and_hash(&cluster, 0)?.0;
    ensure_jumped(jumped, since)?;
    ensure!(run_kvorumctl(&cluster, &[0], &["get", "key"])? == "key\n9\n", "the data is missing");
    for revision in [last, last + 1, jumped - 1] {
        let revision = format!("--rev={revision}");
        let read = run_kvorumctl(&cluster, &[0], &["get", "key", &revision]);
        let read = read.err().context("an old revision can still be read")?.to_string();
        ensure!(read.contains("required revision has been compacted"), "{read}");
        let watch = run_kvorumctl(&cluster, &[0], &["watch", "key", &revision]);
        let watch = watch.err().context("a watch at an old revision does not fail")?.to_string();
        ensure!(watch.contains("required revision has been compacted"), "{watch}");
    }
    run_kvorumctl(&cluster, &[0], &["put", "key", "new"])?;
    ensure!(latest_revision_and_hash(&cluster, 0)?.0 == jumped + 1, "the revision is wrong after a write");
    cluster.member_mut(0).kill()?;
    cluster.restart(0)?;
    ensure!(latest_revision_and_hash(&cluster, 0)?.0 == jumped + 1, "the revision is wrong after a restart");
    cluster.mark_passed()
}
