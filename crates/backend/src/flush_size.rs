//! The size of a flush, for a disk that is almost full.
//!
//! Removing a row writes a tombstone with its key, and no space is freed before that is flushed. For small values, the
//! tombstones are about as large as the rows. But a flush drops those that a range tombstone covers.

use std::sync::atomic::{AtomicU64, Ordering};

use rocksdb::perf::{PerfContext, PerfMetric};
use rocksdb::{ReadOptions, ReadTier};

use crate::{Cursor, Direction, Family, ReadStats, Span, Store, StoreError};

/// What a row takes in a file beside its key and value, at most: lengths, sequence number, and its share of the filter,
/// the index and the block's trailer.
pub(crate) const ROW_OVERHEAD_BYTES: u64 = 20;
/// A range tombstone replaces at least this many tombstones, because many of them make reads slow.
const COVERED_TOMBSTONES_MIN: u64 = 512;
/// The families of the v3 history. They have no other range tombstones.
const COVERED_FAMILIES: [Family; 2] = [Family::Keys, Family::Revisions];

/// The first key of a range, and the key after its end.
type Bounds = (Vec<u8>, Vec<u8>);

/// The longest key that a batch removes, for each family.
#[derive(Clone, Copy, Default)]
pub(crate) struct DeletedKeyLengths([usize; Family::ALL.len()]);

impl DeletedKeyLengths {
    pub(crate) fn record_key_length(&mut self, family: Family, key_bytes: usize) {
        if let Some(longest) = self.0.get_mut(family as usize) {
            *longest = key_bytes.max(*longest);
        }
    }

    /// Raises the lengths in `since_open` to those of this batch.
    pub(crate) fn merge_into_maxima(self, since_open: &[AtomicU64; Family::ALL.len()]) {
        for (longest, bytes) in since_open.iter().zip(self.0).filter(|(_, bytes)| *bytes > 0) {
            longest.fetch_max(bytes as u64, Ordering::Relaxed);
        }
    }
}

impl Store {
    /// Covers long runs of tombstones in the v3 history with range tombstones. This reads all its rows, and changes none.
    pub fn coalesce_tombstones(&self) -> Result<(), StoreError> {
        for family in COVERED_FAMILIES {
            for (lower, upper) in ReadStats::measure(|| self.find_tombstone_runs(family)).0? {
                let mut batch = self.batch();
                batch.delete_range(family, &lower, &upper);
                // A row may have been written there since the search.
                let _writing = self.check_space();
                let rows =
                    self.scan(family, &Span { lower: Some(lower), upper: Some(upper) }, Direction::Forward);
                rows.finish()?;
                if rows.key().is_none() {
                    self.db.write_opt(batch.into_inner(), &self.write_options).map_err(StoreError::Write)?;
                }
            }
        }
        Ok(())
    }

    /// The gaps between two rows that have many tombstones.
    fn find_tombstone_runs(&self, family: Family) -> Result<Vec<Bounds>, StoreError> {
        let (snapshot, counters) = (self.snapshot(), PerfContext::default());
        let mut cursor = snapshot.scan_bulk(family, &Span::default());
        let (mut runs, mut lower, mut skipped) = (Vec::new(), Vec::new(), 0);
        loop {
            let before =
                std::mem::replace(&mut skipped, counters.metric(PerfMetric::InternalDeleteSkippedCount));
            if skipped - before >= COVERED_TOMBSTONES_MIN {
                let upper = cursor.key().map_or_else(|| vec![u8::MAX; lower.len() + 1], <[u8]>::to_vec);
                runs.push((lower.clone(), upper));
            }
            let Some(key) = cursor.key() else { return cursor.finish().map(|()| runs) };
            key.clone_into(&mut lower);
            lower.push(0);
            cursor.step();
        }
    }

    /// An upper bound for what a flush writes. It is much less than [`Self::unflushed_bytes`] if rows were removed or
    /// overwritten while they were in memory. Reads the memtables.
    pub(crate) fn flush_bytes_max(&self) -> Result<u64, StoreError> {
        let unflushed = self.unflushed_bytes();
        // A flush keeps the rows that a snapshot can see. Later snapshots see no row that is dead now.
        if self.int_property(Family::Meta, "rocksdb.num-snapshots") > 0 {
            return Ok(unflushed);
        }
        let mut bytes = 0;
        for (family, longest) in Family::ALL.into_iter().zip(&self.deleted_key_bytes_max) {
            let (row_bytes, uncovered) = ReadStats::measure(|| self.measure_memtables(family)).0?;
            let mut removals = self.unflushed_tombstones(family);
            if COVERED_FAMILIES.contains(&family) {
                // A range tombstone has two keys.
                removals = removals.min(uncovered + 2 * removals.div_ceil(COVERED_TOMBSTONES_MIN));
            }
            bytes += row_bytes + removals * (longest.load(Ordering::Relaxed) + ROW_OVERHEAD_BYTES);
        }
        Ok(bytes.min(unflushed))
    }

    pub(crate) fn scan_memtables(&self, family: Family, direction: Direction) -> Cursor<'_> {
        let mut read = ReadOptions::default();
        read.set_read_tier(ReadTier::Memtable);
        Cursor::new(self.database(), self.cf_handle(family), &Span::default(), direction, read)
    }

    /// The bytes of the live rows in the memtables, and the number of tombstones that no range tombstone covers.
    pub(crate) fn measure_memtables(&self, family: Family) -> Result<(u64, u64), StoreError> {
        let (mut cursor, mut bytes) = (self.scan_memtables(family, Direction::Forward), 0);
        while let Some((key, value)) = cursor.row() {
            bytes += (key.len() + value.len()) as u64 + ROW_OVERHEAD_BYTES;
            cursor.step();
        }
        cursor.finish()?;
        Ok((bytes, PerfContext::default().metric(PerfMetric::InternalDeleteSkippedCount)))
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::Options;

    #[test]
    fn coalesced_tombstones_take_no_space_and_remove_no_live_row() {
        let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
        store.pause_flushes_if_disk_low(0);
        store.limit_compactions(0);
        let key = |row: u32| [&row.to_be_bytes()[..], &[7; 100]].concat();
        let kept = [1000, 1001, 1010, 15_000];
        let mut batch = store.batch();
        (0..20_000).for_each(|row| batch.put(Family::Keys, &key(row), b"v"));
        store.write(batch).expect("written");
        store.flush().expect("flushed");
        let (before, mut batch) = (store.size_bytes(), store.batch());
        (0..20_000).filter(|row| !kept.contains(row)).for_each(|row| batch.delete(Family::Keys, &key(row)));
        store.write(batch).expect("written");
        assert!(store.flush_bytes_max().expect("readable") > 2_000_000);

        store.coalesce_tombstones().expect("covered");
        let bound = store.flush_bytes_max().expect("readable");
        store.flush().expect("flushed");
        assert!(bound < 20_000 && store.size_bytes() - before <= bound, "{bound}");
        let rows = (0..20_000).filter(|row| store.get(Family::Keys, &key(*row)).expect("readable").is_some());
        assert_eq!(rows.collect::<Vec<_>>(), kept);
    }

    #[test]
    fn paused_flushes_write_nothing_and_flush_estimate_excludes_deleted_rows() {
        let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
        store.pause_flushes_if_disk_low(1 << 20);
        // Five times the limit of the memtables.
        for row in 0..1000_u32 {
            let mut batch = store.batch();
            batch.put(Family::Keys, &row.to_be_bytes(), &[7; 10_000]);
            if row % 10 != 0 {
                batch.delete(Family::Keys, &row.to_be_bytes());
            }
            store.write(batch).expect("written");
        }
        store.start_background_flush().expect("does nothing");
        assert!(store.unflushed_bytes() > 10_000_000 && store.size_bytes() == store.unflushed_bytes());
        let bound = store.flush_bytes_max().expect("readable");
        assert!((1_000_000..1_100_000).contains(&bound), "{bound}");
        let reader = store.snapshot();
        assert!(store.flush_bytes_max().expect("readable") > 10_000_000);
        drop(reader);
        store.flush().expect("flushed");
        assert!(store.size_bytes() - store.unflushed_bytes() <= bound);
        assert!(store.are_flushes_paused());
        store.pause_flushes_if_disk_low(u64::MAX);
        assert!(!store.are_flushes_paused());
    }
}
