//! Upper bounds for the space that a manual compaction needs: by its files, or by its live rows if the files do not fit.
//!
//! A manual compaction merges from the top level down, so it meets each tombstone before its row, and copies no dead row.
//! RocksDB's own compactions can start on any level, so the second bound does not hold for them.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rocksdb::LiveFile;

use crate::flush_size::ROW_OVERHEAD_BYTES;
use crate::{Direction, Family, Span, Store, StoreError};

pub(crate) const LAST_LEVEL: i32 = 6;
/// How long a compaction waits for older snapshots, of which each read has one.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The most space that a compaction needs at one time, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionBound {
    /// For its new files.
    pub output: u64,
    /// What a checkpoint adds to that. The compaction writes the upper levels more than once, and a replaced file keeps
    /// its space while a checkpoint has a link to it.
    pub pinned: u64,
}

/// Files that overlap each other, and no other file.
struct FileGroup {
    span: Span,
    files: Vec<LiveFile>,
}

fn bytes_of<'a>(files: impl IntoIterator<Item = &'a LiveFile>) -> u64 {
    files.into_iter().map(|file| file.size as u64).sum()
}

/// With a limit for open files, RocksDB loads the counts of only a few files at a time, and reports zeros for the others.
pub(crate) fn may_have_tombstones(file: &LiveFile) -> bool {
    file.num_deletions > 0 || file.num_entries == 0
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
        let gains = |group: &FileGroup| !matches!(&group.files[..], [file] if !may_have_tombstones(file));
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

    /// The bound for any step of [`Self::compaction_steps`], by the sizes of the files. It reads no rows.
    pub fn compaction_bound(&self, family: Family) -> Result<CompactionBound, StoreError> {
        let output = self.compaction_output_max(family, self.family_bytes(family));
        let groups = self.file_groups(family)?;
        let upper =
            bytes_of(groups.iter().flat_map(|group| &group.files).filter(|file| file.level < LAST_LEVEL));
        Ok(CompactionBound { output, pinned: self.upper_levels(family).min(2) * upper.min(output) })
    }

    /// The bound for a compaction of a span that starts now, by its live rows. Once those exceed `bytes_max`, it stops reading,
    /// and the output is unlimited. `None` if a snapshot holds dead rows, which would be copied too.
    pub fn live_compaction_bound(
        &self,
        family: Family,
        span: &Span,
        bytes_max: u64,
    ) -> Result<Option<CompactionBound>, StoreError> {
        if self.has_read_only_view() {
            return Ok(None);
        }
        let written = self.written_bytes();
        let Some(live) = self.live_bytes(family, span, bytes_max)? else {
            return Ok(Some(CompactionBound { output: u64::MAX, pinned: 0 }));
        };
        if !self.wait_for_older_snapshots() {
            return Ok(None);
        }
        self.bound_by_live_bytes(family, span, live + (self.written_bytes() - written)).map(Some)
    }

    /// The levels between level 0 and the last one that a compaction passes.
    fn upper_levels(&self, family: Family) -> u64 {
        (LAST_LEVEL as u64).saturating_sub(self.int_property(family, "rocksdb.base-level"))
    }

    /// Returns whether no snapshot can see a row any more that is dead now.
    pub fn wait_for_older_snapshots(&self) -> bool {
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

    fn bound_by_live_bytes(
        &self,
        family: Family,
        span: &Span,
        live: u64,
    ) -> Result<CompactionBound, StoreError> {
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
        let upper_levels = self.upper_levels(family);
        let upper_bytes = bytes_of(files().filter(|file| file.level < LAST_LEVEL))
            .min(rows.saturating_add(self.upper_tombstone_bytes(family)));
        let output = if upper_levels == 0 { rows } else { rows.max(upper_bytes) };
        Ok(CompactionBound { output, pinned: upper_levels.min(2) * upper_bytes })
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
