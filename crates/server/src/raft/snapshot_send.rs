//! Snapshots for other members: created in the background, and kept while they are being fetched.
//!
//! INVARIANT: a snapshot contains the state after exactly one index, and the members at that time.
//! INVARIANT: Raft never waits for a snapshot: it gets an existing one, or only triggers the creation of one.
//! INVARIANT: the log that is kept for a transfer never makes the disk of this member low.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use raft_node::{Mailbox, PeerState, ReplicaStatus, SnapshotMeta, SnapshotSource};
use snap::{Manifest, SnapshotId, prune, read_chunk};
use telemetry::Registry;
use types::{ClusterId, Index, MemberId};

use crate::metrics::snapshot_send::SnapshotSendMetrics;
use crate::raft::applier::Applier;
use crate::raft::background_job::BackgroundJob;
use crate::state::replicated::ReplicatedStateCell;

/// A snapshot that nobody has requested for this long is deleted.
const IDLE_MAX: Duration = Duration::from_mins(1);
/// Older snapshots are not offered any more, but running transfers can finish. Otherwise, a member that fails again
/// and again could keep the same snapshot, and the log after it, forever.
const SNAPSHOT_AGE_MAX: Duration = Duration::from_mins(10);
/// The pause after a snapshot could not be created.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The time for a member to install a snapshot after it has fetched the last chunk.
const INSTALL_TIME_MAX: Duration = Duration::from_mins(30);
/// The longest pause before a member gets another snapshot after an abandoned one. The first is [`RETRY_INTERVAL`].
const BACKOFF_MAX: Duration = Duration::from_mins(10);
/// No transfer is abandoned for less log than this, in bytes, which is kept even on a low disk.
const RETAINED_BYTES_MIN: u64 = 16 << 20;

/// The snapshots that this member offers to others.
pub(crate) struct OutgoingSnapshots {
    cluster: ClusterId,
    // The directory for snapshots; `None` if the database is in memory.
    dir: Option<PathBuf>,
    snapshots: Mutex<SnapshotList>,
    background_jobs: Arc<Mailbox<BackgroundJob>>,
    metrics: SnapshotSendMetrics,
}

#[derive(Default)]
struct SnapshotList {
    // Oldest first.
    items: Vec<OutgoingSnapshot>,
    is_requested: bool,
    // When the last one could not be created.
    failed: Option<Instant>,
    // When the last transfer to a member was abandoned, and the pause after that.
    backoffs: BTreeMap<MemberId, (Instant, Duration)>,
}

struct OutgoingSnapshot {
    mark: SnapshotMeta,
    id: SnapshotId,
    manifest: Bytes,
    // The file that is fetched last.
    last_file: String,
    // The members to which it was offered.
    receivers: Vec<MemberId>,
    // The bytes of WAL that had been applied since the start, when it was created.
    applied_bytes: u64,
    created: Instant,
    used: Instant,
    // When a member last got a chunk of a file.
    sent: Option<Instant>,
}

impl OutgoingSnapshots {
    pub(crate) fn new(
        cluster: ClusterId,
        dir: Option<PathBuf>,
        background_jobs: Arc<Mailbox<BackgroundJob>>,
        registry: &Registry,
    ) -> Self {
        Self {
            cluster,
            dir,
            snapshots: Mutex::default(),
            background_jobs,
            metrics: SnapshotSendMetrics::new(registry),
        }
    }

    /// The directory for snapshots. It is emptied at every start.
    pub(crate) fn dir(&self) -> Option<&Path> {
        self.dir.as_deref()
    }

    /// Creates a snapshot of the current state. Runs on the thread `background`. Returns whether it succeeded.
    pub(crate) fn create(&self, state: &ReplicatedStateCell, applier: &Applier) -> bool {
        let Some(dir) = &self.dir else { return false };
        let began = Instant::now();
        let created = self.create_in_dir(dir, state, applier);
        let mut snapshots = self.snapshots.lock();
        snapshots.is_requested = false;
        match created {
            Ok(item) => {
                tracing::info!(
                    { "snapshot-index" } = item.mark.index.0, took = ?began.elapsed(),
                    "created a snapshot for a member that needs entries which are no longer in the log"
                );
                snapshots.items.retain(|known| known.id != item.id);
                snapshots.items.push(item);
                true
            }
            Err(reason) => {
                snapshots.failed = Some(Instant::now());
                tracing::error!(reason, "cannot create a snapshot for a member that is behind");
                false
            }
        }
    }

    fn create_in_dir(
        &self,
        dir: &Path,
        state: &ReplicatedStateCell,
        applier: &Applier,
    ) -> Result<OutgoingSnapshot, String> {
        let store = Arc::clone(&state.load().store);
        let _reservation = applier.context().disk.reserve_checkpoint(&store, dir, &|| true);
        // Flushed first, so that little is left to write while the state machine is blocked.
        applier.flush_for_checkpoint(&store)?;
        let draft = dir.join("draft");
        if draft.exists() {
            fs::remove_dir_all(&draft).map_err(|error| error.to_string())?;
        }
        let taken = applier.checkpoint(&draft)?;
        let applied_bytes = applier.context().shared.applied_wal_bytes();
        let id = SnapshotId { index: taken.position.index, term: taken.position.term };
        let path = dir.join(id.send_folder());
        if path.exists() {
            fs::remove_dir_all(&path).map_err(|error| error.to_string())?;
        }
        fs::rename(&draft, &path).map_err(|error| error.to_string())?;
        let manifest = Manifest::from_dir(&path, self.cluster, id).map_err(|error| {
            // It is not in any list, so it would otherwise stay until the next start.
            let _ = fs::remove_dir_all(&path);
            stdx::error_chain(&error)
        })?;
        let mark = SnapshotMeta {
            index: id.index,
            term: id.term,
            voters: taken.voters,
            learners: taken.learners,
            id: id.to_string().into(),
        };
        let last_file = manifest.files().last().map_or_default(|file| file.name().to_owned());
        let created = Instant::now();
        Ok(OutgoingSnapshot {
            mark,
            id,
            manifest: manifest.encode(),
            last_file,
            receivers: Vec::new(),
            applied_bytes,
            created,
            used: created,
            sent: None,
        })
    }

    /// The log after this index is needed by members that fetch a snapshot, or that wait for a new one.
    pub(crate) fn oldest_needed_index(&self) -> Option<Index> {
        let snapshots = self.snapshots.lock();
        if snapshots.is_requested {
            return Some(Index(0));
        }
        snapshots.items.iter().map(|item| item.mark.index).min()
    }

    /// Deletes the snapshots after which more log was written than the disk can still spare. Their receivers have to wait
    /// before they get another one.
    pub(crate) fn abandon_slow_transfers(&self, applied_bytes: u64, spare_bytes: u64) {
        let Some(dir) = &self.dir else { return };
        let retained = |item: &OutgoingSnapshot| applied_bytes.saturating_sub(item.applied_bytes);
        let is_too_slow = |item: &mut OutgoingSnapshot| retained(item) > spare_bytes.max(RETAINED_BYTES_MIN);
        let mut snapshots = self.snapshots.lock();
        let abandoned: Vec<_> = snapshots.items.extract_if(.., is_too_slow).collect();
        snapshots.backoffs.retain(|_, (at, pause)| at.elapsed() < *pause + INSTALL_TIME_MAX);
        for member in abandoned.iter().flat_map(|item| &item.receivers) {
            let last = snapshots.backoffs.get(member);
            let pause = last.map_or(RETRY_INTERVAL, |(_, pause)| (*pause * 2).min(BACKOFF_MAX));
            snapshots.backoffs.insert(*member, (Instant::now(), pause));
        }
        drop(snapshots);
        for item in abandoned {
            tracing::warn!(
                to = item.receivers.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
                { "retained-bytes" } = retained(&item),
                "abandoned a snapshot, because the log that its receiver needs would fill this disk; make the receiver or its \
                 network faster, or free some space here"
            );
            if let Err(error) = fs::remove_dir_all(dir.join(item.id.send_folder())) {
                tracing::warn!(%error, "cannot remove an old snapshot");
            }
        }
    }

    /// Deletes unused snapshots, but none that a member may be installing: it still needs the log after that. A member that
    /// only asks again and again, because its disk is full, must not fill this one.
    pub(crate) fn remove_unused(&self, status: &ReplicaStatus) {
        self.metrics.fail_idle_transfers(IDLE_MAX);
        let Some(dir) = &self.dir else { return };
        let mut snapshots = self.snapshots.lock();
        if status.peers.iter().any(|peer| peer.active && peer.state == PeerState::Snapshot) {
            let now = Instant::now();
            let is_installed =
                |item: &&mut OutgoingSnapshot| item.sent.is_some_and(|sent| now - sent < INSTALL_TIME_MAX);
            snapshots.items.iter_mut().filter(is_installed).for_each(|item| item.used = now);
        }
        let before = snapshots.items.len();
        // After the installation, the member still has to read the log that was written in the meantime. It gets as much
        // time for that as the snapshot took.
        snapshots.items.retain(|item| item.used.elapsed() < IDLE_MAX.max(item.used - item.created));
        if snapshots.items.len() == before {
            return;
        }
        let kept: Vec<String> = snapshots.items.iter().map(|item| item.id.send_folder()).collect();
        drop(snapshots);
        let is_kept =
            |name: &str| name.strip_suffix(".recv").is_some() || kept.iter().any(|kept| kept == name);
        if let Err(error) = prune(dir, is_kept) {
            tracing::warn!(%error, "cannot remove an old snapshot");
        }
    }

    /// Returns the manifest of a snapshot. `to` is the member that requests it, if it is one.
    pub(crate) fn manifest(&self, to: Option<MemberId>, id: &str) -> Option<Bytes> {
        let (id, manifest) = self.with_snapshot(id, |item| (item.id, item.manifest.clone()))?;
        if let Some(to) = to {
            self.metrics.record_start(to, id);
        }
        Some(manifest)
    }

    /// Returns a chunk of a snapshot's file. `to` is the member that requests it, if it is one.
    pub(crate) fn read_file_chunk(
        &self,
        to: Option<MemberId>,
        id: &str,
        file: &str,
        offset: u64,
        length_max: usize,
    ) -> io::Result<Option<Bytes>> {
        let found = self.with_snapshot(id, |item| {
            (item.used, item.sent) = (Instant::now(), Some(Instant::now()));
            (item.id, item.last_file == file)
        });
        let (Some(snap), Some((id, is_last))) = (&self.dir, found) else { return Ok(None) };
        let chunk = read_chunk(&snap.join(id.send_folder()), file, offset, length_max)?;
        if let Some(to) = to {
            self.metrics.record_progress(to, id);
            if is_last && chunk.as_ref().is_some_and(Bytes::is_empty) {
                self.metrics.record_success(to, id);
            }
        }
        Ok(chunk)
    }

    fn with_snapshot<T>(&self, id: &str, action: impl FnOnce(&mut OutgoingSnapshot) -> T) -> Option<T> {
        let id: SnapshotId = id.parse().ok()?;
        let mut snapshots = self.snapshots.lock();
        let item = snapshots.items.iter_mut().find(|item| item.id == id)?;
        Some(action(item))
    }
}

impl SnapshotSource for OutgoingSnapshots {
    fn latest(&self, at_least: Index, to: MemberId) -> Option<SnapshotMeta> {
        let mut snapshots = self.snapshots.lock();
        if snapshots.backoffs.get(&to).is_some_and(|(at, pause)| at.elapsed() < *pause) {
            return None;
        }
        let is_fit = |item: &&mut OutgoingSnapshot| {
            item.mark.index >= at_least
                && item.mark.has_member(to)
                && item.created.elapsed() < SNAPSHOT_AGE_MAX
        };
        if let Some(item) = snapshots.items.iter_mut().rev().find(is_fit) {
            item.used = Instant::now();
            if !item.receivers.contains(&to) {
                item.receivers.push(to);
            }
            return Some(item.mark.clone());
        }
        if snapshots.failed.is_some_and(|at| at.elapsed() < RETRY_INTERVAL) {
            return None;
        }
        if self.dir.is_some() && !std::mem::replace(&mut snapshots.is_requested, true) {
            // The queue is closed only when the member stops.
            let _ = self.background_jobs.put(BackgroundJob::CreateSnapshot);
        }
        None
    }
}
