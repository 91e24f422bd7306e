//! Compactions for a disk that has no room for a copy of their files, but may have room for the live rows.
//!
//! A manual compaction merges from the top level down, so it meets each tombstone before its row, and copies no dead row.
//! RocksDB's own compactions can start on any level, so this bound does not hold for them.
//!
//! INVARIANT: such a compaction starts only if an upper bound of its output fits, and that space is reserved until it ends.

use std::collections::{HashMap, HashSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rocksdb::LiveFile;
use stdx::DiskSpace;

use crate::flush_size::ROW_OVERHEAD_BYTES;
use crate::{Direction, Family, Span, Store, StoreError};

const LAST_LEVEL: i32 = 6;
/// How long a compaction waits for older snapshots, of which each read has one.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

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

/// The space of a running compaction.
pub(crate) struct Reservation {
    bytes: u64,
    older_files: HashSet<PathBuf>,
    /// At the last measurement.
    pub(crate) unwritten_bytes: u64,
}

/// Files that overlap each other, and no other file.
struct FileGroup {
    span: Span,
    files: Vec<LiveFile>,
}

fn bytes_of<'a>(files: impl IntoIterator<Item = &'a LiveFile>) -> u64 {
    files.into_iter().map(|file| file.size as u64).sum()
}

fn span_of(first: Option<&[u8]>, last: Option<&[u8]>) -> Span {
    // It ends at the smallest possible key after the last one.
    Span { lower: first.map(<[u8]>::to_vec), upper: last.map(|last| [last, &[0]].concat()) }
}

fn overlap(one: &Span, other: &Span) -> bool {
    (one.upper.is_none() || other.lower < one.upper) && (other.upper.is_none() || one.lower < other.upper)
}

impl Store {
    /// The smallest spans that can be compacted apart from each other, because no file has rows of two. Spans in which
    /// nothing can be gained are left out.
    pub fn smallest_compaction_steps(&self, family: Family) -> Result<Vec<Span>, StoreError> {
        let gains = |group: &FileGroup| !matches!(&group.files[..], [file] if file.num_deletions == 0);
        Ok(self.file_groups(family)?.into_iter().filter(gains).map(|group| group.span).collect())
    }

    fn file_groups(&self, family: Family) -> Result<Vec<FileGroup>, StoreError> {
        let mut files = self.database().live_files().map_err(StoreError::Read)?;
        files.retain(|file| file.column_family_name == family.name());
        files.sort_by(|one, other| one.start_key.cmp(&other.start_key));
        let mut groups: Vec<FileGroup> = Vec::new();
        for file in files {
            let span = span_of(file.start_key.as_deref(), file.end_key.as_deref());
            match groups.last_mut() {
                Some(group) if span.lower < group.span.upper => {
                    group.span.upper = group.span.upper.take().max(span.upper);
                    group.files.push(file);
                }
                _ => groups.push(FileGroup { span, files: vec![file] }),
            }
        }
        Ok(groups)
    }

    /// What the cheapest compaction writes that frees at least `gain_min` bytes of a family. `None` if that exceeds `bytes_max`.
    pub fn cheapest_compaction_bytes(
        &self,
        family: Family,
        gain_min: u64,
        bytes_max: u64,
    ) -> Result<Option<u64>, StoreError> {
        let mut cheapest = None;
        for group in self.file_groups(family)? {
            let Some(kept_max) = bytes_of(&group.files).checked_sub(gain_min) else { continue };
            cheapest = self
                .live_bytes(family, &group.span, cheapest.unwrap_or(bytes_max).min(kept_max))?
                .or(cheapest);
        }
        Ok(cheapest)
    }

    /// Whether the live rows of a span, which a compaction writes again, fit into `free_bytes`. Reads little more than
    /// what fits.
    pub fn live_rows_fit_on_disk(
        &self,
        family: Family,
        span: &Span,
        free_bytes: u64,
    ) -> Result<bool, StoreError> {
        Ok(self.live_bytes(family, span, free_bytes)?.is_some())
    }

    /// Like [`Self::compact`], if that writes less than the `budget`, which is asked again after the live rows were read.
    pub fn compact_if_fits(
        &self,
        family: Family,
        span: &Span,
        budget: &dyn Fn() -> u64,
    ) -> Result<CompactionOutcome, StoreError> {
        if self.has_read_only_view() {
            return Ok(CompactionOutcome::SnapshotInUse);
        }
        let written = self.written_bytes();
        let Some(live) = self.live_bytes(family, span, budget())? else {
            return Ok(CompactionOutcome::NoRoom);
        };
        if !self.wait_for_older_snapshots() {
            return Ok(CompactionOutcome::SnapshotInUse);
        }
        let (output, pinned) =
            self.output_bytes_max(family, span, live + (self.written_bytes() - written))?;
        match budget() {
            budget if output >= budget => return Ok(CompactionOutcome::NoRoom),
            budget if output + pinned >= budget => return Ok(CompactionOutcome::SnapshotInUse),
            _ => {}
        }
        let older_files = self.table_files().into_iter().collect();
        *self.reservation.lock() = Some(Reservation { bytes: output, older_files, unwritten_bytes: output });
        self.compact(family, span);
        *self.reservation.lock() = None;
        Ok(CompactionOutcome::Compacted)
    }

    /// While [`Self::compact_if_fits`] runs, the most that it will still write. Call it regularly: flushes leave that much free.
    pub fn measure_reserved_bytes(&self) -> Option<u64> {
        let mut reservation = self.reservation.lock();
        let Reservation { bytes, older_files, unwritten_bytes } = reservation.as_mut()?;
        *unwritten_bytes = bytes.saturating_sub(self.compaction_progress(older_files));
        Some(*unwritten_bytes)
    }

    /// The space of the tables that are being written or deleted, and of the new ones on the last level.
    fn compaction_progress(&self, older_files: &HashSet<PathBuf>) -> u64 {
        let live = self.db.live_files().unwrap_or_default().into_iter();
        let levels: HashMap<_, _> =
            live.map(|file| (self.db.path().join(file.name.trim_start_matches('/')), file.level)).collect();
        let counts = |path: &PathBuf| {
            path.extension().is_some_and(|extension| extension == "sst")
                && levels.get(path).is_none_or(|level| *level == LAST_LEVEL && !older_files.contains(path))
        };
        let paths =
            std::fs::read_dir(self.db.path()).into_iter().flatten().flatten().map(|entry| entry.path());
        paths.filter(counts).filter_map(|path| Some(path.metadata().ok()?.len())).sum()
    }

    /// Returns whether no snapshot can see a row any more that is dead now.
    fn wait_for_older_snapshots(&self) -> bool {
        let (now, deadline) = (self.db.latest_sequence_number(), Instant::now() + SNAPSHOT_TIMEOUT);
        // The property is zero without snapshots.
        while (1..now).contains(&self.int_property(Family::Meta, "rocksdb.oldest-snapshot-sequence")) {
            if Instant::now() >= deadline {
                return false;
            }
            // Reason to sleep: nothing announces the end of a snapshot.
            std::thread::sleep(POLL_INTERVAL);
        }
        true
    }

    /// The most space that a compaction of a span needs at one time, if its rows take `live` bytes, and what a checkpoint adds to that.
    fn output_bytes_max(&self, family: Family, span: &Span, live: u64) -> Result<(u64, u64), StoreError> {
        // The compaction begins with a flush, whose file can tie other files to those of the span.
        let [first, last] =
            [Direction::Forward, Direction::Backward].map(|end| self.scan_memtables(family, end));
        let unflushed =
            Some(span_of(first.key(), last.key())).filter(|rows| rows.lower.is_some() && overlap(rows, span));
        let mut groups = self.file_groups(family)?;
        groups.retain(|group| unflushed.iter().chain([span]).any(|rows| overlap(rows, &group.span)));
        let files = || groups.iter().flat_map(|group| &group.files);
        let is_inside = |file: &LiveFile| {
            file.start_key >= span.lower && (span.upper.is_none() || file.end_key < span.upper)
        };
        let rows = live + bytes_of(files().filter(|file| !is_inside(file)));

        // Each level above the last one also gets the tombstones.
        let upper_levels =
            (LAST_LEVEL as u64).saturating_sub(self.int_property(family, "rocksdb.base-level"));
        let upper_bytes = bytes_of(files().filter(|file| file.level < LAST_LEVEL))
            .min(rows.saturating_add(self.upper_tombstone_bytes(family)));
        // A replaced file keeps its space while a checkpoint has a link to it. So the reserve would not come back either.
        let is_linked =
            || self.table_files().iter().any(|path| path.metadata().is_ok_and(|file| file.nlink() > 1));
        let pinned =
            if is_linked() { upper_levels.min(2) * upper_bytes + DiskSpace::RESERVE_BYTES / 2 } else { 0 };
        Ok((if upper_levels == 0 { rows } else { rows.max(upper_bytes) }, pinned))
    }

    /// Files tell only the sum of their keys. The longest removed key is known from the start of the process on, and twice the
    /// average stands in for earlier ones.
    fn upper_tombstone_bytes(&self, family: Family) -> u64 {
        let longest = self.deleted_key_bytes_max[family as usize].load(Ordering::Relaxed);
        let of_level = |level| {
            self.table_properties(family, Some(level)).map_or(u64::MAX, |files| {
                let key_bytes = longest.max(2 * files.key_bytes / files.entries.max(1));
                files.key_bytes.min(files.tombstones * key_bytes) + files.tombstones * ROW_OVERHEAD_BYTES
            })
        };
        (0..LAST_LEVEL).map(of_level).fold(0, u64::saturating_add)
    }
}
