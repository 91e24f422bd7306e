//! The v2 scenarios on v3 keys (`--v2-bridge-prefix`), compared with etcd's v2.
//!
//! Removed from both responses are the documented differences of the bridge (docs/COMPATIBILITY.md): `createdIndex`,
//! the indexes of directories, and the times in wait responses. All other differences must be allowed for v2 in
//! general.

use std::env;
use std::fmt::Write as _;

use ::tests::comparable_response::ComparableResponse;
use ::tests::{EtcdRelease, ServerBinary, allowed_differences};
use serde_json::Value;

use crate::protocol::scenario::{self, RequestKind, RequestStep};
use crate::protocol::{ComparisonSetup, run_scenarios};

/// Minimum number of requests.
const REQUESTS_MIN: usize = 500;

#[test]
#[ignore = "make test-interop: needs etcd"]
fn bridge_matches_etcd_v2_except_listed_differences() {
    if let Err(error) = compare_bridge_with_etcd_v2() {
        panic!("{error:#}");
    }
}

fn compare_bridge_with_etcd_v2() -> anyhow::Result<()> {
    let only = env::var("COMPAT_ONLY").ok();
    let mut scenarios = scenario::load_scenarios()?;
    scenarios.retain(|scenario| is_keyspace_scenario(&scenario.name));
    scenarios.retain(|scenario| only.as_ref().is_none_or(|only| *only == scenario.name));
    let allowed = allowed_differences::load("## Allowed differences")?;
    let baseline = ComparisonSetup { release: EtcdRelease::V3_4, bridged: true };
    let comparison =
        run_scenarios(&scenarios, &allowed, &ServerBinary::etcd()?, &ServerBinary::kvorum()?, baseline);
    let mut report = comparison.mismatches.join("\n");
    if comparison.v2_requests < REQUESTS_MIN && only.is_none() {
        writeln!(report, "{} requests are fewer than {REQUESTS_MIN}", comparison.v2_requests)?;
    }
    eprintln!("the bridge: {} requests in {} scenarios", comparison.v2_requests, scenarios.len());
    anyhow::ensure!(report.is_empty(), "\n{report}");
    Ok(())
}

/// Whether the scenario is about keys. The bridge does not affect members, users, and the history of the v2 keyspace.
fn is_keyspace_scenario(name: &str) -> bool {
    let is_other = ["v2-members", "v2-auth", "v2-history"].iter().any(|begin| name.starts_with(begin));
    name.starts_with("v2-") && !is_other
}

/// Removes the documented differences of the bridge from a response.
pub(crate) fn strip_documented_differences(answer: &mut ComparableResponse, step: &RequestStep) {
    let is_wait = step.title.contains("wait=") || matches!(step.send, RequestKind::Stream { .. });
    if step.title.starts_with("HEAD ") {
        // The length of a body that is not sent, and that contains indexes of different lengths.
        answer.rewrite_part("header content-length", |_| "<length>".to_owned());
    }
    answer.rewrite_part("body", |body| {
        let lines =
            body.split_inclusive('\n').map(|line| match serde_json::from_str::<Value>(line.trim_end()) {
                Ok(mut response @ Value::Object(_)) => {
                    if is_wait && response["action"] == "set" && response["node"]["dir"] == true {
                        // When a directory replaces a file, the bridge does not report the file.
                        response
                            .as_object_mut()
                            .into_iter()
                            .for_each(|response| drop(response.remove("prevNode")));
                    }
                    strip_fields(&mut response, is_wait);
                    let end = if line.ends_with('\n') { "\n" } else { "" };
                    format!("{response}{end}")
                }
                _ => line.to_owned(),
            });
        lines.collect()
    });
}

fn strip_fields(response: &mut Value, is_wait: bool) {
    match response {
        Value::Object(fields) => {
            let is_directory = fields.get("dir").is_some();
            fields.retain(|name, _| match name.as_str() {
                "createdIndex" => false,
                "modifiedIndex" => !is_directory,
                "expiration" | "ttl" => !is_wait,
                _ => true,
            });
            fields.values_mut().for_each(|value| strip_fields(value, is_wait));
        }
        Value::Array(values) => values.iter_mut().for_each(|value| strip_fields(value, is_wait)),
        _ => {}
    }
}
