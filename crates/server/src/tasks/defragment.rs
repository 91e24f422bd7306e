//! Defragmentation: returns unused space to the file system, on request or after a large compaction. It runs in the
//! background, at most once at a time. The compaction for the budget of v2 takes turns with it.
//!
//! INVARIANT: a step runs only if what it writes fits on the disk.

use std::sync::Arc;
use std::thread;
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use stdx::error_chain;
use store::{Family, Span, Store, StoreError};
use telemetry::Histogram;
use tokio::sync::watch;
use wal::WalReader;

use crate::disk::plan::RECLAIM_MARGIN_BYTES;
use crate::node::Node;
use crate::tasks::quota;
use crate::watch::dispatcher::WatchDispatcher;

/// The polling interval while compacted history is being removed.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Removed rows of fewer bytes are not worth reclaiming, nor worth the last free space of a disk.
pub(crate) const DEAD_BYTES_MIN: u64 = 1 << 20;
/// Space is short for a flush if it is less than this many times the unflushed rows.
const AMPLE_SPACE_FACTOR: u64 = 8;
const NO_ROOM_MESSAGE: &str = "the disk has no room for a copy of the remaining keys: free some space, or delete and compact more; \
     the keys of the last deletion also remain until a later revision is compacted, so put any key with an empty value, \
     and compact again";

/// Runs defragmentations, and knows whether one is running.
pub(crate) struct Defragmenter {
    /// The result of the last run, or `None` during a run.
    result: watch::Sender<Option<Result<(), String>>>,
    thread: Mutex<Option<JoinHandle<()>>>,
    /// Returns whether it has compacted all files.
    v2_thread: Mutex<Option<JoinHandle<bool>>>,
    wal: WalReader,
    watch_queue: Arc<WatchDispatcher>,
}

impl Defragmenter {
    pub(crate) fn new(wal: WalReader, watch_queue: Arc<WatchDispatcher>) -> Self {
        Self {
            result: watch::Sender::new(Some(Ok(()))),
            thread: Mutex::default(),
            v2_thread: Mutex::default(),
            wal,
            watch_queue,
        }
    }

    /// Whether a defragmentation is running.
    pub(crate) fn is_running(&self) -> bool {
        self.result.borrow().is_none()
    }

    /// Whether the last defragmentation did not finish.
    pub(crate) fn has_failed(&self) -> bool {
        matches!(*self.result.borrow(), Some(Err(_)))
    }

    /// Starts a defragmentation. If one is already running, it serves both callers.
    pub(crate) fn start(self: &Arc<Self>, node: &Arc<Node>, seconds: Histogram) -> std::io::Result<()> {
        let mut thread = self.thread.lock();
        if node.shared.is_stopping() || self.result.send_replace(None).is_none() {
            return Ok(());
        }
        let (node, this) = (Arc::clone(node), Arc::clone(self));
        let spawned = Builder::new().name("defragment".to_owned()).spawn(move || {
            join_thread(&this.v2_thread);
            let began = Instant::now();
            let result = run(&node, &this.wal, &this.watch_queue);
            if let Err(reason) = &result {
                tracing::warn!(reason, "the defragmentation did not finish");
            }
            seconds.record(began.elapsed());
            this.result.send_replace(Some(result));
        });
        if let Err(error) = &spawned {
            self.result.send_replace(Some(Err(error.to_string())));
        }
        *thread = Some(spawned?);
        Ok(())
    }

    /// Whether neither a defragmentation nor a compaction of v2 is running.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_running() && self.v2_thread.lock().as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Whether the last compaction of v2 has run out of space. Each is reported once. Call it while [`Self::is_idle`].
    pub(crate) fn take_incomplete_v2_compaction(&self) -> bool {
        join_thread(&self.v2_thread) == Some(false)
    }

    /// Starts to compact the files of v2, if nothing else runs and the disk has room. Returns whether it has.
    pub(crate) fn start_v2_compaction(&self, node: &Arc<Node>) -> std::io::Result<bool> {
        let (space, store) = (&node.write_space, Arc::clone(&node.state.load().store));
        let room = space.disk_plan().maintenance_bytes.saturating_sub(store.unflushed_bytes());
        let fits = !space.is_disk_low()
            && space.check_flush_fits_disk(&store).is_ok()
            && store.has_space_to_compact(Family::V2, room);
        let _starting = self.thread.lock();
        if !fits || node.shared.is_stopping() || !self.is_idle() {
            return Ok(false);
        }
        let node = Arc::clone(node);
        let thread = Builder::new().name("compact-v2".to_owned()).spawn(move || {
            compact_v2(&node, &store).unwrap_or_else(|error| {
                // A stopping member cancels the flush.
                if !is_over(&node) {
                    node.shared.stop_with_failure(error_chain(&error));
                }
                false
            })
        })?;
        *self.v2_thread.lock() = Some(thread);
        Ok(true)
    }

    /// Waits until no defragmentation is running, and returns the result of the last one.
    pub(crate) async fn wait(&self) -> Result<(), String> {
        // The sender lives as long as `self`.
        let mut result = self.result.subscribe();
        result.wait_for(Option::is_some).await.ok().and_then(|result| result.clone()).unwrap_or(Ok(()))
    }

    /// Waits for the threads. When the member stops, they end after their current step.
    pub(crate) fn join(&self) {
        join_thread(&self.thread);
        join_thread(&self.v2_thread);
    }
}

fn join_thread<T>(slot: &Mutex<Option<JoinHandle<T>>>) -> Option<T> {
    let thread = slot.lock().take();
    // A panic was reported by its thread.
    thread?.join().ok()
}

fn is_over(node: &Node) -> bool {
    node.shared.is_stopping() || node.shared.has_failed_or_was_removed()
}

fn compact_v2(node: &Node, store: &Store) -> Result<bool, StoreError> {
    let (began, before) = (Instant::now(), store.family_bytes(Family::V2));
    node.content_hashes.finish_running_hash();
    // All families are flushed together, or a crash would leave v2 ahead of the applied index.
    let is_complete =
        store.flush_if_fits(Store::FLUSH_MARGIN_BYTES)? && compact_column_family(node, store, Family::V2)?;
    if is_complete {
        node.write_space.record_v2_compaction(&node.state.load());
        tracing::info!(
            { "bytes-before" } = before, bytes = store.family_bytes(Family::V2), took = ?began.elapsed(),
            "compacted the files of v2"
        );
    }
    Ok(is_complete)
}

fn run(node: &Node, wal: &WalReader, watch_queue: &WatchDispatcher) -> Result<(), String> {
    let store = Arc::clone(&node.state.load().store);
    let (began, before) = (Instant::now(), store.db_size_bytes());
    tracing::info!({ "current-db-size-bytes" } = before, "defragmenting");
    wait_for_compacted_history(node, watch_queue);
    node.content_hashes.finish_running_hash();
    if node.write_space.is_disk_low() && store.usage().reclaimable_bytes() >= DEAD_BYTES_MIN {
        wal.remove_spare_segments();
        // Reason to sleep: the next check of the disk finds the space. Without it, less is done.
        thread::sleep(2 * quota::POLL_INTERVAL);
    }
    let is_short = store.unflushed_bytes() > DEAD_BYTES_MIN.max(store.disk_space().0 / AMPLE_SPACE_FACTOR);
    let mut kept = 0;
    if is_short {
        kept = space_to_keep(node, &store).map_err(|error| error_chain(&error))?.ok_or(NO_ROOM_MESSAGE)?;
        store.coalesce_tombstones().map_err(|error| error_chain(&error))?;
    }
    let errors = store.background_errors();
    match store.flush_if_fits(kept + RECLAIM_MARGIN_BYTES) {
        Ok(true) => {}
        Ok(false) => return Err(NO_ROOM_MESSAGE.to_owned()),
        Err(error) => {
            // A stopping member flushes by itself, and then cancels this.
            if !is_over(node) {
                node.shared.stop_with_failure(error_chain(&error));
            }
            return Err(error_chain(&error));
        }
    }
    if is_short || node.write_space.is_disk_low() {
        // Reason to sleep: `gc` releases the WAL that the flush has made unnecessary, and then measures the disk again.
        thread::sleep(2 * quota::POLL_INTERVAL);
    }
    let mut is_complete = true;
    for family in Family::ALL {
        is_complete &= compact_column_family(node, &store, family).map_err(|error| error_chain(&error))?;
    }
    if is_over(node) {
        return Err("the member is stopping".to_owned());
    }
    if store.background_errors() > errors {
        return Err("the database could not rewrite its files: check the disk".to_owned());
    }
    if !is_complete {
        return Err(NO_ROOM_MESSAGE.to_owned());
    }
    let after = node.write_space.measure_v3_size(&store);
    tracing::info!(
        { "current-db-size-bytes-before" } = before, { "current-db-size-bytes" } = after,
        took = ?began.elapsed(), "finished defragmenting"
    );
    Ok(())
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

/// Compacts a family step by step. Returns `false` if there was no space for some step.
fn compact_column_family(node: &Node, store: &Store, family: Family) -> Result<bool, StoreError> {
    // A step begins with a flush of what was written since the last one.
    let room = || store.disk_space().0.saturating_sub(store.unflushed_bytes() + RECLAIM_MARGIN_BYTES);
    let budget = || node.write_space.disk_plan().maintenance_bytes.min(room());
    let has_space = || store.has_space_to_compact(family, budget());
    let had_space = has_space();
    let steps =
        if had_space { store.compaction_steps(family) } else { store.smallest_compaction_steps(family)? };
    let mut is_complete = true;
    for step in steps.iter().take_while(|_| !is_over(node)) {
        if has_space()
            || !had_space
                && !store.has_read_only_view()
                && store.live_rows_fit_on_disk(family, step, budget())?
                && room() > 0
        {
            store.compact(family, step);
            fail::fail_point!("amid-defragmentation");
        } else {
            is_complete = false;
        }
    }
    Ok(is_complete)
}
