//! Creates the data directory.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use apply::{Position, Rebase, RestoreClusterError, StateMachine};
use backend::{Options, Store, StoreError};
use datadir::{DataDir, DataDirError, RESTORE_STAGING};
use etcd_datadir::EtcdDataDir;
use etcd_snapshot::ImportError;
use snap::SnapshotHeader;
use types::{ClockError, ClusterId, REVISION_CLOCK_LEVEL, Revision};
use wal::{HardState, Identity, Wal};

use crate::bump::RESTORED_INDEX;
use crate::v2_notes::V2Content;
use crate::{ArchiveError, AuthState, ReplayReport, RestorePlan, SnapshotSource, SourceError, from_data_dir};

/// The temporary directory of the imported database, inside the directory for snapshots.
pub(crate) const RECEIVED: &str = "restore.recv";
/// The only entry of a data directory.
const MEMBER: &str = "member";

/// The result of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoreReport {
    /// The source of the data.
    pub origin: Origin,
    /// The revision of the backup, before any jump.
    pub revision: Revision,
    /// Which APIs have authentication.
    pub auth: AuthState,
    /// The number of active alarms.
    pub alarms: usize,
    pub(crate) v2: V2Content,
}

/// The source of the restored data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A snapshot of Kvorum, with its header.
    Kvorum(SnapshotHeader),
    /// A snapshot or data directory of etcd, up to this entry of its log.
    Etcd(Position),
    /// A snapshot of Kvorum, continued with an archive.
    Replayed(SnapshotHeader, ReplayReport),
    /// The data directory of a stopped Kvorum member: its cluster ID, if the WAL contains it, and the last entry.
    Stopped(Option<ClusterId>, Position),
}

impl Origin {
    /// The last entry included in the data.
    pub fn position(&self) -> Position {
        match self {
            Self::Kvorum(head) => Position { index: head.id.index, term: head.id.term },
            Self::Etcd(position) | Self::Stopped(_, position) => *position,
            Self::Replayed(_, replayed) => replayed.position,
        }
    }
}

/// Why a restore failed. All created files have been removed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The file cannot be used.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// The data directory exists and is not empty.
    #[error("data-dir {0:?} not empty or could not be read")]
    Taken(PathBuf),
    /// The directory of the WAL exists and is not empty.
    #[error("wal-dir {0:?} not empty or could not be read")]
    LogTaken(PathBuf),
    /// The new data directory cannot be created.
    #[error(transparent)]
    Folder(#[from] DataDirError),
    /// An I/O error in the new data directory.
    #[error("cannot write to {path}")]
    Disk {
        /// The data directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The new database cannot be changed.
    #[error("cannot change the database of the snapshot")]
    Store(#[from] StoreError),
    /// The state in the database cannot be read.
    #[error("cannot read the data in the snapshot")]
    State(#[from] apply::OpenError),
    /// An etcd database file cannot be imported.
    #[error("cannot import the etcd database")]
    Intake(#[source] ImportError),
    /// An etcd data directory cannot be used.
    #[error(transparent)]
    EtcdFolder(#[from] etcd_datadir::DataDirError),
    /// An etcd data directory cannot be imported.
    #[error("cannot import etcd's data directory")]
    Take(#[from] etcd_datadir::DirImportError),
    /// The archive cannot be used.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// An entry of the archive cannot be applied.
    #[error("cannot apply the entries of the archive")]
    Apply(#[from] apply::ApplyError),
    /// The WAL of a Kvorum data directory is damaged.
    #[error(
        "the log of {} is damaged: `kvorum verify --data-dir {}` shows where; --salvage restores everything before the \
         damage and loses the rest", path.display(), path.display()
    )]
    OwnLog {
        /// The data directory.
        path: PathBuf,
        /// The kind of damage.
        #[source]
        source: wal::OpenError,
    },
    /// A Kvorum data directory has no WAL.
    #[error("there is no log in {}: --salvage restores only the database, without later writes", .0.display())]
    NoLog(PathBuf),
    /// The entries between the database and the WAL of a Kvorum data directory are missing.
    #[error(
        "the log begins at entry {first}, but the database ends at {applied}: --salvage restores only the database"
    )]
    Hole {
        /// The first entry of the WAL.
        first: u64,
        /// The last entry applied to the database.
        applied: u64,
    },
    /// An entry in the WAL of a Kvorum data directory cannot be read.
    #[error("cannot read the log of the data directory; --salvage restores everything before the damage")]
    OwnEntries(#[source] wal::ReadError),
    /// The membership cannot be replaced.
    #[error("cannot create a cluster from the snapshot")]
    Refound(#[from] RestoreClusterError),
    /// The new WAL cannot be opened.
    #[error("cannot open the new log")]
    Log(#[from] wal::OpenError),
    /// The new WAL cannot be written.
    #[error("cannot create the log")]
    Begin(#[from] wal::AppendError),
    /// The new cluster could not take its revision from the clock.
    #[error(
        "{0}. Set the clock. If it is right, add --max-level=7 on every member, which makes the revision jump without the clock"
    )]
    Clock(ClockError),
    /// The header of the snapshot does not match its database.
    #[error("the header of the snapshot says that it ends at {told:?}, but it ends at {found:?}")]
    Mixed {
        /// The last entry according to the header.
        told: Position,
        /// The last entry applied to the database.
        found: Position,
    },
}

impl From<ClockError> for RestoreError {
    fn from(error: ClockError) -> Self {
        Self::Clock(error)
    }
}

/// What a restore into `data_dir` has written so far, if one is running or was killed.
pub fn unfinished_restore(data_dir: &Path) -> Option<PathBuf> {
    [data_dir.join(RESTORE_STAGING), datadir::member_dir(data_dir).with_file_name(RESTORE_STAGING)]
        .into_iter()
        .find(|path| path.exists())
}

/// Creates the data directory of `plan` from a snapshot.
pub fn restore(source: &mut SnapshotSource, plan: &RestorePlan) -> Result<RestoreReport, RestoreError> {
    restore_snapshot(source, plan, |_, origin, _| Ok(origin))
}

/// Creates the data directory from a snapshot. `replay` can continue the database in the directory that it is given.
pub(crate) fn restore_snapshot<E: From<RestoreError>>(
    source: &mut SnapshotSource,
    plan: &RestorePlan,
    replay: impl FnOnce(&Path, Origin, &SnapshotSource) -> Result<Origin, E>,
) -> Result<RestoreReport, E> {
    let targets = TargetDirs::check_empty(plan)?;
    verify_snapshot(source, plan)?;
    create_data_dir_or_clean_up(targets, plan, |received| {
        let origin = import_snapshot(source, received, plan)?;
        Ok((replay(received, origin, source)?, source.taken_ns().map_err(RestoreError::from)?))
    })
}

/// Runs the checks that come before the import. The checksum is left to [`import_snapshot`].
pub(crate) fn verify_snapshot(source: &mut SnapshotSource, plan: &RestorePlan) -> Result<(), RestoreError> {
    source.check_format()?;
    Ok(source.check_bolt_length(plan.skip_hash_check)?)
}

/// Creates a database in the directory `received`, which must not exist.
pub(crate) fn import_snapshot(
    source: &mut SnapshotSource,
    received: &Path,
    plan: &RestorePlan,
) -> Result<Origin, RestoreError> {
    if plan.skip_hash_check {
        source.import_bolt_file(received)
    } else {
        source.import_and_verify_bolt_file(received)
    }
}

/// Creates the data directory of `plan` from that of a stopped Kvorum or etcd member. `log` is the directory of a
/// WAL that is stored elsewhere. With `salvage`, the intact part of a damaged Kvorum WAL is used.
pub fn restore_data_dir(
    folder: &Path,
    log: Option<&Path>,
    salvage: bool,
    plan: &RestorePlan,
) -> Result<RestoreReport, RestoreError> {
    let targets = TargetDirs::check_empty(plan)?;
    if from_data_dir::is_kvorum_dir(folder) {
        return create_data_dir_or_clean_up(targets, plan, |received| {
            Ok((from_data_dir::import_dir(folder, log, salvage, received)?, None))
        });
    }
    let folder = EtcdDataDir::open(folder, log)?;
    create_data_dir_or_clean_up(targets, plan, |received| {
        let position = etcd_datadir::import_dir(&folder, &Arc::new(open_store(received)?))?;
        Ok((Origin::Etcd(position), None))
    })
}

/// `take` must create a database in the given directory, which does not exist yet. It also returns the time of the snapshot.
fn create_data_dir_or_clean_up<E: From<RestoreError>>(
    targets: TargetDirs,
    plan: &RestorePlan,
    take: impl FnOnce(&Path) -> Result<(Origin, Option<i64>), E>,
) -> Result<RestoreReport, E> {
    let temp_dir = plan.data_dir.join(RESTORE_STAGING);
    let made =
        datadir::open(&temp_dir, plan.wal_dir.as_deref()).map_err(|error| RestoreError::from(error).into());
    let made = made.and_then(|folder| {
        let received = folder.generations().snap_dir().join(RECEIVED);
        let (origin, taken_ns) = take(&received)?;
        Ok(complete_data_dir(folder, &received, origin, taken_ns, plan)?)
    });
    if made.is_err() {
        targets.clean_up(&temp_dir, plan);
    }
    made
}

impl RestorePlan {
    /// Fails if a target directory contains anything, as the restore would after it has fetched its files.
    pub fn check_targets(&self) -> Result<(), RestoreError> {
        TargetDirs::check_empty(self).map(drop)
    }
}

/// Which of the target directories do not exist yet. The others are empty.
#[derive(Clone, Copy)]
struct TargetDirs {
    is_new: bool,
    is_new_wal: bool,
}

impl TargetDirs {
    /// Fails if one of the directories contains anything.
    fn check_empty(plan: &RestorePlan) -> Result<Self, RestoreError> {
        let is_new =
            is_missing_dir(&plan.data_dir).ok_or_else(|| RestoreError::Taken(plan.data_dir.clone()))?;
        let is_new_wal = match &plan.wal_dir {
            Some(log) => is_missing_dir(log).ok_or_else(|| RestoreError::LogTaken(log.clone()))?,
            None => false,
        };
        Ok(Self { is_new, is_new_wal })
    }

    /// Removes everything that was created. Files that cannot be removed are recognizable as incomplete by their name.
    fn clean_up(self, temp_dir: &Path, plan: &RestorePlan) {
        for entry in plan.wal_dir.iter().filter_map(|log| fs::read_dir(log).ok()).flatten().flatten() {
            let _left = fs::remove_file(entry.path());
        }
        if let Some(log) = plan.wal_dir.as_ref().filter(|_| self.is_new_wal) {
            let _left = fs::remove_dir(log);
        }
        let _left = fs::remove_dir_all(temp_dir);
        if self.is_new {
            let _left = fs::remove_dir(&plan.data_dir);
        }
    }
}

/// Whether the directory has to be created; `None` if it exists and is not empty, or cannot be read.
fn is_missing_dir(path: &Path) -> Option<bool> {
    match datadir::is_empty_dir(path) {
        Ok(true) => Some(false),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Some(true),
        Ok(false) | Err(_) => None,
    }
}

/// Makes the database in `received` that of the new member in `folder`, and creates its WAL. `taken_ns` is the time of the snapshot.
pub(crate) fn create_member(
    folder: &DataDir,
    received: &Path,
    origin: Origin,
    taken_ns: Option<i64>,
    plan: &RestorePlan,
) -> Result<RestoreReport, RestoreError> {
    let generations = folder.generations();
    let archived_ns = if let Origin::Replayed(_, replayed) = origin { replayed.wall_ns } else { None };
    let rebase = Rebase {
        position: plan.bump.position(origin.position().term),
        keeps_leases: plan.bump.keeps_leases,
        auth_bump: plan.bump.auth_bump(),
        sets_level: !plan.bump.is_held(),
        pending: plan.bump.pending(origin.position().term, taken_ns.max(archived_ns))?,
    };
    if rebase.sets_level {
        folder.set_format(REVISION_CLOCK_LEVEL)?;
    }
    let database = generations.move_in_snapshot_db(received, RESTORED_INDEX)?;
    let restored = reset_membership(&database, origin, rebase, plan)?;
    generations.activate(rebase.position)?;
    create_wal(folder.wal(), rebase.position, plan)?;
    Ok(restored)
}

/// Creates the new member in `folder`, and moves that into place.
fn complete_data_dir(
    folder: DataDir,
    received: &Path,
    origin: Origin,
    taken_ns: Option<i64>,
    plan: &RestorePlan,
) -> Result<RestoreReport, RestoreError> {
    let on_disk = |source| RestoreError::Disk { path: plan.data_dir.clone(), source };
    let temp_dir = plan.data_dir.join(RESTORE_STAGING);
    let restored = create_member(&folder, received, origin, taken_ns, plan)?;
    drop(folder);
    fs::rename(temp_dir.join(MEMBER), plan.data_dir.join(MEMBER)).map_err(on_disk)?;
    datadir::sync(&plan.data_dir)?;
    fs::remove_dir(temp_dir).map_err(on_disk)?;
    Ok(restored)
}

/// Replaces the membership and the position in the database.
fn reset_membership(
    database: &Path,
    origin: Origin,
    rebase: Rebase,
    plan: &RestorePlan,
) -> Result<RestoreReport, RestoreError> {
    // Reading the keys also finds those whose lease is missing, which only a damaged file has.
    let mut machine = if plan.skip_hash_check {
        open_machine(database)?
    } else {
        open_without_keys(open_store(database)?)?
    };
    let (told, found) = (origin.position(), machine.position());
    if told != found {
        return Err(RestoreError::Mixed { told, found });
    }
    let restored = RestoreReport {
        origin,
        revision: machine.mvcc().revision(),
        auth: AuthState::of(&machine),
        alarms: machine.alarms().list().len(),
        v2: V2Content::of(&machine),
    };
    machine.restore_cluster(&plan.members, plan.bump.offline_bump().filter(|bump| *bump > 0))?;
    let failed = |error| RestoreError::Disk { path: plan.data_dir.clone(), source: io::Error::other(error) };
    machine.reset_log_position(rebase).map_err(failed)?;
    Ok(restored)
}

/// Opens the state in a database that is being restored, to apply entries to it.
pub(crate) fn open_machine(database: &Path) -> Result<StateMachine, RestoreError> {
    let budget = apply::MemoryBudget::for_member(memory::MemoryLimit::detect().bytes());
    Ok(StateMachine::open(Arc::new(open_store(database)?))?.with_memory_budget(budget))
}

/// Opens the state without the index of its v3 keys, which saves a scan and their memory. It must not apply entries.
pub(crate) fn open_without_keys(store: Store) -> Result<StateMachine, apply::OpenError> {
    let budget = apply::MemoryBudget::for_member(memory::MemoryLimit::detect().bytes());
    Ok(StateMachine::open_with_index_loader(Arc::new(store), None, 1, |_| Vec::new())?
        .with_memory_budget(budget))
}

/// Opens a database for writing.
pub(crate) fn open_store(database: &Path) -> Result<Store, StoreError> {
    let memory_bytes = memory::MemoryLimit::detect().plan().restored_database;
    Store::open(database, &Options { memory_bytes, ..Options::default() })
}

/// Creates an empty WAL that continues after `position`.
fn create_wal(path: PathBuf, position: Position, plan: &RestorePlan) -> Result<(), RestoreError> {
    let identity = Identity { cluster: plan.cluster.0, member: plan.member.0, salt: rand::random() };
    let (mut wal, _) = Wal::open(Arc::new(wal::OsDisk::new(path)), &wal::Config::new(identity))?;
    let (index, term) = (position.index.0, position.term.0);
    let hard_state = HardState { term, vote: 0, commit: index };
    wal.reset_to_snapshot(index, term, Some(hard_state))?;
    Ok(())
}
