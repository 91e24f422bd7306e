//! The database: a small interface to RocksDB. This is the only crate that links C++ code.
//!
//! RocksDB runs without its own WAL and flushes all families atomically, so the files on disk always hold
//! the state after some complete [`Batch`], never a part of one. Changes that were not flushed are lost when the
//! process ends: the caller keeps its own WAL, and stores its position in that WAL in every batch.
//!
//! INVARIANT: a batch is visible either completely or not at all, in memory and on disk.

mod batch;
mod checksum;
mod compaction;
mod disk_space;
mod family;
mod flush;
mod flush_size;
mod ingest;
mod manifest;
mod options;
mod read;
mod size;
mod write_stall;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use rocksdb::{ColumnFamily, ColumnFamilyDescriptor, DB, ReadOptions, ReadTier, WriteOptions};

pub use batch::Batch;
pub use checksum::{CHECKSUM_BYTES, append_checksum, row_checksum, strip_checksum};
pub use compaction::bound::CompactionBound;
pub use compaction::progress::JobSpace;
pub use family::Family;
pub use ingest::SortedRowWriter;
pub use options::Options;
pub use read::cached::without_disk_reads;
pub use read::cursor::{Cursor, Direction, Span};
pub use read::snapshot::ReadSnapshot;
pub use read::stats::ReadStats;
pub use rocksdb::DBPinnableSlice;
pub use size::dead_rows::{DeadRows, SizeScope};
pub use size::usage::{MemoryUsage, Usage};

/// The crate rocksdb creates a database's folder on the real disk, even if its files are in memory. This one exists, and
/// no file can be created in it by mistake.
const IN_MEMORY_PATH: &str = "/proc";

/// A database error. A failed read can mean damaged files; after a failed write or flush, the store is unusable.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The files could not be opened.
    #[error("cannot open the database in {path}")]
    Open {
        /// The directory.
        path: PathBuf,
        /// The error from RocksDB.
        #[source]
        source: rocksdb::Error,
    },
    /// A read failed because of damaged files or a faulty disk.
    #[error("cannot read from the database")]
    Read(#[source] rocksdb::Error),
    /// A write failed. The process must exit: acknowledged writes are in the WAL, and the next start replays them.
    #[error("cannot write to the database")]
    Write(#[source] rocksdb::Error),
    /// A column family is missing that `open` should have created.
    #[error("the database lacks its column family {0}")]
    MissingFamily(&'static str),
}

/// The database of one member. Any number of threads can read; only one writes.
pub struct Store {
    db: Arc<DB>,
    // The state that all reads see, in the result of `freeze`.
    frozen: Option<read::view::OwnedSnapshot>,
    options: Options,
    write_options: WriteOptions,
    // Bytes of all batches written since the store was opened.
    written: AtomicU64,
    put_totals: size::quota::WrittenRowByteTotals,
    quota_state: Mutex<size::quota::QuotaMeasurements>,
    // For each family, the longest key that was removed since the store was opened.
    deleted_key_bytes_max: [AtomicU64; Family::ALL.len()],
    // For each family, whether RocksDB's own compactions are paused.
    compactions_paused: [AtomicBool; Family::ALL.len()],
    extra_memtable_bytes: AtomicUsize,
    // The space that is kept for a new manifest.
    manifest_reserve: AtomicU64,
    respects_free_space: bool,
    // The memory of the memtables when a write last found no stall.
    unstalled_memtable_bytes: AtomicUsize,
    is_write_waiting: AtomicBool,
    flush_timer: Mutex<write_stall::FlushTimer>,
    level_sizes: Mutex<[Option<compaction::levels::LevelSizes>; compaction::levels::FAMILIES.len()]>,
    is_flush_postponed: AtomicBool,
    is_canceled: AtomicBool,
    space: parking_lot::Mutex<disk_space::SpaceState>,
    reserved_compaction: parking_lot::Mutex<Option<compaction::progress::ReservedCompaction>>,
    dead_rows: size::dead_rows::DeadRowState,
    // Must live as long as the database, which uses it.
    budget: options::MemoryBudget,
}

/// A function that opens the database in a directory with the given families.
type OpenDatabaseFn = fn(&rocksdb::Options, &Path, Vec<ColumnFamilyDescriptor>) -> Result<DB, rocksdb::Error>;
const OPEN_WRITABLE: OpenDatabaseFn =
    |options, path, families| DB::open_cf_descriptors(options, path, families);

impl Store {
    /// Opens or creates the database in `path`.
    pub fn open(path: &Path, options: &Options) -> Result<Self, StoreError> {
        Self::open_with_fn(path, options, false, OPEN_WRITABLE)
    }

    /// Like [`Self::open`], for a caller that has its own WAL. Flushes and compactions that may not fit on the disk are paused,
    /// until [`Self::try_limit_background_writes`] finds room for them.
    pub fn open_within_free_space(path: &Path, options: &Options) -> Result<Self, StoreError> {
        Self::open_with_fn(path, options, true, OPEN_WRITABLE)
    }

    /// For tests: opens or creates the database among the files of [`Options::in_memory`].
    pub fn open_in_memory(options: &Options) -> Result<Self, StoreError> {
        Self::open(Path::new(IN_MEMORY_PATH), options)
    }

    /// Opens the database in `path` read-only. Its files are not changed.
    pub fn open_read_only(path: &Path, options: &Options) -> Result<Self, StoreError> {
        Self::open_with_fn(path, options, false, |options, path, families| {
            let mut options = options.clone();
            options.set_max_open_files(options::open_files_max());
            DB::open_cf_descriptors_read_only(&options, path, families, false)
        })
    }

    fn open_with_fn(
        path: &Path,
        options: &Options,
        respects_free_space: bool,
        open: OpenDatabaseFn,
    ) -> Result<Self, StoreError> {
        // Only a member fits its levels to their growth.
        let file_bytes = if respects_free_space { disk_space::file_bytes(path) } else { u64::MAX };
        let pauses_compactions = respects_free_space && !disk_space::fits_any_compaction(path, file_bytes);
        let budget = options.memory_budget();
        let refused = |source| StoreError::Open { path: path.to_owned(), source };
        let db_options = options.db_options(&budget).map_err(refused)?;
        let descriptor = |family: &Family| {
            options.cf_options(*family, file_bytes, &budget).map(|mut family_options| {
                family_options.set_disable_auto_compactions(pauses_compactions);
                write_stall::configure(&mut family_options, respects_free_space);
                ColumnFamilyDescriptor::new(family.name(), family_options)
            })
        };
        let families = Family::ALL.iter().map(descriptor).collect::<Result<_, _>>().map_err(refused)?;
        let db = open(&db_options, path, families).map_err(refused)?;
        for family in Family::ALL {
            db.cf_handle(family.name()).ok_or(StoreError::MissingFamily(family.name()))?;
        }
        let mut store = Self::from_db(Arc::new(db), options.clone(), budget);
        store.compactions_paused.fill_with(|| pauses_compactions.into());
        Ok(Self { respects_free_space, ..store })
    }

    fn from_db(db: Arc<DB>, options: Options, budget: options::MemoryBudget) -> Self {
        let mut write_options = WriteOptions::default();
        write_options.disable_wal(true);
        Self {
            db,
            frozen: None,
            level_sizes: Mutex::default(),
            options,
            write_options,
            written: AtomicU64::new(0),
            put_totals: size::quota::WrittenRowByteTotals::default(),
            deleted_key_bytes_max: Default::default(),
            quota_state: Mutex::default(),
            compactions_paused: Default::default(),
            extra_memtable_bytes: AtomicUsize::new(0),
            manifest_reserve: AtomicU64::new(0),
            respects_free_space: false,
            unstalled_memtable_bytes: AtomicUsize::new(0),
            is_write_waiting: AtomicBool::new(false),
            flush_timer: Mutex::default(),
            is_flush_postponed: AtomicBool::new(false),
            is_canceled: AtomicBool::new(false),
            space: parking_lot::Mutex::default(),
            reserved_compaction: parking_lot::Mutex::default(),
            dead_rows: size::dead_rows::DeadRowState::default(),
            budget,
        }
    }

    /// The latest value of `key`.
    pub fn get(&self, family: Family, key: &[u8]) -> Result<Option<DBPinnableSlice<'_>>, StoreError> {
        self.db
            .get_pinned_cf_opt(self.cf_handle(family), key, &self.read_options())
            .map_err(read::cached::read_error)
    }

    /// The value of `key` in the files, ignoring data that is only in memory: the value that the next start would find.
    pub fn get_flushed(&self, family: Family, key: &[u8]) -> Result<Option<DBPinnableSlice<'_>>, StoreError> {
        let mut read = ReadOptions::default();
        read.set_read_tier(ReadTier::Persisted);
        self.db.get_pinned_cf_opt(self.cf_handle(family), key, &read).map_err(StoreError::Read)
    }

    /// Starts an empty batch.
    pub fn batch(&self) -> Batch<'_> {
        Batch::new(self)
    }

    /// Applies a batch atomically. It becomes durable only with [`Store::flush`] (or a flush by RocksDB itself).
    ///
    /// # Panics
    /// If the store is the result of [`Store::read_only_view`].
    pub fn write(&self, mut batch: Batch<'_>) -> Result<(), StoreError> {
        assert!(self.frozen.is_none(), "a frozen store is read-only");
        self.wait_until_writable()?;
        let _writing = self.check_space();
        batch.deleted.merge_into_maxima(&self.deleted_key_bytes_max);
        self.written.fetch_add(batch.size_bytes() as u64, Ordering::Relaxed);
        let (put_bytes, removed_keys) = (batch.put_bytes, std::mem::take(&mut batch.removed_keys));
        self.db.write_opt(batch.into_inner(), &self.write_options).map_err(StoreError::Write)?;
        self.put_totals.add(put_bytes);
        self.dead_rows.record_removals(&removed_keys);
        Ok(())
    }

    /// A snapshot of the current state, valid as long as the returned value lives. Cheap, and does no disk I/O.
    pub fn snapshot(&self) -> ReadSnapshot<'_> {
        ReadSnapshot::new(self)
    }

    /// Iterates over the rows of a span in key order. The cursor sees the database as of its creation.
    pub fn scan(&self, family: Family, span: &Span, direction: Direction) -> Cursor<'_> {
        Cursor::new(&self.db, self.cf_handle(family), span, direction, self.read_options())
    }

    /// The files that have its flushed rows. Each exists until it has left this list, and never returns to it.
    pub fn table_files(&self) -> Vec<std::path::PathBuf> {
        let files = self.db.live_files().unwrap_or_default();
        files.iter().map(|file| self.db.path().join(file.name.trim_start_matches('/'))).collect()
    }

    /// Returns at most `parts_max` - 1 keys, ascending, that split the rows in the family's files into parts of similar
    /// size. Empty if there is nothing to split.
    pub fn split_points(&self, family: Family, parts_max: usize) -> Result<Vec<Vec<u8>>, StoreError> {
        let mut files = self.db.live_files().map_err(StoreError::Read)?;
        files.retain(|file| file.column_family_name == family.name());
        files.sort_by(|one, other| one.start_key.cmp(&other.start_key));
        let bytes: usize = files.iter().map(|file| file.size).sum();
        let (mut before, mut dividers) = (0, Vec::<Vec<u8>>::new());
        for file in files {
            // The positions of rows within a file are unknown, so only the start of a file can be a divider.
            let is_due = before * parts_max >= bytes * (dividers.len() + 1);
            if let Some(start) = file.start_key.filter(|_| is_due && dividers.len() + 1 < parts_max) {
                dividers.push(start);
            }
            before += file.size;
        }
        dividers.dedup();
        Ok(dividers)
    }

    /// Bytes of all batches written since the store was opened: an upper bound for how much the database has grown.
    pub fn written_bytes(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Stops background work, so that the files no longer change. Without a preceding [`Store::flush`], data that is
    /// only in memory is lost, as in a crash.
    pub fn close(self) {
        self.db.cancel_all_background_work(true);
    }

    /// Ends a running [`Store::compact`] early. This loses no data, but nothing can be flushed afterwards.
    pub fn cancel_background_work(&self) {
        self.is_canceled.store(true, Ordering::Relaxed);
        self.db.cancel_all_background_work(false);
    }

    /// Stops creating and deleting files, because others may be at its path now. Reads go on.
    pub fn abandon_directory(&self) {
        // This only sets a counter.
        drop(self.db.disable_file_deletions());
        self.cancel_background_work();
    }

    pub(crate) fn database(&self) -> &DB {
        &self.db
    }

    pub(crate) fn cf_handle(&self, family: Family) -> &ColumnFamily {
        self.db.cf_handle(family.name()).expect("open checked that every family exists")
    }
}

#[cfg(test)]
mod tests;
