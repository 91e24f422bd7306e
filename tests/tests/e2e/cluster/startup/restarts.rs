//! Members that start again on their own data.

use ::tests::files::copy_dir;
use ::tests::operator_actions::wait_voters;

use super::{ALL, config, expect_value, spawn_once_with, start, wait_raft_started, write};

#[test]
fn directory_that_was_moved_whole_keeps_its_identity() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    let ids = wait_voters(&cluster, 3)?;
    cluster.kill_members(&[2])?;
    // As between file systems, every file gets another inode.
    copy_dir(&cluster.member(2).data_dir(), &cluster.member(2).dir().join("moved"))?;
    cluster.member(2).wipe()?;
    spawn_once_with(&mut cluster, 2, &["--data-dir=moved"])?;
    expect_value(&cluster, &[2], "first")?;
    assert_eq!(wait_voters(&cluster, 3)?, ids);
    cluster.mark_passed()
}

#[test]
fn restarting_members_do_not_need_an_answer_from_a_silent_one() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    cluster.member(2).pause()?;
    cluster.kill_members(&[0, 1])?;
    cluster.spawn_member(0)?;
    wait_raft_started(cluster.member(0))?;
    cluster.spawn_member(1)?;
    expect_value(&cluster, &[0, 1], "first")?;
    write(&cluster, &[0, 1], "second")?;
    cluster.mark_passed()
}

#[test]
fn connected_voter_with_the_best_log_is_elected() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    let copy = cluster.dir().join("copy");
    cluster.kill_members(&[1, 2])?;
    copy_dir(&cluster.member(1).data_dir(), &copy)?;
    cluster.restart(1)?;
    write(&cluster, &[0, 1], "second")?;
    cluster.kill_members(&[0, 1])?;
    cluster.member(1).replace_data(&copy)?;

    // By Raft's rules alone, the other two would time out first, and elect each other.
    spawn_once_with(&mut cluster, 0, &["--election-timeout=10000"])?;
    wait_raft_started(cluster.member(0))?;
    cluster.start_all()?;
    expect_value(&cluster, &ALL, "second")?;
    assert_eq!(cluster.wait_leader()?, 0);
    cluster.mark_passed()
}
