//! What people do to directories: copy, move, mount late, and start etcd on them.

use std::fs;

use ::tests::{Cluster, Program, Release};
use anyhow::{Context, ensure};

use super::{checksums, copy, refusal, single};

const ORIGINAL: [&str; 2] = ["--data-dir=live/data", "--wal-dir=live/wal"];

/// A stopped member in `live`, with one key.
fn with_separate_log() -> anyhow::Result<Cluster> {
    let mut cluster = single()?;
    ensure!(refusal(&mut cluster, &ORIGINAL)?.is_none());
    cluster.member(0).client()?.put("precious", "1")?;
    cluster.member_mut(0).kill()?;
    Ok(cluster)
}

fn has_the_key(cluster: &mut Cluster, flags: &[&str]) -> anyhow::Result<()> {
    let refused = refusal(cluster, flags)?;
    ensure!(refused.is_none(), "{flags:?}: {refused:?}");
    ensure!(cluster.member(0).client()?.get("precious")?.is_some(), "{flags:?}: the key is lost");
    Ok(())
}

#[test]
fn copy_never_writes_to_the_log_of_its_original() -> anyhow::Result<()> {
    let mut cluster = with_separate_log()?;
    let folder = cluster.member(0).folder().to_owned();
    copy(&folder.join("live"), &folder.join("copy"))?;
    let before = checksums(&folder.join("live"))?;
    for flags in [&["--data-dir=copy/data"][..], &["--data-dir=copy/data", "--wal-dir=live/wal"]] {
        let cause = refusal(&mut cluster, flags)?.context("the copy serves")?;
        ensure!(cause.contains("it is a copy of"), "{cause}");
    }
    has_the_key(&mut cluster, &["--data-dir=copy/data", "--wal-dir=copy/wal"])?;
    cluster.member(0).client()?.delete("precious")?;
    cluster.member_mut(0).terminate()?;
    ensure!(checksums(&folder.join("live"))? == before, "the original was changed");
    has_the_key(&mut cluster, &ORIGINAL)?;
    cluster.done()
}

#[test]
fn moved_directories_start_together_or_one_at_a_time() -> anyhow::Result<()> {
    let mut cluster = with_separate_log()?;
    let folder = cluster.member(0).folder().to_owned();
    for (source, target, flags) in [
        ("live", "new", ["--data-dir=new/data", "--wal-dir=new/wal"]),
        ("new/data", "data2", ["--data-dir=data2", "--wal-dir=new/wal"]),
        ("new/wal", "wal2", ["--data-dir=data2", "--wal-dir=wal2"]),
    ] {
        fs::rename(folder.join(source), folder.join(target))?;
        has_the_key(&mut cluster, &flags)?;
        cluster.member_mut(0).kill()?;
    }
    cluster.done()
}

#[test]
fn member_waits_for_the_disk_of_its_log_or_data() -> anyhow::Result<()> {
    let mut cluster = with_separate_log()?;
    let folder = cluster.member(0).folder().to_owned();
    for (disk, text) in [("live/wal", "mount its disk"), ("live/data", "is not empty")] {
        fs::rename(folder.join(disk), folder.join("unmounted"))?;
        fs::create_dir(folder.join(disk))?;
        let cause = refusal(&mut cluster, &ORIGINAL)?.context("it serves")?;
        ensure!(cause.contains(text), "{cause}");
        fs::remove_dir_all(folder.join(disk))?;
        fs::rename(folder.join("unmounted"), folder.join(disk))?;
    }
    has_the_key(&mut cluster, &ORIGINAL)?;
    cluster.done()
}

#[test]
fn etcd_does_not_start_on_the_data_and_leaves_it_whole() -> anyhow::Result<()> {
    let mut cluster = with_separate_log()?;
    for release in Release::ALL {
        let member = cluster.member_mut(0);
        member.set_program(&Program::release(release)?);
        member.spawn()?;
        ensure!(!member.wait_ended()?.success());
        member.set_program(&Program::kvorum()?);
        has_the_key(&mut cluster, &ORIGINAL)?;
        cluster.member_mut(0).kill()?;
    }
    cluster.done()
}
