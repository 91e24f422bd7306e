//! Searches for requests that get right answers, but whose cost follows the past instead of the live data.
//!
//! A seed gives a short cycle of requests that leaves the live data unchanged. A real member serves it N and 10 N times,
//! and its costs are compared. A cost that has grown may belong to a cache that was not full yet, so it is reported
//! if it grows again in 40 N rounds.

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
