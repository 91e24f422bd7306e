//! Lets the WAL ask the ledger before it prepares a segment in advance.
//!
//! A segment that an append waits for is always created, so the log never waits for a merge. The plan keeps that from taking
//! reserved space: it refuses clients, and then entries, while prepared segments are left.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use space::Volume;
use wal::{Disk, File};

use crate::space::disk_state::DiskState;

/// The directory of the WAL, whose free space does not include the firm reservations on its volume.
pub(crate) struct LogDisk {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) state: Arc<DiskState>,
}

impl Disk for LogDisk {
    fn free_bytes(&self) -> Option<u64> {
        // A fast writer can use up the prepared segments between two regular readings.
        self.state.readings.request();
        let reserved = self.state.ledger.reserved(Volume::measure(&self.dir).id);
        Some(self.disk.free_bytes()?.saturating_sub(reserved.firm))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
        self.disk.create(name)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        self.disk.open(name)
    }

    fn rename(&self, source: &str, target: &str) -> io::Result<()> {
        self.state.readings.request();
        self.disk.rename(source, target)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }
}
