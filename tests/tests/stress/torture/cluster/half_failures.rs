//! Failures that cause no election: short pauses, slow syncs, slow lookups, a blocked log, and callers that leave.
//! Holders of leases and locks run beside the quiet and the noisy clients, whose history is checked. The clients
//! reach the members directly, or through a proxy.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ::tests::cluster::{
    ClusterConfig, LagInjector, LagKind, LinkState, Proxy, ProxyKind, program_under_test,
};
use ::tests::json::{self, base64};
use ::tests::metrics::metric_sum;
use ::tests::{Cluster, http1, until};
use anyhow::{Context as _, ensure};
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::json;

use super::clients::LoadClients;
use super::endpoints::ClientEndpoints;
use super::lease_holders::{self, RENEW_MARGIN};
use super::lock_holders::LockContention;
use super::noisy_clients::NoisyClientConfig;
use super::{ROUND_TIMEOUT, TortureRun, number_from_env, with_seed};

/// The least number of checked operations of a short run, and the default for a long one.
const OPERATIONS_SHORT: u64 = 1_000;
const OPERATIONS_LONG: u64 = 10_000;
/// The election timeout, in milliseconds. It is long enough for every fault on a busy machine.
pub(super) const ELECTION_MS: u64 = 3000;
/// Each fault must have had an effect after so many attempts.
const CYCLES_MAX: usize = 5;
/// The noisy clients write 150 MiB at most.
const NOISE: NoisyClientConfig = NoisyClientConfig {
    burst: 6,
    bursts_max: 50,
    pause: Duration::from_secs(2),
    timeout: Duration::from_secs(10),
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PartialFailure {
    PausedFollowers,
    PausedLeader,
    PausedFollower,
    SlowSyncs,
    SlowLeaderSyncs,
    /// Followers lose their connections to each other, and have to look up names slowly. Nobody reads the logs.
    SlowLookupsAndBlockedLogs,
}

const ALL: [PartialFailure; 6] = [
    PartialFailure::PausedFollowers,
    PartialFailure::PausedLeader,
    PartialFailure::PausedFollower,
    PartialFailure::SlowSyncs,
    PartialFailure::SlowLeaderSyncs,
    PartialFailure::SlowLookupsAndBlockedLogs,
];

/// What the holders share with the test.
pub(super) struct TortureRunContext {
    pub(super) route: ClientEndpoints,
    pub(super) leader: usize,
    pub(super) members: Vec<SocketAddr>,
    /// The number of holders that have got their leases.
    pub(super) holders: AtomicUsize,
    is_over: AtomicBool,
    /// The total length of the faults that have begun.
    pub(super) fault_ms: AtomicU64,
}

impl TortureRunContext {
    pub(super) fn new(torture: &TortureRun, leader: usize) -> Self {
        Self {
            route: torture.route.clone(),
            leader,
            members: ClientEndpoints::new(&torture.cluster, None).addresses,
            holders: AtomicUsize::new(0),
            is_over: AtomicBool::new(false),
            fault_ms: AtomicU64::new(0),
        }
    }

    pub(super) fn signal_stop(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_active(&self) -> bool {
        !self.is_over.load(Ordering::Relaxed)
    }
}

#[test]
fn leases_and_locks_survive_half_failures_needs_cc() -> anyhow::Result<()> {
    with_seed(|seed| run_torture(seed, OPERATIONS_SHORT, None))
}

#[test]
#[ignore = "make test-full PART=faults: takes long"]
fn leases_and_locks_survive_half_failures_at_length() -> anyhow::Result<()> {
    with_seed(|seed| {
        run_torture(seed, number_from_env("TORTURE_OPERATIONS").unwrap_or(OPERATIONS_LONG), None)
    })
}

pub(super) fn run_torture(seed: u64, operations: u64, proxy: Option<ProxyKind>) -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(
        &ClusterConfig::new(&program_under_test()?, 3)
            .with_links()
            .with_hostnames()
            .on_disk()
            .with_timing(100, ELECTION_MS),
    )?;
    let lag = LagInjector::compile_library(cluster.dir())?;
    (0..3).for_each(|number| lag.set_ld_preload(&mut cluster.member_mut(number).setup));
    let proxy = proxy.map(|kind| Proxy::start_with_cluster(&mut cluster, kind)).transpose()?;
    cluster.start_all()?;
    let leader = cluster.wait_leader()?;
    let mut torture = TortureRun::new(cluster, proxy, seed);
    torture.start_watchers()?;
    let (run, contention) = (&TortureRunContext::new(&torture, leader), &LockContention::default());
    let clients = LoadClients::start(&run.route, &torture.history, &torture.values, seed, false)?;
    let noisy = torture.start_noisy_clients(NOISE)?;
    // A proxy may choose a follower, whose pause would use up a short margin.
    let margin = if run.route.proxy.is_some() { RENEW_MARGIN } else { Duration::from_millis(700) };
    let (renewed, expired) = thread::scope(|scope| {
        let late = scope.spawn(|| lease_holders::run_keep_alive_loop(run, leader, margin));
        let forwarded = scope.spawn(|| lease_holders::run_keep_alive_loop(run, leader + 1, RENEW_MARGIN));
        let dead = scope.spawn(|| lease_holders::grant_and_let_expire(run));
        let lockers: Vec<_> = (0..4)
            .map(|number| scope.spawn(move || contention.lock_and_unlock_repeatedly(run, seed ^ number)))
            .collect();
        let has_failed = || [&late, &forwarded, &dead].iter().any(|holder| holder.is_finished());
        let faulted = cause_faults(&mut torture, run, leader, operations, has_failed);
        run.signal_stop();
        lockers.into_iter().try_for_each(|locker| locker.join().expect("no panic"))?;
        let [late, forwarded, dead] = [late, forwarded, dead].map(|holder| holder.join().expect("no panic"));
        let counts = (late? + forwarded?, dead?);
        faulted.map(|()| counts)
    })?;
    noisy.map_or(Ok(()), |noisy| torture.record_noisy_client_stats(&noisy.finish()?))?;
    // A write that is forwarded into the partition below would keep its memory for longer than `finish` waits.
    clients.stop_and_join()?;
    if run.route.proxy.is_some() {
        contention.check_cancellation(run)?;
    } else {
        check_abandoned_write_is_dropped(&mut torture.cluster)?;
    }
    let (locked, gave_up) = contention.check_no_waiters_left(run)?;
    // Each call for the lock creates and deletes a key, and there is one write after the partition.
    torture.heal_and_check(2 * usize::try_from(locked + gave_up)? + 1)?;
    ensure!(
        renewed > 0 && expired > 0 && locked > 0 && gave_up > 0,
        "a kind of client did nothing: {renewed} renewals, {expired} expiries, {locked} locks, {gave_up} callers left"
    );
    let report = torture.finish()?;
    eprint!("{renewed} renewals, {expired} expiries, {locked} locks, {gave_up} callers left; {report}");
    Ok(())
}

/// Causes each fault until it has shown an effect, and goes on until enough operations were acknowledged.
fn cause_faults(
    torture: &mut TortureRun,
    run: &TortureRunContext,
    leader: usize,
    operations: u64,
    has_failed: impl Fn() -> bool,
) -> anyhow::Result<()> {
    let mut ineffective = ALL.to_vec();
    for (turn, fault) in ALL.iter().cycle().enumerate() {
        if has_failed() || ineffective.is_empty() && torture.history.acknowledged_count() >= operations {
            break;
        }
        ensure!(ineffective.is_empty() || turn < CYCLES_MAX * ALL.len(), "no effect: {ineffective:?}");
        let effect_before = fault.fetch_symptom_metric(run)?;
        fault.inject(&torture.cluster, run, leader, &mut torture.rng)?;
        let (before, began) = (torture.history.acknowledged_count(), Instant::now());
        let has_recovered =
            || torture.history.acknowledged_count() > before + 100 && began.elapsed().as_millis() > 800;
        until(ROUND_TIMEOUT, || has_recovered().then_some(()))
            .with_context(|| format!("stuck after {fault:?}"))?;
        if fault.fetch_symptom_metric(run)?.zip(effect_before).is_none_or(|(after, before)| after > before) {
            ineffective.retain(|other| other != fault);
        }
    }
    Ok(())
}

impl PartialFailure {
    /// A count that the fault raises: of slow syncs, or of lost connections. A pause needs none, as no process can ignore it.
    fn fetch_symptom_metric(self, run: &TortureRunContext) -> anyhow::Result<Option<f64>> {
        let leader = run.members[run.leader];
        Ok(match self {
            Self::SlowSyncs | Self::SlowLeaderSyncs => {
                let request = http1::encode_request("GET", "/metrics", &[], None);
                let page = http1::send_on_new_connection(leader, &request, ROUND_TIMEOUT)?.body_text();
                let within = |seconds| {
                    let series = format!("etcd_disk_wal_fsync_duration_seconds_bucket{{le=\"{seconds}\"}} ");
                    let count = page.lines().find_map(|line| line.strip_prefix(&series)?.parse::<f64>().ok());
                    count.with_context(|| format!("there is no {series}"))
                };
                Some(within("+Inf")? - within("0.512")?)
            }
            Self::SlowLookupsAndBlockedLogs => {
                let lost = |member: &SocketAddr| {
                    metric_sum(*member, "etcd_network_disconnected_peers_total", "").ok()
                };
                Some(run.members.iter().filter_map(lost).sum())
            }
            _ => None,
        })
    }

    fn inject(
        self,
        cluster: &Cluster,
        run: &TortureRunContext,
        leader: usize,
        rng: &mut StdRng,
    ) -> anyhow::Result<()> {
        let (followers, length) = (cluster.other_members(leader), rng.random_range(700..ELECTION_MS / 2));
        let victims = match self {
            Self::PausedFollowers => followers.clone(),
            Self::PausedLeader | Self::SlowLeaderSyncs => vec![leader],
            Self::PausedFollower => vec![followers[rng.random_range(0..2)]],
            Self::SlowSyncs | Self::SlowLookupsAndBlockedLogs => vec![0, 1, 2],
        };
        // A sync that begins at the end of the fault lasts as long again.
        run.fault_ms.fetch_add(2 * length, Ordering::Relaxed);
        for lag in [Duration::from_millis(length), Duration::ZERO] {
            for member in victims.iter().map(|number| cluster.member(*number)) {
                match self {
                    Self::SlowSyncs | Self::SlowLeaderSyncs => member.inject_lag(LagKind::SyncLag, lag)?,
                    Self::SlowLookupsAndBlockedLogs => {
                        member.inject_lag(LagKind::LookupLag, 2 * lag)?;
                        member.inject_lag(LagKind::LogLag, 2 * lag)?;
                        let link = if lag.is_zero() { LinkState::Open } else { LinkState::Cut };
                        cluster.links().set_both_directions(followers[0], followers[1], link);
                    }
                    _ if lag.is_zero() => member.resume()?,
                    _ => member.pause()?,
                }
            }
            // Reason to sleep: this is the length of the fault.
            thread::sleep(lag);
        }
        Ok(())
    }
}

/// Clients of a member without a leader give up, and their writes must not appear when it has one again.
fn check_abandoned_write_is_dropped(cluster: &mut Cluster) -> anyhow::Result<()> {
    let leader = cluster.wait_leader()?;
    let away = cluster.other_members(leader)[0];
    let (address, client) = (cluster.member(away).address(), cluster.member(away).client()?);
    cluster.links().partition(&[away], &cluster.other_members(away), LinkState::Cut);
    until(ROUND_TIMEOUT, || (client.status().ok()?.leader == 0).then_some(()))
        .context("it still has a leader")?;
    let timeout = Duration::from_millis(500);
    ensure!(
        json::call_v3_with_timeout(address, "kv/put", &json!({"key": base64("abandoned/json")}), timeout)
            .is_err()
    );
    ensure!(::tests::Client::with_timeout(address, timeout)?.put("abandoned/grpc", "").is_err());
    // The member has a moment to notice that the second client has left too.
    ensure!(
        json::call_v3_with_timeout(address, "kv/range", &json!({"key": base64("abandoned")}), timeout)
            .is_err()
    );
    cluster.links().heal();
    until(ROUND_TIMEOUT, || client.put("key-later", "").ok()).context("no write after the partition")?;
    let found = client.get_prefix("abandoned/")?.kvs;
    ensure!(found.is_empty(), "abandoned writes came back: {found:?}");
    Ok(())
}
