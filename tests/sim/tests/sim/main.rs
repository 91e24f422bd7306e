//! The simulator: a whole cluster in one thread. It uses the real replica, WAL, state machine and keyspaces, on
//! simulated disks, network and clocks that are controlled by a seed.
//!
//! `make test` runs 200 seeds, `make sim SEEDS=10000` more. `SIM_SEED=7` runs a single one, with `SIM_TRACE=1` and
//! its whole trace. `SIM_PLANTED=SkipEntry` plants a fault.

mod apply_entries;
mod clients;
mod clock;
mod disk;
mod faults;
mod heal;
mod history;
mod invariants;
mod leases;
mod life_cycle;
mod member;
mod network;
mod plan;
mod planted_bugs;
mod power_loss;
mod random;
mod ready;
mod runner;
mod spills;
mod storage;
mod trace;
mod v2_expiry;
mod watchers;
mod world;

use planted_bugs::PlantedBug;

/// Number of seeds by default.
const SEEDS: u64 = 200;
/// Number of trace lines that are shown unless the whole trace is requested.
const LINES_SHOWN: usize = 60;

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

fn planted_bug_from_env() -> Option<PlantedBug> {
    let name = std::env::var("SIM_PLANTED").ok()?;
    PlantedBug::ALL.into_iter().find(|planted| format!("{planted:?}") == name)
}

/// The trace of a seed, or its end, and whether the run succeeded.
fn format_trace(seed: u64, planted: Option<PlantedBug>) -> (String, bool) {
    let (lines, result) = runner::run_seed_traced(seed, planted);
    let shown = if env_number("SIM_TRACE") == Some(1) { lines.len() } else { LINES_SHOWN };
    let from = lines.len().saturating_sub(shown);
    let good = result.is_ok();
    let verdict = match result {
        Ok(counts) => format!("no violation: {counts:?}"),
        Err(violation) => violation.to_string(),
    };
    (format!("{}\nseed {seed}: {verdict}", lines[from..].join("\n")), good)
}

#[test]
fn no_seed_breaks_an_invariant() {
    if let Some(seed) = env_number("SIM_SEED") {
        let (trace, good) = format_trace(seed, planted_bug_from_env());
        eprintln!("{trace}");
        assert!(good, "seed {seed} breaks an invariant");
        return;
    }
    let began = std::time::Instant::now();
    let count = env_number("SEEDS").unwrap_or(SEEDS);
    let summary = runner::run_seeds(1, count, planted_bug_from_env(), 3);
    let taken = began.elapsed().as_secs_f64();
    eprintln!(
        "sim: {} of {count} seeds without a violation in {taken:.1} s: {:?}",
        summary.passed, summary.counts
    );
    let Some((first, violation)) = summary.failures.first() else {
        assert!(summary.counts.flushed_spills > 0, "no database was flushed in the middle of an entry");
        assert!(summary.counts.lease_checkpoints > 0, "no lease has got a checkpoint");
        assert!(summary.counts.split_expiries > 0, "no expiry of v2 nodes has needed several entries");
        return;
    };
    for (seed, violation) in &summary.failures {
        eprintln!("sim: seed {seed}: {violation}");
    }
    panic!(
        "seed {first}: {violation}\n{}\nreplay: SIM_SEED={first} SIM_TRACE=1 make sim",
        format_trace(*first, planted_bug_from_env()).0
    );
}

/// Number of seeds in which every planted fault must be found.
const SEEDS_PER_FAULT: u64 = 1000;

/// Tests each fault with increasing seeds until one shows its symptom, and passes without the fault.
/// The output is the table of `make sim-faults`.
#[test]
#[ignore = "make test-full PART=models: takes long"]
fn planted_faults_are_found() {
    let mut missed = Vec::new();
    for planted in PlantedBug::ALL {
        let began = std::time::Instant::now();
        let run = |seed| match runner::run_seed_untraced(seed, Some(planted)) {
            Err(violation)
                if planted.symptoms().contains(&violation.property)
                    && runner::run_seed_untraced(seed, None).is_ok() =>
            {
                Err(violation)
            }
            _ => Ok(()),
        };
        let summary =
            runner::run_in_parallel(1, env_number("SEEDS").unwrap_or(SEEDS_PER_FAULT), 1, run, |(), ()| ());
        let taken = began.elapsed().as_secs_f64();
        match summary.failures.first() {
            Some((seed, violation)) => {
                let what: String = violation.to_string().chars().take(110).collect();
                eprintln!(
                    "{:<24} seed {seed:>4}  {taken:>5.1} s  {}",
                    format!("{planted:?}"),
                    what.replace('\n', " ")
                );
            }
            None => missed.push(planted),
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}

/// Checks inside a member find these faults immediately.
#[test]
fn message_sent_before_sync_is_detected() {
    for planted in [PlantedBug::AcknowledgeBeforeSync, PlantedBug::VoteBeforeDurable] {
        let found = (1..=20).any(|seed| {
            let mut world = world::World::new(seed, Some(planted), false).expect("the initial state opens");
            world.skip_internal_checks = false;
            world.run().is_err_and(|violation| violation.property == "durability")
        });
        assert!(found, "{planted:?} sent no message before its sync");
    }
    disk::close_pooled_stores();
}
