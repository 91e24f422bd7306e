//! The life cycle of members: the real [`lifecycle::state_machine`], replica, WAL and state machine, on hosts with a supervisor.
//! Hosts lose, copy and restore their disks, get mistaken flags, and are recovered and switched over. Then an operator who only
//! follows the members' advice has to reach one healthy cluster.
//!
//! Time passes in rounds, and a disk write takes none: the rest of the simulator covers those. `SEEDS`, `SIM_SEED` and
//! `SIM_PLANTED` work as they do there, and `SIM_FIRST_SEED` skips seeds.

mod directory;
mod disasters;
mod emptied;
mod faults;
mod host;
mod invariants;
mod keys;
mod member;
mod network;
mod operator;
mod running;
mod starting;
mod world;

use std::collections::BTreeMap;

use self::world::World;
use crate::invariants::Violation;
use crate::runner::{SeedsSummary, catch_panic, run_in_parallel};
use crate::{SEEDS, env_number};

/// For each kind of event, the number of runs that had one.
type EventCounts = BTreeMap<&'static str, u64>;

/// The property of a run that has reached a case of "What no member can detect" in docs/operations/startup.md, and ends there.
const UNDETECTABLE: &str = "undetectable";
/// Number of seeds in which every planted fault must be found.
const SEEDS_PER_FAULT: u64 = 20_000;

/// The search ends after so many violations.
const FAILURES_MAX: usize = 30;

/// A fault of the product, which is planted by changing what its state machines are told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PlantedFault {
    /// An emptied sole member keeps serving when its cluster finds it.
    EmptiedMemberServes,
    /// The age of a fork comes from the wall clock.
    WallClockForkAge,
    /// An empty member takes a silent initial member for an empty one.
    TakesSilenceForEmpty,
    /// The others forget that a forced start was refused.
    ForgetsRefusedForce,
    /// A forced start overlooks another one.
    SecondForce,
    /// `recover --rejoin` fences a stopped member that has met no other history.
    RejoinWithoutEvidence,
    /// Streams are opened without comparing directories.
    IgnoresDirectories,
    /// Nobody tells another history about this one.
    NoAnnouncements,
    /// A recovery ignores those that were given up.
    ReusesRevisions,
    /// A member forgets whom its cluster has removed.
    ForgetsRemovals,
    /// A member of a site does not say whom it cannot reach.
    IgnoresInnerLinks,
    /// A member whose directory is deleted never learns of its removal.
    EmptiedAsksNobody,
    /// It takes silence for its removal.
    EmptiedTrustsSilence,
    /// It takes a forced or recovered cluster for its own.
    EmptiedTrustsOtherHistory,
    /// It exits although its flags list only itself.
    EmptiedIgnoresFlags,
    /// A restart in place acts on `--force-new-cluster` again.
    RestartRepeatsForce,
    /// It acts on `--initial-cluster-state=new` again.
    RestartRepeatsBootstrap,
}

impl PlantedFault {
    const ALL: [Self; 17] = [
        Self::EmptiedMemberServes,
        Self::WallClockForkAge,
        Self::TakesSilenceForEmpty,
        Self::ForgetsRefusedForce,
        Self::SecondForce,
        Self::RejoinWithoutEvidence,
        Self::IgnoresDirectories,
        Self::NoAnnouncements,
        Self::ReusesRevisions,
        Self::ForgetsRemovals,
        Self::IgnoresInnerLinks,
        Self::EmptiedAsksNobody,
        Self::EmptiedTrustsSilence,
        Self::EmptiedTrustsOtherHistory,
        Self::EmptiedIgnoresFlags,
        Self::RestartRepeatsForce,
        Self::RestartRepeatsBootstrap,
    ];

    /// A part of the violation that it must cause.
    fn symptom(self) -> &'static str {
        match self {
            Self::EmptiedMemberServes => "keeps serving",
            Self::WallClockForkAge => "fenced as Replaced",
            Self::TakesSilenceForEmpty => "has data and does not answer",
            Self::ForgetsRefusedForce | Self::SecondForce => "forces a new cluster",
            Self::RejoinWithoutEvidence => "fenced as Rejoining",
            Self::IgnoresDirectories => "on another directory",
            Self::ReusesRevisions => "begins above",
            Self::ForgetsRemovals => "removed member fences",
            Self::IgnoresInnerLinks => "inner links",
            Self::NoAnnouncements => "without two alerts",
            Self::EmptiedAsksNobody => "stays after its removal",
            Self::EmptiedTrustsSilence | Self::EmptiedTrustsOtherHistory => {
                "exits with what may be the last copy"
            }
            Self::EmptiedIgnoresFlags => "would bootstrap alone",
            Self::RestartRepeatsForce => "repeats its forced start",
            Self::RestartRepeatsBootstrap => "bootstraps in a restart",
        }
    }
}

fn run_seed(seed: u64, planted: Option<PlantedFault>) -> Result<EventCounts, Violation> {
    let mut world = World::new(seed, planted, env_number("SIM_SEED").is_some());
    match catch_panic(|| world.run()) {
        Err(violation) if violation.property == UNDETECTABLE => world.count(UNDETECTABLE),
        result => result?,
    }
    Ok(world.counts)
}

fn run_seeds(count: u64, planted: Option<PlantedFault>) -> SeedsSummary<EventCounts> {
    let (first, count) =
        env_number("SIM_SEED").map_or((env_number("SIM_FIRST_SEED").unwrap_or(1), count), |seed| (seed, 1));
    let add = |sum: &mut EventCounts, run: &EventCounts| {
        for (event, count) in run {
            *sum.entry(event).or_default() += count;
        }
    };
    run_in_parallel(first, count, FAILURES_MAX, |seed| run_seed(seed, planted), add)
}

#[test]
fn no_seed_breaks_an_invariant() {
    let name = std::env::var("SIM_PLANTED").unwrap_or_default();
    let planted = PlantedFault::ALL.into_iter().find(|planted| format!("{planted:?}") == name);
    let SeedsSummary { passed, failures, counts } = run_seeds(env_number("SEEDS").unwrap_or(SEEDS), planted);
    eprintln!("sim: {passed} life cycles without a violation: {counts:?}");
    for (seed, violation) in &failures {
        eprintln!("sim: seed {seed}: {violation}");
    }
    assert!(failures.is_empty(), "replay: SIM_SEED={} make sim", failures[0].0);
    if passed >= SEEDS {
        assert!(counts["healed"] * 10 >= passed * 9, "too many runs have ended early");
        for event in [
            "forced",
            "recovered",
            "demoted",
            "rejoined",
            "split brain",
            "replaced",
            "superseded",
            "emptied and removed",
            "save-snapshot",
            "restarted in place",
        ] {
            assert!(counts.contains_key(event), "no run had the event {event:?}");
        }
    }
}

#[test]
#[ignore = "make test-full PART=models: takes long"]
fn planted_faults_are_found() {
    let is_missed = |planted: &PlantedFault| {
        let run = |seed| match run_seed(seed, Some(*planted)) {
            Err(violation)
                if violation.details.contains(planted.symptom()) && run_seed(seed, None).is_ok() =>
            {
                Err(violation)
            }
            _ => Ok(()),
        };
        let failures = run_in_parallel(1, SEEDS_PER_FAULT, 1, run, |(), ()| ()).failures;
        let name = format!("{planted:?}");
        failures
            .first()
            .inspect(|(seed, violation)| eprintln!("{name:<24} seed {seed:>4}  {violation}"))
            .is_none()
    };
    assert_eq!(PlantedFault::ALL.into_iter().filter(is_missed).collect::<Vec<_>>(), [], "not found");
}
