//! A new member responds to heartbeats while it installs a snapshot for longer than an election timeout. Afterwards
//! it has everything: leases with their keys and remaining time, and the history for watches.

use std::time::Duration;

use ::tests::Cluster;
use ::tests::cluster::{ClusterConfig, LagInjector, LinkState};
use ::tests::{client, operator_actions, until};
use anyhow::{Context, ensure};
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use rand::distr::{Alphanumeric, SampleString as _};
use tokio_stream::StreamExt as _;

use crate::support::make_leader;

/// Timeout of each step, even on a busy machine.
const TIMEOUT: Duration = Duration::from_mins(1);
/// Delay of each sync of the new member. Together, the syncs of an installation take longer than an election timeout.
const SYNC_DELAY: Duration = Duration::from_millis(150);
/// Number of writes. The values are so large that the snapshot takes some time over a slow link.
const VALUES: usize = 20;
const VALUE_BYTES: usize = 256 << 10;
/// Delay for every 64 KiB.
const SLOW_LINK: LinkState = LinkState::Slow(Duration::from_millis(10));
/// In seconds.
const TTL: i64 = 600;

#[test]
fn heartbeats_are_answered_while_a_snapshot_is_installed_needs_cc() -> anyhow::Result<()> {
    let program = ::tests::ServerBinary::kvorum()?;
    let mut cluster = Cluster::start(&ClusterConfig::new(&program, 3).with_links())?;
    let lag = LagInjector::compile_library(cluster.dir())?;
    let leader = cluster.wait_leader()?;
    let lease = write_large_values_and_lease(&cluster, leader)?;
    let newcomer = operator_actions::register_member(&mut cluster, &[leader], &[])?;
    cluster.links().set_both_directions(leader, newcomer, SLOW_LINK);
    lag.delay_syncs(&mut cluster.member_mut(newcomer).setup, SYNC_DELAY);
    cluster.spawn_member(newcomer)?;
    wait_for_log_text(&cluster, newcomer, "fetching a snapshot")?;
    // Three of the four members are a majority, including the new one. If it is silent for an election timeout, the
    // leader has to step down.
    let idle =
        *cluster.other_members(leader).iter().find(|other| **other != newcomer).context("four members")?;
    let term = cluster.member(leader).client()?.status()?.raft_term;
    cluster.member(idle).pause()?;
    cluster.links().set_both_directions(leader, newcomer, LinkState::Open);
    wait_for_log_text(&cluster, newcomer, "fetched a snapshot")?;
    wait_for_log_text(&cluster, newcomer, "it will replace this member's state")?;
    cluster.member_mut(newcomer).wait_ready()?;
    let now = cluster.member(leader).client()?.status()?;
    ensure!(now.raft_term == term, "terms went from {term} to {} during an install", now.raft_term);
    let logged = |text| cluster.member(newcomer).log_line_time(text);
    let took = logged("it will replace this member's state")? - logged("fetched a snapshot")?;
    let election = Duration::from_millis(cluster.settings().election_ms);
    // A busy machine only makes this longer.
    ensure!(took > election, "the installation took only {took:?}, so this run proves nothing");
    cluster.member(idle).resume()?;
    cluster.wait_equal_hashes(&[0, 1, 2, newcomer])?;
    check_leases_and_history(&mut cluster, newcomer, lease)?;
    cluster.mark_passed()
}

/// Writes large values, one of them twice, and a lease with a key.
fn write_large_values_and_lease(cluster: &Cluster, leader: usize) -> anyhow::Result<i64> {
    let client = cluster.member(leader).client()?;
    for number in 0..VALUES {
        client.put(
            &format!("k{}", number % (VALUES - 1)),
            &Alphanumeric.sample_string(&mut rand::rng(), VALUE_BYTES),
        )?;
    }
    let lease = client.grant_lease(TTL)?;
    client.put_with_lease("leased", lease)?;
    Ok(lease)
}

fn wait_for_log_text(cluster: &Cluster, number: usize, words: &str) -> anyhow::Result<()> {
    let output = until(TIMEOUT, || cluster.member(number).log().contains(words).then_some(()));
    output.with_context(|| format!("{words:?} is not in the log\n{}", cluster.logs()))
}

/// Checks that an older lease has its key and most of its time, also after the new member became leader, and that a
/// watch at the new member gets every revision since the first.
fn check_leases_and_history(cluster: &mut Cluster, newcomer: usize, lease: i64) -> anyhow::Result<()> {
    let revision = i64::try_from(VALUES)? + 2;
    let response = client::runtime().block_on(collect_watch_revisions(cluster, newcomer, revision))?;
    ensure!(response == (2..=revision).collect::<Vec<_>>(), "a watch from the beginning got {response:?}");
    let time = |cluster: &Cluster| -> anyhow::Result<()> {
        let id = format!("{lease:x}");
        let output = cluster.etcdctl(&[newcomer], &["lease", "timetolive", &id, "--keys"])?;
        let granted = format!("granted with TTL({TTL}s)");
        ensure!(output.contains(&granted) && output.contains("leased"), "the lease has changed: {output}");
        let left = output.split("remaining(").nth(1).and_then(|rest| rest.split("s)").next());
        let left: i64 = left.with_context(|| output.clone())?.parse()?;
        ensure!(left > TTL / 2 && left <= TTL, "{left} of {TTL} seconds are left: {output}");
        Ok(())
    };
    time(cluster)?;
    make_leader(cluster, newcomer)?;
    time(cluster)?;
    cluster.etcdctl(&[newcomer], &["lease", "revoke", &format!("{lease:x}")])?;
    ensure!(
        cluster.member(newcomer).client()?.get("leased")?.is_none(),
        "the key was not deleted with its lease"
    );
    Ok(())
}

/// The revisions that a watch at this member gets, from the first one to `last`.
async fn collect_watch_revisions(cluster: &Cluster, number: usize, last: i64) -> anyhow::Result<Vec<i64>> {
    let channel = client::lazy_channel(cluster.member(number).address(), TIMEOUT)?;
    let all = WatchCreateRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        start_revision: 1,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(all)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut stream = WatchClient::new(channel).watch(requests).await?.into_inner();
    let mut response = Vec::new();
    while response.last() != Some(&last) {
        let message = stream.message().await?.context("the stream ended")?;
        ensure!(!message.canceled, "canceled: {}", message.cancel_reason);
        response.extend(message.events.into_iter().filter_map(|event| Some(event.kv?.mod_revision)));
    }
    Ok(response)
}
