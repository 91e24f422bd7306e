//! What people do to directories: copy, move, mount late, and start etcd on them.

use std::fs;

use ::tests::etcdctl::kvorumctl;
use ::tests::files::copy_dir;
use ::tests::{Cluster, EtcdRelease, ServerBinary};
use anyhow::{Context, ensure};

use crate::support::{file_checksums, prepare_single_member, try_start_member};

const ORIGINAL: [&str; 2] = ["--data-dir=live/data", "--wal-dir=live/wal"];

/// A stopped member in `live`, with one key.
fn stopped_member_with_wal_dir() -> anyhow::Result<Cluster> {
    let mut cluster = prepare_single_member()?;
    ensure!(try_start_member(&mut cluster, &ORIGINAL)?.is_none());
    cluster.member(0).client()?.put("precious", "1")?;
    cluster.member_mut(0).kill()?;
    Ok(cluster)
}

fn ensure_key_survives(cluster: &mut Cluster, flags: &[&str]) -> anyhow::Result<()> {
    let refused = try_start_member(cluster, flags)?;
    ensure!(refused.is_none(), "{flags:?}: {refused:?}");
    ensure!(cluster.member(0).client()?.get("precious")?.is_some(), "{flags:?}: the key is lost");
    Ok(())
}

#[test]
fn copied_data_dir_never_writes_to_the_original_wal() -> anyhow::Result<()> {
    let mut cluster = stopped_member_with_wal_dir()?;
    let dir = cluster.member(0).dir().to_owned();
    copy_dir(&dir.join("live"), &dir.join("copy"))?;
    let before = file_checksums(&dir.join("live"))?;
    for flags in [&["--data-dir=copy/data"][..], &["--data-dir=copy/data", "--wal-dir=live/wal"]] {
        let cause = try_start_member(&mut cluster, flags)?.context("the copy serves")?;
        ensure!(cause.contains("it is a copy of"), "{cause}");
    }
    let flag = |name: &str, path: &str| format!("--{name}={}", dir.join(path).display());
    let verified = ::tests::ServerBinary::kvorum()?.run(&["verify", &flag("data-dir", "copy/data")])?;
    ensure!(String::from_utf8_lossy(&verified.stderr).contains("it is a copy of"), "{verified:?}");
    let restore = ["snapshot", "restore", &flag("from-data-dir", "copy/data"), &flag("data-dir", "restored")];
    ensure!(kvorumctl(&restore).is_err_and(|error| error.to_string().contains("it is a copy of")));
    kvorumctl(&[&restore[..], &[&flag("from-wal-dir", "copy/wal")]].concat())?;
    ensure_key_survives(&mut cluster, &["--data-dir=copy/data", "--wal-dir=copy/wal"])?;
    cluster.member(0).client()?.delete("precious")?;
    cluster.member_mut(0).terminate()?;
    ensure!(file_checksums(&dir.join("live"))? == before, "the original was changed");
    ensure_key_survives(&mut cluster, &ORIGINAL)?;
    cluster.mark_passed()
}

#[test]
fn member_starts_after_moving_data_dir_wal_dir_or_both() -> anyhow::Result<()> {
    let mut cluster = stopped_member_with_wal_dir()?;
    let dir = cluster.member(0).dir().to_owned();
    for (source, target, flags) in [
        ("live", "new", ["--data-dir=new/data", "--wal-dir=new/wal"]),
        ("new/data", "data2", ["--data-dir=data2", "--wal-dir=new/wal"]),
        ("new/wal", "wal2", ["--data-dir=data2", "--wal-dir=wal2"]),
    ] {
        fs::rename(dir.join(source), dir.join(target))?;
        ensure_key_survives(&mut cluster, &flags)?;
        cluster.member_mut(0).kill()?;
    }
    cluster.mark_passed()
}

#[test]
fn start_refuses_unmounted_wal_or_data_dir() -> anyhow::Result<()> {
    let mut cluster = stopped_member_with_wal_dir()?;
    let dir = cluster.member(0).dir().to_owned();
    for (disk, text) in [("live/wal", "mount its disk"), ("live/data", "is not empty")] {
        fs::rename(dir.join(disk), dir.join("unmounted"))?;
        fs::create_dir(dir.join(disk))?;
        let cause = try_start_member(&mut cluster, &ORIGINAL)?.context("it serves")?;
        ensure!(cause.contains(text), "{cause}");
        fs::remove_dir_all(dir.join(disk))?;
        fs::rename(dir.join("unmounted"), dir.join(disk))?;
    }
    ensure_key_survives(&mut cluster, &ORIGINAL)?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn etcd_refuses_kvorum_data_dir_and_leaves_it_intact() -> anyhow::Result<()> {
    let mut cluster = stopped_member_with_wal_dir()?;
    for release in EtcdRelease::ALL {
        let member = cluster.member_mut(0);
        member.set_program(&ServerBinary::etcd_release(release)?);
        let logged = member.log().len();
        member.spawn()?;
        ensure!(member.wait_exit()?.code() == Some(1), "{}", member.log_tail());
        // etcd takes this file for a WAL that it must not replace, and then cannot read it.
        let log = &member.log()[logged..];
        ensure!(log.contains("not-for-etcd.wal") && log.contains("wal: file not found"), "{log}");
        member.set_program(&ServerBinary::kvorum()?);
        ensure_key_survives(&mut cluster, &ORIGINAL)?;
        cluster.member_mut(0).kill()?;
    }
    cluster.mark_passed()
}
