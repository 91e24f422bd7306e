//! Deletes the automatic snapshots and archive files that are no longer needed.
//!
//! A member that is replaced gets a new id, and so no longer owns its earlier files. Therefore each member also deletes the files of
//! removed members.
//!
//! INVARIANT: files of other histories are never deleted, not even to free space: see [`super::owner`].
//! INVARIANT: a file of a removed member is deleted only if a snapshot that stays has its entries.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use backup_store::Location;
use space::{Reservation, Volume};
use stdx::error_chain;
use types::{ClusterHistory, FORCED_TERMS, HistoryId, Index};
use wal_archive::{LogFile, SnapshotFile, Target, expired_files};

use crate::backup::error::BackupError;
use crate::backup::schedule::SnapshotWriter;

/// Snapshots are deleted for a newer one that does not fit otherwise, but not the newest ones.
const KEPT_MIN: usize = 2;

/// How many of the snapshots with these sizes, oldest first, have to go so that `needed` bytes are free. `None` if that
/// would take one of the newest.
fn excess_snapshots(sizes: &[u64], free: u64, needed: u64) -> Option<usize> {
    let freed = |count: usize| sizes[..count].iter().fold(free, |free, size| free.saturating_add(*size));
    (0..=sizes.len().saturating_sub(KEPT_MIN)).find(|count| freed(*count) >= needed)
}

/// The snapshots that may be deleted for space, in that order. One of a removed member stays if it is newer than all own ones.
fn deletion_order(mut removed: Vec<SnapshotFile>, own: Vec<SnapshotFile>) -> Vec<SnapshotFile> {
    let newest = own.iter().map(|file| file.index).max();
    removed.retain(|file| newest.is_none_or(|newest| file.index <= newest));
    removed.sort_by_key(|file| (file.index, file.seconds));
    removed.extend(own);
    removed
}

/// What removed members have written in this history.
#[derive(Default)]
struct RemovedBackups {
    /// The id of the history, and the provisional ids that came before it.
    ids: BTreeSet<HistoryId>,
    snapshots: Vec<SnapshotFile>,
}

impl SnapshotWriter {
    /// The number of old snapshots that have to go, so that the next one fits. Fails instead of filling the disk, which may
    /// also contain the WAL.
    pub(super) fn snapshots_to_prune_count(
        &self,
        reservation: &Reservation,
        bytes: u64,
    ) -> Result<usize, BackupError> {
        let removed = self.removed_backups(self.load_backup_identity()?.history)?;
        self.count_excess(&deletion_order(removed.snapshots, self.own_snapshots()?), reservation, bytes)
    }

    fn count_excess(
        &self,
        snapshots: &[SnapshotFile],
        reservation: &Reservation,
        bytes: u64,
    ) -> Result<usize, BackupError> {
        let spare = reservation
            .room(|| Volume::measure_beside(&self.backups.snapshot_dir, &self.node.state.load().store))
            .bytes;
        let size = |file: &SnapshotFile| fs::metadata(&file.path).map_or(0, |about| about.len());
        let mut sizes: Vec<u64> = snapshots.iter().map(size).collect();
        if self.has_pruned_for_space.load(Ordering::Relaxed) {
            sizes.clear();
        }
        excess_snapshots(&sizes, spare, bytes).ok_or(BackupError::NoSpaceForSnapshot { bytes, spare })
    }

    /// Deletes old snapshots, if the next one does not fit otherwise. Only once: some file systems give the space back later,
    /// or not at all.
    pub(super) fn prune_for_space(&self, reservation: &Reservation, bytes: u64) -> Result<(), BackupError> {
        let history = self.load_backup_identity()?.history;
        let removed = self.removed_backups(history)?;
        let snapshots = deletion_order(removed.snapshots.clone(), self.own_snapshots()?);
        let (old, kept) = snapshots.split_at(self.count_excess(&snapshots, reservation, bytes)?);
        if old.is_empty() {
            return Ok(());
        }
        self.has_pruned_for_space.store(true, Ordering::Relaxed);
        let prune = || {
            let oldest = kept.iter().map(|file| file.index).min().unwrap_or(Index(0));
            self.prune_removed_members(&removed, history, oldest, |file| old.contains(file))?;
            if old.iter().any(|file| file.member == self.member) { self.prune(kept.len()) } else { Ok(()) }
        };
        prune().map_err(|error| BackupError::Prune(error.into()))?;
        self.snapshots_to_prune_count(reservation, bytes).map(drop)
    }

    /// Deletes this member's snapshots except the newest ones, and archive files that end before the oldest of these.
    pub(super) fn prune(&self, count: usize) -> Result<(), BackupError> {
        let (own, owner) = (self.own_snapshots()?, self.load_backup_identity()?);
        let logs = self.own_logs(owner)?;
        let plan = self.own_catalog(owner, &own, &logs).plan(Target::End, None, &mut |_| Vec::new());
        let (old_snapshots, old_logs) = expired_files(&own, &logs, count, plan.ok().as_ref());
        remove_old_files(&self.location, &old_snapshots)?;
        self.archive.as_ref().map_or(Ok(()), |archive| remove_old_files(archive, &old_logs))?;
        let kept: Vec<_> =
            own.iter().filter(|file| !old_snapshots.contains(&file.path)).map(|file| file.index).collect();
        let oldest = kept.iter().min().filter(|_| kept.len() >= self.backups.snapshot_keep);
        let Some(&oldest) = oldest else { return Ok(()) };
        let removed = self.removed_backups(owner.history)?;
        self.prune_removed_members(&removed, owner.history, oldest, |file| file.index <= oldest)
    }

    fn removed_backups(&self, history: ClusterHistory) -> Result<RemovedBackups, BackupError> {
        let members = Arc::clone(&self.node.state.load().members);
        if members.removed_ids().is_empty() {
            return Ok(RemovedBackups::default());
        }
        let mut snapshots = SnapshotFile::list(&self.location, None)?;
        snapshots.retain(|file| members.is_removed(file.member));
        let early = snapshots.iter().filter(|file| self.precedes_history_id(file, history));
        let mut ids: BTreeSet<_> = early.filter_map(SnapshotFile::history_id).collect();
        // Such an id that went on beyond the entry that named this history is that of an earlier cluster.
        for id in
            snapshots.iter().filter(|file| file.index > history.since).filter_map(SnapshotFile::history_id)
        {
            ids.remove(&id);
        }
        ids.insert(history.id);
        snapshots.retain(|file| file.history_id().is_some_and(|id| ids.contains(&id)));
        Ok(RemovedBackups { ids, snapshots })
    }

    /// Deletes the old snapshots of removed members, and their archive files that end before the entry `kept`.
    fn prune_removed_members(
        &self,
        RemovedBackups { ids, snapshots }: &RemovedBackups,
        history: ClusterHistory,
        kept: Index,
        is_old: impl Fn(&SnapshotFile) -> bool,
    ) -> Result<(), BackupError> {
        if ids.is_empty() {
            return Ok(());
        }
        let members = Arc::clone(&self.node.state.load().members);
        let is_orphan =
            |member, id: Option<_>| members.is_removed(member) && id.is_some_and(|id| ids.contains(&id));
        // The archive goes first, because only the snapshots show which provisional ids are of this history.
        if let Some(archive) = &self.archive {
            let is_old = |file: &LogFile| {
                let last = if file.history_id() == Some(history.id) { kept } else { kept.min(history.since) };
                is_orphan(file.member, file.history_id())
                    && file.first <= last
                    // A member that is killed can leave a file without an entry.
                    && file.find_end().map_or_else(|| fs::read(&file.path).is_ok(), |end| end.index <= last)
            };
            let old = LogFile::list(archive, None)?.into_iter().filter(is_old);
            remove_old_files(archive, &old.map(|file| file.path).collect::<Vec<_>>())?;
        }
        self.remove_partial_files(|file| is_orphan(file.member, file.history_id()) && file.index <= kept);
        let old = snapshots.iter().filter(|file| is_old(file));
        remove_old_files(&self.location, &old.map(|file| file.path.clone()).collect::<Vec<_>>())
    }

    /// Whether a member of this cluster took this snapshot under its provisional id, before the cluster named `history`. After a
    /// restore or a forced start, that cannot be told from a snapshot of the earlier history, so then the answer is no.
    fn precedes_history_id(&self, file: &SnapshotFile, history: ClusterHistory) -> bool {
        let term = self.wal.term(self.node.shared.applied_index().0);
        if file.index > history.since || term.is_none_or(|term| term >= FORCED_TERMS) {
            return false;
        }
        let read = || {
            let reader = bolt::Reader::open(fs::File::open(&file.path).ok()?).ok()?;
            Some((
                etcd_snapshot::read_header(&reader).ok()??.cluster,
                etcd_snapshot::read_history(&reader).ok()?,
            ))
        };
        let origin = file.named_summary().map(|summary| (summary.cluster, summary.history)).or_else(read);
        origin.is_some_and(|(cluster, its)| {
            cluster == self.cluster && its.is_some_and(|its| its.is_provisional())
        })
    }

    /// Deletes unfinished snapshots, if their writer has abandoned them.
    pub(super) fn remove_partial_files(&self, is_abandoned: impl Fn(&SnapshotFile) -> bool) {
        let Ok(entries) = fs::read_dir(&self.backups.snapshot_dir) else { return };
        for entry in entries.flatten() {
            if entry.path().extension().is_some_and(|extension| extension == "tmp")
                && let Some(file) = SnapshotFile::parse(&entry.path().with_extension(""))
                && is_abandoned(&file)
                && let Err(error) = fs::remove_file(entry.path())
            {
                tracing::warn!(
                    path = %entry.path().display(), error = error_chain(&error),
                    "cannot remove a partial snapshot"
                );
            }
        }
    }
}

fn remove_old_files(location: &Location, paths: &[PathBuf]) -> Result<(), BackupError> {
    let Some(last) = paths.last() else { return Ok(()) };
    location.remove(paths)?;
    tracing::info!(count = paths.len(), last = %last.display(), "removed files that are older than the snapshots to keep");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_of_removed_members_go_first_unless_they_are_the_newest() {
        let files = |member: u64, indexes: &[u64]| -> Vec<_> {
            let name = |index| format!("snapshot-{member:016x}-{index:016x}-1700000000-{:016x}.db", 7);
            indexes
                .iter()
                .map(|index| SnapshotFile::parse(name(*index).as_ref()).expect("a valid name"))
                .collect()
        };
        let order = |removed, own| -> Vec<_> {
            deletion_order(files(1, removed), files(2, own)).iter().map(|file| file.index.0).collect()
        };
        assert_eq!(order(&[3, 1, 2], &[4, 5]), [1, 2, 3, 4, 5]);
        assert_eq!(order(&[3, 1, 2], &[]), [1, 2, 3]);
        assert_eq!(order(&[3, 9], &[2, 5]), [3, 2, 5]);
    }

    #[test]
    fn fewest_old_snapshots_go_and_never_the_two_newest() {
        let counts = [5, 6, 15, 16, 35, 36].map(|needed| excess_snapshots(&[10, 20, 30, 40], 5, needed));
        assert_eq!(counts, [Some(0), Some(1), Some(1), Some(2), Some(2), None]);
        for sizes in [&[][..], &[10], &[10, 20]] {
            assert_eq!((excess_snapshots(sizes, 5, 5), excess_snapshots(sizes, 5, 6)), (Some(0), None));
        }
    }
}
