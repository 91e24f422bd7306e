//! Switchovers between two sites of three members, 80 ms apart, with TLS and users. All kinds of clients use both sites
//! meanwhile, and every response is checked. Without faults, no request may fail, no watch may break, and no lease may be
//! lost. `TORTURE_ROUNDS` sets the number of switchovers.

mod faults;
mod steps;
mod tunnel;
mod users;

use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::cluster::sites::{self, EAST, WEST};
use ::tests::metrics::queues;
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context as _, ensure};
use rand::RngExt as _;

use self::faults::FaultySwitchovers;
use super::clients::LoadClients;
use super::endpoints::AllowedFailures;
use super::half_failures::{ELECTION_MS, TortureRunContext};
use super::lease_holders::{self, RENEW_MARGIN};
use super::lock_holders::LockContention;
use super::v2_watcher::V2Watcher;
use super::watchers::Watchers;
use super::{ROUND_TIMEOUT, TortureRun, number_from_env, v2, with_seed};

const SWITCHOVERS: u64 = 20;
const ROUND_TRIP: Duration = Duration::from_millis(80);
/// A member has ten heartbeats to connect to another, which takes several round trips.
const HEARTBEAT_MS: u64 = 200;
/// Without it, the clients at the active site would take the processor from those that wait for the link.
const CLIENT_PAUSE: Duration = Duration::from_millis(20);
/// The operations that must succeed before and after each switchover.
const OPERATIONS_BETWEEN: u64 = 50;
/// One switchover in this many must carry over the expiry of a lease, which takes its TTL.
const EXPIRY_EVERY: u64 = 10;
/// The members in the order of the clients' addresses: the next one is always at the other site.
const ALTERNATING: [usize; 6] = [0, 3, 1, 4, 2, 5];

/// A site and its members.
#[derive(Clone, Copy, Debug)]
struct Site {
    name: &'static str,
    members: [usize; 3],
}

const SITES: [Site; 2] = [Site { name: EAST, members: [0, 1, 2] }, Site { name: WEST, members: [3, 4, 5] }];

impl Site {
    fn other(self) -> Self {
        SITES[usize::from(self.name == EAST)]
    }
}

#[test]
fn switchover_fails_no_request() -> anyhow::Result<()> {
    with_seed(|seed| run_without_faults(seed, 1))
}

#[test]
#[ignore = "make test-full PART=sites: takes long"]
fn switchovers_fail_no_request_at_length() -> anyhow::Result<()> {
    with_seed(|seed| run_without_faults(seed, number_from_env("TORTURE_ROUNDS").unwrap_or(SWITCHOVERS)))
}

#[test]
#[ignore = "make test-full PART=sites: takes long"]
fn switchovers_survive_kills_and_cuts_at_every_step() -> anyhow::Result<()> {
    let count = number_from_env("TORTURE_ROUNDS").unwrap_or(SWITCHOVERS);
    with_seed(|seed| {
        let mut torture = start(seed, AllowedFailures::All)?;
        let mut switchovers = FaultySwitchovers::new(&mut torture)?;
        run_under_load(torture, |torture, run| {
            let mut number = 0;
            while number < count || !switchovers.has_hit_every_step() {
                number += 1;
                run_round(torture, run, number, |torture| switchovers.switch_over(torture))?;
            }
            eprintln!("{number} switchovers; {}", switchovers.summary());
            Ok(())
        })
    })
}

fn run_without_faults(seed: u64, count: u64) -> anyhow::Result<()> {
    run_under_load(start(seed, AllowedFailures::None)?, |torture, run| {
        (1..=count).try_for_each(|number| {
            run_round(torture, run, number, |torture| {
                let (target, at) =
                    (SITES[number as usize % 2], torture.rng.random_range(0..ALTERNATING.len()));
                sites::wait_healthy(&torture.cluster, &ALTERNATING)?;
                sites::promote(&torture.cluster, at, target.name, &[users::AS_ROOT])?;
                sites::wait_active(&torture.cluster, &ALTERNATING, target.name)
            })
        })
    })
}

fn start(seed: u64, failures: AllowedFailures) -> anyhow::Result<TortureRun> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 3)
        .with_links()
        .with_tls()
        .with_timing(HEARTBEAT_MS, ELECTION_MS)
        .with_flags(&["--client-cert-auth", "--trusted-ca-file=../certs/ca.pem", "--bcrypt-cost=4"]);
    let mut cluster = sites::start_east(&config)?;
    let west = sites::prepare_standby(&mut cluster, WEST, 3)?;
    cluster.links().set_round_trip(&SITES[0].members, &west, ROUND_TRIP);
    // The standby gets the users with its first copy.
    users::enable(&cluster)?;
    sites::start_standby(&mut cluster, &west)?;
    let tunnels = ALTERNATING.iter().map(|number| open_tunnel(&cluster, *number));
    let addresses = tunnels.collect::<anyhow::Result<_>>()?;
    let mut torture = TortureRun::new(cluster, None, seed);
    (torture.route.addresses, torture.route.failures, torture.route.pause) =
        (addresses, failures, CLIENT_PAUSE);
    torture.start_watchers()?;
    Ok(torture)
}

fn open_tunnel(cluster: &Cluster, number: usize) -> anyhow::Result<std::net::SocketAddr> {
    tunnel::open(cluster.member(number).setup.tls.as_ref().context("the member has no TLS")?)
}

/// Makes one switchover, after which the clients must go on.
fn run_round(
    torture: &mut TortureRun,
    run: &TortureRunContext,
    number: u64,
    switch_over: impl FnOnce(&mut TortureRun) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let switched = if number.is_multiple_of(EXPIRY_EVERY) {
        lease_holders::check_expiry_after(run, || switch_over(torture))
    } else {
        switch_over(torture)
    };
    switched.and_then(|()| wait_progress(torture)).with_context(|| format!("switchover {number}"))
}

fn wait_progress(torture: &TortureRun) -> anyhow::Result<()> {
    torture.wait_acknowledged_operations(torture.history.acknowledged_count() + OPERATIONS_BETWEEN)
}

/// Runs all clients during `action`, and then checks everything.
fn run_under_load(
    mut torture: TortureRun,
    action: impl FnOnce(&mut TortureRun, &TortureRunContext) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (run, contention) = (&TortureRunContext::new(&torture, 0), &LockContention::default());
    let ran = run_clients(&mut torture, run, contention, action);
    let checked = ran.and_then(|()| check_results(&mut torture, run, contention));
    eprint!("{}", torture.report);
    checked?;
    torture.watchers.map_or(Ok(()), Watchers::finish)?;
    run.members.iter().try_for_each(|member| queues::wait_idle(*member))?;
    torture.cluster.mark_passed()
}

fn run_clients(
    torture: &mut TortureRun,
    run: &TortureRunContext,
    contention: &LockContention,
    action: impl FnOnce(&mut TortureRun, &TortureRunContext) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (seed, waiters) = (torture.rng.random::<u64>(), [0, 0].map(V2Watcher::starting_after_index));
    let clients = LoadClients::start(&run.route, &torture.history, &torture.values, seed, false)?;
    let v2_writers = [0, 1].map(|first| v2::BackgroundWriter::start(&run.route, first, &torture.v2_numbers));
    let hold_leases = |member| {
        let renewed = if run.route.allows_no_failure() {
            lease_holders::run_keep_alive_loop(run, member, RENEW_MARGIN)?
        } else {
            lease_holders::renew_at_any_member(run, member)?
        };
        ensure!(renewed > 0, "a holder has renewed no lease");
        Ok(())
    };
    let log_in = || {
        ensure!(users::log_in_repeatedly(run)? > 0, "no login has succeeded");
        Ok(())
    };
    thread::scope(|scope| {
        let mut threads = vec![scope.spawn(log_in)];
        threads.extend((0..ALTERNATING.len()).map(|member| scope.spawn(move || hold_leases(member))));
        threads.extend(
            (0..3).map(|one| scope.spawn(move || contention.lock_and_unlock_repeatedly(run, seed ^ one))),
        );
        threads.extend(
            waiters.iter().zip(0..).map(|(waiter, at)| scope.spawn(move || waiter.receive_events(run, at))),
        );
        let have_begun = || {
            let (locked, gave_up) = contention.locked_and_abandoned_counts();
            run.holders.load(Ordering::Relaxed) == ALTERNATING.len() && locked > 0 && gave_up > 0
        };
        let acted = until(ROUND_TIMEOUT, || have_begun().then_some(()))
            .context("the holders get no leases or locks")
            .and_then(|()| wait_progress(torture))
            .and_then(|()| action(torture, run));
        let written = v2_writers.map(v2::BackgroundWriter::finish).into_iter().try_for_each(|keys| {
            torture.v2_acknowledged.extend(keys?);
            anyhow::Ok(())
        });
        let mut errors = vec![clients.stop_and_join(), written, acted];
        if errors.iter().all(Result::is_ok) && !threads.iter().any(thread::ScopedJoinHandle::is_finished) {
            errors.extend(waiters.iter().map(|waiter| waiter.check_no_key_missed(&torture.v2_acknowledged)));
        }
        run.signal_stop();
        errors.extend(threads.into_iter().map(|thread| thread.join().expect("no panic")));
        let errors: Vec<String> =
            errors.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
        ensure!(errors.is_empty(), "{}", errors.join("\n"));
        Ok(())
    })
}

fn check_results(
    torture: &mut TortureRun,
    run: &TortureRunContext,
    contention: &LockContention,
) -> anyhow::Result<()> {
    users::check_enforced_and_disable(&torture.cluster)?;
    let (locked, gave_up) = contention.check_no_waiters_left(run)?;
    eprintln!("{locked} locks, {gave_up} callers left");
    // Each call for the lock creates and deletes a key.
    torture.heal_and_check(2 * usize::try_from(locked + gave_up)?)
}
