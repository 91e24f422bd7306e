//! Manual compaction: removed and replaced rows occupy disk space until RocksDB merges the files that hold them.
//!
//! A compaction writes its new files before it deletes the old ones. If the disk fills up meanwhile, the next write of
//! the WAL or of a memtable fails. So the caller says how much space is free.

use std::sync::atomic::Ordering;

use rocksdb::{CompactOptions, LiveFile};

use crate::{Family, Span, Store, StoreError};

/// The approximate size of one compaction step, in bytes of the lowest level. Each step also rewrites up to 256 MB of an
/// upper level completely, because the newest rows are spread over all keys. So smaller steps would write much more.
const STEP_BYTES: usize = 1 << 30;
/// What one step, or one of RocksDB's own compactions, writes at most: the step and its upper levels.
pub(crate) const OUTPUT_BYTES_MAX: u64 = STEP_BYTES as u64 * 3 / 2;

impl Store {
    /// Whether every compaction of a family fits into `free_bytes`.
    pub fn has_space_to_compact(&self, family: Family, free_bytes: u64) -> bool {
        self.family_bytes(family).min(OUTPUT_BYTES_MAX) <= free_bytes
    }

    /// Pauses RocksDB's own compactions of the families for which `free_bytes` may be too little, and resumes the others.
    pub fn limit_compactions(&self, free_bytes: u64) {
        for (family, paused) in Family::ALL.into_iter().zip(&self.compactions_paused) {
            let was_paused = paused.load(Ordering::Relaxed);
            // Resuming needs some more space, so that this does not change constantly.
            let is_paused =
                !self.has_space_to_compact(family, free_bytes - u64::from(was_paused) * (free_bytes / 8));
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
        let mut files = self.database().live_files().map_err(StoreError::Read)?;
        files.retain(|file| file.column_family_name == family.name());
        files.sort_by(|one, other| one.start_key.cmp(&other.start_key));
        // Each span with whether it has anything to merge or to drop.
        let mut steps: Vec<(Span, bool)> = Vec::new();
        for LiveFile { start_key, end_key, num_deletions, .. } in files {
            // The smallest possible key after the file's last key.
            let upper = end_key.map(|end| [&end[..], &[0]].concat());
            match steps.last_mut() {
                Some((span, gains)) if start_key < span.upper => {
                    span.upper = span.upper.take().max(upper);
                    *gains = true;
                }
                _ => steps.push((Span { lower: start_key, upper }, num_deletions > 0)),
            }
        }
        Ok(steps.into_iter().filter_map(|(span, gains)| gains.then_some(span)).collect())
    }

    /// Whether the live rows of a span, which a compaction writes again, fit into `free_bytes` without compression.
    /// Reads at most that much of them.
    pub fn live_rows_fit_on_disk(
        &self,
        family: Family,
        span: &Span,
        free_bytes: u64,
    ) -> Result<bool, StoreError> {
        const ROW_OVERHEAD_BYTES: usize = 16;
        let snapshot = self.snapshot();
        let (mut cursor, mut bytes) = (snapshot.scan_bulk(family, span), 0);
        while let Some((key, value)) = cursor.row() {
            bytes += (key.len() + value.len() + ROW_OVERHEAD_BYTES) as u64;
            if bytes > free_bytes {
                return Ok(false);
            }
            cursor.step();
        }
        cursor.finish().map(|()| true)
    }

    /// How many flushes and compactions have failed. [`Self::compact`] itself does not report that.
    pub fn background_errors(&self) -> u64 {
        self.database().property_int_value("rocksdb.background-errors").ok().flatten().unwrap_or(0)
    }

    /// Spans that together cover all rows of a family. Compacting them one by one, instead of everything at once, lets
    /// RocksDB do its regular work in between, so that writes are not delayed.
    pub fn compaction_steps(&self, family: Family) -> Vec<Span> {
        // If the list of files cannot be read, the next read of a row reports the error.
        let mut files = self.database().live_files().unwrap_or_default();
        files.retain(|file| file.column_family_name == family.name());
        let lowest = files.iter().map(|file| file.level).max().unwrap_or_default();
        files.retain(|file| file.level == lowest);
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
        let (from, to) = (span.lower.as_deref(), span.upper.as_deref());
        self.database().compact_range_cf_opt(self.cf_handle(family), from, to, &options);
    }
}
