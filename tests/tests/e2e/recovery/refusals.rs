//! The command changes nothing unless the quorum is lost, the list is right, and the operator has confirmed it.

use std::io::Write as _;
use std::process::{Output, Stdio};

use ::tests::Cluster;
use ::tests::cluster::{ClusterConfig, Member};
use ::tests::files::ensure_unchanged;
use anyhow::{Context as _, ensure};

use super::{
    LOST, RECOVERED, UNCHANGED, WRITES_MAX, expect_output, expect_recovered_once, lose_quorum, recover,
    rejoin, revision, start_named, start_without_quorum,
};
use crate::cluster::startup::{ALL, config, expect_value, write};
use crate::support::file_names;

/// The command must end with this status and text. The member must not restart, and must keep no file of a recovery.
fn expect_no_effect(member: &Member, flags: &[&str], status: i32, text: &str) -> anyhow::Result<()> {
    let process = member.peer_status()?["process"].clone();
    expect_output(&member.recover(flags)?, status, &[text, UNCHANGED])?;
    assert_eq!(member.peer_status()?["process"], process, "{flags:?}");
    let names = file_names(&member.data_dir().join("member"))?;
    ensure!(!names.iter().any(|name| name.starts_with("recovery") || name == "fenced"), "{names:?}");
    Ok(())
}

fn expect_refused(member: &Member, lost: &str, text: &str) -> anyhow::Result<()> {
    expect_no_effect(member, &[lost, "--yes"], 1, text)
}

fn recover_with_answer(member: &Member, answer: &str) -> anyhow::Result<Output> {
    let mut child = member.recover_command(&[LOST]).stdin(Stdio::piped()).spawn()?;
    child.stdin.take().context("a pipe")?.write_all(answer.as_bytes())?;
    Ok(child.wait_with_output()?)
}

/// All members must come back with this value, and without a jump.
fn expect_old_history(mut cluster: Cluster, value: &str) -> anyhow::Result<()> {
    cluster.start_all()?;
    expect_value(&cluster, &ALL, value)?;
    ensure!(revision(cluster.member(0))? < WRITES_MAX, "the revision has jumped");
    cluster.mark_passed()
}

#[test]
fn recovery_of_a_cluster_with_a_quorum_is_refused() -> anyhow::Result<()> {
    let mut cluster = start_named(&config()?)?;
    let member = cluster.member(0);
    expect_refused(member, LOST, "is not lost: it answers")?;
    expect_refused(member, "--lost=m2,m9", "\"m9\", which is not a member")?;
    expect_refused(member, "--lost=m1,m2", "\"m1\", which is this member")?;
    expect_no_effect(member, &["--rejoin", "--yes"], 1, "has met no other history")?;

    cluster.kill_members(&[2])?;
    expect_refused(cluster.member(0), "--lost=m3", "the quorum is not lost")?;
    expect_refused(cluster.member(0), LOST, "m2 is not lost")?;
    ensure_unchanged(&cluster.member(2).data_dir(), || {
        expect_output(&cluster.member(2).recover(&["--lost=m1", "--yes"])?, 1, &["m1 is not lost"])?;
        expect_output(&cluster.member(2).recover(&["--rejoin"])?, 1, &["was not confirmed"])
    })?;
    // It meets no other history, so this request has no effect.
    rejoin(cluster.member(2))?;
    expect_old_history(cluster, "first")
}

#[test]
fn incomplete_list_dry_run_and_missing_confirmation_leave_the_lost_writes_intact() -> anyhow::Result<()> {
    let cluster = lose_quorum(&config()?)?;
    let member = cluster.member(0);
    expect_refused(member, "--lost=m2", "m3 cannot be asked")?;
    expect_no_effect(member, &[LOST, "--dry-run", "--yes"], 0, "m1 is the best survivor")?;
    expect_no_effect(member, &[LOST], 1, "was not confirmed")?;
    expect_output(&recover_with_answer(member, "no\n")?, 1, &["[yes/no]", "was not confirmed"])?;
    expect_old_history(cluster, "lost")
}

#[test]
fn answer_yes_recovers_and_an_id_names_a_lost_member() -> anyhow::Result<()> {
    let mut cluster = start_named(&config()?)?;
    let by_id = format!("--lost=m2,{:x}", cluster.member(2).client()?.member_id()?);
    cluster.kill_members(&[1, 2])?;
    expect_no_effect(cluster.member(0), &[&by_id, "--dry-run"], 0, "m3")?;
    expect_output(&recover_with_answer(cluster.member(0), "yes\n")?, 0, &["[yes/no]", RECOVERED])?;
    expect_recovered_once(&cluster, 0, "first")?;
    cluster.mark_passed()
}

#[test]
fn survivor_with_a_shorter_log_names_the_best_one_after_all_have_restarted() -> anyhow::Result<()> {
    const LOST: &str = "--lost=m3,m4,m5";
    let mut cluster = start_named(&ClusterConfig { size: 5, ..config()? })?;
    cluster.member_mut(0).terminate()?;
    write(&cluster, &[1, 2, 3, 4], "second")?;
    cluster.kill_members(&[1, 2, 3, 4])?;
    start_without_quorum(&mut cluster, 0)?;
    expect_refused(cluster.member(0), LOST, "m2 cannot be asked")?;
    start_without_quorum(&mut cluster, 1)?;
    expect_refused(cluster.member(0), LOST, "m2 is the best survivor")?;
    let printed = recover(cluster.member(1), &[LOST])?;
    ensure!(printed.contains("other survivors: m1"), "{printed}");
    expect_recovered_once(&cluster, 1, "second")?;
    cluster.mark_passed()
}
