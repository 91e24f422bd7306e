//! Makes writes wait while flushes or compactions lag behind them.
//!
//! RocksDB can do that itself, but its wait never ends after a flush has found the disk full: it resumes only when a whole
//! `write_buffer_size` is free, which is 64 GiB. So RocksDB may slow writes down, but never stops them.
//!
//! A stop holds up all clients. So each has a figure that announces it, by which the caller slows its heavy writers down first:
//! [`Store::compaction_backlog`] and [`Store::write_rate_for_flush`].
//!
//! INVARIANT: a wait holds no lock, and ends when the work that it waits for fails or is canceled.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::{Family, Options, Store, StoreError};

/// Writes wait while this many memtables of a family wait for their flush,
const MEMTABLES_MAX: u64 = 3;
/// and the next ones hold this much. It is for the writes that were admitted before the slowdown, and for light writers.
const RESERVE_BYTES: u64 = 2 << 20;
/// Waiting for a shorter flush harms nobody, and a slowdown would outlast it.
const SLOW_FLUSH_MIN: Duration = Duration::from_millis(250);
/// A number of memtables or files that is never reached.
const UNLIMITED: i32 = 1 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Turns RocksDB's own stops off, and its slowdown too unless the store `slows_down`. Only that of a member does.
/// Any other has no clients, and waits instead.
pub(crate) fn configure(options: &mut rocksdb::Options, slows_down: bool) {
    options.set_max_write_buffer_number(UNLIMITED);
    options.set_level_zero_stop_writes_trigger(UNLIMITED);
    options.set_hard_pending_compaction_bytes_limit(0);
    if !slows_down {
        options.set_level_zero_slowdown_writes_trigger(UNLIMITED);
        options.set_soft_pending_compaction_bytes_limit(0);
    }
}

/// The number of files on level 0 at which RocksDB itself slows the writes down.
///
/// At each flush, every family above it lowers RocksDB's rate, and every other one raises it. If all were above it, a few flushes would
/// take the rate down to 16 KB/s, for the writes of all clients. So only the families that hold values have this limit.
pub(crate) fn slowdown_trigger(options: &Options, family: Family) -> u64 {
    if matches!(family, Family::Keys | Family::V2) {
        options.slowdown_files(family)
    } else {
        UNLIMITED.unsigned_abs().into()
    }
}

/// Estimates how long flushes take, from the number of memtables that wait for them.
#[derive(Default)]
pub(crate) struct FlushTimer {
    memtables: u64,
    began: Option<Instant>,
    /// For how long the current flush and the one before it were seen to run.
    current: Duration,
    previous: Duration,
    /// Whether anybody asks for the rate, which a member does once it has opened its data.
    is_followed: bool,
}

impl FlushTimer {
    /// Returns how long the current flush may still take: as long again, or as long as the one before it.
    fn observe(&mut self, memtables: u64, now: Instant) -> Duration {
        if memtables < self.memtables {
            *self = Self { previous: self.current, is_followed: self.is_followed, ..Self::default() };
        }
        self.memtables = memtables;
        if memtables > 0 {
            self.current = now.duration_since(*self.began.get_or_insert(now));
        }
        self.current.max(self.previous)
    }
}

/// The bytes per second at which the room before a stop lasts for `flush_time`. It is infinite while no stop is in sight.
fn write_rate(memtables: u64, active_bytes: u64, limit_bytes: u64, flush_time: Duration) -> f64 {
    // During a flush, RocksDB begins new memtables at half of their limit.
    let memtable_bytes = limit_bytes / 2;
    let room = (MEMTABLES_MAX.saturating_sub(memtables) * memtable_bytes)
        .saturating_sub(active_bytes.min(memtable_bytes));
    let is_filling = memtables > 1 || active_bytes >= memtable_bytes / 2;
    if is_filling && flush_time >= SLOW_FLUSH_MIN {
        room as f64 / flush_time.as_secs_f64()
    } else {
        f64::INFINITY
    }
}

impl Store {
    /// The bytes per second that can be written without having to wait for the running flush, which may be infinite.
    /// `None` if no flush runs.
    pub fn write_rate_for_flush(&self) -> Option<f64> {
        self.flush_timer.lock().unwrap_or_else(PoisonError::into_inner).is_followed = true;
        let (memtables, flush_time) = self.observe_flushes();
        let limit = self.budget.buffers.get_buffer_size() as u64;
        (memtables > 0).then(|| write_rate(memtables, self.active_memtable_bytes(), limit, flush_time))
    }

    /// How far the compactions lag: from 0, where RocksDB slows the writes down, to 1, where one more file would stop them. `None` while they keep up.
    /// Paused compactions do not count.
    pub fn compaction_backlog(&self) -> Option<f64> {
        let backlog = |family| {
            let options = self.current_options();
            let (slowed, stopped) = (options.slowdown_files(family), options.level_0_files_max(family));
            Some(self.files_to_compact(family).checked_sub(slowed)? as f64 / (stopped - 1 - slowed) as f64)
        };
        Family::ALL.into_iter().filter_map(backlog).reduce(f64::max).filter(|_| self.is_compacting())
    }

    /// Whether a write waits for a flush or a compaction at this moment.
    pub fn is_write_waiting(&self) -> bool {
        self.is_write_waiting.load(Ordering::Relaxed)
    }

    /// Waits while flushes or compactions lag. A failed flush is an error. After a failed compaction the writes go on until a
    /// flush fails too.
    pub(crate) fn wait_until_writable(&self) -> Result<(), StoreError> {
        // This changes with each new memtable, and with each block of one, which has up to a mebibyte.
        let bytes = self.budget.buffers.get_usage();
        if bytes != self.unstalled_memtable_bytes.load(Ordering::Relaxed) {
            // A member may have recovered from an error long ago.
            let errors = if self.respects_free_space { self.background_errors() } else { 0 };
            self.wait_while(|| {
                let waits = self.are_flushes_lagging()
                    || self.are_compactions_lagging() && self.background_errors() == errors;
                self.is_write_waiting.store(waits, Ordering::Relaxed);
                waits
            })?;
            self.unstalled_memtable_bytes.store(bytes, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Waits until one more flush would make no write wait for the memtables.
    pub(crate) fn wait_until_flushable(&self) -> Result<(), StoreError> {
        self.wait_while(|| self.immutable_memtables() + 1 >= MEMTABLES_MAX)
    }

    /// Whether a flush would have to wait before it starts. RocksDB holds one back if its file would slow the writes down.
    pub(crate) fn would_flush_wait(&self) -> bool {
        let memtables = self.immutable_memtables() + 1;
        memtables >= MEMTABLES_MAX
            || Family::ALL.into_iter().any(|family| {
                self.files_to_compact(family) + memtables >= self.current_options().slowdown_files(family)
            })
    }

    /// For each family, how many memtables wait for a flush that has been started.
    pub(crate) fn immutable_memtables_by_family(&self) -> [u64; Family::ALL.len()] {
        Family::ALL.map(|family| self.int_property(family, "rocksdb.num-immutable-mem-table"))
    }

    /// The most that one family has.
    pub(crate) fn immutable_memtables(&self) -> u64 {
        self.immutable_memtables_by_family().into_iter().fold(0, u64::max)
    }

    /// The files on level 0, unless the compactions of the family are paused.
    fn files_to_compact(&self, family: Family) -> u64 {
        let is_paused = self.compactions_paused[family as usize].load(Ordering::Relaxed);
        if is_paused { 0 } else { self.int_property(family, "rocksdb.num-files-at-level0") }
    }

    pub(crate) fn is_compacting(&self) -> bool {
        self.int_property(Family::Meta, "rocksdb.num-running-compactions") > 0
    }

    /// Returns [`Self::immutable_memtables`], and how long their flush may still take.
    fn observe_flushes(&self) -> (u64, Duration) {
        let mut timer = self.flush_timer.lock().unwrap_or_else(PoisonError::into_inner);
        let memtables = self.immutable_memtables();
        (memtables, timer.observe(memtables, Instant::now()))
    }

    fn active_memtable_bytes(&self) -> u64 {
        Family::ALL
            .into_iter()
            .map(|family| self.int_property(family, "rocksdb.cur-size-active-mem-table"))
            .sum()
    }

    fn are_flushes_lagging(&self) -> bool {
        let (memtables, _) = self.observe_flushes();
        // A start or a large entry would only use the reserve up, just when the memory is shortest.
        let has_reserve = self.flush_timer.lock().unwrap_or_else(PoisonError::into_inner).is_followed
            && self.extra_memtable_bytes() == 0;
        memtables > MEMTABLES_MAX
            || memtables == MEMTABLES_MAX && (!has_reserve || self.active_memtable_bytes() >= RESERVE_BYTES)
    }

    fn are_compactions_lagging(&self) -> bool {
        let files_max = |family| {
            if self.respects_free_space {
                self.current_options().level_0_files_max(family)
            } else {
                self.current_options().slowdown_files(family)
            }
        };
        self.is_compacting()
            && Family::ALL.into_iter().any(|family| self.files_to_compact(family) >= files_max(family))
    }

    fn wait_while(&self, is_stalled: impl Fn() -> bool) -> Result<(), StoreError> {
        while is_stalled() && !self.is_canceled.load(Ordering::Relaxed) {
            if self.background_errors() > 0 {
                // Only a write tells whether the error still holds, and what it is.
                self.db
                    .write_opt(rocksdb::WriteBatch::default(), &self.write_options)
                    .map_err(StoreError::Write)?;
            }
            // Reason to sleep: the pause between two checks of RocksDB's threads.
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flush_time_follows_the_last_two_flushes_and_ignores_idle_time() {
        let (mut timer, start) = (FlushTimer::default(), Instant::now());
        let seconds = [(0, 0), (1, 10), (2, 13), (1, 14), (1, 15), (0, 90), (1, 99), (0, 100)]
            .map(|(memtables, at)| timer.observe(memtables, start + Duration::from_secs(at)).as_secs());
        assert_eq!(seconds, [0, 0, 3, 3, 3, 1, 1, 0]);
    }

    #[test]
    fn write_rate_falls_only_while_memtables_fill_behind_a_slow_flush() {
        let rates = |flush_ms| {
            [(1, 100), (1, 200), (2, 0), (2, 300), (2, 900), (3, 0)].map(|(memtables, active)| {
                write_rate(memtables, active, 800, Duration::from_millis(flush_ms)) as u64
            })
        };
        assert_eq!(rates(100), [u64::MAX; 6]);
        assert_eq!(rates(2000), [u64::MAX, 300, 200, 50, 0, 0]);
    }
}
