//! What each running job may still write to each volume. The ledger itself reads no disk.
//!
//! A job enters its request first, and measures the free space afterwards. It runs if it fits beside the earlier entries, and
//! every later job leaves room for it. So no two jobs count on the same space, although none holds a lock while it measures.
//!
//! A merge fails the database if it finds the disk full, and a member needs the leader's snapshot. So these reservations
//! are *firm*: clients and the log leave them alone. Backups and sorts are optional, and give up before a client is refused.

use std::io;
use std::path::Path;
use std::sync::Arc;

use backend::{CompactionBound, JobSpace, Store};
use parking_lot::Mutex;
use stdx::DiskSpace;

use crate::limits::{backup_floor, borrowing_floor, reserve};

/// One measurement of a file system, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Volume {
    /// See [`DiskSpace::volume_id`].
    pub id: u64,
    /// What a process without privileges may still write.
    pub free: u64,
    /// The size of the file system.
    pub size: u64,
}

impl Volume {
    /// Stands for a volume that cannot be measured, so that nothing is refused because of it.
    pub const UNLIMITED: Self = Self { id: 0, free: u64::MAX, size: u64::MAX };

    /// If the volume of `dir` cannot be measured, the next write to it reports the error.
    pub fn measure(dir: &Path) -> Self {
        let measure = || {
            let DiskSpace { free, size } = DiskSpace::measure(dir)?;
            io::Result::Ok(Self { id: DiskSpace::volume_id(dir)?, free, size })
        };
        measure().unwrap_or(Self::UNLIMITED)
    }

    /// Like [`Self::measure`], but counts [`Store::speculative_bytes`] as free, unless they were returned meanwhile.
    pub fn measure_beside(dir: &Path, store: &Store) -> Self {
        let (before, volume) = (store.speculative_bytes(dir), Self::measure(dir));
        let bytes = if before > 0 { before.min(store.speculative_bytes(dir)) } else { 0 };
        Self { free: volume.free.saturating_add(bytes), ..volume }
    }

    /// What backups may write to it.
    pub fn backup_bytes(self) -> u64 {
        self.free.saturating_sub(backup_floor(self.size))
    }
}

/// What needs space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    /// One of RocksDB's own compactions. It is entered when it is seen to run, and so goes before all others.
    Compaction,
    /// One step of a merge.
    Merge,
    /// A snapshot from the leader.
    Fetch,
    /// The flush of a checkpoint. Its links then keep the files that a merge replaces.
    Checkpoint,
    /// An automatic snapshot.
    Backup,
    /// The temporary file in which a snapshot is sorted.
    Sort,
}

impl Writer {
    fn is_optional(self) -> bool {
        matches!(self, Self::Backup | Self::Sort)
    }

    fn floor(self, size: u64) -> u64 {
        match self {
            Self::Backup | Self::Sort => backup_floor(size),
            Self::Compaction | Self::Merge | Self::Fetch => reserve(size),
            Self::Checkpoint => borrowing_floor(size),
        }
    }
}

struct Entry {
    /// It rises with each request.
    number: u64,
    writer: Writer,
    volume: u64,
    space: Arc<JobSpace>,
    /// See [`CompactionBound::pinned`].
    pinned: u64,
    is_pinned: bool,
    is_granted: bool,
}

/// The sums of some entries of one volume, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reserved {
    /// What jobs that cannot give up will still write.
    pub firm: u64,
    /// What running backups and sorts will still write.
    pub optional: u64,
    /// What all jobs have asked for and not written yet, except merges and compactions.
    pub requested: u64,
    /// The same for those two, if a checkpoint is made meanwhile.
    pub merging: u64,
    /// What those two have written, and will return when they delete the old files.
    pub returning: u64,
    /// Whether one of them is a checkpoint.
    pub has_checkpoint: bool,
}

impl Reserved {
    fn add(mut self, entry: &Entry) -> Self {
        let add = |sum: &mut u64, bytes: u64| *sum = sum.saturating_add(bytes);
        let unwritten = entry.space.unwritten_bytes();
        if entry.is_granted {
            let sum = if entry.writer.is_optional() { &mut self.optional } else { &mut self.firm };
            add(sum, unwritten + if entry.is_pinned { entry.pinned } else { 0 });
        }
        if matches!(entry.writer, Writer::Compaction | Writer::Merge) {
            add(&mut self.merging, unwritten.saturating_add(entry.pinned));
            add(&mut self.returning, entry.space.bytes() - unwritten);
        } else {
            add(&mut self.requested, unwritten);
        }
        self.has_checkpoint |= entry.writer == Writer::Checkpoint;
        self
    }
}

/// The entries of all volumes. Each job has one, and the number of jobs is limited.
#[derive(Default)]
pub struct Ledger(Mutex<LedgerState>);

#[derive(Default)]
struct LedgerState {
    last_number: u64,
    entries: Vec<Entry>,
}

impl Ledger {
    /// Enters a request, for which all later ones leave room.
    pub fn request(self: &Arc<Self>, writer: Writer, volume: u64, bytes: u64) -> Reservation {
        let (space, mut state) = (Arc::new(JobSpace::new(bytes)), self.0.lock());
        state.last_number += 1;
        let number = state.last_number;
        state.entries.push(Entry {
            number,
            writer,
            volume,
            space: Arc::clone(&space),
            pinned: 0,
            is_pinned: false,
            is_granted: false,
        });
        Reservation { ledger: Arc::clone(self), number, writer, volume, space }
    }

    /// Enters a request for a step of a merge.
    pub fn request_merge(self: &Arc<Self>, volume: u64, bound: CompactionBound) -> Reservation {
        let reservation = self.request(Writer::Merge, volume, bound.output);
        self.update(reservation.number, |entry| entry.pinned = bound.pinned);
        reservation
    }

    /// Measure the volume after this call, so that what is written in between counts twice rather than not at all.
    pub fn reserved(&self, volume: u64) -> Reserved {
        self.sum(|entry| entry.volume == volume)
    }

    /// Whether a step of a merge runs.
    pub fn is_merging(&self) -> bool {
        self.0.lock().entries.iter().any(|entry| entry.writer == Writer::Merge && entry.is_granted)
    }

    fn sum(&self, counts: impl Fn(&Entry) -> bool) -> Reserved {
        self.0.lock().entries.iter().filter(|entry| counts(entry)).fold(Reserved::default(), Reserved::add)
    }

    fn update(&self, number: u64, change: impl FnOnce(&mut Entry)) {
        self.0.lock().entries.iter_mut().find(|entry| entry.number == number).map(change);
    }
}

/// An entry of the ledger, which is removed when this is dropped.
pub struct Reservation {
    ledger: Arc<Ledger>,
    number: u64,
    writer: Writer,
    volume: u64,
    space: Arc<JobSpace>,
}

/// What a job may write beside the earlier ones.
#[derive(Clone, Copy, Debug)]
pub struct Room {
    /// The free space that they and the floor of this job leave.
    pub bytes: u64,
    /// That is too little, and the earlier jobs may make more room.
    pub should_wait: bool,
}

impl Reservation {
    /// The entries that go before this one.
    pub fn ahead(&self) -> Reserved {
        self.ledger.sum(|entry| {
            entry.volume == self.volume && (entry.number < self.number || entry.writer == Writer::Compaction)
        })
    }

    /// Calls `measure` after it has read the earlier entries.
    pub fn room(&self, measure: impl FnOnce() -> Volume) -> Room {
        let (ahead, Volume { free, size, .. }) = (self.ahead(), measure());
        // Optional jobs yield to the others.
        let taken = ahead.merging.saturating_add(if self.writer.is_optional() { ahead.requested } else { 0 });
        let room = free.saturating_sub(taken).saturating_sub(self.writer.floor(size));
        Room {
            bytes: room,
            should_wait: room < self.space.bytes().max(1) && (taken > 0 || ahead.returning > 0),
        }
    }

    /// Corrects the estimate of a job that has not begun. Later jobs have left room only for that, so a larger one goes after them.
    pub fn resize(&mut self, bytes: u64) {
        if bytes > self.space.bytes() {
            *self = self.ledger.request(self.writer, self.volume, bytes);
        } else {
            self.space = Arc::new(JobSpace::new(bytes));
            self.ledger.update(self.number, |entry| entry.space = self.space());
        }
    }

    /// The job begins to write.
    pub fn grant(&self) {
        self.ledger.update(self.number, |entry| entry.is_granted = true);
        if self.writer == Writer::Checkpoint {
            self.pin_merges();
        }
    }

    /// From now on, the merges on its volume also need the space that a checkpoint adds to theirs.
    pub fn pin_merges(&self) {
        let entries = &mut self.ledger.0.lock().entries;
        entries
            .iter_mut()
            .filter(|entry| entry.volume == self.volume)
            .for_each(|entry| entry.is_pinned = true);
    }

    /// The figures that the ledger reads. The store records the progress of a merge in them, and keeps flushes out of the rest.
    pub fn space(&self) -> Arc<JobSpace> {
        Arc::clone(&self.space)
    }

    /// Records what the job has written so far.
    pub fn record_progress(&self, written: u64) {
        self.space.record_progress(written);
    }

    /// Replaces the figures of RocksDB's own compaction, which may be another one by now.
    pub fn record_compaction(&mut self, space: JobSpace) {
        self.space = Arc::new(space);
        self.ledger.update(self.number, |entry| (entry.space, entry.is_granted) = (self.space(), true));
    }

    /// Whether an optional job has to give up, because the clients would be refused before it ends.
    pub fn must_yield(&self, measure: impl FnOnce() -> Volume) -> bool {
        debug_assert!(self.writer.is_optional());
        let (reserved, Volume { free, size, .. }) = (self.ledger.reserved(self.volume), measure());
        free.saturating_sub(reserved.firm + reserved.optional) < reserve(size)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.ledger.0.lock().entries.retain(|entry| entry.number != self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn volume(free: u64) -> impl Fn() -> Volume {
        move || Volume { id: 1, free: free * MIB, size: 2000 * MIB }
    }

    fn room(reservation: &Reservation, free: u64) -> (u64, bool) {
        let room = reservation.room(volume(free));
        (room.bytes / MIB, room.should_wait)
    }

    #[test]
    fn later_job_waits_for_an_earlier_one_on_its_volume_only() {
        let ledger = Arc::<Ledger>::default();
        let merge = ledger.request(Writer::Merge, 1, 200 * MIB);
        let [backup, elsewhere] = [1, 2].map(|volume| ledger.request(Writer::Backup, volume, 200 * MIB));
        assert_eq!([room(&backup, 400), room(&backup, 528)], [(72, true), (200, false)]);
        assert_eq!(room(&elsewhere, 400), (272, false));
        merge.record_progress(200 * MIB);
        assert_eq!(room(&backup, 200), (72, true), "the merge returns its space");
        drop(merge);
        assert_eq!([room(&backup, 400), room(&backup, 200)], [(272, false), (72, false)]);
    }

    #[test]
    fn backup_yields_to_clients_and_to_a_snapshot_from_the_leader() {
        let ledger = Arc::<Ledger>::default();
        let backup = ledger.request(Writer::Backup, 1, 200 * MIB);
        backup.grant();
        backup.record_progress(100 * MIB);
        assert_eq!([164, 163].map(|free| backup.must_yield(volume(free))), [false, true]);
        assert_eq!(ledger.reserved(1).firm, 0);
        let fetch = ledger.request(Writer::Fetch, 1, 200 * MIB);
        assert_eq!(room(&fetch, 300), (236, false));
        fetch.grant();
        assert!(backup.must_yield(volume(300)));
    }

    #[test]
    fn ledger_sees_the_progress_that_the_store_records() {
        let ledger = Arc::<Ledger>::default();
        let merge = ledger.request_merge(1, CompactionBound { output: 200 * MIB, pinned: 0 });
        assert!(!ledger.is_merging());
        merge.grant();
        merge.space().record_progress(50 * MIB);
        let Reserved { firm, returning, .. } = ledger.reserved(1);
        assert_eq!((ledger.is_merging(), firm, returning), (true, 150 * MIB, 50 * MIB));
    }

    #[test]
    fn checkpoint_adds_to_the_space_of_a_running_merge() {
        let ledger = Arc::<Ledger>::default();
        let merge = ledger.request_merge(1, CompactionBound { output: 200 * MIB, pinned: 50 * MIB });
        merge.grant();
        let checkpoint = ledger.request(Writer::Checkpoint, 1, 10 * MIB);
        assert_eq!([room(&checkpoint, 291), room(&checkpoint, 292)], [(9, true), (10, false)]);
        assert_eq!(ledger.reserved(1).firm, 200 * MIB);
        checkpoint.grant();
        drop(checkpoint);
        assert_eq!(ledger.reserved(1).firm, 250 * MIB);
    }
}
