//! Point-in-time recovery: continues from a snapshot with the entries of an archive.

use std::path::{Path, PathBuf};

use apply::{Entry, Position, StateMachine};
use snap::SnapshotHeader;
use types::{HistoryId, Index, Revision};
use wal_archive::{CursorError, EntryCursor, Plan, Target};

use crate::create::open_machine;
use crate::defragment::remove_compacted_history;
use crate::{Backups, Origin, RecoveryError, RestoreError, SnapshotSource, SourceError};

pub(crate) const SECOND_NS: i64 = 1_000_000_000;

/// The part of an archive that was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplayReport {
    /// The last applied entry.
    pub position: Position,
    /// The latest time at which it was archived, in nanoseconds since 1970-01-01 UTC; `None` if no entries were
    /// applied.
    pub wall_ns: Option<i64>,
    /// Whether the end of the archive was reached.
    pub is_end: bool,
}

/// Why the target cannot be reached.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The files of the archive cannot be read.
    #[error(transparent)]
    Walk(#[from] CursorError),
    /// The snapshot is from etcd.
    #[error("an archive can only be applied to a Kvorum snapshot")]
    NotOurs,
    /// The archive ends before the target.
    #[error("the archive ends at revision {end}, before {wanted}")]
    Ends {
        /// The last revision in the archive.
        end: Revision,
        /// The requested revision.
        wanted: Revision,
    },
    /// No entry was archived between the snapshot and the target, so their order is unknown.
    #[error(
        "cannot tell whether {0} is older than the requested time: use an automatic snapshot, whose name contains its \
         time, or leave it out to let this command choose one"
    )]
    MaybeLater(PathBuf),
    /// The snapshot is newer than the target.
    #[error("the snapshot is at revision {begin}, after {wanted}: specify an older one")]
    Begins {
        /// The revision of the snapshot.
        begin: Revision,
        /// The requested revision.
        wanted: Revision,
    },
}

/// What the entries of an archive are applied to.
pub(crate) trait ReplayState {
    /// The last applied entry.
    fn position(&self) -> Position;
    /// The revision of the v3 keyspace.
    fn revision(&self) -> Revision;
    /// The id that an applied entry has given to the history.
    fn history(&self) -> Result<Option<HistoryId>, RestoreError>;
    /// See [`StateMachine::replay`].
    fn replay(&mut self, entries: &[Entry], end: Option<Revision>) -> Result<(), RestoreError>;
}

impl ReplayState for StateMachine {
    fn position(&self) -> Position {
        Self::position(self)
    }

    fn revision(&self) -> Revision {
        self.mvcc().revision()
    }

    fn history(&self) -> Result<Option<HistoryId>, RestoreError> {
        Ok(apply::load_cluster_history(self.store())?.map(|history| history.id))
    }

    fn replay(&mut self, entries: &[Entry], end: Option<Revision>) -> Result<(), RestoreError> {
        Ok(Self::replay(self, entries, end)?)
    }
}

impl Backups {
    /// Applies the entries of a plan to the database in `received`, which was created from its snapshot.
    pub(crate) fn replay(
        &mut self,
        plan: &Plan,
        member: &crate::RestorePlan,
        received: &Path,
        origin: Origin,
        source: &SnapshotSource,
    ) -> Result<Origin, RecoveryError> {
        let Origin::Kvorum(head) = origin else { return Err(ArchiveError::NotOurs.into()) };
        let mut machine = open_machine(received)?;
        let replayed = self.replay_entries(plan, head, source, None, &mut machine)?;
        crate::bump::check(&self.catalog().extents(), member, &machine)?;
        machine.store().flush().map_err(RestoreError::from)?;
        remove_compacted_history(&machine, &member.data_dir, &source.progress)?;
        Ok(Origin::Replayed(head, replayed))
    }

    /// Applies the entries of a plan, up to `index_max` at most, to the state of its snapshot, whose header is `head`.
    pub(crate) fn replay_entries(
        &mut self,
        plan: &Plan,
        head: SnapshotHeader,
        source: &SnapshotSource,
        index_max: Option<Index>,
        machine: &mut impl ReplayState,
    ) -> Result<ReplayReport, RecoveryError> {
        let (last_index, revision, time) = match plan.until {
            Target::Index(index) => (Some(index), None, None),
            Target::Revision(revision) => (None, Some(revision), None),
            Target::Time(time) => (None, None, Some(time)),
            Target::End => (None, None, None),
        };
        let last_index = last_index.into_iter().chain(index_max).min();
        if let Some(wanted) = revision.filter(|wanted| machine.revision() > *wanted) {
            return Err(ArchiveError::Begins { begin: machine.revision(), wanted }.into());
        }
        let (location, after) = (self.location.clone(), (head.id.index, head.id.term));
        let mut cursor =
            EntryCursor::new(location, plan.logs.clone(), head.cluster, plan.snapshot_history, after);
        let (mut wall_ns, mut is_end) = (None, plan.is_end);
        while last_index.is_none_or(|last| machine.position().index < last)
            && revision.is_none_or(|wanted| machine.revision() < wanted)
        {
            if source.progress.is_stopped() {
                return Err(SourceError::Stopped.into());
            }
            let reached = machine.position().index;
            let failed = |source| RecoveryError::Replay { reached, source };
            let chunk = match (cursor.next_chunk().map_err(failed)?, last_index) {
                (Some(chunk), _) if time.is_some_and(|time| chunk.wall_ns > time) => break,
                (Some(chunk), _) => chunk,
                (None, Some(until)) => {
                    return Err(failed(CursorError::Gap { from: Index(reached.0 + 1), until, cause: None }));
                }
                (None, None) => {
                    is_end = true;
                    break;
                }
            };
            wall_ns = Some(chunk.wall_ns);
            let entries =
                chunk.entries.into_iter().filter(|entry| last_index.is_none_or(|last| entry.index <= last));
            let entries: Vec<Entry> = entries
                .map(|entry| Entry {
                    index: entry.index,
                    term: entry.term,
                    data: entry.data,
                    awaited: Vec::new(),
                })
                .collect();
            machine.replay(&entries, revision)?;
            if plan.snapshot_history != plan.history
                && let Some(named) = machine.history()?
            {
                cursor.switch_history(named);
            }
        }
        let taken_ns = i64::try_from(plan.snapshot.seconds).unwrap_or(i64::MAX).saturating_mul(SECOND_NS);
        if wall_ns.is_none() && time.is_some_and(|time| taken_ns > time) {
            return Err(ArchiveError::MaybeLater(source.path.clone()).into());
        }
        let reached = machine.revision();
        if let Some(wanted) = revision.filter(|wanted| reached < *wanted) {
            return Err(ArchiveError::Ends { end: reached, wanted }.into());
        }
        cursor.passed_over().for_each(|problem| self.note_problem(problem));
        Ok(ReplayReport { position: machine.position(), wall_ns, is_end })
    }
}
