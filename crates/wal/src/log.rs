//! The WAL from its owner's point of view: open, append, reset, release.
//!
//! All calls block. To read while the owner waits for the disk, use a [`WalReader`].
//!
//! INVARIANT: after the first disk error, all calls are rejected.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::batch::Batch;
use crate::disk::{Disk, DiskContext, DiskError};
use crate::error::{AppendError, OpenError};
use crate::identity::Identity;
use crate::index::{EntryIndex, Position, Segment};
use crate::preallocate::{SegmentAllocator, SegmentSource, segment_name};
use crate::reader::WalReader;
use crate::record::{
    CrcSeed, ENTRY_ID_RECORD_BYTES, EntryId, HardState, START_BYTES, SegmentStart, fill_record_headers,
};
use crate::recover::{RecoveredState, recover};

/// The configuration of a WAL.
#[derive(Clone)]
pub struct Config {
    /// The size of a segment file, at least 4 KiB. A larger batch gets a longer segment.
    pub segment_bytes: u64,
    /// The identity for a new WAL. An existing WAL keeps its own: see [`RecoveredState::identity`].
    pub identity: Identity,
    /// Whether a thread prepares segments. If not, the call that needs a segment creates it, which is deterministic.
    pub background: bool,
    /// Is notified of disk operations.
    pub observer: Arc<dyn Observer>,
}

impl Config {
    /// Segments of 16 MiB, prepared by a thread, without an observer.
    pub fn new(identity: Identity) -> Self {
        Self { segment_bytes: 16 << 20, identity, background: true, observer: Arc::new(NoopObserver) }
    }

    pub(crate) fn clamped_segment_bytes(&self) -> u64 {
        self.segment_bytes.clamp(4096, u64::from(u32::MAX / 2))
    }
}

/// A position in the files of a WAL. Unlike the last index, the end of a WAL never goes back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WalEnd {
    /// The id of the segment.
    pub segment: u32,
    /// The offset after the last record.
    pub offset: u32,
}

impl WalEnd {
    /// The position at `offset` in a segment.
    pub fn new(segment: u32, offset: u32) -> Self {
        Self { segment, offset }
    }

    /// The name of the segment's file.
    pub fn file(self) -> String {
        segment_name(self.segment)
    }
}

/// Receives events of the WAL, on the owner's thread. The WAL itself has no clock.
pub trait Observer: Send + Sync {
    /// This many bytes were written to the file system.
    fn wrote(&self, _bytes: u64) {}
    /// An `fdatasync` starts.
    fn sync_begins(&self) {}
    /// The `fdatasync` succeeded.
    fn sync_ends(&self) {}
    /// Everything up to this index is durable. Called after [`Self::sync_ends`].
    fn durable(&self, _index: u64) {}
    /// The files are durable up to `end`. Also called when the WAL is opened.
    fn synced_to(&self, _end: WalEnd) {}
    /// A new segment is in use.
    fn segment_begun(&self) {}
}

struct NoopObserver;

impl Observer for NoopObserver {}

/// When an append has to be durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// When the call returns, together with everything appended before.
    Synced,
    /// With the next synced append. Suitable for a commit index, which the other members know too. It is also worth
    /// writing before a stop: a record after a synced batch proves that the batch was durable, so damage there is not
    /// taken for a torn write.
    Later,
}

/// The WAL. It has a single owner on a single thread.
pub struct Wal {
    index: Arc<Mutex<EntryIndex>>,
    current: Segment,
    name: String,
    /// The offset of the next record.
    tail: u32,
    /// The checksum of the last record.
    chain: u32,
    /// The length of the durable part of the current segment.
    synced: u32,
    hard: HardState,
    seed: CrcSeed,
    segments: SegmentSource,
    preallocated: Arc<AtomicU64>,
    observer: Arc<dyn Observer>,
    failed: bool,
}

impl Wal {
    /// Opens the WAL on `disk`, or creates it.
    pub fn open(disk: Arc<dyn Disk>, config: &Config) -> Result<(Self, RecoveredState), OpenError> {
        let found = recover(disk.as_ref(), config)?;
        let next = found.prepared.last().unwrap_or(&found.segment).id.saturating_add(1);
        let allocator = SegmentAllocator::new(disk, config.clamped_segment_bytes(), next, &found.spares)?;
        let preallocated = Arc::clone(&allocator.preallocated);
        preallocated.store(found.segment.bytes.saturating_sub(u64::from(found.tail)), Ordering::Relaxed);
        config.observer.synced_to(WalEnd::new(found.segment.id, found.tail));
        let wal = Self {
            index: Arc::new(Mutex::new(found.index)),
            name: segment_name(found.segment.id),
            current: found.segment,
            tail: found.tail,
            chain: found.chain,
            synced: found.tail,
            hard: found.recovered.hard_state,
            seed: found.seed,
            segments: SegmentSource::new(allocator, found.prepared, config.background)?,
            preallocated,
            observer: Arc::clone(&config.observer),
            failed: false,
        };
        Ok((wal, found.recovered))
    }

    /// Appends `batch` with one write and, if `durability` requires it, one sync. Entries at or before the last index
    /// replace the existing entry and everything after it.
    pub fn append(&mut self, batch: &mut Batch, durability: Durability) -> Result<(), AppendError> {
        self.run_unless_failed(|wal| wal.try_append(batch, durability))
    }

    /// Durably empties the WAL, because a snapshot up to `index` and `term` has replaced its entries. The next entry is
    /// `index + 1`.
    pub fn reset_to_snapshot(
        &mut self,
        index: u64,
        term: u64,
        hard: Option<HardState>,
    ) -> Result<(), AppendError> {
        let mut batch = Batch::with_reset_record(EntryId { index, term }, hard);
        self.run_unless_failed(|wal| {
            wal.try_append(&mut batch, Durability::Synced)?;
            wal.retire_obsolete_segments()
        })
    }

    /// Drops entries up to and including `index`, and frees segments that are no longer needed.
    pub fn release(&mut self, index: u64) -> Result<(), AppendError> {
        self.run_unless_failed(|wal| {
            wal.index.lock().remove_entries_through(index);
            wal.retire_obsolete_segments()
        })
    }

    /// A handle for reading, usable on any thread.
    pub fn reader(&self) -> WalReader {
        WalReader::new(Arc::clone(&self.index), self.seed)
            .with_preallocator(Arc::clone(&self.preallocated), self.segments.preallocator_handle())
    }

    /// The last hard state that was appended.
    pub fn hard_state(&self) -> HardState {
        self.hard
    }

    /// The first entry that can be read.
    pub fn first_index(&self) -> u64 {
        self.index.lock().first_index()
    }

    /// The index of the last entry, or the one before the first if the WAL is empty.
    pub fn last_index(&self) -> u64 {
        self.index.lock().last_entry_id().index
    }

    /// Runs `call` unless a disk error occurred earlier, and remembers a new disk error.
    fn run_unless_failed(
        &mut self,
        call: impl FnOnce(&mut Self) -> Result<(), AppendError>,
    ) -> Result<(), AppendError> {
        if self.failed {
            return Err(AppendError::Failed);
        }
        let result = call(self);
        self.failed = matches!(result, Err(AppendError::Disk(_)));
        result
    }

    fn try_append(&mut self, batch: &mut Batch, durability: Durability) -> Result<(), AppendError> {
        batch.check_no_error()?;
        let cut = self.find_truncation_point(batch)?;
        let start = self.roll_segment_if_full(batch.bytes())?;
        let (begin, bytes) = batch.prepend_control_records(start.as_ref(), cut);
        let chain = fill_record_headers(bytes, self.seed, self.current.id, self.synced, self.chain);
        self.current.file.pwrite(u64::from(self.tail), bytes).context("write", &self.name)?;
        self.observer.wrote(bytes.len() as u64);
        let written_at = self.tail;
        self.tail += bytes.len() as u32;
        self.preallocated.fetch_sub(bytes.len() as u64, Ordering::Relaxed);
        self.chain = chain;
        // The start of a segment replaces all older segments, so it is always synced.
        let is_synced = durability == Durability::Synced || start.is_some();
        if is_synced {
            self.sync_current_segment()?;
        }
        self.add_batch_to_index(batch, cut, |at| written_at + (at - begin) as u32);
        if is_synced {
            self.observer.durable(self.last_index());
        }
        Ok(())
    }

    /// Returns where the WAL must be cut before the entries of `batch` are appended, if necessary.
    fn find_truncation_point(&self, batch: &Batch) -> Result<Option<EntryId>, AppendError> {
        let Some(entry) = batch.entry_offsets().first() else { return Ok(None) };
        let index = self.index.lock();
        let last = index.last_entry_id();
        let before = entry.index.wrapping_sub(1);
        if entry.index > last.index.saturating_add(1) {
            return Err(AppendError::Gap { index: entry.index, last: last.index });
        }
        match index.term(before) {
            None => Err(AppendError::Released { index: entry.index, first: index.first_index() }),
            Some(term) if term > entry.term => Err(AppendError::Gap { index: entry.index, last: before }),
            Some(term) => Ok((before < last.index).then_some(EntryId { index: before, term })),
        }
    }

    /// Starts the next segment if `bytes` and a cut record do not fit into the current one.
    fn roll_segment_if_full(&mut self, bytes: usize) -> Result<Option<SegmentStart>, DiskError> {
        let needed = (bytes + ENTRY_ID_RECORD_BYTES) as u64;
        if u64::from(self.tail) + needed <= self.current.bytes {
            return Ok(None);
        }
        // The next segment's start record declares this segment complete.
        self.sync_current_segment()?;
        let start = SegmentStart {
            previous_end: self.tail,
            previous_chain: self.chain,
            hard: self.hard,
            last: self.index.lock().last_entry_id(),
        };
        let mut segment = self.segments.take_segment()?;
        self.preallocated
            .fetch_sub(self.current.bytes.saturating_sub(u64::from(self.tail)), Ordering::Relaxed);
        self.name = segment_name(segment.id);
        let needed = needed + START_BYTES as u64;
        if segment.bytes < needed {
            segment.file.fallocate(segment.bytes, needed).context("fill", &self.name)?;
            self.preallocated.fetch_add(needed - segment.bytes, Ordering::Relaxed);
            segment.bytes = needed;
        }
        self.index.lock().add_segment(segment.clone());
        self.chain = self.seed.for_segment(segment.id);
        self.current = segment;
        self.tail = 0;
        self.synced = 0;
        self.observer.segment_begun();
        Ok(Some(start))
    }

    fn sync_current_segment(&mut self) -> Result<(), DiskError> {
        if self.synced < self.tail {
            self.observer.sync_begins();
            fail::fail_point!("before-sync");
            self.current.file.fdatasync().context("sync", &self.name)?;
            fail::fail_point!("after-sync");
            self.observer.sync_ends();
            self.synced = self.tail;
            self.observer.synced_to(WalEnd::new(self.current.id, self.tail));
        }
        Ok(())
    }

    /// Adds the written entries to the index. `offset` maps a position in the batch's buffer to one in the file.
    fn add_batch_to_index(&mut self, batch: &Batch, cut: Option<EntryId>, offset: impl Fn(usize) -> u32) {
        let mut index = self.index.lock();
        if let Some(entry_id) = batch.reset_entry_id() {
            index.reset(entry_id);
        }
        if let Some(entry_id) = cut {
            index.truncate(entry_id.index);
        }
        for entry in batch.entry_offsets() {
            index.push(entry.term, Position::new(self.current.id, offset(entry.at)));
        }
        drop(index);
        self.hard = batch.last_hard_state().unwrap_or(self.hard);
    }

    fn retire_obsolete_segments(&mut self) -> Result<(), AppendError> {
        if !self.index.lock().has_obsolete_segment() {
            return Ok(());
        }
        // The records that make these segments unnecessary may not be durable yet.
        self.sync_current_segment()?;
        loop {
            let obsolete = self.index.lock().take_obsolete_segment();
            match obsolete {
                Some(segment) => {
                    fail::fail_point!("before-log-deletion");
                    self.segments.retire_segment(segment)?;
                    fail::fail_point!("after-log-deletion");
                }
                None => return Ok(()),
            }
        }
    }
}
