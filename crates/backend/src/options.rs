//! The configuration of RocksDB, and the reasons for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use memory::MemoryPlan;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, BlockBasedTablePinningTier, Cache, DBCompressionType, Env,
    LruCacheOptions, Options as RocksOptions, WriteBufferManager,
};

use crate::Family;
use crate::compaction::levels;
use crate::manifest::MANIFEST_BYTES_MAX;

/// The limit of the memtables while the disk has no space for them. It is the most that RocksDB accepts.
pub(crate) const PAUSED_MEMTABLES_BYTES: usize = 64 << 30;
/// Memtables grow in steps of this fraction of their limit, because each family wastes up to one step,
const ARENA_BLOCK_DIVISOR: usize = 32;
/// and of at most this many bytes.
pub(crate) const ARENA_BLOCK_BYTES_MAX: usize = 1 << 20;

/// The block cache has 2 to the power of this many shards. A block that exceeds a shard is read again for every lookup, and
/// files of earlier releases have a single index block of any size.
const CACHE_SHARD_BITS: i32 = 2;
/// The size of the parts of an index or a filter, which are cached one by one.
const PARTITION_BYTES: usize = 16 << 10;
/// In a small database, only one in this many keys of an index is stored whole, and the others without the prefix of the key before.
/// A merge holds the top-level index of each of its files, which has every key that is longer than a part.
const SMALL_INDEX_RESTART_INTERVAL: i32 = 16;

/// With less memory than this, files are smaller, and their indexes are not pinned. With long keys, an index is as large as
/// the rows.
const DEFAULT_MEMORY_BYTES: usize = 128 << 20;

/// The size of files otherwise, which is RocksDB's default.
const FILE_BYTES: usize = 64 << 20;
/// A process that may open this many files keeps all those of its database open. So it can still read them if they are deleted.
const AMPLE_OPEN_FILES: u64 = 16_384;
/// The limit for any other process, and for read-only copies,
const OPEN_FILES_MAX: u64 = 512;
/// unless that is more than this fraction of what the process may open.
const OPEN_FILES_DIVISOR: u64 = 6;

/// Flushes and compactions write this much at a time, so that a sync of the caller's WAL never waits behind more.
const WRITE_PIECE_BYTES: u64 = 256 << 10;

/// The options of a store.
#[derive(Clone)]
pub struct Options {
    /// A common limit for memtables, block cache, index blocks, filter blocks and cached values, in bytes.
    pub memory_bytes: usize,
    /// An in-memory file system, for tests that open thousands of stores. Clones of an `Env` share their files, so a
    /// test can "restart" a store on them.
    pub env: Option<Env>,
}

impl Default for Options {
    fn default() -> Self {
        Self { memory_bytes: DEFAULT_MEMORY_BYTES, env: None }
    }
}

impl Options {
    /// For tests: files in memory, which live as long as the returned options or a clone of them.
    pub fn in_memory() -> Self {
        Self { memory_bytes: 8 << 20, env: Env::mem_env().ok() }
    }
}

/// The shared memory limits.
#[derive(Clone)]
pub(crate) struct MemoryBudget {
    pub(crate) cache: Cache,
    /// The current capacity of `cache`, which RocksDB's binding does not tell.
    pub(crate) cache_bytes: Arc<AtomicUsize>,
    /// What it may have beyond its share of [`Options::memory_bytes`].
    extra_block_bytes: Arc<AtomicUsize>,
    /// The same for the caller's cache of values.
    pub(crate) extra_value_bytes: Arc<AtomicUsize>,
    pub(crate) buffers: WriteBufferManager,
    /// The current [`Options::memory_bytes`].
    pub(crate) bytes: Arc<AtomicUsize>,
}

impl crate::Store {
    /// Changes [`Options::memory_bytes`]. The caches follow when they are resized, and the memtables at the next
    /// [`Self::pause_flushes_if_disk_low`]. Whether indexes are pinned changes only when the store is opened again.
    pub fn set_memory_bytes(&self, bytes: usize) {
        if self.budget.bytes.swap(bytes, Ordering::Relaxed) == bytes {
            return;
        }
        for family in Family::ALL {
            let settings = self.current_options().sized_settings(family);
            let settings = settings.each_ref().map(|(name, value)| (*name, value.as_str()));
            // They take effect also if RocksDB cannot record them, as on a full disk.
            drop(self.db.set_options_cf(self.cf_handle(family), &settings));
        }
    }

    pub(crate) fn current_options(&self) -> Options {
        Options { memory_bytes: self.memory_bytes(), ..self.options.clone() }
    }

    /// Lets the caches of blocks and of values exceed [`Options::memory_bytes`] by this much, once they are resized.
    pub fn set_extra_cache_bytes(&self, blocks: usize, values: usize) {
        self.budget.extra_block_bytes.store(blocks, Ordering::Relaxed);
        self.budget.extra_value_bytes.store(values, Ordering::Relaxed);
    }

    /// Evicts all blocks that are not in use. The size of the cache stays the same.
    pub fn clear_block_cache(&self) {
        let mut cache = self.budget.cache.clone();
        cache.set_capacity(0);
        cache.set_capacity(self.budget.cache_bytes.load(Ordering::Relaxed));
    }

    /// Sets the block cache to `percent` of its full size. The memory for memtables stays the same.
    pub fn resize_block_cache(&self, percent: usize) {
        let options = self.current_options();
        let (full, memtables) =
            (options.memory_bytes - options.value_cache_bytes(), options.memtables_bytes());
        let bytes = full - (full - memtables) / 100 * 100_usize.saturating_sub(percent)
            + self.budget.extra_block_bytes.load(Ordering::Relaxed);
        if self.budget.cache_bytes.swap(bytes, Ordering::Relaxed) != bytes {
            self.budget.cache.clone().set_capacity(bytes);
        }
    }
}

impl Options {
    pub(crate) fn memory_budget(&self) -> MemoryBudget {
        let value_cache_bytes = self.value_cache_bytes();
        let mut blocks = LruCacheOptions::default();
        blocks.set_capacity(self.memory_bytes - value_cache_bytes);
        blocks.set_num_shard_bits(CACHE_SHARD_BITS);
        let cache = Cache::new_lru_cache_opts(&blocks);
        // Memtables are charged to the same cache, so that the sum is bounded. Writes
        // do not stall at this limit, because RocksDB's own write slowdown is gradual.
        let buffers = WriteBufferManager::new_write_buffer_manager_with_cache(
            self.memtables_bytes(),
            false,
            cache.clone(),
        );
        let cache_bytes = Arc::new(AtomicUsize::new(self.memory_bytes - value_cache_bytes));
        MemoryBudget {
            cache,
            cache_bytes,
            extra_block_bytes: Arc::default(),
            extra_value_bytes: Arc::default(),
            buffers,
            bytes: Arc::new(AtomicUsize::new(self.memory_bytes)),
        }
    }

    pub(crate) fn value_cache_bytes(&self) -> usize {
        MemoryPlan::value_cache_of(self.memory_bytes)
    }

    /// The options of a family that depend on the memory, and can change while it is open.
    fn sized_settings(&self, family: Family) -> [(&'static str, String); 4] {
        let file_bytes = if self.is_small() { self.memtables_bytes() } else { FILE_BYTES };
        [
            (
                "level0_slowdown_writes_trigger",
                crate::write_stall::slowdown_trigger(self, family).to_string(),
            ),
            (
                "arena_block_size",
                (self.memtables_bytes() / ARENA_BLOCK_DIVISOR).min(ARENA_BLOCK_BYTES_MAX).to_string(),
            ),
            ("target_file_size_base", file_bytes.to_string()),
            // A compaction holds the index of its file in memory. This counts it, uncompressed, towards the size of the file.
            ("target_file_size_is_upper_bound", true.to_string()),
        ]
    }

    /// There is nothing to save if the files themselves are in memory.
    pub(crate) fn is_small(&self) -> bool {
        self.memory_bytes < DEFAULT_MEMORY_BYTES && self.env.is_none()
    }

    pub(crate) fn memtables_bytes(&self) -> usize {
        MemoryPlan::memtables_of(self.memory_bytes)
    }

    pub(crate) fn db_options(&self, budget: &MemoryBudget) -> Result<RocksOptions, rocksdb::Error> {
        // Dropping a store leaves the same files as a crash: there is only one way to stop, and tests of other crates
        // can lose unflushed data. The Rust binding has no setters for these options.
        let mut options = RocksOptions::default().get_options_from_string(
            "avoid_flush_during_shutdown=true;strict_bytes_per_sync=true;max_manifest_space_amp_pct=100",
        )?;
        // A compaction would take the space of a whole file for its last rows, more than it was admitted for. The
        // manifest would take 4 MiB, which may be all that is left of an almost full disk.
        options = options.get_options_from_string("allow_fallocate=false")?;
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        // A batch can span families, and there is no RocksDB WAL that would keep them consistent after a crash.
        options.set_atomic_flush(true);
        options.set_write_buffer_manager(&budget.buffers);
        options.set_max_background_jobs(2);
        // There is only one writer: support for concurrent writers would cost time.
        options.set_allow_concurrent_memtable_write(false);
        options.set_enable_write_thread_adaptive_yield(false);
        options.set_paranoid_checks(true);
        options.set_max_open_files(if allowed_files() >= AMPLE_OPEN_FILES { -1 } else { open_files_max() });
        if self.is_small() {
            // Each thread reads the whole index of a file at once.
            options.set_max_file_opening_threads(1);
        }
        options.set_max_manifest_file_size(MANIFEST_BYTES_MAX);
        options.set_keep_log_file_num(2);
        options.set_max_log_file_size(4 << 20);
        options.set_stats_dump_period_sec(0);
        // With `strict_bytes_per_sync`, each piece waits until the disk has written the one before.
        options.set_bytes_per_sync(WRITE_PIECE_BYTES);
        options.set_writable_file_max_buffer_size(WRITE_PIECE_BYTES);
        if let Some(env) = &self.env {
            options.set_env(env);
        }
        Ok(options)
    }

    /// The family has at most `file_bytes` until its levels are [fitted](crate::Store::fit_levels).
    pub(crate) fn cf_options(
        &self,
        family: Family,
        file_bytes: u64,
        budget: &MemoryBudget,
    ) -> Result<RocksOptions, rocksdb::Error> {
        // The blocks of replaced files leave the cache, so that it follows the size of the data. RocksDB suggests this value.
        let mut options = RocksOptions::default().get_options_from_string("uncache_aggressiveness=300")?;
        // RocksDB would rewrite each new file that has no rows below it once any snapshot ends, whether it has dead rows or not.
        options =
            options.get_options_from_string(format!("bottommost_file_compaction_delay={}", u32::MAX))?;
        for (name, value) in self.sized_settings(family) {
            options = options.get_options_from_string(format!("{name}={value}"))?;
        }
        if let Some(prefix) = insert_hint_prefix_len(family) {
            // The Rust binding has no setter for this option.
            let hint = format!("memtable_insert_with_hint_prefix_extractor=capped:{prefix}");
            options = options.get_options_from_string(&hint)?;
        }
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(&budget.cache);
        table.set_cache_index_and_filter_blocks(true);
        table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        table.set_partition_filters(true);
        table.set_metadata_block_size(PARTITION_BYTES);
        if self.is_small() {
            table.set_top_level_index_pinning_tier(BlockBasedTablePinningTier::None);
            table.set_index_block_restart_interval(SMALL_INDEX_RESTART_INTERVAL);
        } else {
            table.set_top_level_index_pinning_tier(BlockBasedTablePinningTier::All);
            table.set_pin_l0_filter_and_index_blocks_in_cache(true);
        }
        table.set_block_size(8 << 10);
        table.set_format_version(5);
        if family == Family::Keys {
            // Point reads use the exact key, so whole-key filters exclude all files but one.
            table.set_bloom_filter(10.0, false);
        }
        options.set_block_based_table_factory(&table);
        // Also on the upper levels, whose rows are rewritten most often: volumes limit the bytes per second.
        options.set_compression_type(DBCompressionType::Lz4);
        // Flushes are started by the common limit of all families, which can be changed without writing a file.
        options.set_write_buffer_size(PAUSED_MEMTABLES_BYTES);
        if levels::FAMILIES.contains(&family) {
            for (name, value) in self.family_level_sizes(family, file_bytes, u64::MAX).settings() {
                options = options.get_options_from_string(format!("{name}={value}"))?;
            }
        }
        options.set_level_compaction_dynamic_level_bytes(true);
        Ok(options)
    }
}

/// The length of the key prefix within which rows are written next to each other. The memtable then starts its search
/// at the last insert with this prefix instead of at the top. `None` for families with rows in random order, where this
/// costs more than it saves. One position is kept per prefix, so there must be few prefixes.
fn insert_hint_prefix_len(family: Family) -> Option<usize> {
    match family {
        // Each revision is greater than the previous one.
        Family::Revisions => Some(1),
        // A few positions that are overwritten frequently: a newer row is placed directly before the older one of the
        // same key. Four bytes distinguish the kinds of rows, but not individual leases.
        Family::Meta => Some(4),
        Family::Keys | Family::V2 | Family::Members => None,
    }
}

fn allowed_files() -> u64 {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(u64::MAX)
}

pub(crate) fn open_files_max() -> i32 {
    OPEN_FILES_MAX.min(allowed_files() / OPEN_FILES_DIVISOR) as i32
}
