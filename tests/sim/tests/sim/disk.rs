//! The disks of a member. The WAL uses the wal crate's simulated disk, behind a layer that can be full or ignore
//! syncs. The database's disk is a copy of all rows as of the last flush.
//!
//! The database has no files here, because opening RocksDB takes longer than the rest of a run. Instead, a store is
//! emptied and filled with the flushed rows. This is the state that RocksDB's atomic flush leaves after a crash, as
//! tested by `power_loss`.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use backend::{Direction, Family, Options, Span, Store, StoreError};
use wal::sim::SimDisk;
use wal::{Disk, File};

/// Faults of the WAL's disk.
#[derive(Default)]
pub(crate) struct DiskFaults {
    /// Every write fails.
    pub(crate) full: AtomicBool,
    /// Planted fault: syncs of directories are ignored.
    pub(crate) ignores_dir_sync: AtomicBool,
    /// Planted fault: syncs of files are ignored.
    pub(crate) ignores_file_sync: AtomicBool,
}

/// The disk that the WAL uses.
pub(crate) struct WalDisk {
    inner: SimDisk,
    faults: Arc<DiskFaults>,
}

struct WalFile {
    inner: Arc<dyn File>,
    faults: Arc<DiskFaults>,
}

impl WalDisk {
    /// Wraps `inner` with the faults `manners`.
    pub(crate) fn new(inner: SimDisk, faults: Arc<DiskFaults>) -> Self {
        Self { inner, faults }
    }

    fn wrap_file(&self, inner: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(WalFile { inner, faults: Arc::clone(&self.faults) })
    }
}

impl DiskFaults {
    fn check_space(&self) -> io::Result<()> {
        if self.full.load(Ordering::Relaxed) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

impl Disk for WalDisk {
    fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
        self.faults.check_space()?;
        self.inner.create(name).map(|file| self.wrap_file(file))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        self.inner.open(name).map(|file| self.wrap_file(file))
    }

    fn rename(&self, source: &str, target: &str) -> io::Result<()> {
        self.inner.rename(source, target)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.inner.remove(name)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.inner.list()
    }

    fn sync_dir(&self) -> io::Result<()> {
        if self.faults.ignores_dir_sync.load(Ordering::Relaxed) { Ok(()) } else { self.inner.sync_dir() }
    }
}

impl File for WalFile {
    fn pwrite(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if let Err(refusal) = self.faults.check_space() {
            // Some of the data may have been written.
            let _ = self.inner.pwrite(offset, &bytes[..bytes.len() / 2]);
            return Err(refusal);
        }
        self.inner.pwrite(offset, bytes)
    }

    fn pread(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.inner.pread(offset, into)
    }

    fn fdatasync(&self) -> io::Result<()> {
        if self.faults.ignores_file_sync.load(Ordering::Relaxed) { Ok(()) } else { self.inner.fdatasync() }
    }

    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }
}

/// A row of a database.
pub(crate) type DatabaseRow = (Family, Vec<u8>, Vec<u8>);
/// All rows of a database, in order.
pub(crate) type DatabaseRows = Rc<Vec<DatabaseRow>>;

/// Reads all rows of a store.
pub(crate) fn read_rows(store: &Store) -> Result<DatabaseRows, StoreError> {
    let mut rows = Vec::new();
    for family in Family::ALL {
        let mut cursor = store.scan(family, &Span::default(), Direction::Forward);
        while let Some((key, value)) = cursor.row() {
            rows.push((family, key.to_vec(), value.to_vec()));
            cursor.step();
        }
        cursor.finish()?;
    }
    Ok(Rc::new(rows))
}

thread_local! {
    // Unused stores, with the number of times that each was used.
    static POOL: RefCell<Vec<(Arc<Store>, u32)>> = const { RefCell::new(Vec::new()) };
}

/// A store is replaced after this many uses, because deleted rows stay in its memory.
const USES_MAX: u32 = 200;

/// A store with given rows, which is returned to a pool when its member crashes.
pub(crate) struct PooledStore {
    store: Arc<Store>,
    uses: u32,
}

impl PooledStore {
    /// Provides a store that contains exactly `rows`.
    pub(crate) fn with_rows(rows: &DatabaseRows) -> Result<Self, StoreError> {
        let idle = POOL.with_borrow_mut(Vec::pop);
        let db = match idle {
            Some((store, uses)) => Self { store, uses: uses + 1 },
            None => Self { store: Arc::new(Store::open_in_memory(&Options::in_memory())?), uses: 0 },
        };
        let mut batch = db.store.batch();
        for (family, key, _) in read_rows(&db.store)?.iter() {
            batch.delete(*family, key);
        }
        for (family, key, value) in rows.iter() {
            batch.put(*family, key, value);
        }
        db.store.write(batch)?;
        Ok(db)
    }

    /// The store.
    pub(crate) fn store(&self) -> &Arc<Store> {
        &self.store
    }
}

impl Drop for PooledStore {
    fn drop(&mut self) {
        // A store that is still referenced elsewhere is not reused.
        if self.uses < USES_MAX && Arc::strong_count(&self.store) == 1 {
            POOL.with_borrow_mut(|idle| idle.push((Arc::clone(&self.store), self.uses)));
        }
    }
}

/// Closes the stores kept by this thread. Call this before the thread ends: otherwise they can be closed after
/// RocksDB's global state was destroyed, which aborts the process.
pub(crate) fn close_pooled_stores() {
    POOL.with_borrow_mut(Vec::clear);
}
