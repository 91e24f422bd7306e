//! Runs [defragmentations](super::defragment_steps) in the background, at most one at a time. The compaction for the budget of
//! v2 takes turns with them.

use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::Instant;

use parking_lot::Mutex;
use stdx::error_chain;
use store::Family;
use telemetry::Histogram;
use tokio::sync::watch;
use wal::WalReader;

use crate::node::Node;
use crate::space::reclaim_schedule::MergeResult;
use crate::tasks::defragment_steps::{DefragmentError, Trigger, compact_v2, is_over, run};
use crate::watch::dispatcher::WatchDispatcher;

/// Runs defragmentations, and knows whether one is running.
pub(crate) struct Defragmenter {
    /// The result of the last run, or `None` during a run.
    result: watch::Sender<Option<Result<(), Arc<DefragmentError>>>>,
    thread: Mutex<Option<JoinHandle<()>>>,
    /// That of the last run.
    trigger: Mutex<Trigger>,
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
            trigger: Mutex::new(Trigger::RequestOrFullDisk),
            v2_thread: Mutex::default(),
            wal,
            watch_queue,
        }
    }

    /// Whether a defragmentation is running.
    pub(crate) fn is_running(&self) -> bool {
        self.result.borrow().is_none()
    }

    /// How the last defragmentation has ended. `None` while one is running.
    pub(super) fn last_result(&self) -> Option<MergeResult> {
        Some(match self.result.borrow().as_ref()? {
            Ok(()) => MergeResult::Done,
            Err(error) if matches!(**error, DefragmentError::NoRoom { .. }) => MergeResult::NoRoom,
            Err(_) => MergeResult::Failed,
        })
    }

    /// Starts a defragmentation, unless the member stops or one is running. Returns `false` if that one does less.
    pub(crate) fn start(
        self: &Arc<Self>,
        node: &Arc<Node>,
        trigger: Trigger,
        seconds: Histogram,
    ) -> std::io::Result<bool> {
        let mut thread = self.thread.lock();
        if node.shared.is_stopping() {
            return Ok(true);
        }
        if self.result.send_replace(None).is_none() {
            return Ok(*self.trigger.lock() == trigger);
        }
        *self.trigger.lock() = trigger;
        let (node, this) = (Arc::clone(node), Arc::clone(self));
        let spawned = Builder::new().name("defragment".to_owned()).spawn(move || {
            join_thread(&this.v2_thread);
            let began = Instant::now();
            let result = run(&node, trigger, &this.wal, &this.watch_queue);
            if let Err(error) = &result {
                tracing::warn!(reason = error_chain(error), "the defragmentation did not finish");
            }
            seconds.record(began.elapsed());
            this.result.send_replace(Some(result.map_err(Arc::new)));
        });
        if let Err(error) = &spawned {
            self.result.send_replace(Some(Err(Arc::new(DefragmentError::Thread(error.kind())))));
        }
        *thread = Some(spawned?);
        Ok(true)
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
        let fits = !space.is_disk_low() && store.has_space_to_compact(Family::V2, room);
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
    pub(crate) async fn wait(&self) -> Result<(), Arc<DefragmentError>> {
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
