//! A v2 lock has one holder, while the links to the leader delay refreshes for longer than its TTL.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ::tests::cluster::{ClusterConfig, LinkState};
use ::tests::v2::V2Client;
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context as _, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{ROUND_TIMEOUT, with_seed};

const TTL: Duration = Duration::from_secs(2);
/// A client that gets no answer within this time goes on to the next member.
const TIMEOUT: Duration = Duration::from_millis(200);
const PAUSE: Duration = Duration::from_millis(20);
const CLIENTS: u64 = 3;
const DELAYS: usize = 5;

/// A time during which a client was entitled to act as the holder.
#[derive(Debug)]
struct Tenure {
    /// When it was told that it has the lock.
    from: Instant,
    /// A TTL after it sent its last acknowledged refresh, or when it began to release the lock.
    until: Instant,
    unanswered_refreshes: usize,
}

#[test]
fn v2_lock_has_one_holder_on_slow_links() -> anyhow::Result<()> {
    [&[][..], &["--v2-bridge-prefix=/v2/"]]
        .into_iter()
        .try_for_each(|flags| with_seed(|seed| run(seed, flags)))
}

fn run(seed: u64, flags: &[&str]) -> anyhow::Result<()> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_links().with_timing(100, 3000);
    let mut cluster = Cluster::start(&config.with_flags(flags))?;
    let leader = cluster.wait_leader()?;
    let addresses: Vec<SocketAddr> = (0..3).map(|number| cluster.member(number).address()).collect();
    let (is_over, acquired, mut rng) =
        (AtomicBool::new(false), AtomicUsize::new(0), StdRng::seed_from_u64(seed));
    let mut tenures = thread::scope(|scope| {
        let (addresses, is_over, acquired) = (&addresses, &is_over, &acquired);
        let clients: Vec<_> = (0..CLIENTS)
            .map(|number| {
                scope.spawn(move || contend(addresses, seed.wrapping_add(number), is_over, acquired))
            })
            .collect();
        for _ in 0..DELAYS {
            let far = cluster.other_members(leader)[rng.random_range(0..2)];
            cluster.links().set_link_state(far, leader, LinkState::Silent);
            // Reason to sleep: this is the length of the fault.
            thread::sleep(TTL.mul_f64(rng.random_range(1.1..1.5)));
            cluster.links().heal();
        }
        let has_moved = until(ROUND_TIMEOUT, || (acquired.load(Ordering::Relaxed) > 1).then_some(()));
        is_over.store(true, Ordering::Relaxed);
        let tenures: Vec<Tenure> =
            clients.into_iter().flat_map(|client| client.join().expect("no panic")).collect();
        has_moved.map(|()| tenures).context("the lock never changes hands")
    })?;
    // An acquisition that is acknowledged after its TTL entitles to nothing.
    tenures.retain(|tenure| tenure.from < tenure.until);
    tenures.sort_by_key(|tenure| tenure.from);
    for pair in tenures.windows(2) {
        ensure!(pair[0].until <= pair[1].from, "two holders with {flags:?}: {pair:?}");
    }
    ensure!(tenures.iter().any(|tenure| tenure.unanswered_refreshes > 0), "no refresh was delayed");
    cluster.mark_passed()
}

/// Takes the lock, refreshes it at one member after the other for a few TTLs, and releases it.
fn contend(addresses: &[SocketAddr], seed: u64, is_over: &AtomicBool, acquired: &AtomicUsize) -> Vec<Tenure> {
    let (mut v2, mut rng) = (V2Client::new(addresses, TIMEOUT), StdRng::seed_from_u64(seed));
    let (ttl, mut tenures) = (TTL.as_secs().to_string(), Vec::new());
    // Returns when the request was sent, and its status.
    let mut send = |method: &str, condition: &str, form: &[(&str, &str)]| {
        // Reason to sleep: it limits the rate of calls.
        thread::sleep(PAUSE);
        let (sent, response) = (Instant::now(), v2.request(method, &format!("/lock?{condition}"), form));
        if response.is_ok() {
            v2.switch_to_next_member();
        }
        (sent, response.ok().map(|response| response.status))
    };
    while !is_over.load(Ordering::Relaxed) {
        let name = rng.random::<u64>().to_string();
        let (sent, Some(201)) = send("PUT", "prevExist=false", &[("value", &name), ("ttl", &ttl)]) else {
            continue;
        };
        let mut tenure = Tenure { from: Instant::now(), until: sent + TTL, unanswered_refreshes: 0 };
        acquired.fetch_add(1, Ordering::Relaxed);
        let (own, length) = (format!("prevValue={name}"), TTL.mul_f64(rng.random_range(2.0..4.0)));
        // It goes on after a refusal, so that a lock that was lost too early shows as two holders.
        while Instant::now() < tenure.until
            && tenure.from.elapsed() < length
            && !is_over.load(Ordering::Relaxed)
        {
            match send("PUT", &own, &[("ttl", &ttl), ("refresh", "true")]) {
                (sent, Some(200)) => tenure.until = sent + TTL,
                (_, None) => tenure.unanswered_refreshes += 1,
                _ => {}
            }
        }
        tenure.until = tenure.until.min(Instant::now());
        send("DELETE", &own, &[]);
        tenures.push(tenure);
    }
    tenures
}
