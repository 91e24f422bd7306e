//! Automatic snapshots: when this member's newest snapshot in the directory is old enough, another one is written.
//!
//! Each member with this setting does this for itself, on its own thread. It blocks the state machine no longer than
//! a snapshot for an operator does. Failures are logged and counted, and it tries again.
//!
//! A member without a quorum saves what it has, but that snapshot is *unconfirmed*: it may lack writes of the others, so it does not
//! count as a fresh backup. No file records that. Nothing is committed without a quorum, so after a restart, a snapshot is
//! unconfirmed if the member has committed nothing since. Its name has the time at which the member last applied an entry, so
//! that no listing or restore takes it for the state of a later time.
//!
//! INVARIANT: a snapshot with its final name is complete and durable.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use backend::StoreError;
use backup_store::Location;
use space::{Reservation, Volume, Writer};
use stdx::{Clock, error_chain};
use telemetry::{Buckets, Counter, Gauge, Histogram, Registry};
use types::{ClusterId, HistoryId, Index, MemberId};
use wal_archive::{SnapshotFile, SnapshotSummary};

use crate::backup::error::BackupError;
use crate::backup::health::HealthCheck;
use crate::backup::owner::BackupIdentity;
use crate::backup::{failing_gauge, restorable_gauge, snapshot};
use crate::config::BackupConfig;
use crate::node::Node;
use crate::state::stop_signal::StopSignal;

/// How often it is checked whether a snapshot is due.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a failure: twice as long as the attempt, which may have read the whole database, within these bounds.
const RETRY_INTERVAL_MIN: Duration = Duration::from_secs(10);
const RETRY_INTERVAL_MAX: Duration = Duration::from_mins(5);
/// How long a request to a store is repeated, before the whole snapshot counts as failed.
pub(crate) const STORE_RETRY_TIMEOUT: Duration = Duration::from_secs(15);
/// The snapshots are listed ten times between two of them, and at least this often: others can delete them.
const LISTING_INTERVAL_MAX: Duration = Duration::from_mins(1);
/// How long a member waits to be ready, and a single one for its history's id, rather than write its first snapshot twice.
const START_WAIT_MAX: Duration = Duration::from_secs(10);
/// How long a snapshot waits for a quorum to confirm that the member is current.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// So much of the WAL is read to find out whether only elections have followed a snapshot, in bytes.
const ELECTIONS_BYTES_MAX: u64 = 64 << 10;
/// Where the database files are linked to meanwhile, next to those of snapshots for operators.
const CHECKPOINT_DIR: &str = "by-itself.operator";

/// Signals between the automatic snapshots and the archive.
#[derive(Default)]
pub(crate) struct SnapshotArchiveSignals {
    /// The archive starts again, and needs a new snapshot.
    pub(crate) base_wanted: AtomicBool,
    /// It is known where the archive starts, or that it cannot be written.
    pub(crate) archive_positioned: AtomicBool,
    /// The number of snapshots that were written since the start.
    pub(crate) saved: AtomicU64,
    /// The last entry that is in the archive, or after which it starts again; 0 while that is unknown.
    pub(crate) archived: AtomicU64,
    /// The entry up to which the last check has found a plan for a restore; 0 if it has found none.
    pub(crate) restorable: AtomicU64,
}

/// Writes automatic snapshots.
pub(crate) struct SnapshotWriter {
    pub(crate) node: Arc<Node>,
    pub(crate) wal: wal::WalReader,
    pub(crate) runtime: tokio::runtime::Handle,
    /// The commit index before the member has heard from any peer.
    pub(crate) commit_at_start: Index,
    /// The directory to which files can be linked.
    pub(crate) snap_dir: PathBuf,
    pub(crate) backups: BackupConfig,
    pub(crate) location: Location,
    pub(crate) archive: Option<Location>,
    pub(crate) cluster: ClusterId,
    pub(crate) member: MemberId,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metrics: SnapshotWriterMetrics,
    pub(crate) signals: Arc<SnapshotArchiveSignals>,
    /// Old snapshots were deleted for the next one, which is not written yet.
    pub(crate) has_pruned_for_space: AtomicBool,
}

/// The metrics of automatic snapshots.
pub(crate) struct SnapshotWriterMetrics {
    saved: Counter,
    failed: Counter,
    failing: Gauge,
    last: Gauge,
    restorable: Gauge,
    bytes: Gauge,
    seconds: Histogram,
}

impl SnapshotWriterMetrics {
    pub(crate) fn new(registry: &Registry, every: Duration) -> Self {
        let help = "The time between two automatic snapshots.";
        registry.gauge("kvorum_snapshot_interval_seconds", help, &[]).set(every.as_secs_f64());
        Self {
            restorable: restorable_gauge(registry),
            saved: registry.counter("kvorum_snapshots_saved_total", "Automatic snapshots written.", &[]),
            failed: registry.counter(
                "kvorum_snapshots_failed_total",
                "Automatic snapshots that failed.",
                &[],
            ),
            failing: failing_gauge(registry, "snapshot"),
            last: registry.gauge(
                "kvorum_snapshot_last_timestamp_seconds",
                "When the last automatic snapshot was written.",
                &[],
            ),
            bytes: registry.gauge(
                "kvorum_snapshot_last_size_bytes",
                "The size of the last automatic snapshot.",
                &[],
            ),
            seconds: registry.histogram(
                "kvorum_snapshot_save_duration_seconds",
                "How long it took to write an automatic snapshot.",
                &[],
                Buckets::FULL_SCAN,
            ),
        }
    }
}

/// What is known about the last snapshot.
#[derive(Default)]
struct LastSnapshot {
    /// When the next one is due, once that is known. The wall clock can be set.
    due_at: Option<Instant>,
    /// The history that this is about. One with a new id gets a snapshot at once.
    history: Option<HistoryId>,
    /// When it was last seen or written.
    seen_at: Option<Instant>,
    /// Its last entry, or an earlier one.
    index: Index,
    /// The snapshots from this entry on are unconfirmed.
    unconfirmed_from: Option<Index>,
    /// The member's applied entry, and the time in seconds by which it was applied.
    applied_at: Option<(Index, u64)>,
    /// Older ones still have to be deleted.
    needs_pruning: bool,
    health: HealthCheck,
}

impl SnapshotWriter {
    /// Runs until the member stops.
    pub(crate) fn run(&self, stop: &StopSignal) {
        let mut next = Instant::now();
        let mut last = LastSnapshot::default();
        if !self.location.is_bucket() && self.archive.as_ref().is_some_and(Location::is_bucket) {
            tracing::warn!(
                "the archive is in a bucket, but is useless without a snapshot from the local --snapshot-dir"
            );
        }
        while stop.sleep_until(next) {
            let began = Instant::now();
            let saved = self.save_if_due(&mut last, stop);
            let pruned = if last.needs_pruning && saved.is_ok() {
                self.prune(self.backups.snapshot_keep)
            } else {
                Ok(())
            };
            let has_failed = saved.is_err() || pruned.is_err();
            last.needs_pruning &= has_failed;
            let pause = (2 * began.elapsed()).clamp(RETRY_INTERVAL_MIN, RETRY_INTERVAL_MAX);
            self.metrics.failing.set(f64::from(has_failed));
            if has_failed && !stop.is_stopped() {
                self.metrics.failed.increment(1);
                let folder = self.backups.snapshot_dir.display();
                if let Err(reason) = saved.map_err(|error| error_chain(&error)) {
                    tracing::error!(%folder, reason, again_in = ?pause, "cannot write an automatic snapshot; existing ones are kept");
                } else if let Err(reason) = pruned.map_err(|error| error_chain(&error)) {
                    tracing::error!(%folder, %reason, again_in = ?pause, "cannot delete old backups; new ones are still written");
                }
            }
            next = Instant::now() + if has_failed { pause } else { POLL_INTERVAL };
        }
    }

    fn save_if_due(&self, last: &mut LastSnapshot, stop: &StopSignal) -> Result<(), BackupError> {
        let shared = &self.node.shared;
        // A joining member has no data yet, and the data of a corrupt one is not worth keeping.
        if shared.applied_index() == Index(0) || shared.is_corrupt() {
            return Ok(());
        }
        // A snapshot from before the archive's first entry would be useless for the archive.
        if self.backups.archive_dir.is_some() && !self.signals.archive_positioned.load(Ordering::Acquire) {
            return Ok(());
        }
        let owner = self.load_backup_identity()?;
        let is_alone = self.node.state.load().members.list().len() == 1;
        // Until it is ready, a member replays its log or catches up. One without a quorum still saves what it has.
        let is_ready = shared.is_ready.load(Ordering::Acquire);
        let is_starting = !is_ready || (owner.history.is_provisional() && is_alone);
        if is_starting && shared.uptime() < START_WAIT_MAX {
            return Ok(());
        }
        // A cluster that has never come together leaves no backup, which would keep its members from bootstrapping again.
        if owner.history.is_provisional() && shared.leader_changes() == 0 {
            return Ok(());
        }
        if last.history != Some(owner.history.id) {
            *last = LastSnapshot { history: Some(owner.history.id), ..LastSnapshot::default() };
            last.unconfirmed_from = (!is_alone).then_some(self.commit_at_start);
            self.remove_partial_files(|file| owner.owns_file(file.member, file.history_id()));
            self.warn_about_foreign_snapshots(owner);
        }
        let applied = shared.applied_index();
        if last.applied_at.is_none_or(|(index, _)| index != applied) {
            last.applied_at = Some((applied, self.now_s() + 1));
        }
        let now = self.clock.now();
        self.update_due_time(last, now)?;
        let is_due = last.due_at.is_some_and(|at| now >= at);
        // If another snapshot is requested while this one is written, it is written next.
        let base_wanted = self.signals.base_wanted.swap(false, Ordering::AcqRel);
        let is_current =
            (is_due || base_wanted || last.unconfirmed_from.is_some()) && is_ready && self.is_current();
        let applied = shared.applied_index();
        if is_current && !is_due && !base_wanted && self.has_only_elections(last.index, applied) {
            // The next listing counts the snapshot.
            (last.unconfirmed_from, last.seen_at) = (None, None);
            return Ok(());
        }
        // Without a quorum, copies of the same state would only push the older snapshots out.
        if !(is_current || base_wanted || is_due && applied > last.index) {
            return self.check_health_if_due(&mut last.health);
        }
        // A state that was saved before would get the name of its earlier file.
        let applied_at = last.applied_at.filter(|(index, _)| !is_current && *index > last.index);
        self.save_snapshot(stop, is_current, applied_at).inspect_err(|_| {
            self.signals.base_wanted.fetch_or(base_wanted, Ordering::AcqRel);
        })?;
        (last.due_at, last.seen_at, last.index) =
            (now.checked_add(self.backups.snapshot_every), Some(now), applied);
        last.unconfirmed_from = last.unconfirmed_from.or(Some(applied)).filter(|_| !is_current);
        last.needs_pruning = true;
        self.signals.saved.fetch_add(1, Ordering::Relaxed);
        last.health.due_at = None;
        self.check_health_if_due(&mut last.health)
    }

    /// Whether a quorum confirms in time that this member has applied all acknowledged writes.
    fn is_current(&self) -> bool {
        let (node, (sender, confirmed)) = (Arc::clone(&self.node), std::sync::mpsc::sync_channel(1));
        let read = self.runtime.spawn(async move {
            tokio::select! {
                index = node.read_index() => sender.send(matches!(index, Ok(Some(_)))),
                () = node.shared.wait_stopping() => Ok(()),
            }
        });
        let is_current = confirmed.recv_timeout(CONFIRM_TIMEOUT) == Ok(true);
        read.abort();
        is_current
    }

    /// Whether the entries after `saved`, up to `applied`, are known to have no commands.
    fn has_only_elections(&self, saved: Index, applied: Index) -> bool {
        saved == applied
            || saved < applied
                && self.wal.entries(saved.0 + 1, applied.0 + 1, ELECTIONS_BYTES_MAX).is_ok_and(|entries| {
                    entries.last().is_some_and(|entry| entry.index == applied.0)
                        && entries.into_iter().all(|entry| raft_node::entry_commands(entry).is_empty())
                })
    }

    /// Finds out when the first snapshot is due. Later, makes one due at once if they are all gone.
    fn update_due_time(&self, last: &mut LastSnapshot, now: Instant) -> Result<(), BackupError> {
        let interval = (self.backups.snapshot_every / 10).min(LISTING_INTERVAL_MAX);
        if last.seen_at.is_some_and(|at| now < at + interval) {
            return Ok(());
        }
        let (mut own, wall_s) = (self.own_snapshots()?, self.now_s());
        // One from before encryption was turned on or off does not count.
        let is_encrypted =
            |file: &SnapshotFile| file.path.to_string_lossy().ends_with(backup_store::ENCRYPTED_SUFFIX);
        own.retain(|file| {
            file.history_id() == last.history && is_encrypted(file) != self.location.suffix().is_empty()
        });
        let newest = own.iter().rfind(|file| !is_dated_in_future(file, wall_s));
        last.index = newest.map_or(Index(0), |file| file.index);
        last.unconfirmed_from.take_if(|from| last.index < *from);
        let counts = |file: &&SnapshotFile| {
            !is_dated_in_future(file, wall_s) && last.unconfirmed_from.is_none_or(|from| file.index < from)
        };
        self.show_newest_snapshot(own.iter().rfind(counts).map_or(0, |file| file.seconds));
        if last.seen_at.replace(now).is_none() {
            let age =
                newest.map_or(Duration::MAX, |file| Duration::from_secs(wall_s.saturating_sub(file.seconds)));
            last.due_at = now.checked_add(self.backups.snapshot_every.saturating_sub(age));
        } else if own.is_empty() && last.due_at.is_none_or(|at| now < at) {
            tracing::warn!(
                folder = %self.backups.snapshot_dir.display(),
                "this member's snapshots were deleted, perhaps by a lifecycle rule; writing a new one"
            );
            last.due_at = Some(now);
        }
        Ok(())
    }

    pub(super) fn load_backup_identity(&self) -> Result<BackupIdentity, StoreError> {
        BackupIdentity::load(&self.node.state.load().store, self.member, self.node.provisional_history)
    }

    /// Warns about snapshots with this member's id that only the operator can delete.
    fn warn_about_foreign_snapshots(&self, owner: BackupIdentity) {
        let mut files = SnapshotFile::list(&self.location, Some(self.member)).unwrap_or_default();
        files.retain(|file| !owner.owns_file(file.member, file.history_id()));
        if let Some(newest) = files.iter().max_by_key(|file| file.seconds)
            && !owner.history.is_provisional()
        {
            tracing::warn!(
                history = %owner.history.id, count = files.len(), newest = %newest.path.display(),
                "found snapshots of another history or an older version; they stay until you delete them"
            );
        }
    }

    /// The snapshots of this member and history, in the order in which they were created. Those from the future are from
    /// before the clock was corrected.
    pub(super) fn own_snapshots(&self) -> Result<Vec<SnapshotFile>, BackupError> {
        self.location.prepare()?;
        let mut own = SnapshotFile::list(&self.location, Some(self.member))?;
        let owner = self.load_backup_identity()?;
        own.retain(|file| owner.owns_file(file.member, file.history_id()));
        let wall_s = self.now_s();
        own.sort_by_key(|file| (!is_dated_in_future(file, wall_s), file.seconds, file.index));
        Ok(own)
    }

    /// Gives up when the member stops: a large snapshot takes longer than a service manager waits. If the snapshot has no entry
    /// after that of `applied_at`, it is dated by that time.
    fn save_snapshot(
        &self,
        stop: &StopSignal,
        is_confirmed: bool,
        applied_at: Option<(Index, u64)>,
    ) -> Result<(), BackupError> {
        let began = Instant::now();
        let copy = self.snap_dir.join(CHECKPOINT_DIR);
        // Left over from a failed attempt.
        let _left = fs::remove_dir_all(&copy);
        // Also reserved before the copy, which takes time, and whose links keep a merge from returning its space.
        let estimate = self.node.state.load().store.size_bytes();
        let mut reservation = self.reserve_space(estimate, stop)?;
        reservation.iter().try_for_each(|space| self.snapshots_to_prune_count(space, estimate).map(drop))?;
        let replicated = self.node.state.load_full();
        let ids = (self.cluster, self.member, self.node.provisional_history);
        let copy = snapshot::copy_database(&replicated, &self.node, copy, ids, &|| !stop.is_stopped())?;
        drop(replicated);
        if let Some(space) = &mut reservation {
            let (dir, bytes) = (&self.backups.snapshot_dir, copy.snapshot_size_bytes());
            space.resize(bytes);
            self.node.disk.wait_for_room(space, dir, &|| !stop.is_stopped());
            // A wait that was cut short would take the space of a running merge for missing, and delete old snapshots.
            if stop.is_stopped() {
                return Err(BackupError::Cancelled);
            }
            self.prune_for_space(space, bytes)?;
            space.grant();
        }
        // Rounded up, so that the snapshot contains nothing from after this time.
        let seconds = applied_at
            .filter(|(index, _)| copy.head.id.index <= *index)
            .map_or_else(|| self.now_s() + 1, |(_, seconds)| seconds);
        let summary =
            SnapshotSummary::new(self.cluster, copy.head.id.term, copy.head.revision, Some(copy.history));
        let path = SnapshotFile::path_in_location(
            &self.location,
            self.member,
            copy.head.id.index,
            seconds,
            &summary,
        );
        let written = self.location.write(&path, copy.snapshot_size_bytes(), |file| {
            let space = reservation.as_ref().map(|reservation| (reservation, &*self.backups.snapshot_dir));
            copy.write_to(StoppableWriter { file, stop, node: &self.node, space, written: 0 })
                .map_err(io::Error::other)
        });
        // It has written the same state within this second.
        if written.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AlreadyExists) {
            return Ok(());
        }
        let bytes = written?;
        self.has_pruned_for_space.store(false, Ordering::Relaxed);
        self.metrics.saved.increment(1);
        if is_confirmed {
            self.show_newest_snapshot(seconds);
        }
        self.metrics.bytes.set(bytes as f64);
        self.metrics.seconds.record(began.elapsed());
        tracing::info!(
            path = %path.display(), { "snapshot-index" } = copy.head.id.index.0, revision = copy.head.revision.0,
            bytes, confirmed = is_confirmed, took = ?began.elapsed(),
            "wrote an automatic snapshot"
        );
        Ok(())
    }

    /// `None` for a bucket.
    fn reserve_space(&self, bytes: u64, stop: &StopSignal) -> Result<Option<Reservation>, BackupError> {
        self.location.prepare()?;
        let (disk, dir) = (&self.node.disk, &self.backups.snapshot_dir);
        Ok((!self.location.is_bucket())
            .then(|| disk.reserve(Writer::Backup, dir, bytes, &|| !stop.is_stopped())))
    }

    fn show_newest_snapshot(&self, seconds: u64) {
        self.metrics.last.set(seconds as f64);
        if self.archive.is_none() {
            self.metrics.restorable.set(seconds as f64);
        }
    }

    fn now_s(&self) -> u64 {
        u64::try_from(self.clock.wall_ns() / 1_000_000_000).unwrap_or(0)
    }
}

/// Whether a snapshot seems to be newer than now. Times are rounded up when it is saved.
fn is_dated_in_future(file: &SnapshotFile, wall_s: u64) -> bool {
    file.seconds > wall_s + 1
}

/// Fails when the member stops, or needs the space.
struct StoppableWriter<'a> {
    file: &'a mut dyn Write,
    stop: &'a StopSignal,
    node: &'a Node,
    /// The reservation for the file, and its directory.
    space: Option<(&'a Reservation, &'a Path)>,
    written: u64,
}

impl Write for StoppableWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.stop.is_stopped() {
            return Err(io::Error::other(BackupError::Cancelled));
        }
        let (before, taken) = (self.written, self.file.write(bytes)?);
        self.written += taken as u64;
        if let Some((reservation, dir)) = self.space.filter(|_| self.written >> 20 > before >> 20) {
            // This runs once for each mebibyte.
            reservation.record_progress(self.written);
            if reservation.must_yield(|| Volume::measure_beside(dir, &self.node.state.load().store)) {
                return Err(io::Error::other(BackupError::Yielded));
            }
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
