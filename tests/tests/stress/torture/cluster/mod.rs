//! Three processes under load, while members are killed, paused and disconnected. Every response is recorded and
//! checked, and after each round all members must have the same data. Noisy clients take part, and the members must
//! have got all their memory back in the end.
//!
//! `TORTURE_ROUNDS` and `TORTURE_OPERATIONS` set the length of the run (`make torture`). `TORTURE_SEED` repeats the
//! random choices of a run, but not its timing. `CLUSTER_OF=etcd` tests etcd.

mod check;
#[cfg(test)]
mod check_tests;
mod clients;
mod events;
#[cfg(test)]
mod events_tests;
pub(super) mod faults;
mod half_failures;
mod history;
mod lease_holders;
mod lock_holders;
mod noisy_clients;
mod outages;
mod overload;
mod proxies;
mod route;
mod v2;
mod v2_waiter;
mod watchers;

use std::collections::BTreeMap;
use std::env;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use ::tests::cluster::{Proxy, ProxyKind, Settings, is_etcd, program};
use ::tests::{Cluster, queues, until};
use anyhow::{Context, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use self::check::{check, check_beside};
use self::clients::Clients;
use self::faults::Fault;
use self::history::History;
use self::noisy_clients::{Counts, Load, NoisyClients};
use self::route::Route;
use self::watchers::Watchers;

/// Default number of rounds, and of successful operations in all rounds.
const ROUNDS: u64 = 6;
const OPERATIONS: u64 = 6_000;

/// Timeout for the operations of one round.
const ROUND_WITHIN: Duration = Duration::from_mins(2);

/// The noisy clients write 9 MiB in a round at most.
const NOISE: Load =
    Load { burst: 6, bursts_max: 3, pause: Duration::from_millis(700), timeout: Duration::from_secs(3) };

/// Behind a proxy, a list has 1 MiB, because each byte is copied three times as often.
const NOISE_BEHIND_PROXY: Load =
    Load { burst: 2, bursts_max: 1, pause: Duration::from_secs(1), timeout: Duration::from_secs(5) };

/// State that is used in all rounds.
struct Torture {
    proxy: Option<Proxy>,
    cluster: Cluster,
    route: Route,
    chance: StdRng,
    history: Arc<History>,
    values: Arc<AtomicU64>,
    v2_numbers: Arc<AtomicU64>,
    v2_acknowledged: BTreeMap<String, u64>,
    /// Watchers that run during all rounds. Some tests have none.
    watchers: Option<Watchers>,
    /// The numbers of lists and writes of noisy clients that have succeeded.
    noisy_lists: usize,
    noisy_writes: usize,
    story: String,
}

fn setting(name: &str) -> Option<u64> {
    env::var(name).ok()?.parse().ok()
}

#[test]
fn three_members_survive_random_faults() {
    let seed = setting("TORTURE_SEED").unwrap_or_else(rand::random);
    let rounds = setting("TORTURE_ROUNDS").unwrap_or(ROUNDS);
    let operations = setting("TORTURE_OPERATIONS").unwrap_or(OPERATIONS);
    let result = Torture::begin(seed).and_then(|mut torture| {
        torture.watch()?;
        let ran = (1..=rounds).try_for_each(|round| {
            torture.round(operations / rounds).with_context(|| format!("round {round} of {rounds}"))
        });
        if ran.is_err() {
            eprintln!("{}", torture.story);
        }
        ran.and_then(|()| torture.finish())
    });
    match result {
        Ok(story) => eprint!("{story}"),
        Err(error) => panic!("TORTURE_SEED={seed}: {error:#}"),
    }
}

/// Maximum number of attempts to provoke a stale read by isolating a member.
const PARTINGS_MAX: usize = 5;

#[test]
fn the_check_sees_reads_that_ask_no_majority() {
    let caught = serializable_reads_are_caught().unwrap_or_else(|error| panic!("{error:#}"));
    assert!(
        caught,
        "serializable reads were accepted as linearizable, although a member was isolated {PARTINGS_MAX} times"
    );
}

fn serializable_reads_are_caught() -> anyhow::Result<bool> {
    let mut torture = Torture::begin(1)?;
    let mut caught = false;
    for parting in 0..PARTINGS_MAX {
        let seed = torture.chance.random();
        let clients = Clients::start(&torture.route, &torture.history, &torture.values, seed, true)?;
        torture.answered(torture.history.acknowledged() + 100)?;
        Fault::Part.happen(&mut torture.cluster, &mut torture.chance)?;
        torture.cluster.wait_ready()?;
        clients.finish()?;
        if let Err(error) = check(&torture.history.operations()) {
            eprintln!("found after {} partitions: {error:#}", parting + 1);
            caught = true;
            break;
        }
    }
    torture.cluster.done()?;
    Ok(caught)
}

impl Torture {
    fn begin(seed: u64) -> anyhow::Result<Self> {
        let cluster = Cluster::start(&Settings::new(&program()?, 3).linked().on_disk().pace(50, 500))?;
        Ok(Self::of(cluster, None, seed))
    }

    fn of(cluster: Cluster, proxy: Option<Proxy>, seed: u64) -> Self {
        Self {
            route: Route::new(&cluster, proxy.as_ref()),
            proxy,
            cluster,
            chance: StdRng::seed_from_u64(seed),
            history: Arc::new(History::new()),
            values: Arc::default(),
            v2_numbers: Arc::default(),
            v2_acknowledged: BTreeMap::new(),
            watchers: None,
            noisy_lists: 0,
            noisy_writes: 0,
            story: String::new(),
        }
    }

    /// Starts the watchers, before anything is written.
    fn watch(&mut self) -> anyhow::Result<()> {
        self.watchers = Some(Watchers::start(&self.route)?);
        Ok(())
    }

    fn watchers(&self) -> anyhow::Result<&Watchers> {
        self.watchers.as_ref().context("no watchers")
    }

    /// Starts the noisy clients, if the route carries them. `load` applies without a proxy.
    fn start_noise(&mut self, load: Load) -> anyhow::Result<Option<NoisyClients>> {
        let (seed, load) =
            (self.chance.random(), if self.proxy.is_some() { NOISE_BEHIND_PROXY } else { load });
        let start = || NoisyClients::start(&self.route.addresses, &self.history, &self.values, seed, load);
        self.route.carries_grpc().then(start).transpose()
    }

    /// Causes faults under load until this many more operations have succeeded. Then checks that all data is equal.
    fn round(&mut self, operations: u64) -> anyhow::Result<()> {
        self.under_load(operations, Self::cause_random_faults)?;
        self.whole_and_equal(0)
    }

    /// Runs all clients that the route carries during `faults`, and until this many more operations have succeeded.
    fn under_load(
        &mut self,
        operations: u64,
        faults: impl FnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let before = self.history.acknowledged();
        let clients = Clients::start(&self.route, &self.history, &self.values, self.chance.random(), false)?;
        let noisy = self.start_noise(NOISE)?;
        let v2_client = self
            .route
            .carries_http1()
            .then(|| v2::Writer::start(self.route.addresses.clone(), &self.v2_numbers));
        self.answered(before + operations / 4)?;
        faults(self)?;
        self.answered(before + operations)?;
        noisy.map_or(Ok(()), |noisy| self.note(&noisy.finish()?))?;
        clients.finish()?;
        self.v2_acknowledged.extend(v2_client.map(v2::Writer::finish).transpose()?.unwrap_or_default());
        Ok(())
    }

    fn cause_random_faults(&mut self) -> anyhow::Result<()> {
        let faults: Vec<Fault> =
            (0..self.chance.random_range(1..4)).map(|_| Fault::any(&mut self.chance)).collect();
        write!(self.story, "  {faults:?}: ")?;
        for fault in faults {
            fault.happen(&mut self.cluster, &mut self.chance).with_context(|| format!("{fault:?}"))?;
            if self.chance.random_bool(0.7) {
                self.start_what_ended()?;
            }
            // The next fault may occur while members recover from the last one, but all must be running.
            let running = (0..3).filter(|number| self.cluster.member_mut(*number).is_running()).count();
            if running < 3 {
                self.start_what_ended()?;
            }
        }
        Ok(())
    }

    fn note(&mut self, counts: &Counts) -> anyhow::Result<()> {
        let Counts { lists, writes, stalls, errors, first_error } = counts;
        (self.noisy_lists, self.noisy_writes) = (self.noisy_lists + lists, self.noisy_writes + writes);
        let first = first_error.as_ref().map(|error| format!(" (first: {error})")).unwrap_or_default();
        let stalls: usize = stalls.iter().sum();
        Ok(write!(
            self.story,
            "{lists} lists, {writes} large writes, {stalls} stalls, {errors} errors{first}; "
        )?)
    }

    /// Stops the watchers, which are the last clients, and waits until all memory is returned. Returns the story.
    fn finish(self) -> anyhow::Result<String> {
        self.check_forwarded()?;
        self.watchers.map_or(Ok(()), Watchers::finish)?;
        ensure!(
            self.noisy_lists > 0 && self.noisy_writes > 0 || !self.route.carries_grpc(),
            "the noisy clients did nothing:\n{}",
            self.story
        );
        if !is_etcd(&self.cluster.settings().program) {
            (0..self.cluster.len())
                .try_for_each(|number| queues::wait_idle(self.cluster.member(number).address()))?;
        }
        drop(self.proxy);
        self.cluster.done()?;
        Ok(self.story)
    }

    /// Fails if there is a proxy, and operations have gone around it. Only the proxy sends to the members' links.
    fn check_forwarded(&self) -> anyhow::Result<()> {
        /// Each request has at least two frame headers, the prefix of a message, and a key.
        const REQUEST_BYTES_MIN: u64 = 30;
        let Some(proxy) = &self.proxy else { return Ok(()) };
        let (operations, forwarded) = (self.history.acknowledged(), proxy.forwarded()?);
        let expected = if proxy.kind == ProxyKind::Gateway { clients::CLIENTS as u64 } else { operations };
        let bytes = self.cluster.links().outside_bytes();
        ensure!(
            forwarded >= expected && bytes >= operations * REQUEST_BYTES_MIN,
            "for {operations} operations, the proxy counts {forwarded}, and has sent {bytes} bytes"
        );
        Ok(())
    }

    /// Waits until this many operations have succeeded in all. Fails if a thousand take too long.
    fn answered(&self, goal: u64) -> anyhow::Result<()> {
        while self.history.acknowledged() < goal {
            let next = goal.min(self.history.acknowledged() + 1000);
            until(ROUND_WITHIN, || (self.history.acknowledged() >= next).then_some(())).with_context(
                || {
                    format!(
                        "{} operations succeeded within {ROUND_WITHIN:?}, not {next}",
                        self.history.acknowledged()
                    )
                },
            )?;
        }
        Ok(())
    }

    fn start_what_ended(&mut self) -> anyhow::Result<()> {
        for number in 0..self.cluster.len() {
            if self.cluster.member(number).pid().is_none() {
                self.cluster.spawn(number)?;
            }
            let member = self.cluster.member_mut(number);
            ensure!(member.is_running(), "{} has exited:\n{}", member.setup.name, member.log_tail());
        }
        Ok(())
    }

    fn whole_and_equal(&mut self, other_revisions: usize) -> anyhow::Result<()> {
        self.start_what_ended()?;
        self.cluster.links().heal();
        self.cluster.wait_ready()?;
        let (revision, hash) = self.cluster.wait_equal(&[0, 1, 2])?;
        let v2_keys = v2::equal(&self.cluster, &self.v2_acknowledged)?;
        let operations = self.history.operations();
        let tally = check_beside(&operations, other_revisions).context("the history is not linearizable")?;
        let watched =
            self.watchers.as_ref().map(|watchers| watchers.check(revision, &operations)).transpose();
        let resumed = watched.context("a watcher received wrong events")?.unwrap_or_default();
        writeln!(
            self.story,
            "{} writes, {} reads, {} unknown ({} turned up); revision {revision}, hash {hash:08x}, {v2_keys} v2 keys; watchers \
             resumed {resumed} times",
            tally.writes, tally.reads, tally.unknown, tally.turned_up
        )?;
        Ok(())
    }
}
