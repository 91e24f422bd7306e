//! Frees disk space in the background: flushes the database so that the WAL can be deleted, deletes the WAL that no
//! member is likely to need, and removes compacted history in small steps.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use apply::Position;
use mvcc::Mvcc;
use stdx::{Clock, error_chain};
use store::Store;
use telemetry::Histogram;
use types::{Index, Revision};

use crate::metrics::maintenance::MaintenanceMetrics;
use crate::node::Node;
use crate::raft::snapshot_send::OutgoingSnapshots;
use crate::state::replicated::ReplicatedState;
use crate::state::stop_signal::StopSignal;
use crate::storage::key_index_cache::KeyIndexCacheWriter;
use crate::tasks::defragment::{DEAD_BYTES_MIN, Defragmenter};
use crate::tasks::disk_monitor::defers_flushes;
use crate::tasks::quota::SpaceMonitor;
use crate::tasks::v2_compaction::V2CompactionSchedule;
use crate::tasks::wal_retention::{WalRetention, WalState};

/// The interval between two rounds if there is no history to remove.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The pause between two steps that remove history, in which waiting writes get their turn.
const SWEEP_PAUSE: Duration = Duration::from_micros(50);
/// Versions that one step removes. They are a single write, which other writes wait for: with 250, p99 of puts tripled
/// during a compaction. With 50 it hardly changes, and the compaction takes no longer.
const SWEEP_REMOVED_MAX: usize = 50;
/// The same while nothing is written.
const SWEEP_REMOVED_MAX_IDLE: usize = 500;
/// Changes that one step checks. The creation of a key removes nothing, and a step costs as much as checking hundreds.
const SWEEP_CHANGES_MAX: usize = 4000;
/// Steps that follow each other without the rest of a round, which costs more than a step.
const SWEEP_STEPS_MAX: usize = 64;
/// The database is defragmented automatically if removed rows take up one part in this many of it,
const DEAD_DIVISOR: u64 = 4;
/// or one part in this many if the quota is nearly reached,
const DEAD_DIVISOR_NEAR_QUOTA: u64 = 20;
/// which means from this percentage on.
const NEAR_QUOTA_PERCENT: u128 = 80;

/// An idle member flushes if this many bytes are only in memory: once the disk is full, there may be no space for that,
/// and nothing can be freed without a flush.
const IDLE_FLUSH_BYTES: u64 = 4 << 20;
/// A member is idle after this time without a write.
const IDLE_AFTER: Duration = Duration::from_secs(2);
/// While the disk is almost full, a defragmentation is tried this often, if anything has changed.
const DEFRAG_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// One that has failed is also tried again without a change, because a reader may have been in its way.
const FAILED_DEFRAG_RETRY_INTERVAL: Duration = Duration::from_mins(1);

/// The pause between two chunks of a key index cache.
const INVENTORY_PAUSE: Duration = Duration::from_millis(5);

/// Where removals of compacted history are recorded.
pub(crate) struct CompactionMetrics {
    pub(crate) work: MaintenanceMetrics,
    pub(crate) clock: Arc<dyn Clock>,
}

/// The components that the thread `gc` drives.
pub(crate) struct GcComponents {
    pub(crate) sweeps: CompactionMetrics,
    pub(crate) defragmenter: Arc<Defragmenter>,
    pub(crate) defrag_seconds: Histogram,
    pub(crate) space_monitor: SpaceMonitor,
    pub(crate) inventory_writer: KeyIndexCacheWriter,
}

/// Runs until the member stops.
pub(crate) fn run(
    node: &Arc<Node>,
    outgoing_snapshots: &OutgoingSnapshots,
    replay_bytes_max: u64,
    wal_retention: WalRetention,
    components: GcComponents,
    stop: &StopSignal,
) {
    let mut gc = GarbageCollector {
        node,
        outgoing_snapshots,
        replay_bytes_max,
        wal_retention,
        released: Index(0),
        flushed_bytes: 0,
        swept: None,
        sweeping: None,
        active: (Index(0), Instant::now()),
        reclaimed: None,
        v2_compaction: V2CompactionSchedule::default(),
        v2_store: Weak::new(),
        components,
    };
    let mut next = Instant::now();
    while stop.sleep_until(next) {
        match gc.run_once() {
            Ok(pause) => next = Instant::now() + pause,
            Err(error) => return node.shared.stop_with_failure(error_chain(&error)),
        }
    }
}

/// Why the collection cannot go on.
#[derive(Debug, thiserror::Error)]
enum GcError {
    #[error(transparent)]
    Flush(#[from] store::StoreError),
    #[error(transparent)]
    Position(#[from] apply::PositionError),
    #[error(transparent)]
    Compaction(#[from] mvcc::PhysicalCompactionError),
}

struct GarbageCollector<'a> {
    node: &'a Arc<Node>,
    outgoing_snapshots: &'a OutgoingSnapshots,
    // The database is flushed when this many bytes of WAL would have to be replayed.
    replay_bytes_max: u64,
    wal_retention: WalRetention,
    released: Index,
    // Bytes of WAL that had been applied at the last flush of the database.
    flushed_bytes: u64,
    // The last compaction whose history was removed, and its database: installing a snapshot brings another one.
    swept: Option<(Revision, Weak<Store>)>,
    // The start of the current removal.
    sweeping: Option<Instant>,
    // The applied index, and since when it has not changed.
    active: (Index, Instant),
    // The applied index, the size of the database and the time at the last defragmentation for an almost full disk.
    reclaimed: Option<(Index, u64, Instant)>,
    v2_compaction: V2CompactionSchedule,
    // The database that it has measured, which a snapshot replaces.
    v2_store: Weak<Store>,
    components: GcComponents,
}

impl GarbageCollector<'_> {
    fn run_once(&mut self) -> Result<Duration, GcError> {
        let replicated = self.node.state.load_full();
        let (applied, applied_bytes) =
            (self.node.shared.applied_index(), self.node.shared.applied_wal_bytes());
        let is_amid_large_entry = replicated.store.extra_memtable_bytes() > 0;
        if self.active.0 != applied || is_amid_large_entry {
            self.active = (applied, Instant::now());
        }
        // Whether a flush fits depends on it.
        self.components.space_monitor.check_if_due(self.node, &replicated);
        let is_idle = self.active.1.elapsed() > IDLE_AFTER;
        // RocksDB's own flushes wait for space for full memtables. Smaller ones may still fit.
        let is_early = is_idle || replicated.store.are_flushes_paused();
        let replay_bytes = applied_bytes - self.flushed_bytes;
        let is_due = replay_bytes > self.replay_bytes_max
            || is_early
                && replicated.store.unflushed_bytes() >= IDLE_FLUSH_BYTES
                && (replay_bytes >= IDLE_FLUSH_BYTES || !defers_flushes(self.node, &replicated.store));
        // A flush that fails for lack of space would stop the member. Meanwhile, the WAL contains everything.
        if is_due && self.node.write_space.check_flush_fits_disk(&replicated.store).is_ok() {
            fail::fail_point!("before-flush");
            let began = Instant::now();
            if replicated.store.flush_if_fits(Store::FLUSH_MARGIN_BYTES)? {
                self.components.sweeps.work.backend_commit.record(began.elapsed());
                fail::fail_point!("after-flush");
                self.flushed_bytes = applied_bytes;
            }
            // How much log may be kept depends on the space that the flush, and the writes during it, have left.
            self.components.space_monitor.check_if_due(self.node, &replicated);
        }
        let (database_bytes, is_disk_low) =
            (replicated.store.size_bytes(), self.node.write_space.is_disk_low());
        replicated.v2.set_disk_low(is_disk_low);
        let spare_bytes = if is_disk_low { 0 } else { self.node.write_space.maintenance_budget_bytes() };
        let releasable = self.releasable_index(WalState {
            applied,
            applied_bytes,
            database_bytes,
            spare_bytes,
            is_disk_low,
        });
        // RocksDB also flushes on its own when its memtables are full.
        let flushed = Position::load_flushed(&replicated.store)?;
        if let Some(position) = flushed {
            let is_alone = replicated.members.list().len() == 1;
            let end = if is_alone { position.index } else { position.index.min(releasable) };
            // A backup must not fill the disk. The archive then gets a gap, and a new snapshot.
            let end = if is_disk_low { end } else { end.min(self.node.shared.archived_index()) };
            if end > self.released {
                self.released = end;
                self.node.driver.release_wal_entries(end);
                self.node.shared.set_wal_released_index(end);
            }
        }
        let defragmenter = &self.components.defragmenter;
        let is_tried = |(index, bytes, at): (Index, u64, Instant)| {
            let is_unchanged = index == applied && database_bytes + DEAD_BYTES_MIN > bytes;
            at.elapsed() < DEFRAG_RETRY_INTERVAL
                || is_unchanged && !(defragmenter.has_failed() && at.elapsed() > FAILED_DEFRAG_RETRY_INTERVAL)
        };
        if self.node.write_space.may_reclaim_disk_space()
            && !defragmenter.is_running()
            && database_bytes + (applied_bytes - self.flushed_bytes) >= DEAD_BYTES_MIN
            && !self.reclaimed.is_some_and(is_tried)
            // The last free space is only spent on a flush that frees more.
            && (self.node.write_space.check_flush_fits_disk(&replicated.store).is_ok()
                || defragmenter.has_failed() && replicated.store.unflushed_bytes() < DEAD_BYTES_MIN
                || replicated.store.usage().reclaimable_bytes() >= DEAD_BYTES_MIN)
        {
            self.reclaimed = Some((applied, database_bytes, Instant::now()));
            self.defragment();
        }
        self.compact_v2_if_due(&replicated);
        if self.components.inventory_writer.write_if_due(&replicated, &self.node.write_space) {
            // Removing history has to wait, because a start needs it to update the key index cache.
            return Ok(INVENTORY_PAUSE);
        }
        drop(replicated);
        self.run_physical_compaction()
    }

    fn compact_v2_if_due(&mut self, replicated: &ReplicatedState) {
        let (space, defragmenter) = (&self.node.write_space, &self.components.defragmenter);
        let Some(budget) = space.v2_budget_bytes(replicated).filter(|_| defragmenter.is_idle()) else {
            return;
        };
        let measured = std::mem::replace(&mut self.v2_store, Arc::downgrade(&replicated.store));
        if defragmenter.take_incomplete_v2_compaction() || !measured.ptr_eq(&self.v2_store) {
            self.v2_compaction.forget_measurements();
        }
        let (now, size) = (Instant::now(), space.v2_size(replicated));
        if self.v2_compaction.is_due(now, size, budget) {
            match defragmenter.start_v2_compaction(self.node) {
                Ok(true) => self.v2_compaction.record_start(now, size),
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot start a thread for the automatic defragmentation");
                }
            }
        }
    }

    /// The last log entry that other members do not need: those that lag continue from the WAL unless they are too
    /// far behind, and those that fetch a snapshot continue after that.
    fn releasable_index(&mut self, state: WalState) -> Index {
        let (peers, released) = (self.node.driver.status().peers, self.released);
        let matched = peers.iter().map(|peer| peer.matched).filter(|matched| *matched >= released);
        let kept = self.wal_retention.releasable_index(state, matched);
        self.outgoing_snapshots.abandon_slow_transfers(state.applied_bytes, state.spare_bytes);
        self.outgoing_snapshots.oldest_needed_index().map_or(kept, |offered| kept.min(offered))
    }

    fn run_physical_compaction(&mut self) -> Result<Duration, GcError> {
        let replicated = self.node.state.load_full();
        let compacted = replicated.mvcc.compacted_revision();
        let is_swept = self.swept.as_ref().is_some_and(|(revision, store)| {
            *revision == compacted && std::ptr::eq(store.as_ptr(), Arc::as_ptr(&replicated.store))
        });
        if is_swept || self.node.memory.is_exhausted(&replicated.store) {
            return Ok(POLL_INTERVAL);
        }
        let is_retained = replicated.mvcc.history_start() < compacted;
        if !self.run_compaction_steps(&replicated.mvcc)? {
            return Ok(SWEEP_PAUSE);
        }
        if is_retained {
            return Ok(POLL_INTERVAL);
        }
        if let Some(began) = self.sweeping.take() {
            self.components
                .sweeps
                .work
                .record_physical_compaction(began.elapsed(), self.components.sweeps.clock.wall_ns());
        }
        self.swept = Some((compacted, Arc::downgrade(&replicated.store)));
        self.node.shared.set_physically_compacted(compacted);
        self.defragment_if_worthwhile(&replicated.store);
        Ok(POLL_INTERVAL)
    }

    /// Returns whether the sweep is done.
    fn run_compaction_steps(&mut self, mvcc: &Mvcc) -> Result<bool, GcError> {
        let applied = self.node.shared.applied_index();
        for number in 0..SWEEP_STEPS_MAX {
            let is_idle = number > SWEEP_STEPS_MAX / 8 && self.node.shared.applied_index() == applied;
            let began = Instant::now();
            let removed_max = if is_idle { SWEEP_REMOVED_MAX_IDLE } else { SWEEP_REMOVED_MAX };
            let step = mvcc.physical_compaction_step_within(SWEEP_CHANGES_MAX, removed_max)?;
            if step.changes > 0 {
                fail::fail_point!("amid-compaction");
                self.components.sweeps.work.record_compaction_step(began.elapsed(), step.removed);
                self.sweeping.get_or_insert(began);
            }
            if step.done {
                return Ok(true);
            }
            // Reason to sleep: waiting writes get their turn.
            std::thread::sleep(SWEEP_PAUSE);
        }
        Ok(false)
    }

    /// Removed history takes up space until files are merged, which is not worthwhile for small amounts.
    fn defragment_if_worthwhile(&self, store: &Store) {
        let usage = store.usage();
        let is_near_quota = self.node.write_space.quota_bytes().is_some_and(|quota| {
            u128::from(store.db_size_bytes()) * 100 >= u128::from(quota) * NEAR_QUOTA_PERCENT
        });
        let divisor = if is_near_quota { DEAD_DIVISOR_NEAR_QUOTA } else { DEAD_DIVISOR };
        if usage.reclaimable_bytes() >= DEAD_BYTES_MIN && usage.reclaimable_bytes() >= usage.total / divisor {
            self.defragment();
        }
    }

    fn defragment(&self) {
        let started = self.components.defragmenter.start(self.node, self.components.defrag_seconds.clone());
        if let Err(error) = started {
            tracing::warn!(%error, "cannot start a thread for the automatic defragmentation");
        }
    }
}
