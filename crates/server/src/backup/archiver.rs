//! The archive: copies applied entries to files, with the time at which they were applied. If the disk is healthy,
//! this takes at most half a second. A bucket, or an encrypted directory, gets a whole file every five seconds instead.
//!
//! The entries come from the WAL, which is not deleted until they are archived, up to a limit. Only the archive
//! contains the time: the state machine never sees it.
//!
//! INVARIANT: only applied entries are archived, so nothing in the archive is ever rolled back.
//! INVARIANT: after a gap in the archive, a snapshot is requested that was taken after the gap.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use apply::Position;
use backup_store::Location;
use raft_node::entry_commands;
use space::Volume;
use space::limits::entry_floor;
use stdx::{Clock, error_chain};
use telemetry::{Counter, Gauge, Registry};
use types::{ClusterId, HistoryId, Index, MemberId, Term};
use wal::{ReadError, WalReader};
use wal_archive::{Entry, FileHeader, LogFile, Segment, Writer, last_entry};

use crate::backup::error::BackupError;
use crate::backup::owner::BackupIdentity;
use crate::backup::schedule::SnapshotArchiveSignals;
use crate::backup::{failing_gauge, restorable_gauge};
use crate::node::Node;
use crate::state::stop_signal::StopSignal;

/// How often new entries are archived.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a request to a store is repeated within a round. Entries get their time only between two rounds.
pub(crate) const STORE_RETRY_TIMEOUT: Duration = Duration::from_secs(2);
/// How much is written at once, in bytes of WAL.
const CHUNK_BYTES_MAX: u64 = 4 << 20;
/// After this size, a new file is started.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// A file that is written whole is complete at this age, or at this size. Stores charge for each request.
const SEGMENT_AGE_MAX: Duration = Duration::from_secs(5);
const SEGMENT_BYTES_MAX: u64 = 4 << 20;

/// How many rounds keep their times while the archive cannot be written: those of several days.
const STAMPS_MAX: usize = 100_000;

/// Writes the archive.
pub(crate) struct Archiver {
    pub(crate) node: Arc<Node>,
    pub(crate) wal: WalReader,
    pub(crate) location: Location,
    pub(crate) cluster: ClusterId,
    pub(crate) member: MemberId,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metrics: ArchiverMetrics,
    pub(crate) signals: Arc<SnapshotArchiveSignals>,
}

/// The metrics of the archive.
pub(crate) struct ArchiverMetrics {
    entries: Counter,
    failed: Counter,
    failing: Gauge,
    gaps: Counter,
    index: Gauge,
    last: Gauge,
    restorable: Gauge,
}

impl ArchiverMetrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let counter = |name, help| registry.counter(name, help, &[]);
        Self {
            entries: counter("kvorum_archive_entries_total", "Entries that were written to the archive."),
            failed: counter("kvorum_archive_failures_total", "How often the archive could not be written."),
            failing: failing_gauge(registry, "archive"),
            restorable: restorable_gauge(registry),
            gaps: counter("kvorum_archive_gaps_total", "How often the archive got a gap."),
            index: registry.gauge("kvorum_archive_index", "The index of the last entry in the archive.", &[]),
            last: registry.gauge(
                "kvorum_archive_last_timestamp_seconds",
                "When the archive last contained everything that was applied.",
                &[],
            ),
        }
    }
}

/// The current state of the archive.
struct ArchiveState<'a> {
    archiver: &'a Archiver,
    // `None` until the directory has been read.
    next: Option<Index>,
    // The owner whose files were read for that.
    owner: Option<BackupIdentity>,
    writer: Option<(HistoryId, Writer)>,
    // Entries that are not stored yet, since when they wait, and the last of them. After a failure, they are tried again.
    segment: Option<(Segment, Instant, Index)>,
    // The applied bytes of WAL and the time of the last round that has read everything, and whether a segment was stored since.
    last_round: Option<(u64, i64)>,
    has_stored: bool,
    // The number of snapshots when the file was started.
    saved: u64,
    // The entry after which this process has archived all others.
    start: Index,
    // For each round whose entries are not written yet, the last of them and the time.
    stamps: VecDeque<(Index, i64)>,
}

impl Archiver {
    /// Runs until the member stops.
    pub(crate) fn run(&self, stop: &StopSignal) {
        let mut state = ArchiveState {
            archiver: self,
            next: None,
            owner: None,
            writer: None,
            segment: None,
            last_round: None,
            has_stored: false,
            saved: 0,
            start: Index(0),
            stamps: VecDeque::new(),
        };
        let mut next = Instant::now();
        while stop.sleep_until(next) {
            let pause = state.run_archive_round(SEGMENT_AGE_MAX);
            next = Instant::now() + pause;
        }
        // Archives what was applied since the last round.
        state.run_archive_round(Duration::ZERO);
    }

    /// Returns the last archived entry of this member, and its term if the entry itself is readable.
    fn last_archived_entry(
        &self,
        owner: BackupIdentity,
    ) -> Result<Option<(Index, Option<Term>)>, BackupError> {
        let failed = |error| BackupError::Listing(self.location.path().to_owned(), error);
        self.location.prepare().map_err(failed)?;
        let files = LogFile::list(&self.location, Some(self.member)).map_err(failed)?;
        // Entries after damage are written again.
        Ok(last_entry(files.iter().filter(|file| owner.owns_file(file.member, file.history_id()))))
    }
}

impl ArchiveState<'_> {
    /// Runs a round and reports failures. Returns the pause before the next round.
    fn run_archive_round(&mut self, segment_age_max: Duration) -> Duration {
        let Archiver { node, metrics, location, signals, .. } = self.archiver;
        // A joining member has nothing to archive, and where it will begin is not known yet.
        if node.shared.applied_index() == Index(0) {
            return POLL_INTERVAL;
        }
        let result = self.archive_applied_entries(segment_age_max);
        metrics.failing.set(f64::from(result.is_err()));
        signals.archive_positioned.store(true, Ordering::Release);
        match result {
            Ok(()) => POLL_INTERVAL,
            Err(error) => {
                metrics.failed.increment(1);
                let (reason, behind) = (error_chain(&error), node.shared.unarchived_bytes());
                tracing::error!(
                    folder = %location.path().display(), reason, { "behind-bytes" } = behind, again_in = ?RETRY_INTERVAL,
                    "cannot write the archive; the log is kept for it until it is 1 GiB behind"
                );
                RETRY_INTERVAL
            }
        }
    }

    fn archive_applied_entries(&mut self, segment_age_max: Duration) -> Result<(), BackupError> {
        let Archiver { node, wal, clock, metrics, member, signals, .. } = self.archiver;
        let applied_bytes = node.shared.applied_wal_bytes();
        let store = Arc::clone(&node.state.load().store);
        let position = Position::load(&store)?;
        // Read afterwards, so that it knows the id of all these entries.
        let owner = BackupIdentity::load(&store, *member, node.provisional_history)?;
        drop(store);
        // Read afterwards, so that nothing is archived with a time before it was applied.
        let wall_ns = clock.wall_ns();
        let applied = position.unwrap_or_default();
        if wal.term(applied.index.0) != Some(applied.term.0) {
            // A snapshot was installed, and the WAL still has the old entries, which may never have been committed.
            return Ok(());
        }
        if self.stamps.len() < STAMPS_MAX && self.stamps.back().is_none_or(|(last, _)| *last < applied.index)
        {
            self.stamps.push_back((applied.index, wall_ns));
        }
        let mut next = match self.next {
            Some(next) if self.owner == Some(owner) => next,
            _ => self.store_segment().and_then(|()| self.resume_after_last_archived(owner))?,
        };
        self.owner = Some(owner);
        let end = applied.index.0.min(wal.last_index());
        while next.0 <= end {
            while self.stamps.pop_front_if(|(last, _)| *last < next).is_some() {}
            let (stamped, stamp_ns) = self.stamps.front().copied().unwrap_or((Index(end), wall_ns));
            let (history, last) = owner.history_id_for_entries(next, stamped.min(Index(end)));
            let read = match wal.entries(next.0, last.0 + 1, CHUNK_BYTES_MAX) {
                Ok(read) => read,
                Err(ReadError::Released { .. }) => {
                    self.store_segment()?;
                    self.restart_with_snapshot("the next entry is no longer in the log");
                    return Ok(());
                }
                Err(error) => return Err(error.into()),
            };
            let entry = |read: wal::Entry| Entry {
                index: Index(read.index),
                term: Term(read.term),
                data: entry_commands(read),
            };
            let entries: Vec<Entry> = read.into_iter().map(entry).collect();
            self.write_entries(stamp_ns, history, next, &entries)?;
            next = Index(next.0 + entries.len() as u64);
            self.next = Some(next);
            metrics.entries.increment(entries.len() as u64);
        }
        if self.segment.as_ref().is_some_and(|(_, since, _)| since.elapsed() >= segment_age_max) {
            self.store_segment()?;
        }
        // Under load, a segment is always open. A stored one has at least the entries of the round before.
        let (now, has_stored) = ((applied_bytes, wall_ns), std::mem::take(&mut self.has_stored));
        let before = self.last_round.replace(now).filter(|_| has_stored);
        if let Some((bytes, wall_ns)) = if self.segment.is_none() { Some(now) } else { before } {
            node.shared.set_archived_bytes(bytes);
            let seconds = (wall_ns / 1_000_000_000) as f64;
            metrics.last.set(seconds);
            // Without a leader, the others may have writes that this member lacks.
            let is_following =
                node.shared.is_ready.load(Ordering::Acquire) && node.shared.leader() != MemberId(0);
            if is_following && signals.restorable.load(Ordering::Acquire) >= self.start.0.max(1) {
                metrics.restorable.set(seconds);
            }
        }
        Ok(())
    }

    /// Lets the WAL release the entries up to `last`, which the archive has, or does not need.
    fn mark_archived(&self, last: Index) {
        self.archiver.node.shared.set_archived_index(last);
        self.archiver.signals.archived.store(last.0, Ordering::Release);
        self.archiver.metrics.index.set(last.0 as f64);
    }

    /// Continues with the entry after `last`, and returns that.
    fn start_after(&mut self, last: Index) -> Index {
        let next = Index(last.0 + 1);
        (self.next, self.writer, self.start) = (Some(next), None, last);
        self.mark_archived(last);
        next
    }

    fn store_segment(&mut self) -> Result<(), BackupError> {
        let Some((segment, _, last)) = &self.segment else { return Ok(()) };
        let (location, began) = (&self.archiver.location, Instant::now());
        segment.store(location)?;
        if began.elapsed() > SEGMENT_AGE_MAX {
            tracing::warn!(
                folder = %location.path().display(), bytes = segment.bytes(), took = ?began.elapsed(),
                "the archive is written slowly; a total loss would cost more than a few seconds of writes"
            );
        }
        self.mark_archived(*last);
        self.segment = None;
        self.has_stored = true;
        Ok(())
    }

    /// Continues after the last archived entry, if that belongs to this WAL.
    fn resume_after_last_archived(&mut self, owner: BackupIdentity) -> Result<Index, BackupError> {
        let wal = &self.archiver.wal;
        let Some((last, term)) = self.archiver.last_archived_entry(owner)? else {
            return Ok(self.next.unwrap_or_else(|| self.restart_with_snapshot("there was no archive")));
        };
        let is_other = term.zip(wal.term(last.0)).is_some_and(|(archived, known)| archived.0 != known);
        if last.0 > wal.last_index() || is_other {
            return Err(BackupError::ArchiveAhead(last));
        }
        Ok(self.start_after(last))
    }

    /// Continues with what is applied from now on, and requests a snapshot.
    fn restart_with_snapshot(&mut self, reason: &str) -> Index {
        let Archiver { node, signals, metrics, .. } = self.archiver;
        let applied = node.shared.applied_index();
        if self.next.is_some() {
            metrics.gaps.increment(1);
        }
        tracing::warn!(behind = applied.0, reason, "the archive starts here, with a new snapshot");
        signals.base_wanted.store(true, Ordering::Release);
        self.start_after(applied)
    }

    fn write_entries(
        &mut self,
        wall_ns: i64,
        history: HistoryId,
        first: Index,
        entries: &[Entry],
    ) -> Result<(), BackupError> {
        let Archiver { location, cluster, member, signals, .. } = self.archiver;
        let (dir, head) = (location.path(), FileHeader { cluster: *cluster, member: *member, first });
        let has_room = |volume: Volume| {
            // It grows only as fast as the log, so beside a merge it stops when the log does.
            let firm = self.archiver.node.disk.ledger.reserved(volume.id).firm;
            volume.backup_bytes() > 0 && volume.free.saturating_sub(firm) > entry_floor(volume.size)
        };
        let measure_beside = || Volume::measure_beside(dir, &self.archiver.node.state.load().store);
        // The second measurement can list all table files.
        if !location.is_bucket() && !has_room(Volume::measure(dir)) && !has_room(measure_beside()) {
            return Err(BackupError::NoSpaceForArchive);
        }
        let last = Index(first.0 + entries.len() as u64 - 1);
        if !location.is_plain_directory() {
            let is_complete =
                |segment: &Segment| segment.history_id() != history || segment.bytes() >= SEGMENT_BYTES_MAX;
            if self.segment.as_ref().is_some_and(|(segment, ..)| is_complete(segment)) {
                self.store_segment()?;
            }
            let (segment, _, end) =
                self.segment.get_or_insert_with(|| (Segment::new(history, head), Instant::now(), last));
            segment.append(wall_ns, entries);
            *end = last;
            return Ok(());
        }
        let saved = signals.saved.load(Ordering::Relaxed);
        // After each snapshot, a new file is started, so that it can be deleted together with the snapshot.
        let writer = self
            .writer
            .take()
            .filter(|(id, writer)| *id == history && writer.bytes() < FILE_BYTES_MAX && saved == self.saved);
        let mut writer = match writer {
            Some((_, writer)) => writer,
            None => Writer::create(dir, history, head)?,
        };
        writer.append(wall_ns, entries)?;
        (self.writer, self.saved) = (Some((history, writer)), saved);
        self.mark_archived(last);
        Ok(())
    }
}
