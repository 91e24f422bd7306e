//! The directory in which the result of a conversion is built, and the step that puts it in the place of etcd's data.
//!
//! ```text
//! etcd-backup/, or member/snap/kvorum/     with -2, -3 and so on if an earlier conversion has left that
//!   convert.tmp/     what is incomplete
//!   member/          the complete result
//!   ballots          what this member has promised to the others
//! ```
//!
//! INVARIANT: etcd's files are never written. The data directory is always either etcd's or completely ours.
//! INVARIANT: only a result on which no member has run is ever deleted.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use apply::{EtcdConversionRecord, Position, StateMachine};
use datadir::{CONVERTED_WAL, ETCD_BACKUP, ETCD_DATABASE, Generations, NESTED, is_same_file};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use types::{ClusterId, MemberId, MemberRecord, Term};
use wal::{HardState, Identity, Wal};

use super::placement::dir_entries;
use super::{ConvertError, DirLayout, data_error, dir_size_bytes, io_error};
use crate::RestoreError;
use crate::create::open_store;

const INCOMPLETE: &str = "convert.tmp";
const MEMBER: &str = "member";
const BALLOTS: &str = "ballots";

/// The member for which a result is completed.
#[derive(Clone, Copy, Debug)]
pub struct MemberIdentity {
    pub(super) cluster: ClusterId,
    pub(super) member: MemberId,
    /// The highest term that it has seen.
    pub(super) term: Term,
}

/// See the module documentation. It locks the data directory against etcd and against other conversions.
#[derive(Debug)]
pub struct StagingDir {
    pub(super) layout: DirLayout,
    dir: PathBuf,
    _locks: Vec<File>,
}

impl StagingDir {
    /// `None` if the data directory is not etcd's. Reads none of etcd's data, and changes nothing.
    pub fn find(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Option<Self>, ConvertError> {
        if !datadir::has_etcd_data(data_dir, wal_dir) {
            return Ok(None);
        }
        let layout = DirLayout::resolve(data_dir, wal_dir)?;
        let (parent, database) = (layout.database_dir(), layout.etcd_database());
        // A damaged member may lack either, and some network file systems lock no directories.
        let mut locks = Vec::new();
        for (path, lock) in [(&parent, File::try_lock as fn(&File) -> _), (&database, File::try_lock_shared)]
        {
            let Ok(file) = File::open(path) else { continue };
            if matches!(lock(&file), Err(TryLockError::WouldBlock)) {
                return Err(ConvertError::InUse);
            }
            locks.push(file);
        }
        layout.check_access()?;
        layout.check_file_system()?;
        let dir =
            first_usable_dir(&parent, if layout.is_nested { NESTED } else { ETCD_BACKUP }, is_staging_dir);
        layout.check_space_with_reuse(dir_size_bytes(&dir))?;
        Ok(Some(Self { layout, dir, _locks: locks }))
    }

    /// The size of etcd's database, and of what was written so far, in bytes.
    pub fn progress_bytes(&self) -> (u64, u64) {
        (self.layout.database_bytes(), dir_size_bytes(&self.dir))
    }

    /// What [`Self::save_ballots`] has saved last, unless etcd's database was written or replaced since.
    pub fn load_ballots(&self) -> Result<Option<Vec<u8>>, ConvertError> {
        let path = self.dir.join(BALLOTS);
        match fs::read(&path) {
            Ok(bytes) => {
                Ok(bytes.strip_prefix(self.etcd_database_size_and_mtime().as_bytes()).map(<[u8]>::to_vec))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(io_error(&path)(error)),
        }
    }

    /// Saves `bytes` atomically and durably.
    pub fn save_ballots(&self, bytes: &[u8]) -> Result<(), ConvertError> {
        datadir::create_dir_synced(&self.dir).map_err(data_error)?;
        datadir::replace_file(
            &self.dir,
            BALLOTS,
            &[self.etcd_database_size_and_mtime().as_bytes(), bytes].concat(),
        )
        .map_err(data_error)
    }

    fn etcd_database_size_and_mtime(&self) -> String {
        let about = self.layout.etcd_database().metadata().ok();
        let changed =
            about.and_then(|about| about.modified().ok()?.duration_since(std::time::UNIX_EPOCH).ok());
        format!("{} {}\n", self.layout.database_bytes(), changed.unwrap_or_default().as_nanos())
    }

    /// Discards the result, complete or not, unless it was activated.
    pub fn clear(&self) -> Result<(), ConvertError> {
        if !datadir::has_etcd_data(&self.layout.data_dir, Some(&self.layout.etcd_wal)) {
            return Ok(());
        }
        let (complete, incomplete) = (self.dir.join(MEMBER), self.dir.join(INCOMPLETE));
        self.remove_incomplete()?;
        if complete.exists() {
            fs::create_dir(&incomplete)
                .and_then(|()| fs::rename(&complete, incomplete.join(MEMBER)))
                .map_err(io_error(&complete))?;
            self.remove_incomplete()?;
        }
        // It stays if it has ballots.
        drop(fs::remove_dir(&self.dir));
        Ok(())
    }

    fn remove_incomplete(&self) -> Result<(), ConvertError> {
        let incomplete = self.dir.join(INCOMPLETE);
        let is_ours = |log: &PathBuf| {
            log.file_name().is_some_and(|name| name.to_string_lossy().starts_with(CONVERTED_WAL))
                && log.parent().is_some_and(|parent| is_same_file(parent, &self.layout.etcd_wal))
        };
        let log = fs::read_link(incomplete.join("member/wal")).ok().filter(is_ours);
        for path in log.iter().chain([&incomplete]).filter(|path| path.exists()) {
            fs::remove_dir_all(path).map_err(io_error(path))?;
        }
        Ok(())
    }

    /// Starts again. Returns the directory in which the database must be created.
    pub fn begin_conversion(&self) -> Result<PathBuf, ConvertError> {
        self.clear()?;
        datadir::create_dir_synced(&self.dir.join(INCOMPLETE)).map_err(data_error)?;
        Ok(self.staged_database_path())
    }

    fn staged_database_path(&self) -> PathBuf {
        self.dir.join(INCOMPLETE).join("database")
    }

    /// Builds a complete and durable result around the database, which must be durable and end at `position`.
    pub fn complete_conversion(&self, owner: MemberIdentity, position: Position) -> Result<(), ConvertError> {
        self.build_data_dir(owner, position).map_err(data_error)?;
        let (complete, incomplete) = (self.dir.join(MEMBER), self.dir.join(INCOMPLETE));
        fs::rename(incomplete.join(MEMBER), &complete).map_err(io_error(&complete))?;
        fs::remove_dir(&incomplete).map_err(io_error(&incomplete))?;
        datadir::sync(&self.dir).map_err(data_error)
    }

    fn build_data_dir(&self, owner: MemberIdentity, position: Position) -> Result<(), RestoreError> {
        let is_unused = |log: &Path| dir_entries(log).next().is_none();
        let log = first_usable_dir(&self.layout.etcd_wal, CONVERTED_WAL, is_unused);
        let log = self.layout.has_separate_wal.then_some(log);
        let folder = datadir::open(&self.dir.join(INCOMPLETE), log.as_deref())?;
        let (generations, staged) = (folder.generations(), self.staged_database_path());
        let identity = Identity { cluster: owner.cluster.0, member: owner.member.0, salt: rand::random() };
        let (mut wal, _) = Wal::open(Arc::new(wal::OsDisk::new(folder.wal())), &wal::Config::new(identity))?;
        fail::fail_point!("amid-conversion");
        if position == Position::default() {
            let first = generations.current()?.path;
            fs::rename(&staged, &first).map_err(|source| RestoreError::Disk { path: first, source })?;
        } else {
            generations.move_in_snapshot_db(&staged, position.index)?;
            generations.activate(position)?;
            let hard_state =
                HardState { term: owner.term.max(position.term).0, vote: 0, commit: position.index.0 };
            wal.reset_to_snapshot(position.index.0, position.term.0, Some(hard_state))?;
        }
        folder.prevent_etcd_start()?;
        Ok(folder.mark_wal_created()?)
    }

    /// Completes a member that only knows its peers, and gets the data from them once it runs.
    pub fn complete_without_data(
        &self,
        (cluster, member): (ClusterId, MemberId),
        members: &[MemberRecord],
        mark: Option<&EtcdConversionRecord>,
    ) -> Result<(), ConvertError> {
        let store = Arc::new(open_store(&self.begin_conversion()?).map_err(data_error)?);
        let mut batch = store.batch();
        if let Some(mark) = mark {
            mark.write_to_batch(&mut batch);
        }
        store.write(batch).map_err(data_error)?;
        StateMachine::open(store)
            .map_err(data_error)?
            .bootstrap(Position::default(), members)
            .map_err(data_error)?;
        self.complete_conversion(MemberIdentity { cluster, member, term: Term(0) }, Position::default())
    }

    /// The database of the complete result.
    pub fn completed_database_path(&self) -> Result<PathBuf, ConvertError> {
        Ok(Generations::new(self.dir.join(MEMBER)).current().map_err(data_error)?.path)
    }

    /// Puts the complete result in the place of etcd's data, in one step.
    pub fn swap_into_place(&self) -> Result<(), ConvertError> {
        let parent = self.layout.database_dir();
        if self.layout.is_nested {
            self.link_etcd_database_backup()?;
            fail::fail_point!("before-exchange");
            datadir::link_inner_data_dir(&parent, self.dir.strip_prefix(&parent).unwrap_or(&self.dir))
                .map_err(data_error)?;
        } else {
            fail::fail_point!("before-exchange");
            let (ours, etcds) = (self.dir.join(MEMBER), parent.join(MEMBER));
            let flags = if etcds.exists() { RenameFlags::EXCHANGE } else { RenameFlags::NOREPLACE };
            renameat_with(CWD, &ours, CWD, &etcds, flags)
                .map_err(|error| ConvertError::NoExchange(error.into()))?;
        }
        fail::fail_point!("after-exchange");
        [&self.dir, &parent].into_iter().try_for_each(|path| datadir::sync(path)).map_err(data_error)?;
        // It is never read again.
        drop(fs::remove_file(self.dir.join(BALLOTS)));
        Ok(())
    }

    /// Gives etcd's database a second name, because its first one is about to be replaced.
    fn link_etcd_database_backup(&self) -> Result<(), ConvertError> {
        let (database, backup) = (self.layout.etcd_database(), self.backup_dir());
        let kept = backup.join(ETCD_DATABASE);
        if database.exists() && !kept.exists() {
            datadir::create_dir_synced(&backup).map_err(data_error)?;
            fs::hard_link(&database, &kept).map_err(io_error(&kept))?;
            datadir::sync(&backup).map_err(data_error)?;
        }
        Ok(())
    }

    /// The directory into which [`Self::swap_into_place`] will move etcd's files.
    pub(crate) fn backup_dir(&self) -> PathBuf {
        if !self.layout.is_nested {
            return self.dir.clone();
        }
        let database = self.layout.etcd_database();
        let is_usable = |backup: &Path| dir_entries(backup).all(|kept| is_same_file(&kept, &database));
        first_usable_dir(&self.layout.database_dir(), ETCD_BACKUP, is_usable)
    }

    /// Where etcd's files will be after [`Self::swap_into_place`], as paths and patterns.
    pub fn etcd_backup_paths(&self) -> Vec<PathBuf> {
        let snapshots = self.layout.is_nested.then(|| self.layout.database_dir().join("*.snap"));
        let log = self.layout.has_separate_wal.then(|| self.layout.etcd_wal.join("*-*.wal"));
        [self.backup_dir()].into_iter().chain(snapshots).chain(log).collect()
    }
}

/// The first of `name`, `name-2`, `name-3` and so on in `parent` that is missing, or a directory that is usable.
fn first_usable_dir(parent: &Path, name: &str, is_usable: impl Fn(&Path) -> bool) -> PathBuf {
    let mut path = parent.join(name);
    let mut number = 1;
    // `symlink_metadata` does not follow a link, which may lead to another disk.
    while path.symlink_metadata().is_ok_and(|about| !about.is_dir() || !is_usable(&path)) {
        number += 1;
        path = parent.join(format!("{name}-{number}"));
    }
    path
}

/// Whether a directory has nothing but an earlier attempt.
fn is_staging_dir(folder: &Path) -> bool {
    !datadir::is_link_or_mount(folder)
        && dir_entries(folder).all(|path| match path.file_name().and_then(|name| name.to_str()) {
            // Only a directory on which a member has run has a control file.
            Some(MEMBER) => path.join("format").exists() && !path.join("control").exists(),
            Some(name) => name == INCOMPLETE || name.starts_with(BALLOTS),
            None => false,
        })
}

/// With `--wal-dir DATA-DIR/member/wal`, version 0.2 moved the new WAL along with etcd's, and left a link that leads into
/// itself. Puts that WAL in its place, and leaves every other directory alone.
pub fn repair_wal_link(data_dir: &Path) -> Result<(), ConvertError> {
    let wal = data_dir.join("member/wal");
    let log = data_dir.join(ETCD_BACKUP).join("member/wal").join(CONVERTED_WAL);
    let is_loop = wal
        .metadata()
        .is_err_and(|error| error.raw_os_error() == Some(rustix::io::Errno::LOOP.raw_os_error()));
    if is_loop && wal::read_identity(&log).is_some() {
        renameat_with(CWD, &log, CWD, &wal, RenameFlags::EXCHANGE)
            .map_err(|error| io_error(&wal)(error.into()))?;
        datadir::sync(&data_dir.join(MEMBER)).map_err(data_error)?;
    }
    Ok(())
}
