//! etcd's histograms of the durations of requests, of range reads, and of applying commands.
//!
//! Every request is counted. That costs two readings of the clock, and a sample in the thread's own stripe. Commands are
//! applied in batches, so each gets an equal share of its batch's time, and costs no reading of the clock.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use command::{CommandError, Effect, Outcome};
use telemetry::{Buckets, Histogram, Registry};

/// The labels of requests and commands, the frequent ones first.
const LABELS: [&str; 33] = [
    "Range",
    "Put",
    "Txn",
    "PUT",
    "ReadonlyTxn",
    "DeleteRange",
    "LeaseGrant",
    "LeaseRevoke",
    "POST",
    "DELETE",
    "SYNC",
    "LeaseCheckpoint",
    "Authenticate",
    "Logout",
    "Compaction",
    "Alarm",
    "ClusterMemberAttrSet",
    "AuthEnable",
    "AuthDisable",
    "AuthStatus",
    "AuthUserAdd",
    "AuthUserDelete",
    "AuthUserChangePassword",
    "AuthUserGrantRole",
    "AuthUserGet",
    "AuthUserRevokeRole",
    "AuthUserList",
    "AuthRoleAdd",
    "AuthRoleGrantPermission",
    "AuthRoleGet",
    "AuthRoleRevokePermission",
    "AuthRoleDelete",
    "AuthRoleList",
];

/// The series of one label, for failure and success. As in etcd, a series appears with its first sample.
type HistogramsByOutcome = [OnceLock<Histogram>; 2];

/// The histograms.
pub(crate) struct DurationMetrics {
    registry: Registry,
    requests: [HistogramsByOutcome; LABELS.len()],
    ranges: HistogramsByOutcome,
    applies: [HistogramsByOutcome; LABELS.len()],
}

/// A request in progress. It is recorded when it is dropped, so also if its client gives up.
pub(crate) struct RequestTimer<'a> {
    durations: &'a DurationMetrics,
    label: &'static str,
    start_time: Instant,
    /// When it succeeded.
    ended: Option<Instant>,
}

impl DurationMetrics {
    pub(crate) fn new(registry: Registry) -> Self {
        Self {
            registry,
            requests: std::array::from_fn(|_| HistogramsByOutcome::default()),
            ranges: Default::default(),
            applies: std::array::from_fn(|_| HistogramsByOutcome::default()),
        }
    }

    /// Starts to measure a request.
    pub(crate) fn start_request(&self, label: &'static str) -> RequestTimer<'_> {
        RequestTimer { durations: self, label, start_time: Instant::now(), ended: None }
    }

    /// Records the read of a range, without the wait for the leader.
    pub(crate) fn record_range(&self, took: Duration, success: bool) {
        let help = "Reads of a range, without the wait for the leader's confirmation.";
        let labels = [("success", bool_label(success))];
        let new =
            || self.registry.histogram("etcd_server_range_duration_seconds", help, &labels, Buckets::WORK);
        self.ranges[usize::from(success)].get_or_init(new).record(took);
    }

    /// Records the commands of a batch, with one label for each outcome.
    pub(crate) fn record_apply_durations(
        &self,
        labels: &[Option<&'static str>],
        outcomes: &[Vec<Outcome>],
        took: Duration,
    ) {
        let seconds = took.as_secs_f64() / labels.len() as f64;
        for (label, outcome) in labels.iter().zip(outcomes.iter().flatten()) {
            let Some(label) = *label else { continue };
            let Some(series) = find_series(&self.applies, label) else { continue };
            let success = is_success(outcome);
            let new = || {
                let help = "Applied commands, each with an equal share of the time of its batch.";
                let version = if label.contains(char::is_lowercase) { "v3" } else { "v2" };
                let labels = [("op", label), ("success", bool_label(success)), ("version", version)];
                self.registry.histogram("etcd_server_apply_duration_seconds", help, &labels, Buckets::WORK)
            };
            series[usize::from(success)].get_or_init(new).record(seconds);
        }
    }
}

impl RequestTimer<'_> {
    /// When the request began.
    pub(crate) fn start_time(&self) -> Instant {
        self.start_time
    }

    /// Ends a request that succeeded at this time.
    pub(crate) fn record_success(mut self, now: Instant) {
        self.ended = Some(now);
    }
}

impl Drop for RequestTimer<'_> {
    fn drop(&mut self) {
        let DurationMetrics { registry, requests, .. } = self.durations;
        let Some(series) = find_series(requests, self.label) else { return };
        let success = self.ended.is_some();
        let new = || {
            let help = "v3 requests by type. A write is a success if it was applied, even with a refusal.";
            let labels = [("success", bool_label(success)), ("type", self.label)];
            registry.histogram("etcd_server_request_duration_seconds", help, &labels, Buckets::WAIT)
        };
        let took = self.ended.unwrap_or_else(Instant::now) - self.start_time;
        series[usize::from(success)].get_or_init(new).record(took);
    }
}

fn find_series<'a>(
    all: &'a [HistogramsByOutcome; LABELS.len()],
    label: &str,
) -> Option<&'a HistogramsByOutcome> {
    all.get(LABELS.iter().position(|known| *known == label)?)
}

/// As in etcd, asking for a compacted revision is no failure.
fn is_success(outcome: &Outcome) -> bool {
    match &outcome.result {
        Ok(Effect::V2(result)) => result.is_ok(),
        Ok(Effect::Bridged(bridged)) => bridged.result.is_ok(),
        Ok(_) | Err(CommandError::Compacted) => true,
        Err(_) => false,
    }
}

fn bool_label(success: bool) -> &'static str {
    if success { "true" } else { "false" }
}
