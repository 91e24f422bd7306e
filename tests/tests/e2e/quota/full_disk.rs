//! What an operator needs on a full disk: a snapshot, and a way to free the space.

use std::process::Command;
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context, ensure};
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use testbed::disk::TmpfsDisk;

const TIMEOUT: Duration = Duration::from_mins(1);

/// Members with a small disk each.
fn start_on_small_disks(size: usize) -> anyhow::Result<(Cluster, Vec<TmpfsDisk>)> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, size))?;
    let mut disks = Vec::new();
    for number in 0..size {
        disks.push(TmpfsDisk::mount(&cluster.member(number).dir().join("disk"), 500 << 20)?);
        cluster.member_mut(number).setup.flags.push("--data-dir=disk/data".to_owned());
    }
    cluster.start_all()?;
    Ok((cluster, disks))
}

/// Writes this many megabytes through the first member, and returns the last revision.
fn write_megabytes(cluster: &Cluster, megabytes: usize) -> anyhow::Result<i64> {
    let (client, mut random) = (cluster.member(0).client()?, StdRng::seed_from_u64(1));
    let value = Alphanumeric.sample_string(&mut random, 500_000);
    (0..2 * megabytes).try_fold(0, |_, _| client.put(&format!("k/{}", random.random::<u32>()), &value))
}

#[test]
#[ignore = "make test-interop: needs root"]
fn snapshot_on_full_disk_includes_unflushed_writes_needs_root() -> anyhow::Result<()> {
    let (mut cluster, disks) = start_on_small_disks(1)?;
    let revision = write_megabytes(&cluster, 3)?;
    disks[0].fill()?;
    let hash = cluster.member(0).client()?.hash_kv(revision)?.hash;
    let (file, restored) = (cluster.dir().join("snapshot.db"), cluster.member(0).dir().join("restored"));
    cluster.etcdctl(&[0], &["snapshot", "save", &file.to_string_lossy()])?;
    // A failed flush would make this write fail.
    ensure!(cluster.etcdctl(&[0], &["del", "--prefix", "k/"])?.trim() == "6");

    cluster.member_mut(0).kill()?;
    let setup = &cluster.member(0).setup;
    ::tests::etcdctl::kvorumctl(&[
        "snapshot",
        "restore",
        &file.to_string_lossy(),
        "--bump-revision=0",
        &format!("--data-dir={}", restored.display()),
        &format!("--name={}", setup.name),
        &format!("--initial-cluster={}={}", setup.name, setup.peer_url()),
        &format!("--initial-advertise-peer-urls={}", setup.peer_url()),
    ])?;
    cluster.member_mut(0).setup.flags.push("--data-dir=restored".to_owned());
    cluster.restart(0)?;
    ensure!(cluster.member(0).client()?.hash_kv(revision)?.hash == hash, "the snapshot has other data");
    drop(disks);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn lagging_member_refuses_to_save_outdated_snapshot_needs_root() -> anyhow::Result<()> {
    let (cluster, disks) = start_on_small_disks(3)?;
    disks[2].fill()?;
    cluster.member(2).wait_log_text(&["the disk is full"])?;
    cluster.wait_leader_among(&[0, 1])?;
    // More than the preallocated WAL, and than RocksDB keeps in memory unless its flushes are paused.
    write_megabytes(&cluster, 60)?;
    let file = cluster.dir().join("snapshot.db");
    let saved = cluster.etcdctl(&[2], &["snapshot", "save", &file.to_string_lossy()]);
    let refused = saved.err().context("the snapshot is saved")?.to_string();
    ensure!(refused.contains("this member may lack recent writes"), "{refused}");
    disks[2].remove_filler()?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    drop(disks);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn spare_wal_segments_are_freed_for_defragmentation_needs_root() -> anyhow::Result<()> {
    let (mut cluster, disks) = start_on_small_disks(1)?;
    write_megabytes(&cluster, 10)?;
    cluster.etcdctl(&[0], &["--command-timeout=1m", "defrag"])?;
    let client = cluster.member(0).client()?;
    disks[0].fill()?;
    cluster.member(0).wait_log_text(&["the disk is full"])?;
    cluster.etcdctl(&[0], &["del", "--prefix", "k/"])?;
    let revision = client.status()?.header.context("a header")?.revision;
    cluster.etcdctl(&[0], &["compact", &revision.to_string()])?;
    cluster.etcdctl(&[0], &["--command-timeout=1m", "defrag"])?;
    ensure!(client.status()?.db_size < 1 << 20, "the keys still take space");

    // The WAL continues past the segment that was removed.
    disks[0].remove_filler()?;
    until(TIMEOUT, || client.put("a", "b").ok()).context("writes stay refused")?;
    let revision = write_megabytes(&cluster, 45)?;
    cluster.member_mut(0).kill()?;
    cluster.restart(0)?;
    ensure!(cluster.wait_equal_hashes(&[0])?.0 == revision, "writes are lost");
    drop(disks);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn three_full_disks_are_freed_by_deleting_and_compacting_needs_root() -> anyhow::Result<()> {
    let (cluster, disks) = start_on_small_disks(3)?;
    write_megabytes(&cluster, 100)?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    // Afterwards the databases have nothing left to rewrite, which would take the free space for a while.
    cluster.etcdctl(&[0, 1, 2], &["--command-timeout=1m", "defrag"])?;
    for (number, disk) in disks.iter().enumerate() {
        let is_full = until(TIMEOUT, || {
            let space = rustix::fs::statvfs(disk.dir()).ok()?;
            let used = (space.f_blocks - space.f_bavail) * space.f_frsize;
            let size = format!("remount,size={}", used + (10 << 20));
            Command::new("mount").args(["-o", &size]).arg(disk.dir()).status().ok()?;
            cluster.member(number).log().contains("the disk is full").then_some(())
        });
        is_full.context("the member does not notice")?;
    }
    // The leader tries to transfer leadership meanwhile, and an attempt can time out.
    let retry = |arguments: &[&str]| {
        until(TIMEOUT, || cluster.etcdctl(&[0, 1, 2], arguments).ok())
            .with_context(|| format!("{arguments:?} fails"))
    };
    retry(&["del", "--prefix", "k/"])?;
    let (revision, _) = cluster.wait_equal_hashes(&[0, 1, 2])?;
    cluster.etcdctl(&[0], &["--command-timeout=1m", "compact", "--physical", &revision.to_string()])?;
    retry(&["--command-timeout=1m", "defrag"])?;
    retry(&["alarm", "disarm"])?;
    for number in 0..3 {
        let client = cluster.member(number).client()?;
        until(TIMEOUT, || client.put("a", "b").ok()).context("writes stay refused")?;
    }
    drop(disks);
    cluster.mark_passed()
}

/// A restore writes like this: faster than the flushes, and without a WAL that would let it pause them.
#[test]
#[ignore = "make test-interop: needs root"]
fn database_of_a_restore_reports_a_full_disk_instead_of_waiting_needs_root() -> anyhow::Result<()> {
    use rand::{RngExt as _, SeedableRng as _};

    let mut random = rand::rngs::StdRng::seed_from_u64(1);
    let mut value = vec![0_u8; 2 << 20];
    random.fill(&mut value[..]);
    let flush_fails_first = [5, 9, 13, 17, 21].map(|mib| (mib, 8 << 20, &value[..]));
    let compaction_fails_first = [16, 32].map(|mib| (mib, 1 << 20, &value[..16 << 10]));
    for (mib, memory_bytes, value) in flush_fails_first.into_iter().chain(compaction_fails_first) {
        let dir = tempfile::tempdir()?;
        let disk = TmpfsDisk::mount(&dir.path().join("disk"), mib << 20)?;
        let store = backend::Store::open(
            disk.dir(),
            &backend::Options { memory_bytes, ..backend::Options::default() },
        )?;
        let written = (0..(200 << 20) / value.len()).try_for_each(|_| {
            let mut batch = store.batch();
            batch.put(backend::Family::Keys, &random.random::<[u8; 8]>(), value);
            store.write(batch)
        });
        let error = anyhow::Error::from(written.err().context("all writes are accepted")?);
        ensure!(format!("{error:#}").contains("No space left on device"), "{error:#}");
    }
    Ok(())
}
