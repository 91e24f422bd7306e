//! Writes the memtables to files, at the same point for all families.

use std::path::Path;
use std::sync::atomic::Ordering;

use rocksdb::FlushOptions;

use crate::{Family, Store, StoreError};

#[derive(Clone, Copy, PartialEq, Eq)]
enum FlushMode {
    /// Waits for the files.
    Always,
    /// The same, unless they may leave less than this free.
    IfFits { kept_bytes: u64 },
    /// The same for the ordinary margin, and the memtables count with their whole size.
    IfAmple,
    /// Waits for nothing.
    Background,
}

impl Store {
    /// Writes all data in memory to files, and waits until that is done.
    pub fn flush(&self) -> Result<(), StoreError> {
        self.flush_memtables(FlushMode::Always).map(drop)
    }

    /// Like [`Self::flush`], unless that may leave less than `kept_bytes` free. Returns whether it has flushed. If space is
    /// short, this reads the memtables, and writes wait for it.
    pub fn flush_if_fits(&self, kept_bytes: u64) -> Result<bool, StoreError> {
        self.flush_between_failpoints(FlushMode::IfFits { kept_bytes })
    }

    /// Like [`Self::flush`], if the whole memtables fit beside [`Self::FLUSH_MARGIN_BYTES`]. Returns whether it has flushed. A
    /// refusal is cheap, so this suits a flush that can be tried again later.
    pub fn flush_if_space_is_ample(&self) -> Result<bool, StoreError> {
        self.flush_between_failpoints(FlushMode::IfAmple)
    }

    fn flush_between_failpoints(&self, mode: FlushMode) -> Result<bool, StoreError> {
        fail::fail_point!("before-flush");
        let has_flushed = self.flush_memtables(mode)?;
        fail::fail_point!("after-flush");
        Ok(has_flushed)
    }

    /// Starts writing all data in memory to files in the background. Does not guarantee durability when it returns.
    /// Does nothing while flushes are paused. During a write stall, it leaves the flush to [`Self::start_postponed_flush`].
    pub fn start_background_flush(&self) -> Result<(), StoreError> {
        self.flush_memtables(FlushMode::Background).map(drop)
    }

    /// Repeats a [`Self::start_background_flush`] that has met a write stall, if there was one.
    pub fn start_postponed_flush(&self) -> Result<(), StoreError> {
        if self.is_flush_postponed.swap(false, Ordering::AcqRel) {
            self.start_background_flush()
        } else {
            Ok(())
        }
    }

    /// Creates a copy of the database in `path`, which must not exist yet. Uses hard links where possible.
    pub fn checkpoint(&self, path: &Path) -> Result<(), StoreError> {
        // The checkpoint flushes only once, which is enough unless an earlier flush runs.
        if self.immutable_memtables() > 0 {
            self.flush_memtables(FlushMode::Always)?;
        }
        let checkpoint = rocksdb::checkpoint::Checkpoint::new(&self.db).map_err(StoreError::Write)?;
        checkpoint.create_checkpoint(path).map_err(StoreError::Write)
    }

    /// Returns `false` if `mode` does not allow a flush now.
    ///
    /// One round is not always enough, because RocksDB can take the end of an earlier flush for the end of the one that it waits
    /// for: `AtomicFlushMemTables` pairs the families with memtable ids in the order of a hash map.
    fn flush_memtables(&self, mode: FlushMode) -> Result<bool, StoreError> {
        let (waits, mut options) = (mode != FlushMode::Background, FlushOptions::default());
        options.set_wait(waits);
        // Each round writes at least the oldest memtable. Those that other threads add meanwhile do not count.
        for _ in 0..=self.immutable_memtables_by_family().into_iter().sum::<u64>() {
            if waits {
                self.wait_until_flushable()?;
            } else if self.would_flush_wait() {
                self.is_flush_postponed.store(true, Ordering::Release);
                return Ok(false);
            }
            let mut writes = self.check_space();
            let kept_bytes = match mode {
                FlushMode::Background if self.are_flushes_paused() => return Ok(false),
                FlushMode::Background | FlushMode::Always => None,
                FlushMode::IfFits { kept_bytes } => Some(kept_bytes),
                FlushMode::IfAmple => Some(Self::FLUSH_MARGIN_BYTES),
            };
            let room = kept_bytes.map_or(u64::MAX, |kept_bytes| {
                self.check_compactions(&writes);
                self.flush_room(&mut writes).saturating_sub(kept_bytes)
            });
            if self.unflushed_bytes() + Self::FLUSH_MARGIN_BYTES <= room {
                drop(writes);
            } else if self.unflushed_bytes() >= room
                && (mode == FlushMode::IfAmple || self.flush_bytes_max()? >= room)
            {
                return Ok(false);
            }
            self.db
                .flush_cfs_opt(&Family::ALL.map(|family| self.cf_handle(family)), &options)
                .map_err(StoreError::Write)?;
            if !waits || self.immutable_memtables() == 0 {
                break;
            }
        }
        Ok(true)
    }
}
