//! Creates the data directory.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use apply::{Machine, Position, RefoundError};
use etcdfile::IntakeError;
use etcdfolder::EtcdFolder;
use folder::FolderError;
use snap::{ArchiveHead, unpack, verify};
use store::{Options, Store, StoreError};
use types::{ClusterId, FORCED_TERMS, Index, Revision, Term};
use wal::{HardState, Identity, Wal};

use crate::source::Form;
use crate::{Archive, ArchiveError, Plan, Replayed, Source, SourceError, own_folder};

/// The temporary directory inside the data directory in which the new files are prepared.
const DRAFT: &str = "restore.tmp";
/// The temporary directory of the imported database, inside the directory for snapshots.
const RECEIVED: &str = "restore.recv";
/// The only entry of a data directory.
const MEMBER: &str = "member";
/// Memory for the database while it is changed, in bytes.
const MEMORY_BYTES: usize = 64 << 20;

/// Where the log of every restored cluster begins, so that members whose snapshots end at different entries agree. The
/// index is beyond that of an empty founder, which therefore gets a snapshot, and the term makes it lose elections.
const RESTORED: Position =
    Position { index: Index(consensus::BOOTSTRAP_INDEX + 1), term: Term(FORCED_TERMS) };

/// The result of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The source of the data.
    pub origin: Origin,
    /// The new revision of the v3 keyspace.
    pub revision: Revision,
    /// The number of active alarms.
    pub alarms: usize,
}

/// The source of the restored data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A snapshot of Kvorum, with its header.
    Kvorum(ArchiveHead),
    /// A snapshot or data directory of etcd, up to this entry of its log.
    Etcd(Position),
    /// A snapshot of Kvorum, continued with an archive.
    Replayed(ArchiveHead, Replayed),
    /// The data directory of a stopped Kvorum member: its cluster ID, if the log contains it, and the last entry.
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
    /// The directory of the log exists and is not empty.
    #[error("wal-dir {0:?} not empty or could not be read")]
    LogTaken(PathBuf),
    /// The new data directory cannot be created.
    #[error(transparent)]
    Folder(#[from] FolderError),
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
    Intake(#[source] IntakeError),
    /// An etcd data directory cannot be used.
    #[error(transparent)]
    EtcdFolder(#[from] etcdfolder::FolderError),
    /// An etcd data directory cannot be imported.
    #[error("cannot import etcd's data directory")]
    Take(#[from] etcdfolder::TakeError),
    /// The archive cannot be used.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// An entry of the archive cannot be applied.
    #[error("cannot apply the entries of the archive")]
    Apply(#[from] apply::ApplyError),
    /// The log of a Kvorum data directory is damaged.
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
    /// A Kvorum data directory has no log.
    #[error("there is no log in {}: --salvage restores only the database, without later writes", .0.display())]
    NoLog(PathBuf),
    /// The entries between the database and the log of a Kvorum data directory are missing.
    #[error(
        "the log begins at entry {first}, but the database ends at {applied}: --salvage restores only the database"
    )]
    Hole {
        /// The first entry of the log.
        first: u64,
        /// The last entry applied to the database.
        applied: u64,
    },
    /// An entry in the log of a Kvorum data directory cannot be read.
    #[error("cannot read the log of the data directory; --salvage restores everything before the damage")]
    OwnEntries(#[source] wal::ReadError),
    /// The membership cannot be replaced.
    #[error("cannot create a cluster from the snapshot")]
    Refound(#[from] RefoundError),
    /// The new log cannot be opened.
    #[error("cannot open the new log")]
    Log(#[from] wal::OpenError),
    /// The new log cannot be written.
    #[error("cannot create the log")]
    Begin(#[from] wal::AppendError),
    /// The header of the snapshot does not match its database.
    #[error("the header of the snapshot says that it ends at {told:?}, but it ends at {found:?}")]
    Mixed {
        /// The last entry according to the header.
        told: Position,
        /// The last entry applied to the database.
        found: Position,
    },
}

/// Creates the data directory of `plan` from a snapshot, optionally continued with an archive.
pub fn restore(
    source: &mut Source,
    archive: Option<&Archive>,
    plan: &Plan,
) -> Result<Restored, RestoreError> {
    let ground = Ground::look(plan)?;
    match source.form() {
        Form::Archive => drop(source.pass(|archive| verify(archive))?),
        Form::Bolt => source.check_bolt(plan.skip_hash_check)?,
    }
    make_or_leave(ground, plan, |received| {
        let origin = match source.form() {
            Form::Archive => take_archive(source, received, plan)?,
            Form::Bolt => source.take_bolt(received)?,
        };
        archive.map_or(Ok(origin), |archive| archive.replay(received, origin, source))
    })
}

/// Creates the data directory of `plan` from that of a stopped Kvorum or etcd member. `log` is the directory of a
/// log that is stored elsewhere. With `salvage`, the intact part of a damaged Kvorum log is used.
pub fn restore_folder(
    folder: &Path,
    log: Option<&Path>,
    salvage: bool,
    plan: &Plan,
) -> Result<Restored, RestoreError> {
    let ground = Ground::look(plan)?;
    if own_folder::is_own(folder) {
        return make_or_leave(ground, plan, |received| own_folder::take(folder, log, salvage, received));
    }
    let folder = EtcdFolder::open(folder, log)?;
    make_or_leave(ground, plan, |received| {
        let position = etcdfolder::take(&folder, &Arc::new(open(received)?))?;
        Ok(Origin::Etcd(position))
    })
}

fn make_or_leave(
    ground: Ground,
    plan: &Plan,
    take: impl FnOnce(&Path) -> Result<Origin, RestoreError>,
) -> Result<Restored, RestoreError> {
    let draft = plan.data_dir.join(DRAFT);
    let made = make(take, plan, &draft);
    if made.is_err() {
        ground.clear(&draft, plan);
    }
    made
}

/// Which of the target directories do not exist yet. The others are empty.
#[derive(Clone, Copy)]
struct Ground {
    is_new: bool,
    is_new_log: bool,
}

impl Ground {
    /// Fails if one of the directories contains anything.
    fn look(plan: &Plan) -> Result<Self, RestoreError> {
        let is_new =
            is_new_folder(&plan.data_dir).ok_or_else(|| RestoreError::Taken(plan.data_dir.clone()))?;
        let is_new_log = match &plan.log {
            Some(log) => is_new_folder(log).ok_or_else(|| RestoreError::LogTaken(log.clone()))?,
            None => false,
        };
        Ok(Self { is_new, is_new_log })
    }

    /// Removes everything that was created. Files that cannot be removed are recognizable as incomplete by their name.
    fn clear(self, draft: &Path, plan: &Plan) {
        for entry in plan.log.iter().filter_map(|log| fs::read_dir(log).ok()).flatten().flatten() {
            let _left = fs::remove_file(entry.path());
        }
        if let Some(log) = plan.log.as_ref().filter(|_| self.is_new_log) {
            let _left = fs::remove_dir(log);
        }
        let _left = fs::remove_dir_all(draft);
        if self.is_new {
            let _left = fs::remove_dir(&plan.data_dir);
        }
    }
}

/// Whether the directory has to be created; `None` if it exists and is not empty, or cannot be read.
fn is_new_folder(path: &Path) -> Option<bool> {
    match folder::is_free(path) {
        Ok(true) => Some(false),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Some(true),
        Ok(false) | Err(_) => None,
    }
}

fn take_archive(source: &mut Source, received: &Path, plan: &Plan) -> Result<Origin, RestoreError> {
    let head = source.pass(|archive| unpack(archive, received)).map_err(|error| match error {
        // The source was readable in the first pass, so this is a write error.
        SourceError::Io { source, .. } => RestoreError::Disk { path: plan.data_dir.clone(), source },
        other => other.into(),
    })?;
    Ok(Origin::Kvorum(head))
}

/// Creates the data directory. `take` must create a database in the given directory, which does not exist yet.
fn make(
    take: impl FnOnce(&Path) -> Result<Origin, RestoreError>,
    plan: &Plan,
    draft: &Path,
) -> Result<Restored, RestoreError> {
    let on_disk = |source| RestoreError::Disk { path: plan.data_dir.clone(), source };
    let folder = folder::open_with_log(draft, plan.log.as_deref())?;
    let generations = folder.generations();
    let received = generations.snap().join(RECEIVED);
    let origin = take(&received)?;
    let database = generations.adopt(&received, RESTORED.index)?;
    let restored = change(&database, origin, plan)?;
    generations.activate(RESTORED)?;
    begin_log(folder.wal(), plan)?;
    drop(folder);
    fs::rename(draft.join(MEMBER), plan.data_dir.join(MEMBER)).map_err(on_disk)?;
    folder::sync(&plan.data_dir)?;
    fs::remove_dir(draft).map_err(on_disk)?;
    Ok(restored)
}

/// Replaces the membership and the position in the database.
fn change(database: &Path, origin: Origin, plan: &Plan) -> Result<Restored, RestoreError> {
    let mut machine = Machine::open(Arc::new(open(database)?))?;
    let (told, found) = (origin.position(), machine.position());
    if told != found {
        return Err(RestoreError::Mixed { told, found });
    }
    machine.refound(&plan.members, plan.leap)?;
    let restored =
        Restored { origin, revision: machine.mvcc().revision(), alarms: machine.alarms().list().len() };
    let failed = |error| RestoreError::Disk { path: plan.data_dir.clone(), source: io::Error::other(error) };
    machine.rebase(RESTORED).map_err(failed)?;
    Ok(restored)
}

/// Opens a database for writing.
pub(crate) fn open(database: &Path) -> Result<Store, StoreError> {
    Store::open(database, &Options { memory_bytes: MEMORY_BYTES, ..Options::default() })
}

/// Creates an empty log that continues after [`RESTORED`].
fn begin_log(path: PathBuf, plan: &Plan) -> Result<(), RestoreError> {
    let identity = Identity { cluster: plan.cluster.0, member: plan.member.0, salt: rand::random() };
    let (mut wal, _) = Wal::open(Arc::new(wal::Folder::new(path)), &wal::Config::new(identity))?;
    let (index, term) = (RESTORED.index.0, RESTORED.term.0);
    let hard_state = HardState { term, vote: 0, commit: index };
    wal.reset_to(index, term, Some(hard_state))?;
    Ok(())
}
