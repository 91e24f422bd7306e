//! A member whose disk was set back to a snapshot, while the leader remembers what it has acknowledged.

use std::fs;
use std::path::PathBuf;

use ::tests::Cluster;
use ::tests::cluster::Member;
use ::tests::files::copy_dir;
use ::tests::operator_actions::wait_voters;
use anyhow::{Context as _, ensure};

use super::{
    ALL, AUTO_REJOIN, FENCED, config, crash_at, expect_fenced, expect_fenced_start, expect_log,
    expect_restorable, expect_value, start, write,
};

const ROLLED_BACK: &str = "lost acknowledged entries";

/// Writes `second`, and sets the disk of a follower back to before that. Returns its number and id. It is left stopped.
fn roll_back_follower(cluster: &mut Cluster) -> anyhow::Result<(usize, u64)> {
    let number = (cluster.wait_leader()? + 1) % 3;
    let id = cluster.member(number).client()?.member_id()?;
    let (disk, copy) = (cluster.member(number).dir().to_owned(), cluster.dir().join("copy"));
    cluster.member_mut(number).terminate()?;
    copy_dir(&disk, &copy)?;
    cluster.restart(number)?;
    write(cluster, &ALL, "second")?;
    cluster.member_mut(number).terminate()?;
    fs::remove_dir_all(&disk)?;
    fs::rename(copy, disk)?;
    Ok((number, id))
}

fn dirs_moved_aside(member: &Member) -> anyhow::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(member.data_dir())?.flatten();
    Ok(entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with("fenced-"))
        .map(|entry| entry.path())
        .collect())
}

fn expect_rejoined(cluster: &Cluster, number: usize, old_id: u64) -> anyhow::Result<()> {
    expect_value(cluster, &[number], "second")?;
    ensure!(!wait_voters(cluster, 3)?.contains(&old_id), "it votes under its old id");
    let aside = dirs_moved_aside(cluster.member(number))?;
    ensure!(aside.len() == 1, "moved aside: {aside:?}");
    expect_restorable(&aside[0], "first")
}

#[test]
fn rolled_back_member_stays_fenced_while_the_leader_is_away() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    let (number, _) = roll_back_follower(&mut cluster)?;
    cluster.spawn_member(number)?;
    expect_fenced(cluster.member_mut(number), ROLLED_BACK)?;
    let leader = cluster.wait_leader()?;
    cluster.kill_members(&[leader])?;
    expect_fenced_start(cluster.member_mut(number), ROLLED_BACK)?;
    cluster.spawn_member(leader)?;
    expect_value(&cluster, &cluster.other_members(number), "second")?;
    cluster.mark_passed()
}

#[test]
fn rolled_back_member_moves_its_data_aside_and_rejoins_without_a_supervisor() -> anyhow::Result<()> {
    for flags in [AUTO_REJOIN, ["--auto-replace", "--wal-dir=wal"]] {
        let mut cluster = start(&config()?.with_flags(&flags))?;
        let (number, old_id) = roll_back_follower(&mut cluster)?;
        cluster.spawn_member(number)?;
        expect_rejoined(&cluster, number, old_id).with_context(|| format!("{flags:?}"))?;
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn interrupted_move_aside_continues_when_there_is_a_leader() -> anyhow::Result<()> {
    for flags in [&[][..], &["--wal-dir=wal"]] {
        let mut cluster = start(&config()?.with_flags(&AUTO_REJOIN).with_flags(flags))?;
        let (number, old_id) = roll_back_follower(&mut cluster)?;
        crash_at(&mut cluster, number, "before-move-aside")?;
        let others = cluster.other_members(number);
        cluster.kill_members(&others)?;
        cluster.spawn_member(number)?;
        expect_log(cluster.member(number), &[FENCED, ROLLED_BACK])?;
        ensure!(cluster.member(number).is_fenced(), "it has moved what may be the last copy");
        cluster.start_members(&others)?;
        expect_rejoined(&cluster, number, old_id).with_context(|| format!("{flags:?}"))?;
        cluster.mark_passed()?;
    }
    Ok(())
}
