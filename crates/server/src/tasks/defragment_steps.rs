//! Defragmentation: returns unused space to the file system, by a flush and a compaction of each family.
//!
//! INVARIANT: a step runs only if what it writes fits on the disk.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use stdx::error_chain;
use store::{CompactionOutcome, Family, SizeScope, Span, Store, StoreError};
use wal::WalReader;

use crate::node::Node;
use crate::space::monitor;
use crate::space::plan::{DEAD_BYTES_MIN, RECLAIM_MARGIN_BYTES, is_short_for_flush};
use crate::space::reclaim_schedule::SpaceReading;
use crate::watch::dispatcher::WatchDispatcher;

/// The polling interval while compacted history is being removed.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The missing space is estimated, so the operator is told to free this fraction of the copy more.
const ADVICE_MARGIN_DIVISOR: u64 = 8;

/// Why a defragmentation runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trigger {
    /// It frees all that it can, and so waits until the compacted history is removed.
    RequestOrFullDisk,
    /// It waits for no watch, and ends after its flush if that has dropped enough of them.
    DeadRows(SizeScope),
}

/// Why a defragmentation did not finish.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DefragmentError {
    #[error(
        "the disk has no room for a copy of the remaining keys: free about {missing_mib} MiB more, or delete and compact more; \
         the keys of the last deletion also remain until a later revision is compacted, so put any key with an empty value, \
         and compact again"
    )]
    NoRoom { missing_mib: u64 },
    #[error(
        "the disk has no room for a copy of the database, and a snapshot or a long read still needs the removed keys: try \
         again when it has ended"
    )]
    SnapshotInUse,
    #[error("the member is stopping")]
    Stopping,
    #[error("the database could not rewrite its files: check the disk")]
    Compaction,
    #[error("cannot start a thread: {0}")]
    Thread(std::io::ErrorKind),
    #[error(transparent)]
    Store(#[from] StoreError),
}

fn no_room(node: &Node, store: &Store) -> DefragmentError {
    let (copy, plan) = (store.compaction_space_estimate(), node.write_space.disk_plan());
    let needed = copy + store.unflushed_bytes() + plan.reserve;
    let missing = needed.saturating_sub(plan.free) + copy / ADVICE_MARGIN_DIVISOR;
    DefragmentError::NoRoom { missing_mib: missing.div_ceil(1 << 20) }
}

pub(super) fn read_space(node: &Node) -> SpaceReading {
    let (replicated, plan) = (node.state.load(), node.write_space.disk_plan());
    let store = &replicated.store;
    SpaceReading {
        v3: store.dead_rows(SizeScope::Quota),
        quota: node.write_space.quota_bytes(),
        disk: store.dead_rows(SizeScope::Disk),
        free: plan.free,
        spare: plan.maintenance_bytes,
        merge_output: store.compaction_space_estimate(),
        is_disk_low: plan.is_low(),
        has_view: store.has_read_only_view(),
        may_write: !plan.is_low() || plan.may_reclaim(),
        room_after_flush: plan.flush_bytes().saturating_sub(store.unflushed_bytes()),
        applied_wal_bytes: node.shared.applied_wal_bytes(),
        v2_node_bytes: replicated.v2.node_bytes() as u64,
    }
}

pub(super) fn is_over(node: &Node) -> bool {
    node.shared.is_stopping() || node.shared.has_failed_or_was_removed()
}

pub(super) fn compact_v2(node: &Node, store: &Store) -> Result<bool, StoreError> {
    let (began, before) = (Instant::now(), store.family_bytes(Family::V2));
    node.content_hashes.finish_running_hash();
    // All families are flushed together, or a crash would leave v2 ahead of the applied index.
    let is_complete = node.write_space.flush_if_fits(store)?
        && compact_column_family(node, store, Family::V2)? == CompactionOutcome::Compacted;
    if is_complete {
        node.write_space.record_v2_compaction(&node.state.load());
        tracing::info!(
            { "bytes-before" } = before, bytes = store.family_bytes(Family::V2), took = ?began.elapsed(),
            "compacted the files of v2"
        );
    }
    Ok(is_complete)
}

pub(super) fn run(
    node: &Node,
    trigger: Trigger,
    wal: &WalReader,
    watch_queue: &WatchDispatcher,
) -> Result<(), DefragmentError> {
    let store = Arc::clone(&node.state.load().store);
    let (began, before, errors) = (Instant::now(), store.db_size_bytes(), store.background_errors());
    tracing::info!({ "current-db-size-bytes" } = before, "defragmenting");
    if trigger == Trigger::RequestOrFullDisk {
        wait_for_compacted_history(node, watch_queue);
    }
    let result = flush_and_compact(node, &store, trigger, wal);
    // The caller may disarm the alarm and write at once.
    node.write_space.measure_v3_size(&store);
    let after = store.db_size_bytes();
    if is_over(node) {
        return Err(result.err().filter(|_| !node.shared.is_stopping()).unwrap_or(DefragmentError::Stopping));
    }
    if store.background_errors() > errors {
        return Err(DefragmentError::Compaction);
    }
    result?;
    tracing::info!(
        { "current-db-size-bytes-before" } = before, { "current-db-size-bytes" } = after,
        took = ?began.elapsed(), "finished defragmenting"
    );
    Ok(())
}

fn flush_and_compact(
    node: &Node,
    store: &Store,
    trigger: Trigger,
    wal: &WalReader,
) -> Result<(), DefragmentError> {
    node.content_hashes.finish_running_hash();
    flush(node, store, wal)?;
    let scope = match trigger {
        Trigger::RequestOrFullDisk => SizeScope::Disk,
        Trigger::DeadRows(_) if read_space(node).scope_to_merge().is_none() => return Ok(()),
        Trigger::DeadRows(scope) => scope,
    };
    let mut result = Ok(());
    for &family in scope.families() {
        match compact_column_family(node, store, family)? {
            CompactionOutcome::Compacted => {}
            CompactionOutcome::SnapshotInUse => result = Err(DefragmentError::SnapshotInUse),
            _ => result = result.and(Err(no_room(node, store))),
        }
    }
    result
}

fn flush(node: &Node, store: &Store, wal: &WalReader) -> Result<(), DefragmentError> {
    let dead_bytes = || store.usage().reclaimable_bytes() + store.dead_rows(SizeScope::Quota).removed;
    if node.write_space.is_disk_low() && dead_bytes() >= DEAD_BYTES_MIN {
        wal.remove_spare_segments();
        wait_for_next_plan();
    }
    let is_short = is_short_for_flush(store.disk_space().0, store.unflushed_bytes());
    let mut kept = 0;
    if is_short {
        kept = space_to_keep(node, store)?.ok_or_else(|| no_room(node, store))?;
        store.coalesce_tombstones()?;
    }
    let has_flushed = store.flush_if_fits(kept + RECLAIM_MARGIN_BYTES).inspect_err(|error| {
        // A stopping member flushes by itself, and then cancels this.
        if !is_over(node) {
            node.shared.stop_with_failure(error_chain(error));
        }
    })?;
    if !has_flushed {
        return Err(no_room(node, store));
    }
    if is_short || node.write_space.is_disk_low() {
        wait_for_next_plan();
    }
    Ok(())
}

/// A plan that does not know of freed space lets less be done.
fn wait_for_next_plan() {
    // Reason to sleep: `gc` releases the WAL that a flush has made unnecessary, and `disk` then measures again.
    thread::sleep(monitor::POLL_INTERVAL * 5 / 2);
}

/// As in etcd, history that was compacted earlier must be gone after a defragmentation.
fn wait_for_compacted_history(node: &Node, watch_queue: &WatchDispatcher) {
    let compacted = node.state.load().mvcc.compacted_revision();
    watch_queue.release_history();
    if node.state.load().mvcc.history_start() < compacted {
        tracing::info!(
            { "compact-revision" } = compacted.0,
            "the defragmentation waits for watches that still read compacted history"
        );
    }
    while node.shared.physically_compacted_revision() < compacted && !is_over(node) {
        // Reason to sleep: the pause between two checks of another thread's progress.
        thread::sleep(POLL_INTERVAL);
    }
    // A revision may have been pinned meanwhile.
    watch_queue.release_history();
}

/// The free space that the flush has to leave for the first compaction. `None` if no compaction could follow it.
fn space_to_keep(node: &Node, store: &Store) -> Result<Option<u64>, StoreError> {
    let budget = node.write_space.disk_plan().maintenance_bytes;
    if !node.write_space.disk_plan().defers_flushes
        || store.live_rows_fit_on_disk(Family::Keys, &Span::default(), budget / 4)?
    {
        return Ok(Some(0));
    }
    let [keys, v2] = [Family::Keys, Family::V2]
        .map(|family| store.cheapest_compaction_bytes(family, DEAD_BYTES_MIN, budget));
    let unusable = store.disk_space().0.saturating_sub(budget);
    // A compaction may use half of the free space in any case.
    Ok(keys?.into_iter().chain(v2?).min().map(|bytes| bytes + bytes.min(unusable)))
}

/// Compacts as much of a family as fits.
fn compact_column_family(
    node: &Node,
    store: &Store,
    family: Family,
) -> Result<CompactionOutcome, StoreError> {
    let budget = |may_borrow| {
        node.write_space.disk_plan().defragmentation_bytes(
            store.disk_space().0,
            store.unflushed_bytes(),
            may_borrow,
        )
    };
    let (had_view, mut outcome) = (store.has_read_only_view(), CompactionOutcome::Compacted);
    store.begin_full_compaction();
    for step in store.compaction_steps(family).iter().take_while(|_| !is_over(node)) {
        if !store.has_space_to_compact(family, budget(false)) {
            outcome = compact_live_rows(node, store, family, &|| budget(true))?;
            break;
        }
        store.compact(family, step);
        fail::fail_point!("amid-defragmentation");
    }
    if outcome == CompactionOutcome::Compacted && !had_view {
        store.record_full_compaction(family);
    }
    Ok(outcome)
}

/// For a disk that has no room for a copy of the files. Groups of files that do not overlap need the least space, but
/// concurrent writes can tie them together.
fn compact_live_rows(
    node: &Node,
    store: &Store,
    family: Family,
    budget: &dyn Fn() -> u64,
) -> Result<CompactionOutcome, StoreError> {
    let mut outcome = CompactionOutcome::Compacted;
    let mut steps = store.smallest_compaction_steps(family)?;
    if !steps.is_empty() {
        steps.insert(0, Span::default());
    }
    for step in steps.iter().take_while(|_| !is_over(node)) {
        let result = store.compact_if_fits(family, step, budget)?;
        fail::fail_point!("amid-defragmentation");
        match (result, *step == Span::default()) {
            (CompactionOutcome::SnapshotInUse, _) => return Ok(result),
            (CompactionOutcome::Compacted, true) => break,
            (CompactionOutcome::NoRoom, false) => outcome = result,
            _ => {}
        }
    }
    Ok(outcome)
}
