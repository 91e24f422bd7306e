//! Runs the scans and merges that the [`Policy`] asks for, one at a time, on the thread `space`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use backend::SizeScope;
use parking_lot::Mutex;
use space::{Event, Job, MergeResult, Policy, Reading, Trigger};
use stdx::error_chain;
use telemetry::Histogram;
use tokio::sync::oneshot;
use wal::WalReader;

use crate::space::disk_state::DiskState;
use crate::space::merge::{DefragmentError, Merge, ResumePoint};
use crate::space::quota_state::QuotaState;
use crate::state::replicated::ReplicatedStateCell;
use crate::state::status::SharedStatus;

/// A paced scan pauses for this many times as long as it has worked, so it takes a quarter of a core or of the disk.
const PAUSE_FACTOR: u32 = 3;
/// It pauses at most this long at a time. It also waits this long after a start, until the member knows how much of its log is committed.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// It stops pausing when clients have written this fraction of the database since it began.
const OVERTAKEN_DIVISOR: u64 = 40;
/// How often a scan checks whether the applier has caught up.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(5);

type Reply = oneshot::Sender<Result<(), Arc<DefragmentError>>>;

/// Takes the requests of operators.
#[derive(Default)]
pub(crate) struct Defragmenter {
    requests: Mutex<Vec<Reply>>,
    is_running: AtomicBool,
}

impl Defragmenter {
    /// Asks for a defragmentation that begins after this call. It also runs if the caller stops waiting.
    pub(crate) fn request(&self, disk: &DiskState) -> oneshot::Receiver<Result<(), Arc<DefragmentError>>> {
        let ((reply, result), mut requests) = (oneshot::channel(), self.requests.lock());
        requests.retain(|reply| !reply.is_closed());
        requests.push(reply);
        disk.readings.request();
        result
    }

    /// Whether a defragmentation is running, also an automatic one.
    pub(crate) fn is_running(&self) -> bool {
        self.is_running.load(Ordering::Relaxed)
    }
}

/// The parts of a member that the jobs use.
pub(crate) struct WorkerContext {
    pub(crate) state: Arc<ReplicatedStateCell>,
    pub(crate) shared: Arc<SharedStatus>,
    pub(crate) disk: Arc<DiskState>,
    pub(crate) quota: Arc<QuotaState>,
    pub(crate) defragmenter: Arc<Defragmenter>,
    pub(crate) wal: WalReader,
    pub(crate) defragment_seconds: Histogram,
    /// Returns when the history that is compacted now has been removed, or the member stops.
    pub(crate) await_compacted_history: Box<dyn Fn() + Send>,
    /// Returns when the corruption check holds no dead rows.
    pub(crate) finish_running_hash: Box<dyn Fn() + Send>,
}

impl WorkerContext {
    pub(super) fn has_ended(&self) -> bool {
        self.shared.is_stopping()
            || self.shared.has_failed_or_was_removed()
            || self.shared.lost_directory().is_some()
    }
}

/// Runs until the member stops.
pub(crate) fn run(context: &WorkerContext) {
    let (policy, readings) = (Policy::new(Instant::now()), &context.disk.readings);
    let mut worker = Worker { context, policy, replies: Vec::new(), resume_at: None, was_deferred: false };
    let mut next = readings.fresh();
    while let Some(reading) = next.filter(|_| !context.has_ended()) {
        let mut job = worker.decide(&reading);
        let is_idle = job.is_none();
        if let Some(Job::Scan(scope)) = job {
            job = worker.scan(scope);
        }
        if let Some(Job::Merge(trigger)) = job {
            worker.merge(trigger);
        }
        next = if is_idle { readings.after(reading.sequence, None) } else { readings.fresh() };
    }
}

struct Worker<'a> {
    context: &'a WorkerContext,
    policy: Policy,
    /// Those who wait for the requested defragmentation.
    replies: Vec<Reply>,
    resume_at: Option<ResumePoint>,
    was_deferred: bool,
}

impl Worker<'_> {
    fn decide(&mut self, reading: &Reading) -> Option<Job> {
        let (now, requests) =
            (Instant::now(), std::mem::take(&mut *self.context.defragmenter.requests.lock()));
        if !requests.is_empty() {
            self.replies.retain(|reply| !reply.is_closed());
            self.replies.extend(requests);
            self.policy.step(now, Event::Requested);
        }
        let job = self.policy.step(now, Event::Measured(reading));
        self.context.quota.set_reclaiming(self.policy.is_reclaiming());
        job
    }

    /// Returns the merge that has ended it.
    fn scan(&mut self, scope: SizeScope) -> Option<Job> {
        let (context, replicated) = (self.context, self.context.state.load_full());
        let (store, shared, readings) = (&replicated.store, &context.shared, &context.disk.readings);
        let (began, overtaken) =
            (Instant::now(), store.written_bytes() + store.size_bytes() / OVERTAKEN_DIVISOR);
        let is_current = || !context.has_ended() && context.state.load().generation == replicated.generation;
        let (mut resumed, mut merge) = (began, None);
        let result = store.scan_dead_rows(scope, &mut || {
            let mut reading = readings.latest();
            let is_paced = store.written_bytes() < overtaken && !reading.is_urgent();
            let pause =
                if is_paced { PAUSE_MAX.min(resumed.elapsed() * PAUSE_FACTOR) } else { Duration::ZERO };
            let pause_end = Instant::now() + pause.max(PAUSE_MAX.saturating_sub(shared.uptime()));
            let mut committed = None;
            while merge.is_none() && is_current() {
                merge = self.decide(&reading);
                resumed = Instant::now();
                // A large entry, also one that a start replays, needs the memory that the scan takes for the indexes of long keys.
                if resumed >= pause_end
                    && shared.applied_index() >= *committed.get_or_insert(shared.commit_index())
                {
                    return merge.is_none();
                }
                let deadline = if resumed < pause_end { pause_end } else { resumed + PROGRESS_INTERVAL };
                let Some(next) = readings.after(reading.sequence, Some(deadline)) else { break };
                reading = next;
            }
            false
        });
        match result {
            Ok(()) => {
                let rows = store.dead_rows(scope);
                tracing::debug!(bytes = rows.total, { "removed-bytes" } = rows.measured, took = ?began.elapsed(), "measured the size in use");
            }
            Err(error) if is_current() => shared.stop_with_failure(error_chain(&error)),
            // Its files may be gone.
            Err(_) => {}
        }
        self.policy.step(Instant::now(), Event::ScanEnded);
        merge
    }

    fn merge(&mut self, trigger: Trigger) {
        let (context, replicated) = (self.context, &self.context.state.load_full());
        let mut merge =
            Merge { context, policy: &mut self.policy, replicated, trigger, resume_at: &mut self.resume_at };
        let result = merge.is_deferred().and_then(|is_deferred| match trigger {
            _ if is_deferred => Ok(false),
            Trigger::V2Budget => merge.compact_v2(),
            _ => {
                let began = Instant::now();
                context.defragmenter.is_running.store(true, Ordering::Relaxed);
                let result = merge.defragment();
                context.defragmenter.is_running.store(false, Ordering::Relaxed);
                context.defragment_seconds.record(began.elapsed());
                result
            }
        });
        let ended = match &result {
            Ok(true) => MergeResult::Done,
            Ok(false) => MergeResult::Deferred,
            Err(DefragmentError::NoRoom { .. }) => MergeResult::NoRoom,
            Err(_) => MergeResult::Failed,
        };
        self.policy.step(Instant::now(), Event::MergeEnded(ended));
        let was_deferred = std::mem::replace(&mut self.was_deferred, ended == MergeResult::Deferred);
        match &result {
            Ok(false) if !was_deferred => tracing::info!(
                "the defragmentation waits, because the disk has no room for it beside a snapshot or the writes of clients"
            ),
            Err(error) => tracing::warn!(reason = error_chain(error), "the defragmentation did not finish"),
            Ok(_) => {}
        }
        if trigger == Trigger::Request && !self.was_deferred {
            // The caller may write at once, for which the plan must know of the freed space.
            context.disk.readings.fresh();
            let result = result.map(drop).map_err(Arc::new);
            // A caller may have left.
            self.replies.drain(..).for_each(|reply| drop(reply.send(result.clone())));
        }
    }
}
