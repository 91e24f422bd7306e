//! The size of the v3 keyspace that counts towards the quota: the smaller of its physical and its logical size.
//!
//! The physical size is that of files and memtables. It gains from compression, but has every key twice, and once with
//! its zero bytes escaped. The logical size has the key and the value of each version once, and less overhead than
//! etcd's file. It is computed from the values of the rows, because those of `Keys` have the user's value and those of
//! `Revisions` the user's key. The physical size is at most a small multiple of it, so the quota limits both.
//!
//! Files and memtables also grow by maintenance: removed history leaves tombstones, and rows exist twice while they are
//! flushed.
//!
//! INVARIANT: the counted size is at most that of files and memtables, and rises only when rows are set.
//! INVARIANT: the same versions take at least the counted size in etcd's file, however well its pages are filled.

use std::sync::PoisonError;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::size::live_rows::scale;
use crate::size::usage::{MEMTABLES_SIZE, SST_FILES_SIZE};
use crate::{DeadRows, Family, SizeScope, Store};

/// The families of the v3 keyspace.
pub(crate) const QUOTA_FAMILIES: [Family; 2] = [Family::Keys, Family::Revisions];

/// A row takes at most this many times the bytes of its key and value, which for a v3 row are 30 at least.
const GROWTH_MAX: u64 = 2;
/// The checksum and the kind at the start of a row's value are not part of the logical size. That leaves 24 bytes beside
/// the key and the value of a key's first version, and 36 for the others. etcd needs 41, and 36 for a deletion.
const ROW_HEADER_BYTES: u64 = 5;
/// The logical size without any row: the four pages of an empty bbolt file. Clients divide by the size.
pub(crate) const EMPTY_BYTES: u64 = 16 << 10;

pub(crate) fn logical_row_bytes(value: &[u8]) -> u64 {
    (value.len() as u64).saturating_sub(ROW_HEADER_BYTES)
}

/// The size of rows that are set in the v3 keyspace.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WrittenRowBytes {
    physical: u64,
    logical: u64,
}

impl WrittenRowBytes {
    pub(crate) fn add(&mut self, family: Family, key: &[u8], value: &[u8]) {
        if QUOTA_FAMILIES.contains(&family) {
            self.physical += (key.len() + value.len()) as u64;
            self.logical += logical_row_bytes(value);
        }
    }
}

/// The sum of all [`WrittenRowBytes`] since the store was opened.
#[derive(Default)]
pub(crate) struct WrittenRowByteTotals {
    physical: AtomicU64,
    logical: AtomicU64,
}

impl WrittenRowByteTotals {
    /// Adds rows after they have become visible.
    pub(crate) fn add(&self, put: WrittenRowBytes) {
        self.physical.fetch_add(put.physical, Ordering::Release);
        self.logical.fetch_add(put.logical, Ordering::Release);
    }
}

/// The sizes that were last measured for the quota.
#[derive(Debug, Default)]
pub(crate) struct QuotaMeasurements {
    physical: LastMeasuredSize,
    logical: LastMeasuredSize,
    files: [FileSizes; QUOTA_FAMILIES.len()],
}

/// A size, and how much the rows that had been set until then could have added.
#[derive(Debug, Default)]
struct LastMeasuredSize(Option<(u64, u64)>);

impl LastMeasuredSize {
    /// Records and returns `measured`, without an increase that new rows do not explain.
    fn update(&mut self, measured: u64, added: u64) -> u64 {
        let bytes = self.0.map_or(measured, |(last, before)| measured.min(last + (added - before)));
        self.0 = Some((bytes, added));
        bytes
    }
}

/// The sizes of the files of a family.
#[derive(Debug, Default)]
struct FileSizes {
    physical: u64,
    logical: u64,
}

impl Store {
    /// Bytes of keys and values that were set in the v3 keyspace since the store was opened.
    fn keyspace_bytes_written(&self) -> u64 {
        self.put_totals.physical.load(Ordering::Acquire)
    }

    /// What the rows that were set since the store was opened have added to the logical size of the v3 keyspace. This
    /// estimates how much [`Self::db_size_bytes`] has grown since it was last called.
    pub fn keyspace_logical_bytes_written(&self) -> u64 {
        self.put_totals.logical.load(Ordering::Acquire)
    }

    /// The size that a member with this store compares with `--quota-backend-bytes`, and reports as its DB size. This is
    /// the call that tells whether converted data fits a quota; it also works on a read-only store. Cheap.
    pub fn db_size_bytes(&self) -> u64 {
        let mut last = self.quota_state.lock().unwrap_or_else(PoisonError::into_inner);
        // Read first, so that everything they include is in the measured sizes.
        let (put_bytes, logical_put_bytes) =
            (self.keyspace_bytes_written(), self.keyspace_logical_bytes_written());
        let (mut in_memory, mut physical, mut logical) = (0, 0, EMPTY_BYTES);
        for (family, files) in QUOTA_FAMILIES.into_iter().zip(&mut last.files) {
            // In this order, a memtable that is flushed meanwhile counts twice rather than not at all.
            in_memory += self.int_property(family, MEMTABLES_SIZE);
            let file_bytes = self.int_property(family, SST_FILES_SIZE);
            if file_bytes != files.physical
                && let Some(logical) = self.logical_file_bytes(family)
            {
                *files = FileSizes { physical: file_bytes, logical };
            }
            physical += file_bytes;
            // If a file cannot be read, the next read of a row reports the error.
            logical += if file_bytes == files.physical { files.logical } else { file_bytes };
        }
        let physical = last.physical.update(physical + in_memory, GROWTH_MAX * put_bytes);
        let logical = last.logical.update(logical + in_memory.min(logical_put_bytes), logical_put_bytes);
        physical.min(logical)
    }

    /// The part of [`Self::db_size_bytes`] that live rows use. Without a scan, this may read the list of all files.
    pub fn db_size_in_use_bytes(&self) -> u64 {
        let DeadRows { total: counted, likely, .. } = self.dead_rows(SizeScope::Quota);
        // A member scans soon after its start, and a guess until then would mislead its operator.
        if self.respects_free_space || self.dead_rows.is_v3_measured() {
            return counted - likely;
        }
        let usage = self.usage_of_families(&QUOTA_FAMILIES);
        scale(counted, usage.in_use, usage.total)
    }

    /// The logical size of the rows in the files of a family. Reads the properties of each file.
    fn logical_file_bytes(&self, family: Family) -> Option<u64> {
        let files = self.table_properties(family, None)?;
        Some(
            files
                .value_bytes
                .saturating_sub(files.entries.saturating_sub(files.tombstones) * ROW_HEADER_BYTES),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::{Options, Span};

    #[test]
    fn maintenance_and_v2_writes_do_not_count_towards_db_size() {
        let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
        let change = |act: fn(&mut crate::Batch<'_>, &[u8])| {
            let mut batch = store.batch();
            (0..10_000_u32).for_each(|row| act(&mut batch, &row.to_be_bytes()));
            store.write(batch).expect("written");
        };
        assert!(store.db_size_bytes() < 10_000);
        change(|batch, key| batch.put(Family::Keys, key, &[7; 60]));
        assert_eq!(store.db_size_bytes(), EMPTY_BYTES + 550_000);
        store.flush().expect("flushed");
        let (counted, size) = (store.db_size_bytes(), store.size_bytes());
        change(|batch, key| batch.delete(Family::Keys, key));
        assert!(store.size_bytes() > size, "tombstones take space");
        change(|batch, key| batch.put(Family::V2, key, &[7; 60]));
        assert_eq!(store.db_size_bytes(), counted);
        store.flush().expect("flushed");
        store.compact(Family::Keys, &Span::default());
        assert!(store.db_size_bytes() < counted / 10);
    }

    #[test]
    fn logical_size_is_the_same_in_memory_in_files_and_after_a_restart() {
        let options = Options::in_memory();
        let store = Store::open_in_memory(&options).expect("opens");
        for round in 1..=3_u64 {
            let mut batch = store.batch();
            for row in 0..1000 {
                // Random, so that the files are larger than the logical size.
                let key: [u8; 208] = StdRng::seed_from_u64(round * 1000 + row).random();
                batch.put(Family::Keys, &key, &[7; 29]);
            }
            store.write(batch).expect("written");
            assert_eq!(store.db_size_bytes(), EMPTY_BYTES + round * 24_000);
            store.flush().expect("flushed");
            assert_eq!(store.db_size_bytes(), EMPTY_BYTES + round * 24_000);
        }
        drop(store);
        let store = Store::open_read_only(Path::new(crate::IN_MEMORY_PATH), &options).expect("opens");
        assert_eq!(store.db_size_bytes(), EMPTY_BYTES + 72_000);
    }
}
