//! etcd's metrics: each family must exist here with the same type, labels and bounds, or be listed in [`ABSENT`] with
//! a reason.
//!
//! `tests/scenarios/metrics.names` lists all metrics since etcd 3.4. Real etcd 3.4.23 and 3.5.16 are queried too, to
//! check that the list is complete.

mod exposition;
mod v2_counters;
mod workload;

use std::collections::BTreeSet;
use std::fs;

use ::tests::{EtcdRelease, ServerBinary};
use anyhow::{Context, ensure};

use crate::metrics::exposition::{MetricFamilies, MetricFamily};

const BBOLT_ONLY: &str = "a phase of a bbolt commit; Kvorum does not use bbolt";
const PROXY_ONLY: &str = "only a proxy has it, and the gRPC proxy has no cache";
const NO_EVENT_YET: &str = "it has labels and appears after the first event, which this test does not cause";
const V2_SNAPSHOT: &str = "a part of etcd's v2 snapshots, which Kvorum does not create";
const WATCH_LOOP: &str = "a part of etcd's loop that sends watch events";

/// etcd's families that no member has at the end of the test, with the reason.
const ABSENT: &[(&str, &str)] = &[
    ("etcd_debugging_disk_backend_commit_rebalance_duration_seconds", BBOLT_ONLY),
    ("etcd_debugging_disk_backend_commit_spill_duration_seconds", BBOLT_ONLY),
    ("etcd_debugging_disk_backend_commit_write_duration_seconds", BBOLT_ONLY),
    (
        "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
        "the index contains only live keys and is not compacted",
    ),
    ("etcd_debugging_server_watch_send_loop_control_stream_duration_seconds", WATCH_LOOP),
    ("etcd_debugging_server_watch_send_loop_progress_duration_seconds", WATCH_LOOP),
    ("etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds", WATCH_LOOP),
    ("etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds", WATCH_LOOP),
    ("etcd_debugging_snap_save_marshalling_duration_seconds", V2_SNAPSHOT),
    ("etcd_debugging_snap_save_total_duration_seconds", V2_SNAPSHOT),
    ("etcd_disk_wal_write_duration_seconds", "writes are synced immediately: etcd_disk_wal_fsync_*"),
    ("etcd_grpc_proxy_cache_hits_total", PROXY_ONLY),
    ("etcd_grpc_proxy_cache_keys_total", PROXY_ONLY),
    ("etcd_grpc_proxy_cache_misses_total", PROXY_ONLY),
    ("etcd_grpc_proxy_events_coalescing_total", PROXY_ONLY),
    ("etcd_grpc_proxy_watchers_coalescing_total", PROXY_ONLY),
    (
        "etcd_network_peer_received_failures_total",
        "a broken stream counts as a disconnected peer on each side",
    ),
    ("etcd_network_server_stream_failures_total", "failed streams are counted in grpc_server_handled_total"),
    ("etcd_network_snapshot_receive_failures", NO_EVENT_YET),
    ("etcd_network_snapshot_send_failures", NO_EVENT_YET),
    ("etcd_proxy_dropped_total", PROXY_ONLY),
    ("etcd_proxy_handled_total", PROXY_ONLY),
    ("etcd_proxy_handling_duration_seconds", PROXY_ONLY),
    ("etcd_proxy_requests_total", PROXY_ONLY),
    ("etcd_server_go_version", "Kvorum is not written in Go"),
    ("etcd_snap_fsync_duration_seconds", V2_SNAPSHOT),
];

/// Metrics used by etcd's mixin (alerts and dashboard), by the Grafana dashboard in its documentation (number 3070),
/// and by the alerts of etcd 3.4.
const QUERIED: [&str; 27] = [
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_debugging_mvcc_db_total_size_in_bytes",
    "etcd_disk_wal_fsync_duration_seconds",
    "etcd_disk_backend_commit_duration_seconds",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_sent_failures_total",
    "etcd_network_peer_round_trip_time_seconds",
    "etcd_http_received_total",
    "etcd_http_failed_total",
    "etcd_http_successful_duration_seconds",
    "grpc_server_started_total",
    "grpc_server_handled_total",
    "grpc_server_handling_seconds",
    "process_resident_memory_bytes",
    "process_open_fds",
    "process_max_fds",
];

/// Prefixes of families from Go libraries. `process_network_*` is the traffic of the whole network namespace.
const GO_PREFIXES: [&str; 3] = ["go_", "promhttp_", "process_network_"];

/// Reads the list of all metrics that etcd has ever had.
fn load_etcd_families() -> anyhow::Result<MetricFamilies> {
    let text = fs::read_to_string(::tests::repository_root().join("tests/scenarios/metrics.names"))?;
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines.map(|line| parse_family(line).with_context(|| line.to_owned())).collect()
}

/// Parses `name;type;labels;versions;buckets`.
fn parse_family(line: &str) -> anyhow::Result<(String, MetricFamily)> {
    let parts: Vec<&str> = line.split(';').collect();
    let [name, kind, labels, _, bounds] = parts.as_slice() else { anyhow::bail!("not five parts") };
    let labels = labels.split(',').filter(|label| !label.is_empty()).map(str::to_owned).collect();
    let family =
        MetricFamily { kind: (*kind).to_owned(), labels, bounds: parse_buckets(bounds)?, has_samples: true };
    Ok(((*name).to_owned(), family))
}

/// Parses the bounds in the form `E(start,factor,count)`.
fn parse_buckets(text: &str) -> anyhow::Result<Vec<f64>> {
    let Some(inner) = text.strip_prefix("E(").and_then(|text| text.strip_suffix(')')) else {
        ensure!(text.is_empty(), "a series that is not known: {text}");
        return Ok(Vec::new());
    };
    let numbers = inner.split(',').map(str::parse::<f64>).collect::<Result<Vec<_>, _>>()?;
    let [start, factor, count] = numbers.as_slice() else { anyhow::bail!("not three numbers") };
    Ok((0..*count as i32).map(|power| start * factor.powi(power)).collect())
}

/// Describes the first difference between two families that should be equal. If one has no samples, only the types
/// are compared.
fn first_family_difference(ours: &MetricFamily, theirs: &MetricFamily) -> Option<String> {
    let near = |(one, other): (&f64, &f64)| (one - other).abs() <= other * 1e-9;
    if ours.kind != theirs.kind {
        return Some(format!("is a {}, and a {} in etcd", ours.kind, theirs.kind));
    }
    if !ours.has_samples || !theirs.has_samples {
        return None;
    }
    if ours.labels != theirs.labels {
        return Some(format!("has the labels {:?}, and {:?} in etcd", ours.labels, theirs.labels));
    }
    let same = ours.bounds.len() == theirs.bounds.len() && ours.bounds.iter().zip(&theirs.bounds).all(near);
    (!same).then(|| format!("has the bounds {:?}, and {:?} in etcd", ours.bounds, theirs.bounds))
}

/// Compares every etcd family with those of a program, considering those that may be absent.
fn compare_families(
    ours: &MetricFamilies,
    theirs: &MetricFamilies,
    absent: &BTreeSet<&str>,
    wrong: &mut Vec<String>,
) {
    for (name, family) in theirs {
        if GO_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            continue;
        }
        match ours.get(name) {
            Some(found) => {
                wrong.extend(first_family_difference(found, family).map(|how| format!("{name} {how}")));
                if absent.contains(name.as_str()) {
                    wrong.push(format!("{name} exists, but is listed as absent"));
                }
            }
            None if absent.contains(name.as_str()) => {}
            None => wrong.push(format!("{name} is missing")),
        }
    }
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn etcd_metrics_are_exported_or_listed_as_absent() -> anyhow::Result<()> {
    let ours = workload::run_and_scrape(&ServerBinary::kvorum()?)?;
    let known = load_etcd_families()?;
    let absent: BTreeSet<&str> = ABSENT.iter().map(|(name, _)| *name).collect();
    let mut wrong = Vec::new();
    compare_families(&ours, &known, &absent, &mut wrong);
    let mut queried: BTreeSet<String> = QUERIED.iter().map(ToString::to_string).collect();
    for file in ["prometheus/alerts.yaml", "grafana/dashboards/kvorum.json"] {
        let text = fs::read_to_string(::tests::repository_root().join("docker").join(file))?;
        let names = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let names = names.filter(|name| {
            // Metrics about certificates only exist with TLS.
            ["etcd_", "grpc_server_", "process_", "kvorum_gateway_"]
                .iter()
                .any(|start| name.starts_with(start))
        });
        queried.extend(names.map(|name| name.trim_end_matches("_bucket").to_owned()));
    }
    let missing = queried.iter().filter(|name| !ours.contains_key(*name));
    wrong.extend(missing.map(|name| format!("{name} is used by dashboards or alerts, but is missing")));
    for release in EtcdRelease::ALL {
        let theirs = workload::run_and_scrape(&ServerBinary::etcd_release(release)?)?;
        let before = wrong.len();
        compare_families(&ours, &theirs, &absent, &mut wrong);
        // The list contains only etcd's own families, not those of gRPC and the process.
        let own = theirs.into_iter().filter(|(name, _)| name.starts_with("etcd_")).collect();
        compare_families(&known, &own, &BTreeSet::new(), &mut wrong);
        for line in wrong.iter_mut().skip(before) {
            *line = format!("{line} ({})", release.version());
        }
    }
    let unknown = absent.iter().filter(|name| !known.contains_key(**name));
    wrong.extend(unknown.map(|name| format!("{name} is listed as absent, but etcd has never had it")));
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

#[test]
fn comparison_detects_different_metric_type_labels_or_buckets() -> anyhow::Result<()> {
    let (_, family) = parse_family("a;histogram;To;all;E(0.1,2,3)")?;
    let seen = |change: fn(&mut MetricFamily)| {
        let mut other = family.clone();
        change(&mut other);
        first_family_difference(&other, &family).is_some()
    };
    ensure!(!seen(|_| ()) && !seen(|family| family.bounds = vec![0.1, 0.2, 0.4]), "equal families differ");
    ensure!(seen(|family| family.kind = "gauge".to_owned()), "another kind");
    ensure!(seen(|family| family.labels.extend(["From".to_owned()])), "an additional label is not detected");
    ensure!(seen(|family| family.bounds.truncate(2)), "a missing bound is not detected");
    ensure!(seen(|family| family.bounds[0] = 0.11), "another bound");
    Ok(())
}
