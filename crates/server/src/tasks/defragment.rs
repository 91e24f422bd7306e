//! Defragmentation: returns unused space to the file system, on request or after a large compaction. It runs in the
//! background, at most once at a time.
//!
//! INVARIANT: a step runs only if what it writes fits on the disk.

use std::sync::Arc;
use std::thread;
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use stdx::error_chain;
use store::{Family, Store, StoreError};
use telemetry::Histogram;
use tokio::sync::watch;
use wal::WalReader;

use crate::node::Node;
use crate::tasks::quota;

/// The polling interval while compacted history is being removed.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Removed rows of fewer bytes are not worth reclaiming, nor worth the last free space of a disk.
pub(crate) const DEAD_BYTES_MIN: u64 = 1 << 20;

/// Runs defragmentations, and knows whether one is running.
pub(crate) struct Defragmenter {
    /// The result of the last run, or `None` during a run.
    result: watch::Sender<Option<Result<(), String>>>,
    thread: Mutex<Option<JoinHandle<()>>>,
    wal: WalReader,
}

impl Defragmenter {
    pub(crate) fn new(wal: WalReader) -> Self {
        Self { result: watch::Sender::new(Some(Ok(()))), thread: Mutex::default(), wal }
    }

    /// Whether a defragmentation is running.
    pub(crate) fn is_running(&self) -> bool {
        self.result.borrow().is_none()
    }

    /// Starts a defragmentation. If one is already running, it serves both callers.
    pub(crate) fn start(self: &Arc<Self>, node: &Arc<Node>, seconds: Histogram) -> std::io::Result<()> {
        let mut thread = self.thread.lock();
        if node.shared.is_stopping() || self.result.send_replace(None).is_none() {
            return Ok(());
        }
        let (node, this) = (Arc::clone(node), Arc::clone(self));
        let spawned = Builder::new().name("defragment".to_owned()).spawn(move || {
            let began = Instant::now();
            let result = run(&node, &this.wal);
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

    /// Waits until no defragmentation is running, and returns the result of the last one.
    pub(crate) async fn wait(&self) -> Result<(), String> {
        // The sender lives as long as `self`.
        let mut result = self.result.subscribe();
        result.wait_for(Option::is_some).await.ok().and_then(|result| result.clone()).unwrap_or(Ok(()))
    }

    /// Waits for the thread. When the member stops, the thread ends after its current step.
    pub(crate) fn join(&self) {
        if let Some(thread) = self.thread.lock().take() {
            // A panic was reported by its thread, and there is no result to keep.
            let _ = thread.join();
        }
    }
}

fn run(node: &Node, wal: &WalReader) -> Result<(), String> {
    let is_over = || node.shared.is_stopping() || node.shared.has_failed_or_was_removed();
    let store = Arc::clone(&node.state.load().store);
    let (began, before) = (Instant::now(), store.db_size_bytes());
    tracing::info!({ "current-db-size-bytes" } = before, "defragmenting");
    // As in etcd, history that was compacted earlier must be gone afterwards.
    let compacted = node.state.load().mvcc.compacted_revision();
    while node.shared.physically_compacted_revision() < compacted && !is_over() {
        // Reason to sleep: the pause between two checks of another thread's progress.
        thread::sleep(POLL_INTERVAL);
    }
    if node.write_space.is_disk_low() && store.usage().reclaimable_bytes() >= DEAD_BYTES_MIN {
        wal.remove_spare_segments();
        // Reason to sleep: the next check of the disk finds the space. Without it, less is done.
        thread::sleep(2 * quota::POLL_INTERVAL);
    }
    node.write_space.reserve_flush(&store)?;
    let errors = store.background_errors();
    if let Err(error) = store.flush() {
        // A stopping member flushes by itself, and then cancels this.
        if !is_over() {
            node.shared.stop_with_failure(error_chain(&error));
        }
        return Err(error_chain(&error));
    }
    if node.write_space.is_disk_low() {
        // Reason to sleep: the next check of the disk finds what the flush really took, which is less than reserved.
        thread::sleep(2 * quota::POLL_INTERVAL);
    }
    let mut is_complete = true;
    for family in Family::ALL {
        is_complete &=
            compact_column_family(node, &store, family, is_over).map_err(|error| error_chain(&error))?;
    }
    if is_over() {
        return Err("the member is stopping".to_owned());
    }
    if store.background_errors() > errors {
        return Err("the database could not rewrite its files: check the disk".to_owned());
    }
    if !is_complete {
        return Err("the disk has no room for a copy of the remaining keys: free some space, or delete and compact more"
            .to_owned());
    }
    let after = node.write_space.measure_v3_size(&store);
    tracing::info!(
        { "current-db-size-bytes-before" } = before, { "current-db-size-bytes" } = after,
        took = ?began.elapsed(), "finished defragmenting"
    );
    Ok(())
}

/// Compacts a family step by step. Returns `false` if there was no space for some step.
fn compact_column_family(
    node: &Node,
    store: &Store,
    family: Family,
    is_over: impl Fn() -> bool,
) -> Result<bool, StoreError> {
    let has_space = || store.has_space_to_compact(family, node.write_space.maintenance_budget_bytes());
    let had_space = has_space();
    let steps =
        if had_space { store.compaction_steps(family) } else { store.smallest_compaction_steps(family)? };
    let mut is_complete = true;
    for step in steps.iter().take_while(|_| !is_over()) {
        if has_space()
            || !had_space
                && store.live_rows_fit_on_disk(family, step, node.write_space.maintenance_budget_bytes())?
        {
            store.compact(family, step);
            fail::fail_point!("amid-defragmentation");
        } else {
            is_complete = false;
        }
    }
    Ok(is_complete)
}
