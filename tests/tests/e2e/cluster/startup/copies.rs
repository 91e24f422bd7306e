//! The copy of a member's directory does not run beside the original.

use ::tests::files::copy_dir;

use super::{ALL, config, expect_exit, lose_volumes, start, wait_raft_started, write};

#[test]
fn directory_of_another_member_is_refused() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    cluster.kill_members(&[1])?;
    lose_volumes(&mut cluster, &[2])?;
    copy_dir(&cluster.member(1).data_dir(), &cluster.member(2).data_dir())?;
    cluster.spawn_member(2)?;
    expect_exit(cluster.member_mut(2), &["it belongs to the member m2"])?;
    cluster.mark_passed()
}

#[test]
fn copy_at_another_address_exits_whether_it_starts_before_the_original_or_after() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    let copy = cluster.add_process("new")?;
    cluster.kill_members(&[2])?;
    copy_dir(&cluster.member(2).data_dir(), &cluster.member(copy).data_dir())?;
    cluster.spawn_member(copy)?;
    wait_raft_started(cluster.member(copy))?;
    cluster.restart(2)?;
    expect_exit(cluster.member_mut(copy), &["this member already runs at"])?;
    cluster.spawn_member(copy)?;
    expect_exit(cluster.member_mut(copy), &["cannot start", "this member already runs at"])?;
    write(&cluster, &ALL, "second")?;
    cluster.mark_passed()
}
