//! Drives the planner through random changes and failures of a simulated cluster.
//!
//! The simulation follows the manual and the runner in `kvorumctl`. It shares no logic with the planner or with its prediction.
//! `DEPLOY_SEED` is the first seed, and `DEPLOY_SEEDS` their number. A failure prints the history of the first seed that fails.

mod faults;
mod invariants;
mod members;
mod observer;
mod operator;
mod runner;
mod world;

use std::collections::BTreeMap;
use std::env;

use self::operator::Operator;

const SEEDS: u64 = 1000;

/// The error says which promise was broken.
type Verdict<T = ()> = Result<T, String>;

fn require(holds: bool, violation: &str) -> Verdict {
    if holds { Ok(()) } else { Err(violation.to_owned()) }
}

fn number_from_env(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().expect("the variable is a number"))
}

fn search(has_faults: bool, work: fn(&mut Operator) -> Verdict) {
    let first = number_from_env("DEPLOY_SEED").unwrap_or(0);
    let (mut failures, mut history) = (BTreeMap::<String, Vec<u64>>::new(), None);
    for seed in first..first + number_from_env("DEPLOY_SEEDS").unwrap_or(SEEDS) {
        let mut operator = Operator::new(seed, has_faults);
        if let Err(violation) = work(&mut operator) {
            history.get_or_insert_with(|| {
                format!("{}\nDEPLOY_SEED={seed} DEPLOY_SEEDS=1: {violation}", operator.world.log.join("\n"))
            });
            failures.entry(violation).or_default().push(seed);
        }
    }
    let lines: Vec<_> =
        failures.iter().map(|(violation, seeds)| format!("{violation}: seeds {seeds:?}")).collect();
    assert!(failures.is_empty(), "{}\n\n{}", history.unwrap_or_default(), lines.join("\n"));
}

#[test]
fn one_run_makes_each_change_as_its_plan_shows() {
    search(false, Operator::work);
}

#[test]
fn runs_are_safe_under_faults_and_converge_afterwards() {
    search(true, Operator::work);
}

#[test]
fn runs_are_safe_when_changes_and_losses_pile_up() {
    search(true, Operator::work_in_haste);
}
