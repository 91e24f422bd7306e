//! Measures how long a new member needs to catch up with a cluster that has many keys.
//!
//! The keys are written one by one, as in practice, so that etcd has taken the snapshots of its default settings. The
//! new member is added as a learner, then its process starts. It has caught up when its own count and revision, read
//! without the leader, match the leader's. Then it is promoted.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::cases::ClientRouting;
use super::cluster::Cluster;
use super::prefill::KeyPrefill;
use super::server::{MemberConfig, ServerProcess};
use super::systems::ServerProgram;
use crate::call::{self, KeyspaceState, UnaryClient};
use crate::load::LoadReport;
use crate::proc::{self, MemoryUsage};
use crate::workload::LoadKind;

/// A cluster rejects new members in its first five seconds (etcd's strict reconfiguration check).
const RECONFIG_TIMEOUT: Duration = Duration::from_mins(1);
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(10);
/// Time for background work after the keys were written.
const SETTLE_TIME: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const CLIENTS: usize = 256;

/// The results of adding a member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct JoinMeasurement {
    /// tmpfs or disk.
    pub(super) medium: String,
    /// The name of the server program.
    pub(super) system: String,
    /// Number of keys.
    pub(super) keys: u64,
    /// Results of writing the keys.
    pub(super) fill: LoadReport,
    /// The leader's disk usage before the member is added.
    pub(super) leader_disk_bytes: u64,
    /// Time from the start of the new process until it has all keys and the leader's revision.
    pub(super) caught_up_seconds: f64,
    /// Time from the same start until it is a voting member.
    pub(super) voter_seconds: f64,
    /// CPU time of the other members until it has caught up.
    pub(super) others_cpu_seconds: f64,
    /// Its own CPU time until then.
    pub(super) newcomer_cpu_seconds: f64,
    /// Its memory at that time.
    pub(super) newcomer: MemoryUsage,
    /// Its disk usage in bytes at that time.
    pub(super) newcomer_disk_bytes: u64,
    /// The leader's memory at that time.
    pub(super) leader: MemoryUsage,
}

/// Measures how a member joins a cluster of `members` others with `keys` keys.
pub(super) async fn measure_catch_up(
    system: &ServerProgram,
    medium: &str,
    dir: &Path,
    (members, keys): (usize, u64),
    show_progress: bool,
) -> Result<JoinMeasurement> {
    let mut cluster = Cluster::start(system, dir, members).await?;
    let fill = prefill_keys(&cluster, keys, show_progress).await?;
    sleep(SETTLE_TIME).await;
    let leader = &cluster.servers()[cluster.leader().await?.index];
    let authority = leader.client_address();
    let expect = UnaryClient::connect(&authority).await?.count_keys().await?;
    ensure!(expect.keys == keys, "the leader has {} keys, not {keys}", expect.keys);
    let leader_disk_bytes = leader.disk_bytes()?;

    let config = MemberConfig::new("newcomer", &dir.join("newcomer"), None)?;
    let id = retry(RECONFIG_TIMEOUT, async || call::add_learner(&authority, &config.peer_url()).await).await;
    let id = id.context("the new member was rejected")?;
    let before = cluster_cpu_time(&cluster)?;
    let begin = Instant::now();
    let mut newcomer =
        ServerProcess::launch(system, &config, &leader.initial_cluster().with_member(&config))?;
    wait_for_catch_up(&mut newcomer, expect).await?;
    let caught_up = begin.elapsed();
    let others_cpu = cluster_cpu_time(&cluster)?.saturating_sub(before);
    let newcomer_cpu = proc::cpu_time(newcomer.pid())?;
    retry(RECONFIG_TIMEOUT, async || call::promote_learner(&authority, id).await)
        .await
        .context("promotion fails")?;
    let voter = begin.elapsed();
    // Wait until a linearizable read at the new member finds the last key.
    newcomer.wait_for_key(format!("k{:07}", keys - 1).as_bytes()).await?;
    let join = JoinMeasurement {
        medium: medium.to_owned(),
        system: system.name.clone(),
        keys,
        fill,
        leader_disk_bytes,
        caught_up_seconds: caught_up.as_secs_f64(),
        voter_seconds: voter.as_secs_f64(),
        others_cpu_seconds: others_cpu.as_secs_f64(),
        newcomer_cpu_seconds: newcomer_cpu.as_secs_f64(),
        newcomer: newcomer.memory_usage()?,
        newcomer_disk_bytes: newcomer.disk_bytes()?,
        leader: leader.memory_usage()?,
    };
    newcomer.stop().await?;
    cluster.stop().await?;
    Ok(join)
}

async fn prefill_keys(cluster: &Cluster, keys: u64, show_progress: bool) -> Result<LoadReport> {
    let endpoints = cluster.endpoints(ClientRouting::Leader, cluster.leader().await?.index);
    let server_pids = cluster.pids();
    KeyPrefill { kind: LoadKind::FillEach, keys, clients: CLIENTS, endpoints, server_pids, show_progress }
        .run()
        .await
}

/// Repeats a request that is rejected until the cluster is ready for it.
async fn retry<T>(wait_max: Duration, ask: impl AsyncFn() -> Result<T>) -> Result<T> {
    let begin = Instant::now();
    loop {
        match ask().await {
            Err(error) if begin.elapsed() > wait_max => return Err(error),
            Err(_) => sleep(POLL_INTERVAL).await,
            good => return good,
        }
    }
}

async fn wait_for_catch_up(newcomer: &mut ServerProcess, expect: KeyspaceState) -> Result<()> {
    let begin = Instant::now();
    let mut client = None;
    let mut last = None;
    loop {
        if client.is_none() {
            client = UnaryClient::connect(&newcomer.client_address()).await.ok();
        }
        if let Some(connected) = &mut client {
            match connected.count_keys().await {
                Ok(census) if census == expect => return Ok(()),
                Ok(census) => last = Some(census),
                // The new member may reject connections while it starts or installs a snapshot.
                Err(_) => client = None,
            }
        }
        newcomer.check_alive()?;
        ensure!(begin.elapsed() < CATCH_UP_TIMEOUT, "it has {last:?}, expected {expect:?}");
        sleep(POLL_INTERVAL).await;
    }
}

fn cluster_cpu_time(cluster: &Cluster) -> Result<Duration> {
    cluster.pids().into_iter().map(proc::cpu_time).sum()
}
