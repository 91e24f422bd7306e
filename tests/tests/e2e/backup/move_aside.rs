//! `kvorum restore --move-aside` empties the machine of a removed member, and keeps its data.

use std::fs;

use ::tests::cluster::Member;
use ::tests::files::ensure_unchanged;
use ::tests::operator_actions::{etcdctl_with_retry, remove_member, wait_voters};
use ::tests::{Cluster, until};
use anyhow::{Context as _, ensure};

use super::member_restore::{TIMEOUT, WAL_DIR, config, expect};
use crate::support::file_names;

const MOVE_ASIDE: [&str; 2] = ["--move-aside", "--yes"];
const REMOVE_OLD: [&str; 2] = ["--remove-old", "--yes"];
const ASIDE: &str = "replaced-by-empty";

fn run(member: &Member, words: &[&str], code: i32, text: &str) -> anyhow::Result<()> {
    expect(&mut member.restore_command(words), code, text).map(drop)
}

#[test]
fn removed_member_joins_again_after_its_fenced_data_is_moved_aside() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(3, &[WAL_DIR])?)?;
    cluster.member(0).client()?.put("key", "kept")?;
    run(cluster.member(2), &MOVE_ASIDE, 1, "stop the member")?;
    let old_id = cluster.member(2).client()?.member_id()?;
    remove_member(&cluster, &[0, 1], old_id)?;
    cluster.member_mut(2).wait_exit()?;

    let member = cluster.member(2);
    ensure!(member.is_fenced());
    run(member, &["--move-aside"], 1, "not confirmed")?;
    ensure!(file_names(&member.data_dir())? == ["member"]);
    run(member, &MOVE_ASIDE, 0, "--put-back=replaced-by-empty")?;
    ensure!(member.data_dir().join(ASIDE).join("member/fenced").exists());
    ensure_unchanged(member.dir(), || run(member, &["--move-aside"], 0, "has no data"))?;
    run(member, &REMOVE_OLD, 1, "its old data is kept")?;

    let (name, urls) = (member.setup.name.clone(), format!("--peer-urls={}", member.setup.peer_url()));
    etcdctl_with_retry(&cluster, &[0, 1], &["member", "add", &name, &urls])?;
    cluster.member_mut(2).setup.state = "existing";
    cluster.restart(2)?;
    ensure!(!wait_voters(&cluster, 3)?.contains(&old_id));
    let member = cluster.member(2);
    ensure!(member.client()?.get("key")?.as_deref() == Some("kept"));
    run(member, &REMOVE_OLD, 0, "The old data is deleted")?;
    ensure!(file_names(&member.data_dir())? == ["member"] && !member.dir().join("wal").join(ASIDE).exists());
    cluster.mark_passed()
}

#[test]
fn member_without_data_gets_no_directories_and_loses_its_unfinished_restore() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config(1, &[WAL_DIR])?)?;
    let member = cluster.member_mut(0);
    run(member, &MOVE_ASIDE, 0, "has no data")?;
    ensure!(!member.data_dir().exists());
    run(member, &["missing.db"], 1, "waits until a restore succeeds")?;
    run(member, &["--move-aside"], 1, "not confirmed")?;
    run(member, &MOVE_ASIDE, 0, "has no data")?;
    ensure!(file_names(&member.data_dir())?.is_empty());
    member.start()?;
    cluster.mark_passed()
}

#[test]
fn log_that_shares_its_directory_with_etcd_is_not_moved() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(1, &["--wal-dir=wal/kvorum"])?)?;
    let member = cluster.member_mut(0);
    member.kill()?;
    fs::write(member.dir().join("wal/0000000000000000-0000000000000000.wal"), "")?;
    run(member, &["--move-aside", "--yes", WAL_DIR], 1, "aside by hand")?;
    ensure!(file_names(&member.data_dir())? == ["member"]);
    cluster.mark_passed()
}

fn check_kill_at_every_step(flags: &[&str]) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(1, flags)?)?;
    let member = cluster.member_mut(0);
    member.client()?.put("key", "old")?;
    member.kill()?;
    let mut waits = 0;
    for step in 1.. {
        let failpoint = format!("during-replace:{step}");
        let output = member.restore_command(&MOVE_ASIDE).env("KVORUM_FAILPOINT", failpoint).output()?;
        if output.status.success() {
            break;
        }
        ensure!(output.status.code().is_none(), "step {step}: {output:?}");
        member.spawn()?;
        let is_waiting = || member.log_since_start().contains("repeat the restore");
        until(TIMEOUT, || (is_waiting() || member.is_healthy()).then_some(()))
            .context("it neither waits nor serves")?;
        ensure!(is_waiting() || member.client()?.get("key")?.as_deref() == Some("old"), "step {step}");
        waits += usize::from(is_waiting());
        member.kill()?;

        run(member, &MOVE_ASIDE, 0, "--put-back=replaced-by-empty")?;
        ensure!(file_names(&member.data_dir())? == [ASIDE], "step {step}");
        run(member, &["--put-back", ASIDE, "--yes"], 0, "put back")?;
        ensure!(file_names(&member.data_dir())? == ["member"], "step {step}");
        member.start()?;
        ensure!(member.client()?.get("key")?.as_deref() == Some("old"), "step {step}");
        member.kill()?;
    }
    ensure!(waits >= 3, "only {waits} kills have hit the renames");
    cluster.mark_passed()
}

#[test]
fn killed_move_is_completed_and_can_be_put_back() -> anyhow::Result<()> {
    check_kill_at_every_step(&[])
}

#[test]
fn killed_move_of_a_separate_log_is_completed_and_can_be_put_back() -> anyhow::Result<()> {
    check_kill_at_every_step(&[WAL_DIR])
}
