//! Whether there is space for writes, by this member's quota and on its disk. Requests check only flags.
//!
//! v2 has a budget of its own, as large as the quota, so that its clients cannot stop v3. etcd has no such limit, so in
//! data that came from etcd, the budget is on top of what the member found.
//!
//! RocksDB reports the size of the database a few times per second. What was written since then is added, so that the
//! quota is not exceeded by much between two measurements.
//!
//! The quota belongs to this member, and the state machine does not know it: it only takes effect through the NOSPACE
//! alarm, which goes through the log. A nearly full disk does not concern the other members: this one rejects writes
//! of its clients until there is space again, so that it can keep answering reads.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use command::Command;
use parking_lot::Mutex;
use store::{Family, SizeScope, Store, StoreError};
use tokio::sync::Notify;
use types::Alarm;
use types::v2::Write;

use crate::space::ledger::{Ledger, Reservation, Volume, Writer};
use crate::space::limits::{EXEMPT_DIVISOR, RESERVATION_WAIT_MAX};
use crate::space::plan::VolumePlan;
use crate::space::reading::{Readings, V2Size};
use crate::state::replicated::ReplicatedState;
use crate::state::status::SharedStatus;

/// v2 data from etcd raises the budget by at most this many bytes, however often the member is restarted.
const IMPORTED_V2_BYTES_MAX: u64 = 8 << 30;
/// A memtable grows in blocks of this size. After a compaction, the first few writes would fill a small budget again with one.
const MEMTABLE_BLOCK_BYTES: u64 = 1 << 20;

/// The space that is left for writes.
#[derive(Default)]
pub(crate) struct SpaceBudget {
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) readings: Readings,
    quota_bytes: Option<u64>,
    // Logical bytes put into the v3 keyspace since the database was opened, as of the last applied batch.
    written: AtomicU64,
    // The value of `written` at which the quota is reached.
    written_max: AtomicU64,
    over_quota: AtomicBool,
    is_reclaiming: AtomicBool,
    // Keeps an older measurement from replacing a newer one.
    measuring: Mutex<()>,
    v2_full: AtomicBool,
    v2_was_compacted: AtomicBool,
    // The part of the v2 family that did not count at the last measurement, which may read the disk.
    v2_uncounted_bytes: AtomicU64,
    // The parts of the plans that every write reads.
    disk_low: AtomicBool,
    reserved: AtomicBool,
    reservation_ended: Notify,
    // What other threads contribute to the next reading.
    delayed_writes: AtomicU64,
    is_sweeping: AtomicBool,
    wal_release_sequence: AtomicU64,
    raising: AtomicBool,
}

/// Lets the next write raise the alarm, also if the client that caused this one has left.
pub(crate) struct RaiseAlarmGuard<'a>(&'a AtomicBool);

impl Drop for RaiseAlarmGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

impl SpaceBudget {
    /// Lets one write at a time raise the alarm; `None` while another one does.
    pub(crate) fn try_begin_raising_alarm(&self) -> Option<RaiseAlarmGuard<'_>> {
        (!self.raising.swap(true, Ordering::AcqRel)).then(|| RaiseAlarmGuard(&self.raising))
    }

    pub(crate) fn new(quota_bytes: Option<u64>) -> Self {
        // The first scan follows the start.
        Self { quota_bytes, written_max: u64::MAX.into(), is_reclaiming: true.into(), ..Self::default() }
    }

    /// The quota for the size of the database, if there is one.
    pub(crate) fn quota_bytes(&self) -> Option<u64> {
        self.quota_bytes
    }

    /// Whether the disk is so full that only essential writes are allowed.
    pub(crate) fn is_disk_low(&self) -> bool {
        self.disk_low.load(Ordering::Relaxed)
    }

    /// Whether writes that need space lack room only because a job has reserved it.
    pub(crate) fn is_reserved(&self) -> bool {
        self.reserved.load(Ordering::Relaxed)
    }

    /// Lets a write wait a little for the end of [`Self::is_reserved`]. Returns whether it has room then.
    pub(crate) async fn wait_for_reserved_space(&self) -> bool {
        self.delayed_writes.fetch_add(1, Ordering::Relaxed);
        let ended = self.reservation_ended.notified();
        !self.is_reserved() || tokio::time::timeout(RESERVATION_WAIT_MAX, ended).await.is_ok()
    }

    /// Enters a job into the ledger of the volume of `dir`. While earlier jobs have the room that it needs, this waits for
    /// them, as long as the job `is_wanted`. The caller then checks [`Reservation::room`].
    pub(crate) fn reserve(
        &self,
        writer: Writer,
        dir: &Path,
        bytes: u64,
        is_wanted: &dyn Fn() -> bool,
    ) -> Reservation {
        let reservation = self.ledger.request(writer, Volume::measure(dir).id, bytes);
        self.wait_for_room(&reservation, dir, is_wanted);
        reservation
    }

    /// The wait of [`Self::reserve`].
    pub(crate) fn wait_for_room(&self, reservation: &Reservation, dir: &Path, is_wanted: &dyn Fn() -> bool) {
        // The reading enters a running compaction, and pauses those that no longer fit.
        let mut next = self.readings.fresh();
        while let Some(reading) = next.filter(|_| is_wanted() && reservation.room(|| Volume::measure(dir)).1)
        {
            next = self.readings.after(reading.sequence, None);
        }
    }

    /// Call it before a checkpoint, and keep the result until that has its links. It waits for the step of a merge that has no
    /// room beside one.
    pub(crate) fn reserve_checkpoint(
        &self,
        store: &Store,
        dir: &Path,
        is_wanted: &dyn Fn() -> bool,
    ) -> Reservation {
        let reservation = self.reserve(Writer::Checkpoint, dir, store.unflushed_bytes(), is_wanted);
        reservation.grant();
        reservation
    }

    /// Free bytes on the fuller disk, if known.
    pub(crate) fn disk_free(&self) -> Option<u64> {
        let reading = self.readings.latest();
        Some(reading.data.volume.free.min(reading.log.volume.free)).filter(|free| *free != u64::MAX)
    }

    /// The firm reservations on the volume of the database.
    pub(crate) fn reserved_bytes(&self) -> u64 {
        self.readings.latest().data.reserved.firm
    }

    /// Makes a flush that can also wait, unless it may not fit: one that fails would stop the member. Returns whether it has.
    pub(crate) fn flush_if_fits(&self, store: &Store) -> Result<bool, StoreError> {
        Ok(self.readings.latest().data.flush_bytes() > 0 && store.flush_if_space_is_ample()?)
    }

    /// While dead rows are being measured or merged away, those that may be dead do not count towards the quota.
    pub(super) fn set_reclaiming(&self, is_reclaiming: bool) {
        self.is_reclaiming
            .store(is_reclaiming || self.is_sweeping.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    pub(super) fn apply_plans(&self, data: &VolumePlan, log: &VolumePlan) {
        self.disk_low.store(data.is_low() || log.is_low(), Ordering::Relaxed);
        let is_reserved = data.is_reserved() || log.is_reserved();
        if self.reserved.swap(is_reserved, Ordering::Relaxed) && !is_reserved {
            self.reservation_ended.notify_waiters();
        }
    }

    /// Tells whether compacted history is being removed. Returns the previous value.
    pub(crate) fn set_sweeping(&self, is_sweeping: bool) -> bool {
        self.is_reclaiming.fetch_or(is_sweeping, Ordering::Relaxed);
        self.is_sweeping.swap(is_sweeping, Ordering::Relaxed)
    }

    /// Tells that the WAL has been asked to release what the reading with this `sequence` number allows.
    pub(crate) fn record_wal_release(&self, sequence: u64) {
        self.wal_release_sequence.store(sequence, Ordering::Release);
    }

    /// The delayed writes, whether history is being removed, and the last argument of [`Self::record_wal_release`].
    pub(super) fn progress(&self) -> (u64, bool, u64) {
        let (delayed, is_sweeping) =
            (self.delayed_writes.load(Ordering::Relaxed), self.is_sweeping.load(Ordering::Relaxed));
        (delayed, is_sweeping, self.wal_release_sequence.load(Ordering::Acquire))
    }

    /// Whether writes that need space must be rejected.
    pub(crate) fn is_full(&self) -> bool {
        self.over_quota.load(Ordering::Relaxed) || self.is_disk_low()
    }

    /// Whether a rejected write raises the alarm. A disk that is or was almost full does not: it concerns one member.
    pub(crate) fn needs_alarm(&self) -> bool {
        self.over_quota.load(Ordering::Relaxed) && !self.is_disk_low()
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

    /// Records [`Store::keyspace_logical_bytes_written`].
    pub(crate) fn record_written_bytes(&self, bytes: u64) {
        self.written.store(bytes, Ordering::Relaxed);
        if bytes >= self.written_max.load(Ordering::Relaxed) {
            self.over_quota.store(true, Ordering::Relaxed);
        }
    }

    /// Whether a v2 write must be rejected. Deletes and refreshes of a TTL never are. A full budget rejects only a write that
    /// `grows` the tree, because clients renew their locks by writing the same value.
    pub(crate) fn rejects_v2_write(&self, write: &Write, grows: impl FnOnce() -> bool) -> bool {
        has_v2_value(write) && (self.is_disk_low() || self.v2_full.load(Ordering::Relaxed) && grows())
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

/// Whether a command is refused on a disk without room for the writes of clients.
pub(crate) fn needs_space(command: &Command) -> bool {
    match command {
        Command::V2 { write, .. } => has_v2_value(write),
        _ => apply::is_refused_under_nospace(command),
    }
}

fn has_v2_value(write: &Write) -> bool {
    match write {
        Write::Set { refresh, .. }
        | Write::Update { refresh, .. }
        | Write::CompareAndSwap { refresh, .. } => !refresh,
        Write::Create { .. } => true,
        Write::Delete { .. } | Write::CompareAndDelete { .. } | Write::Expire { .. } => false,
    }
}

/// Returns the command that raises an alarm.
pub(crate) fn raise_alarm_command(alarm: Alarm) -> Command {
    Command::Alarm { raise: true, member: alarm.member, kind: alarm.kind }
}

#[cfg(test)]
mod tests {

    use store::{Family, Options};

    use super::*;
    use crate::space::ledger::Reserved;
    use crate::space::plan::tests::steady_plan;

    #[test]
    fn disk_that_has_space_again_raises_no_alarm() {
        let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
        let write_space = SpaceBudget::new(Some(1 << 20));
        write_space.apply_plans(&VolumePlan::default(), &steady_plan(0));
        write_space.measure_v3_size(&store);
        assert!(write_space.is_full() && !write_space.needs_alarm());
        write_space.apply_plans(&VolumePlan::default(), &VolumePlan::default());
        assert!(!write_space.is_full() && !write_space.needs_alarm());
    }

    #[tokio::test]
    async fn write_waits_for_a_reservation_without_an_alarm_and_is_refused_if_that_lasts() {
        let (write_space, free) = (SpaceBudget::new(Some(1 << 20)), steady_plan(100));
        let reserved = free.next(free.volume, Reserved { firm: 90 << 20, ..Reserved::default() }, true);
        write_space.apply_plans(&reserved, &reserved);
        assert!(write_space.is_reserved() && !write_space.is_full() && !write_space.needs_alarm());
        assert!(!write_space.wait_for_reserved_space().await);
        let end = async { write_space.apply_plans(&free, &free) };
        assert!(tokio::join!(biased; write_space.wait_for_reserved_space(), end).0);
        assert_eq!(write_space.progress().0, 2);
    }

    #[test]
    fn quota_waits_for_a_running_scan_within_a_bound() {
        let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
        let mut batch = store.batch();
        batch.put(Family::Keys, b"key", &vec![1; 500_000]);
        store.write(batch).expect("written");
        let is_full = |quota, is_reclaiming| {
            let write_space = SpaceBudget::new(Some(quota));
            write_space.set_reclaiming(is_reclaiming);
            write_space.measure_v3_size(&store);
            write_space.is_full()
        };
        assert!(is_full(450_000, false) && !is_full(450_000, true) && is_full(350_000, true));
        store.scan_dead_rows(SizeScope::Quota, &mut || true).expect("readable");
        assert!(is_full(450_000, true));
    }

    #[test]
    fn writes_between_measurements_count_towards_quota() {
        let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
        let write_space = SpaceBudget::new(Some(1 << 20));
        write_space.set_reclaiming(false);
        let write = |row: u8| {
            let mut batch = store.batch();
            batch.put(Family::Keys, &[row], &vec![row; 100 << 10]);
            store.write(batch).expect("written");
            write_space.record_written_bytes(store.keyspace_logical_bytes_written());
        };
        let size = write_space.measure_v3_size(&store);
        assert!(size < 100 << 10 && !write_space.is_full(), "{size}");
        let mut rows = 0;
        while !write_space.is_full() {
            write(rows);
            rows += 1;
        }
        assert!((9..=11).contains(&rows), "{rows} rows of 100 KiB in 1 MiB");
        write(rows);
        assert!(
            write_space.measure_v3_size(&store) >= 1 << 20 && write_space.is_full(),
            "a measurement confirms it"
        );
        let unlimited = SpaceBudget::new(None);
        unlimited.measure_v3_size(&store);
        unlimited.record_written_bytes(u64::MAX - 1);
        assert!(!unlimited.is_full());
    }
}
