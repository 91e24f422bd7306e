//! The member's metrics, with etcd's names. Events are counted when they happen; current values are read when the
//! metrics are requested.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use telemetry::{Buckets, Counter, Gauge, Histogram, Registry};
use types::{Alarm, MemberId};

use crate::asking::{HUGE_READS_MAX, LARGE_READS_MAX};
use crate::member::Member;
use crate::operation_counters::OperationCounters;
use crate::weights;
use crate::work::WorkMeasures;

/// The maximum number of alarms shown, including disarmed ones: clients can raise alarms for any id.
const ALARMS_SHOWN_MAX: usize = 64;

/// The metrics of a member.
pub(crate) struct Measures {
    registry: Registry,
    pub(crate) operations: Arc<OperationCounters>,
    pub(crate) work: WorkMeasures,
    pub(crate) proposals_failed: Counter,
    pub(crate) read_indexes_failed: Counter,
    pub(crate) promoted: Counter,
    pub(crate) promotions_failed: Counter,
    pub(crate) wal_fsync: Histogram,
    pub(crate) wal_bytes: Gauge,
    pub(crate) backend_snapshot: Histogram,
    pub(crate) backend_defragment: Histogram,
    leader_changes: Counter,
    standing: Vec<Gauge>,
    // Alarms that were active at a previous request for the metrics.
    alarms: Mutex<Vec<Alarm>>,
    // All members that were known at a previous request for the metrics.
    members: Mutex<BTreeSet<MemberId>>,
}

/// The metrics of leases.
#[derive(Clone)]
pub(crate) struct LeaseMeasures {
    granted: Counter,
    pub(crate) revoked: Counter,
    pub(crate) renewed: Counter,
    pub(crate) expired: Counter,
    ttl: Histogram,
}

impl LeaseMeasures {
    pub(crate) fn new(registry: &Registry) -> Self {
        let counter = |name, help| registry.counter(name, help, &[]);
        Self {
            granted: counter("etcd_debugging_lease_granted_total", "The total number of granted leases."),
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
    pub(crate) fn granted(&self, ttl: i64) {
        self.granted.increment(1);
        self.ttl.record(ttl as f64);
    }
}

/// A gauge whose value is read on request: its name, its help text, and where the value comes from.
type Standing = (&'static str, &'static str, fn(&Member) -> f64);

const STANDING: &[Standing] = &[
    ("etcd_debugging_auth_revision", "The current revision of auth store.", |member| {
        member.core.state.load().auth.revision() as f64
    }),
    ("etcd_mvcc_db_open_read_transactions", "Large reads that are running.", |member| {
        let free = member.large_reads.available_permits() + member.huge_reads.available_permits();
        (LARGE_READS_MAX + HUGE_READS_MAX).saturating_sub(free) as f64
    }),
    (
        "etcd_debugging_mvcc_db_total_size_in_bytes",
        "The name of etcd 3.4 for etcd_mvcc_db_total_size_in_bytes.",
        |member| member.core.state.load().store.counted_bytes() as f64,
    ),
    ("kvorum_cluster_level", "The level that all members support, as recorded in the log.", |member| {
        member.core.state.load().level().into()
    }),
    ("kvorum_supported_level", "The highest level that this member supports.", |_| types::LEVEL.into()),
    (
        "kvorum_api_without_auth",
        "1 if v2 and v3 are served, and only one of them requires authentication.",
        |member| {
            let replicated = member.core.state.load();
            flag(member.v2_enabled && replicated.auth.is_enabled() != replicated.v2_auth.is_enabled())
        },
    ),
    ("etcd_debugging_store_watchers", "Open waits for v2 events.", |member| member.core.waits.count() as f64),
    ("etcd_disk_defrag_inflight", "1 while the database is being defragmented, else 0.", |member| {
        flag(member.defragmenter.is_running())
    }),
    ("etcd_server_has_leader", "Whether or not a leader exists. 1 is existence, 0 is not.", |member| {
        flag(member.core.shared.leader() != MemberId(0))
    }),
    ("etcd_server_is_leader", "Whether or not this member is a leader. 1 if is, 0 otherwise.", |member| {
        flag(member.core.shared.leads())
    }),
    ("etcd_server_is_learner", "Whether or not this member is a learner. 1 if is, 0 otherwise.", |member| {
        flag(member.core.state.load().members.is_learner(member.id))
    }),
    (
        "etcd_server_proposals_committed_total",
        "The total number of consensus proposals committed.",
        |member| member.core.shared.commit().0 as f64,
    ),
    ("etcd_server_proposals_applied_total", "The total number of consensus proposals applied.", |member| {
        member.core.shared.applied().0 as f64
    }),
    ("etcd_server_proposals_pending", "The current number of pending proposals to commit.", |member| {
        member.admission.writes() as f64
    }),
    ("etcd_server_quota_backend_bytes", "Current backend storage quota size in bytes.", |member| {
        // As in etcd, -1 means that there is none.
        member.core.write_space.quota_bytes().map_or(-1.0, |bytes| bytes as f64)
    }),
    (
        "etcd_mvcc_db_total_size_in_bytes",
        "Size of the v3 keyspace that counts towards the quota, in bytes.",
        |member| member.core.state.load().store.counted_bytes() as f64,
    ),
    (
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "Total size of the underlying database logically in use in bytes.",
        |member| member.core.state.load().store.counted_bytes_in_use() as f64,
    ),
    ("etcd_debugging_mvcc_keys_total", "Total number of keys.", |member| {
        member.core.state.load().mvcc.key_count() as f64
    }),
    ("etcd_debugging_mvcc_watch_stream_total", "Total number of watch streams.", |member| {
        member.watch_queue.numbers().counts.streams as f64
    }),
    ("etcd_debugging_mvcc_watcher_total", "Total number of watchers.", |member| {
        member.watch_queue.numbers().counts.watches as f64
    }),
    ("etcd_debugging_mvcc_pending_events_total", "Total number of pending events to be sent.", |member| {
        member.watch_queue.numbers().pending as f64
    }),
    ("etcd_debugging_mvcc_slow_watcher_total", "Total number of unsynced slow watchers.", |member| {
        member.watch_queue.numbers().counts.lagging as f64
    }),
    ("etcd_debugging_mvcc_current_revision", "The current revision of store.", |member| {
        member.core.state.load().mvcc.revision().0 as f64
    }),
    ("etcd_debugging_mvcc_compact_revision", "The revision of the last compaction in store.", |member| {
        member.core.state.load().mvcc.compacted().0 as f64
    }),
];

impl Measures {
    /// Registers all metrics.
    pub(crate) fn new(registry: Registry, slow_apply: Duration) -> Self {
        let counter = |name, help| registry.counter(name, help, &[]);
        let gauge = |name, help| registry.gauge(name, help, &[]);
        let seconds = |name, help| registry.histogram(name, help, &[], Buckets::WAIT);
        Self {
            operations: Arc::new(OperationCounters::new(&registry)),
            work: WorkMeasures::new(&registry, slow_apply),
            proposals_failed: counter(
                "etcd_server_proposals_failed_total",
                "The total number of failed proposals seen.",
            ),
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
            standing: STANDING.iter().map(|(name, help, _)| gauge(name, help)).collect(),
            registry,
        }
    }

    /// Sets the metrics that never change.
    pub(crate) fn say_who_we_are(&self, member: MemberId) {
        say_who_we_are(&self.registry, member);
    }

    /// All metrics of this member in the Prometheus text format.
    pub(crate) fn render(&self, member: &Member) -> String {
        self.leader_changes.absolute(member.core.shared.leader_changes());
        for (gauge, (_, _, look_up)) in self.standing.iter().zip(STANDING) {
            gauge.set(look_up(member));
        }
        self.operations.show();
        let help = "Log lines that an output did not get, because it was too slow or failed.";
        self.registry
            .counter("kvorum_log_lines_dropped_total", help, &[])
            .absolute(telemetry::dropped_log_lines());
        weights::show(&self.registry, member);
        self.look_at_peers(member);
        self.look_at_members(member);
        self.look_at_alarms(member);
        self.registry.render()
    }
}

impl Measures {
    fn look_at_alarms(&self, member: &Member) {
        let raised = member.core.state.load().alarms.list();
        let mut alarms = self.alarms.lock();
        for alarm in &raised {
            if !alarms.contains(alarm) && alarms.len() < ALARMS_SHOWN_MAX {
                alarms.push(*alarm);
            }
        }
        for alarm in &*alarms {
            let (whose, kind) = (alarm.member.to_string(), alarm.kind.to_string());
            let labels = [("server_id", whose.as_str()), ("alarm_type", kind.as_str())];
            let (name, help) = ("etcd_debugging_server_alarms", "Alarms: 1 if active, else 0.");
            self.registry.gauge(name, help, &labels).set(flag(raised.contains(alarm)));
        }
    }

    fn look_at_peers(&self, member: &Member) {
        let local = member.id.to_string();
        for peer in member.core.transport.peers() {
            let remote = peer.id.to_string();
            let registry = &self.registry;
            let count = |name, help, label, number| {
                registry.counter(name, help, &[(label, &remote)]).absolute(number);
            };
            count(
                "etcd_network_peer_sent_bytes_total",
                "The total number of bytes sent to peers.",
                "To",
                peer.sent_bytes,
            );
            count(
                "etcd_network_peer_received_bytes_total",
                "The total number of bytes received from peers.",
                "From",
                peer.received_bytes,
            );
            count(
                "etcd_network_peer_sent_failures_total",
                "The total number of send failures from peers.",
                "To",
                peer.dropped_frames,
            );
            registry
                .counter(
                    "etcd_network_disconnected_peers_total",
                    "Streams to a peer that were lost.",
                    &[("Local", &local), ("Remote", &remote)],
                )
                .absolute(peer.losses);
        }
    }

    /// Shows the current members, and zeros for those that were removed.
    fn look_at_members(&self, member: &Member) {
        let (replicated, transport) = (member.core.state.load(), &member.core.transport);
        let (local, peers) = (member.id.to_string(), transport.peers());
        let mut shown = self.members.lock();
        shown.extend(replicated.members.list().iter().map(|known| known.id));
        for id in &*shown {
            let remote = id.to_string();
            let between = [("Local", local.as_str()), ("Remote", remote.as_str())];
            let gauge = |name, help, number| self.registry.gauge(name, help, &between).set(number);
            let is_known = replicated.members.contains(*id);
            gauge("etcd_network_known_peers", "The current number of known peers.", flag(is_known));
            if *id == member.id {
                continue;
            }
            let is_active = peers.iter().any(|peer| peer.id == *id && peer.connected_since.is_some());
            gauge(
                "etcd_network_active_peers",
                "The current number of active peer connections.",
                flag(is_active),
            );
            gauge(
                "kvorum_peer_clock_offset_seconds",
                "How far the wall clock of a connected peer is ahead of this member's, at least.",
                transport.clock_offset_seconds(*id),
            );
        }
    }
}

fn flag(on: bool) -> f64 {
    if on { 1.0 } else { 0.0 }
}

/// Gauges with the value 1, whose information is in the label.
fn say_who_we_are(registry: &Registry, member: MemberId) {
    let cluster = api::level::CLUSTER;
    let cluster = cluster.rsplit_once('.').map_or(cluster, |(minor, _)| minor);
    let say = |name, help, label, value: &str| registry.gauge(name, help, &[(label, value)]).set(1.0);
    say(
        "etcd_server_version",
        "Which version is running. 1 for 'server_version' label with current version.",
        "server_version",
        api::level::SERVER,
    );
    say(
        "kvorum_version",
        "1 for the 'version' label with the version of Kvorum.",
        "version",
        crate::upgrade::VERSION,
    );
    say(
        "etcd_cluster_version",
        "Which version is running. 1 for 'cluster_version' label with current cluster version",
        "cluster_version",
        cluster,
    );
    say(
        "etcd_server_id",
        "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.",
        "server_id",
        &member.to_string(),
    );
}
