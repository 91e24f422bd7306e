//! Frees disk space in the background: flushes the database so that the WAL can be deleted, deletes the WAL that no
//! member is likely to need, and removes compacted history in small steps.

use std::sync::Arc;
use std::time::{Duration, Instant};

use apply::Position;
use mvcc::Mvcc;
use quota::QuotaMonitor;
use space::{FlushSchedule, Reading, ReplayEstimate, WalRetention, wal_release_end};
use stdx::{Clock, error_chain};
use types::{Index, Revision};

use crate::metrics::maintenance::MaintenanceMetrics;
use crate::node::Node;
use crate::raft::snapshot_send::OutgoingSnapshots;
use crate::state::replicated::ReplicatedState;
use crate::storage::key_index_cache::KeyIndexCacheWriter;
use crate::tasks::quota::check_quota;
use crate::watch::dispatcher::WatchDispatcher;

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
    pub(crate) watch_queue: Arc<WatchDispatcher>,
    pub(crate) quota_monitor: QuotaMonitor,
    pub(crate) inventory_writer: KeyIndexCacheWriter,
}

/// Runs until the member stops.
pub(crate) fn run(
    node: &Arc<Node>,
    outgoing_snapshots: &OutgoingSnapshots,
    replay_bytes_max: u64,
    wal_retention: WalRetention,
    components: GcComponents,
) {
    let mut gc = GarbageCollector {
        node,
        outgoing_snapshots,
        schedule: FlushSchedule::new(Instant::now(), replay_bytes_max),
        wal_retention,
        released: Index(0),
        replay: ReplayEstimate::default(),
        swept: None,
        sweeping: None,
        handled: None,
        components,
    };
    let (mut pause, mut token_sweep) = (Some(Duration::ZERO), Instant::now());
    let readings = &node.disk.readings;
    while let Some(reading) =
        readings.after(gc.handled.unwrap_or(0), pause.map(|pause| Instant::now() + pause))
    {
        if Instant::now() >= token_sweep {
            node.authenticator.remove_expired_tokens();
            token_sweep = Instant::now() + TOKEN_SWEEP_INTERVAL;
        }
        match gc.run_once(&reading) {
            Ok(next) => pause = next,
            Err(error) => return node.shared.stop_with_failure(error_chain(&error)),
        }
    }
}

/// Why the collection cannot go on.
#[derive(Debug, thiserror::Error)]
enum GcError {
    #[error(transparent)]
    Flush(#[from] backend::StoreError),
    #[error(transparent)]
    Position(#[from] apply::PositionError),
    #[error(transparent)]
    Compaction(#[from] mvcc::PhysicalCompactionError),
}

struct GarbageCollector<'a> {
    node: &'a Arc<Node>,
    outgoing_snapshots: &'a OutgoingSnapshots,
    schedule: FlushSchedule,
    wal_retention: WalRetention,
    released: Index,
    replay: ReplayEstimate,
    // The last compaction whose history was removed, and the generation of its database: installing a snapshot brings another one.
    swept: Option<(Revision, u64)>,
    // The start of the current removal.
    sweeping: Option<Instant>,
    // The sequence number of the last reading that has been acted on.
    handled: Option<u64>,
    components: GcComponents,
}

impl GarbageCollector<'_> {
    /// Returns the pause before the next round, if that should not wait for the next reading.
    fn run_once(&mut self, reading: &Reading) -> Result<Option<Duration>, GcError> {
        let mut reading = *reading;
        let (replicated, disk) = (self.node.state.load_full(), &self.node.disk);
        if self.handled < Some(reading.sequence) {
            check_quota(&mut self.components.quota_monitor, self.node, &replicated);
            if self.flush_if_due(&replicated, &reading)? {
                reading = disk.readings.fresh().unwrap_or(reading);
            }
            self.release_wal(&replicated, &reading)?;
            // A revision that is pinned for a watch is such a view.
            let is_kept =
                replicated.mvcc.history_start() < replicated.mvcc.compacted_revision() || reading.has_view;
            let is_short = self.schedule.is_space_short(&reading, is_kept);
            self.components.watch_queue.history_demands.set_space_short(is_short);
            disk.record_wal_release(reading.sequence);
            self.handled = Some(reading.sequence);
        }
        if self.components.inventory_writer.write_if_due(&replicated, disk) {
            // Removing history has to wait, because a start needs it to update the key index cache.
            return Ok(Some(INVENTORY_PAUSE));
        }
        let continues = self.run_physical_compaction(&replicated)?;
        if self.node.quota.set_sweeping(continues && self.sweeping.is_some()) && !continues {
            // The policy need not wait for the next regular reading, but the next removal does, because it reads the whole database.
            self.handled = disk.readings.fresh().map(|reading| reading.sequence);
        }
        Ok(continues.then_some(SWEEP_PAUSE))
    }

    /// Returns whether it has flushed.
    fn flush_if_due(&mut self, replicated: &ReplicatedState, reading: &Reading) -> Result<bool, GcError> {
        replicated.store.start_postponed_flush()?;
        let (began, replay_bytes) = (Instant::now(), self.replay.bytes(reading.applied_wal_bytes));
        // Until it fits, the WAL contains everything.
        let has_flushed = self.schedule.is_flush_due(began, reading, replay_bytes)
            && self.node.disk.flush_if_fits(&replicated.store)?;
        if has_flushed {
            self.components.sweeps.work.backend_commit.record(began.elapsed());
            self.replay.reset(reading.applied_wal_bytes);
        }
        Ok(has_flushed)
    }

    fn release_wal(&mut self, replicated: &ReplicatedState, reading: &Reading) -> Result<(), GcError> {
        let releasable = self.releasable_index(reading);
        // RocksDB also flushes on its own when its memtables are full.
        let Some(flushed) = Position::load_flushed(&replicated.store)? else { return Ok(()) };
        self.replay.update(flushed.index, reading.applied, reading.applied_wal_bytes);
        let releasable = (replicated.members.list().len() != 1).then_some(releasable);
        let end = wal_release_end(
            flushed.index,
            releasable,
            self.node.shared.archived_index(),
            reading.log.is_low(),
        );
        if end > self.released {
            self.released = end;
            self.node.driver.release_wal_entries(end);
            self.node.shared.set_wal_released_index(end);
        }
        Ok(())
    }

    /// The last log entry that other members do not need: those that lag continue from the WAL unless they are too
    /// far behind, and those that fetch a snapshot continue after that.
    fn releasable_index(&mut self, reading: &Reading) -> Index {
        let (peers, released) = (self.node.driver.status().peers, self.released);
        let matched = peers.iter().map(|peer| peer.matched).filter(|matched| *matched >= released);
        let kept = self.wal_retention.releasable_index(reading, matched);
        // The checkpoint of a transfer also keeps replaced files on the volume of the database.
        let spare = reading.log.spare_bytes().min(reading.data.spare_bytes());
        self.outgoing_snapshots.abandon_slow_transfers(reading.applied_wal_bytes, spare);
        self.outgoing_snapshots.oldest_needed_index().map_or(kept, |offered| kept.min(offered))
    }

    /// Removes some compacted history. Returns whether more can be removed now.
    fn run_physical_compaction(&mut self, replicated: &ReplicatedState) -> Result<bool, GcError> {
        let compacted = replicated.mvcc.compacted_revision();
        if self.swept == Some((compacted, replicated.generation))
            || self.node.memory.is_exhausted(&replicated.store)
        {
            return Ok(false);
        }
        let is_retained = replicated.mvcc.history_start() < compacted;
        let is_done = self.run_compaction_steps(&replicated.mvcc)?;
        if is_done && !is_retained {
            if let Some(began) = self.sweeping.take() {
                let CompactionMetrics { work, clock } = &self.components.sweeps;
                work.record_physical_compaction(began.elapsed(), clock.wall_ns());
            }
            self.swept = Some((compacted, replicated.generation));
            self.node.shared.set_physically_compacted(compacted);
        }
        Ok(!is_done)
    }

    /// Returns whether the sweep is done.
    fn run_compaction_steps(&mut self, mvcc: &Mvcc) -> Result<bool, GcError> {
        let applied = self.node.shared.applied_index();
        for number in 0..SWEEP_STEPS_MAX {
            let is_idle = number > SWEEP_STEPS_MAX / 8 && self.node.shared.applied_index() == applied;
            let began = Instant::now();
            let removed_max = if is_idle { SWEEP_REMOVED_MAX_IDLE } else { SWEEP_REMOVED_MAX };
            let step = mvcc.physical_compaction_step(SWEEP_CHANGES_MAX, removed_max)?;
            if step.changes > 0 {
                fail::fail_point!("amid-compaction");
                self.components.sweeps.work.record_compaction_step(began.elapsed(), step.removed);
                self.sweeping.get_or_insert(began);
                self.node.quota.set_sweeping(true);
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

/// Waits until the history that is compacted now has been removed. As in etcd, it must be gone after a defragmentation.
pub(crate) fn wait_for_compacted_history(node: &Node, watch_queue: &WatchDispatcher) {
    let (shared, compacted) = (&node.shared, node.state.load().mvcc.compacted_revision());
    watch_queue.release_history();
    if node.state.load().mvcc.history_start() < compacted {
        tracing::info!(
            { "compact-revision" } = compacted.0,
            "the defragmentation waits for watches that still read compacted history"
        );
    }
    let mut next = node.disk.readings.fresh();
    while let Some(reading) = next
        && shared.physically_compacted_revision() < compacted
        && !shared.has_failed_or_was_removed()
    {
        next = node.disk.readings.after(reading.sequence, None);
    }
    // A revision may have been pinned meanwhile.
    watch_queue.release_history();
}
