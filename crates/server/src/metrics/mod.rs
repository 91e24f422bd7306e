//! The member's metrics, with etcd's names. Events are counted when they happen.

pub(crate) mod durations;
pub(crate) mod history;
pub(crate) mod maintenance;
pub(crate) mod operations;
pub(crate) mod recent_durations;
pub(crate) mod snapshot_send;
pub(crate) mod v2_stats;
pub(crate) mod wal_sync;
pub(crate) mod write_stages;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use telemetry::{Buckets, Counter, Gauge, Histogram, Registry};
use types::{Alarm, MemberId};

use crate::metrics::maintenance::MaintenanceMetrics;
use crate::metrics::operations::OperationCounters;

/// The metrics of a member.
pub(crate) struct Metrics {
    pub(crate) registry: Registry,
    pub(crate) operations: Arc<OperationCounters>,
    pub(crate) work: MaintenanceMetrics,
    pub(crate) proposals_failed: Counter,
    pub(crate) growth_refused: Counter,
    pub(crate) read_indexes_failed: Counter,
    pub(crate) promoted: Counter,
    pub(crate) promotions_failed: Counter,
    pub(crate) wal_fsync: Histogram,
    pub(crate) wal_bytes: Gauge,
    pub(crate) backend_snapshot: Histogram,
    pub(crate) backend_defragment: Histogram,
    pub(crate) leader_changes: Counter,
    // Alarms that were active at a previous request for the metrics.
    pub(crate) alarms: Mutex<Vec<Alarm>>,
    // All members that were known at a previous request for the metrics.
    pub(crate) members: Mutex<BTreeSet<MemberId>>,
    /// The sites that have ever been shown.
    pub(crate) sites: Mutex<BTreeSet<types::SiteName>>,
}

/// The metrics of leases.
#[derive(Clone)]
pub(crate) struct LeaseMetrics {
    record_grant: Counter,
    pub(crate) revoked: Counter,
    pub(crate) renewed: Counter,
    pub(crate) expired: Counter,
    ttl: Histogram,
}

impl LeaseMetrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let counter = |name, help| registry.counter(name, help, &[]);
        Self {
            record_grant: counter(
                "etcd_debugging_lease_granted_total",
                "The total number of granted leases.",
            ),
            revoked: counter("etcd_debugging_lease_revoked_total", "The total number of revoked leases."),
            renewed: counter(
                "etcd_debugging_lease_renewed_total",
                "The number of renewed leases seen by the leader.",
            ),
            expired: counter(
                "etcd_debugging_server_lease_expired_total",
                "The total number of expired leases.",
            ),
            ttl: registry.histogram(
                "etcd_debugging_lease_ttl_total",
                "Bucketed histogram of lease TTLs.",
                &[],
                Buckets::exponential(1.0, 2.0, 24),
            ),
        }
    }

    /// A lease with this TTL in seconds was granted.
    pub(crate) fn record_grant(&self, ttl: i64) {
        self.record_grant.increment(1);
        self.ttl.record(ttl as f64);
    }
}

impl Metrics {
    /// Registers all metrics.
    pub(crate) fn new(registry: Registry, slow_apply: Duration) -> Self {
        let counter = |name, help| registry.counter(name, help, &[]);
        let gauge = |name, help| registry.gauge(name, help, &[]);
        let seconds = |name, help| registry.histogram(name, help, &[], Buckets::WAIT);
        Self {
            operations: Arc::new(OperationCounters::new(&registry)),
            work: MaintenanceMetrics::new(&registry, slow_apply),
            proposals_failed: counter(
                "etcd_server_proposals_failed_total",
                "The total number of failed proposals seen.",
            ),
            growth_refused: counter("kvorum_memory_refusals_total", "Writes that were refused because keys and leases fill the memory of a voter."),
            read_indexes_failed: counter(
                "etcd_server_read_indexes_failed_total",
                "The total number of failed read indexes seen.",
            ),
            promoted: counter(
                "etcd_server_learner_promote_successes",
                "The total number of successful learner promotions while this member is leader.",
            ),
            promotions_failed: registry.counter(
                "etcd_server_learner_promote_failures",
                "The total number of failed learner promotions (likely learner not ready) while this member is leader.",
                &[("Reason", "Unknown")],
            ),
            wal_fsync: seconds(
                "etcd_disk_wal_fsync_duration_seconds",
                "The latency distributions of fsync called by WAL.",
            ),
            wal_bytes: gauge("etcd_disk_wal_write_bytes_total", "Total number of bytes written in WAL."),
            backend_snapshot: registry.histogram(
                "etcd_disk_backend_snapshot_duration_seconds",
                "How long snapshots for operators took, from the request to the last byte.",
                &[],
                Buckets::exponential(0.01, 2.0, 17),
            ),
            backend_defragment: registry.histogram(
                "etcd_disk_backend_defrag_duration_seconds",
                "How long defragmentations took.",
                &[],
                Buckets::exponential(0.1, 2.0, 13),
            ),
            leader_changes: counter(
                "etcd_server_leader_changes_seen_total",
                "The number of leader changes seen.",
            ),
            alarms: Mutex::default(),
            members: Mutex::default(),
            sites: Mutex::default(),
            registry,
        }
    }
}

/// Sets the gauges with the value 1, whose information is in the label.
pub(crate) fn set_info_gauges(registry: &Registry, member: MemberId) {
    let cluster = api::version::CLUSTER;
    let cluster = cluster.rsplit_once('.').map_or(cluster, |(minor, _)| minor);
    let set = |name, help, label, value: &str| registry.gauge(name, help, &[(label, value)]).set(1.0);
    set(
        "etcd_server_version",
        "Which version is running. 1 for 'server_version' label with current version.",
        "server_version",
        api::version::SERVER,
    );
    set(
        "kvorum_version",
        "1 for the 'version' label with the version of Kvorum.",
        "version",
        crate::config::VERSION,
    );
    set(
        "etcd_cluster_version",
        "Which version is running. 1 for 'cluster_version' label with current cluster version",
        "cluster_version",
        cluster,
    );
    set(
        "etcd_server_id",
        "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.",
        "server_id",
        &member.to_string(),
    );
}
