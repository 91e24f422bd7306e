//! The duration of the member's own work, with etcd's names: compaction, hashes, and received snapshots.

use std::sync::Arc;
use std::time::{Duration, Instant};

use telemetry::{Buckets, Counter, Gauge, Histogram, Registry};
use types::MemberId;

use crate::metrics::durations::DurationMetrics;
use crate::metrics::recent_durations::MaxDurationWindow;
use crate::metrics::wal_sync::RecentSyncs;
use crate::metrics::write_stages::WriteStageHistograms;

/// The metrics of the member's own work.
#[derive(Clone)]
pub(crate) struct MaintenanceMetrics {
    registry: Registry,
    /// Hashes of the whole keyspace.
    pub(crate) hash: Histogram,
    /// The hash of the history up to a revision.
    pub(crate) hash_kv: Histogram,
    /// Waits for the disk of the database: syncs of the control file, flushes, and write stalls. Writes to memory are
    /// left out, because their number would hide these in every quantile.
    pub(crate) backend_commit: Histogram,
    slow_applies: Counter,
    /// A batch of entries counts as slow if it takes longer than this.
    slow_apply: Duration,
    applies: Arc<MaxDurationWindow>,
    /// Syncs of the WAL.
    pub(crate) syncs: Arc<RecentSyncs>,
    /// Requests and applied commands, by type.
    pub(crate) durations: Arc<DurationMetrics>,
    /// Measured writes.
    pub(crate) stage_durations: WriteStageHistograms,
    /// Linearizable reads that were not confirmed in time.
    pub(crate) slow_reads: Counter,
    /// Snapshots that are being installed.
    pub(crate) installing: Gauge,
    snapshot_saved: Histogram,
    /// Received snapshots, from the last byte until they were checked and on disk.
    pub(crate) snapshot_synced: Histogram,
    sweep_pause: Histogram,
    sweep_total: Histogram,
    sweep_keys: Counter,
    sweep_last: Gauge,
}

impl MaintenanceMetrics {
    pub(crate) fn new(registry: &Registry, slow_apply: Duration) -> Self {
        let histogram = |name, help, buckets| registry.histogram(name, help, &[], buckets);
        Self {
            hash: histogram(
                "etcd_mvcc_hash_duration_seconds",
                "Hashes of the whole keyspace.",
                Buckets::FULL_SCAN,
            ),
            hash_kv: histogram(
                "etcd_mvcc_hash_rev_duration_seconds",
                "Hashes of the history up to a revision.",
                Buckets::FULL_SCAN,
            ),
            backend_commit: histogram(
                "etcd_disk_backend_commit_duration_seconds",
                "Syncs in the data directory, flushes of the database, and writes to it that were slow.",
                Buckets::WAIT,
            ),
            slow_applies: registry.counter(
                "etcd_server_slow_apply_total",
                "Runs of entries that took longer to apply than --warning-apply-duration.",
                &[],
            ),
            slow_apply,
            applies: Arc::new(MaxDurationWindow::new()),
            syncs: Arc::new(RecentSyncs::new()),
            durations: Arc::new(DurationMetrics::new(registry.clone())),
            stage_durations: WriteStageHistograms::new(registry),
            slow_reads: registry.counter(
                "etcd_server_slow_read_indexes_total",
                "Linearizable reads that were not confirmed in time.",
                &[],
            ),
            installing: registry.gauge(
                "etcd_server_snapshot_apply_in_progress_total",
                "1 while a snapshot is being installed.",
                &[],
            ),
            snapshot_saved: histogram(
                "etcd_snap_db_save_total_duration_seconds",
                "Received snapshots, until they were checked and on disk.",
                Buckets::exponential(0.1, 2.0, 10),
            ),
            snapshot_synced: histogram(
                "etcd_snap_db_fsync_duration_seconds",
                "Received snapshots, from the last byte until they were checked and on disk.",
                Buckets::WAIT,
            ),
            sweep_pause: histogram(
                "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
                "Steps of the removal of compacted history, in ms; no request waits for them.",
                Buckets::exponential(1.0, 2.0, 13),
            ),
            sweep_total: histogram(
                "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
                "Removals of compacted history from the first step to the last, in ms.",
                Buckets::exponential(100.0, 2.0, 14),
            ),
            sweep_keys: registry.counter(
                "etcd_debugging_mvcc_db_compaction_keys_total",
                "Versions that compactions removed.",
                &[],
            ),
            sweep_last: registry.gauge(
                "etcd_debugging_mvcc_db_compaction_last",
                "When the last removal of compacted history ended, in seconds since 1970.",
                &[],
            ),
            registry: registry.clone(),
        }
    }

    /// Records that a batch of entries was applied.
    pub(crate) fn record_apply(&self, began: Instant, took: Duration, entries: usize) {
        self.applies.record(began, took);
        if took > self.slow_apply {
            self.slow_applies.increment(1);
            self.backend_commit.record(took);
            let expected = self.slow_apply;
            tracing::warn!(?took, { "expected-duration" } = ?expected, entries, "apply request took too long");
        }
    }

    /// The longest delays within the last `span`, which make requests slow.
    pub(crate) fn stage_latencies(&self, span: Duration) -> api::StageLatencies {
        let now = Instant::now();
        api::StageLatencies {
            log_sync: self.syncs.longest_sync_within(now, span),
            log_sync_p99: self.syncs.p99(),
            apply: self.applies.longest_within(now, span),
        }
    }

    /// Records that a step removed compacted versions.
    pub(crate) fn record_compaction_step(&self, took: Duration, versions: usize) {
        self.sweep_pause.record(took.as_secs_f64() * 1e3);
        self.sweep_keys.increment(versions as u64);
    }

    /// Records that the removal of compacted history has ended, at `wall_ns` since 1970.
    pub(crate) fn record_physical_compaction(&self, took: Duration, wall_ns: i64) {
        self.sweep_total.record(took.as_secs_f64() * 1e3);
        self.sweep_last.set((wall_ns / 1_000_000_000) as f64);
    }

    /// Records that a snapshot is being fetched. The result is recorded with the returned value.
    pub(crate) fn start_snapshot_receive(&self, from: MemberId) -> SnapshotReceiveMetrics {
        let from = from.to_string();
        let gauge = self.registry.gauge(
            "etcd_network_snapshot_receive_inflights_total",
            "Snapshots that are being fetched from a member.",
            &[("From", &from)],
        );
        gauge.set(1.0);
        SnapshotReceiveMetrics { metrics: self.clone(), from, gauge }
    }
}

/// A snapshot that is being received.
pub(crate) struct SnapshotReceiveMetrics {
    metrics: MaintenanceMetrics,
    from: String,
    gauge: Gauge,
}

impl SnapshotReceiveMetrics {
    /// Records that the snapshot was received.
    pub(crate) fn record_success(&self, took: Duration) {
        let from = [("From", self.from.as_str())];
        let registry = &self.metrics.registry;
        registry
            .counter(
                "etcd_network_snapshot_receive_success",
                "Snapshots that were fetched from a member.",
                &from,
            )
            .increment(1);
        let seconds = registry.histogram(
            "etcd_network_snapshot_receive_total_duration_seconds",
            "How long it took to fetch a snapshot from a member.",
            &from,
            Buckets::exponential(0.1, 2.0, 10),
        );
        seconds.record(took);
        self.metrics.snapshot_saved.record(took);
    }

    /// Records that the snapshot could not be fetched.
    pub(crate) fn record_failure(&self) {
        let (name, help) =
            ("etcd_network_snapshot_receive_failures", "Snapshots that could not be fetched from a member.");
        self.metrics.registry.counter(name, help, &[("From", &self.from)]).increment(1);
    }
}

impl Drop for SnapshotReceiveMetrics {
    fn drop(&mut self) {
        self.gauge.set(0.0);
    }
}
