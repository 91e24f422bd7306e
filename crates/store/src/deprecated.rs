//! Names of earlier releases.

use std::path::Path;

use crate::{
    Batch, Cursor, Direction, Family, MemoryUsage, Options, ReadSnapshot, ReadStats, Span, Store, StoreError,
    Usage,
};

#[deprecated(note = "use `ReadStats`")]
pub type Effort = ReadStats;
#[deprecated(note = "use `ReadSnapshot`")]
pub type Moment<'a> = ReadSnapshot<'a>;

#[doc(hidden)]
impl ReadStats {
    #[deprecated(note = "use `measure`")]
    pub fn of<T>(work: impl FnOnce() -> T) -> (T, Self) {
        Self::measure(work)
    }
}

/// The result of [`Store::compact_if_fits`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CompactionOutcome {
    /// It has run.
    Compacted,
    /// Its output may not fit.
    NoRoom,
    /// A snapshot holds dead rows, which would be copied too, or keeps the replaced files.
    SnapshotInUse,
}

#[doc(hidden)]
impl Store {
    #[deprecated(note = "use `live_compaction_bound` and `compact_reserved`")]
    pub fn compact_if_fits(
        &self,
        family: Family,
        span: &Span,
        budget: &dyn Fn() -> u64,
    ) -> Result<CompactionOutcome, StoreError> {
        let Some(bound) = self.live_compaction_bound(family, span, budget())? else {
            return Ok(CompactionOutcome::SnapshotInUse);
        };
        let pinned =
            if self.has_linked_files() { bound.pinned + stdx::DiskSpace::RESERVE_BYTES / 2 } else { 0 };
        Ok(match budget() {
            budget if bound.output >= budget => CompactionOutcome::NoRoom,
            budget if bound.output + pinned >= budget => CompactionOutcome::SnapshotInUse,
            _ => {
                self.compact_reserved(family, span, bound.output);
                CompactionOutcome::Compacted
            }
        })
    }

    #[deprecated(note = "use `has_space_to_compact`")]
    pub fn has_room_to_compact(&self, family: Family, free_bytes: u64) -> bool {
        self.has_space_to_compact(family, free_bytes)
    }

    #[deprecated(note = "use `live_rows_fit_on_disk`")]
    pub fn fits(&self, family: Family, span: &Span, free_bytes: u64) -> Result<bool, StoreError> {
        self.live_rows_fit_on_disk(family, span, free_bytes)
    }

    #[deprecated(note = "use `snapshot`")]
    pub fn moment(&self) -> ReadSnapshot<'_> {
        self.snapshot()
    }

    #[deprecated(note = "use `split_points`")]
    pub fn divide(&self, family: Family, parts_max: usize) -> Result<Vec<Vec<u8>>, StoreError> {
        self.split_points(family, parts_max)
    }

    #[deprecated(note = "use `pending_compaction_bytes`")]
    pub fn debt_bytes(&self) -> u64 {
        self.pending_compaction_bytes()
    }

    #[deprecated(note = "use `start_background_flush`")]
    pub fn flush_soon(&self) -> Result<(), StoreError> {
        self.start_background_flush()
    }

    #[deprecated(note = "use `open_read_only`")]
    pub fn open_to_read(path: &Path, options: &Options) -> Result<Self, StoreError> {
        Self::open_read_only(path, options)
    }

    #[deprecated(note = "use `db_size_bytes`")]
    pub fn counted_bytes(&self) -> u64 {
        self.db_size_bytes()
    }

    #[deprecated(note = "use `db_size_in_use_bytes`")]
    pub fn counted_bytes_in_use(&self) -> u64 {
        self.db_size_in_use_bytes()
    }

    #[deprecated(note = "use `keyspace_bytes_written`")]
    pub fn put_bytes(&self) -> u64 {
        self.keyspace_bytes_written()
    }

    #[deprecated(note = "use `memory_usage`")]
    pub fn memory(&self) -> MemoryUsage {
        self.memory_usage()
    }
}

#[doc(hidden)]
impl Cursor<'_> {
    #[deprecated(note = "use `hit_skip_limit`")]
    pub fn gave_up(&self) -> bool {
        self.hit_skip_limit()
    }
}

#[doc(hidden)]
impl ReadSnapshot<'_> {
    #[deprecated(note = "use `scan_bulk`")]
    pub fn walk(&self, family: Family, span: &Span) -> Cursor<'_> {
        self.scan_bulk(family, span)
    }
}

#[deprecated(note = "use `MemoryUsage`")]
pub type Memory = crate::MemoryUsage;

#[doc(hidden)]
impl Usage {
    #[deprecated(note = "use `reclaimable_bytes`")]
    pub fn dead(&self) -> u64 {
        self.reclaimable_bytes()
    }
}

#[doc(hidden)]
impl ReadSnapshot<'_> {
    #[deprecated(note = "use `scan_uncached`")]
    pub fn scan_once(&self, family: Family, span: &Span) -> Cursor<'_> {
        self.scan_uncached(family, span)
    }

    #[deprecated(note = "use `scan_with_tombstone_limit`")]
    pub fn scan_within(
        &self,
        family: Family,
        span: &Span,
        direction: Direction,
        tombstones_max: u64,
    ) -> Cursor<'_> {
        self.scan_with_tombstone_limit(family, span, direction, tombstones_max)
    }
}

#[doc(hidden)]
impl Batch<'_> {
    #[deprecated(note = "use `size_bytes`")]
    pub fn bytes(&self) -> usize {
        self.size_bytes()
    }
}
