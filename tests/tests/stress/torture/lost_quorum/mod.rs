//! Clusters of three and five members lose their quorum again and again, under a supervisor and under load. `kvorum recover`
//! is interrupted and repeated, and the old members return.
//!
//! Every acknowledged write that a survivor had must be kept, no revision or v2 index may be used twice, no member may serve
//! the old history after it has met the new one, and no data may be deleted.
//!
//! `TORTURE_ROUNDS` sets the number of recoveries in the long run.

mod case;
mod clients;
mod round;

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use ::tests::cluster::ClusterConfig;
use ::tests::operator_actions::{restore_with_history, wait_voters};
use ::tests::{Cluster, ServerBinary};
use anyhow::{Context as _, ensure};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use self::case::{Case, Loss};
use self::clients::{Clients, Violation};
use self::round::Round;
use super::supervisor::Supervisor;
use super::{REJOIN_FLAGS, number_from_env, with_seed};

/// So many recoveries happen to one cluster.
const ROUNDS_PER_CLUSTER: u64 = 4;

#[test]
fn recoveries_keep_the_writes_of_survivors() -> anyhow::Result<()> {
    with_seed(|seed| run_sample(seed, 1))
}

#[test]
#[ignore = "make test-full PART=recovery: takes long"]
fn recoveries_keep_the_writes_of_survivors_at_length() -> anyhow::Result<()> {
    with_seed(|seed| run_sample(seed, number_from_env("TORTURE_ROUNDS").unwrap_or(24)))
}

#[test]
fn restore_without_a_jump_in_place_of_a_recovery_fails_the_checks() -> anyhow::Result<()> {
    let lost = BTreeMap::from([(1, Loss::Killed), (2, Loss::Killed)]);
    let case = &Case { survivors: vec![0], lost, lagging: vec![0], interruptions: Vec::new() };
    under_load(3, &[], |supervisor, clients| {
        let rng = &mut StdRng::seed_from_u64(0);
        Round { supervisor, clients, case, rng, generation: 0 }.lose_quorum()?;
        supervisor.stop(0)?;
        let member = supervisor.cluster.member_mut(0);
        let old = member.dir().join("old");
        std::fs::rename(member.data_dir(), &old)?;
        member.setup.initial_cluster = format!("{}={}", member.setup.name, member.setup.peer_url());
        restore_with_history(member, &[&format!("--from-data-dir={}", old.display())], "restored")?;
        supervisor.start(0)?;
        let expected = [Violation::ReusedRevision, Violation::ReusedV2Index, Violation::MissingWrite];
        let are_found = |_: &Cluster| clients.violations().into_keys().eq(expected);
        ensure!(supervisor.run_until(Duration::from_mins(1), are_found)?, "found {:?}", clients.violations());
        Ok(())
    })
}

fn run_sample(seed: u64, rounds: u64) -> anyhow::Result<()> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut all_flags = REJOIN_FLAGS;
    all_flags.shuffle(&mut rng);
    let settings = [3, 5].into_iter().cycle().zip(all_flags.into_iter().cycle());
    for (first, (size, flags)) in (0..rounds).step_by(ROUNDS_PER_CLUSTER as usize).zip(settings) {
        let isolates_first: bool = rng.random();
        under_load(size, flags, |supervisor, clients| {
            for generation in 0..ROUNDS_PER_CLUSTER.min(rounds - first) {
                let isolates_site = generation == u64::from(!isolates_first);
                let (case, began) = (&Case::random(size, isolates_site, &mut rng), Instant::now());
                let title = format!("round {} of {rounds}, {flags:?}, {case:?}", first + generation + 1);
                eprintln!("{title}");
                let result = Round { supervisor, clients, case, rng: &mut rng, generation }.run();
                // A violation explains more than the timeout that it may cause.
                ensure!(clients.violations().is_empty(), "{title}: {:?}", clients.violations());
                let (lost, all) = (result.context(title)?, clients.acknowledged().len());
                eprintln!("  {:.1?}; so far {lost} of {all} acknowledged writes are lost", began.elapsed());
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// Starts a cluster with a supervisor and clients, and runs `test`.
fn under_load(
    size: usize,
    flags: &[&str],
    test: impl FnOnce(&mut Supervisor<'_>, &Clients) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, size)
        .with_timing(50, 500)
        .with_links()
        .with_flags(flags);
    let (mut cluster, clients) = (Cluster::start(&config)?, &Clients::default());
    wait_voters(&cluster, size)?;
    if flags.is_empty() {
        // As the manual advises after the first start.
        (0..size).for_each(|number| cluster.member_mut(number).setup.state = "existing");
    }
    thread::scope(|scope| {
        let start_client = |number| {
            let (address, data_dir) = (cluster.member(number).address(), cluster.member(number).data_dir());
            scope.spawn(move || clients.run(number, address, &data_dir))
        };
        let threads: Vec<_> = (0..size).map(start_client).collect();
        let mut supervisor = Supervisor::new(&mut cluster);
        let result = (0..size).try_for_each(|number| supervisor.start(number));
        let result = result.and_then(|()| test(&mut supervisor, clients));
        clients.stop();
        threads.into_iter().try_for_each(|thread| thread.join().expect("a client does not panic")).and(result)
    })?;
    cluster.mark_passed()
}
