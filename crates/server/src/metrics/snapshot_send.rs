//! Metrics of outgoing snapshots, with etcd's names. Members fetch snapshots, but the metrics count them as sent.
//!
//! A transfer starts when a member asks for the manifest, and ends when it has received the last file.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use snap::SnapshotId;
use telemetry::{Buckets, Registry};
use types::MemberId;

/// The snapshot transfers in progress.
pub(crate) struct SnapshotSendMetrics {
    registry: Registry,
    transfers: Mutex<BTreeMap<MemberId, SnapshotTransfer>>,
}

struct SnapshotTransfer {
    id: SnapshotId,
    began: Instant,
    used: Instant,
}

impl SnapshotSendMetrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        Self { registry: registry.clone(), transfers: Mutex::default() }
    }

    /// A member starts to fetch a snapshot, or starts again.
    pub(crate) fn record_start(&self, to: MemberId, id: SnapshotId) {
        let now = Instant::now();
        let earlier = self.transfers.lock().insert(to, SnapshotTransfer { id, began: now, used: now });
        if earlier.is_some() {
            self.record_failure(to);
        }
        self.set_in_flight(to, 1.0);
    }

    /// A member continues to fetch a snapshot.
    pub(crate) fn record_progress(&self, to: MemberId, id: SnapshotId) {
        if let Some(transfer) = self.transfers.lock().get_mut(&to).filter(|transfer| transfer.id == id) {
            transfer.used = Instant::now();
        }
    }

    /// A member has received the end of the last file.
    pub(crate) fn record_success(&self, to: MemberId, id: SnapshotId) {
        let mut transfers = self.transfers.lock();
        if transfers.get(&to).is_none_or(|transfer| transfer.id != id) {
            return;
        }
        let Some(transfer) = transfers.remove(&to) else { return };
        drop(transfers);
        let (to_text, took) = (to.to_string(), transfer.began.elapsed());
        let labels = [("To", to_text.as_str())];
        let (name, help) =
            ("etcd_network_snapshot_send_success", "Snapshots that this member has sent to another member.");
        self.registry.counter(name, help, &labels).increment(1);
        let seconds = self.registry.histogram(
            "etcd_network_snapshot_send_total_duration_seconds",
            "How long it took to send a snapshot to another member.",
            &labels,
            Buckets::exponential(0.1, 2.0, 10),
        );
        seconds.record(took);
        self.set_in_flight(to, 0.0);
    }

    /// Counts transfers as failed that made no progress for this long.
    pub(crate) fn fail_idle_transfers(&self, idle_max: Duration) {
        let is_idle = |_: &MemberId, transfer: &mut SnapshotTransfer| transfer.used.elapsed() > idle_max;
        let idle: Vec<MemberId> = self.transfers.lock().extract_if(.., is_idle).map(|(to, _)| to).collect();
        for to in idle {
            self.record_failure(to);
            self.set_in_flight(to, 0.0);
        }
    }

    fn record_failure(&self, to: MemberId) {
        let (name, help) =
            ("etcd_network_snapshot_send_failures", "Snapshots that could not be sent to another member.");
        self.registry.counter(name, help, &[("To", &to.to_string())]).increment(1);
    }

    fn set_in_flight(&self, to: MemberId, transfers: f64) {
        let (name, help) = (
            "etcd_network_snapshot_send_inflights_total",
            "Snapshots that are being sent to another member.",
        );
        self.registry.gauge(name, help, &[("To", &to.to_string())]).set(transfers);
    }
}
