//! Whether the volumes of this member have space for writes. Requests check only flags.
//!
//! A nearly full disk does not concern the other members: this one rejects the writes of its clients until there is space
//! again, so that it can keep answering reads.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use backend::{Store, StoreError};
use space::limits::RESERVATION_WAIT_MAX;
use space::{Ledger, Readings, Reservation, Volume, VolumePlan, Writer};
use tokio::sync::Notify;

/// The space that is left on the volumes of the database and of the WAL.
#[derive(Default)]
pub(crate) struct DiskState {
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) readings: Readings,
    // The parts of the plans that every write reads.
    is_low: AtomicBool,
    is_reserved: AtomicBool,
    reservation_ended: Notify,
    // What other threads contribute to the next reading.
    delayed_writes: AtomicU64,
    wal_release_sequence: AtomicU64,
}

impl DiskState {
    /// Whether the disk is so full that only essential writes are allowed.
    pub(crate) fn is_low(&self) -> bool {
        self.is_low.load(Ordering::Relaxed)
    }

    /// Whether writes that need space lack room only because a job has reserved it.
    pub(crate) fn is_reserved(&self) -> bool {
        self.is_reserved.load(Ordering::Relaxed)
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
        while let Some(reading) =
            next.filter(|_| is_wanted() && reservation.room(|| Volume::measure(dir)).should_wait)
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
    pub(crate) fn free_bytes(&self) -> Option<u64> {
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

    pub(super) fn apply_plans(&self, data: &VolumePlan, log: &VolumePlan) {
        self.is_low.store(data.is_low() || log.is_low(), Ordering::Relaxed);
        let is_reserved = data.is_reserved() || log.is_reserved();
        if self.is_reserved.swap(is_reserved, Ordering::Relaxed) && !is_reserved {
            self.reservation_ended.notify_waiters();
        }
    }

    /// Tells that the WAL has been asked to release what the reading with this `sequence` number allows.
    pub(crate) fn record_wal_release(&self, sequence: u64) {
        self.wal_release_sequence.store(sequence, Ordering::Release);
    }

    /// The last argument of [`Self::record_wal_release`].
    pub(super) fn wal_release_sequence(&self) -> u64 {
        self.wal_release_sequence.load(Ordering::Acquire)
    }

    /// How many writes have had to wait for a reservation since the start.
    pub(super) fn delayed_writes(&self) -> u64 {
        self.delayed_writes.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use backend::Options;
    use space::Reserved;

    use super::*;
    use crate::space::quota_state::QuotaState;

    fn plan(free_mib: u64, reserved_mib: u64) -> VolumePlan {
        let volume = Volume { id: 1, free: free_mib << 20, size: 100_000 << 20 };
        VolumePlan::default().next(volume, Reserved { firm: reserved_mib << 20, ..Reserved::default() }, true)
    }

    #[test]
    fn disk_that_has_space_again_raises_no_alarm() {
        let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
        let (disk, quota) = (DiskState::default(), QuotaState::new(Some(1 << 20)));
        disk.apply_plans(&VolumePlan::default(), &plan(0, 0));
        quota.measure_v3_size(&store);
        assert!(disk.is_low() && !quota.needs_alarm(&disk));
        disk.apply_plans(&VolumePlan::default(), &VolumePlan::default());
        assert!(!disk.is_low() && !quota.is_exceeded() && !quota.needs_alarm(&disk));
    }

    #[tokio::test]
    async fn write_waits_for_a_reservation_without_an_alarm_and_is_refused_if_that_lasts() {
        let (disk, quota) = (DiskState::default(), QuotaState::new(Some(1 << 20)));
        let (free, reserved) = (plan(100, 0), plan(100, 90));
        disk.apply_plans(&reserved, &reserved);
        assert!(disk.is_reserved() && !disk.is_low() && !quota.needs_alarm(&disk));
        assert!(!disk.wait_for_reserved_space().await);
        let end = async { disk.apply_plans(&free, &free) };
        assert!(tokio::join!(biased; disk.wait_for_reserved_space(), end).0);
        assert_eq!(disk.delayed_writes(), 2);
    }
}
