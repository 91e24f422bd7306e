//! Estimates how long clients wait in a swap: from times that were measured on the copy, and from assumed speeds.

use std::time::Duration;

use restore::RehearsalReport;

use super::cluster::EtcdCluster;
use super::plan::Plan;
use super::report::format_size;

/// 1 Gbit/s, which all members that fetch the result share.
const NETWORK_BYTES_PER_SECOND: f64 = 125e6;
/// For reading etcd's WAL, and for checksums of files.
const READ_BYTES_PER_SECOND: f64 = 500e6;
/// What etcd keeps by default: five files of 64 MB.
const USUAL_WAL_BYTES: u64 = 320_000_000;
/// How long the members wait for one that is absent, while they convert.
const ABSENT_MEMBER_WAIT: Duration = Duration::from_secs(2);
/// Starting the process, and the syncs of small files.
const START_TIME: Duration = Duration::from_millis(200);

pub(crate) fn downtime_text(
    converted: &RehearsalReport,
    wal_bytes: Option<u64>,
    cluster: &EtcdCluster,
    plan: &Plan,
) -> String {
    let at = |bytes: u64, speed: f64| Duration::from_secs_f64(bytes as f64 / speed);
    let log = at(wal_bytes.unwrap_or(USUAL_WAL_BYTES), READ_BYTES_PER_SECOND) * 2;
    let others = cluster.members.len().saturating_sub(1) as u64;
    // Members on one machine share its cores.
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let shared = |time: Duration| time.mul_f64((cluster.members_on_host() as f64 / cores as f64).max(1.0));
    let mut parts = vec![
        (shared(log + converted.import_time), "to convert".to_owned()),
        (START_TIME + shared(converted.open_time * 2), "to start".to_owned()),
    ];
    if others > 0 {
        let is_absent =
            cluster.members.iter().any(|member| member.connection.is_err() && !member.record.is_learner);
        let wait =
            if is_absent { ABSENT_MEMBER_WAIT.saturating_sub(converted.import_time) } else { Duration::ZERO };
        let bytes = converted.file_bytes;
        let transfer = at(bytes, READ_BYTES_PER_SECOND) + at(bytes * others, NETWORK_BYTES_PER_SECOND);
        parts.extend([
            (shared(converted.digest_time).max(wait), "to compare the members".to_owned()),
            (
                transfer,
                format!("to send {} to each other member, at an assumed 1 Gbit/s", format_size(bytes)),
            ),
            (plan.election_timeout, "to elect a leader".to_owned()),
        ]);
    }
    let total: Duration = parts.iter().map(|(time, _)| *time).sum();
    let lines: Vec<String> =
        parts.iter().map(|(time, what)| format!("{:8.1} s {what}\n", time.as_secs_f64())).collect();
    format!(
        "Clients will wait about {:.1} s, plus the time that you take to stop etcd and start Kvorum:\n{}",
        total.as_secs_f64(),
        lines.concat()
    )
}
