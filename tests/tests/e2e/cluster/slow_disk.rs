//! A slow disk: its member lags behind, even as the leader, but nothing waits for it while a majority has faster
//! disks.

use std::time::Duration;

use ::tests::cluster::{BackgroundWriter, ClusterConfig, LagInjector, LagKind};
use ::tests::metrics::metric_sum;
use ::tests::{Client, Cluster, until};
use anyhow::{Context as _, ensure};
use rustix::process::{Pid, Resource, Rlimit, prlimit};

use crate::support::make_leader;

/// A timeout that covers an election.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Delay of each sync.
const SYNC_DELAY: Duration = Duration::from_millis(200);
/// Number of sequential writes by one client.
const WRITES: u64 = 200;

/// Three members, the last one with a slow disk.
fn start_cluster_with_one_slow_disk() -> anyhow::Result<Cluster> {
    let program = ::tests::ServerBinary::kvorum()?;
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&program, 3))?;
    let lag = LagInjector::compile_library(cluster.dir())?;
    lag.delay_syncs(&mut cluster.member_mut(2).setup, SYNC_DELAY);
    cluster.start_all()?;
    Ok(cluster)
}

/// How often the slow member has synced its WAL.
fn sync_count(cluster: &Cluster) -> anyhow::Result<u64> {
    Ok(metric_sum(cluster.member(2).address(), "etcd_disk_wal_fsync_duration_seconds_count", "")? as u64)
}

/// Writes through member 0 while `leader` leads. Writes must not wait for the slow disk, and its member must not be
/// considered dead.
fn check_writes_skip_slow_disk(leader: usize) -> anyhow::Result<()> {
    let mut cluster = start_cluster_with_one_slow_disk()?;
    make_leader(&mut cluster, leader)?;
    let term = cluster.member(0).client()?.status()?.raft_term;
    let writer = BackgroundWriter::start(cluster.member(0).address(), "k", TIMEOUT)?;
    let before = sync_count(&cluster)?;
    writer.wait_more_writes(WRITES)?;
    let synced = sync_count(&cluster)? - before;
    let report = writer.finish()?;
    // The writes are sequential, so each one that waits for the slow disk needs a sync of its own.
    ensure!(synced < WRITES / 2, "{WRITES} writes waited for {synced} syncs of the slow disk");
    report.check_no_failures()?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    report.check_no_lost_writes(&cluster.member(2).client()?)?;
    ensure!(cluster.wait_leader()? == leader, "the slow disk led to another leader");
    ensure!(cluster.member(0).client()?.status()?.raft_term == term, "the slow disk caused elections");
    // It lags behind, and loses nothing when it is killed now.
    cluster.member_mut(2).kill()?;
    cluster.restart(2)?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    cluster.mark_passed()
}

#[test]
fn slow_follower_disk_delays_no_write_needs_cc() -> anyhow::Result<()> {
    check_writes_skip_slow_disk(0)
}

#[test]
fn slow_leader_disk_delays_no_write_needs_cc() -> anyhow::Result<()> {
    check_writes_skip_slow_disk(2)
}

#[test]
fn reads_that_wait_for_a_slow_disk_end_when_it_fails_needs_cc() -> anyhow::Result<()> {
    // Below the end of the WAL, and above the size of the log output.
    const FILE_BYTES_MAX: u64 = 512 << 10;
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&::tests::ServerBinary::kvorum()?, 3))?;
    LagInjector::compile_library(cluster.dir())?.set_ld_preload(&mut cluster.member_mut(2).setup);
    cluster.start_all()?;
    make_leader(&mut cluster, 0)?;
    cluster.member(2).client()?.put("large", &"v".repeat(1 << 20))?;
    cluster.member(2).inject_lag(LagKind::SyncLag, SYNC_DELAY)?;
    let writer = BackgroundWriter::start(cluster.member(0).address(), "k", TIMEOUT)?;
    let client = Client::with_timeout(cluster.member(2).address(), TIMEOUT)?;
    let before = sync_count(&cluster)?;
    until(TIMEOUT, || sync_count(&cluster).ok().filter(|count| *count >= before + 2))
        .context("no more syncs")?;
    let pid =
        Pid::from_raw(cluster.member(2).pid().context("it runs")?.try_into()?).context("a process id")?;
    prlimit(
        Some(pid),
        Resource::Fsize,
        Rlimit { current: Some(FILE_BYTES_MAX), maximum: Some(FILE_BYTES_MAX) },
    )?;

    // The member is still in a sync, and will fail to write these entries.
    writer.wait_more_writes(2)?;
    ensure!(client.get("absent").is_err(), "it has answered without the latest writes");
    let status = cluster.member_mut(2).wait_exit()?;
    let log = cluster.member(2).log();
    ensure!(status.code() == Some(1) && log.contains("File too large"), "{status}: {log}");
    ensure!(!log.contains("requests did not finish in time"), "{log}");
    let report = writer.finish()?;
    cluster.member(2).inject_lag(LagKind::SyncLag, Duration::ZERO)?;
    cluster.restart(2)?;
    report.check_no_lost_writes(&cluster.member(2).client()?)?;
    cluster.mark_passed()
}
