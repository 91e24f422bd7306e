//! The torture through each proxy, which runs all the time. Beside the random faults, there are outages that only a
//! proxy's probes reveal, compactions, and a restore, which starts a new history.

use std::fmt::Write as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use ::tests::cluster::{ClusterConfig, Proxy, ProxyKind};
use ::tests::etcdctl::kvorumctl;
use ::tests::{Cluster, ServerBinary, operator_actions, until};
use anyhow::{Context as _, ensure};
use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use super::faults::{self, Fault};
use super::half_failures::{self, TortureRunContext};
use super::lease_holders::TTL;
use super::lock_holders::LockContention;
use super::outages::{self, Outage};
use super::v2_watcher::V2Watcher;
use super::{ROUND_TIMEOUT, TortureRun, number_from_env, watchers, with_seed};

/// The least number of checked operations of a short run, and the default for a long one.
const OPERATIONS_SHORT: u64 = 1_000;
const OPERATIONS_LONG: u64 = 100_000;
const TIMEOUT: Duration = Duration::from_secs(5);

macro_rules! tests {
    ($name:ident, $kind:expr) => {
        mod $name {
            use super::*;

            #[test]
            #[ignore = "make test-interop: needs root"]
            fn clients_survive_faults_needs_root() -> anyhow::Result<()> {
                with_seed(|seed| run_torture(seed, $kind, OPERATIONS_SHORT, false))
            }

            #[test]
            fn leases_and_locks_survive_half_failures_needs_cc() -> anyhow::Result<()> {
                let operations = number_from_env("TORTURE_OPERATIONS").unwrap_or(OPERATIONS_SHORT);
                with_seed(|seed| half_failures::run_torture(seed, operations, Some($kind)))
            }

            #[test]
            #[ignore = "make test-full PART=proxies: takes long"]
            fn clients_survive_faults_at_length_needs_root() -> anyhow::Result<()> {
                let operations = number_from_env("TORTURE_OPERATIONS").unwrap_or(OPERATIONS_LONG);
                with_seed(|seed| run_torture(seed, $kind, operations, true))
            }
        }
    };
}

tests!(gateway, ProxyKind::Gateway);
tests!(grpc_proxy, ProxyKind::Grpc);
tests!(v2_proxy, ProxyKind::V2);

#[derive(Clone, Copy, Debug)]
enum TortureStep {
    Fault(Fault),
    /// With its least length.
    Outage(Outage, Duration),
    Compaction,
}

fn run_torture(seed: u64, kind: ProxyKind, operations: u64, is_long: bool) -> anyhow::Result<()> {
    let began = Instant::now();
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_links())?;
    let proxy = Proxy::start_with_cluster(&mut cluster, kind)?;
    let mut torture = TortureRun::new(cluster, Some(proxy), seed);
    torture.start_watchers()?;
    run_rounds(&mut torture, operations, is_long).inspect_err(|_| eprintln!("{}", torture.report))?;
    let acknowledged = torture.history.acknowledged_count();
    eprintln!("{}{acknowledged} operations through {kind:?} in {:.0?}", torture.finish()?, began.elapsed());
    Ok(())
}

fn run_rounds(torture: &mut TortureRun, operations: u64, is_long: bool) -> anyhow::Result<()> {
    let contention = &LockContention::default();
    // A lease can only be lost in an outage that is longer than its TTL. A short run has one of these.
    let long = TTL + Duration::from_secs(1);
    let length = if is_long { long } else { Duration::ZERO };
    let outages = [
        TortureStep::Compaction,
        TortureStep::Outage(Outage::Dropped, length),
        TortureStep::Outage(Outage::Frozen, length),
        TortureStep::Outage(Outage::CutOff, long),
    ];
    let mut faults = if is_long { faults::ALL.to_vec() } else { vec![Fault::KillLeader] };
    faults.shuffle(&mut torture.rng);
    let mut faults: Vec<TortureStep> = faults.into_iter().map(TortureStep::Fault).collect();
    faults.insert(torture.rng.random_range(0..=faults.len()), TortureStep::Compaction);

    run_round(torture, contention, OPERATIONS_SHORT / 5, &[])?;
    let file = torture.cluster.dir().join("snapshot.db");
    let endpoint = torture.cluster.member(0).setup.client_url();
    kvorumctl(&["--endpoints", &endpoint, "snapshot", "save", &file.to_string_lossy()])?;
    let (length, v2_acknowledged) = (torture.history.operations().len(), torture.v2_acknowledged.clone());
    run_round(torture, contention, operations / 2, &outages)?;

    let revision = restore_cluster(&mut torture.cluster, &file)?;
    torture.history.truncate(length);
    torture.v2_acknowledged = v2_acknowledged;
    // The old watchers still wait for revisions of the lost history. New ones must not wait with them.
    let new = torture.watchers()?.restart_after_restore(&torture.route, revision)?;
    let old = torture.watchers.replace(new).context("no watchers")?;
    ensure!(old.min_revision() > revision, "the restore has lost no revision");
    writeln!(torture.report, "  restored revision {revision} at {}", old.min_revision())?;
    run_round(torture, contention, operations / 2, &faults)?;
    let (locked, gave_up) = contention.locked_and_abandoned_counts();
    ensure!(locked > 0 && gave_up > 0, "{locked} clients got the lock, and {gave_up} have left");
    writeln!(torture.report, "  {locked} locks, {gave_up} callers left")?;
    old.finish()
}

/// Takes the steps under load, goes on until this many operations have succeeded, and checks everything.
fn run_round(
    torture: &mut TortureRun,
    contention: &LockContention,
    operations: u64,
    steps: &[TortureStep],
) -> anyhow::Result<()> {
    let leader = torture.cluster.wait_leader()?;
    let run = &TortureRunContext::new(torture, leader);
    let v2_index = torture.v2_acknowledged.values().copied().max().unwrap_or_default();
    let waiter = run.route.supports_v2_and_json_api().then(|| V2Watcher::starting_after_index(v2_index));
    let (waiter, seed) = (waiter.as_ref(), torture.rng.random::<u64>());
    write!(torture.report, "  {steps:?}: ")?;
    thread::scope(|scope| {
        let lockers = (0..3)
            .map(|number| scope.spawn(move || contention.lock_and_unlock_repeatedly(run, seed ^ number)));
        let clients: Vec<_> =
            lockers.chain(waiter.map(|waiter| scope.spawn(|| waiter.receive_events(run, 0)))).collect();
        let take_steps = |torture: &mut TortureRun| {
            steps.iter().try_for_each(|step| step.run(torture, waiter).with_context(|| format!("{step:?}")))
        };
        let loaded = torture.run_under_load(operations, take_steps);
        let loaded = loaded.and_then(|()| {
            waiter.map_or(Ok(()), |waiter| waiter.check_no_key_missed(&torture.v2_acknowledged))
        });
        run.signal_stop();
        clients.into_iter().try_for_each(|client| client.join().expect("no panic")).and(loaded)
    })?;
    let (locked, gave_up) = contention.check_no_waiters_left(run)?;
    torture.heal_and_check(2 * usize::try_from(locked + gave_up)?)
}

impl TortureStep {
    fn run(self, torture: &mut TortureRun, waiter: Option<&V2Watcher>) -> anyhow::Result<()> {
        match self {
            Self::Fault(fault) => {
                fault.inject(&mut torture.cluster, &mut torture.rng)?;
                torture.restart_stopped_members()?;
                torture.cluster.wait_ready()?;
            }
            Self::Outage(outage, length) => outage.inject(torture, waiter, length)?,
            Self::Compaction => compact_and_check_watchers(torture)?,
        }
        torture.wait_acknowledged_operations(torture.history.acknowledged_count() + 100)
    }
}

/// Compacts what all watchers have received. So none of them may be canceled, but a new one from the beginning must be.
pub(super) fn compact_and_check_watchers(torture: &TortureRun) -> anyhow::Result<()> {
    let client = torture.route.client(0, TIMEOUT)?;
    let revision = outages::fetch_current_revision(&client)?;
    torture.watchers()?.wait_for_revision(revision)?;
    // An attempt that has failed may have been executed.
    let compact =
        || client.compact(revision).map_or_else(|error| error.to_string().contains("compacted"), |()| true);
    until(ROUND_TIMEOUT, || compact().then_some(())).context("the compaction fails")?;
    until(ROUND_TIMEOUT, || {
        watchers::compact_revision(&torture.route).ok().filter(|found| *found == revision)
    })
    .map(drop)
    .with_context(|| format!("a watch from the beginning is not told of the compaction at {revision}"))
}

/// Replaces the data of all members without a jump, so that the proxy sees the revision go back. Returns the revision of the snapshot.
fn restore_cluster(cluster: &mut Cluster, file: &Path) -> anyhow::Result<i64> {
    (0..3).try_for_each(|number| cluster.member_mut(number).kill())?;
    for number in 0..3 {
        cluster.member(number).wipe()?;
        operator_actions::restore_with_history(
            cluster.member(number),
            &[&file.to_string_lossy()],
            "restored",
        )?;
    }
    cluster.start_all()?;
    Ok(cluster.wait_equal_hashes(&[0, 1, 2])?.0)
}
