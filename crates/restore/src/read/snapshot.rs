//! Reads the selected keys from one snapshot, and from the entries of an archive that continue it.

use std::path::Path;
use std::sync::Arc;

use apply::{MemoryBudget, StateMachine};
use backend::{Family, Options, Store, StoreError};
use bolt::{ReadAt, Reader};
use etcd_snapshot::{BatchWriter, ImportError};
use lease::LeaseInfo;
use mvcc::{BulkImporter, Version};
use snap::SnapshotHeader;
use types::{Index, Revision};
use wal_archive::{Plan, SnapshotFile, Target};

use super::collector::Collector;
use super::dependencies::Dependencies;
use super::{BackupContent, BackupFacts, BackupNode, Selection, private_dir};
use crate::replay::{ReplayState, SECOND_NS};
use crate::{ArchiveError, Backups, RecoveryError, ReplayReport, RestoreError, SnapshotSource};

/// The memory of the temporary database. Its import takes twice as much.
const STORE_BYTES: usize = 24 << 20;
/// The limit that the state machine plans with. It bounds the history of v2.
const MACHINE_BYTES: u64 = 256 << 20;
/// A snapshot is read for its checksum, and for its rows.
const PASSES: u64 = 2;

/// See [`crate::BackupSource::read`].
pub(super) struct ReadJob<'a> {
    pub(super) selection: &'a Selection,
    pub(super) at: Option<Revision>,
    pub(super) skip_hash_check: bool,
    pub(super) temp_dir: &'a Path,
}

/// The errors of the layers that a scan passes through.
#[derive(Debug, thiserror::Error)]
enum ScanError {
    #[error(transparent)]
    File(#[from] ImportError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Keyspace(#[from] mvcc::OpenError),
    #[error(transparent)]
    Other(#[from] RestoreError),
}

impl ScanError {
    fn into_restore_error(self, source: &SnapshotSource) -> RestoreError {
        match self {
            Self::File(error) => source.import_error(error),
            Self::Store(error) => error.into(),
            Self::Keyspace(error) => source.import_error(error.into()),
            Self::Other(error) => error,
        }
    }
}

impl ReadJob<'_> {
    /// Also returns the compacted revision of the snapshot.
    pub(super) fn read(
        &self,
        source: &SnapshotSource,
        archive: Option<(&mut Backups, &Plan)>,
    ) -> Result<(BackupContent, Revision), RecoveryError> {
        source.check_format()?;
        source.check_bolt_length(self.skip_hash_check)?;
        source.progress.expect_bytes(PASSES * source.size_bytes());
        let file = Reader::open(source).map_err(|error| source.bolt_error(error))?;
        let head = etcd_snapshot::read_header(&file).map_err(|error| source.bolt_error(error))?;
        let compacted =
            etcd_snapshot::compacted_revision(&file).map_err(|error| source.import_error(error))?;
        let compacted = compacted.unwrap_or_default();

        let mut collector = Collector::new(self.selection, self.temp_dir)?;
        let (revision, replayed) = match (archive, head) {
            (Some((backups, plan)), Some(head)) => {
                let (revision, replayed) =
                    self.read_with_archive(source, head, backups, plan, &mut collector)?;
                (revision, Some(replayed))
            }
            (Some(_), None) => return Err(ArchiveError::NotOurs.into()),
            (None, _) => {
                let last = self.scan(source, head.is_some(), &mut collector, None)?;
                (head.map_or(last.max(compacted).max(Revision::FIRST), |head| head.revision), None)
            }
        };
        let recorded_ns = etcd_snapshot::read_time(&file).map_err(|error| source.bolt_error(error))?;
        let named_ns =
            || i64::try_from(SnapshotFile::parse(&source.path)?.seconds).ok()?.checked_mul(SECOND_NS);
        let facts = BackupFacts {
            time_ns: replayed.and_then(|replayed| replayed.wall_ns).or(recorded_ns).or_else(named_ns),
            cluster: head.map(|head| head.cluster),
            is_end_of_archive: replayed.is_some_and(|replayed| replayed.is_end),
            ..BackupFacts::new(&source.path, revision)
        };
        Ok((collector.finish(facts, &source.progress)?, compacted))
    }

    /// Returns the revision that it reaches.
    fn read_with_archive(
        &self,
        source: &SnapshotSource,
        head: SnapshotHeader,
        backups: &mut Backups,
        plan: &Plan,
        collector: &mut Collector<'_>,
    ) -> Result<(Revision, ReplayReport), RecoveryError> {
        let mut dependencies = Dependencies::new(self.selection.clone(), head, plan.history);
        let index_max = index_after_target(backups, plan, head);
        let surveyed = backups.replay_entries(plan, head, source, index_max, &mut dependencies);
        let last = dependencies.position().index;
        if last == head.id.index {
            let replayed = surveyed?;
            self.scan(source, true, collector, None)?;
            return Ok((head.revision, replayed));
        }
        // The first pass cannot tell when it has reached a revision, so it goes on until it fails.
        let surveyed = if matches!(plan.until, Target::Revision(_)) { surveyed } else { Ok(surveyed?) };

        let scratch = private_dir(self.temp_dir)?;
        let options = Options { memory_bytes: STORE_BYTES, ..Options::default() };
        let store =
            Arc::new(Store::open(&scratch.path().join("database"), &options).map_err(RestoreError::from)?);
        self.scan(source, true, collector, Some((&*store, &mut dependencies)))?;
        let dependencies = Arc::new(dependencies);
        let filter = Arc::clone(&dependencies);
        let mut machine = StateMachine::open(Arc::clone(&store))
            .map_err(RestoreError::from)?
            .with_memory_budget(MemoryBudget::for_member(Some(MACHINE_BYTES)))
            .with_command_filter(Box::new(move |command| filter.filter_command(command)));
        // The archive may have grown meanwhile, and the dependencies of later entries are unknown.
        let replayed = match (backups.replay_entries(plan, head, source, Some(last), &mut machine), surveyed)
        {
            (Ok(_), Ok(surveyed)) => surveyed,
            (Ok(replayed), Err(_)) => replayed,
            (Err(error), Err(cause)) if is_before_target(&error) && !is_before_target(&cause) => {
                return Err(cause);
            }
            (Err(error), _) => return Err(error),
        };
        drop(machine);
        let is_in_store = |node: &BackupNode| dependencies.tracks_node(node);
        Ok((collector.add_store(&store, head.revision, is_in_store, &source.progress)?, replayed))
    }

    /// Checks the snapshot, and passes its content to `collector`. The empty store of a `replay` gets what that depends on.
    /// Returns the revision of the last version.
    fn scan(
        &self,
        source: &SnapshotSource,
        is_ours: bool,
        collector: &mut Collector<'_>,
        mut replay: Option<(&Store, &mut Dependencies)>,
    ) -> Result<Revision, RestoreError> {
        source.read_verified(self.skip_hash_check, |file| {
            let mut scan = || -> Result<Revision, ScanError> {
                let borrowed = replay.as_mut().map(|(store, dependencies)| (*store, &mut **dependencies));
                let last = self.scan_versions(file, collector, borrowed)?;
                if is_ours {
                    self.scan_rows(file, collector, replay.as_ref())?;
                } else {
                    etcd_snapshot::for_each_lease(file, |id, ttl, remaining| {
                        collector.add_lease(id, LeaseInfo { ttl, remaining, ..LeaseInfo::default() });
                        Ok(())
                    })?;
                }
                Ok(last)
            };
            scan().map_err(|error| error.into_restore_error(source))
        })
    }

    fn scan_versions(
        &self,
        file: &Reader<impl ReadAt>,
        collector: &mut Collector<'_>,
        replay: Option<(&Store, &mut Dependencies)>,
    ) -> Result<Revision, ScanError> {
        let mut collect = |version: &Version<'_>| -> Result<(), ScanError> {
            if self.at.is_none_or(|at| version.main <= at.0) {
                collector.add_version(version)?;
            }
            Ok(())
        };
        let Some((store, dependencies)) = replay else {
            return etcd_snapshot::for_each_version(file, |version, _| collect(version));
        };
        let read_at = |offset, into: &mut [u8]| -> Result<(), ScanError> {
            Ok(file.read_at(offset, into).map_err(ImportError::File)?)
        };
        let mut last = Revision::default();
        BulkImporter::<ScanError>::new(store, &read_at).import_versions_only(|import| {
            last = etcd_snapshot::for_each_version(file, |version, value_offset| {
                collect(version)?;
                dependencies
                    .filter_version(version)
                    .map_or(Ok(()), |needed| import.add(&needed, value_offset))
            })?;
            Ok(())
        })?;
        Ok(last)
    }

    /// Reads the rows that only Kvorum's snapshots have.
    fn scan_rows(
        &self,
        file: &Reader<impl ReadAt>,
        collector: &mut Collector<'_>,
        replay: Option<&(&Store, &mut Dependencies)>,
    ) -> Result<(), ScanError> {
        let mut copy = replay.map(|(store, dependencies)| (*store, BatchWriter::new(store), &**dependencies));
        etcd_snapshot::for_each_row(file, |family, key, row| -> Result<(), ScanError> {
            if family == Family::Meta {
                collector.add_meta_row(key, row)?;
            }
            if let (Family::Meta | Family::Members, Some((_, batches, _))) = (family, &mut copy) {
                batches.put(family, key, row)?;
            }
            if family == Family::V2
                && self.selection.v2.is_some()
                && let Some(mut node) = BackupNode::decode(key, row)
                    .map_err(|error| RestoreError::State(apply::OpenError::V2(error)))?
            {
                collector.add_node(&node)?;
                if let Some((store, _, dependencies)) = &copy
                    && dependencies.tracks_node(&node)
                {
                    if let Some(value) = &mut node.value {
                        dependencies.filter_v2_value(&node.path, value);
                    }
                    let (mut batch, indexes) = (store.batch(), (node.created_index, node.modified_index));
                    v2store::stage_node(&node.path, indexes, node.expiration, node.value, &mut batch);
                    store.write(batch)?;
                }
            }
            Ok(())
        })?;
        Ok(copy.map_or(Ok(()), |(_, batches, _)| batches.finish())?)
    }
}

/// For a target that is a revision, the last entry of the first snapshot of the same history that has reached it.
fn index_after_target(backups: &mut Backups, plan: &Plan, head: SnapshotHeader) -> Option<Index> {
    let (Target::Revision(wanted), Some(history)) = (plan.until, plan.history) else { return None };
    let later = backups.catalog().snapshots.iter().filter(|snapshot| {
        snapshot.file.index > head.id.index
            && snapshot.summary.is_some_and(|summary| {
                summary.revision >= wanted && summary.history.is_some_and(|its| its.id == history)
            })
    });
    later.map(|snapshot| snapshot.file.index).min()
}

/// Whether the entries have ended before the requested revision.
fn is_before_target(error: &RecoveryError) -> bool {
    matches!(error, RecoveryError::Restore(RestoreError::Archive(ArchiveError::Ends { .. })))
}
