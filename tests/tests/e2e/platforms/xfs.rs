//! XFS allocates space beyond the end of a growing file, and shows it as used. A member neither takes nor misses that space.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ::tests::cluster::{LagInjector, Member};
use ::tests::metrics::wait_metric;
use ::tests::{Cluster, until};
use anyhow::{Context as _, ensure};
use rand::distr::{Alphanumeric, SampleString as _};
use testbed::disk::TmpfsDisk;

use super::{TIMEOUT, config};

const MIB: u64 = 1 << 20;

/// A member that is not started yet, with an XFS in its directory `disk`.
fn prepare(flags: &[&str]) -> anyhow::Result<(Cluster, TmpfsDisk)> {
    let cluster = Cluster::new_unstarted(&config(1)?.on_disk().with_flags(flags))?;
    let disk = TmpfsDisk::mount_image(&cluster.member(0).dir().join("disk"), "xfs", 600 * MIB)?;
    Ok((cluster, disk))
}

fn put_mebibytes(member: &Member, count: u32) -> anyhow::Result<()> {
    let (client, value) = (member.client()?, Alphanumeric.sample_string(&mut rand::rng(), 1 << 20));
    (0..count).try_for_each(|key| client.put(&key.to_string(), &value).map(drop))
}

/// From the next start on, the sync of a file with `name` in its path waits at 17 MiB, while the file `held` exists.
fn hold_syncs(cluster: &mut Cluster, name: &str) -> anyhow::Result<()> {
    LagInjector::compile_library(cluster.dir())?.set_ld_preload(&mut cluster.member_mut(0).setup);
    let held = [("TESTS_HELD_SYNCS", name.to_owned()), ("TESTS_HELD_BYTES_MIN", (17 * MIB).to_string())];
    cluster.member_mut(0).setup.environment.extend(held.map(|(name, value)| (name.to_owned(), value)));
    Ok(fs::write(cluster.member(0).dir().join("held"), "")?)
}

fn wait_held_sync(member: &Member) -> anyhow::Result<()> {
    until(TIMEOUT, || member.dir().join("held.count").exists().then_some(())).context("no sync is held")
}

/// Each file under `path`, with its size and what it has allocated beyond that.
fn list_files(path: &Path) -> Vec<(PathBuf, u64, u64)> {
    match path.metadata() {
        Ok(file) if file.is_file() => {
            vec![(path.to_owned(), file.len(), (file.blocks() * 512).saturating_sub(file.len()))]
        }
        _ => fs::read_dir(path)
            .into_iter()
            .flatten()
            .flatten()
            .flat_map(|in_dir| list_files(&in_dir.path()))
            .collect(),
    }
}

/// Waits until the files under `path` have `bytes` together, and checks that each takes little more than its size.
fn check_allocation(path: &Path, bytes: u64) -> anyhow::Result<()> {
    let has_grown = |files: &Vec<(PathBuf, u64, u64)>| files.iter().map(|file| file.1).sum::<u64>() >= bytes;
    let files = until(TIMEOUT, || Some(list_files(path)).filter(has_grown))
        .with_context(|| format!("too small: {:?}", list_files(path)))?;
    ensure!(files.iter().all(|(_, _, excess)| *excess < MIB), "{files:?}");
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs root, a loop device and XFS"]
fn growing_files_take_little_more_than_their_size_needs_root() -> anyhow::Result<()> {
    let (mut cluster, disk) =
        prepare(&["--data-dir=disk/data", "--archive-dir=disk/archive", "--audit-log-path=disk/audit.log"])?;
    cluster.start_all()?;
    let (member, audit_log) = (cluster.member(0), disk.dir().join("audit.log"));
    put_mebibytes(member, 26)?;
    let (client, key) = (member.client()?, "k".repeat(4000));
    while fs::metadata(&audit_log)?.len() < 2 * MIB {
        client.put(&key, "v")?;
    }
    check_allocation(&audit_log, 2 * MIB)?;
    check_allocation(&disk.dir().join("archive"), 26 * MIB)?;
    check_allocation(&disk.dir().join("data/member/wal"), 48 * MIB)?;

    cluster.member_mut(0).terminate()?;
    cluster.member_mut(0).setup.flags.push("--snapshot-dir=disk/backups".to_owned());
    hold_syncs(&mut cluster, "/backups/")?;
    cluster.restart(0)?;
    wait_held_sync(cluster.member(0))?;
    check_allocation(&disk.dir().join("backups"), 17 * MIB)?;
    cluster.member_mut(0).kill()?;
    drop(disk);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=storage-xfs: needs root, a loop device and XFS"]
fn snapshot_is_saved_on_a_volume_with_twice_its_size_free_needs_root() -> anyhow::Result<()> {
    let (mut cluster, disk) = prepare(&[])?;
    cluster.start_all()?;
    put_mebibytes(cluster.member(0), 140)?;
    cluster.member_mut(0).terminate()?;
    disk.fill_except(280 * MIB)?;
    cluster.member_mut(0).setup.flags.push("--snapshot-dir=disk/backups".to_owned());
    cluster.restart(0)?;
    let line = cluster.member(0).wait_log_line(&["an automatic snapshot"])?;
    ensure!(line.contains("wrote an automatic snapshot"), "{line}");
    drop(disk);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root, a loop device and XFS"]
fn space_beyond_the_end_of_an_unfinished_table_counts_as_free_needs_root() -> anyhow::Result<()> {
    let (mut cluster, disk) = prepare(&["--data-dir=disk/data", "--wal-dir=wal"])?;
    hold_syncs(&mut cluster, ".sst")?;
    cluster.start_all()?;
    let member = cluster.member(0);
    put_mebibytes(member, 18)?;
    // It begins with a flush.
    let defragmentation = ::tests::etcdctl::kvorumctl_command()?
        .args(["--endpoints", &member.setup.client_url(), "--command-timeout=1m", "defrag"])
        .spawn();
    wait_held_sync(member)?;
    let files = list_files(disk.dir());
    ensure!(files.iter().any(|(_, _, excess)| *excess > 12 * MIB), "XFS does not speculate: {files:?}");
    // This alone is less than the reserve of 64 MiB.
    disk.fill_except(56 * MIB)?;
    wait_metric(member.address(), "kvorum_disk_free_bytes", "", ..(100 * MIB) as f64)
        .context("the disk is not measured")?;
    member.client()?.put("meanwhile", "v")?;
    ensure!(!member.log().contains("the disk is almost full"));
    disk.remove_filler()?;
    fs::remove_file(member.dir().join("held"))?;
    ensure!(defragmentation?.wait()?.success(), "the defragmentation has failed");
    drop(disk);
    cluster.mark_passed()
}
