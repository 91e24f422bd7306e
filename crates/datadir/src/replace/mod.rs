//! Replaces the data of a stopped member by restored data or by nothing, and keeps the old data beside it.
//!
//! ```text
//! DATA-DIR/                         WAL-DIR/, if the log has a directory of its own
//!   member/                           the files of the log
//!   restore.tmp/member/               restore.tmp/          the new data, until it is complete
//!   replaced-by-CLUSTER/member/       replaced-by-CLUSTER/  old data, which is a whole data directory
//! ```
//!
//! INVARIANT: only [`remove_replaced`] deletes data on which a member has run.

mod journal;

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use types::ClusterId;

use self::journal::{Journal, NO_INCOMING};
use crate::nested_data_dir::{default_wal_dir, prepare_inner_data_dir};
use crate::wal_dir::{converted_wal_dir, is_newly_restored, lock_dir, refuse_copied_data_dir};
use crate::{
    DataDirError, FORMAT_FILE, LOCK_FILE, create_dir_synced, has_etcd_data, has_wal, io_error, is_empty_dir,
    is_link_or_mount, is_same_file, member_dir, sync, take_lock,
};

/// The directory in which a restore prepares its files. A member without data waits while it exists.
pub const RESTORE_STAGING: &str = "restore.tmp";
/// Replaced data is in a directory whose name starts like this.
pub(crate) const REPLACED_PREFIX: &str = "replaced-by-";

/// Why data cannot be replaced or removed.
#[derive(Debug, thiserror::Error)]
pub enum ReplaceError {
    /// A directory cannot be used.
    #[error(transparent)]
    Folder(DataDirError),
    /// Another process has a lock.
    #[error("{} is in use{}: stop the member, or wait until the other restore has ended", .0.display(), .1)]
    InUse(PathBuf, String),
    /// A rename would take a disk along.
    #[error("{} cannot be moved aside, because it is a link, a mount point or a part of the other directory: give the member a new, \
        empty --data-dir and --wal-dir, and restore into those", .0.display())]
    Immovable(PathBuf),
    /// A new member could not use the directory, because of what a conversion has left in it.
    #[error("{} also has the files of a swap from etcd, so a new member could not use it: move the data directory and that \
        directory aside by hand", .0.display())]
    SharedLog(PathBuf),
    /// There is no replaced data of that name.
    #[error(
        "this member has no old data with the name {0:?}; it has [{1}]. If you have already put that data back, nothing is left to do"
    )]
    Unknown(String, String),
    /// The replaced data may be the only data.
    #[error(
        "the member has no current data, so its old data is kept: restore a backup first, or use --put-back"
    )]
    NoData,
    /// The renames were begun.
    #[error(
        "{0}. No data is lost, but the member does not start until you have corrected this and repeated the command"
    )]
    Unfinished(DataDirError),
}

impl From<DataDirError> for ReplaceError {
    fn from(error: DataDirError) -> Self {
        match error {
            DataDirError::Locked { path, holder } => Self::InUse(path, holder),
            error => Self::Folder(error),
        }
    }
}

/// The directories of a member, locked against that member and against other restores.
#[derive(Debug)]
pub struct Replacement {
    /// The parent of `member`.
    root: PathBuf,
    log: Option<PathBuf>,
    /// Where a new member would create its log. After a conversion, `log` is a directory within that.
    wanted_log: Option<PathBuf>,
    /// Whether an earlier restore is unfinished.
    was_staging: bool,
    /// The exchange of a killed command, which this one has completed.
    completed: Option<Journal>,
    locks: Vec<File>,
}

impl Replacement {
    /// Locks the data directory `path` and its `--wal-dir`. First completes the renames of a command that was killed.
    pub fn lock(path: &Path, wal_dir: Option<&Path>) -> Result<Self, ReplaceError> {
        create_dir_synced(path)?;
        prepare_inner_data_dir(path)?;
        let root = root_dir(path);
        let (member, staging) = (root.join("member"), root.join(RESTORE_STAGING));
        let mut locks = vec![lock_dir(root.clone())?];
        let completed = Journal::read(&root)?;
        if let Some(journal) = &completed {
            journal.complete().map_err(ReplaceError::Unfinished)?;
        }
        if staging.join("member").exists() {
            // `kvorumctl snapshot restore` holds only this lock.
            drop(take_lock(&staging, &staging.join("member"))?);
        }
        let log = separate_log_dir(path, wal_dir)?;
        let own_log = Some(member.join("wal")).filter(|wal| !wal.is_symlink());
        if let Some(part) = [member.clone(), member.join("snap")]
            .into_iter()
            .chain(own_log)
            .find(|part| is_link_or_mount(part))
        {
            return Err(ReplaceError::Immovable(part));
        }
        if member.exists() {
            locks.extend(lock_member(path, &member)?);
        }
        if let Some(log) = &log {
            match refuse_copied_data_dir(path, &member, log) {
                Ok(()) | Err(DataDirError::Damaged { .. }) => locks.push(lock_dir(log.clone())?),
                Err(error) => return Err(error.into()),
            }
        }
        let wanted_log = wal_dir.map(Path::to_owned).or_else(|| default_wal_dir(path));
        Ok(Self { root, log, wanted_log, was_staging: staging.exists(), completed, locks })
    }

    /// Creates the empty data directory and WAL directory for the new data.
    pub fn create_staging(&mut self) -> Result<(PathBuf, Option<PathBuf>), ReplaceError> {
        for dir in self.dirs_named(RESTORE_STAGING) {
            create_dir_synced(&dir)?;
            remove_content(&dir)?;
        }
        let member = self.root.join("member");
        if !member.exists() {
            create_dir_synced(&member)?;
            self.locks.push(take_lock(&self.root, &member)?);
        }
        Ok((self.root.join(RESTORE_STAGING), self.log.as_ref().map(|log| log.join(RESTORE_STAGING))))
    }

    /// Removes what was staged. A member without data goes on waiting for a restore, unless the operator `has_declined` this one.
    /// Returns whether it does.
    pub fn discard(self, has_declined: bool) -> Result<bool, DataDirError> {
        remove_if_unused(&self.root.join("member"))?;
        let keeps_waiting = (self.was_staging || !has_declined) && !self.root.join("member").exists();
        for dir in self.dirs_named(RESTORE_STAGING).filter(|dir| dir.exists()) {
            remove_content(&dir)?;
            if !keeps_waiting || dir.parent() != Some(&self.root) {
                fs::remove_dir(&dir).map_err(io_error("remove the directory", &dir))?;
            }
        }
        Ok(keeps_waiting)
    }

    /// Makes the staged data the member's. Returns the directories that have the old data, if there was any.
    pub fn install(self) -> Result<Vec<PathBuf>, ReplaceError> {
        self.exchange(RESTORE_STAGING)
    }

    /// If [`Self::lock`] has completed a killed [`Self::put_back`] of `name`, what that would have returned.
    pub fn completed_put_back(&self, name: &str) -> Option<Vec<PathBuf>> {
        self.completed_exchange(name).filter(|_| self.root.join("member").exists())
    }

    fn completed_exchange(&self, incoming: &str) -> Option<Vec<PathBuf>> {
        let journal = self.completed.as_ref().filter(|journal| journal.incoming == Path::new(incoming))?;
        Some(self.dirs_named(journal.aside.to_str()?).filter(|dir| dir.exists()).collect())
    }

    /// Leaves the member without data and without an unfinished restore, so that it can join a cluster. Returns the directories
    /// that have the old data, if there was any. Before any change, `confirm` is called with whether there is data.
    pub fn move_aside<E: From<ReplaceError>>(
        self,
        confirm: impl FnOnce(bool) -> Result<(), E>,
    ) -> Result<Vec<PathBuf>, E> {
        if let Some((log, wanted)) = self.log.as_ref().zip(self.wanted_log.as_ref())
            && !is_same_file(log, wanted)
            && log.parent().is_some_and(|parent| is_same_file(parent, wanted))
        {
            return Err(ReplaceError::SharedLog(wanted.clone()).into());
        }
        if self.has_data().map_err(ReplaceError::from)? {
            confirm(true)?;
            return Ok(self.run_journal(NO_INCOMING, "empty")?);
        }
        if self.was_staging {
            confirm(false)?;
        }
        remove_staging(&self.root, self.log.as_deref()).map_err(ReplaceError::from)?;
        Ok(self.completed_exchange(NO_INCOMING).unwrap_or_default())
    }

    /// Whether there is more than what a start leaves before it has joined a cluster. Damaged data counts too.
    fn has_data(&self) -> Result<bool, DataDirError> {
        let member = self.root.join("member");
        let files = if member.exists() { entries(&member)? } else { Vec::new() };
        let log_files = self.log.as_deref().map(entries).transpose()?.unwrap_or_default();
        let is_data = |entry: &fs::DirEntry| {
            let name = entry.file_name();
            name != LOCK_FILE && name != FORMAT_FILE && !is_empty_dir(&entry.path()).unwrap_or(false)
        };
        Ok(files.iter().any(is_data) || log_files.iter().any(|entry| !entry.path().is_dir()))
    }

    /// Like [`Self::install`], for the replaced data in the directory `name`.
    pub fn put_back(self, name: &str) -> Result<Vec<PathBuf>, ReplaceError> {
        let known = replaced_data_dirs(&self.root);
        let known: Vec<_> = known.iter().filter_map(|dir| dir.file_name()?.to_str()).collect();
        if !known.contains(&name) {
            return Err(ReplaceError::Unknown(name.to_owned(), known.join(", ")));
        }
        self.exchange(name)
    }

    fn exchange(mut self, incoming: &str) -> Result<Vec<PathBuf>, ReplaceError> {
        let source = self.root.join(incoming);
        self.locks.extend(lock_member(&source, &source.join("member"))?);
        let cluster = ClusterId(wal::read_identity(&source.join("member/wal")).unwrap_or_default().cluster);
        self.run_journal(incoming, &cluster.to_string())
    }

    /// Moves the current data to a directory that is named after its `successor`, and the data in `incoming` to its place.
    fn run_journal(self, incoming: &str, successor: &str) -> Result<Vec<PathBuf>, ReplaceError> {
        // Operators put the same name back on every member, which must not be an earlier attempt on some of them.
        let suffix = if is_newly_restored(&self.root.join("member")) { "-unused" } else { "" };
        let name = format!("{REPLACED_PREFIX}{successor}{suffix}");
        let (mut aside, mut number) = (name.clone(), 1);
        while self
            .dirs_named(&aside)
            .any(|dir| dir.read_dir().is_ok_and(|mut entries| entries.next().is_some()))
        {
            number += 1;
            aside = format!("{name}-{number}");
        }
        // What needs space comes before the journal.
        self.dirs_named(&aside).try_for_each(|dir| create_dir_synced(&dir))?;
        Journal::begin(&self.root, self.log.as_deref(), incoming, &aside)?
            .complete()
            .map_err(ReplaceError::Unfinished)?;
        Ok(self.dirs_named(&aside).filter(|dir| dir.exists()).collect())
    }

    fn dirs_named(&self, name: &str) -> impl Iterator<Item = PathBuf> {
        [&self.root].into_iter().chain(&self.log).map(move |dir| dir.join(name))
    }
}

/// Whether the files of the data directory `path` are being exchanged, so that they belong to neither the old data nor the new.
pub fn is_being_replaced(path: &Path) -> bool {
    Journal::exists(&root_dir(path))
}

/// The data directories with the replaced data of the one at `path`, the most recently replaced first.
pub fn replaced_data_dirs(path: &Path) -> Vec<PathBuf> {
    let mut dirs: Vec<_> =
        replaced_entries(&root_dir(path)).filter(|dir| dir.join("member").is_dir()).collect();
    dirs.sort_by_cached_key(|dir| std::cmp::Reverse(dir.metadata().and_then(|about| about.modified()).ok()));
    dirs
}

/// Deletes all replaced data, and what a killed restore has staged, if `confirm` accepts these directories. The member may run.
pub fn remove_replaced<E: From<ReplaceError>>(
    path: &Path,
    wal_dir: Option<&Path>,
    confirm: impl FnOnce(&[PathBuf]) -> Result<(), E>,
) -> Result<(), E> {
    let root = root_dir(path);
    let _lock = lock_dir(root.clone()).map_err(ReplaceError::from)?;
    if is_being_replaced(path) {
        return Err(ReplaceError::NoData.into());
    }
    let parents = [root].into_iter().chain(separate_log_dir(path, wal_dir)?);
    let dirs = parents.flat_map(|parent| replaced_entries(&parent).chain([parent.join(RESTORE_STAGING)]));
    let dirs: Vec<_> = dirs.filter(|dir| dir.is_dir() && !dir.is_symlink()).collect();
    if !has_wal(path) && dirs.iter().any(|dir| !dir.ends_with(RESTORE_STAGING)) {
        return Err(ReplaceError::NoData.into());
    }
    confirm(&dirs)?;
    let remove = |dir: &PathBuf| {
        let (member, failed) = (dir.join("member"), io_error("remove the directory", dir));
        if member.exists() {
            let _lock = lock_member(dir, &member)?;
            // Half of it must never be put back.
            fs::rename(&member, dir.join("removed")).map_err(&failed)?;
            sync(dir)?;
        }
        fs::remove_dir_all(dir).map_err(failed)
    };
    Ok(dirs.iter().try_for_each(remove).map_err(ReplaceError::from)?)
}

/// Removes what a killed restore has staged beside the data in `member`, whose lock the caller holds. It would take space, and keep
/// the member from rejoining later.
pub(crate) fn remove_stale_staging(member: &Path) {
    let staging = member.with_file_name(RESTORE_STAGING);
    if staging.exists()
        && member.join(crate::WAL_MARKER).exists()
        && !member.parent().is_some_and(Journal::exists)
    {
        tracing::warn!(
            "a restore was not finished; this member keeps its old data, and removes the files in restore.tmp"
        );
        // The member works without that.
        drop([member.join("wal").join(RESTORE_STAGING), staging].map(fs::remove_dir_all));
    }
}

/// Removes the directories of an unfinished restore durably, so that a member without data no longer waits for it.
fn remove_staging(root: &Path, log: Option<&Path>) -> Result<(), DataDirError> {
    for parent in log.into_iter().chain([root]) {
        let staging = parent.join(RESTORE_STAGING);
        if staging.exists() {
            fs::remove_dir_all(&staging).map_err(io_error("remove the directory", &staging))?;
            sync(parent)?;
        }
    }
    Ok(())
}

fn root_dir(path: &Path) -> PathBuf {
    member_dir(path).parent().unwrap_or(path).to_owned()
}

fn replaced_entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(REPLACED_PREFIX))
        .map(|entry| entry.path())
}

/// The directory of the log, without links, unless that is `member/wal` itself. It is created if it is missing.
fn separate_log_dir(path: &Path, wal_dir: Option<&Path>) -> Result<Option<PathBuf>, ReplaceError> {
    let (member, link) = (member_dir(path), member_dir(path).join("wal"));
    let wanted = wal_dir.map(Path::to_owned).or_else(|| default_wal_dir(path)).filter(|dir| *dir != link);
    let log = match wanted.map(|dir| converted_wal_dir(&link, &dir)) {
        Some(log) if link.is_symlink() || !is_same_file(&log, &link) => log,
        None if link.is_symlink() && link.exists() => link,
        _ => return Ok(None),
    };
    create_dir_synced(&log)?;
    let log = log.canonicalize().map_err(io_error("find the directory", &log))?;
    if is_same_file(&log, path) || log.ancestors().any(|dir| is_same_file(dir, &member)) {
        return Err(ReplaceError::Immovable(log));
    }
    Ok(Some(log))
}

/// Takes the lock that a running member has, of Kvorum or etcd.
fn lock_member(path: &Path, member: &Path) -> Result<Option<File>, DataDirError> {
    if !has_etcd_data(path, None) {
        return take_lock(path, member).map(Some);
    }
    let database = File::open(member.join("snap/db")).ok();
    match database.as_ref().map(File::try_lock_shared) {
        Some(Err(TryLockError::WouldBlock)) => {
            Err(DataDirError::Locked { path: path.to_owned(), holder: " by etcd".to_owned() })
        }
        _ => Ok(database),
    }
}

/// Removes a directory `member` that has nothing but its lock.
fn remove_if_unused(member: &Path) -> Result<(), DataDirError> {
    if member.exists() && entries(member)?.iter().all(|entry| entry.file_name() == LOCK_FILE) {
        fs::remove_dir_all(member).map_err(io_error("remove the directory", member))?;
    }
    Ok(())
}

fn remove_content(dir: &Path) -> Result<(), DataDirError> {
    entries(dir)?.iter().map(fs::DirEntry::path).try_for_each(|path| {
        if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) }
            .map_err(io_error("remove", &path))
    })
}

fn entries(dir: &Path) -> Result<Vec<fs::DirEntry>, DataDirError> {
    fs::read_dir(dir)
        .and_then(Iterator::collect::<io::Result<_>>)
        .map_err(io_error("read the directory", dir))
}
