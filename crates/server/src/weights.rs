//! The resources that the member uses, with our own names: memory by part, disk space, and outstanding compactions.

use telemetry::Registry;

use crate::member::Member;

/// Reads all values, when the metrics are requested.
pub(crate) fn show(registry: &Registry, member: &Member) {
    let replicated = member.core.state.load_full();
    let memory = replicated.store.memory();
    let parts = [
        ("block_cache", memory.block_cache),
        ("memtables", memory.tables),
        ("table_readers", memory.readers),
        ("key_index", replicated.mvcc.index_bytes() as u64),
        ("v2_tree", replicated.v2.memory_bytes() as u64),
        ("watches", member.watch_queue.bytes() as u64),
        ("log", member.core.driver.status().log_bytes as u64),
        ("requests", member.admission.bytes() as u64),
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
    if let Some(quota) = member.core.write_space.quota_bytes() {
        gauge(
            "kvorum_database_quota_used_ratio",
            "The fraction of --quota-backend-bytes that the database uses.",
            replicated.store.counted_bytes() as f64 / quota.max(1) as f64,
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
        crate::write_space::v2_bytes(&replicated) as f64,
    );
    gauge(
        "kvorum_database_removed_bytes",
        "Deleted data that RocksDB has not removed from its files yet, in bytes.",
        usage.dead() as f64,
    );
    gauge(
        "kvorum_database_pending_compaction_bytes",
        "Bytes that RocksDB has to write for outstanding compactions.",
        replicated.store.debt_bytes() as f64,
    );
    if let Ok(left) = replicated.mvcc.sweep_left() {
        gauge(
            "kvorum_compaction_waiting_revisions",
            "Compacted revisions whose history has not been removed from disk yet.",
            left as f64,
        );
    }
    if let Some(free) = member.core.write_space.disk_free() {
        gauge(
            "kvorum_disk_free_bytes",
            "Free space on the disk of the database or of the log, whichever has less, in bytes.",
            free as f64,
        );
    }
}
