//! `kvorum recover` or `--force-new-cluster` brings back a cluster that has lost its quorum, and the other members return
//! to it. These tests run with Kvorum only.
//!
//! With the helpers below, the first member survives with the value `first`, and the others had `lost`.

mod backups;
mod choices;
mod clients;
mod copies;
mod force_new_cluster;
mod growth;
mod interruptions;
mod old_site;
mod refusals;
mod restart_in_place;
mod site_failover;
mod survivors;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, Member};
use ::tests::metrics::wait_metric;
use ::tests::revision_clock::ensure_jumped;
use ::tests::{Client, Cluster, until};
use anyhow::{Context as _, ensure};

use crate::cluster::startup::{TIMEOUT, expect_log, expect_value, wait_raft_started, write};

/// No test writes this much, so only a jump leads beyond it.
const WRITES_MAX: i64 = 1_000_000;
const LOST: &str = "--lost=m2,m3";
const RECOVERED: &str = "The cluster is recovered";
const UNCHANGED: &str = "nothing was changed";
/// What a lost member logs while it waits for the operator.
const SUPERSEDED: &str = "Run `kvorum recover --rejoin`";
const NO_SUCCESSOR: &str = "no member of the other side answers";
/// The timeout of a request that must fail, and may get no answer.
const UNANSWERED: Duration = Duration::from_millis(200);

/// Starts a cluster with the value `first`, and waits until its history has an id.
fn start_named(config: &ClusterConfig) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(config)?;
    let all: Vec<_> = (0..cluster.len()).collect();
    all.iter().try_for_each(|number| cluster.member(*number).wait_history_id())?;
    write(&cluster, &all, "first")?;
    Ok(cluster)
}

/// Stops the first member, lets `action` use the other two, and kills them.
fn without_survivor<T>(
    cluster: &mut Cluster,
    action: impl FnOnce(&Cluster) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    cluster.member_mut(0).terminate()?;
    write(cluster, &[1, 2], "lost")?;
    let result = action(cluster)?;
    cluster.kill_members(&[1, 2])?;
    Ok(result)
}

/// Starts a member that cannot get a quorum.
fn start_without_quorum(cluster: &mut Cluster, number: usize) -> anyhow::Result<()> {
    cluster.spawn_member(number)?;
    wait_raft_started(cluster.member(number))
}

/// Three members, of which only the first runs. It has missed a write.
fn lose_quorum(config: &ClusterConfig) -> anyhow::Result<Cluster> {
    let mut cluster = start_named(config)?;
    without_survivor(&mut cluster, |_| Ok(()))?;
    start_without_quorum(&mut cluster, 0)?;
    Ok(cluster)
}

/// The same after the recovery.
fn recovered_cluster(config: &ClusterConfig) -> anyhow::Result<Cluster> {
    let cluster = lose_quorum(config)?;
    recover(cluster.member(0), &[LOST])?;
    expect_value(&cluster, &[0], "first")?;
    Ok(cluster)
}

/// The command must have ended with this status, and have printed these texts. Returns all that it printed.
pub(crate) fn expect_output(output: &Output, status: i32, texts: &[&str]) -> anyhow::Result<String> {
    let printed = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    ensure!(
        output.status.code() == Some(status) && texts.iter().all(|text| printed.contains(text)),
        "expected status {status} and {texts:?}, and got {}:\n{printed}",
        output.status
    );
    Ok(printed)
}

/// Recovers the cluster beside a running member. Returns what the command printed.
pub(crate) fn recover(member: &Member, flags: &[&str]) -> anyhow::Result<String> {
    member.wait_no_leader()?;
    let printed = expect_output(&member.recover(&[flags, &["--yes"]].concat())?, 0, &[RECOVERED])?;
    until(TIMEOUT, || member.is_healthy().then_some(())).context("the recovered member is not healthy")?;
    Ok(printed)
}

pub(crate) fn rejoin(member: &Member) -> anyhow::Result<()> {
    expect_output(&member.recover(&["--rejoin", "--yes"])?, 0, &["fenced-ID"]).map(drop)
}

fn revision(member: &Member) -> anyhow::Result<i64> {
    Ok(member.client()?.get_prefix("key")?.header.context("a header")?.revision)
}

/// The member must serve alone, with this value, after exactly one jump.
fn expect_recovered_once(cluster: &Cluster, number: usize, value: &str) -> anyhow::Result<()> {
    expect_value(cluster, &[number], value)?;
    let member = cluster.member(number);
    ensure_jumped(revision(member)?, cluster.created_at())?;
    assert_eq!(member.recovery_count()?, 1);
    let members = member.client()?.members()?;
    ensure!(members.len() == 1 && !members[0].is_learner, "the members are {members:?}");
    ensure!(!member.data_dir().join("member/recovery-plan").exists(), "the plan is left");
    Ok(())
}

/// A lost member must keep running without serving clients, and with its data in place.
fn expect_superseded(member: &mut Member) -> anyhow::Result<()> {
    expect_log(member, &[SUPERSEDED])?;
    ensure!(member.is_running() && member.is_fenced(), "{} does not wait with a verdict", member.name);
    let read = Client::with_timeout(member.address(), UNANSWERED)?.get_serializable("key");
    ensure!(read.is_err(), "{} serves {read:?}", member.name);
    ensure!(moved_aside(member).is_none(), "{} has moved its data", member.name);
    Ok(())
}

/// The data directory into which the member has moved its old data.
fn moved_aside(member: &Member) -> Option<PathBuf> {
    let is_aside = |path: &Path| path.join("member/fenced").exists();
    fs::read_dir(member.data_dir()).ok()?.flatten().map(|entry| entry.path()).find(|path| is_aside(path))
}

fn wait_moved_aside(member: &Member) -> anyhow::Result<PathBuf> {
    until(TIMEOUT, || moved_aside(member)).with_context(|| format!("{} does not move its data", member.name))
}

fn wait_split_brain(member: &Member) -> anyhow::Result<()> {
    expect_log(member, &["split brain", "recover --rejoin"])?;
    wait_metric(member.address(), "kvorum_split_brain", "", 1.0..).map(drop)
}
