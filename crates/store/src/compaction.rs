//! Manual compaction: removed and replaced rows occupy disk space until RocksDB merges the files that hold them.
//!
//! A compaction writes its new files before it deletes the old ones. If the disk fills up meanwhile, the next write of
//! the WAL or of a memtable fails. So the caller says how much space is free.

use std::sync::atomic::Ordering;

use rocksdb::{BottommostLevelCompaction, CompactOptions, LiveFile};

use crate::{Family, Span, Store, StoreError};

/// The approximate size of one compaction step, in bytes of the lowest level. Each step also rewrites up to 512 MB of an
/// upper level completely, because the newest rows are spread over all keys. So smaller steps would write much more.
const STEP_BYTES: usize = 1 << 30;
/// What one step, or one of RocksDB's own compactions, writes at most without a backlog: the step and its upper levels.
pub(crate) const OUTPUT_BYTES_MAX: u64 = STEP_BYTES as u64 * 3 / 2;

/// Files that overlap each other, and no other file.
struct FileGroup {
    span: Span,
    bytes: u64,
    /// Whether they have anything to merge or to drop.
    gains: bool,
}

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

    /// The smallest spans that can be compacted apart from each other, because no file has rows of two. Spans in which
    /// nothing can be gained are left out.
    pub fn smallest_compaction_steps(&self, family: Family) -> Result<Vec<Span>, StoreError> {
        Ok(self
            .file_groups(family)?
            .into_iter()
            .filter(|group| group.gains)
            .map(|group| group.span)
            .collect())
    }

    fn file_groups(&self, family: Family) -> Result<Vec<FileGroup>, StoreError> {
        let mut files = self.database().live_files().map_err(StoreError::Read)?;
        files.retain(|file| file.column_family_name == family.name());
        files.sort_by(|one, other| one.start_key.cmp(&other.start_key));
        let mut groups: Vec<FileGroup> = Vec::new();
        for LiveFile { start_key, end_key, num_deletions, size, .. } in files {
            // The smallest possible key after the file's last key.
            let (upper, bytes) = (end_key.map(|end| [&end[..], &[0]].concat()), size as u64);
            match groups.last_mut() {
                Some(group) if start_key < group.span.upper => {
                    group.span.upper = group.span.upper.take().max(upper);
                    (group.bytes, group.gains) = (group.bytes + bytes, true);
                }
                _ => groups.push(FileGroup {
                    span: Span { lower: start_key, upper },
                    bytes,
                    gains: num_deletions > 0,
                }),
            }
        }
        Ok(groups)
    }

    /// What the cheapest compaction writes that frees at least `gain_min` bytes of a family. `None` if that exceeds `bytes_max`.
    pub fn cheapest_compaction_bytes(
        &self,
        family: Family,
        gain_min: u64,
        bytes_max: u64,
    ) -> Result<Option<u64>, StoreError> {
        let mut cheapest = None;
        for group in self.file_groups(family)?.iter().filter(|group| group.bytes >= gain_min) {
            let bytes_max = cheapest.unwrap_or(bytes_max).min(group.bytes - gain_min);
            cheapest = self.live_bytes(family, &group.span, bytes_max)?.or(cheapest);
        }
        Ok(cheapest)
    }

    /// Whether the live rows of a span, which a compaction writes again, fit into `free_bytes` without compression.
    /// Reads at most that much of them.
    pub fn live_rows_fit_on_disk(
        &self,
        family: Family,
        span: &Span,
        free_bytes: u64,
    ) -> Result<bool, StoreError> {
        Ok(self.live_bytes(family, span, free_bytes)?.is_some())
    }

    /// `None` if they exceed `bytes_max`.
    fn live_bytes(&self, family: Family, span: &Span, bytes_max: u64) -> Result<Option<u64>, StoreError> {
        const ROW_OVERHEAD_BYTES: usize = 16;
        let snapshot = self.snapshot();
        let (mut cursor, mut bytes) = (snapshot.scan_bulk(family, span), 0);
        while let Some((key, value)) = cursor.row() {
            bytes += (key.len() + value.len() + ROW_OVERHEAD_BYTES) as u64;
            if bytes > bytes_max {
                return Ok(None);
            }
            cursor.step();
        }
        cursor.finish().map(|()| Some(bytes))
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
        self.lowest_files(family).iter().any(|file| {
            file.level > 0
                && file.num_deletions > 0
                && file.end_key >= span.lower
                && (span.upper.is_none() || file.start_key <= span.upper)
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
