//! Slows down the writes to a store that does not pause its flushes, such as that of a restore.
//!
//! RocksDB's own write stalls never end if the disk has no room for the flush or compaction that they wait for. The waits
//! here end with that work, also if it fails.

use std::time::Duration;

use crate::options::MEMTABLES_MAX;
use crate::{Family, Store, StoreError};

/// Writes wait for compactions from this many files on level 0, where RocksDB would slow them down. Each file takes memory
/// in a compaction or a scan.
const LEVEL_0_FILES_MAX: u64 = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Keeps RocksDB from making writes and flushes wait for a compaction. Its own setup for bulk loads has these values.
pub(crate) fn disable_compaction_stalls(options: &mut rocksdb::Options) {
    options.set_level_zero_slowdown_writes_trigger(1 << 30);
    options.set_level_zero_stop_writes_trigger(1 << 30);
    options.set_soft_pending_compaction_bytes_limit(0);
    options.set_hard_pending_compaction_bytes_limit(0);
}

impl Store {
    /// Waits while flushes or compactions lag behind the writes. A failed flush is an error. After a failed compaction the
    /// writes go on until a flush fails too.
    pub(crate) fn wait_for_background_work(&self) -> Result<(), StoreError> {
        if self.immutable_memtables().iter().any(|count| count + 1 >= MEMTABLES_MAX.into()) {
            self.flush()?;
        }
        let lags = |family| self.int_property(family, "rocksdb.num-files-at-level0") >= LEVEL_0_FILES_MAX;
        while self.int_property(Family::Meta, "rocksdb.num-running-compactions") > 0
            && Family::ALL.into_iter().any(lags)
            && self.background_errors() == 0
        {
            // Reason to sleep: the pause between two checks of RocksDB's threads.
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}
