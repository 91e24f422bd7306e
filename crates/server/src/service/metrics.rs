//! The metrics whose values are read from the member when they are requested.

use quota::Retention;
use telemetry::Registry;
use types::MemberId;

use crate::member::Member;
use crate::metrics::Metrics;

/// Reads all values, when the metrics are requested.
pub(crate) fn update_storage_gauges(registry: &Registry, member: &Member) {
    let replicated = member.node.state.load_full();
    let memory = replicated.store.memory_usage();
    let parts = [
        ("block_cache", memory.block_cache),
        ("memtables", memory.tables),
        ("table_readers", memory.readers),
        ("value_cache", replicated.mvcc.cache_bytes()),
        ("key_index", replicated.mvcc.index_bytes() as u64),
        ("leases", replicated.leases.memory_bytes() as u64),
        ("accounts", replicated.accounts_bytes() as u64),
        ("permissions", replicated.auth.rights_bytes() as u64),
        ("v2_tree", replicated.v2.tree_bytes() as u64),
        ("v2_history", replicated.v2.history_bytes() as u64),
        ("watches", member.watch_queue.memory_bytes() as u64),
        ("log", member.node.driver.status().log_bytes as u64),
        ("requests", member.node.in_flight.write_bytes() as u64),
    ];
    for (part, bytes) in parts {
        let (name, help) = (
            "kvorum_memory_bytes",
            "Memory by part, in bytes; memtables also count towards the limit of the block cache.",
        );
        registry.gauge(name, help, &[("part", part)]).set(bytes as f64);
    }
    let usage = replicated.store.usage();
    let gauge = |name, help, value: f64| registry.gauge(name, help, &[]).set(value);
    gauge(
        "kvorum_memory_limit_bytes",
        "The memory limit that this member follows, in bytes; 0 if there is none.",
        member.node.memory.limit.bytes().unwrap_or(0) as f64,
    );
    gauge(
        "kvorum_memory_capacity_bytes",
        "The memory of keys, leases and the v2 tree at which their growth is refused, in bytes; 0 if it never is.",
        member.node.memory.smallest_voter().map_or(0, |(bytes, _)| bytes) as f64,
    );
    if let Some(quota) = member.node.quota.bytes() {
        gauge(
            "kvorum_database_quota_used_ratio",
            "The fraction of --quota-backend-bytes that the database uses.",
            replicated.store.db_size_bytes() as f64 / quota.max(1) as f64,
        );
    }
    gauge(
        "kvorum_database_physical_bytes",
        "All files and memtables of the database, in bytes.",
        usage.total as f64,
    );
    gauge(
        "kvorum_v2_size_bytes",
        "Size of the v2 keyspace that counts towards its budget, in bytes.",
        member.node.quota.v2_size(&replicated).counted_bytes() as f64,
    );
    gauge(
        "kvorum_database_removed_bytes",
        "Deleted data that RocksDB has not removed from its files yet, in bytes.",
        usage.reclaimable_bytes() as f64,
    );
    gauge(
        "kvorum_database_pending_compaction_bytes",
        "Bytes that RocksDB has to write for outstanding compactions.",
        replicated.store.pending_compaction_bytes() as f64,
    );
    if let Ok(left) = replicated.mvcc.physical_compaction_backlog() {
        gauge(
            "kvorum_compaction_waiting_revisions",
            "Compacted revisions whose history has not been removed from disk yet.",
            left as f64,
        );
    }
    if let Some(free) = member.node.disk.free_bytes() {
        gauge(
            "kvorum_disk_free_bytes",
            "Free space on the disk of the database or of the log, whichever has less, in bytes.",
            free as f64,
        );
        gauge(
            "kvorum_disk_reserved_bytes",
            "Free space on the disk of the database that a running merge, or a snapshot from the leader, will still take, in bytes.",
            member.node.disk.reserved_bytes() as f64,
        );
    }
}

/// Shows the limits that fill over time in one form, which the alerts, `kvorumctl` and the console read.
fn update_limit_gauges(registry: &Registry, member: &Member) {
    let (state, quota_state, memory) = (member.node.state.load(), &member.node.quota, &member.node.memory);
    let help = "The used part of a limit; from 1 on, the member refuses what would need more.";
    let set =
        |limit, used: f64| registry.gauge("kvorum_limit_used_ratio", help, &[("limit", limit)]).set(used);
    if let Some((quota, budget)) = quota_state.bytes().zip(quota_state.v2_budget_bytes(&state)) {
        let help = "Size of the v2 keyspace at which its growth is refused, in bytes.";
        registry.gauge("kvorum_v2_budget_bytes", help, &[]).set(budget as f64);
        set("quota", state.store.db_size_bytes() as f64 / quota as f64);
        set("v2-budget", quota_state.v2_size(&state).counted_bytes() as f64 / budget as f64);
    }
    let bytes = memory.resident_bytes() + memory.excess_fragmentation().unwrap_or(0);
    set("memory", memory.smallest_voter().map_or(0.0, |(capacity, _)| bytes as f64 / capacity as f64));
    set("clients", memory.scheduler.client_pool().used_ratio());
    set("watches", member.watch_queue.used_ratio());
    set("leases", state.leases.len() as f64 / lease::LEASES_MAX as f64);
}

/// The maximum number of alarms shown, including disarmed ones: clients can raise alarms for any id.
const ALARMS_SHOWN_MAX: usize = 64;

/// A gauge whose value is read on request: its name, its help text, and where the value comes from.
type PolledGauge = (&'static str, &'static str, fn(&Member) -> f64);

const POLLED_GAUGES: &[PolledGauge] = &[
    ("etcd_debugging_auth_revision", "The current revision of auth store.", |member| {
        member.node.state.load().auth.revision() as f64
    }),
    ("etcd_mvcc_db_open_read_transactions", "Large reads that are running.", |member| {
        member.node.in_flight.read_count() as f64
    }),
    (
        "etcd_debugging_mvcc_db_total_size_in_bytes",
        "The name of etcd 3.4 for etcd_mvcc_db_total_size_in_bytes.",
        |member| member.node.state.load().store.db_size_bytes() as f64,
    ),
    ("kvorum_cluster_level", "The cluster's level, as recorded in the log.", |member| {
        member.node.state.load().level().into()
    }),
    ("kvorum_split_brain", "1 while two histories of this cluster both serve.", |member| {
        bool_to_gauge(member.node.peers.has_split_brain())
    }),
    (
        "kvorum_learner_lag_seconds",
        "How far this learner is behind the leader, sampled five times a second; 0 on a voter.",
        |member| {
            let is_learner = member.node.state.load().members.is_learner(member.id);
            let shared = &member.node.shared;
            if is_learner {
                member.node.peers.lag().unwrap_or_else(|| shared.uptime()).as_secs_f64()
            } else {
                0.0
            }
        },
    ),
    ("kvorum_supported_level", "The highest level that this member supports.", |_| types::LEVEL.into()),
    (
        "kvorum_announced_level",
        "The highest level that this member supports, and that --max-level allows.",
        |member| member.node.announced_level().into(),
    ),
    ("kvorum_api_without_auth", "1 if v2 is served and has authentication, but v3 has none.", |member| {
        let replicated = member.node.state.load();
        bool_to_gauge(
            member.node.config.api.enable_v2
                && replicated.v2_auth.is_enabled()
                && !replicated.auth.is_enabled(),
        )
    }),
    (
        "kvorum_auto_compaction_enabled",
        "1 if this member has --auto-compaction-retention, else 0.",
        |member| bool_to_gauge(member.node.config.storage.auto_compaction_retention != Retention::All),
    ),
    ("kvorum_disk_low", "1 while this member refuses writes because its disk is almost full.", |member| {
        bool_to_gauge(member.node.disk.is_low())
    }),
    (
        "kvorum_write_stall",
        "1 if lagging flushes or compactions of the database have held writes back in the last 30 s.",
        |member| {
            bool_to_gauge(member.node.memory.scheduler.had_write_stall(std::time::Duration::from_secs(30)))
        },
    ),
    ("kvorum_v2_keys", "Keys of v2, without directories and bridged keys.", |member| {
        member.node.state.load().v2.key_count() as f64
    }),
    ("etcd_debugging_store_watchers", "Open waits for v2 events.", |member| {
        member.node.v2_watches.count() as f64
    }),
    ("etcd_disk_defrag_inflight", "1 while the database is being defragmented, else 0.", |member| {
        bool_to_gauge(member.defragmenter.is_running())
    }),
    ("etcd_server_has_leader", "Whether or not a leader exists. 1 is existence, 0 is not.", |member| {
        bool_to_gauge(member.node.shared.leader() != MemberId(0))
    }),
    ("etcd_server_is_leader", "Whether or not this member is a leader. 1 if is, 0 otherwise.", |member| {
        bool_to_gauge(member.node.shared.is_leader())
    }),
    ("etcd_server_is_learner", "Whether or not this member is a learner. 1 if is, 0 otherwise.", |member| {
        bool_to_gauge(member.node.state.load().members.is_learner(member.id))
    }),
    (
        "etcd_server_proposals_committed_total",
        "The total number of consensus proposals committed.",
        |member| member.node.shared.commit_index().0 as f64,
    ),
    ("etcd_server_proposals_applied_total", "The total number of consensus proposals applied.", |member| {
        member.node.shared.applied_index().0 as f64
    }),
    ("etcd_server_proposals_pending", "The current number of pending proposals to commit.", |member| {
        member.node.in_flight.write_count() as f64
    }),
    ("etcd_server_quota_backend_bytes", "Current backend storage quota size in bytes.", |member| {
        // As in etcd, -1 means that there is none.
        member.node.quota.bytes().map_or(-1.0, |bytes| bytes as f64)
    }),
    (
        "etcd_mvcc_db_total_size_in_bytes",
        "Size of the v3 keyspace that counts towards the quota, in bytes.",
        |member| member.node.state.load().store.db_size_bytes() as f64,
    ),
    (
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "Total size of the underlying database logically in use in bytes.",
        |member| member.node.state.load().store.db_size_in_use_bytes() as f64,
    ),
    ("etcd_debugging_mvcc_keys_total", "Total number of keys.", |member| {
        member.node.state.load().mvcc.key_count() as f64
    }),
    ("etcd_debugging_mvcc_watch_stream_total", "Total number of watch streams.", |member| {
        member.watch_queue.stats().counts.streams as f64
    }),
    ("etcd_debugging_mvcc_watcher_total", "Total number of watchers.", |member| {
        member.watch_queue.stats().counts.watches as f64
    }),
    ("etcd_debugging_mvcc_pending_events_total", "Total number of pending events to be sent.", |member| {
        member.watch_queue.stats().pending as f64
    }),
    ("etcd_debugging_mvcc_slow_watcher_total", "Total number of unsynced slow watchers.", |member| {
        member.watch_queue.stats().counts.lagging as f64
    }),
    ("etcd_debugging_mvcc_current_revision", "The current revision of store.", |member| {
        member.node.state.load().mvcc.revision().0 as f64
    }),
    ("etcd_debugging_mvcc_compact_revision", "The revision of the last compaction in store.", |member| {
        member.node.state.load().mvcc.compacted_revision().0 as f64
    }),
];

impl Metrics {
    /// All metrics of this member in the Prometheus text format.
    pub(crate) fn render(&self, member: &Member) -> String {
        self.leader_changes.absolute(member.node.shared.leader_changes());
        for (name, help, look_up) in POLLED_GAUGES {
            self.registry.gauge(name, help, &[]).set(look_up(member));
        }
        self.operations.publish_to_registry();
        let help = "Log lines that an output did not get, because it was too slow or failed.";
        self.registry
            .counter("kvorum_log_lines_dropped_total", help, &[])
            .absolute(telemetry::dropped_log_lines());
        let help = "Lines that the audit log did not get, because its output was too slow or failed.";
        let lost = member.node.handles.audit.as_ref().map_or(0, |audit| audit.lost_lines());
        self.registry.counter("kvorum_audit_lines_lost_total", help, &[]).absolute(lost);
        update_storage_gauges(&self.registry, member);
        update_limit_gauges(&self.registry, member);
        self.update_peer_counters(member);
        self.update_member_gauges(member);
        self.update_alarm_gauges(member);
        self.update_site_gauges(member);
        self.registry.render()
    }

    /// Shows the current sites, and zeros for those that have no member any more.
    fn update_site_gauges(&self, member: &Member) {
        let (survey, mut shown) = (member.node.site_survey.lock().clone(), self.sites.lock());
        shown.extend(survey.sites.members.values().map(|site| site.name.clone()));
        for site in &*shown {
            let (label, members) = (site.to_string(), survey.members_of(Some(site)));
            let gauge = |name, help, value| self.registry.gauge(name, help, &[("site", &label)]).set(value);
            if member.node.config.cluster.site.as_ref().is_some_and(|own| own.name == *site) {
                gauge("kvorum_site_info", "1 for the site of this member.", 1.0);
            }
            let is_active = survey.sites.active.as_ref() == Some(site);
            gauge(
                "kvorum_site_active",
                "1 for the site that has the votes, or is getting them.",
                bool_to_gauge(is_active),
            );
            let voters = members.iter().filter(|member| !member.learner).count();
            gauge("kvorum_site_voters", "The number of voters in a site.", voters as f64);
            let lag = survey.lag_of(site).map_or(f64::INFINITY, |lag| lag.as_secs_f64());
            gauge(
                "kvorum_site_lag_seconds",
                "The span of writes that a failover to a site would lose now; infinite if that is unknown.",
                if members.is_empty() { 0.0 } else { lag },
            );
        }
    }

    fn update_alarm_gauges(&self, member: &Member) {
        let raised = member.node.state.load().alarms.list();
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
            self.registry.gauge(name, help, &labels).set(bool_to_gauge(raised.contains(alarm)));
        }
    }

    fn update_peer_counters(&self, member: &Member) {
        let local = member.id.to_string();
        for peer in member.node.transport.peers() {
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
    fn update_member_gauges(&self, member: &Member) {
        let (replicated, transport) = (member.node.state.load(), &member.node.transport);
        let (local, peers) = (member.id.to_string(), transport.peers());
        let mut shown = self.members.lock();
        shown.extend(replicated.members.list().iter().map(|known| known.id));
        shown.extend(replicated.members.removed_ids());
        for id in &*shown {
            let remote = id.to_string();
            let between = [("Local", local.as_str()), ("Remote", remote.as_str())];
            let gauge = |name, help, number| self.registry.gauge(name, help, &between).set(number);
            let is_known = replicated.members.contains(*id);
            gauge("etcd_network_known_peers", "The current number of known peers.", bool_to_gauge(is_known));
            if *id == member.id {
                continue;
            }
            let is_active = peers.iter().any(|peer| peer.id == *id && peer.connected_since.is_some());
            gauge(
                "etcd_network_active_peers",
                "The current number of active peer connections.",
                bool_to_gauge(is_active),
            );
            gauge(
                "kvorum_peer_clock_offset_seconds",
                "How far the wall clock of a connected peer is ahead of this member's, at least.",
                transport.clock_offset_seconds(*id),
            );
        }
    }
}

fn bool_to_gauge(on: bool) -> f64 {
    if on { 1.0 } else { 0.0 }
}
