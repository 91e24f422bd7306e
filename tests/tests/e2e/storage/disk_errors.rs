//! A member and its database on a disk that fails, or is full.

use std::fs;

use ::tests::cluster::LagInjector;
use ::tests::until;
use anyhow::{Context as _, ensure};
use backend::{Family, Options, Store};
use stdx::DiskSpace;
use testbed::disk::TmpfsDisk;

use super::TIMEOUT;
use crate::support::{prepare_single_member, try_start_member};

#[test]
fn io_error_at_the_start_is_not_called_damage() -> anyhow::Result<()> {
    let mut cluster = prepare_single_member()?;
    cluster.start_all()?;
    cluster.member(0).client()?.put("key", "value")?;
    cluster.member_mut(0).terminate()?;
    LagInjector::compile_library(cluster.dir())?.set_ld_preload(&mut cluster.member_mut(0).setup);
    for (call, path) in [
        ("OPENS", ".seg"),
        ("READS", ".seg"),
        ("READS", "wal/meta"),
        ("READS", ".sst"),
        ("SYNCS", ".seg"),
        ("SYNCS", "MANIFEST"),
        ("SYNCS", "/member"),
    ] {
        cluster.member_mut(0).setup.environment.push((format!("TESTS_FAILED_{call}"), path.to_owned()));
        let line =
            try_start_member(&mut cluster, &[])?.with_context(|| format!("{call} of {path}: it serves"))?;
        ensure!(line.matches("Input/output error").count() == 1 && line.contains("kernel's log"), "{line}");
        ensure!(!line.contains("damaged") && !line.contains("orrupt"), "{line}");
        if call != "SYNCS" {
            let mut verify = std::process::Command::new(::tests::ServerBinary::kvorum()?.path);
            verify.args(["verify", "--data-dir"]).arg(cluster.member(0).data_dir());
            let output = verify.envs(cluster.member(0).setup.environment.clone()).output()?;
            let report = String::from_utf8_lossy(&output.stdout);
            ensure!(
                !output.status.success() && report.contains("kernel's log") && report.contains("restore"),
                "{output:?}"
            );
        }
        cluster.member_mut(0).setup.environment.pop();
    }
    cluster.start_all()?;
    ensure!(cluster.member(0).client()?.get("key")?.as_deref() == Some("value"));
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn member_starts_on_a_full_disk_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_single_member()?;
    let disk = TmpfsDisk::mount_image(&cluster.member(0).dir().join("disk"), "ext4", 160 << 20)?;
    let flags = ["--data-dir=disk/data"];
    assert_eq!(try_start_member(&mut cluster, &flags)?, None);
    cluster.member(0).client()?.put("key", "value")?;
    let prepared = disk.dir().join("data/member/wal/00000003.seg");
    until(TIMEOUT, || prepared.exists().then_some(())).context("no segment is prepared")?;
    // The later starts may find no unused segment.
    for free in [0, 4 << 20, 4 << 20, 1 << 20] {
        cluster.member_mut(0).kill()?;
        let kept = disk.dir().join("kept");
        drop(disk.remove_filler());
        fs::write(&kept, vec![1; free])?;
        disk.fill()?;
        fs::remove_file(kept)?;
        assert_eq!(try_start_member(&mut cluster, &flags)?, None, "{free} bytes are free");
        ensure!(cluster.member(0).client()?.get("key")?.as_deref() == Some("value"));
    }
    disk.remove_filler()?;
    until(TIMEOUT, || cluster.member(0).client().ok()?.put("key", "new").ok())
        .context("writes are still refused")?;
    cluster.member_mut(0).kill()?;
    drop(disk);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn store_reserves_space_for_a_new_manifest_on_a_small_disk_needs_root() -> anyhow::Result<()> {
    // The manifest records the first and the last key of each file. With one such key, its replacement may be due.
    const KEY_BYTES: u64 = 1 << 20;
    let dir = tempfile::tempdir()?;
    let disk = TmpfsDisk::mount(dir.path(), 256 << 20)?;
    let store = Store::open_within_free_space(&disk.dir().join("db"), &Options::default())?;
    // It is `None` if RocksDB changes its files during the measurement.
    let reserve = || {
        store.pause_flushes_if_disk_low(u64::MAX);
        let space = DiskSpace::measure_if_known(disk.dir())?;
        let usable = store.disk_space().free;
        space.free.checked_sub(usable).filter(|_| DiskSpace::measure_if_known(disk.dir()) == Some(space))
    };
    assert_eq!(until(TIMEOUT, reserve), Some(0));

    let mut batch = store.batch();
    batch.put(Family::Keys, &vec![7; KEY_BYTES as usize], b"value");
    store.write(batch)?;
    store.flush()?;
    let reserved = until(TIMEOUT, reserve).context("the free space keeps changing")?;
    ensure!((2 * KEY_BYTES..3 * KEY_BYTES).contains(&reserved), "{reserved} bytes are reserved");

    disk.resize(4 << 30)?;
    assert_eq!(until(TIMEOUT, reserve), Some(0));
    Ok(())
}
