//! Clients keep running across a recovery that loses acknowledged writes, and end up agreeing with the store.
//!
//! In each test the first member is cut off, the other two accept writes and are lost, and the first one is recovered.
//! `sites` has the same clients at a cluster with a standby site, and `v2_queue` recovers from a queue that fills the memory.
//! `restore` goes back to a backup instead.

mod api_server;
mod locks;
mod patroni;
mod restore;
mod sites;
mod v2_queue;
mod v2_waiter;

use std::net::SocketAddr;
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, LinkState};
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context as _, ensure};

const TIMEOUT: Duration = Duration::from_mins(3);
const SURVIVOR: usize = 0;
const LOST: [usize; 2] = [1, 2];
/// Revisions and v2 indexes are above this after the recovery.
const JUMP: u64 = 1_000_000_000;

fn cluster_config() -> anyhow::Result<ClusterConfig> {
    Ok(ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_links())
}

fn addresses(cluster: &Cluster) -> Vec<SocketAddr> {
    (0..cluster.len()).map(|number| cluster.member(number).address()).collect()
}

/// From now on, the survivor misses every write.
fn cut_off_survivor(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.links().partition(&[SURVIVOR], &LOST, LinkState::Cut);
    // While it still leads, it would put a write into its log, and a recovery keeps the whole log.
    wait_survivor_has_no_leader(cluster)?;
    wait("the majority serves", || LOST.iter().all(|number| cluster.member(*number).is_healthy()))
}

/// Kills the majority, and recovers the survivor.
fn lose_majority_and_recover(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.kill_members(&LOST)?;
    recover_survivor(cluster)
}

fn recover_survivor(cluster: &mut Cluster) -> anyhow::Result<()> {
    if cluster.member(SURVIVOR).pid().is_none() {
        cluster.spawn_member(SURVIVOR)?;
    }
    wait_survivor_has_no_leader(cluster)?;
    let output = cluster.member(SURVIVOR).recover(&["--lost=m2,m3", "--yes"])?;
    ensure!(output.status.success(), "the recovery fails: {output:?}");
    cluster.member_mut(SURVIVOR).wait_ready()
}

fn wait_survivor_has_no_leader(cluster: &Cluster) -> anyhow::Result<()> {
    let survivor = cluster.member(SURVIVOR);
    let has_no_leader = || survivor.peer_status().is_ok_and(|status| status["leaderUrls"][0].is_null());
    wait("the survivor runs without a leader", || survivor.has_started_raft() && has_no_leader())
}

fn wait(what: &str, mut is_true: impl FnMut() -> bool) -> anyhow::Result<()> {
    until(TIMEOUT, || is_true().then_some(())).with_context(|| format!("timeout while waiting until {what}"))
}
