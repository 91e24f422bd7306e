//! How many files level 0 may have, and how large the level below it is.
//!
//! Each merge of level 0 rewrites the next level, so merging many files at once writes less. But removed rows keep their space
//! until they are merged. So the keys, whose reads skip those files by their filters, wait as long as the room allows.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use crate::{Family, Options, Store};

const MERGED_FILES_MIN: u64 = 2;
const MERGED_FILES_MAX: u64 = 16;
/// A small database merges one file for this much of its memory.
const MEMORY_BYTES_PER_FILE: u64 = (8 << 20) / 3;
/// At least this many flushes can happen during a merge before writes are slowed down.
const HEADROOM_FILES: u64 = 8;
/// The next level holds [`MERGED_FILES_MAX`] memtables, but at most this much, or half of it without ample room.
const BASE_LEVEL_BYTES_MAX: u64 = 512 << 20;
/// The keys of v2 are read only at a start, but their files hold many overwritten values. These are RocksDB's defaults.
const V2_SIZES: LevelSizes = LevelSizes { merged_files: 4, base_level_bytes: 256 << 20 };
/// The families that hold values.
pub(crate) const FAMILIES: [Family; 2] = [Family::Keys, Family::V2];
/// It replaces the limit of that level while the whole family is smaller. Only tombstones could reach the limit then, because RocksDB counts each as
/// two average values. A few small removals among large values would rewrite all of them.
const UNLIMITED_BYTES: u64 = 1 << 50;

/// When the upper levels of a family are merged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct LevelSizes {
    merged_files: u64,
    base_level_bytes: u64,
}

impl LevelSizes {
    pub(crate) fn settings(self) -> [(&'static str, String); 2] {
        [
            ("level0_file_num_compaction_trigger", self.merged_files.to_string()),
            ("max_bytes_for_level_base", self.base_level_bytes.to_string()),
        ]
    }
}

impl Options {
    /// The sizes for one of [`FAMILIES`] that has at most `bytes`.
    pub(crate) fn family_level_sizes(&self, family: Family, bytes: u64, room: u64) -> LevelSizes {
        let sizes = if family == Family::V2 { V2_SIZES } else { self.level_sizes(room) };
        if bytes < sizes.base_level_bytes {
            LevelSizes { base_level_bytes: UNLIMITED_BYTES, ..sizes }
        } else {
            sizes
        }
    }

    /// Level 0 gets up to half of the `room` by which the keys may still grow.
    fn level_sizes(&self, room: u64) -> LevelSizes {
        let memtables = self.memtables_bytes().max(1) as u64;
        // A power of two, so that it rarely changes.
        let files = 1 << (room / 2 / memtables).clamp(MERGED_FILES_MIN, MERGED_FILES_MAX).ilog2();
        // A merge holds the index of each file, which with long keys is as large as the rows.
        let fitting = if self.is_small() { self.memory_bytes as u64 / MEMORY_BYTES_PER_FILE } else { files };
        let files = files.min(fitting.max(MERGED_FILES_MIN));
        let is_ample = room >= 2 * BASE_LEVEL_BYTES_MAX;
        LevelSizes {
            merged_files: (self.slowdown_files(Family::Keys) - HEADROOM_FILES).min(files),
            base_level_bytes: (MERGED_FILES_MAX * memtables)
                .min(BASE_LEVEL_BYTES_MAX / if is_ample { 1 } else { 2 }),
        }
    }

    /// The writes of a member wait while a family has this many files on level 0.
    pub(crate) fn level_0_files_max(&self, family: Family) -> u64 {
        // One merge in a large database can take a minute, in which every family gets more files, and even slowed writes reach
        // RocksDB's default of 36. But a merge or a scan can need a mebibyte for each file, if keys or values are large.
        let fitting = if self.is_small() { self.memory_bytes as u64 >> 20 } else { 128 };
        fitting.max(if family == Family::Keys { 24 } else { 36 })
    }

    /// From this many on, they are slowed down.
    pub(crate) fn slowdown_files(&self, family: Family) -> u64 {
        // The files of v2 hold overwritten values, which take space until they are merged.
        if family == Family::V2 { 20 } else { (self.level_0_files_max(family) / 2).clamp(20, 32) }
    }
}

impl Store {
    /// Merges the keys sooner as they approach the `quota`, or the size at which `compaction_bytes` no longer hold a compaction.
    /// Call it regularly.
    pub fn fit_levels(&self, compaction_bytes: u64, quota: Option<u64>) {
        let quota_room = quota.map_or(u64::MAX, |quota| quota.saturating_sub(self.db_size_bytes()));
        let mut all = self.level_sizes.lock().unwrap_or_else(PoisonError::into_inner);
        for (family, current) in FAMILIES.into_iter().zip(&mut *all) {
            if self.compactions_paused[family as usize].load(Ordering::Relaxed) {
                continue;
            }
            let bytes = self.family_bytes(family);
            // Growth takes free space, and also makes the compaction larger.
            let disk_room = compaction_bytes.saturating_sub(self.compaction_output_max(family, bytes)) / 2;
            let sizes = self.current_options().family_level_sizes(family, bytes, disk_room.min(quota_room));
            if current.replace(sizes) != Some(sizes) {
                let settings = sizes.settings();
                let settings = settings.each_ref().map(|(name, value)| (*name, value.as_str()));
                // They take effect also if RocksDB cannot record them.
                drop(self.db.set_options_cf(self.cf_handle(family), &settings));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_shrink_with_the_memory_and_the_room() {
        let row = |memory_mib: usize| {
            let options = Options { memory_bytes: memory_mib << 20, env: None };
            let sizes = [4096, 1000, 300, 0].map(|room_mib| options.level_sizes(room_mib << 20));
            sizes.map(|sizes| (sizes.merged_files, sizes.base_level_bytes >> 20))
        };
        assert_eq!(row(16), [(6, 64), (6, 64), (6, 64), (2, 64)]);
        assert_eq!(row(32), [(12, 128), (12, 128), (12, 128), (2, 128)]);
        assert_eq!(row(128), [(16, 512), (8, 256), (4, 256), (2, 256)]);
        assert_eq!(row(1024), [(16, 512), (4, 256), (2, 256), (2, 256)]);
    }

    #[test]
    fn keys_are_merged_when_the_quota_or_the_end_of_the_disk_is_near() {
        for (free, quota) in [(u64::MAX, Some(1 << 20)), (1 << 20, None)] {
            let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
            for _ in 0..3 {
                let mut batch = store.batch();
                batch.put(Family::Keys, b"key", b"value");
                store.write(batch).expect("written");
                store.flush().expect("flushed");
            }
            // In the order in which a compaction passes these states.
            let is_merging = || {
                let number = |name| store.int_property(Family::Keys, name);
                number("rocksdb.compaction-pending") + number("rocksdb.num-running-compactions") > 0
                    || number("rocksdb.num-files-at-level0") < 3
            };
            store.fit_levels(u64::MAX, None);
            assert!(!is_merging());
            store.fit_levels(free, quota);
            assert!(is_merging());
        }
    }
}
