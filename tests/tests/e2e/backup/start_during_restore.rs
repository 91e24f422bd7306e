//! Members that start while a cluster is restored from a snapshot.

use std::fs;
use std::path::PathBuf;

use ::tests::files::{copy_dir, ensure_unchanged};
use ::tests::http1::{LineStream, encode_request, send_on_new_connection};
use ::tests::json::start_v3_call;
use ::tests::object_store::{ObjectStore, PREFIX};
use ::tests::operator_actions::{restore_snapshot, save_snapshot};
use ::tests::{Cluster, until};
use anyhow::{Context as _, ensure};

use crate::cluster::startup::{
    ALL, TIMEOUT, config, expect_exit, expect_log, expect_value, expect_waiting, lose_volumes, start,
    wait_raft_started, write,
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
fn running_member_that_missed_a_restore_turns_clients_away_while_it_sees_that() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    let snapshot = save_snapshot(&cluster, 0)?;
    write(&cluster, &ALL, "second")?;
    let (address, client) = (cluster.member(2).address(), cluster.member(2).client()?);
    let get = |path| send_on_new_connection(address, &encode_request("GET", path, &[], None), TIMEOUT);
    let mut wait =
        LineStream::open(address, &encode_request("GET", "/v2/keys/key?wait=true", &[], None), TIMEOUT)?;
    wait.read_head()?;
    let mut watch = start_v3_call(address, "watch", &serde_json::json!({"create_request": {"key": "a2V5"}}))?;
    watch.receive()?;

    cluster.kill_members(&[0, 1])?;
    cluster.member(2).wait_no_leader()?;
    for number in [0, 1] {
        fs::rename(cluster.member(number).data_dir(), cluster.member(number).dir().join("old"))?;
        restore_snapshot(&cluster, number, &snapshot, "restored")?;
    }
    ensure!(
        get("/v2/keys/?quorum=false")?.status == 200 && client.get_serializable("key")?.is_some(),
        "silence is no evidence"
    );

    cluster.start_members(&[0, 1])?;
    let refusal = until(TIMEOUT, || get("/v2/keys/?quorum=false").ok().filter(|reply| reply.status == 503));
    ensure!(refusal.context("it serves old data")?.body_text().contains("a restore that it has missed"));
    ensure!(client.get_serializable("key").is_err() && get("/livez")?.status == 200);
    ensure!(watch.receive()?.is_some_and(|line| line.contains("error")), "the watch goes on");
    ensure!(
        !wait.receive().is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock),
        "the wait goes on"
    );
    ensure!(save_snapshot(&cluster, 2).is_err(), "its old data passes for a current snapshot");
    let (url, file) = (cluster.member(2).setup.client_url(), cluster.dir().join("old.db"));
    ::tests::etcdctl::kvorumctl(&[
        "--endpoints",
        &url,
        "snapshot",
        "save",
        "--allow-stale",
        &file.to_string_lossy(),
    ])?;

    cluster.kill_members(&[0, 1])?;
    for member in [0, 1].map(|number| cluster.member(number)) {
        member.replace_data(&member.dir().join("old"))?;
    }
    cluster.start_members(&[0, 1])?;
    expect_value(&cluster, &ALL, "second")?;
    ensure!(get("/v2/keys/")?.status == 200 && !cluster.member(2).is_fenced());
    cluster.mark_passed()
}

#[test]
fn member_restored_a_second_time_does_not_elect_a_lagging_one() -> anyhow::Result<()> {
    check_second_restore_elects_nobody(true, "another data directory")
}

/// A member stores the directories of its peers a moment after it has met them.
#[test]
fn member_restored_a_second_time_does_not_elect_one_that_has_not_recorded_it() -> anyhow::Result<()> {
    check_second_restore_elects_nobody(false, "has served since a restore")
}

fn check_second_restore_elects_nobody(has_record: bool, refusal: &str) -> anyhow::Result<()> {
    let (mut cluster, snapshot) = lose_cluster()?;
    (0..3).try_for_each(|number| restore_snapshot(&cluster, number, &snapshot, "tests"))?;
    cluster.start_all()?;
    ALL.into_iter().try_for_each(|number| cluster.member(number).wait_recorded_directories(3))?;
    cluster.kill_members(&[2])?;
    if !has_record {
        fs::remove_file(cluster.member(2).data_dir().join("member/peers"))?;
    }
    write(&cluster, &[0, 1], "second")?;
    cluster.kill_members(&[1])?;
    lose_volumes(&mut cluster, &[0])?;
    restore_snapshot(&cluster, 0, &snapshot, "tests")?;

    cluster.spawn_member(0)?;
    cluster.spawn_member(2)?;
    expect_log(cluster.member(2), &[refusal])?;
    cluster.spawn_member(1)?;
    expect_value(&cluster, &[2, 1], "second")?;
    ensure!(!cluster.member(0).is_healthy(), "it serves under its old id");
    cluster.mark_passed()
}

#[test]
fn first_start_moves_the_restored_log_to_wal_dir_and_overwrites_no_other() -> anyhow::Result<()> {
    let (mut cluster, snapshot) = lose_cluster()?;
    for number in ALL {
        restore_snapshot(&cluster, number, &snapshot, "tests")?;
        cluster.member_mut(number).setup.flags.push("--wal-dir=log-disk".to_owned());
    }
    let restored = ALL.map(|number| cluster.member(number).data_dir().join("member/wal"));
    let wanted = ALL.map(|number| cluster.member(number).dir().join("log-disk"));
    let unused = cluster.dir().join("unused");
    copy_dir(&cluster.member(0).data_dir(), &unused)?;
    // The second member has crashed during the copy, and the third before it made the link.
    fs::create_dir(&wanted[1])?;
    fs::copy(restored[1].join("meta"), wanted[1].join("meta"))?;
    fs::write(wanted[1].join("copy.tmp"), "torn")?;
    copy_dir(&restored[2], &wanted[2])?;
    fs::rename(&restored[2], restored[2].with_extension("old"))?;
    cluster.start_all()?;
    expect_value(&cluster, &ALL, "first")?;
    write(&cluster, &ALL, "second")?;
    cluster.kill_members(&ALL)?;
    cluster.start_all()?;
    expect_value(&cluster, &ALL, "second")?;
    for number in ALL {
        assert_eq!(fs::read_link(&restored[number])?, wanted[number].canonicalize()?);
    }

    // The used log has the same identity as the first of these directories, and another one than the second.
    lose_volumes(&mut cluster, &[0, 1])?;
    cluster.member(0).replace_data(&unused)?;
    restore_snapshot(&cluster, 1, &snapshot, "tests")?;
    cluster.kill_members(&[2])?;
    for number in [0, 1] {
        ensure_unchanged(&wanted[number], || {
            cluster.spawn_member(number)?;
            expect_exit(cluster.member_mut(number), &["use an empty directory for --wal-dir"])
        })?;
    }
    cluster.mark_passed()
}
