//! Makes writes wait while flushes or compactions lag behind them.
//!
//! RocksDB can do that itself, but its wait never ends after a flush has found the disk full: it resumes only when a whole
//! `write_buffer_size` is free, which is 64 GiB. So RocksDB may slow writes down, but never stops them.
//!
//! INVARIANT: a wait holds no lock, and ends when the work that it waits for fails or is canceled.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::{Family, Options, Store, StoreError};

/// Writes wait while this many memtables of a family wait for their flush.
const MEMTABLES_MAX: u64 = 3;
/// A number of memtables or files that is never reached.
const UNLIMITED: i32 = 1 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Turns RocksDB's own stops off, and its slowdown too unless the store `slows_down`. Only that of a member does.
/// Any other has no clients, and waits instead.
pub(crate) fn configure(options: &mut rocksdb::Options, slows_down: bool) {
    options.set_max_write_buffer_number(UNLIMITED);
    options.set_level_zero_stop_writes_trigger(UNLIMITED);
    options.set_hard_pending_compaction_bytes_limit(0);
    if !slows_down {
        options.set_level_zero_slowdown_writes_trigger(UNLIMITED);
        options.set_soft_pending_compaction_bytes_limit(0);
    }
}

/// The number of files on level 0 at which RocksDB itself slows the writes down.
///
/// At each flush, every family above it lowers RocksDB's rate, and every other one raises it. If all were above it, a few flushes would
/// take the rate down to 16 KB/s, for the writes of all clients. So only the families that hold values have this limit.
pub(crate) fn slowdown_trigger(options: &Options, family: Family) -> u64 {
    if matches!(family, Family::Keys | Family::V2) {
        options.slowdown_files(family)
    } else {
        UNLIMITED.unsigned_abs().into()
    }
}

impl Store {
    /// How far the compactions lag: from 0, where RocksDB slows the writes down, to 1, where one more file would stop them. `None` while they keep up.
    /// Paused compactions do not count.
    pub fn compaction_backlog(&self) -> Option<f64> {
        let backlog = |family| {
            let options = self.current_options();
            let (slowed, stopped) = (options.slowdown_files(family), options.level_0_files_max(family));
            Some(self.files_to_compact(family).checked_sub(slowed)? as f64 / (stopped - 1 - slowed) as f64)
        };
        Family::ALL.into_iter().filter_map(backlog).reduce(f64::max).filter(|_| self.is_compacting())
    }

    /// Whether a write waits for a flush or a compaction at this moment.
    pub fn is_write_waiting(&self) -> bool {
        self.is_write_waiting.load(Ordering::Relaxed)
    }

    /// Waits while flushes or compactions lag. A failed flush is an error. After a failed compaction the writes go on until a
    /// flush fails too.
    pub(crate) fn wait_until_writable(&self) -> Result<(), StoreError> {
        // This changes with each new memtable, and with each block of one, which has up to a mebibyte.
        let bytes = self.budget.buffers.get_usage();
        if bytes != self.unstalled_memtable_bytes.load(Ordering::Relaxed) {
            // A member may have recovered from an error long ago.
            let errors = if self.respects_free_space { self.background_errors() } else { 0 };
            self.wait_while(|| {
                let waits = self.immutable_memtables() >= MEMTABLES_MAX
                    || self.are_compactions_lagging() && self.background_errors() == errors;
                self.is_write_waiting.store(waits, Ordering::Relaxed);
                waits
            })?;
            self.unstalled_memtable_bytes.store(bytes, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Waits until one more flush would make no write wait for the memtables.
    pub(crate) fn wait_until_flushable(&self) -> Result<(), StoreError> {
        self.wait_while(|| self.immutable_memtables() + 1 >= MEMTABLES_MAX)
    }

    /// Whether a flush would have to wait before it starts. RocksDB holds one back if its file would slow the writes down.
    pub(crate) fn would_flush_wait(&self) -> bool {
        let memtables = self.immutable_memtables() + 1;
        memtables >= MEMTABLES_MAX
            || Family::ALL.into_iter().any(|family| {
                self.files_to_compact(family) + memtables >= self.current_options().slowdown_files(family)
            })
    }

    /// For each family, how many memtables wait for a flush that has been started.
    pub(crate) fn immutable_memtables_by_family(&self) -> [u64; Family::ALL.len()] {
        Family::ALL.map(|family| self.int_property(family, "rocksdb.num-immutable-mem-table"))
    }

    /// The most that one family has.
    pub(crate) fn immutable_memtables(&self) -> u64 {
        self.immutable_memtables_by_family().into_iter().fold(0, u64::max)
    }

    /// The files on level 0, unless the compactions of the family are paused.
    fn files_to_compact(&self, family: Family) -> u64 {
        let is_paused = self.compactions_paused[family as usize].load(Ordering::Relaxed);
        if is_paused { 0 } else { self.int_property(family, "rocksdb.num-files-at-level0") }
    }

    fn is_compacting(&self) -> bool {
        self.int_property(Family::Meta, "rocksdb.num-running-compactions") > 0
    }

    fn are_compactions_lagging(&self) -> bool {
        let files_max = |family| {
            if self.respects_free_space {
                self.current_options().level_0_files_max(family)
            } else {
                self.current_options().slowdown_files(family)
            }
        };
        self.is_compacting()
            && Family::ALL.into_iter().any(|family| self.files_to_compact(family) >= files_max(family))
    }

    fn wait_while(&self, is_stalled: impl Fn() -> bool) -> Result<(), StoreError> {
        while is_stalled() && !self.is_canceled.load(Ordering::Relaxed) {
            if self.background_errors() > 0 {
                // Only a write tells whether the error still holds, and what it is.
                self.db
                    .write_opt(rocksdb::WriteBatch::default(), &self.write_options)
                    .map_err(StoreError::Write)?;
            }
            // Reason to sleep: the pause between two checks of RocksDB's threads.
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}
