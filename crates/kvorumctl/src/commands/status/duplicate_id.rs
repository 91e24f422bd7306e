//! Tells two processes that have the same member ID from two addresses of one process.
//!
//! Members that were each restored alone with the same flags have equal IDs. Only their metrics differ: a counter that is read
//! at one address, at the other, and at the first again, never falls if both lead to one process.

use client::Endpoint;
use proto::etcdserverpb::StatusResponse;

use crate::commands::status::topology::{MemberEndpoint, metrics_match_member};
use crate::commands::support::metrics::{Metrics, fetch_metrics};
use crate::session::Session;

const START_TIME: &str = "process_start_time_seconds";
const COUNTERS: [&str; 2] = ["process_cpu_seconds_total", "etcd_disk_wal_fsync_duration_seconds_sum"];

/// The problem to show for `endpoint`, if another process among `targets` has the member ID in its `status`.
pub(super) async fn describe_duplicate(
    session: &Session,
    targets: &[MemberEndpoint],
    endpoint: &Endpoint,
    status: &StatusResponse,
) -> Option<String> {
    let header = status.header?;
    let id = header.member_id;
    let first = targets.iter().find(|target| target.member.id == id)?;
    let read = async |endpoint: &Endpoint| {
        let (metrics, _) = fetch_metrics(&session.client, endpoint, session.timeout()).await?;
        // A proxy answers with its own metrics, or with those of any member.
        (metrics.sum("etcd_server_id").is_some() && metrics_match_member(&metrics, id)).then_some(metrics)
    };
    let is_other = first.status.as_ref().ok()?.header?.cluster_id != header.cluster_id
        || are_two_processes(&[
            read(&first.endpoint).await?,
            read(endpoint).await?,
            read(&first.endpoint).await?,
        ]);
    let state = if status.leader == 0 { "waiting" } else { "serving" };
    is_other.then(|| {
        format!(
            "{state}: it has the same member ID {id:x} as {}, but is another process with its own data, as after a restore \
             without --initial-cluster (next step: choose-history)",
            first.endpoint
        )
    })
}

fn are_two_processes(readings: &[Metrics; 3]) -> bool {
    let values = |name: &str| readings.each_ref().map(|metrics| metrics.sum(name));
    let [before, other, after] = values(START_TIME);
    let has_restarted = before != after;
    !has_restarted && (other != before || COUNTERS.iter().any(|name| !values(name).is_sorted()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_readings_that_one_process_cannot_give_count() {
        for (readings, expected) in [
            ([(5, 1.0), (5, 1.0), (5, 1.2)], false),
            ([(5, 9.0), (7, 0.1), (7, 0.1)], false),
            ([(5, 1.0), (6, 1.0), (5, 1.0)], true),
            ([(5, 1.0), (5, 1.1), (5, 1.0)], true),
        ] {
            let pages = readings.map(|(start, sum)| {
                Metrics::parse(&format!("{START_TIME} {start}\n{} {sum}\n", COUNTERS[1]))
            });
            assert_eq!(are_two_processes(&pages), expected, "{readings:?}");
        }
    }
}
