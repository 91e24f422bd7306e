//! The state that a member's threads share: positions, leadership, and whether the member has failed.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use datadir::RecoveryFile;
use lifecycle::Successor;
use lifecycle::decision::{RefuseReason, Verdict};
use raft_node::{RaftState, Role};
use tokio::sync::watch;
use types::{Index, MemberId, Revision, Term};

use crate::metrics::v2_stats::V2StatsCounters;

/// The WAL is kept for the archive up to this many bytes. Then the archive gets a gap, and the member continues.
const UNARCHIVED_BYTES_MAX: u64 = 1 << 30;

/// Why a member no longer takes part in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// It has failed, for this reason.
    Failed(String),
    /// It was removed from the cluster.
    Removed,
}

/// Why a member has stopped. The public [`StopReason`] has only a text for most of these.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StopCause {
    Failure(String),
    /// It has installed a snapshot without loading it.
    Snapshot,
    /// It has written the plan of a recovery.
    Recovery,
    /// It was removed, or must not use its data again.
    Fenced(Verdict),
    /// Its next start waits to join a recovered cluster.
    Superseded(Verdict),
    LostDirectory,
}

impl StopCause {
    pub(crate) fn reason(&self) -> StopReason {
        StopReason::Failed(match self {
            Self::Failure(reason) => reason.clone(),
            Self::Snapshot => "the next start loads the snapshot".to_owned(),
            Self::Recovery => "the next start recovers the cluster".to_owned(),
            Self::Fenced(Verdict::Removed | Verdict::Replaced) => return StopReason::Removed,
            Self::Fenced(verdict) | Self::Superseded(verdict) => RefuseReason::Fenced(*verdict).to_string(),
            Self::LostDirectory => "the data directory is gone".to_owned(),
        })
    }
}

/// etcd's message for a removed member.
pub(crate) const REMOVED_MESSAGE: &str = "the member has been permanently removed from the cluster";

impl std::fmt::Display for StopReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Failed(reason) => reason,
            Self::Removed => REMOVED_MESSAGE,
        })
    }
}

/// Values that any thread can read. Each is a copy, written by the component that owns the original.
pub(crate) struct SharedStatus {
    // `None` if the data is in memory, as in tests.
    member_dir: Option<PathBuf>,
    lost_directory: OnceLock<String>,
    /// Gets the verdict.
    pub(crate) audit: OnceLock<Arc<audit::AuditLog>>,
    applied_index: Arc<AtomicU64>,
    term: AtomicU64,
    leader: AtomicU64,
    commit_index: AtomicU64,
    is_leader: AtomicBool,
    is_confirmed_leader: AtomicBool,
    /// See [`Self::wake_lease_thread`].
    pub(crate) lease_thread: OnceLock<std::thread::Thread>,
    /// Whether it has begun to serve clients.
    pub(crate) is_ready: AtomicBool,
    /// See [`Self::is_cut_off`].
    pub(crate) cut_off: watch::Sender<bool>,
    /// Whether its peers go on with other data. It counts only without a leader.
    pub(crate) outdated: AtomicBool,
    /// See [`lifecycle::state_machine::RunAction::SetVerdictPending`].
    pub(crate) is_verdict_pending: AtomicBool,
    corrupt: AtomicBool,
    initial_check_done: AtomicBool,
    removed: AtomicBool,
    leader_changes: AtomicU64,
    started: Instant,
    leader_lost_at: parking_lot::Mutex<Option<Instant>>,
    // When the current leader was first known, in ms since `started`.
    elected_ms: AtomicU64,
    applied_wal_bytes: AtomicU64,
    wal_released_index: AtomicU64,
    // All ones if there is no archive.
    archived_index: AtomicU64,
    /// Bytes of WAL applied since the start that are certainly in the archive.
    archived_bytes: AtomicU64,
    stop_cause: watch::Sender<Option<StopCause>>,
    wait_stopping: watch::Sender<bool>,
    // The same as `leader`, for tasks that wait for a change.
    leader_watch: watch::Sender<MemberId>,
    wait_physical_compaction: watch::Sender<Revision>,
    pub(crate) v2_stats: V2StatsCounters,
}

impl SharedStatus {
    /// `stored` is what Raft has read from the WAL. Other threads look at the status before Raft has taken its first step, and
    /// must not take the log for replayed.
    pub(crate) fn new(applied: Index, stored: RaftState) -> Self {
        Self {
            member_dir: None,
            lost_directory: OnceLock::new(),
            audit: OnceLock::new(),
            applied_index: Arc::new(AtomicU64::new(applied.0)),
            term: AtomicU64::new(stored.term.0),
            leader: AtomicU64::new(0),
            commit_index: AtomicU64::new(stored.commit.0),
            is_leader: AtomicBool::new(false),
            is_confirmed_leader: AtomicBool::new(false),
            lease_thread: OnceLock::new(),
            is_ready: AtomicBool::new(false),
            cut_off: watch::Sender::new(false),
            outdated: AtomicBool::new(false),
            is_verdict_pending: AtomicBool::new(false),
            corrupt: AtomicBool::new(false),
            initial_check_done: AtomicBool::new(false),
            removed: AtomicBool::new(false),
            leader_changes: AtomicU64::new(0),
            leader_lost_at: parking_lot::Mutex::default(),
            started: Instant::now(),
            elected_ms: AtomicU64::new(0),
            applied_wal_bytes: AtomicU64::new(0),
            wal_released_index: AtomicU64::new(0),
            archived_index: AtomicU64::new(u64::MAX),
            archived_bytes: AtomicU64::new(0),
            stop_cause: watch::Sender::new(None),
            wait_stopping: watch::Sender::new(false),
            leader_watch: watch::Sender::new(MemberId(0)),
            wait_physical_compaction: watch::Sender::new(Revision::default()),
            v2_stats: V2StatsCounters::default(),
        }
    }

    pub(crate) fn with_member_dir(self, member_dir: Option<PathBuf>) -> Self {
        Self { member_dir, ..self }
    }

    /// The directory `member` of the data directory.
    pub(crate) fn member_dir(&self) -> Option<&Path> {
        self.member_dir.as_deref()
    }

    /// What to tell the operator, if the files of this member were deleted.
    pub(crate) fn lost_directory(&self) -> Option<&str> {
        self.lost_directory.get().map(String::as_str)
    }

    /// Stops the member, because `path` is gone.
    pub(crate) fn stop_for_lost_directory(&self, path: &Path) {
        self.lost_directory.get_or_init(|| {
            let reason = "kvorum: the data of this member was deleted or replaced on its disk, so it serves no clients; do not \
                          restart it before you have run `kvorumctl snapshot save` at it, because it may have the last copy; see \
                          A deleted data directory in docs/operations/failures.md";
            tracing::error!(path = %path.display(), reason, "the data directory is gone");
            reason.to_owned()
        });
        self.stop(StopCause::LostDirectory);
    }

    /// Whether it has failed or was removed, and what it has in memory must not be read any more.
    pub(crate) fn is_unreadable(&self) -> bool {
        self.has_failed_or_was_removed() && self.lost_directory().is_none()
    }

    /// The applied index, shared with consensus.
    pub(crate) fn shared_applied_index(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.applied_index)
    }

    pub(crate) fn applied_index(&self) -> Index {
        Index(self.applied_index.load(Ordering::Acquire))
    }

    /// Called when the effects are visible to readers.
    pub(crate) fn set_applied_index(&self, index: Index, bytes: u64) {
        self.applied_wal_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.applied_index.store(index.0, Ordering::Release);
    }

    /// Bytes of WAL applied since the start.
    pub(crate) fn applied_wal_bytes(&self) -> u64 {
        self.applied_wal_bytes.load(Ordering::Relaxed)
    }

    /// The last log entry that was deleted since the start.
    pub(crate) fn wal_released_index(&self) -> Index {
        Index(self.wal_released_index.load(Ordering::Relaxed))
    }

    /// The WAL after this entry is still needed for the archive, unless that is too far behind. The archive itself may be
    /// unable to say so, because its directory hangs.
    pub(crate) fn archived_index(&self) -> Index {
        let is_lost = self.unarchived_bytes() > UNARCHIVED_BYTES_MAX;
        if is_lost { Index(u64::MAX) } else { Index(self.archived_index.load(Ordering::Acquire)) }
    }

    /// The archive contains everything up to this entry.
    pub(crate) fn set_archived_index(&self, index: Index) {
        self.archived_index.store(index.0, Ordering::Release);
    }

    /// Bytes of WAL that were applied and may not be in the archive.
    pub(crate) fn unarchived_bytes(&self) -> u64 {
        self.applied_wal_bytes().saturating_sub(self.archived_bytes.load(Ordering::Relaxed))
    }

    /// The archive contains everything that had been applied when `applied_bytes` was read.
    pub(crate) fn set_archived_bytes(&self, applied_bytes: u64) {
        self.archived_bytes.store(applied_bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_wal_released_index(&self, index: Index) {
        self.wal_released_index.store(index.0, Ordering::Relaxed);
    }

    /// Returns the previous leader, as far as this member knows.
    pub(crate) fn set_raft_state(&self, raft_state: RaftState) -> MemberId {
        if raft_state.leader.0 == 0 && self.leader.load(Ordering::Relaxed) != 0 {
            *self.leader_lost_at.lock() = Some(Instant::now());
        }
        let before = self.leader.swap(raft_state.leader.0, Ordering::Relaxed);
        if before != raft_state.leader.0 {
            self.leader_watch.send_replace(raft_state.leader);
        }
        if before != raft_state.leader.0 && raft_state.leader.0 != 0 {
            self.leader_changes.fetch_add(1, Ordering::Relaxed);
            self.elected_ms.store(self.started.elapsed().as_millis() as u64, Ordering::Relaxed);
        }
        let term = self.term.swap(raft_state.term.0, Ordering::Relaxed);
        self.commit_index.store(raft_state.commit.0, Ordering::Relaxed);
        self.is_leader.store(raft_state.role == Role::Leader, Ordering::Relaxed);
        let was_confirmed = self.is_confirmed_leader.swap(raft_state.confirmed, Ordering::Release);
        if (term, was_confirmed) != (raft_state.term.0, raft_state.confirmed) {
            self.wake_lease_thread();
        }
        MemberId(before)
    }

    /// The thread `leases` is parked while no lease can expire. Call this after a grant, a change of leadership, or the stop.
    pub(crate) fn wake_lease_thread(&self) {
        if let Some(thread) = self.lease_thread.get() {
            thread.unpark();
        }
    }

    pub(crate) fn term(&self) -> Term {
        Term(self.term.load(Ordering::Relaxed))
    }

    pub(crate) fn leader(&self) -> MemberId {
        MemberId(if self.lost_directory().is_some() { 0 } else { self.leader.load(Ordering::Relaxed) })
    }

    /// Whether this is a standby member that has had no leader for a while, or an outdated one. Its watches end.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.leader() == MemberId(0) && (*self.cut_off.borrow() || self.outdated.load(Ordering::Relaxed))
    }

    /// See [`api::StatusApi::unavailable_reason`].
    pub(crate) fn unavailable_reason(&self) -> Option<&str> {
        const OUTDATED: &str = "kvorum: this member has no leader, and its peers have other data, as after a restore that it has \
            missed; use another member";
        let is_outdated = self.outdated.load(Ordering::Relaxed) && self.leader() == MemberId(0);
        self.lost_directory().or(is_outdated.then_some(OUTDATED))
    }

    /// Waits until `leader` is no longer the leader, as far as this member knows.
    pub(crate) async fn wait_for_leader_change(&self, leader: MemberId) {
        let mut led = self.leader_watch.subscribe();
        // The sender lives as long as `self`.
        let _ = led.wait_for(|now| *now != leader).await;
    }

    /// Whether this member has had no leader for at least `span`.
    pub(crate) fn is_leaderless_for(&self, span: Duration) -> bool {
        self.leader() == MemberId(0) && self.leader_lost_at.lock().unwrap_or(self.started).elapsed() >= span
    }

    /// Waits for a leader, until `timeout` after the loss of the last one.
    pub(crate) async fn wait_for_election(&self, timeout: Duration) {
        let lost_at = *self.leader_lost_at.lock();
        let Some(left) = lost_at.and_then(|lost_at| timeout.checked_sub(lost_at.elapsed())) else { return };
        let mut changes = self.leader_watch.subscribe();
        // The caller checks whether there is one.
        let _ = tokio::time::timeout(left, changes.wait_for(|_| self.leader() != MemberId(0))).await;
    }

    pub(crate) fn commit_index(&self) -> Index {
        // Everything applied is committed, even if the new commit index has not been set yet.
        Index(self.commit_index.load(Ordering::Relaxed)).max(self.applied_index())
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.is_leader.load(Ordering::Relaxed) && self.lost_directory().is_none()
    }

    /// Whether this member is the leader and has committed in its term, so that it may act for the cluster.
    pub(crate) fn is_confirmed_leader(&self) -> bool {
        self.is_confirmed_leader.load(Ordering::Acquire)
    }

    /// The term in which [`Self::is_confirmed_leader`] holds.
    pub(crate) fn confirmed_term(&self) -> Option<Term> {
        let term = self.term();
        (self.is_confirmed_leader() && self.term() == term).then_some(term)
    }

    pub(crate) fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }

    /// The time since the start.
    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// How long the current leader has been known to this member.
    pub(crate) fn leader_uptime(&self) -> Duration {
        let elected = Duration::from_millis(self.elected_ms.load(Ordering::Relaxed));
        self.started.elapsed().saturating_sub(elected)
    }

    /// Whether the cluster has found that this member's data differs from the others'.
    pub(crate) fn is_corrupt(&self) -> bool {
        self.corrupt.load(Ordering::Relaxed)
    }

    pub(crate) fn set_corrupt(&self, corrupt: bool) {
        self.corrupt.store(corrupt, Ordering::Relaxed);
    }

    /// Whether this member has applied its own removal. It runs on for a moment, so that the others learn of it.
    pub(crate) fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Acquire)
    }

    pub(crate) fn set_removed(&self) {
        self.record_verdict(Verdict::Removed);
        self.removed.store(true, Ordering::Release);
    }

    /// Stops the member, and keeps it from starting again.
    pub(crate) fn fence(&self, verdict: Verdict) {
        self.record_verdict(verdict);
        self.stop(StopCause::Fenced(verdict));
    }

    /// Stops the member, whose next start waits to join `successor`.
    pub(crate) fn supersede(&self, verdict: Verdict, successor: &Successor) {
        let json = serde_json::to_vec(successor).unwrap_or_default();
        // Without this file, the member joins any recovered cluster that has its cluster's id.
        drop(self.member_dir().map(|dir| RecoveryFile::Successor.write(dir, &json)));
        self.record_verdict(verdict);
        tracing::warn!(cause = %verdict, "this member stops serving its history");
        self.stop(StopCause::Superseded(verdict));
    }

    pub(crate) fn has_stopped_for_snapshot(&self) -> bool {
        *self.stop_cause.borrow() == Some(StopCause::Snapshot)
    }

    fn record_verdict(&self, verdict: Verdict) {
        if !self.is_removed() {
            audit::record_history_change(self.audit.get(), "Fence", verdict.name());
        }
        if let Some(Err(error)) = self.member_dir().map(|dir| datadir::write_fence(dir, verdict.name())) {
            tracing::error!(%error, "cannot record that this member is fenced; do not start it again with this data");
        }
    }

    /// Whether this member was compared with the others since it started.
    pub(crate) fn is_initial_corrupt_check_done(&self) -> bool {
        self.initial_check_done.load(Ordering::Acquire)
    }

    pub(crate) fn set_initial_corrupt_check_done(&self) {
        self.initial_check_done.store(true, Ordering::Release);
    }

    /// Stops the member because of a failure.
    pub(crate) fn stop_with_failure(&self, reason: String) {
        self.stop(StopCause::Failure(reason));
    }

    /// Stops the member. Only the first cause counts. A failure or fencing is logged here, and the others by the caller.
    pub(crate) fn stop(&self, cause: StopCause) {
        self.stop_cause.send_if_modified(|end| {
            let first = end.is_none();
            if first && matches!(cause, StopCause::Failure(_) | StopCause::Fenced(_)) {
                match cause.reason() {
                    StopReason::Failed(reason) => tracing::error!(
                        reason,
                        "the member has failed and stops; no acknowledged write is lost"
                    ),
                    StopReason::Removed => tracing::error!(error = REMOVED_MESSAGE, "server error"),
                }
            }
            end.get_or_insert(cause);
            first
        });
    }

    /// Whether the member has failed or was removed.
    pub(crate) fn has_failed_or_was_removed(&self) -> bool {
        self.stop_cause.borrow().is_some()
    }

    /// From now on, there is no point in waiting for other members.
    pub(crate) fn set_stopping(&self) {
        self.wait_stopping.send_replace(true);
    }

    /// Whether the member is stopping.
    pub(crate) fn is_stopping(&self) -> bool {
        *self.wait_stopping.borrow()
    }

    /// Waits until the member is stopping.
    pub(crate) async fn wait_stopping(&self) {
        let mut stopping = self.wait_stopping.subscribe();
        // The sender lives as long as `self`.
        let _ = stopping.wait_for(|stopping| *stopping).await;
    }

    /// Whether the member has failed, so that its files may be inconsistent.
    pub(crate) fn has_failed(&self) -> bool {
        self.stop_cause.borrow().as_ref().is_some_and(|cause| cause.reason() != StopReason::Removed)
    }

    /// Waits until the member fails or is removed, and returns the reason.
    pub(crate) async fn wait_stop_reason(&self) -> StopReason {
        let mut end = self.stop_cause.subscribe();
        match end.wait_for(Option::is_some).await {
            Ok(cause) => cause.as_ref().map_or(StopReason::Removed, StopCause::reason),
            // The sender lives as long as `self`.
            Err(_) => StopReason::Removed,
        }
    }

    /// Records that the history before `revision` was deleted from disk.
    pub(crate) fn set_physically_compacted(&self, revision: Revision) {
        self.wait_physical_compaction.send_replace(revision);
    }

    /// The history before this revision was deleted from disk.
    pub(crate) fn physically_compacted_revision(&self) -> Revision {
        *self.wait_physical_compaction.borrow()
    }

    /// Waits until the history before `revision` is deleted from disk.
    pub(crate) async fn wait_physical_compaction(&self, revision: Revision) {
        let mut swept = self.wait_physical_compaction.subscribe();
        // The sender lives as long as `self`.
        let _ = swept.wait_for(|done| *done >= revision).await;
    }
}
