//! Searches for requests that get right answers, but whose cost follows the past instead of the live data.
//!
//! A seed gives a short cycle of v2, bridged or v3 requests that leaves the live data unchanged. One member with
//! `--memory-limit=128MiB` serves it N times, and then 10 N times. It gets one request at a time, and v3 as JSON. After each
//! stage it flushes, saves a snapshot, compacts, is killed and starts again.
//!
//! If its memory, work per request, start cost or disk use has grown, a stage of 40 N rounds shows whether only a cache was
//! filling. A cycle is reported if that cost grows again, if the peak memory rises by more than 24 MiB, or if the member needs
//! more than 128 MiB. The report has the cycle's requests as a script for curl. The tolerances are in `judge.rs`.
//!
//! | variable | meaning | default in `make soak` |
//! |---|---|---|
//! | `SOAK_SEED` | the first seed | 0 |
//! | `SOAK_CYCLES` | the number of seeds; each takes about three seconds of CPU time | 200 |
//! | `SOAK_ROUNDS` | N | as many rounds as have 700 requests |
//! | `SOAK_CPU_TIME` | 0 judges only counts, as `make test-e2e` does for six seeds | 1 |
//!
//! By default, memory that no metric counts shows from about 1 KiB for each request. Raise `SOAK_ROUNDS` to find smaller leaks.

mod administration;
mod client;
mod cycle;
mod draft;
mod judge;
mod live_data;
mod member;
mod process;
mod request;
mod script;
mod v2;
mod v3;

use std::env;

use anyhow::{Context as _, ensure};

use self::cycle::Cycle;
use self::judge::{Cost, check_stages};
use self::member::SoakedMember;

/// Unless `SOAK_ROUNDS` is set, N rounds have about this many requests.
const FIRST_STAGE_REQUESTS: u64 = 700;

/// The first cycle deletes directories with fresh names, and then their parent. If each is a range deletion, RocksDB needs
/// quadratic memory. After a change of the generator, choose such a seed again.
#[test]
fn v2_cycles_cause_no_growth() -> anyhow::Result<()> {
    check_seeds([18, 33], None, &Cost::COUNTS)
}

#[test]
fn bridged_cycles_cause_no_growth() -> anyhow::Result<()> {
    check_seeds([7, 19], None, &Cost::COUNTS)
}

#[test]
fn v3_cycles_cause_no_growth() -> anyhow::Result<()> {
    check_seeds([8, 38], None, &Cost::COUNTS)
}

/// `make soak` asks for more cycles, and for CPU times, because no other test runs beside it.
#[test]
#[ignore = "make test-full PART=soak: takes long"]
fn cycles_cause_no_growth_at_length() -> anyhow::Result<()> {
    let first = number_from_env("SOAK_SEED")?.unwrap_or(0);
    let cycles = number_from_env("SOAK_CYCLES")?.unwrap_or(20);
    let mut costs = Cost::COUNTS.to_vec();
    if number_from_env("SOAK_CPU_TIME")? == Some(1) {
        costs.extend(Cost::TIMES);
    }
    let rounds = number_from_env("SOAK_ROUNDS")?;
    ensure!(rounds != Some(0), "SOAK_ROUNDS must be at least 1");
    check_seeds(first..first.saturating_add(cycles), rounds, &costs)
}

pub(crate) fn number_from_env(name: &str) -> anyhow::Result<Option<u64>> {
    let parse = |text: String| text.parse().with_context(|| format!("{name} must be a number"));
    env::var(name).ok().map(parse).transpose()
}

/// Checks all seeds, and prints each finding at once.
fn check_seeds(
    seeds: impl IntoIterator<Item = u64>,
    rounds: Option<u64>,
    costs: &[Cost],
) -> anyhow::Result<()> {
    let mut failed = Vec::new();
    for seed in seeds {
        let cycle = Cycle::generate(seed);
        let rounds = rounds.unwrap_or(FIRST_STAGE_REQUESTS.div_ceil(cycle.requests.len() as u64));
        eprintln!("seed {seed}: {cycle}");
        let mut member = SoakedMember::start(&cycle)?;
        let run_stage = |factor| {
            let sample = member.run_stage(factor * rounds)?;
            eprintln!("  {:6} rounds: {sample}", factor * rounds);
            Ok(sample)
        };
        if let Err(error) = check_stages(run_stage, costs) {
            eprintln!("FOUND with seed {seed}: {error:#}");
            eprintln!(
                "Repeat it with `make soak SOAK_SEED={seed} SOAK_CYCLES=1 SOAK_CROWDS=0 SOAK_ROUNDS={rounds}`, or in bash:"
            );
            eprintln!("\n{}\n", script::render(&cycle, member.stage_rounds()));
            failed.push(seed);
        }
        member.remove()?;
    }
    ensure!(failed.is_empty(), "the cycles of these seeds have failed: {failed:?}");
    Ok(())
}
