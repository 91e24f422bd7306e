//! Sends the same requests to etcd and Kvorum: to etcd 3.4.23, and for v2 and v3 also to 3.5.16. Responses may differ
//! only as listed in tests/scenarios/DIFFERENCES.md, and every listed difference must still occur.
//!
//! Each scenario runs on two new servers, so that revisions and indexes are equal from the start. The responses are
//! written to the target directory (`tmp/compat/`), one file per scenario and server. `COMPAT_ONLY` selects one
//! scenario. `CLUSTER_OF=etcd` compares etcd with itself, to check the test.

mod bridge;
mod exchange;
mod scenario;
mod streams;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{env, fs, thread};

use ::tests::allowed_differences::{self, AllowedDifference, Difference};
use ::tests::comparable_response::{ComparableResponse, differences};
use ::tests::{EtcdRelease, ServerBinary};
use anyhow::Context;

use crate::protocol::exchange::TestServer;
use crate::protocol::scenario::{RequestStep, Scenario};

/// Minimum number of v2 and v3 requests, for each version of etcd.
const V2_REQUESTS_MIN: usize = 400;
const V3_REQUESTS_MIN: usize = 600;

/// Number of scenarios that run in parallel, each with two servers.
const WORKERS: usize = 3;

/// Values in a report are truncated to this many characters.
const SHOWN_MAX: usize = 600;

/// What Kvorum is compared with.
#[derive(Clone, Copy, Debug)]
struct ComparisonSetup {
    release: EtcdRelease,
    /// Whether Kvorum shows v3 keys in v2.
    bridged: bool,
}

/// The results of a run.
#[derive(Debug, Default)]
struct ComparisonResults {
    v2_requests: usize,
    v3_requests: usize,
    other_requests: usize,
    mismatches: Vec<String>,
    allowed_hits: BTreeMap<usize, usize>,
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn answers_match_etcd_3_4_except_listed_differences() {
    if let Err(error) = compare_with_etcd_release(EtcdRelease::V3_4, "## Allowed differences") {
        panic!("{error:#}");
    }
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn answers_match_etcd_3_5_except_listed_differences() {
    if let Err(error) = compare_with_etcd_release(EtcdRelease::V3_5, "## Allowed differences from 3.5") {
        panic!("{error:#}");
    }
}

impl ComparisonResults {
    fn request_count_mut(&mut self, scenario: &str) -> &mut usize {
        if scenario.starts_with("v2-") {
            &mut self.v2_requests
        } else if V3_PREFIXES.iter().any(|begin| scenario.starts_with(begin)) {
            &mut self.v3_requests
        } else {
            &mut self.other_requests
        }
    }

    fn merge(&mut self, run: Self) {
        self.v2_requests = self.v2_requests.saturating_add(run.v2_requests);
        self.v3_requests = self.v3_requests.saturating_add(run.v3_requests);
        self.other_requests = self.other_requests.saturating_add(run.other_requests);
        self.mismatches.extend(run.mismatches);
        for (row, times) in run.allowed_hits {
            let sum = self.allowed_hits.entry(row).or_default();
            *sum = sum.saturating_add(times);
        }
    }
}

fn compare_with_etcd_release(release: EtcdRelease, heading: &str) -> anyhow::Result<()> {
    let etcd = ServerBinary::etcd_release(release)?;
    let itself = env::var("CLUSTER_OF").as_deref() == Ok("etcd");
    let ours = if itself { etcd.clone() } else { ServerBinary::kvorum()? };
    let only = env::var("COMPAT_ONLY").ok();
    let mut scenarios = scenario::load_scenarios()?;
    // Scenarios that are neither about v2 nor v3 test the HTTP behaviour of 3.4.
    scenarios.retain(|scenario| release == EtcdRelease::V3_4 || applies_to_etcd_3_5(&scenario.name));
    scenarios.retain(|scenario| only.as_ref().is_none_or(|only| *only == scenario.name));
    // Differences from 3.4 are also allowed for 3.5.
    let mut allowed = allowed_differences::load(heading)?;
    let own = allowed.len();
    if release != EtcdRelease::V3_4 {
        allowed.extend(allowed_differences::load("## Allowed differences")?);
    }
    let baseline = ComparisonSetup { release, bridged: false };
    let comparison = run_scenarios(&scenarios, &allowed, &etcd, &ours, baseline);

    let mut report = comparison.mismatches.join("\n");
    let unused =
        allowed_differences::unused_row_ids(allowed.get(..own).unwrap_or_default(), &comparison.allowed_hits);
    if !unused.is_empty() && only.is_none() && !itself {
        writeln!(report, "listed in tests/scenarios/DIFFERENCES.md, but never seen: {unused:?}")?;
    }
    let (v2, v3) = (comparison.v2_requests, comparison.v3_requests);
    if (v2 < V2_REQUESTS_MIN || v3 < V3_REQUESTS_MIN) && only.is_none() {
        writeln!(report, "{v2} requests of v2 and {v3} of v3 are too few")?;
    }
    eprintln!(
        "etcd {}: {v2} requests of v2, {v3} of v3 and {} others in {} scenarios: {} differences that are allowed, {} that \
         are not",
        release.version(),
        comparison.other_requests,
        scenarios.len(),
        comparison.allowed_hits.values().sum::<usize>(),
        comparison.mismatches.len()
    );
    anyhow::ensure!(report.is_empty(), "\n{report}");
    Ok(())
}

/// Scenarios that do not work with 3.5: it refuses to change a v2 directory, and does not answer a malformed request of
/// a JSON stream.
const ONLY_3_4: [&str; 2] = ["v2-dirs-update", "stream-malformed-json"];

/// Scenarios with parts that etcd ignores. Kvorum gets `--lenient-requests` for them, which must restore etcd's behaviour.
const LENIENT: &[&str] = &[
    "grpc-kv",
    "json-auth",
    "json-bad",
    "json-lenient",
    "json-limits",
    "json-malformed",
    "json-range",
    "json-txn",
    "stream-watch-ids",
    "v2-auth-enable",
    "v2-auth-roles",
    "v2-auth-users",
    "v2-bad",
    "v2-conditions",
    "v2-dirs",
    "v2-keys",
    "v2-odd-parameters",
    "v2-odd-writes",
    "v2-queue",
];

/// Prefixes of the names of v3 scenarios.
const V3_PREFIXES: [&str; 3] = ["json-", "grpc-", "stream-"];

fn applies_to_etcd_3_5(name: &str) -> bool {
    let is_api = V3_PREFIXES.iter().chain(&["v2-"]).any(|begin| name.starts_with(begin));
    is_api && !ONLY_3_4.contains(&name)
}

fn run_scenarios(
    scenarios: &[Scenario],
    allowed: &[AllowedDifference],
    etcd: &ServerBinary,
    kvorum: &ServerBinary,
    baseline: ComparisonSetup,
) -> ComparisonResults {
    let next = AtomicUsize::new(0);
    let comparison = Mutex::new(ComparisonResults::default());
    thread::scope(|scope| {
        let work = || {
            while let Some(scenario) = scenarios.get(next.fetch_add(1, Ordering::Relaxed)) {
                let run = run_scenario(scenario, allowed, etcd, kvorum, baseline);
                let run = run.unwrap_or_else(|error| ComparisonResults {
                    mismatches: vec![format!("{}: {error:#}", scenario.name)],
                    ..ComparisonResults::default()
                });
                comparison.lock().expect("no worker panics while holding the lock").merge(run);
            }
        };
        for _ in 0..WORKERS {
            scope.spawn(work);
        }
    });
    let mut comparison = comparison.into_inner().expect("no worker panics while holding the lock");
    comparison.mismatches.sort();
    comparison
}

fn run_scenario(
    scenario: &Scenario,
    allowed: &[AllowedDifference],
    etcd: &ServerBinary,
    kvorum: &ServerBinary,
    baseline: ComparisonSetup,
) -> anyhow::Result<ComparisonResults> {
    let ComparisonSetup { release, bridged } = baseline;
    let is_lenient =
        LENIENT.contains(&scenario.name.as_str()) && env::var("CLUSTER_OF").as_deref() != Ok("etcd");
    let flags: &[&str] = if is_lenient { &["--lenient-requests"] } else { &[] };
    let kvorum =
        if bridged { TestServer::start_with_bridge(kvorum, flags) } else { TestServer::start(kvorum, flags) };
    let (mut etcd, mut kvorum) = (TestServer::start(etcd, &[])?, kvorum?);
    let mut comparison = ComparisonResults::default();
    let mut transcripts = [String::new(), String::new()];
    for step in &scenario.steps {
        let place = format!("{}.txt:{}", scenario.name, step.line);
        let mut theirs = etcd.send(step).with_context(|| format!("{place} to etcd"))?;
        let mut ours = kvorum.send(step).with_context(|| format!("{place} to Kvorum"))?;
        if bridged {
            bridge::strip_documented_differences(&mut theirs, step);
            bridge::strip_documented_differences(&mut ours, step);
        }
        let requests = comparison.request_count_mut(&scenario.name);
        *requests = requests.saturating_add(1);
        let status = exchange::response_status(&theirs, step);
        let expected = step.expected_status(release);
        if status != expected {
            comparison
                .mismatches
                .push(format!("{place} {}\n  etcd returns {status}, expected {expected}", step.title));
        }
        compare_step(&mut comparison, scenario, step, allowed, (&theirs, &ours))?;
        for (transcript, answer) in transcripts.iter_mut().zip([&theirs, &ours]) {
            append_to_transcript(transcript, step, answer)?;
        }
    }
    let version = release.version();
    let beside = if bridged { "-bridge" } else { "" };
    save_transcript(scenario, &format!("etcd-{version}{beside}"), &transcripts[0])?;
    save_transcript(scenario, &format!("kvorum-{version}{beside}"), &transcripts[1])?;
    Ok(comparison)
}

fn compare_step(
    comparison: &mut ComparisonResults,
    scenario: &Scenario,
    step: &RequestStep,
    allowed: &[AllowedDifference],
    (theirs, ours): (&ComparableResponse, &ComparableResponse),
) -> anyhow::Result<()> {
    let request = format!("{}: {}", scenario.name, step.title);
    let mut refused = String::new();
    for (part, etcd, ours) in differences(theirs, ours) {
        match allowed_differences::find_matching_row(
            allowed,
            Difference { request: &request, part, etcd, ours },
        ) {
            Some(row) => {
                let times = comparison.allowed_hits.entry(row).or_default();
                *times = times.saturating_add(1);
            }
            None => write!(
                refused,
                "\n  {part}\n    etcd   {}\n    Kvorum {}",
                truncate_for_report(etcd),
                truncate_for_report(ours)
            )?,
        }
    }
    if !refused.is_empty() {
        comparison.mismatches.push(format!("{}.txt:{} {}{refused}", scenario.name, step.line, step.title));
    }
    Ok(())
}

fn truncate_for_report(value: &str) -> String {
    let cut: String = value.chars().take(SHOWN_MAX).collect();
    format!("{cut:?}")
}

fn append_to_transcript(
    transcript: &mut String,
    step: &RequestStep,
    answer: &ComparableResponse,
) -> anyhow::Result<()> {
    writeln!(
        transcript,
        "{}: {}\n  status of the file: {}",
        step.line,
        step.title,
        exchange::response_status(answer, step)
    )?;
    for (part, value) in answer.parts() {
        writeln!(transcript, "  {part}: {}", truncate_for_report(value))?;
    }
    Ok(())
}

fn save_transcript(scenario: &Scenario, server: &str, transcript: &str) -> anyhow::Result<()> {
    let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("compat");
    fs::create_dir_all(&dir).context("make the directory of transcripts")?;
    let file = dir.join(format!("{}.{server}.txt", scenario.name));
    fs::write(&file, transcript).with_context(|| format!("write {}", file.display()))
}
