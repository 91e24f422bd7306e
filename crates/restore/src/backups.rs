//! The automatic snapshots and the archive files of a location, and the states that can be restored from them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use backup_store::Location;
use bolt::Reader;
use stdx::error_chain;
use types::{HistoryId, Index, MemberId, Revision};
use wal_archive::{
    Catalog, CursorError, ListedSnapshot, LogFile, Plan, Reach, Refusal, SnapshotFile, SnapshotSummary,
    Target, read_rounds,
};

use crate::create::restore_snapshot;
use crate::{ArchiveError, Progress, RestoreError, RestorePlan, RestoreReport, SnapshotSource, SourceError};

/// The files of a location, as they were listed once.
#[derive(Debug)]
pub struct Backups {
    pub(crate) location: Location,
    /// Each with its size.
    snapshots: Vec<(SnapshotFile, u64)>,
    logs: Vec<LogFile>,
    /// Made when it is needed, because that reads the files of a plain directory.
    catalog: Option<Catalog>,
    problems: Vec<String>,
}

/// Why a restore from [`Backups`] has failed. All created files have been removed.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The files do not lead to the target.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The entries after `reached` cannot be read.
    #[error("the archive cannot be replayed after log index {}", .reached.0)]
    Replay {
        /// The last entry that can be restored from this snapshot.
        reached: Index,
        /// The cause.
        #[source]
        source: CursorError,
    },
    /// Clients may have seen the revisions or terms that the restored cluster would use.
    #[error(
        "the restore would not begin above a history in the archive, which has reached about revision {revision} in term {term}: \
         restore every host with --bump-revision={bump}"
    )]
    BumpTooSmall {
        /// Of that history.
        revision: Revision,
        /// Of that history.
        term: types::Term,
        /// A jump that is enough for all histories.
        bump: u64,
    },
    /// Another step has failed.
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

impl From<SourceError> for RecoveryError {
    fn from(error: SourceError) -> Self {
        Self::Restore(error.into())
    }
}

impl From<ArchiveError> for RecoveryError {
    fn from(error: ArchiveError) -> Self {
        Self::Restore(error.into())
    }
}

/// A snapshot, and how far the archive continues it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorePoint {
    /// The snapshot.
    pub path: PathBuf,
    /// Its size, as it is stored.
    pub bytes: u64,
    /// Its history; `None` before 0.3.
    pub history: Option<HistoryId>,
    /// Its revision.
    pub revision: Revision,
    /// When it was taken, in seconds since 1970-01-01 UTC.
    pub seconds: u64,
    /// When the last entry that continues it was archived, if there is one.
    pub until_seconds: Option<u64>,
    /// The first missing entry, if the archive has later ones.
    pub gap: Option<Index>,
}

impl Backups {
    /// Lists a location.
    pub fn list(location: Location) -> Result<Self, RestoreError> {
        let failed =
            |source| ArchiveError::from(CursorError::Folder { path: location.path().to_owned(), source });
        let files = location.list("").map_err(failed)?;
        let mut logs: Vec<_> = files.iter().filter_map(|file| LogFile::parse(&file.path)).collect();
        let mut snapshots: Vec<_> =
            files.iter().filter_map(|file| Some((SnapshotFile::parse(&file.path)?, file.bytes))).collect();
        logs.sort();
        snapshots.sort();
        Ok(Self { location, snapshots, logs, catalog: None, problems: Vec::new() })
    }

    /// Adds the snapshots of another location, for a member whose archive is elsewhere.
    pub fn add_snapshots_of(&mut self, other: Self) {
        self.snapshots.extend(other.snapshots);
        self.snapshots.sort();
        self.snapshots.dedup();
        self.catalog = None;
    }

    /// Whether there are automatic snapshots.
    pub fn has_snapshots(&self) -> bool {
        !self.snapshots.is_empty()
    }

    /// What is wrong with the files that have been passed over.
    pub fn problems(&self) -> &[String] {
        &self.problems
    }

    /// The place of the archive.
    pub fn path(&self) -> &Path {
        self.location.path()
    }

    pub(crate) fn note_problem(&mut self, problem: String) {
        if !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
    }

    pub(crate) fn catalog(&mut self) -> &mut Catalog {
        self.catalog.get_or_insert_with(|| {
            let mut catalog = Catalog::new(self.location.path());
            for (file, _) in &self.snapshots {
                let summary = file.named_summary().map_or_else(|| read_summary(&file.path), Ok);
                let summary = summary.inspect_err(|error| self.problems.push(error_chain(error)));
                catalog.snapshots.push(ListedSnapshot::new(file.clone(), summary.ok()));
            }
            for file in &self.logs {
                let damage = catalog.add_log(&self.location, file.clone());
                self.problems.extend(damage.map(|error| error_chain(&error)));
            }
            self.problems.extend(catalog.truncated_ends().map(|file| {
                format!(
                    "{} is truncated, and no other file continues it, so the last writes may be missing",
                    file.path.display()
                )
            }));
            catalog
        })
    }

    /// The files that lead to a target, from the `named` snapshot or from the best one here.
    pub fn plan(
        &mut self,
        target: Target,
        named: Option<&mut SnapshotSource>,
    ) -> Result<Plan, RecoveryError> {
        let named = named.map(|source| describe_named(source)).transpose()?;
        let (location, mut errors) = (self.location.clone(), Vec::new());
        let plan = self.catalog().plan(target, named.as_ref(), &mut |files| {
            let (rounds, found) = read_rounds(&location, files);
            errors.extend(found);
            rounds
        });
        for error in errors {
            // Without the stamps of a good copy, those of a late one would decide.
            if !error.is_damage() {
                return Err(ArchiveError::Walk(error.into()).into());
            }
            self.note_problem(error_chain(&error));
        }
        Ok(plan?)
    }

    /// If a plan has failed at a damaged file, keeps later plans from using that. Returns whether it was such a failure.
    pub fn exclude_damaged_file(&mut self, plan: &Plan, error: &RecoveryError) -> bool {
        let cause: &dyn std::error::Error = match error {
            RecoveryError::Restore(RestoreError::Source(cause)) if is_damage(cause) => {
                for snapshot in &mut self.catalog().snapshots {
                    snapshot.is_damaged |= snapshot.file == plan.snapshot;
                }
                cause
            }
            RecoveryError::Replay {
                reached,
                source: CursorError::Read(cause) | CursorError::Gap { cause: Some(cause), .. },
            } if cause.is_damage() && self.catalog().mark_unreadable(plan.history, Index(reached.0 + 1)) => {
                cause
            }
            _ => return false,
        };
        self.note_problem(error_chain(cause));
        true
    }

    /// Creates the data directory of `member` by a plan, whose snapshot is `source`.
    pub fn restore(
        &mut self,
        source: &mut SnapshotSource,
        plan: &Plan,
        member: &RestorePlan,
    ) -> Result<RestoreReport, RecoveryError> {
        restore_snapshot(source, member, |received, origin, source| {
            self.replay(plan, member, received, origin, source)
        })
    }

    /// What can be restored, the oldest first. The content of snapshots, and of files in a bucket, is not checked.
    pub fn restore_points(&mut self) -> Vec<RestorePoint> {
        let sizes: BTreeMap<_, _> =
            self.snapshots.iter().map(|(file, bytes)| (file.path.clone(), *bytes)).collect();
        let point = |(snapshot, reach): (&ListedSnapshot, Reach)| {
            Some(RestorePoint {
                path: snapshot.file.path.clone(),
                bytes: *sizes.get(&snapshot.file.path)?,
                history: reach.history,
                revision: snapshot.summary?.revision,
                seconds: snapshot.file.seconds,
                until_seconds: reach.seconds,
                gap: reach.gap_end.map(|_| Index(reach.last.0 + 1)),
            })
        };
        let mut points: Vec<_> = self.catalog().reaches().into_iter().filter_map(point).collect();
        points.sort_by_key(|point| point.seconds);
        points
    }
}

/// Whether the fault is in the snapshot's file, so that an older one may do.
fn is_damage(error: &SourceError) -> bool {
    match error {
        SourceError::Io { source, .. } => backup_store::is_damage(source),
        SourceError::Unsummed(_) | SourceError::Foreign(_) | SourceError::Damaged { .. } => true,
        SourceError::NoCopy { .. } | SourceError::Stopped => false,
    }
}

fn read_summary(path: &Path) -> Result<SnapshotSummary, SourceError> {
    if backup_store::is_url(path) {
        let source = io::Error::other("it was copied from a directory, so it is used only if you name it");
        return Err(SourceError::Io { path: path.to_owned(), source });
    }
    let source = SnapshotSource::open(path, Progress::default())?;
    Ok(read_bolt_summary(&source)?.ok_or_else(|| SourceError::Foreign(path.to_owned()))?.1)
}

/// The last entry and the summary; `None` for a snapshot of etcd.
fn read_bolt_summary(source: &SnapshotSource) -> Result<Option<(Index, SnapshotSummary)>, SourceError> {
    let failed = |error| source.bolt_error(error);
    let reader: Reader<&SnapshotSource> = Reader::open(source).map_err(failed)?;
    let Some(head) = etcd_snapshot::read_header(&reader).map_err(failed)? else { return Ok(None) };
    let history = etcd_snapshot::read_history(&reader).map_err(failed)?;
    Ok(Some((head.id.index, SnapshotSummary::new(head.cluster, head.id.term, head.revision, history))))
}

/// What a plan must know of a snapshot that the operator has named. Only the name of an automatic one has its time.
fn describe_named(source: &SnapshotSource) -> Result<ListedSnapshot, RecoveryError> {
    source.check_format()?;
    let (index, summary) = read_bolt_summary(source)?.ok_or(ArchiveError::NotOurs)?;
    let (member, seconds) = SnapshotFile::parse(&source.path)
        .map_or((MemberId(0), ListedSnapshot::UNKNOWN_SECONDS), |file| (file.member, file.seconds));
    Ok(ListedSnapshot::new(SnapshotFile { index, seconds, member, path: source.path.clone() }, Some(summary)))
}
