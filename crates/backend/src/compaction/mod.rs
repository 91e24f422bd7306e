//! Manual compaction: removed and replaced rows occupy disk space until RocksDB merges the files that hold them.
//!
//! A compaction writes its new files before it deletes the old ones. If the disk fills up meanwhile, the next write of
//! the WAL or of a memtable fails. So the caller says how much space is free.

pub(crate) mod bound;
pub(crate) mod levels;
pub(crate) mod progress;

use std::sync::atomic::Ordering;

use rocksdb::{BottommostLevelCompaction, CompactOptions, LiveFile};

use crate::compaction::bound::may_have_tombstones;
use crate::{Family, Span, Store};

/// The approximate size of one compaction step, in bytes of the lowest level. Each step also rewrites up to 512 MB of an
/// upper level completely, because the newest rows are spread over all keys. So smaller steps would write much more.
const STEP_BYTES: usize = 1 << 30;
/// What one step, or one of RocksDB's own compactions, writes at most without a backlog: the step and its upper levels.
pub(crate) const OUTPUT_BYTES_MAX: u64 = STEP_BYTES as u64 * 3 / 2;

impl Store {
    /// Whether every compaction of a family fits into `free_bytes`.
    pub fn has_space_to_compact(&self, family: Family, free_bytes: u64) -> bool {
        self.compaction_output_max(family, self.family_bytes(family)) <= free_bytes
    }

    /// What one compaction writes at most in a family of this size. RocksDB merges all of level 0 at once, however large
    /// a backlog or a pause has made it.
    pub(crate) fn compaction_output_max(&self, family: Family, family_bytes: u64) -> u64 {
        if family_bytes <= OUTPUT_BYTES_MAX {
            return family_bytes;
        }
        self.level_0_merge_bytes(family)
            .map_or(family_bytes, |bytes| bytes.clamp(OUTPUT_BYTES_MAX, family_bytes))
    }

    /// The size of level 0 and of the level into which it is merged, to the nearest mebibyte.
    fn level_0_merge_bytes(&self, family: Family) -> Option<u64> {
        let table =
            self.database().property_value_cf(self.cf_handle(family), "rocksdb.levelstats").ok()??;
        // It has a head of two lines, and then a line for each level that ends with its mebibytes.
        let size =
            |level: u64| table.lines().nth(2 + level as usize)?.rsplit(' ').next()?.parse::<u64>().ok();
        Some((size(0)? + size(self.int_property(family, "rocksdb.base-level"))?) << 20)
    }

    pub(crate) fn pause_compactions_above(&self, free_bytes: u64, has_margin: bool) {
        for (family, paused) in Family::ALL.into_iter().zip(&self.compactions_paused) {
            let was_paused = paused.load(Ordering::Relaxed);
            // Resuming needs some more space, so that this does not change constantly.
            let is_paused = !self.has_space_to_compact(
                family,
                free_bytes - u64::from(was_paused && has_margin) * (free_bytes / 8),
            );
            let option = [("disable_auto_compactions", if is_paused { "true" } else { "false" })];
            // RocksDB applies the option, and then writes it to a file, which fails on a full disk. So a pause counts
            // in any case, or it would never be ended.
            if is_paused != was_paused
                && (self.database().set_options_cf(self.cf_handle(family), &option).is_ok() || is_paused)
            {
                paused.store(is_paused, Ordering::Relaxed);
            }
        }
    }

    /// An estimate of the free space that the compactions of all families need, if they copy only the live rows.
    pub fn compaction_space_estimate(&self) -> u64 {
        let output = |family| {
            let total = self.family_bytes(family);
            self.compaction_output_max(family, total - self.dead_rows.of_family(family, total).unwrap_or(0))
        };
        Family::ALL.into_iter().map(output).fold(0, u64::max)
    }

    /// Whether a [`Self::read_only_view`] exists, for which a compaction also writes removed rows again.
    pub fn has_read_only_view(&self) -> bool {
        std::sync::Arc::strong_count(&self.db) > 1
    }

    /// How many flushes and compactions have failed. [`Self::compact`] itself does not report that.
    pub fn background_errors(&self) -> u64 {
        self.database().property_int_value("rocksdb.background-errors").ok().flatten().unwrap_or(0)
    }

    /// Spans that together cover all rows of a family. Compacting them one by one, instead of everything at once, lets
    /// RocksDB do its regular work in between, so that writes are not delayed.
    pub fn compaction_steps(&self, family: Family) -> Vec<Span> {
        let mut files = self.lowest_files(family);
        files.sort_by(|one, other| one.end_key.cmp(&other.end_key));
        let (mut steps, mut lower, mut bytes) = (Vec::new(), None, 0);
        for file in files {
            bytes += file.size;
            let Some(end) = file.end_key.filter(|_| bytes >= STEP_BYTES) else { continue };
            // The smallest possible key after the file's last key.
            let next = [&end[..], &[0]].concat();
            steps.push(Span { lower: lower.replace(next), upper: Some(end) });
            bytes = 0;
        }
        steps.push(Span { lower, upper: None });
        steps
    }

    /// Merges the files that hold rows of a span, including its upper bound, and waits until that is done. Reads and
    /// writes continue in the meantime.
    pub fn compact(&self, family: Family, span: &Span) {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        if !self.has_read_only_view() && self.has_tombstones_on_lowest_level(family, span) {
            options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        }
        let (from, to) = (span.lower.as_deref(), span.upper.as_deref());
        self.database().compact_range_cf_opt(self.cf_handle(family), from, to, &options);
    }

    /// Tombstones stay there, with their rows, if a snapshot could see those rows during the last merge. By default, a
    /// compaction rewrites only those files of that level into which it merges others.
    fn has_tombstones_on_lowest_level(&self, family: Family, span: &Span) -> bool {
        let files = self.lowest_files(family);
        let is_candidate = |file: &&LiveFile| {
            file.level > 0
                && may_have_tombstones(file)
                && file.end_key >= span.lower
                && (span.upper.is_none() || file.start_key <= span.upper)
        };
        files.iter().find(is_candidate).is_some_and(|file| {
            self.table_properties(family, Some(file.level)).is_none_or(|level| level.tombstones > 0)
        })
    }

    fn lowest_files(&self, family: Family) -> Vec<LiveFile> {
        // If the list of files cannot be read, the next read of a row reports the error.
        let mut files = self.database().live_files().unwrap_or_default();
        files.retain(|file| file.column_family_name == family.name());
        let lowest = files.iter().map(|file| file.level).max().unwrap_or_default();
        files.retain(|file| file.level == lowest);
        files
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::Options;

    #[test]
    fn merge_of_level_0_counts_its_files_and_the_next_level() {
        let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
        let flush_mebibyte = |key: u8| {
            let mut value = vec![0_u8; 1 << 20];
            StdRng::seed_from_u64(key.into()).fill(&mut value[..]);
            let mut batch = store.batch();
            batch.put(Family::Keys, &[key], &value);
            store.write(batch).expect("written");
            store.flush().expect("flushed");
        };
        (0..2).for_each(flush_mebibyte);
        store.compact(Family::Keys, &Span::default());
        (2..5).for_each(flush_mebibyte);
        assert_eq!(store.level_0_merge_bytes(Family::Keys), Some(5 << 20));
        assert_eq!(
            [7, 1 << 40].map(|bytes| store.compaction_output_max(Family::Keys, bytes)),
            [7, OUTPUT_BYTES_MAX]
        );
    }
}
