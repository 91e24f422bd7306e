//! Noisy clients without faults: no request of theirs fails, no lease is lost, and no election takes place. Requests
//! must really wait, and all memory is returned afterwards.

use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use ::tests::cluster::{ClusterConfig, program_under_test};
use ::tests::metrics::queues;
use ::tests::{Cluster, json, until};
use anyhow::{Context as _, ensure};
use rand::RngExt as _;
use serde_json::json;

use super::clients::LoadClients;
use super::half_failures::{ELECTION_MS, TortureRunContext};
use super::lease_holders::{self, TTL};
use super::noisy_clients::{NoisyClientConfig, NoisyClients};
use super::{ROUND_TIMEOUT, TortureRun, number_from_env, with_seed};

/// A burst has 40 MiB, which is more than one connection may upload at once.
const LOAD: NoisyClientConfig = NoisyClientConfig {
    burst: 80,
    bursts_max: 3,
    pause: Duration::from_millis(400),
    timeout: Duration::from_mins(1),
};
/// The least number of operations of the quiet clients in a round.
const OPERATIONS: u64 = 1_000;

#[test]
fn noisy_clients_cause_no_error_no_lost_lease_and_no_election() -> anyhow::Result<()> {
    run_seeded_torture(1)
}

#[test]
#[ignore = "make test-full PART=overload: takes long"]
fn noisy_clients_cause_no_harm_at_length() -> anyhow::Result<()> {
    run_seeded_torture(number_from_env("TORTURE_ROUNDS").unwrap_or(6))
}

fn run_seeded_torture(rounds: u64) -> anyhow::Result<()> {
    with_seed(|seed| run_torture(seed, rounds))
}

fn run_torture(seed: u64, rounds: u64) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(
        &ClusterConfig::new(&program_under_test()?, 3).with_links().on_disk().with_timing(100, ELECTION_MS),
    )?;
    let leader = cluster.wait_leader()?;
    let term = cluster.member(leader).client()?.status()?.raft_term;
    let mut torture = TortureRun::new(cluster, None, seed);
    torture.start_watchers()?;
    for number in 1..=rounds {
        run_round(&mut torture, leader).with_context(|| format!("round {number} of {rounds}"))?;
        for member in 0..3 {
            let now = torture.cluster.member(member).client()?.status()?.raft_term;
            ensure!(
                now == term,
                "there was an election in round {number}: the term is {now}, and was {term}"
            );
        }
    }
    eprint!("{}", torture.finish()?);
    Ok(())
}

fn run_round(torture: &mut TortureRun, leader: usize) -> anyhow::Result<()> {
    let run = &TortureRunContext::new(torture, leader);
    let waited = || -> anyhow::Result<Vec<f64>> {
        run.members
            .iter()
            .map(|member| queues::queue_metric(*member, "wait_seconds_count", "large-responses"))
            .collect()
    };
    let (waited_before, goal) = (waited()?, torture.history.acknowledged_count() + OPERATIONS);
    let (history, values, seed) = (&torture.history, &torture.values, torture.rng.random());
    let clients = LoadClients::start(&run.route, history, values, seed, false)?;
    let noisy = NoisyClients::start(&run.members, history, values, seed, LOAD)?;
    let is_complete = |began: Instant| {
        let counts = noisy.stats();
        // In a shorter round, a lease would survive without its keep-alives.
        began.elapsed() > TTL * 3 / 2
            && history.acknowledged_count() >= goal
            && counts.writes == LOAD.burst * LOAD.bursts_max
            && !counts.stalls.contains(&0)
            && waited().is_ok_and(|now| now.iter().zip(&waited_before).all(|(now, before)| now > before))
    };
    let (completed, renewed) = thread::scope(|scope| {
        // Like etcd's client, the holders renew after a third of the TTL.
        let hold = |member| scope.spawn(move || lease_holders::run_keep_alive_loop(run, member, TTL * 2 / 3));
        let holders: Vec<_> = (0..run.members.len()).map(hold).collect();
        let have_leases = || (run.holders.load(Ordering::Relaxed) == holders.len()).then(Instant::now);
        let completed = until(ROUND_TIMEOUT, have_leases).and_then(|began| {
            until(ROUND_TIMEOUT, || (noisy.stats().errors > 0 || is_complete(began)).then_some(()))
        });
        run.signal_stop();
        let renewed = holders.into_iter().map(|holder| holder.join().expect("no panic"));
        (completed, renewed.collect::<anyhow::Result<Vec<_>>>())
    });
    let counts = noisy.finish()?;
    clients.stop_and_join()?;
    ensure!(counts.errors == 0, "requests have failed: {counts:?}");
    completed.with_context(|| {
        format!("incomplete: {counts:?}; waited: {:?}, before: {waited_before:?}", waited())
    })?;
    ensure!(!renewed?.contains(&0), "no lease was renewed in time at some member");
    torture.record_noisy_client_stats(&counts)?;
    torture.heal_and_check(0)?;
    // The watchers have received everything, so the history can go.
    let revision =
        torture.cluster.member(leader).client()?.get_prefix("none")?.header.context("no header")?.revision;
    json::call_v3(run.members[leader], "kv/compaction", &json!({"revision": revision})).map(drop)
}
