//! Divides a member's memory. Every size that depends on the memory limit is decided here, by a pure function.
//!
//! The default sizes are made for a limit of 1 GiB. Below that, they shrink in proportion. Above it, keys and the database get the rest.
//!
//! The program, the keys, the database and the log have *budgets*, and clients get what those leave. The other sizes are ceilings
//! of queues that are nearly empty most of the time. What they hold is measured, and is missing from the pool of the clients.
//!
//! "Nearly full" has one scale, in [`MemoryPlan::step`]s of free memory: caches shrink below six, senders wait below five, new work
//! is refused below four, and connections may be closed below three.
//!
//! INVARIANT: from 128 MiB on and with the default flags, the budgets fit into the limit beside any keys within the capacity.
//! INVARIANT: no client waits for the pool, or is refused, while a quarter of the limit is free.
//! INVARIANT: a flag that is given wins.
//! INVARIANT: the largest request stays the same, because a queue admits any request while it is empty.

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
/// The default sizes are made for this limit.
pub(crate) const DEFAULT_LIMIT_BYTES: usize = 1 << 30;
/// The memory for the program's code, its threads, and what else does not shrink with the limit.
const PROGRAM_BYTES: usize = 32 * MIB;
/// Queues keep at least this percentage of their sizes.
const QUEUE_PERCENT_MIN: usize = 12;
/// The same for caches.
const CACHE_PERCENT_MIN: usize = 10;
/// More changes of one entry are spilled into the memtables in any case. Getting fresh memory for them costs more than it saves.
const SPILL_THRESHOLD_MAX: usize = 64 * MIB;

/// The sizes that the operator has fixed, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryFlags {
    /// `--database-memory`
    pub database: Option<usize>,
    /// `--response-memory`
    pub responses: Option<usize>,
    /// `--max-request-bytes`
    pub request: usize,
}

/// What a member does about the memory of its clients. Each level includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryPressure {
    /// Nothing.
    None,
    /// Events and request bodies take turns.
    Wait,
    /// Only small requests are accepted.
    Refuse,
    /// The connections that hold most are closed.
    Close,
}

impl MemoryPressure {
    /// The level at which `room` is left of the pool; see [`MemoryPlan::client_room`].
    pub fn at(room: isize, step: usize) -> Self {
        match room {
            _ if room >= step.cast_signed() => Self::None,
            0.. => Self::Wait,
            _ if room.unsigned_abs() <= step => Self::Refuse,
            _ => Self::Close,
        }
    }
}

/// The sizes for one limit and one amount of keys. They are bytes, unless their description says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryPlan {
    /// The capacity: what keys, leases and the v2 tree may use. `None` without a limit.
    pub keys: Option<usize>,
    /// The most of them that a snapshot may bring. `None` also for a limit so low that no kernel can be enforcing it.
    pub loadable_keys: Option<usize>,
    /// The most of them beside which a snapshot is loaded.
    pub keys_beside_snapshot: usize,
    /// What a busy member uses with its keys. More than that may be gaps that deleted keys have left.
    pub usual_use: usize,
    /// The caches and the recent writes of the database.
    pub database: usize,
    /// The same for a database that is restored.
    pub restored_database: usize,
    /// The percentage of their size that those caches keep beside the keys.
    pub cache_percent: usize,
    /// The same for the queues of uploads and responses.
    pub queue_percent: usize,
    /// The pool that clients get even if no memory is free, because refusing them would free too little.
    pub clients_min: usize,
    /// The distance between two levels of [`MemoryPressure`].
    pub step: usize,
    /// Caches shrink while less than this is free.
    pub cache_reserve: usize,
    /// A single large request leaves this much free, mostly for the program's code.
    pub request_reserve: usize,
    /// If it takes more than was estimated, it is given up when only this much is free. That is before connections are closed for it.
    pub request_reserve_min: usize,
    /// With less free than this, nothing is added that could stay.
    pub growth_reserve: usize,

    /// Applied log entries that are kept for peers which are behind.
    pub cached_entries: usize,
    /// The number of reads of older entries that are kept. Each such peer can be at another position.
    pub cached_log_reads: usize,
    /// Entries of a leader that wait for a majority.
    pub uncommitted_entries: usize,
    /// Entries of a follower that wait for its disk.
    pub unpersisted_entries: usize,
    /// Committed entries that wait to be applied.
    pub unapplied_entries: usize,
    /// Those that Raft hands over at once.
    pub committed_batch: usize,
    /// The entries in one message, unless a single one is larger.
    pub peer_message: usize,
    /// Messages that wait for one peer.
    pub peer_queue: usize,

    /// Rows that cannot be written yet, where the free memory is not measured yet: during a start.
    pub unwritten_rows: usize,
    /// The keys and values in the outcomes of one entry.
    pub outcomes: usize,
    /// What the events of v2 do not share with the tree.
    pub v2_history: usize,
    /// One row of them, which RocksDB copies several times.
    pub v2_history_row: usize,

    /// The number of watches.
    pub watches: usize,
    /// Changes that wait to be matched to them.
    pub watch_changes: usize,
    /// Events that wait for one stream.
    pub watch_outbox: usize,
    /// Those of all streams, above which each gets only a few more.
    pub watch_outboxes: usize,
    /// One read of the history.
    pub watch_piece: usize,
    /// The largest revision whose events are held at once.
    pub watch_revision: usize,

    /// The number of client connections.
    pub connections: usize,
    /// The number of threads for them, if there are that many cores. Each has its own pages of the allocator.
    pub workers: usize,
    /// What their sockets may borrow for unsent data, which cgroup v2 charges to the limit.
    pub socket_buffers: usize,
    /// The encrypted data that waits for one socket: the default of rustls, or in a small container one record.
    pub tls_buffer: usize,
    /// The window of an HTTP/2 stream.
    pub stream_window: usize,
    /// The window of an HTTP/2 connection.
    pub connection_window: usize,
    /// The queue for large request bodies.
    pub uploads: usize,
    /// The queue for the largest responses.
    pub responses: usize,
    /// The responses to writes of a single key that need no reservation.
    pub unreserved_responses: usize,
    /// One page of a range with a limit.
    pub page: usize,
    /// How long the allocator keeps freed memory, in milliseconds. A shorter time costs more page faults.
    pub purge_delay_ms: u16,
}

impl Default for MemoryPlan {
    fn default() -> Self {
        Self::for_limit(None)
    }
}

impl MemoryPlan {
    /// While the backlog of responses is below one part in this many of its limit, it has room for [`Self::unreserved_responses`].
    pub const UNRESERVED_BACKLOG_DIVISOR: usize = 8;
    /// From this fraction of the memory on, no more rows are accepted that cannot be flushed.
    pub const UNFLUSHED_FRACTION_MAX: f64 = 0.7;

    /// The plan for the default flags and no keys.
    #[inline]
    pub fn for_limit(limit: Option<u64>) -> Self {
        Self::new(limit, MemoryFlags::default(), 0)
    }

    /// The plan for a member whose keys, leases and v2 tree use `key_bytes`.
    #[inline]
    pub fn new(limit: Option<u64>, flags: MemoryFlags, key_bytes: usize) -> Self {
        let bytes = limit.and_then(|bytes| bytes.try_into().ok()).unwrap_or(usize::MAX);
        let scaled = bytes.min(DEFAULT_LIMIT_BYTES);
        let surplus = limit.map_or(0, |_| bytes - scaled);
        let scale = |default: usize| (default as u64 * scaled as u64 / DEFAULT_LIMIT_BYTES as u64) as usize;
        let queue = |default: usize| scale(default).max(flags.request).min(default);
        let is_enforced = limit.is_some() && bytes >= 2 * PROGRAM_BYTES;

        // The minimum is above the 40 % of the limit at which the alert warns.
        let capacity = |fixed_caches: usize| {
            let working = (scaled / 4 + surplus / 8).max(fixed_caches);
            bytes.saturating_sub(PROGRAM_BYTES.saturating_add(working)).max(bytes / 100 * 45)
        };
        let keys = capacity(flags.database.unwrap_or(0));
        // Queues never need more free capacity than the default limit has.
        let eighth = keys.min(DEFAULT_LIMIT_BYTES / 4 * 3 - PROGRAM_BYTES) / 8;
        let queue_percent = match keys.saturating_sub(key_bytes) / eighth.max(1) {
            free @ 0..7 if is_enforced => (free * 100 / 8).max(QUEUE_PERCENT_MIN),
            _ => 100,
        };
        // With less than the minimum, the database would flush all the time.
        let database = flags.database.unwrap_or(scale(128 * MIB).max(16 * MIB).max(surplus / 3));
        let step = (3 * MIB + bytes.min(2 * DEFAULT_LIMIT_BYTES) / 64).min(bytes / 24).max(1);
        let mut plan = Self {
            keys: limit.map(|_| keys),
            loadable_keys: is_enforced.then(|| bytes - PROGRAM_BYTES),
            keys_beside_snapshot: capacity(0) / 8,
            usual_use: key_bytes.saturating_add((bytes - keys) / 5 * 3),
            database,
            restored_database: scale(64 * MIB),
            cache_percent: (2 * queue_percent).min(100),
            queue_percent,
            clients_min: 2 * if is_enforced { step } else { PROGRAM_BYTES },
            step,
            cache_reserve: (6 * step).max(bytes / 8),
            request_reserve: 3 * step,
            request_reserve_min: step + step.min(4 * MIB),
            growth_reserve: 4 * step,

            cached_entries: scale(16 * MIB),
            cached_log_reads: scale(6).max(2),
            uncommitted_entries: scale(32 * MIB),
            // Both hold what a small leader has not committed, so that a follower that keeps up rejects nothing.
            unpersisted_entries: scale(24 * MIB).max(4 * MIB),
            unapplied_entries: scale(64 * MIB).max(4 * MIB),
            committed_batch: scale(8 * MIB),
            peer_message: scale(512 * KIB),
            peer_queue: scale(64 * MIB),

            unwritten_rows: bytes / 4,
            // With any limit, these three hold a few of the largest values.
            outcomes: (bytes / 8 * 5).saturating_sub(key_bytes).clamp(bytes / 16, bytes / 2).max(8 * MIB),
            v2_history: (bytes / 16).max(4 * MIB),
            v2_history_row: (bytes / 32).max(4 * MIB),

            watches: scale(2_000_000),
            watch_changes: scale(32 * MIB),
            watch_outbox: scale(4 * MIB).max(64 * KIB),
            watch_outboxes: scale(64 * MIB),
            watch_piece: scale(MIB).max(64 * KIB),
            watch_revision: (bytes / 128).min(64 * MIB),

            connections: (bytes / (32 * KIB)).clamp(1, 20_000),
            workers: (bytes / (64 * MIB)).clamp(2, 8),
            socket_buffers: bytes / 16,
            tls_buffer: scale(64 * KIB).max(16 * KIB),
            stream_window: scale(512 * KIB).max(128 * KIB),
            connection_window: scale(384 * MIB).max(48 * MIB),
            uploads: queue(64 * MIB),
            responses: flags.responses.unwrap_or(queue(256 * MIB)),
            unreserved_responses: scale(160 * MIB),
            page: (scale(256 * MIB) * queue_percent / 100).clamp(4 * MIB, 128 * MIB),
            purge_delay_ms: match bytes / MIB {
                0..512 => 0,
                512..1024 => 10,
                _ => 1000,
            },
        };
        if is_enforced {
            let [program, _, log] = plan.budgets();
            let left = bytes.saturating_sub(program + key_bytes + log + plan.clients_min + plan.memtables());
            let fitting = left / (database - plan.memtables()).div_ceil(100).max(1);
            plan.cache_percent = plan.cache_percent.min(fitting).max(CACHE_PERCENT_MIN);
        }
        plan
    }

    /// The budgets of the program, of the database and of the log.
    pub fn budgets(&self) -> [usize; 3] {
        let caches = (self.database - self.memtables()) / 100 * self.cache_percent;
        let pending = self.uncommitted_entries.max(self.unpersisted_entries) + self.unapplied_entries;
        [PROGRAM_BYTES, self.memtables() + caches, self.cached_entries + pending]
    }

    /// The part of the database that cannot shrink.
    fn memtables(&self) -> usize {
        Self::memtables_of(self.database)
    }

    /// The memtables of a `database` with this much memory. More would not reduce writes: rows that are overwritten frequently are
    /// few anyway, and the WAL has to keep everything that is only in a memtable.
    pub fn memtables_of(database: usize) -> usize {
        (database / 4).min(64 * MIB)
    }

    /// Its cache of values. A value that is read is also in a block, so a larger one would only make less of a large database fit.
    pub fn value_cache_of(database: usize) -> usize {
        (database / 8 * 3).min(256 * MIB)
    }

    /// The memory with which a snapshot reads a copy of it.
    pub fn export_of(database: usize) -> usize {
        (database / 8).min(16 * MIB)
    }

    /// What the caches of a member without a limit may borrow of the machine's `spare` memory.
    pub fn borrowed_cache(spare: u64) -> u64 {
        spare / 8
    }

    /// What the changes of a large entry, and its rows in the memtables, get of the `free` memory. Flushes and compactions in the
    /// middle of an entry would take twice as much CPU time as the entry itself.
    pub fn large_entry(free: usize) -> (usize, usize) {
        let changes = (free / 8).min(SPILL_THRESHOLD_MAX);
        (changes, free / 8 - changes)
    }

    /// How far existing keys may grow in small steps, once they fill a `capacity`.
    pub fn small_growth_max(capacity: usize) -> usize {
        capacity + capacity / 8
    }

    /// Whether `key_bytes` are far beyond the capacity, after they have grown from `min`.
    pub fn is_outgrown(&self, key_bytes: usize, min: usize) -> bool {
        self.keys.is_some_and(|keys| key_bytes > keys / 4 * 5 && key_bytes.saturating_sub(min) > keys / 16)
    }

    /// From this fraction of the memory on, no more entries are applied while their rows cannot be flushed. Without a `limit`,
    /// the machine keeps half of what it kept when such rows were first refused.
    pub fn exhausted_fraction(&self, limit: Option<u64>) -> f64 {
        let reserve = limit.map(|limit| self.growth_reserve as f64 / limit as f64);
        1.0 - reserve.unwrap_or((1.0 - Self::UNFLUSHED_FRACTION_MAX) / 2.0)
    }

    /// What is left of the pool of the clients, who hold `held` while `free` is measured. It is negative if they have too much.
    pub fn client_room(&self, free: usize, held: usize) -> isize {
        let left = |all: usize, used: usize| all.cast_signed() - used.cast_signed();
        // What they hold is an estimate, without the gaps that the allocator leaves.
        left(free, self.growth_reserve).max(left(self.clients_min, 2 * held))
    }

    /// Like [`Self::queue_percent`] for the measured memory. A queue admits requests before they allocate, so it shrinks early.
    pub fn queue_percent_at(&self, free: usize) -> usize {
        let steps = self.loadable_keys.map_or(8, |_| free / self.step).clamp(4, 8);
        ((steps - 4) * 25).max(QUEUE_PERCENT_MIN)
    }

    /// The percentage of their size that caches get after `percent`. They shrink fast, and grow slowly.
    pub fn next_cache_percent(&self, percent: usize, free: usize) -> usize {
        match free / self.cache_reserve {
            0 => (percent / 2).max(CACHE_PERCENT_MIN),
            1 if free - self.cache_reserve < 2 * self.step => percent,
            _ => (percent + 1).min(100),
        }
    }
}

#[cfg(test)]
mod tests;
