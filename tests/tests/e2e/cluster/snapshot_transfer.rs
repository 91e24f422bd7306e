//! The transfer of a snapshot is resumed after the connection broke or the receiving process was killed.

use std::fs;
use std::path::Path;
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, LinkState};
use ::tests::{Cluster, operator_actions, until};
use anyhow::{Context, ensure};
use rand::distr::{Alphanumeric, SampleString as _};

/// Timeout of each step, even on a busy machine.
const TIMEOUT: Duration = Duration::from_mins(1);
/// Number of values. They are random, so that compression hardly reduces them.
const VALUES: usize = 40;
const VALUE_BYTES: usize = 512 << 10;
/// How much must be received before the interruption.
const PARTIAL_BYTES: u64 = 3 << 20;
/// Delay for every 64 KiB: the whole transfer takes about five seconds.
const SLOW_LINK: LinkState = LinkState::Slow(Duration::from_millis(15));

/// A new member that was added but not started, with a slow link to the leader.
struct SlowJoinFixture {
    cluster: Cluster,
    leader: usize,
    newcomer: usize,
}

fn prepare_join() -> anyhow::Result<SlowJoinFixture> {
    let program = ::tests::ServerBinary::kvorum()?;
    let mut cluster = Cluster::start(&ClusterConfig::new(&program, 3).with_links())?;
    let leader = cluster.wait_leader()?;
    let client = cluster.member(leader).client()?;
    for number in 0..VALUES {
        let value = Alphanumeric.sample_string(&mut rand::rng(), VALUE_BYTES);
        client.put(&format!("k{number}"), &value)?;
    }
    let newcomer = operator_actions::register_member(&mut cluster, &[leader], &[])?;
    cluster.links().set_both_directions(leader, newcomer, SLOW_LINK);
    Ok(SlowJoinFixture { cluster, leader, newcomer })
}

impl SlowJoinFixture {
    /// Waits until a part of the snapshot is received, but not all of it.
    fn wait_partial_snapshot(&self) -> anyhow::Result<()> {
        let dir = self.cluster.member(self.newcomer).data_dir().join("member/snap");
        let partial = until(TIMEOUT, || (received_bytes(&dir) >= PARTIAL_BYTES).then_some(()));
        partial.with_context(|| format!("no snapshot arrives\n{}", self.cluster.logs()))?;
        ensure!(!self.new_member_log().contains("fetched a snapshot"), "the transfer was not interrupted");
        Ok(())
    }

    fn new_member_log(&self) -> String {
        self.cluster.member(self.newcomer).log()
    }

    /// Checks that the transfer was resumed and completed.
    fn check_transfer_resumed(mut self) -> anyhow::Result<()> {
        self.cluster.member_mut(self.newcomer).wait_ready()?;
        let log = self.new_member_log();
        let resumed = log.lines().find(|line| line.contains("resuming the transfer of a snapshot"));
        let resumed = resumed.with_context(|| format!("the transfer started from the beginning:\n{log}"))?;
        let there: serde_json::Value = serde_json::from_str(resumed).context("a line of JSON")?;
        let there = there["there"].as_u64().context("how much was there")?;
        ensure!(there >= PARTIAL_BYTES - (1 << 20), "it discarded received data: {resumed}");
        self.cluster.wait_equal_hashes(&[0, 1, 2, self.newcomer])?;
        self.cluster.mark_passed()
    }
}

/// Bytes of snapshots received so far.
fn received_bytes(snap: &Path) -> u64 {
    let dirs = fs::read_dir(snap).into_iter().flatten().flatten();
    let receiving = dirs.filter(|dir| dir.path().extension().is_some_and(|end| end == "recv"));
    let files = receiving.filter_map(|dir| fs::read_dir(dir.path()).ok()).flatten().flatten();
    files.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
}

#[test]
fn transfer_resumes_after_a_broken_connection() -> anyhow::Result<()> {
    let mut join = prepare_join()?;
    join.cluster.spawn_member(join.newcomer)?;
    join.wait_partial_snapshot()?;
    join.cluster.links().set_both_directions(join.leader, join.newcomer, LinkState::Cut);
    join.cluster.member(join.newcomer).wait_log_text(&["the transfer of the snapshot was interrupted"])?;
    join.cluster.links().set_both_directions(join.leader, join.newcomer, LinkState::Open);
    join.check_transfer_resumed()
}

#[test]
fn transfer_resumes_after_the_receiver_is_killed() -> anyhow::Result<()> {
    let mut join = prepare_join()?;
    join.cluster.spawn_member(join.newcomer)?;
    join.wait_partial_snapshot()?;
    join.cluster.member_mut(join.newcomer).kill()?;
    join.cluster.links().set_both_directions(join.leader, join.newcomer, LinkState::Open);
    join.cluster.spawn_member(join.newcomer)?;
    join.check_transfer_resumed()
}
