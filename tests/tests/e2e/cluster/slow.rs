//! A slow disk: its member lags behind, even as the leader, but nothing waits for it while a majority has faster
//! disks.

use std::time::Duration;

use ::tests::cluster::{Lag, Settings, Writer};
use ::tests::{Cluster, http1};
use anyhow::{Context, ensure};

/// A timeout that covers an election.
const LONG: Duration = Duration::from_secs(15);
/// Delay of each sync.
const LAG: Duration = Duration::from_millis(200);
/// Number of sequential writes by one client.
const WRITES: u64 = 200;

/// Three members, the last one with a slow disk.
fn with_slow_disk() -> anyhow::Result<Cluster> {
    let program = ::tests::Program::kvorum()?;
    let mut cluster = Cluster::prepare(&Settings::new(&program, 3))?;
    let lag = Lag::build(cluster.folder())?;
    lag.slow_down(&mut cluster.member_mut(2).setup, LAG);
    cluster.start_all()?;
    Ok(cluster)
}

/// How often the slow member has synced its log.
fn syncs(cluster: &Cluster) -> anyhow::Result<u64> {
    let request = http1::request("GET", "/metrics", &[], None);
    let metrics = http1::exchange(cluster.member(2).address(), &request, LONG)?.body_text();
    let count =
        metrics.lines().find_map(|line| line.strip_prefix("etcd_disk_wal_fsync_duration_seconds_count "));
    Ok(count.context("the number of syncs")?.parse()?)
}

fn lead(cluster: &mut Cluster, number: usize) -> anyhow::Result<()> {
    let leader = cluster.wait_leader()?;
    if leader != number {
        let id = format!("{:x}", cluster.member(number).client()?.id()?);
        cluster.etcdctl(&[leader], &["move-leader", &id])?;
    }
    ensure!(cluster.wait_leader()? == number, "leadership was not transferred");
    Ok(())
}

/// Writes through member 0 while `leader` leads. Writes must not wait for the slow disk, and its member must not be
/// considered dead.
fn write_past_the_slow_disk(leader: usize) -> anyhow::Result<()> {
    let mut cluster = with_slow_disk()?;
    lead(&mut cluster, leader)?;
    let term = cluster.member(0).client()?.status()?.raft_term;
    let writer = Writer::start(cluster.member(0).address(), "k", LONG)?;
    let before = syncs(&cluster)?;
    writer.wait_more(WRITES)?;
    let synced = syncs(&cluster)? - before;
    let report = writer.finish()?;
    // The writes are sequential, so each one that waits for the slow disk needs a sync of its own.
    ensure!(synced < WRITES / 2, "{WRITES} writes waited for {synced} syncs of the slow disk");
    report.all_acknowledged()?;
    cluster.wait_equal(&[0, 1, 2])?;
    report.check(&cluster.member(2).client()?)?;
    ensure!(cluster.wait_leader()? == leader, "the slow disk led to another leader");
    ensure!(cluster.member(0).client()?.status()?.raft_term == term, "the slow disk caused elections");
    // It lags behind, and loses nothing when it is killed now.
    cluster.member_mut(2).kill()?;
    cluster.restart(2)?;
    cluster.wait_equal(&[0, 1, 2])?;
    cluster.done()
}

#[test]
fn a_slow_disk_of_a_follower_slows_nobody_needs_cc() -> anyhow::Result<()> {
    write_past_the_slow_disk(0)
}

#[test]
fn a_slow_disk_of_the_leader_slows_nobody_needs_cc() -> anyhow::Result<()> {
    write_past_the_slow_disk(2)
}
