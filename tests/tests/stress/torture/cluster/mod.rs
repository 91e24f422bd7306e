//! Three processes under load, while members are killed, paused and disconnected. Every response is recorded and
//! checked, and after each round all members must have the same data. Noisy clients take part, and the members must
//! have got all their memory back in the end.
//!
//! `TORTURE_ROUNDS` and `TORTURE_OPERATIONS` set the length of the run (`make torture`). `TORTURE_SEED` repeats the
//! random choices of a run, but not its timing. `CLUSTER_OF=etcd` tests etcd.

mod clients;
mod endpoints;
mod events;
#[cfg(test)]
mod events_tests;
pub(super) mod faults;
mod half_failures;
mod history;
mod lease_holders;
mod linearizability;
#[cfg(test)]
mod linearizability_tests;
mod lock_holders;
mod lost_volumes;
mod noisy_clients;
mod outages;
mod overload;
mod proxies;
mod small_machines;
mod switchover;
mod v2;
mod v2_locks;
mod v2_reads;
mod v2_watcher;
mod watchers;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, Proxy, ProxyKind, is_etcd, program_under_test};
use ::tests::metrics::queues;
use ::tests::{Cluster, until};
use anyhow::{Context, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use self::clients::LoadClients;
use self::endpoints::ClientEndpoints;
use self::faults::Fault;
use self::history::History;
use self::linearizability::{check_linearizable, check_with_other_writers};
use self::noisy_clients::{NoisyClientConfig, NoisyClientStats, NoisyClients};
use self::watchers::Watchers;
use super::{number_from_env, with_seed};

/// Default number of rounds, and of successful operations in all rounds.
const ROUNDS: u64 = 6;
const OPERATIONS: u64 = 6_000;

/// Timeout for the operations of one round.
const ROUND_TIMEOUT: Duration = Duration::from_mins(2);

/// The noisy clients write 9 MiB in a round at most.
const NOISE: NoisyClientConfig = NoisyClientConfig {
    burst: 6,
    bursts_max: 3,
    pause: Duration::from_millis(700),
    timeout: Duration::from_secs(3),
};

/// Behind a proxy, a list has 1 MiB, because each byte is copied three times as often.
const NOISE_BEHIND_PROXY: NoisyClientConfig = NoisyClientConfig {
    burst: 2,
    bursts_max: 1,
    pause: Duration::from_secs(1),
    timeout: Duration::from_secs(5),
};

/// State that is used in all rounds.
struct TortureRun {
    proxy: Option<Proxy>,
    cluster: Cluster,
    route: ClientEndpoints,
    rng: StdRng,
    history: Arc<History>,
    values: Arc<AtomicU64>,
    v2_numbers: Arc<AtomicU64>,
    v2_acknowledged: BTreeMap<String, u64>,
    /// Watchers that run during all rounds. Some tests have none.
    watchers: Option<Watchers>,
    /// The numbers of lists and writes of noisy clients that have succeeded.
    noisy_lists: usize,
    noisy_writes: usize,
    report: String,
}

#[test]
fn three_members_survive_random_faults() {
    let seed = super::seed();
    let rounds = number_from_env("TORTURE_ROUNDS").unwrap_or(ROUNDS);
    let operations = number_from_env("TORTURE_OPERATIONS").unwrap_or(OPERATIONS);
    let result = TortureRun::start(seed).and_then(|mut torture| {
        torture.start_watchers()?;
        let ran = (1..=rounds).try_for_each(|round| {
            torture.run_round(operations / rounds).with_context(|| format!("round {round} of {rounds}"))
        });
        if ran.is_err() {
            eprintln!("{}", torture.report);
        }
        ran.and_then(|()| torture.finish())
    });
    match result {
        Ok(report) => eprint!("{report}"),
        Err(error) => panic!("TORTURE_SEED={seed}: {error:#}"),
    }
}

/// Maximum number of attempts to provoke a stale read by isolating a member.
const PARTITIONS_MAX: usize = 5;

#[test]
fn checker_detects_stale_serializable_reads() {
    let caught = detects_stale_reads().unwrap_or_else(|error| panic!("{error:#}"));
    assert!(
        caught,
        "serializable reads were accepted as linearizable, although a member was isolated {PARTITIONS_MAX} times"
    );
}

fn detects_stale_reads() -> anyhow::Result<bool> {
    let mut torture = TortureRun::start(1)?;
    let mut caught = false;
    for partition in 0..PARTITIONS_MAX {
        let seed = torture.rng.random();
        let clients = LoadClients::start(&torture.route, &torture.history, &torture.values, seed, true)?;
        torture.wait_acknowledged_operations(torture.history.acknowledged_count() + 100)?;
        Fault::Partition.inject(&mut torture.cluster, &mut torture.rng)?;
        torture.cluster.wait_ready()?;
        clients.stop_and_join()?;
        if let Err(error) = check_linearizable(&torture.history.operations()) {
            eprintln!("found after {} partitions: {error:#}", partition + 1);
            caught = true;
            break;
        }
    }
    torture.cluster.mark_passed()?;
    Ok(caught)
}

impl TortureRun {
    fn start(seed: u64) -> anyhow::Result<Self> {
        let cluster = Cluster::start(
            &ClusterConfig::new(&program_under_test()?, 3).with_links().on_disk().with_timing(50, 500),
        )?;
        Ok(Self::new(cluster, None, seed))
    }

    fn new(cluster: Cluster, proxy: Option<Proxy>, seed: u64) -> Self {
        Self {
            route: ClientEndpoints::new(&cluster, proxy.as_ref()),
            proxy,
            cluster,
            rng: StdRng::seed_from_u64(seed),
            history: Arc::new(History::new()),
            values: Arc::default(),
            v2_numbers: Arc::default(),
            v2_acknowledged: BTreeMap::new(),
            watchers: None,
            noisy_lists: 0,
            noisy_writes: 0,
            report: String::new(),
        }
    }

    /// Starts the watchers, before anything is written.
    fn start_watchers(&mut self) -> anyhow::Result<()> {
        self.watchers = Some(Watchers::start(&self.route)?);
        Ok(())
    }

    fn watchers(&self) -> anyhow::Result<&Watchers> {
        self.watchers.as_ref().context("no watchers")
    }

    /// Starts the noisy clients, if the route carries them. `load` applies without a proxy.
    fn start_noisy_clients(&mut self, load: NoisyClientConfig) -> anyhow::Result<Option<NoisyClients>> {
        let (seed, load) = (self.rng.random(), if self.proxy.is_some() { NOISE_BEHIND_PROXY } else { load });
        let start = || NoisyClients::start(&self.route.addresses, &self.history, &self.values, seed, load);
        self.route.supports_grpc().then(start).transpose()
    }

    /// Causes faults under load until this many more operations have succeeded. Then checks that all data is equal.
    fn run_round(&mut self, operations: u64) -> anyhow::Result<()> {
        self.run_under_load(operations, Self::cause_random_faults)?;
        self.heal_and_check(0)
    }

    /// Runs all clients that the route carries during `faults`, and until this many more operations have succeeded.
    fn run_under_load(
        &mut self,
        operations: u64,
        faults: impl FnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let before = self.history.acknowledged_count();
        let clients = LoadClients::start(&self.route, &self.history, &self.values, self.rng.random(), false)?;
        let noisy = self.start_noisy_clients(NOISE)?;
        let v2_client = self
            .route
            .supports_v2_and_json_api()
            .then(|| v2::BackgroundWriter::start(&self.route, 0, &self.v2_numbers));
        self.wait_acknowledged_operations(before + operations / 4)?;
        faults(self)?;
        self.wait_acknowledged_operations(before + operations)?;
        noisy.map_or(Ok(()), |noisy| self.record_noisy_client_stats(&noisy.finish()?))?;
        clients.stop_and_join()?;
        self.v2_acknowledged
            .extend(v2_client.map(v2::BackgroundWriter::finish).transpose()?.unwrap_or_default());
        Ok(())
    }

    fn cause_random_faults(&mut self) -> anyhow::Result<()> {
        let faults: Vec<Fault> =
            (0..self.rng.random_range(1..4)).map(|_| Fault::random(&mut self.rng)).collect();
        write!(self.report, "  {faults:?}: ")?;
        for fault in faults {
            fault.inject(&mut self.cluster, &mut self.rng).with_context(|| format!("{fault:?}"))?;
            if self.rng.random_bool(0.7) {
                self.restart_stopped_members()?;
            }
            // The next fault may occur while members recover from the last one, but all must be running.
            if !(0..self.cluster.len()).all(|number| self.cluster.member_mut(number).is_running()) {
                self.restart_stopped_members()?;
            }
        }
        Ok(())
    }

    fn record_noisy_client_stats(&mut self, counts: &NoisyClientStats) -> anyhow::Result<()> {
        let NoisyClientStats { lists, writes, stalls, errors, first_error } = counts;
        (self.noisy_lists, self.noisy_writes) = (self.noisy_lists + lists, self.noisy_writes + writes);
        let first = first_error.as_ref().map_or_default(|error| format!(" (first: {error})"));
        let stalls: usize = stalls.iter().sum();
        Ok(write!(
            self.report,
            "{lists} lists, {writes} large writes, {stalls} stalls, {errors} errors{first}; "
        )?)
    }

    /// Stops the watchers, which are the last clients, and waits until all memory is returned. Returns the report.
    fn finish(self) -> anyhow::Result<String> {
        self.check_proxy_not_bypassed()?;
        self.watchers.map_or(Ok(()), Watchers::finish)?;
        ensure!(
            self.noisy_lists > 0 && self.noisy_writes > 0 || !self.route.supports_grpc(),
            "the noisy clients did nothing:\n{}",
            self.report
        );
        if !is_etcd(&self.cluster.settings().program) {
            (0..self.cluster.len())
                .try_for_each(|number| queues::wait_idle(self.cluster.member(number).address()))?;
        }
        drop(self.proxy);
        self.cluster.mark_passed()?;
        Ok(self.report)
    }

    /// Fails if there is a proxy, and operations have gone around it. Only the proxy sends to the members' links.
    fn check_proxy_not_bypassed(&self) -> anyhow::Result<()> {
        /// Each request has at least two frame headers, the prefix of a message, and a key.
        const REQUEST_BYTES_MIN: u64 = 30;
        let Some(proxy) = &self.proxy else { return Ok(()) };
        let (operations, forwarded) = (self.history.acknowledged_count(), proxy.forwarded_count()?);
        let expected = if proxy.kind == ProxyKind::Gateway { clients::CLIENTS as u64 } else { operations };
        let bytes = self.cluster.links().non_member_bytes();
        ensure!(
            forwarded >= expected && bytes >= operations * REQUEST_BYTES_MIN,
            "for {operations} operations, the proxy counts {forwarded}, and has sent {bytes} bytes"
        );
        Ok(())
    }

    /// Waits until this many operations have succeeded in all. Fails if a thousand take too long.
    fn wait_acknowledged_operations(&self, goal: u64) -> anyhow::Result<()> {
        while self.history.acknowledged_count() < goal {
            let next = goal.min(self.history.acknowledged_count() + 1000);
            until(ROUND_TIMEOUT, || (self.history.acknowledged_count() >= next).then_some(())).with_context(
                || {
                    format!(
                        "{} operations succeeded within {ROUND_TIMEOUT:?}, not {next}",
                        self.history.acknowledged_count()
                    )
                },
            )?;
        }
        Ok(())
    }

    fn restart_stopped_members(&mut self) -> anyhow::Result<()> {
        for number in 0..self.cluster.len() {
            if self.cluster.member(number).pid().is_none() {
                self.cluster.spawn_member(number)?;
            }
            let member = self.cluster.member_mut(number);
            ensure!(member.is_running(), "{} has exited:\n{}", member.setup.name, member.log_tail());
        }
        Ok(())
    }

    fn heal_and_check(&mut self, other_revisions: usize) -> anyhow::Result<()> {
        self.restart_stopped_members()?;
        self.cluster.links().heal();
        self.cluster.wait_ready()?;
        let members: Vec<usize> = (0..self.cluster.len()).collect();
        let (revision, hash) = self.cluster.wait_equal_hashes(&members)?;
        let v2_keys = v2::check_members_have_same_keys(&self.cluster, &self.v2_acknowledged)?;
        let operations = self.history.operations();
        let stats = check_with_other_writers(&operations, other_revisions)
            .context("the history is not linearizable")?;
        let watched = self
            .watchers
            .as_ref()
            .map(|watchers| watchers.check_received_events(revision, &operations))
            .transpose();
        let resumed = watched.context("a watcher received wrong events")?.unwrap_or_default();
        writeln!(
            self.report,
            "{} writes, {} reads, {} unknown ({} turned up); revision {revision}, hash {hash:08x}, {v2_keys} v2 keys; watchers \
             resumed {resumed} times",
            stats.writes, stats.reads, stats.unknown, stats.observed_unknown
        )?;
        Ok(())
    }
}
