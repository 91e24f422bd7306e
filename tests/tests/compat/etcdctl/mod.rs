//! etcdctl 3.4.23 and 3.5.16 with etcd of the same version, and with Kvorum: stdout, stderr and exit status may differ
//! only as listed in tests/scenarios/DIFFERENCES.md. Also kvorumctl with Kvorum, which must behave like both.
//!
//! The commands are in the text files of `tests/scenarios/etcdctl/`. Each file runs on new servers. The output is
//! written to the target directory (`tmp/etcdctl/`). `ETCDCTL_ONLY` selects one file, `CLUSTER_OF=etcd` compares etcd with
//! itself, to check the test.

mod etcdutl;
mod extensions;
mod normalize;
pub(crate) mod process;
mod runner;
mod script;
mod session;

use std::collections::BTreeMap;
use std::env;

use ::tests::EtcdRelease;
use ::tests::allowed_differences::{self, AllowedDifference, Difference};
use ::tests::comparable_response::{ComparableResponse, differences};
use anyhow::ensure;

use crate::etcdctl::runner::{ClientServerPair, RunResults};
use crate::etcdctl::session::CommandResult;

/// Minimum number of commands; fewer mean that something was skipped.
const COMMANDS_MIN: usize = 200;

/// Number of scripts that run in parallel, each with its own cluster.
const WORKERS: usize = 4;

/// The results of a comparison.
#[derive(Debug, Default)]
struct ComparisonResults {
    commands: usize,
    mismatches: Vec<String>,
    allowed_hits: BTreeMap<usize, usize>,
}

/// The script with `check perf` and `check datascale`, which take minutes and need the machine to themselves.
const PERFORMANCE_CHECKS: &str = "check";

#[test]
#[ignore = "make test-interop: needs etcd"]
fn etcdctl_and_kvorumctl_show_only_the_listed_differences() -> anyhow::Result<()> {
    let only = env::var("ETCDCTL_ONLY").ok();
    let is_wanted = |name: &str| only.as_ref().map_or(name != PERFORMANCE_CHECKS, |only| only == name);
    compare_runs(&runner::run_scripts(is_wanted, WORKERS)?, only.is_none())
}

#[test]
#[ignore = "make test-full PART=overload: takes long"]
fn performance_checks_run_to_completion() -> anyhow::Result<()> {
    compare_runs(&runner::run_scripts(|name| name == PERFORMANCE_CHECKS, 2)?, false)
}

/// Compares etcd with Kvorum, and etcdctl with kvorumctl. If the run `is_full_run`, each allowed difference must occur.
fn compare_runs(results: &RunResults, is_full_run: bool) -> anyhow::Result<()> {
    type PairsForReleaseFn = fn(EtcdRelease) -> [ClientServerPair; 2];
    type ComparableOutputFn = fn(&CommandResult) -> ComparableResponse;
    let comparisons: [(&str, PairsForReleaseFn, ComparableOutputFn); 2] = [
        (
            "## Differences that etcdctl shows",
            |release| [ClientServerPair::Etcd(release), ClientServerPair::Kvorum(release)],
            |done| done.answer.clone(),
        ),
        (
            "## Differences between etcdctl and kvorumctl",
            |release| [ClientServerPair::Kvorum(release), ClientServerPair::Kvorumctl],
            output_used_by_scripts,
        ),
    ];
    let mut report = Vec::new();
    for (heading, sides, parts) in comparisons {
        let allowed = allowed_differences::load(heading)?;
        let mut comparison = ComparisonResults::default();
        for script in &results.scripts {
            for release in runner::etcdctl_releases(script) {
                let name = format!("etcdctl {} {}", release.version(), script.name);
                let sides = sides(release).map(|combination| results.script_results(script, combination));
                let [Ok(theirs), Ok(ours)] = sides else {
                    record_run_errors(&mut comparison, &name, sides);
                    continue;
                };
                for theirs in theirs {
                    match ours.iter().find(|ours| ours.line == theirs.line) {
                        Some(ours) => {
                            compare_command(
                                &mut comparison,
                                &name,
                                &allowed,
                                theirs,
                                &parts(theirs),
                                &parts(ours),
                            );
                        }
                        None => {
                            comparison
                                .mismatches
                                .push(format!("{name}.txt:{} ran on one side only", theirs.line));
                        }
                    }
                }
            }
        }
        report.append(&mut comparison.mismatches);
        let unused = allowed_differences::unused_row_ids(&allowed, &comparison.allowed_hits);
        if is_full_run && !unused.is_empty() {
            report.push(format!("listed in tests/scenarios/DIFFERENCES.md, but never seen: {unused:?}"));
        }
        if comparison.commands < if is_full_run { COMMANDS_MIN } else { 1 } {
            report.push(format!("{heading}: only {} commands were compared", comparison.commands));
        }
    }
    ensure!(report.is_empty(), "\n{}", report.join("\n"));
    Ok(())
}

fn record_run_errors(
    comparison: &mut ComparisonResults,
    name: &str,
    sides: [Result<&[CommandResult], &str>; 2],
) {
    let errors = sides.into_iter().filter_map(Result::err);
    comparison.mismatches.extend(errors.map(|error| format!("{name}: {error}")));
}

/// The parts that scripts use: stdout, the exit status, and the message after `Error: `. The rest of stderr may
/// differ.
fn output_used_by_scripts(done: &CommandResult) -> ComparableResponse {
    let mut output = ComparableResponse::default();
    for (part, value) in done.answer.parts() {
        if part == "stderr" {
            let error =
                value.lines().find(|line| line.starts_with("Error: ") || line.starts_with("Error:  "));
            output.add_part("error", error.unwrap_or_default());
        } else {
            output.add_part(part, value);
        }
    }
    output
}

fn compare_command(
    comparison: &mut ComparisonResults,
    name: &str,
    allowed: &[AllowedDifference],
    done: &CommandResult,
    theirs: &ComparableResponse,
    ours: &ComparableResponse,
) {
    comparison.commands += 1;
    let request = format!("{name}: {}", done.command);
    let mut refused = Vec::new();
    for (part, etcd, ours) in differences(theirs, ours) {
        match allowed_differences::find_matching_row(
            allowed,
            Difference { request: &request, part, etcd, ours },
        ) {
            Some(row) => *comparison.allowed_hits.entry(row).or_default() += 1,
            None => refused.push(format!("\n  {part}\n    etcd   {etcd:?}\n    Kvorum {ours:?}")),
        }
    }
    if !refused.is_empty() {
        let place = format!("{name}.txt:{} {}", done.line, done.command);
        comparison.mismatches.push(place + &refused.concat());
    }
}

/// Only Kvorum may get the password in place of a token.
#[test]
#[ignore = "make test-interop: needs etcd"]
fn kvorumctl_with_a_user_works_while_etcd_has_no_authentication() -> anyhow::Result<()> {
    let etcd =
        ::tests::StandaloneServer::start(&::tests::ServerBinary::etcd_release(EtcdRelease::V3_4)?, &[])?;
    for command in ["endpoint health", "role add app", "user add root:secret", "auth enable"] {
        let line = format!("--endpoints={} --command-timeout=30s --user=root:secret {command}", etcd.url());
        ::tests::etcdctl::kvorumctl(&line.split(' ').collect::<Vec<_>>())?;
    }
    Ok(())
}
