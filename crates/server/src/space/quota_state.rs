//! Whether this member's quota has space for writes. Requests check only flags.
//!
//! v2 has a budget of its own, as large as the quota, so that its clients cannot stop v3. etcd has no such limit, so in
//! data that came from etcd, the budget is on top of what the member found.
//!
//! RocksDB reports the size of the database a few times per second. What was written since then is added, so that the
//! quota is not exceeded by much between two measurements.
//!
//! The quota belongs to this member, and the state machine does not know it: it only takes effect through the NOSPACE
//! alarm, which goes through the log.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use backend::{Family, SizeScope, Store};
use parking_lot::Mutex;
use space::V2Size;
use space::limits::EXEMPT_DIVISOR;

use crate::space::disk_state::DiskState;
use crate::state::replicated::ReplicatedState;
use crate::state::status::SharedStatus;

/// v2 data from etcd raises the budget by at most this many bytes, however often the member is restarted.
const IMPORTED_V2_BYTES_MAX: u64 = 8 << 30;
/// A memtable grows in blocks of this size. After a compaction, the first few writes would fill a small budget again with one.
const MEMTABLE_BLOCK_BYTES: u64 = 1 << 20;

/// The space that is left in the quota, and in the budget of v2.
#[derive(Default)]
pub(crate) struct QuotaState {
    quota_bytes: Option<u64>,
    // The value of `Store::keyspace_logical_bytes_written` at which the quota is reached.
    written_max: AtomicU64,
    over_quota: AtomicBool,
    is_reclaiming: AtomicBool,
    is_sweeping: AtomicBool,
    // Keeps an older measurement from replacing a newer one.
    measuring: Mutex<()>,
    is_raising_alarm: AtomicBool,
    v2_full: AtomicBool,
    v2_was_compacted: AtomicBool,
    // The part of the v2 family that did not count at the last measurement, which may read the disk.
    v2_uncounted_bytes: AtomicU64,
}

/// Lets the next write raise the alarm, also if the client that caused this one has left.
pub(crate) struct RaiseAlarmGuard<'a>(&'a AtomicBool);

impl Drop for RaiseAlarmGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

impl QuotaState {
    /// Lets one write at a time raise the alarm; `None` while another one does.
    pub(crate) fn try_begin_raising_alarm(&self) -> Option<RaiseAlarmGuard<'_>> {
        (!self.is_raising_alarm.swap(true, Ordering::AcqRel)).then(|| RaiseAlarmGuard(&self.is_raising_alarm))
    }

    pub(crate) fn new(quota_bytes: Option<u64>) -> Self {
        // The first scan follows the start.
        Self { quota_bytes, written_max: u64::MAX.into(), is_reclaiming: true.into(), ..Self::default() }
    }

    /// The quota for the size of the database, if there is one.
    pub(crate) fn bytes(&self) -> Option<u64> {
        self.quota_bytes
    }

    /// While dead rows are being measured or merged away, those that may be dead do not count towards the quota.
    pub(super) fn set_reclaiming(&self, is_reclaiming: bool) {
        self.is_reclaiming
            .store(is_reclaiming || self.is_sweeping.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    /// Tells whether compacted history is being removed. Returns the previous value.
    pub(crate) fn set_sweeping(&self, is_sweeping: bool) -> bool {
        self.is_reclaiming.fetch_or(is_sweeping, Ordering::Relaxed);
        self.is_sweeping.swap(is_sweeping, Ordering::Relaxed)
    }

    /// Whether compacted history is being removed.
    pub(super) fn is_sweeping(&self) -> bool {
        self.is_sweeping.load(Ordering::Relaxed)
    }

    /// Whether the v3 keyspace has reached the quota.
    pub(crate) fn is_exceeded(&self) -> bool {
        self.over_quota.load(Ordering::Relaxed)
    }

    /// Whether a rejected write raises the alarm. A disk that is or was almost full does not: it concerns one member.
    pub(crate) fn needs_alarm(&self, disk: &DiskState) -> bool {
        self.is_exceeded() && !disk.is_low()
    }

    /// Whether the removal of compacted history may soon bring the database below its quota. A member that catches up applies
    /// the writes faster than it removes their history, and must not stop the cluster for that. It still refuses its own clients.
    pub(crate) fn is_about_to_shrink(&self, replicated: &ReplicatedState, shared: &SharedStatus) -> bool {
        let compacted = replicated.mvcc.compacted_revision();
        if shared.physically_compacted_revision() < compacted {
            return true;
        }
        let rows = replicated.store.dead_rows(SizeScope::Quota);
        compacted.0 > 0
            && self.is_reclaiming.load(Ordering::Relaxed)
            && Some(rows.total.saturating_sub(rows.measured + rows.removed)) < self.quota_bytes
    }

    /// Call it with [`Store::keyspace_logical_bytes_written`] after each applied batch.
    pub(crate) fn record_written_bytes(&self, bytes: u64) {
        if bytes >= self.written_max.load(Ordering::Relaxed) {
            self.over_quota.store(true, Ordering::Relaxed);
        }
    }

    /// Whether the v2 keyspace has reached its budget.
    pub(crate) fn is_v2_full(&self) -> bool {
        self.v2_full.load(Ordering::Relaxed)
    }

    /// The budget of v2, if there is a quota.
    pub(crate) fn v2_budget_bytes(&self, replicated: &ReplicatedState) -> Option<u64> {
        Some(self.quota_bytes?.saturating_add(replicated.imported_v2_bytes.min(IMPORTED_V2_BYTES_MAX)))
    }

    /// The size of the v2 keyspace. Reads only a few counters.
    pub(crate) fn v2_size(&self, replicated: &ReplicatedState) -> V2Size {
        let uncounted = self.v2_uncounted_bytes.load(Ordering::Relaxed);
        V2Size {
            node_bytes: replicated.v2.node_bytes() as u64,
            stored_bytes: replicated.store.family_bytes(Family::V2).saturating_sub(uncounted),
        }
    }

    /// From now on, [`MEMTABLE_BLOCK_BYTES`] of the memtables of v2 do not count.
    pub(super) fn record_v2_compaction(&self, replicated: &ReplicatedState) {
        self.v2_was_compacted.store(true, Ordering::Relaxed);
        self.measure_v2_size(replicated);
    }

    /// Measures the size of the v2 keyspace.
    pub(crate) fn measure_v2_size(&self, replicated: &ReplicatedState) {
        let store = &replicated.store;
        let mut uncounted = v2store::history_file_bytes(store);
        if self.v2_was_compacted.load(Ordering::Relaxed) {
            // No row of v2 begins with this byte.
            let files = store.file_bytes_before(Family::V2, &[u8::MAX]);
            uncounted += store.family_bytes(Family::V2).saturating_sub(files).min(MEMTABLE_BLOCK_BYTES);
        }
        self.v2_uncounted_bytes.store(uncounted, Ordering::Relaxed);
        let size = self.v2_size(replicated).counted_bytes();
        let is_full = self.v2_budget_bytes(replicated).is_some_and(|budget| size >= budget);
        if !self.v2_full.swap(is_full, Ordering::Relaxed) && is_full {
            tracing::error!(
                { "v2-size-bytes" } = size,
                "the v2 keyspace is as large as --quota-backend-bytes: this member rejects new v2 keys and longer \
                 values until it is smaller; v3 is not affected; `kvorumctl keys stat` shows where the keys are"
            );
        }
    }

    /// Measures the size of the v3 keyspace.
    pub(crate) fn measure_v3_size(&self, store: &Store) -> u64 {
        let _measuring = self.measuring.lock();
        // Read before the size, so that concurrent writes are counted twice rather than not at all.
        let written = store.keyspace_logical_bytes_written();
        let is_reclaiming = self.is_reclaiming.load(Ordering::Relaxed);
        let rows = store.dead_rows(SizeScope::Quota);
        let exempt = (rows.measured + rows.removed).min(rows.total / EXEMPT_DIVISOR);
        let size = rows.total - if is_reclaiming { exempt } else { 0 };
        let written_max =
            self.quota_bytes.map_or(u64::MAX, |quota| written.saturating_add(quota.saturating_sub(size)));
        self.written_max.store(written_max, Ordering::Relaxed);
        self.over_quota.store(store.keyspace_logical_bytes_written() >= written_max, Ordering::Relaxed);
        size
    }
}

#[cfg(test)]
mod tests {
    use backend::Options;

    use super::*;

    #[test]
    fn quota_waits_for_a_running_scan_within_a_bound() {
        let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
        let mut batch = store.batch();
        batch.put(Family::Keys, b"key", &vec![1; 500_000]);
        store.write(batch).expect("written");
        let is_full = |quota, is_reclaiming| {
            let state = QuotaState::new(Some(quota));
            state.set_reclaiming(is_reclaiming);
            state.measure_v3_size(&store);
            state.is_exceeded()
        };
        assert!(is_full(450_000, false) && !is_full(450_000, true) && is_full(350_000, true));
        store.scan_dead_rows(SizeScope::Quota, &mut || true).expect("readable");
        assert!(is_full(450_000, true));
    }

    #[test]
    fn writes_between_measurements_count_towards_quota() {
        let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
        let state = QuotaState::new(Some(1 << 20));
        state.set_reclaiming(false);
        let write = |row: u8| {
            let mut batch = store.batch();
            batch.put(Family::Keys, &[row], &vec![row; 100 << 10]);
            store.write(batch).expect("written");
            state.record_written_bytes(store.keyspace_logical_bytes_written());
        };
        let size = state.measure_v3_size(&store);
        assert!(size < 100 << 10 && !state.is_exceeded(), "{size}");
        let mut rows = 0;
        while !state.is_exceeded() {
            write(rows);
            rows += 1;
        }
        assert!((9..=11).contains(&rows), "{rows} rows of 100 KiB in 1 MiB");
        write(rows);
        assert!(state.measure_v3_size(&store) >= 1 << 20 && state.is_exceeded(), "a measurement confirms it");
        let unlimited = QuotaState::new(None);
        unlimited.measure_v3_size(&store);
        unlimited.record_written_bytes(u64::MAX - 1);
        assert!(!unlimited.is_exceeded());
    }
}
