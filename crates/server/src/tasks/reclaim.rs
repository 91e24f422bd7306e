//! Carries out the [schedule](crate::space::reclaim_schedule) for dead rows. The thread `gc` drives it, and waits for no scan.

use std::io;
use std::sync::{Arc, Weak};
use std::thread::{self, Builder, JoinHandle};
use std::time::{Duration, Instant};

use stdx::error_chain;
use store::{SizeScope, Store};
use telemetry::Histogram;

use crate::node::Node;
use crate::space::reclaim_schedule::{ReclaimSchedule, ReclaimStep};
use crate::tasks::defragment::Defragmenter;
use crate::tasks::defragment_steps::{Trigger, is_over, read_space};

/// A paced scan pauses for this many times as long as it has worked, so it takes a quarter of a core or of the disk,
const PAUSE_FACTOR: u32 = 3;
/// but at most this long at a time, because a stop waits for it.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// It stops pausing when clients have written this fraction of the database since it began.
const OVERTAKEN_DIVISOR: u64 = 40;
/// A member needs a moment after its start to learn how much of its log is committed.
const START_DELAY: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(super) struct Reclaimer {
    schedule: ReclaimSchedule,
    /// The database that the schedule is about, which a snapshot replaces.
    store: Weak<Store>,
    scan: Option<JoinHandle<()>>,
}

impl Reclaimer {
    pub(super) fn new() -> Self {
        Self { schedule: ReclaimSchedule::new(Instant::now()), store: Weak::new(), scan: None }
    }

    /// Starts a scan or a merge, if one is due.
    pub(super) fn poll(
        &mut self,
        node: &Arc<Node>,
        defragmenter: &Arc<Defragmenter>,
        seconds: &Histogram,
    ) -> io::Result<()> {
        let is_scanning = self.scan.as_ref().is_some_and(|scan| !scan.is_finished());
        let Some(last) = defragmenter.last_result().filter(|_| !has_ended(node)) else {
            return Ok(());
        };
        let (store, now) = (Arc::clone(&node.state.load().store), Instant::now());
        if !std::mem::replace(&mut self.store, Arc::downgrade(&store)).ptr_eq(&self.store) {
            self.schedule = ReclaimSchedule::new(now);
        }
        let reading = read_space(node);
        let step = self.schedule.next_step(now, &reading, last, is_scanning);
        node.write_space.set_reclaiming(is_scanning || step.is_some());
        match step {
            None => {}
            Some(ReclaimStep::Merge(scope)) => {
                let trigger =
                    if reading.is_disk_low { Trigger::RequestOrFullDisk } else { Trigger::DeadRows(scope) };
                defragmenter.start(node, trigger, seconds.clone())?;
            }
            Some(ReclaimStep::Scan(scope)) => {
                let (node, defragmenter) = (Arc::clone(node), Arc::clone(defragmenter));
                let thread = Builder::new().name("space-scan".to_owned());
                self.scan = Some(thread.spawn(move || scan(&node, &store, scope, &defragmenter))?);
            }
        }
        Ok(())
    }

    /// Waits for the scan, which ends soon when the member stops.
    pub(super) fn join(&mut self) {
        // A panic was reported by its thread.
        drop(self.scan.take().map(JoinHandle::join));
    }
}

fn has_ended(node: &Node) -> bool {
    is_over(node) || node.shared.lost_directory().is_some()
}

fn scan(node: &Node, store: &Arc<Store>, scope: SizeScope, defragmenter: &Defragmenter) {
    let (began, overtaken) = (Instant::now(), store.written_bytes() + store.size_bytes() / OVERTAKEN_DIVISOR);
    let is_current = || !has_ended(node) && Arc::ptr_eq(store, &node.state.load().store);
    let mut resumed = began;
    let result = store.scan_dead_rows(scope, &mut || {
        if store.written_bytes() < overtaken && !read_space(node).is_urgent() {
            // Reason to sleep: clients get the core and the disk.
            thread::sleep(PAUSE_MAX.min(resumed.elapsed() * PAUSE_FACTOR));
        }
        // A large entry, also one that a start replays, needs the memory that the scan takes for the indexes of long keys.
        let wait_until = |is_done: &dyn Fn() -> bool| {
            while !is_done() && is_current() {
                // Reason to sleep: the pause between two checks of the applier's progress.
                thread::sleep(POLL_INTERVAL);
            }
        };
        wait_until(&|| node.shared.uptime() >= START_DELAY);
        let committed = node.shared.commit_index();
        wait_until(&|| node.shared.applied_index() >= committed);
        resumed = Instant::now();
        is_current() && !defragmenter.is_running()
    });
    match result {
        Ok(()) => {
            let rows = store.dead_rows(scope);
            tracing::debug!(bytes = rows.total, { "removed-bytes" } = rows.measured, took = ?began.elapsed(), "measured the size in use");
        }
        Err(error) if is_current() => node.shared.stop_with_failure(error_chain(&error)),
        // Its files may be gone.
        Err(_) => {}
    }
}
