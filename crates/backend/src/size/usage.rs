//! The space that the database uses, and how much of it holds live rows.
//!
//! Removed rows occupy space until RocksDB merges their files, and [a scan measures them](crate::size::dead_rows). Before the first
//! scan, reports use a guess from the number of removals: each stands for one average row in an older file, if there are
//! older files. Few large rows look like nothing to it, so no decision may rest on it.

use std::cmp::Reverse;

use rocksdb::LiveFile;

use crate::{Family, Store};

/// The space used by the database, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Files, and memtables that have not been written to files yet.
    pub total: u64,
    /// The part used by live rows, as far as that is known.
    pub in_use: u64,
}

impl Usage {
    /// The space used by removed rows.
    pub fn reclaimable_bytes(&self) -> u64 {
        self.total.saturating_sub(self.in_use)
    }
}

/// The memory used by RocksDB, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUsage {
    /// Blocks of files, including their indexes and filters, and the memory charged for memtables.
    pub block_cache: u64,
    /// Memtables.
    pub tables: u64,
    /// Memory for open files outside the block cache.
    pub readers: u64,
}

/// Sums over table files. The bytes are not compressed.
pub(crate) struct TableProperties {
    /// Rows and tombstones.
    pub(crate) entries: u64,
    pub(crate) tombstones: u64,
    pub(crate) key_bytes: u64,
    pub(crate) value_bytes: u64,
}

/// Row counts of a family.
#[derive(Clone, Copy, Debug, Default)]
struct RowCounts {
    bytes: u64,
    set: u64,
    live: u64,
}

impl RowCounts {
    /// Adds a layer that is newer than all previous ones: rows that were set, and removals of older rows. A removal
    /// with no older rows below it is one whose row is already gone.
    fn add_newer_level(&mut self, set: u64, removed: u64) {
        self.live = self.live.saturating_sub(removed) + set;
        self.set += set;
    }

    /// The estimated bytes of rows that were set and not removed.
    fn bytes_in_use(self) -> u64 {
        if self.set == 0 {
            return self.bytes;
        }
        let in_use = u128::from(self.bytes) * u128::from(self.live) / u128::from(self.set);
        u64::try_from(in_use).unwrap_or(self.bytes)
    }
}

impl Store {
    /// Bytes in files and in memtables that have not been written to files yet. Cheap: reads only a few counters.
    pub fn size_bytes(&self) -> u64 {
        Family::ALL.into_iter().map(|family| self.family_bytes(family)).sum()
    }

    /// Like [`Store::size_bytes`], and how much of it is in use. Reads the list of all files: too slow for every
    /// request.
    pub fn usage(&self) -> Usage {
        self.usage_of_families(&Family::ALL)
    }

    pub(crate) fn usage_of_families(&self, families: &[Family]) -> Usage {
        // If the list of files cannot be read, the next read of a row reports the error.
        let files = self.database().live_files().unwrap_or_default();
        let mut usage = Usage::default();
        for &family in families {
            let bytes = self.family_bytes(family);
            usage.total += bytes;
            if let Some(dead) = self.dead_rows.of_family(family, bytes) {
                usage.in_use += bytes - dead;
                continue;
            }
            usage.in_use += match family {
                Family::Keys | Family::Revisions => self.row_counts(family, bytes, &files).bytes_in_use(),
                // Their rows are overwritten an unknown number of times. There are few of them, or they belong to v2.
                Family::Meta | Family::V2 | Family::Members => {
                    let live = self.int_property(family, "rocksdb.estimate-live-data-size");
                    bytes.min(live + self.int_property(family, MEMTABLES_SIZE))
                }
            };
        }
        usage
    }

    /// Its current [`crate::Options::memory_bytes`].
    pub fn memory_bytes(&self) -> usize {
        self.budget.bytes.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// The part of [`crate::Options::memory_bytes`] that is left for a cache of values above the store, and what
    /// [`Self::set_extra_cache_bytes`] has added.
    pub fn value_cache_bytes(&self) -> usize {
        self.current_options().value_cache_bytes()
            + self.budget.extra_value_bytes.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// The memory used by the database.
    pub fn memory_usage(&self) -> MemoryUsage {
        MemoryUsage {
            block_cache: self.budget.cache.get_usage() as u64,
            tables: self.sum_property("rocksdb.size-all-mem-tables"),
            readers: self.sum_property("rocksdb.estimate-table-readers-mem"),
        }
    }

    /// The estimated bytes that RocksDB still has to rewrite in compactions.
    pub fn pending_compaction_bytes(&self) -> u64 {
        self.sum_property("rocksdb.estimate-pending-compaction-bytes")
    }

    /// The bytes of a family in memtables and current files. Replaced files that a reader still uses do not count.
    pub fn family_bytes(&self, family: Family) -> u64 {
        // In this order, a memtable that is flushed meanwhile counts twice rather than not at all.
        self.int_property(family, MEMTABLES_SIZE) + self.int_property(family, SST_FILES_SIZE)
    }

    /// The approximate bytes in files of the rows before the key `end`, including removed ones. May read their indexes.
    pub fn file_bytes_before(&self, family: Family, end: &[u8]) -> u64 {
        self.database()
            .get_approximate_sizes_cf(self.cf_handle(family), &[rocksdb::Range::new(&[], end)])
            .iter()
            .sum()
    }

    fn row_counts(&self, family: Family, bytes: u64, files: &[LiveFile]) -> RowCounts {
        let mut files: Vec<_> =
            files.iter().filter(|file| file.column_family_name == family.name()).collect();
        // Oldest first: the lowest level first, and the files of the top level by number.
        files.sort_by_key(|file| (Reverse(file.level), file.name.len(), &file.name));
        let of_level = files.chunk_by(|one, next| one.level == next.level && one.level > 0);
        let known = || files.iter().filter(|file| file.num_entries > 0);
        let known_bytes: u64 = known().map(|file| file.size as u64).sum();
        let known_rows: u64 = known().map(|file| file.num_entries).sum();
        let mut rows = RowCounts { bytes, ..RowCounts::default() };
        for layer in of_level {
            let (mut set, mut removed) = (0, 0);
            for file in layer {
                // After a start, RocksDB loads the statistics of existing files gradually.
                if file.num_entries == 0 {
                    let guessed = u128::from(known_rows) * file.size as u128;
                    set += u64::try_from(guessed / u128::from(known_bytes.max(1))).unwrap_or(0);
                } else {
                    set += file.num_entries.saturating_sub(file.num_deletions);
                    removed += file.num_deletions;
                }
            }
            rows.add_newer_level(set, removed);
        }
        let number = |property| self.int_property(family, property);
        let removed = self.unflushed_tombstones(family);
        let entries =
            number("rocksdb.num-entries-active-mem-table") + number("rocksdb.num-entries-imm-mem-tables");
        let is_known = known_bytes > 0 || files.is_empty();
        rows.add_newer_level(entries.saturating_sub(removed), 0);
        // If nothing is known about the files, all their rows count as in use.
        rows.add_newer_level(0, if is_known { removed } else { 0 });
        rows
    }

    /// Bytes that are not written to files yet.
    pub fn unflushed_bytes(&self) -> u64 {
        self.sum_property(MEMTABLES_SIZE)
    }

    pub(crate) fn unflushed_tombstones(&self, family: Family) -> u64 {
        self.int_property(family, "rocksdb.num-deletes-active-mem-table")
            + self.int_property(family, "rocksdb.num-deletes-imm-mem-tables")
    }

    /// Reads the properties of each file of a family, or of one of its levels.
    pub(crate) fn table_properties(&self, family: Family, level: Option<i32>) -> Option<TableProperties> {
        let suffix = level.map_or_default(|level| format!("-at-level{level}"));
        let name = format!("rocksdb.aggregated-table-properties{suffix}");
        let properties = self.database().property_value_cf(self.cf_handle(family), name.as_str()).ok()??;
        let number = |name: &str| {
            properties.split(';').find_map(|property| property.trim().strip_prefix(name)?.parse::<u64>().ok())
        };
        Some(TableProperties {
            entries: number("# entries=")?,
            tombstones: number("# deletions=")?,
            key_bytes: number("raw key size=")?,
            value_bytes: number("raw value size=")?,
        })
    }

    fn sum_property(&self, property: &str) -> u64 {
        Family::ALL.into_iter().map(|family| self.int_property(family, property)).sum()
    }

    pub(crate) fn int_property(&self, family: Family, property: &str) -> u64 {
        self.database().property_int_value_cf(self.cf_handle(family), property).ok().flatten().unwrap_or(0)
    }
}

/// The RocksDB property for the bytes of memtables that have not been written to files yet.
pub(crate) const MEMTABLES_SIZE: &str = "rocksdb.cur-size-all-mem-tables";
/// The RocksDB property for the bytes of the current files.
pub(crate) const SST_FILES_SIZE: &str = "rocksdb.live-sst-files-size";
