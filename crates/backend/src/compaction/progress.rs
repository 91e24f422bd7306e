//! The space that a running compaction takes, so that other writers can leave it alone.
//!
//! A compaction cannot be stopped, and the store fails if it finds the disk full. It writes its new files before it deletes
//! the old ones, so it needs its whole output at its end, and then returns that space.

use std::cell::LazyCell;
use std::collections::HashSet;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use stdx::DiskSpace;

use crate::compaction::bound::LAST_LEVEL;
use crate::{Family, Span, Store};

/// A file can exceed its size by less than this for other reasons, such as whole blocks.
const SPECULATIVE_BYTES_MIN: u64 = 512 << 10;

/// The space that a job needs, and the part of it that the job has not written yet.
///
/// The caller that reserves the space of a compaction shares this with the store, so both leave the same amount free.
#[derive(Debug)]
pub struct JobSpace {
    bytes: u64,
    unwritten: AtomicU64,
}

impl JobSpace {
    /// For a job that writes at most `bytes`, and has not begun.
    pub fn new(bytes: u64) -> Self {
        Self { bytes, unwritten: bytes.into() }
    }

    /// The most that the job writes in all.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The most that it will still write. Measure the free space afterwards, so that no byte is missed.
    pub fn unwritten_bytes(&self) -> u64 {
        self.unwritten.load(Ordering::Acquire)
    }

    /// Records what the job has written so far.
    pub fn record_progress(&self, written: u64) {
        self.unwritten.store(self.bytes.saturating_sub(written), Ordering::Release);
    }
}

/// A running [`Store::compact_reserved`].
pub(crate) struct ReservedCompaction {
    pub(crate) space: Arc<JobSpace>,
    older_files: HashSet<String>,
}

impl Store {
    /// Like [`Self::compact`]. Until that has ended, flushes leave it the part of its `space` that it has not written yet.
    pub fn compact_reserved(&self, family: Family, span: &Span, space: Arc<JobSpace>) {
        let older_files = self.db.live_files().into_iter().flatten().map(|file| file.name).collect();
        *self.reserved_compaction.lock() = Some(ReservedCompaction { space, older_files });
        self.compact(family, span);
        *self.reserved_compaction.lock() = None;
    }

    /// While [`Self::compact_reserved`] runs, records its progress in its space. Call it regularly.
    pub fn measure_reserved_compaction(&self) {
        let running = self.reserved_compaction.lock();
        let Some(ReservedCompaction { space, older_files }) = &*running else { return };
        // In this order, a file that is finished meanwhile is missed rather than counted twice.
        let files = self.db.live_files().into_iter().flatten();
        let finished = files.filter(|file| file.level == LAST_LEVEL && !older_files.contains(&file.name));
        let written = finished.map(|file| file.size as u64).sum::<u64>() + self.unfinished_file_bytes();
        space.record_progress(written);
    }

    /// The space of a running compaction, taken as the size of the files that it merges. This lists all files.
    pub fn measure_running_compaction(&self) -> Option<JobSpace> {
        let files = self.is_compacting().then(|| self.db.live_files().ok())??;
        let mut bytes = 0;
        for family in Family::ALL {
            let name = "rocksdb.cfstats-no-file-histogram";
            let table = self.db.property_value_cf(self.cf_handle(family), name).ok()??;
            for (level, count) in table.lines().filter_map(parse_compacted_files) {
                let on_level = files
                    .iter()
                    .filter(|file| file.level == level && file.column_family_name == family.name());
                // RocksDB tells how many files of a level it merges, but not which.
                let mut sizes: Vec<u64> = on_level.map(|file| file.size as u64).collect();
                sizes.sort_unstable();
                bytes += sizes.iter().rev().take(count).sum::<u64>();
            }
        }
        (bytes > 0)
            .then(|| JobSpace::new(bytes))
            .inspect(|space| space.record_progress(self.unfinished_file_bytes()))
    }

    /// Whether a checkpoint has links to current files, which then keep their space when a compaction replaces them.
    pub fn has_linked_files(&self) -> bool {
        self.table_files().iter().any(|path| path.metadata().is_ok_and(|file| file.nlink() > 1))
    }

    /// What the tables that are being written have allocated beyond their ends, if they are on the volume of `dir`. XFS allocates up
    /// to a file's size there, and no option of RocksDB prevents that. It shows the space as used, but returns it when a write needs it.
    pub fn speculative_bytes(&self, dir: &Path) -> u64 {
        let is_writing =
            self.is_compacting() || self.int_property(Family::Meta, "rocksdb.num-running-flushes") > 0;
        if !is_writing || DiskSpace::volume_id(dir).ok() != DiskSpace::volume_id(self.db.path()).ok() {
            return 0;
        }
        let excess =
            |(path, file): (PathBuf, Metadata)| (path, (file.blocks() * 512).saturating_sub(file.len()));
        let tables = self.stored_tables().map(excess).filter(|(_, bytes)| *bytes >= SPECULATIVE_BYTES_MIN);
        let finished = LazyCell::new(|| self.table_files());
        tables.filter(|(path, _)| !finished.contains(path)).map(|(_, bytes)| bytes).sum()
    }

    /// All tables in the directory, including those that are being written or were replaced.
    fn stored_tables(&self) -> impl Iterator<Item = (PathBuf, Metadata)> {
        let entries = std::fs::read_dir(self.db.path()).into_iter().flatten().flatten();
        let tables =
            entries.filter(|entry| entry.path().extension().is_some_and(|extension| extension == "sst"));
        tables.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)))
    }

    /// The size of the tables that are being written. Replaced ones that a reader still holds are not among them.
    fn unfinished_file_bytes(&self) -> u64 {
        let all: u64 = self.stored_tables().map(|(_, file)| file.len()).sum();
        let in_use = |family| self.int_property(family, "rocksdb.total-sst-files-size");
        let obsolete = self.int_property(Family::Meta, "rocksdb.obsolete-sst-files-size");
        all.saturating_sub(Family::ALL.into_iter().map(in_use).sum::<u64>() + obsolete)
    }
}

/// Reads a line like `L6  12/3  ...`: level 6 has twelve files, of which three are being compacted.
fn parse_compacted_files(line: &str) -> Option<(i32, usize)> {
    let mut words = line.split_whitespace();
    let level = words.next()?.strip_prefix('L')?.parse().ok()?;
    Some((level, words.next()?.split_once('/')?.1.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::{Direction, Options};

    fn flush_noise(store: &Store, family: Family, rows: u32) {
        let (mut batch, mut value, mut random) = (store.batch(), [0_u8; 1000], StdRng::seed_from_u64(1));
        for row in 0..rows {
            random.fill(&mut value[..]);
            batch.put(family, &row.to_be_bytes(), &value);
        }
        store.write(batch).and_then(|()| store.flush()).expect("flushed");
    }

    #[test]
    fn running_compaction_counts_its_own_files_only() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(dir.path(), &Options::default()).expect("opens");
        store.limit_compactions(0);
        flush_noise(&store, Family::V2, 5000);
        flush_noise(&store, Family::Keys, 10_000);
        assert!(store.measure_running_compaction().is_none());
        // A compaction can end before it is seen.
        let space = (0..100)
            .find_map(|_| {
                flush_noise(&store, Family::Keys, 10_000);
                std::thread::scope(|scope| {
                    let compaction = scope.spawn(|| store.compact(Family::Keys, &Span::default()));
                    let seen = std::iter::repeat_with(|| store.measure_running_compaction());
                    seen.take_while(|_| !compaction.is_finished()).flatten().next()
                })
            })
            .expect("a compaction is seen");
        let (bytes, unwritten) = (space.bytes(), space.unwritten_bytes());
        assert!((10_000_000..21_000_000).contains(&bytes) && unwritten <= bytes, "{unwritten} of {bytes}");
    }

    #[test]
    fn replaced_files_of_a_reader_are_no_progress_and_checkpoints_are_seen() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(&dir.path().join("db"), &Options::default()).expect("opens");
        (0..2).for_each(|_| flush_noise(&store, Family::Keys, 1000));
        let _reader = store.scan(Family::Keys, &Span::default(), Direction::Forward);
        store.compact(Family::Keys, &Span::default());
        assert_eq!((store.unfinished_file_bytes(), store.has_linked_files()), (0, false));
        store.checkpoint(&dir.path().join("copy")).expect("linked");
        std::fs::write(dir.path().join("db/999999.sst"), [0; 700]).expect("written");
        assert_eq!((store.unfinished_file_bytes(), store.has_linked_files()), (700, true));
    }
}
