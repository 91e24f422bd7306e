//! A start on the data directories of real etcd members. `tls::conversion` does it under load.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::{FileExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use ::tests::cluster::{ClusterConfig, Member};
use ::tests::files::copy_dir;
use ::tests::operator_actions::KEEP_HISTORY;
use ::tests::v2::V2Client;
use ::tests::{Cluster, EtcdRelease, ServerBinary, http1, until};
use anyhow::{Context, ensure};
use testbed::disk::TmpfsDisk;

use super::TIMEOUT;
use crate::support::{file_checksums, try_start_member};

/// The newest etcd that the tests have.
pub(super) const NEWEST: EtcdRelease = EtcdRelease::V3_5;

/// A value that occurs nowhere else in a database.
const MARKER: &str = "a value to be changed: ---";

/// A running etcd cluster with a v3 key in two versions, and a v2 key.
pub(super) fn start_etcd(release: EtcdRelease, size: usize, flags: &[&str]) -> anyhow::Result<Cluster> {
    let cluster =
        Cluster::start(&ClusterConfig::new(&ServerBinary::etcd_release(release)?, size).with_flags(flags))?;
    for value in ["old", "new"] {
        cluster.member(0).client()?.put("key", value)?;
    }
    V2Client::new(&[cluster.member(0).address()], TIMEOUT).request_with_retry(
        "PUT",
        "/node",
        &[("value", "v2")],
    )?;
    Ok(cluster)
}

/// Kills these members. Their next start is Kvorum's.
pub(super) fn switch_to_kvorum(cluster: &mut Cluster, members: &[usize]) -> anyhow::Result<()> {
    for number in members {
        cluster.member_mut(*number).kill()?;
        cluster.member_mut(*number).set_program(&ServerBinary::kvorum()?);
    }
    Ok(())
}

/// Waits until the databases of three etcd members have everything. Returns the members by ascending id.
pub(super) fn wait_etcd_persisted(cluster: &Cluster) -> anyhow::Result<[usize; 3]> {
    cluster.member(0).client()?.put("marked", MARKER)?;
    let mut members = Vec::new();
    for number in 0..3 {
        let member = cluster.member(number);
        until(TIMEOUT, || {
            find_marker_value_offset(&fs::read(member.data_dir().join("member/snap/db")).ok()?)
        })
        .context("no commit")?;
        members.push((member.client()?.status()?.header.context("a header")?.member_id, number));
    }
    members.sort_unstable();
    Ok([0, 1, 2].map(|rank| members[rank].1))
}

fn find_marker_value_offset(database: &[u8]) -> Option<usize> {
    database.windows(MARKER.len()).position(|bytes| bytes == MARKER.as_bytes())
}

/// Changes the end of a value in the database of a stopped member to three other letters. bbolt does not notice that.
pub(super) fn alter_stored_value(member: &Member, letters: &str) -> anyhow::Result<()> {
    let path = member.data_dir().join("member/snap/db");
    let mut database = fs::read(&path)?;
    while let Some(at) = find_marker_value_offset(&database) {
        database[at..][MARKER.len() - 3..MARKER.len()].copy_from_slice(letters.as_bytes());
    }
    Ok(fs::write(path, database)?)
}

fn http_get(address: SocketAddr, path: &str) -> std::io::Result<http1::Reply> {
    http1::send_on_new_connection(address, &http1::encode_request("GET", path, &[], None), TIMEOUT)
}

/// Waits until `member` has logged `words`, and its data directory is as it was.
fn ensure_member_waits(member: &Member, words: &str, files: &BTreeMap<PathBuf, u32>) -> anyhow::Result<()> {
    member.wait_log_text(&[words])?;
    until(TIMEOUT, || (file_checksums(&member.data_dir()).ok()? == *files).then_some(()))
        .context("files have changed")?;
    let line = member.log().lines().find(|line| line.contains(words)).map_or_default(str::to_owned);
    ensure!(line.contains("--force-new-cluster") && !member.is_healthy(), "{line}");
    Ok(())
}

pub(super) fn ensure_data_intact(cluster: &Cluster, number: usize) -> anyhow::Result<()> {
    ensure!(cluster.etcdctl(&[number], &["get", "key"])? == "key\nnew\n", "the key");
    ensure!(cluster.etcdctl(&[number], &["get", "key", "--rev=2"])? == "key\nold\n", "its history");
    let node = V2Client::new(&[cluster.member(number).address()], TIMEOUT).request_with_retry(
        "GET",
        "/node",
        &[],
    )?;
    ensure!(node.node("value") == "v2", "{node:?}");
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn kill_at_any_conversion_step_loses_nothing_and_etcd_cannot_restart() -> anyhow::Result<()> {
    for (release, flags) in
        [(NEWEST, &[][..]), (NEWEST, &["--wal-dir=wal"]), (EtcdRelease::V3_4, &["--wal-dir=wal"])]
    {
        let mut cluster = start_etcd(release, 1, flags)?;
        switch_to_kvorum(&mut cluster, &[0])?;
        let (data, wal) = (cluster.member(0).data_dir(), cluster.member(0).dir().join("wal"));
        fs::create_dir_all(&wal)?;
        let (files, log) = (file_checksums(&data.join("member"))?, file_checksums(&wal)?);
        let member = cluster.member_mut(0);
        for step in ["amid-conversion", "before-exchange", "after-exchange"] {
            member.setup.environment = vec![("KVORUM_FAILPOINT".to_owned(), format!("{step}:1"))];
            member.spawn()?;
            ensure!(member.wait_exit()?.code().is_none(), "{step} is not reached:\n{}", member.log_tail());
        }
        member.setup.environment.clear();
        member.start()?;
        member.client()?.put("later", "write")?;
        member.kill()?;
        ensure!(file_checksums(&data.join("etcd-backup/member"))? == files, "etcd's files have changed");
        let now = file_checksums(&wal)?;
        ensure!(log.iter().all(|(name, sum)| now.get(name) == Some(sum)), "etcd's log has changed");

        member.set_program(&ServerBinary::etcd_release(release)?);
        member.spawn()?;
        ensure!(!member.wait_exit()?.success(), "etcd accepts the converted directory");
        member.set_program(&ServerBinary::kvorum()?);
        member.start()?;
        ensure!(member.client()?.get("later")?.as_deref() == Some("write"));
        ensure_data_intact(&cluster, 0)?;
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn conversion_is_refused_while_etcd_runs_here_or_on_a_peer() -> anyhow::Result<()> {
    let mut cluster = start_etcd(NEWEST, 3, &[])?;
    let data = cluster.member(0).data_dir();
    let output = ServerBinary::kvorum()?.run(&[&format!("--data-dir={}", data.display())])?;
    let printed = String::from_utf8_lossy(&output.stderr);
    ensure!(printed.contains("another process still runs on it: stop etcd on all machines"), "{printed}");

    switch_to_kvorum(&mut cluster, &[0])?;
    let files = file_checksums(&data)?;
    let printed = try_start_member(&mut cluster, &[])?.unwrap_or_default();
    ensure!(printed.contains("still runs etcd, and a cluster cannot have both"), "{printed}");
    ensure!(printed.contains("If this is a rolling update, stop it now"), "{printed}");
    ensure!(file_checksums(&data)? == files, "files have changed");
    cluster.mark_passed()
}

/// Kills all three members. The last one is killed first, and lacks a write that the others have in their databases.
fn switch_with_lagging_member(cluster: &mut Cluster) -> anyhow::Result<()> {
    switch_to_kvorum(cluster, &[2])?;
    cluster.wait_leader()?;
    cluster.member(0).client()?.put("missed", MARKER)?;
    for number in [0, 1] {
        let path = cluster.member(number).data_dir().join("member/snap/db");
        until(TIMEOUT, || find_marker_value_offset(&fs::read(&path).ok()?)).context("no commit")?;
    }
    switch_to_kvorum(cluster, &[0, 1])
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn members_without_a_common_entry_wait_and_answer_probes() -> anyhow::Result<()> {
    let mut cluster = start_etcd(NEWEST, 3, &[])?;
    switch_with_lagging_member(&mut cluster)?;
    let files = file_checksums(&cluster.member(1).data_dir())?;
    let monitor = SocketAddr::from(([127, 0, 0, 1], ::tests::free_port()?));
    cluster.member_mut(1).setup.flags.push(format!("--listen-metrics-urls=http://{monitor}"));
    cluster.spawn_member(1)?;
    ensure_member_waits(
        cluster.member(1),
        "waiting for a majority of the members to start on etcd's data",
        &files,
    )?;
    for address in [monitor, cluster.member(1).address()] {
        for (path, status) in [
            ("/livez", 200),
            ("/metrics", 200),
            ("/health?serializable=true", 200),
            ("/health", 503),
            ("/readyz", 503),
        ] {
            let answer = http_get(address, path)?;
            ensure!(answer.status == status, "{path}: {}", answer.status);
        }
    }
    cluster.spawn_member(2)?;
    ensure_member_waits(
        cluster.member(1),
        "cannot compare etcd's data, because one is too far behind",
        &files,
    )?;
    cluster.spawn_member(0)?;
    cluster.wait_ready()?;
    for number in 0..3 {
        ensure_data_intact(&cluster, number)?;
        ensure!(cluster.member(number).client()?.get("missed")?.as_deref() == Some(MARKER));
    }
    cluster.member(1).wait_log_text(&["delete them with `rm -r` when the cluster works"])?;
    ensure!(!cluster.member(2).log().contains("delete"), "its data was not compared");

    // It has served, and may have voted.
    cluster.member_mut(2).kill()?;
    cluster.member(2).wipe()?;
    cluster.spawn_member(2)?;
    cluster.member(2).wait_log_text(&["has already been bootstrapped"])?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn diverged_members_wait_until_one_gets_force_new_cluster() -> anyhow::Result<()> {
    let mut cluster = start_etcd(NEWEST, 3, &[])?;
    wait_etcd_persisted(&cluster)?;
    switch_to_kvorum(&mut cluster, &[0, 1, 2])?;
    alter_stored_value(cluster.member(1), "one")?;
    alter_stored_value(cluster.member(2), "two")?;
    let files = [0, 1, 2].map(|number| file_checksums(&cluster.member(number).data_dir()));
    (0..3).try_for_each(|number| cluster.spawn_member(number))?;
    for (number, files) in files.into_iter().enumerate() {
        ensure_member_waits(cluster.member(number), "etcd's data differs between the members", &files?)?;
        ensure!(cluster.member(number).log().contains(": keys"), "the log does not say what differs");
    }
    cluster.member_mut(0).kill()?;
    ensure!(try_start_member(&mut cluster, &["--force-new-cluster"])?.is_none());
    ensure!(cluster.member(0).client()?.get("marked")?.as_deref() == Some(MARKER));
    cluster.member(1).wait_log_text(&["already runs on converted data"])?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn majority_with_stale_data_dirs_cannot_discard_committed_entries() -> anyhow::Result<()> {
    let mut cluster = start_etcd(NEWEST, 3, &[])?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    (0..3).try_for_each(|number| cluster.member_mut(number).kill())?;
    let old = |cluster: &Cluster, number| cluster.member(number).dir().join("old");
    [1, 2]
        .into_iter()
        .try_for_each(|number| copy_dir(&cluster.member(number).data_dir(), &old(&cluster, number)))?;
    cluster.start_all()?;
    wait_etcd_persisted(&cluster)?;
    switch_to_kvorum(&mut cluster, &[0, 1, 2])?;
    let files = file_checksums(&cluster.member(0).data_dir())?;
    cluster.spawn_member(0)?;
    cluster.member(0).wait_log_text(&["found etcd's data directory"])?;
    for number in [1, 2] {
        cluster.member(number).wipe()?;
        fs::rename(old(&cluster, number), cluster.member(number).data_dir())?;
        cluster.spawn_member(number)?;
    }
    ensure_member_waits(cluster.member(0), "has committed entries that the majority lacks", &files)?;
    cluster.member(2).wait_log_text(&["has committed entries that the majority lacks"])?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn conversion_vote_from_version_0_2_holds_until_candidate_reports_etcd_data() -> anyhow::Result<()> {
    let mut cluster = start_etcd(NEWEST, 3, &[])?;
    wait_etcd_persisted(&cluster)?;
    let candidate = cluster.member(2).client()?.status()?.header.context("a header")?.member_id;
    switch_to_kvorum(&mut cluster, &[0, 1, 2])?;
    cluster.spawn_member(0)?;
    let peer = ([127, 0, 0, 1], cluster.member(0).setup.peer_port).into();
    let report = until(TIMEOUT, || {
        serde_json::from_slice::<serde_json::Value>(&http_get(peer, "/kvorum/conversion").ok()?.body).ok()
    });
    let last = &report.context("no report")?["etcd"]["log"]["last"];
    let vote = serde_json::json!({ "last": [last["term"], last["index"]], "vote": { "member": candidate, "attempt": 1 } });
    fs::write(cluster.member(0).data_dir().join("conversion-vote"), vote.to_string())?;
    cluster.spawn_member(1)?;
    cluster
        .member(0)
        .wait_log_text(&["the member that was chosen to convert etcd's data does not answer"])?;
    ensure!(!cluster.member(1).is_healthy());
    cluster.start_all()?;
    ensure_data_intact(&cluster, 0)?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn second_conversion_keeps_the_backup_of_the_first() -> anyhow::Result<()> {
    for (is_linked, flags) in [(false, &[][..]), (false, &["--wal-dir=wal"]), (true, &[])] {
        let mut cluster = start_etcd(NEWEST, 1, flags)?;
        switch_to_kvorum(&mut cluster, &[0])?;
        let (dir, data) = (cluster.member(0).dir().to_owned(), cluster.member(0).data_dir());
        copy_dir(&data.join("member"), &dir.join("saved"))?;
        if is_linked {
            fs::rename(data.join("member"), dir.join("volume"))?;
            symlink(dir.join("volume"), data.join("member"))?;
        }
        for round in 0..3 {
            let mut before = file_checksums(&dir)?;
            // These are the member's own files, and what the operator has put back.
            before.retain(|name, _| {
                name.components().any(|part| part.as_os_str().to_string_lossy().contains("kvorum"))
                    || name.to_string_lossy().contains("etcd-backup")
            });
            cluster.restart(0)?;
            ensure_data_intact(&cluster, 0)?;
            ensure!(cluster.member(0).client()?.get("later")?.is_none(), "round {round} has older data");
            cluster.member(0).client()?.put("later", "write")?;
            cluster.member_mut(0).kill()?;
            cluster.restart(0)?;
            ensure!(cluster.member(0).client()?.get("later")?.is_some(), "round {round} has lost a write");
            cluster.member_mut(0).kill()?;
            let now = file_checksums(&dir)?;
            ensure!(round == 0 || !before.is_empty());
            let changed: Vec<_> = before.iter().filter(|(name, sum)| now.get(*name) != Some(sum)).collect();
            ensure!(changed.is_empty(), "round {round} has changed {changed:?}");
            if is_linked {
                fs::remove_file(data.join("member/snap/db"))?;
                copy_dir(&dir.join("saved/snap/db"), &data.join("member/snap/db"))?;
            } else {
                fs::remove_dir_all(data.join("member"))?;
                copy_dir(&dir.join("saved"), &data.join("member"))?;
            }
        }
        cluster.mark_passed()?;
    }
    Ok(())
}

fn restore_snapshot(snapshot: &Path, directories: &[(&str, &Path)]) -> anyhow::Result<()> {
    let mut command = Command::new(ServerBinary::kvorum()?.path.with_file_name("kvorumctl"));
    command.args(["snapshot", "restore"]).arg(snapshot).args(KEEP_HISTORY);
    for (flag, path) in directories {
        command.arg(flag).arg(path);
    }
    let output = command.output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn conversion_backup_does_not_block_a_restore() -> anyhow::Result<()> {
    let mut cluster = start_etcd(NEWEST, 1, &[])?;
    switch_to_kvorum(&mut cluster, &[0])?;
    cluster.restart(0)?;
    let (data, snapshot) = (cluster.member(0).data_dir(), cluster.dir().join("snapshot.db"));
    cluster.etcdctl(&[0], &["snapshot", "save", &snapshot.display().to_string()])?;
    cluster.member_mut(0).kill()?;
    fs::remove_dir_all(data.join("member"))?;
    let files = file_checksums(&data.join("etcd-backup"))?;
    restore_snapshot(&snapshot, &[("--data-dir", &data)])?;
    cluster.restart(0)?;
    ensure_data_intact(&cluster, 0)?;
    ensure!(file_checksums(&data.join("etcd-backup"))? == files, "the backup has changed");
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn snapshot_is_restored_into_linked_directories_as_the_guide_says() -> anyhow::Result<()> {
    let mut cluster = start_etcd(NEWEST, 1, &[])?;
    switch_to_kvorum(&mut cluster, &[0])?;
    let (member, volume) = (cluster.member(0).data_dir().join("member"), cluster.dir().join("volume"));
    fs::rename(&member, &volume)?;
    symlink(&volume, &member)?;
    cluster.restart(0)?;
    let snapshot = cluster.dir().join("snapshot.db");
    cluster.etcdctl(&[0], &["snapshot", "save", &snapshot.display().to_string()])?;
    cluster.member(0).client()?.put("later", "write")?;
    cluster.member_mut(0).kill()?;
    let [data, log] = ["snap/kvorum", "wal/kvorum"].map(|name| member.join(name));
    [&data, &log].into_iter().try_for_each(fs::remove_dir_all)?;
    let output = try_start_member(&mut cluster, &[])?.unwrap_or_default();
    ensure!(output.contains("member/snap/db leads nowhere"), "{output}");
    restore_snapshot(&snapshot, &[("--data-dir", &data), ("--wal-dir", &log)])?;
    cluster.restart(0)?;
    ensure_data_intact(&cluster, 0)?;
    ensure!(cluster.member(0).client()?.get("later")?.is_none());
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn damaged_wal_of_single_member_is_refused_with_a_remedy() -> anyhow::Result<()> {
    let mut cluster = start_etcd(NEWEST, 1, &[])?;
    cluster.member_mut(0).terminate()?;
    cluster.member_mut(0).set_program(&ServerBinary::kvorum()?);
    let data = cluster.member(0).data_dir();
    let log =
        fs::File::options().write(true).open(data.join(format!("member/wal/{0:016x}-{0:016x}.wal", 0)))?;
    log.write_all_at(b"damage", 200)?;
    let files = file_checksums(&data)?;
    let output = try_start_member(&mut cluster, &[])?.unwrap_or_default();
    ensure!(output.contains("the log is damaged") && output.contains("--skip-hash-check"), "{output}");
    ensure!(file_checksums(&data)? == files, "files have changed");
    cluster.mark_passed()
}

#[test]
fn packaged_data_dir_default_does_not_hide_etcds_data_dir() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    fs::create_dir_all(dir.path().join("default.etcd/member/snap"))?;
    fs::write(dir.path().join("default.etcd/member/snap/db"), "")?;
    let mut kvorum = Command::new(ServerBinary::kvorum()?.path);
    // Without the check, this address ends the start with another error.
    kvorum.arg("--listen-peer-urls=unix:///dev/null/socket").env("KVORUM_DEFAULT_DATA_DIR", "ours");
    let output = String::from_utf8(kvorum.current_dir(dir.path()).output()?.stderr)?;
    ensure!(output.contains("there is data of etcd in default.etcd"), "{output}");
    ensure!(!dir.path().join("ours").exists());
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn linked_database_file_is_refused_with_nothing_changed() -> anyhow::Result<()> {
    let mut cluster = start_etcd(NEWEST, 1, &[])?;
    switch_to_kvorum(&mut cluster, &[0])?;
    let (data, moved) = (cluster.member(0).data_dir(), cluster.dir().join("db"));
    fs::rename(data.join("member/snap/db"), &moved)?;
    symlink(&moved, data.join("member/snap/db"))?;
    let files = file_checksums(&data)?;
    let output = try_start_member(&mut cluster, &[])?.unwrap_or_default();
    ensure!(output.contains("member/snap/db is a link or a mount point"), "{output}");
    ensure!(file_checksums(&data)? == files, "files have changed");
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn wal_that_version_0_2_moved_into_the_backup_is_put_back() -> anyhow::Result<()> {
    let mut cluster = start_etcd(NEWEST, 1, &["--wal-dir=data/member/wal"])?;
    switch_to_kvorum(&mut cluster, &[0])?;
    cluster.restart(0)?;
    cluster.member(0).client()?.put("later", "write")?;
    cluster.member_mut(0).kill()?;
    let data = cluster.member(0).data_dir();
    fs::rename(data.join("member/wal"), data.join("etcd-backup/member/wal/kvorum"))?;
    symlink(data.join("member/wal/kvorum"), data.join("member/wal"))?;
    cluster.restart(0)?;
    ensure!(cluster.member(0).client()?.get("later")?.is_some());
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn one_survivor_starts_with_force_new_cluster() -> anyhow::Result<()> {
    let mut cluster = start_etcd(NEWEST, 3, &[])?;
    switch_to_kvorum(&mut cluster, &[0, 1, 2])?;
    let since = ::tests::revision_clock::now();
    let refused = try_start_member(&mut cluster, &["--force-new-cluster"])?;
    ensure!(refused.is_none(), "{refused:?}");
    let member = cluster.member(0);
    ensure!(member.client()?.members()?.len() == 1);
    assert_eq!(member.client()?.get("key")?.as_deref(), Some("new"));
    assert_eq!(V2Client::new(&[member.address()], TIMEOUT).request("GET", "/node", &[])?.node("value"), "v2");
    crate::counters::expect_jump(member, since, &[])?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn directories_from_etcds_snapshot_restore_form_a_cluster() -> anyhow::Result<()> {
    for (release, tool) in [(EtcdRelease::V3_4, "etcdctl"), (NEWEST, "etcdutl")] {
        let source = start_etcd(release, 1, &[])?;
        let snapshot = source.dir().join("snapshot.db").display().to_string();
        source.etcdctl(&[0], &["snapshot", "save", &snapshot])?;
        let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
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
        cluster.wait_equal_hashes(&[0, 1, 2])?;
        source.mark_passed().and(cluster.mark_passed())?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd and root"]
fn conversion_on_full_disk_changes_nothing_needs_root() -> anyhow::Result<()> {
    let mut cluster = start_etcd(NEWEST, 1, &[])?;
    switch_to_kvorum(&mut cluster, &[0])?;
    let disk = TmpfsDisk::mount(&cluster.dir().join("disk"), 200 << 20)?;
    let data = disk.dir().join("data");
    copy_dir(&cluster.member(0).data_dir(), &data)?;
    disk.fill()?;
    let (files, flag) = (file_checksums(&data)?, format!("--data-dir={}", data.display()));
    let output = try_start_member(&mut cluster, &[&flag])?.unwrap_or_default();
    ensure!(output.contains("MiB are free: free some space"), "{output}");
    ensure!(file_checksums(&data)? == files, "files have changed");
    drop(disk);
    cluster.mark_passed()
}
