//! A member with a full disk still serves reads, and the other members continue without it. When space is freed, it
//! catches up by itself.
//!
//! The full disk is a small file system (`tests/testbed/src/disk.rs`).

use std::fs;
use std::time::Duration;

use ::tests::Cluster;
use ::tests::cluster::{BackgroundWriter, ClusterConfig};
use ::tests::until;
use anyhow::{Context, ensure};
use testbed::disk::TmpfsDisk;

use crate::support::make_leader;

/// Enough for the writes below, in the WAL and in the database.
const DISK_BYTES: u64 = 640 << 20;

/// A timeout that covers an election.
const TIMEOUT: Duration = Duration::from_secs(15);

/// A single member cannot transfer leadership: it rejects writes that need space, serves reads, and continues when
/// space is freed.
#[test]
#[ignore = "make test-interop: needs root"]
fn single_member_survives_full_disk_needs_root() -> anyhow::Result<()> {
    let program = ::tests::ServerBinary::kvorum()?;
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&program, 1))?;
    let disk = TmpfsDisk::mount(&cluster.member(0).dir().join("disk"), DISK_BYTES)?;
    let snapshots = disk.dir().join("snapshots");
    let flags = &mut cluster.member_mut(0).setup.flags;
    flags.push("--data-dir=disk/data".to_owned());
    flags.push("--snapshot-dir=disk/snapshots".to_owned());
    flags.extend(["--snapshot-every=1s", "--snapshot-keep=2"].map(str::to_owned));
    cluster.start_all()?;
    let client = cluster.member(0).client()?;
    let count = || fs::read_dir(&snapshots).map_or(0, Iterator::count);
    ensure!(until(TIMEOUT, || (count() > 0).then_some(())).is_some(), "no snapshot is written");
    let mut acknowledged = 0;
    let put = |number: u32| client.put(&format!("k{number:05}"), &"x".repeat(1000));
    for number in 0..100 {
        put(number)?;
        acknowledged += 1;
    }
    disk.fill()?;
    let refused = until(TIMEOUT, || match put(acknowledged) {
        Ok(_) => {
            acknowledged += 1;
            None
        }
        Err(error) => Some(format!("{error:#}")),
    });
    let refused = refused.context("all writes are accepted")?;
    ensure!(refused.contains("database space exceeded"), "{refused}");
    cluster.member(0).wait_log_text(&["the disk is almost full"])?;
    ensure!(cluster.etcdctl(&[0], &["alarm", "list"])?.is_empty(), "an alarm was raised");
    let check = || -> anyhow::Result<()> {
        let kept = client.get_prefix("k")?.kvs.len();
        ensure!(kept as u32 == acknowledged, "{kept} of {acknowledged} keys exist");
        Ok(())
    };
    check()?;
    cluster.etcdctl(&[0], &["compact", "50"])?;
    cluster.member(0).wait_log_text(&["cannot write an automatic snapshot"])?;
    check()?;
    disk.remove_filler()?;
    let again = until(2 * TIMEOUT, || put(acknowledged).ok());
    ensure!(again.is_some(), "writes are still refused:\n{}", cluster.member(0).log_tail());
    acknowledged += 1;
    let names = || -> Vec<_> {
        fs::read_dir(&snapshots).into_iter().flatten().flatten().map(|file| file.file_name()).collect()
    };
    let before = names();
    let is_newer =
        |name: &std::ffi::OsString| !before.contains(name) && name.to_string_lossy().ends_with(".db");
    ensure!(
        until(2 * TIMEOUT, || names().iter().any(is_newer).then_some(())).is_some(),
        "no snapshot is written again"
    );
    cluster.member_mut(0).kill()?;
    cluster.restart(0)?;
    let kept = cluster.member(0).client()?.get_prefix("k")?.kvs.len();
    ensure!(kept as u32 == acknowledged, "{kept} of {acknowledged} keys exist after a crash");
    cluster.member_mut(0).kill()?;
    drop(disk);
    cluster.mark_passed()
}

/// Three members, the third with its data on a small disk.
fn start_with_one_small_disk() -> anyhow::Result<(Cluster, TmpfsDisk)> {
    let program = ::tests::ServerBinary::kvorum()?;
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&program, 3))?;
    let disk = TmpfsDisk::mount(&cluster.member(2).dir().join("disk"), DISK_BYTES)?;
    // The last `--data-dir` counts.
    cluster.member_mut(2).setup.flags.push("--data-dir=disk/data".to_owned());
    cluster.start_all()?;
    Ok((cluster, disk))
}

/// Writes more data through the first member than fits on the third member's disk. Returns the last number.
fn write_large_values(cluster: &Cluster) -> anyhow::Result<u32> {
    const NUMBERS: u32 = 150;
    let (client, large) = (cluster.member(0).client()?, "x".repeat(1 << 20));
    for number in 1..=NUMBERS {
        client.put("large", &format!("{number} {large}"))?;
    }
    Ok(NUMBERS)
}

/// The last number that was written, as this member has it.
fn read_last_write_number(cluster: &Cluster, number: usize) -> anyhow::Result<u32> {
    let value = cluster.member(number).client()?.get("large")?.context("the large key is there")?;
    value.split(' ').next().unwrap_or_default().parse().context("a number")
}

/// The follower rejects new data, serves reads of what it has, and catches up without a restart.
#[test]
#[ignore = "make test-interop: needs root"]
fn full_follower_blocks_no_writes_and_catches_up_needs_root() -> anyhow::Result<()> {
    let (mut cluster, disk) = start_with_one_small_disk()?;
    if cluster.wait_leader()? == 2 {
        make_leader(&mut cluster, 0)?;
    }
    let writer = BackgroundWriter::start(cluster.member(0).address(), "k", TIMEOUT)?;
    writer.wait_more_writes(50)?;
    disk.fill()?;
    cluster.member(2).wait_log_text(&["the disk is full"])?;
    let written = write_large_values(&cluster)?;
    writer.wait_more_writes(50)?;
    ensure!(cluster.member_mut(2).is_running(), "it ended:\n{}", cluster.member(2).log_tail());
    let known = cluster.etcdctl(&[2], &["get", "k", "--prefix", "--keys-only", "--consistency=s"])?;
    ensure!(!known.is_empty(), "it serves no reads");
    disk.remove_filler()?;
    writer.wait_more_writes(50)?;
    let report = writer.finish()?;
    report.check_no_failures()?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    report.check_no_lost_writes(&cluster.member(2).client()?)?;
    ensure!(read_last_write_number(&cluster, 2)? == written, "{written} was acknowledged");
    cluster.member_mut(2).kill()?;
    drop(disk);
    cluster.mark_passed()
}

/// The leader transfers leadership and rejects writes of its own clients. If it is restarted before space is freed,
/// it exits again without damage.
#[test]
#[ignore = "make test-interop: needs root"]
fn full_leader_transfers_leadership_and_recovers_needs_root() -> anyhow::Result<()> {
    let (mut cluster, disk) = start_with_one_small_disk()?;
    make_leader(&mut cluster, 2)?;
    let writer = BackgroundWriter::start(cluster.member(0).address(), "k", TIMEOUT)?;
    disk.fill()?;
    cluster.wait_leader_among(&[0, 1])?;
    let client = cluster.member(2).client()?;
    let is_refusal = |error: &anyhow::Error| format!("{error:#}").contains("database space exceeded");
    let refused = until(TIMEOUT, || client.put("own", "x").err().filter(is_refusal));
    ensure!(refused.is_some(), "it accepts all writes:\n{}", cluster.member(2).log_tail());
    ensure!(cluster.etcdctl(&[0], &["alarm", "list"])?.is_empty(), "an alarm was raised");
    let written = write_large_values(&cluster)?;
    writer.wait_more_writes(50)?;
    cluster.member_mut(2).kill()?;
    disk.fill()?;
    cluster.spawn_member(2)?;
    let ended = until(4 * TIMEOUT, || (!cluster.member_mut(2).is_running()).then_some(()));
    ensure!(ended.is_some(), "it keeps running on a full disk:\n{}", cluster.member(2).log_tail());
    cluster.member_mut(2).wait_exit()?;
    disk.remove_filler()?;
    cluster.restart(2)?;
    writer.wait_more_writes(50)?;
    let report = writer.finish()?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    report.check_no_lost_writes(&cluster.member(2).client()?)?;
    ensure!(read_last_write_number(&cluster, 2)? == written, "{written} was acknowledged");
    cluster.member_mut(2).kill()?;
    drop(disk);
    cluster.mark_passed()
}
