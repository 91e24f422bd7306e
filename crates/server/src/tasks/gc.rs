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
use crate::space::gc_schedule::{FlushState, GcSchedule, ReplayEstimate, wal_release_end};
use crate::space::v2_compaction::V2CompactionSchedule;
use crate::space::wal_retention::{WalRetention, WalState};
use crate::state::replicated::ReplicatedState;
use crate::state::stop_signal::StopSignal;
use crate::storage::key_index_cache::KeyIndexCacheWriter;
use crate::tasks::defragment::Defragmenter;
use crate::tasks::quota::SpaceMonitor;
use crate::tasks::reclaim::Reclaimer;
use crate::watch::dispatcher::WatchDispatcher;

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
/// Dead rows are reclaimed when a sweep has ended, so that one merge gets them all, or when it has run for this long.
const SWEEP_WAIT_MAX: Duration = Duration::from_secs(5);
/// The interval between two searches for expired tokens, for which requests with a token wait.
const TOKEN_SWEEP_INTERVAL: Duration = Duration::from_secs(5);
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
    pub(crate) watch_queue: Arc<WatchDispatcher>,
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
        schedule: GcSchedule::new(Instant::now(), replay_bytes_max),
        wal_retention,
        released: Index(0),
        replay: ReplayEstimate::default(),
        swept: None,
        sweeping: None,
        reclaimer: Reclaimer::new(),
        v2_compaction: V2CompactionSchedule::default(),
        v2_store: Weak::new(),
        components,
    };
    let (mut next, mut token_sweep) = (Instant::now(), Instant::now());
    while stop.sleep_until(next) {
        if next >= token_sweep {
            node.authenticator.remove_expired_tokens();
            token_sweep = next + TOKEN_SWEEP_INTERVAL;
        }
        match gc.run_once() {
            Ok(pause) => next = Instant::now() + pause,
            Err(error) => {
                node.shared.stop_with_failure(error_chain(&error));
                break;
            }
        }
    }
    gc.reclaimer.join();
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
    schedule: GcSchedule,
    wal_retention: WalRetention,
    released: Index,
    replay: ReplayEstimate,
    // The last compaction whose history was removed, and its database: installing a snapshot brings another one.
    swept: Option<(Revision, Weak<Store>)>,
    // The start of the current removal.
    sweeping: Option<Instant>,
    reclaimer: Reclaimer,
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
        self.components.space_monitor.check_if_due(self.node, &replicated);
        self.flush_if_due(&replicated, applied, applied_bytes)?;
        let (database_bytes, is_disk_low) =
            (replicated.store.size_bytes(), self.node.write_space.is_disk_low());
        let spare_bytes = if is_disk_low { 0 } else { self.node.write_space.disk_plan().maintenance_bytes };
        let state = WalState { applied, applied_bytes, database_bytes, spare_bytes, is_disk_low };
        self.release_wal(&replicated, state)?;
        self.report_space_to_watches(&replicated, state);
        self.compact_v2_if_due(&replicated);
        if self.components.inventory_writer.write_if_due(&replicated, &self.node.write_space) {
            // Removing history has to wait, because a start needs it to update the key index cache.
            return Ok(INVENTORY_PAUSE);
        }
        drop(replicated);
        let pause = self.run_physical_compaction()?;
        if pause != SWEEP_PAUSE || self.sweeping.is_none_or(|began| began.elapsed() > SWEEP_WAIT_MAX) {
            let GcComponents { defragmenter, defrag_seconds, .. } = &self.components;
            if let Err(error) = self.reclaimer.poll(self.node, defragmenter, defrag_seconds) {
                tracing::warn!(%error, "cannot start a thread for the automatic defragmentation");
            }
        }
        Ok(pause)
    }

    fn flush_if_due(
        &mut self,
        replicated: &Arc<ReplicatedState>,
        applied: Index,
        applied_bytes: u64,
    ) -> Result<(), GcError> {
        replicated.store.start_postponed_flush()?;
        let state = FlushState {
            applied,
            replay_bytes: self.replay.bytes(applied_bytes),
            unflushed_bytes: replicated.store.unflushed_bytes(),
            is_amid_large_entry: replicated.store.extra_memtable_bytes() > 0,
            are_flushes_paused: replicated.store.are_flushes_paused(),
            defers_flushes: self.node.write_space.disk_plan().defers_flushes,
        };
        let began = Instant::now();
        // Until it fits, the WAL contains everything.
        if self.schedule.is_flush_due(began, state)
            && self.node.write_space.flush_if_fits(&replicated.store)?
        {
            self.components.sweeps.work.backend_commit.record(began.elapsed());
            self.replay.reset(applied_bytes);
        }
        Ok(())
    }

    fn release_wal(&mut self, replicated: &ReplicatedState, state: WalState) -> Result<(), GcError> {
        let releasable = self.releasable_index(state);
        // RocksDB also flushes on its own when its memtables are full.
        let Some(flushed) = Position::load_flushed(&replicated.store)? else { return Ok(()) };
        self.replay.update(flushed.index, state.applied, state.applied_bytes);
        let releasable = (replicated.members.list().len() != 1).then_some(releasable);
        let end =
            wal_release_end(flushed.index, releasable, self.node.shared.archived_index(), state.is_disk_low);
        if end > self.released {
            self.released = end;
            self.node.driver.release_wal_entries(end);
            self.node.shared.set_wal_released_index(end);
        }
        Ok(())
    }

    fn report_space_to_watches(
        &mut self,
        ReplicatedState { mvcc, store, .. }: &ReplicatedState,
        state: WalState,
    ) {
        // A revision that is pinned for a watch is such a view.
        let is_kept = mvcc.history_start() < mvcc.compacted_revision() || store.has_read_only_view();
        let is_short = self.schedule.is_space_short(
            state,
            is_kept,
            store.db_size_bytes(),
            self.node.write_space.quota_bytes(),
        );
        self.components.watch_queue.history_demands.set_space_short(is_short);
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
}
