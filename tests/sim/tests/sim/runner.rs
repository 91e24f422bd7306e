//! Runs seeds in parallel, each in its own thread, and summarizes the results.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::disk::close_pooled_stores;
use crate::invariants::{CheckResult, Violation};
use crate::planted_bugs::PlantedBug;
use crate::world::{RunStats, World};

/// Runs one seed.
pub(crate) fn run_seed_untraced(seed: u64, planted: Option<PlantedBug>) -> Result<RunStats, Violation> {
    run_seed(seed, planted, false).1
}

/// Runs one seed and keeps its trace.
pub(crate) fn run_seed_traced(
    seed: u64,
    planted: Option<PlantedBug>,
) -> (Vec<String>, Result<RunStats, Violation>) {
    let received = run_seed(seed, planted, true);
    close_pooled_stores();
    received
}

fn run_seed(
    seed: u64,
    planted: Option<PlantedBug>,
    traced: bool,
) -> (Vec<String>, Result<RunStats, Violation>) {
    let mut world = match World::new(seed, planted, traced) {
        Ok(world) => world,
        Err(violation) => return (Vec::new(), Err(violation)),
    };
    let result = catch_panic(|| world.run()).map(|()| world.stats);
    (world.trace.lines().to_vec(), result)
}

/// Makes a panic of `run` a violation.
pub(crate) fn catch_panic(run: impl FnOnce() -> CheckResult) -> CheckResult {
    catch_unwind(AssertUnwindSafe(run))
        .unwrap_or_else(|panic| Err(Violation::new("panic", stdx::panic_text(&*panic))))
}

/// Progress is printed after this many seeds.
const PROGRESS_EVERY: u64 = 1000;

/// The results of many seeds.
pub(crate) struct SeedsSummary<S = RunStats> {
    /// Number of runs without a violation.
    pub(crate) passed: u64,
    /// The first violations with their seeds.
    pub(crate) failures: Vec<(u64, Violation)>,
    /// The sum of all counts.
    pub(crate) counts: S,
}

/// Runs `count` seeds from `first` on in several threads. Stops soon after `bad_max` violations.
pub(crate) fn run_seeds(first: u64, count: u64, planted: Option<PlantedBug>, bad_max: usize) -> SeedsSummary {
    run_in_parallel(first, count, bad_max, |seed| run_seed_untraced(seed, planted), RunStats::add)
}

/// Like [`run_seeds`], for any simulation. `add` sums up the counts of its runs.
pub(crate) fn run_in_parallel<S: Default + Send>(
    first: u64,
    count: u64,
    bad_max: usize,
    run: impl Fn(u64) -> Result<S, Violation> + Sync,
    add: fn(&mut S, &S),
) -> SeedsSummary<S> {
    let next = AtomicU64::new(first);
    let enough = AtomicBool::new(false);
    let summary = Mutex::new(SeedsSummary { passed: 0, failures: Vec::new(), counts: S::default() });
    let run_seeds = || {
        while !enough.load(Ordering::Relaxed) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first + count {
                return;
            }
            let result = run(seed);
            let mut summary = summary.lock().expect("nobody panics while holding it");
            match result {
                Ok(counts) => {
                    summary.passed += 1;
                    if summary.passed.is_multiple_of(PROGRESS_EVERY) {
                        eprintln!("sim: {} seeds without a violation", summary.passed);
                    }
                    add(&mut summary.counts, &counts);
                }
                Err(violation) => {
                    summary.failures.push((seed, violation));
                    enough.fetch_or(summary.failures.len() >= bad_max, Ordering::Relaxed);
                }
            }
        }
    };
    let work = || {
        run_seeds();
        close_pooled_stores();
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(work);
        }
    });
    let mut summary = summary.into_inner().expect("nobody panics while holding it");
    summary.failures.sort_by_key(|(seed, _)| *seed);
    summary
}

impl RunStats {
    fn add(&mut self, other: &Self) {
        self.events += other.events;
        self.crashes += other.crashes;
        self.answered += other.answered;
        self.unknown += other.unknown;
        self.installs += other.installs;
        self.flushed_spills += other.flushed_spills;
        self.changes += other.changes;
        self.terms += other.terms;
        self.expired += other.expired;
        self.split_expiries += other.split_expiries;
        self.leases_ended += other.leases_ended;
        self.lease_checkpoints += other.lease_checkpoints;
        self.renewed += other.renewed;
        self.reads += other.reads;
        self.watch_replies += other.watch_replies;
        self.wait_ticks_max = self.wait_ticks_max.max(other.wait_ticks_max);
    }
}
