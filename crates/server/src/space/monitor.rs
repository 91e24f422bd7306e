//! Takes the readings, and applies their plans to the store.
//!
//! INVARIANT: the thread `disk` never waits for a flush, because writes go on during one.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use backend::{Family, SizeScope, Store};
use space::limits::{ALLOWANCE_BYTES_MAX, READING_INTERVAL, UNFLUSHED_BYTES_MAX, backup_floor, reserve};
use space::{Reading, Reservation, SpaceLevel, Volume, VolumePlan, Writer, entry_bytes};
use wal::WalReader;

use crate::memory::MemoryState;
use crate::space::disk_state::DiskState;
use crate::space::quota_state::QuotaState;
use crate::state::replicated::ReplicatedStateCell;
use crate::state::status::SharedStatus;

/// Measures the volumes and the database of a member.
pub(crate) struct DiskMonitor {
    /// A directory on the volume of the database, and that of the WAL. `None` if they are in memory.
    dirs: Option<[PathBuf; 2]>,
    wal: WalReader,
    state: Arc<ReplicatedStateCell>,
    shared: Arc<SharedStatus>,
    disk: Arc<DiskState>,
    quota: Arc<QuotaState>,
    memory: Arc<MemoryState>,
    interval_end: Instant,
    /// That of RocksDB's own compaction, while one runs.
    compaction: Option<Reservation>,
    /// The applied bytes of the WAL when the unflushed rows were last within their limit.
    applied_bytes_within_limit: u64,
}

impl DiskMonitor {
    /// Takes the first reading.
    pub(crate) fn new(
        dirs: Option<[PathBuf; 2]>,
        wal: WalReader,
        state: Arc<ReplicatedStateCell>,
        shared: Arc<SharedStatus>,
        disk: Arc<DiskState>,
        quota: Arc<QuotaState>,
        memory: Arc<MemoryState>,
    ) -> Self {
        let mut monitor = Self {
            dirs,
            wal,
            state,
            shared,
            disk,
            quota,
            memory,
            interval_end: Instant::now(),
            compaction: None,
            applied_bytes_within_limit: 0,
        };
        monitor.take_reading(0);
        monitor
    }

    /// Runs until the member stops. After each reading, `limit_entries` gets the bytes of entries that a full disk accepts until the next.
    pub(crate) fn run(mut self, mut limit_entries: impl FnMut(Option<u64>)) {
        while let Some(sequence) = self.disk.readings.begin(self.interval_end) {
            limit_entries(self.take_reading(sequence));
        }
    }

    fn take_reading(&mut self, sequence: u64) -> Option<u64> {
        let (replicated, before) = (self.state.load_full(), self.disk.readings.latest());
        let (store, ends_interval) = (&*replicated.store, Instant::now() >= self.interval_end);
        let (applied, applied_wal_bytes) = (self.shared.applied_index(), self.shared.applied_wal_bytes());
        let (unflushed, are_flushes_paused) = (store.unflushed_bytes(), store.are_flushes_paused());
        if !are_flushes_paused || unflushed < UNFLUSHED_BYTES_MAX {
            self.applied_bytes_within_limit = applied_wal_bytes;
        }
        let is_over_limit = applied_wal_bytes - self.applied_bytes_within_limit > ALLOWANCE_BYTES_MAX;
        let (delayed_writes, is_sweeping) = (self.disk.delayed_writes(), self.quota.is_sweeping());
        let released_at = self.disk.wal_release_sequence();
        let is_released = self.wal.has_released(self.shared.wal_released_index().0);

        self.record_compactions(store, &before.data);
        let (data, log) = self.dirs.as_ref().map_or_else(Default::default, |[data_dir, log_dir]| {
            let is_memory_full = is_over_limit || self.memory.is_filled_by_unflushed(store);
            let data = self.next_plan(data_dir, &before.data, ends_interval);
            let data = data.with_rows(unflushed, is_memory_full, || self.memory.room_for_rows(store));
            let log = self.next_plan(log_dir, &before.log, ends_interval);
            log_changes(data_dir, &before.data, &data);
            if log.volume.id != data.volume.id {
                log_changes(log_dir, &before.log, &log);
            }
            (data, log)
        });
        self.disk.apply_plans(&data, &log);
        if self.dirs.is_some() {
            store.try_limit_background_writes(data.automatic_flush_bytes(), data.compaction_bytes());
            // Near the quota, dead rows are merged by their measured size, which costs nothing while all are live.
            store.fit_levels(data.maintenance_bytes(), None);
        }
        replicated.v2.set_disk_low(data.is_low());
        self.quota.measure_v3_size(store);
        self.quota.measure_v2_size(&replicated);
        let room = data.maintenance_bytes().saturating_sub(unflushed);
        self.disk.readings.publish(&Reading {
            sequence,
            generation: replicated.generation,
            data,
            log,
            delayed_writes,
            quota: self.quota.bytes(),
            is_sweeping,
            v3: store.dead_rows(SizeScope::Quota),
            database: store.dead_rows(SizeScope::Disk),
            v2: self.quota.v2_size(&replicated),
            v2_budget: self.quota.v2_budget_bytes(&replicated),
            merge_output: store.compaction_space_estimate(),
            fits_v2_merge: !data.is_low() && store.has_space_to_compact(Family::V2, room),
            has_view: store.has_read_only_view(),
            unflushed,
            is_amid_large_entry: store.extra_memtable_bytes() > 0,
            are_flushes_paused,
            applied,
            applied_wal_bytes,
            wal_released_at: if is_released { released_at } else { before.wal_released_at },
        });
        if ends_interval {
            self.interval_end = Instant::now() + READING_INTERVAL;
        }
        let bytes = entry_bytes(&data, &log, self.wal.preallocated_bytes())?;
        Some(if is_over_limit || self.memory.is_exhausted(store) { 0 } else { bytes })
    }

    /// Tells the ledger what the running step of a merge, or RocksDB's own compaction, will still write.
    fn record_compactions(&mut self, store: &Store, plan: &VolumePlan) {
        let (ledger, Volume { id, free, size }) = (&self.disk.ledger, plan.volume);
        let is_merging = ledger.is_merging();
        store.measure_reserved_compaction();
        // The measurement lists all files, which is not worth the time if a copy of the database would harm nobody.
        let needed =
            ledger.reserved(id).requested.saturating_add(store.size_bytes() + 2 * backup_floor(size));
        let running = (!is_merging && free < needed).then(|| store.measure_running_compaction()).flatten();
        self.compaction = running.map(|space| {
            let mut reservation =
                self.compaction.take().unwrap_or_else(|| ledger.request(Writer::Compaction, id, 0));
            reservation.record_compaction(space);
            reservation
        });
    }

    fn next_plan(&self, dir: &Path, before: &VolumePlan, ends_interval: bool) -> VolumePlan {
        let reserved = self.disk.ledger.reserved(before.volume.id);
        before.next(Volume::measure_beside(dir, &self.state.load().store), reserved, ends_interval)
    }
}

fn log_changes(dir: &Path, before: &VolumePlan, plan: &VolumePlan) {
    let (dir, Volume { free, size, .. }) = (dir.display(), plan.volume);
    if !before.is_low() && plan.is_low() {
        tracing::error!(
            folder = %dir, { "free-bytes" } = free, { "reserve-bytes" } = reserve(size),
            "the disk is almost full: this member rejects writes that need space, and still answers \
             reads; free some space, and it accepts writes again"
        );
    }
    if before.level < SpaceLevel::Full && plan.level == SpaceLevel::Full {
        tracing::error!(
            folder = %dir, { "free-bytes" } = free,
            "the disk is full: this member accepts only the entries that its log has room for, and then the others \
             continue without it; free some space, and it catches up"
        );
    }
    if before.is_low() && !plan.is_low() {
        tracing::info!(folder = %dir, { "free-bytes" } = free, "the disk has free space again: accepting writes");
    }
    if !before.is_reserved() && plan.is_reserved() {
        tracing::warn!(
            folder = %dir, { "free-bytes" } = free, { "reserved-bytes" } = plan.reserved.firm,
            "a merge of the database's files, or a snapshot from the leader, needs the rest of the disk: until it ends, \
             writes that need space wait for a second, and are then rejected; enlarge the disk"
        );
    }
}
