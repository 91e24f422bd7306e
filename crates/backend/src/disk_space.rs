//! Keeps flushes and compactions within the free space. After one has failed, RocksDB refuses all writes, so none may start
//! that does not fit. The rows stay in memory meanwhile, and the caller's WAL has them.
//!
//! RocksDB starts its own flushes at the beginning of a write, and one large entry can write more than the disk has left. So
//! the writes measure the free space themselves. They only pause flushes; the caller resumes them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::MutexGuard;
use stdx::DiskSpace;

use crate::compaction::OUTPUT_BYTES_MAX;
use crate::options::PAUSED_MEMTABLES_BYTES;
use crate::size::usage::SST_FILES_SIZE;
use crate::{Family, Store};

/// The free space is measured again when this much was written.
const CHECK_INTERVAL_BYTES: u64 = 1 << 20;
/// How long new limits wait for a write. A flush on an almost full disk keeps the lock for longer.
const LOCK_TIMEOUT: Duration = Duration::from_millis(50);

/// Locked during each write, so that no decision misses the rows of one.
#[derive(Default)]
pub(crate) struct SpaceState {
    /// [`Store::written_bytes`] at the last check.
    checked_at: u64,
    /// What the caller lets a compaction write. `None` until it has said so.
    compaction_bytes_max: Option<u64>,
    /// The size of all files that still leaves room for the output of the running compaction.
    file_bytes_max: u64,
    /// The size of all files when the space for a new manifest was last computed.
    manifest_measured_at: u64,
}

impl Store {
    /// The free space that an ordinary flush leaves, in bytes.
    pub const FLUSH_MARGIN_BYTES: u64 = 8 << 20;

    /// Pauses RocksDB's own flushes and [`Self::start_background_flush`] while full memtables may not fit into `free_bytes`, and
    /// resumes them otherwise. During a pause the memtables outgrow their limit, so the caller must limit its writes.
    pub fn pause_flushes_if_disk_low(&self, free_bytes: u64) {
        self.limit_flushes(&mut self.lock_writes(), free_bytes);
    }

    /// Lets the memtables exceed their limit by this much, from the next check of the space on.
    pub fn set_extra_memtable_bytes(&self, bytes: usize) {
        self.extra_memtable_bytes.store(bytes, Ordering::Relaxed);
    }

    /// See [`Self::set_extra_memtable_bytes`].
    pub fn extra_memtable_bytes(&self) -> usize {
        self.extra_memtable_bytes.load(Ordering::Relaxed)
    }

    /// Whether flushes are paused for lack of space.
    pub fn are_flushes_paused(&self) -> bool {
        self.budget.buffers.get_buffer_size() == PAUSED_MEMTABLES_BYTES
    }

    #[cfg(test)]
    pub(crate) fn limit_compactions(&self, free_bytes: u64) {
        self.set_compaction_limit(&mut self.lock_writes(), free_bytes);
    }

    /// Like [`Self::pause_flushes_if_disk_low`]. It also pauses RocksDB's own compactions of the families for which `compaction_bytes`
    /// may be too little, and resumes the others. It does nothing if it would have to wait for a flush, so call it regularly.
    pub fn try_limit_background_writes(&self, flush_bytes: u64, compaction_bytes: u64) {
        if let Some(mut state) = self.space.try_lock_for(LOCK_TIMEOUT) {
            self.limit_flushes(&mut state, flush_bytes);
            self.set_compaction_limit(&mut state, compaction_bytes);
        }
    }

    fn set_compaction_limit(&self, state: &mut SpaceState, free_bytes: u64) {
        // A store can be opened with paused compactions although they fit. Those resume without a margin.
        let has_margin = state.compaction_bytes_max.replace(free_bytes).is_some();
        self.pause_compactions_above(self.compaction_room().min(free_bytes), has_margin);
    }

    /// The free bytes, less those for a new manifest, and the size of the disk. Both are unlimited if they are unknown, or if the store was not
    /// [opened to respect them](Self::open_within_free_space).
    pub fn disk_space(&self) -> DiskSpace {
        let disk = if self.respects_free_space { measure(self.db.path()) } else { DiskSpace::UNLIMITED };
        DiskSpace { free: disk.free.saturating_sub(self.manifest_reserve.load(Ordering::Relaxed)), ..disk }
    }

    pub(crate) fn lock_writes(&self) -> MutexGuard<'_, SpaceState> {
        self.space.lock()
    }

    /// Like [`Self::lock_writes`], and pauses what no longer fits.
    pub(crate) fn check_space(&self) -> MutexGuard<'_, SpaceState> {
        let mut state = self.lock_writes();
        if self.respects_free_space && self.written_bytes() - state.checked_at >= CHECK_INTERVAL_BYTES {
            state.checked_at = self.written_bytes();
            self.check_compactions(&state);
            if !self.are_flushes_paused() {
                self.limit_flushes(&mut state, u64::MAX);
            }
        }
        state
    }

    fn limit_flushes(&self, state: &mut SpaceState, bytes_max: u64) {
        let room = self.flush_room(state).saturating_sub(Self::FLUSH_MARGIN_BYTES).min(bytes_max);
        let limit = self.current_options().memtables_bytes();
        let fits = self.unflushed_bytes().max(limit as u64) <= room;
        let limit = (limit + self.extra_memtable_bytes()).min(PAUSED_MEMTABLES_BYTES / 2);
        self.budget.buffers.set_buffer_size(if fits { limit } else { PAUSED_MEMTABLES_BYTES });
    }

    fn compaction_room(&self) -> u64 {
        self.disk_space().free.saturating_sub(self.unflushed_bytes() + Self::FLUSH_MARGIN_BYTES)
    }

    pub(crate) fn check_compactions(&self, state: &SpaceState) {
        let room = self.compaction_room();
        // Without the caller's limit, they stay as they were opened, until the space gets short.
        if state.compaction_bytes_max.is_some() || room < OUTPUT_BYTES_MAX {
            self.pause_compactions_above(room.min(state.compaction_bytes_max.unwrap_or(0)), true);
        }
    }

    /// The free space, less what a running compaction may still write.
    pub(crate) fn flush_room(&self, state: &mut SpaceState) -> u64 {
        let sizes = Family::ALL.map(|family| self.int_property(family, SST_FILES_SIZE));
        let (files, mut free) = (sizes.iter().sum::<u64>(), self.disk_space().free);
        // This lists all files, which is not worth the time on a disk with room.
        if free >= OUTPUT_BYTES_MAX {
            state.manifest_measured_at = 0;
            self.manifest_reserve.store(0, Ordering::Relaxed);
        } else if std::mem::replace(&mut state.manifest_measured_at, files) != files {
            self.manifest_reserve.store(self.next_manifest_bytes(), Ordering::Relaxed);
            free = self.disk_space().free;
        }
        if let Some(compaction) = &*self.reserved_compaction.lock() {
            return free.saturating_sub(compaction.space.unwritten_bytes());
        }
        let outputs = Family::ALL.map(|family| self.compaction_output_max(family, sizes[family as usize]));
        let output = outputs.into_iter().fold(0, u64::max);
        let beside = |output| files.saturating_add(free.saturating_sub(output));
        if self.int_property(Family::Meta, "rocksdb.num-running-compactions") == 0 {
            state.file_bytes_max = beside(output.min(state.compaction_bytes_max.unwrap_or(output)));
            return free;
        }
        // `free` already lacks what the compaction has written, so the figure from before its start is usually better.
        state.file_bytes_max = state.file_bytes_max.max(beside(output));
        free.min(state.file_bytes_max - files)
    }
}

/// The size of the closed database in `path`.
pub(crate) fn file_bytes(path: &std::path::Path) -> u64 {
    let files = std::fs::read_dir(path).into_iter().flatten().filter_map(|file| file.ok()?.metadata().ok());
    files.map(|file| file.len()).sum()
}

/// Whether any compaction of that database fits on its disk, whatever its levels hold.
pub(crate) fn fits_any_compaction(path: &std::path::Path, file_bytes: u64) -> bool {
    measure(path).free >= file_bytes.max(OUTPUT_BYTES_MAX)
}

fn measure(path: &std::path::Path) -> DiskSpace {
    DiskSpace::measure(path).unwrap_or(DiskSpace::UNLIMITED)
}
