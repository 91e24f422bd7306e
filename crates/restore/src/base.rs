//! Chooses the snapshot in an archive directory from which a point-in-time recovery starts.
//!
//! INVARIANT: of two histories, one is preferred only if it continues the other. Otherwise the operator must choose: the
//! newer one may be that of a member that lost its data.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bolt::Reader;
use chronicle::{EntryCursor, LogFile, SnapshotFile, last_entry, log_files, snapshot_files};
use snap::SnapshotHeader;
use types::{ClusterHistory, HistoryId, Index, Term};

use crate::replay::SECOND_NS;
use crate::{ArchiveError, Progress, RecoveryTarget, RestoreError, SnapshotSource, SourceError, WalArchive};

/// An automatic snapshot.
struct BaseSnapshot {
    file: SnapshotFile,
    head: SnapshotHeader,
    /// `None` in snapshots of versions before 0.3.
    history: Option<ClusterHistory>,
}

impl WalArchive {
    /// The newest snapshot in the directory of the archive that is not newer than the target.
    pub fn base_snapshot(&self) -> Result<PathBuf, RestoreError> {
        let failed = |source| SourceError::Io { path: self.folder.clone(), source };
        let mut histories: BTreeMap<_, Vec<BaseSnapshot>> = BTreeMap::new();
        // Skip unreadable snapshots; an older one may do.
        let bases = snapshot_files(&self.folder).map_err(failed)?.into_iter().filter_map(BaseSnapshot::read);
        for base in bases.filter(|base| self.is_before_target(base)) {
            histories.entry((base.head.cluster, base.history_id())).or_default().push(base);
        }
        let newest: Vec<BaseSnapshot> =
            histories.into_values().filter_map(|bases| self.newest_snapshot(bases)).collect();
        let last = newest.iter().filter(|base| !newest.iter().any(|later| base.is_continued_by(later)));
        let (mut choices, mut unnamed): (Vec<_>, Vec<_>) =
            last.partition(|base| base.non_provisional_history().is_some());
        // Until a cluster has an id, each member has a provisional one or none. Take the member that got furthest.
        if unnamed.len() > 1 {
            let logs = log_files(&self.folder).map_err(failed)?;
            unnamed.sort_by_cached_key(|base| base.last_reachable_entry(&logs));
        }
        let furthest: BTreeMap<_, _> = unnamed.into_iter().map(|base| (base.head.cluster, base)).collect();
        choices.extend(furthest.into_values());

        choices.sort_by_key(|base| base.head.revision);
        let base = choices.pop().ok_or_else(|| ArchiveError::NoBase(self.folder.clone()))?.file.path.clone();
        match choices.into_iter().max_by_key(|other| other.file.seconds) {
            None => Ok(base),
            Some(other) => Err(ArchiveError::Several(base, other.file.path.clone()).into()),
        }
    }

    /// The best of the snapshots of one history.
    fn newest_snapshot(&self, mut bases: Vec<BaseSnapshot>) -> Option<BaseSnapshot> {
        // After a version before 0.3 was started with --force-new-cluster, indexes are used again, with higher terms.
        bases.sort_by_key(|base| (base.head.id.term, base.head.id.index));
        if let RecoveryTarget::Revision(end) = self.goal
            && let Some(at) = bases
                .iter()
                .rposition(|base| base.head.revision < end && base.archive_has_later_entries(&self.folder))
        {
            // Those at the same revision may have later changes of v2 data, users and leases.
            bases.truncate(at + 1);
        }
        bases.pop()
    }

    fn is_before_target(&self, base: &BaseSnapshot) -> bool {
        match self.goal {
            RecoveryTarget::End => true,
            RecoveryTarget::Time(end) => {
                i64::try_from(base.file.seconds).is_ok_and(|at| at.saturating_mul(SECOND_NS) <= end)
            }
            RecoveryTarget::Revision(end) => base.head.revision <= end,
        }
    }
}

impl BaseSnapshot {
    fn read(file: SnapshotFile) -> Option<Self> {
        let source = SnapshotSource::open(&file.path, Progress::default()).ok()?;
        let reader: Reader<&SnapshotSource> = Reader::open(&source).ok()?;
        Some(Self {
            head: etcdfile::read_header(&reader).ok()??,
            history: etcdfile::read_history(&reader).ok()?,
            file,
        })
    }

    fn history_id(&self) -> Option<HistoryId> {
        self.history.map(|history| history.id)
    }

    /// Its history, if the whole cluster knew it by that id.
    fn non_provisional_history(&self) -> Option<ClusterHistory> {
        self.history.filter(|history| !history.is_provisional())
    }

    /// Whether `later` is from what this cluster became: it was forced, or has given its history an id.
    fn is_continued_by(&self, later: &Self) -> bool {
        let Some(history) =
            later.non_provisional_history().filter(|_| later.head.cluster == self.head.cluster)
        else {
            return false;
        };
        let is_before = self.head.id.index <= history.since && self.file.seconds <= later.file.seconds;
        self.non_provisional_history().is_none() && is_before
            || history.parent.is_some_and(|parent| self.history_id() == Some(parent))
    }

    /// Whether the archive has the entries after this snapshot.
    fn archive_has_later_entries(&self, folder: &Path) -> bool {
        let walk = EntryCursor::for_history(
            folder,
            self.head.cluster,
            self.history_id(),
            self.head.id.index,
            self.head.id.term,
        );
        walk.and_then(|mut walk| walk.next_chunk()).is_ok_and(|chunk| chunk.is_some())
    }

    /// The last entry that a restore from this snapshot can reach.
    fn last_reachable_entry(&self, logs: &[LogFile]) -> (Term, Index) {
        let own = (self.head.id.term, self.head.id.index);
        let last = last_entry(logs.iter().filter(|file| file.history_id() == self.history_id()));
        last.map_or(own, |(index, term)| own.max((term.unwrap_or(own.0), index)))
    }
}
