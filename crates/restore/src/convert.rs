//! Replaces etcd's data in a data directory by Kvorum's, with the same cluster and member ids.
//!
//! The new `member` is built in `etcd-backup`, and then the two are exchanged in one step. With `--wal-dir`, etcd's log stays
//! where it is, and ours is in a directory below it.
//!
//! INVARIANT: etcd's files are never written. `member` is always either etcd's or completely ours.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use apply::{Machine, Position};
use etcdfolder::{EtcdFolder, Summary};
use folder::{CONVERTED_LOG, CONVERTED_ROW, ETCD_DATABASE, FolderError};
use rustix::fs::{CWD, RenameFlags, renameat_with, statvfs};
use store::Family;
use types::{MemberRecord, Term};
use wal::{HardState, Identity, Wal};

use crate::RestoreError;
use crate::founding::open;

/// The directory in which etcd's `member` is kept.
const BACKUP: &str = "etcd-backup";
/// Space for our log, and the reserve below which a member refuses writes, in bytes.
const RESERVE_BYTES: u64 = 128 << 20;

/// Why a directory was not converted. etcd's files are as they were.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConvertError {
    /// etcd, or another conversion, uses the directory.
    #[error(
        "another process still runs on it: stop etcd on all machines, and then start Kvorum on all of them"
    )]
    InUse,
    /// The member was removed, or has not yet received the entry that added it.
    #[error("its log does not list it as a member: empty the directory, and add the member again")]
    NotAMember,
    /// The place for etcd's files is taken by data that must not be deleted.
    #[error("{} has data from an earlier conversion: move or delete it", .0.display())]
    BackupExists(PathBuf),
    /// The disk is too small for both versions of the data.
    #[error("it needs {} MiB, and {} MiB are free: free some space, or defragment etcd first", needed >> 20, free >> 20)]
    NoSpace {
        /// In bytes.
        needed: u64,
        /// In bytes.
        free: u64,
    },
    /// The file system cannot exchange two directories.
    #[error(
        "this file system cannot exchange two directories: use `kvorumctl snapshot restore --from-data-dir`"
    )]
    NoExchange(#[source] io::Error),
    /// The data cannot be read or written.
    #[error(transparent)]
    Data(Box<RestoreError>),
}

fn data(error: impl Into<RestoreError>) -> ConvertError {
    ConvertError::Data(Box::new(error.into()))
}

/// The data directory of a stopped etcd. It is locked against etcd and against other conversions.
#[derive(Debug)]
pub struct Conversion {
    data_dir: PathBuf,
    wal_dir: Option<PathBuf>,
    etcd: EtcdFolder,
    summary: Summary,
    _lock: File,
}

impl Conversion {
    /// Reads a data directory, and checks that it can be converted. `None` if it is not etcd's. Changes nothing.
    pub fn find(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Option<Self>, ConvertError> {
        if !is_etcd(data_dir) {
            return Ok(None);
        }
        let lock = File::open(data_dir).map_err(failed(data_dir))?;
        // Some network file systems lock no directories. etcd's database is locked as well.
        if matches!(lock.try_lock(), Err(fs::TryLockError::WouldBlock)) {
            return Err(ConvertError::InUse);
        }
        let etcd = EtcdFolder::open(data_dir, wal_dir).map_err(|error| match error {
            etcdfolder::FolderError::Used(_) => ConvertError::InUse,
            error => data(error),
        })?;
        let summary = etcdfolder::summarize(&etcd).map_err(data)?;
        let wal_dir = wal_dir.map(Path::to_owned);
        let conversion = Self { data_dir: data_dir.to_owned(), wal_dir, etcd, summary, _lock: lock };
        conversion.check()?;
        Ok(Some(conversion))
    }

    /// The member, its cluster and its log.
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// The directory that has etcd's `member` afterwards.
    pub fn backup(&self) -> PathBuf {
        self.data_dir.join(BACKUP)
    }

    /// The size of etcd's database, and of what was written so far, in bytes.
    pub fn progress(&self) -> (u64, u64) {
        (bytes_in(&self.data_dir.join("member/snap").join(ETCD_DATABASE)), bytes_in(&self.backup()))
    }

    /// Converts the database and the whole log, committed or not. Only one member of a cluster may do this.
    pub fn convert(&self) -> Result<(), ConvertError> {
        self.replace(|generations| {
            let received = generations.snap().join("convert.recv");
            let store = Arc::new(open(&received)?);
            let position = etcdfolder::take(&self.etcd, &store)?;
            let mut machine = Machine::open(Arc::clone(&store))?;
            let mut batch = store.batch();
            batch.put(Family::Meta, CONVERTED_ROW, &position.index.0.to_be_bytes());
            for id in &self.summary.removed {
                machine.members().apply_removed(*id, &mut batch);
            }
            store.write(batch)?;
            machine.bootstrap(position, &self.summary.members)?;
            drop((machine, store));
            generations.adopt(&received, position.index)?;
            generations.activate(position)?;
            Ok(position)
        })
    }

    /// Leaves a member that only knows its peers, and gets the data from the one that has converted it.
    pub fn follow(&self) -> Result<(), ConvertError> {
        self.replace(|generations| {
            let mut machine = Machine::open(Arc::new(open(&generations.live()?.path)?))?;
            machine.bootstrap(Position::default(), &self.summary.members)?;
            Ok(Position::default())
        })
    }

    fn check(&self) -> Result<(), ConvertError> {
        let is_own = |member: &MemberRecord| member.id == self.summary.member;
        if !self.summary.members.iter().any(is_own) {
            return Err(ConvertError::NotAMember);
        }
        // Only a directory on which a member has run has a control file.
        if is_etcd(&self.backup()) || self.backup().join("member/control").exists() {
            return Err(ConvertError::BackupExists(self.backup()));
        }
        let disk = statvfs(&self.data_dir).map_err(|error| failed(&self.data_dir)(error.into()))?;
        let (database, leftover) = self.progress();
        // The database merges files while it is filled, and the log can add as much as it has.
        let needed = database / 2 * 3 + self.etcd.log_bytes() + RESERVE_BYTES;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize).saturating_add(leftover);
        // Some network file systems do not tell their size.
        if disk.f_blocks > 0 && free < needed { Err(ConvertError::NoSpace { needed, free }) } else { Ok(()) }
    }

    /// Builds a new `member` with the database that `fill` creates, and puts it in the place of etcd's.
    fn replace(
        &self,
        fill: impl FnOnce(&folder::Generations) -> Result<Position, RestoreError>,
    ) -> Result<(), ConvertError> {
        let (backup, draft) = (self.backup(), self.backup().join("member"));
        let built = self.clear().and_then(|()| self.build(fill).map_err(data));
        fail::fail_point!("before-exchange");
        let exchanged = built.and_then(|()| {
            renameat_with(CWD, &draft, CWD, self.data_dir.join("member"), RenameFlags::EXCHANGE)
                .map_err(|error| ConvertError::NoExchange(error.into()))
        });
        if exchanged.is_err() {
            // If this fails too, the next attempt removes the draft.
            drop(self.clear().map(|()| fs::remove_dir(&backup)));
            return exchanged;
        }
        fail::fail_point!("after-exchange");
        [&backup, &self.data_dir].into_iter().try_for_each(|path| folder::sync(path)).map_err(data)
    }

    /// Removes what an earlier attempt has left.
    fn clear(&self) -> Result<(), ConvertError> {
        let draft = self.backup().join("member");
        let log = draft.join("wal");
        let linked = fs::read_link(&log).ok().filter(|log| log.ends_with(CONVERTED_LOG));
        for path in linked.iter().chain([&draft]).filter(|path| path.exists()) {
            fs::remove_dir_all(path).map_err(failed(path))?;
        }
        Ok(())
    }

    fn build(
        &self,
        fill: impl FnOnce(&folder::Generations) -> Result<Position, RestoreError>,
    ) -> Result<(), RestoreError> {
        let log = self.wal_dir.as_ref().map(|wal_dir| wal_dir.join(CONVERTED_LOG));
        let folder = folder::open_with_log(&self.backup(), log.as_deref())?;
        let position = fill(&folder.generations())?;
        fail::fail_point!("amid-conversion");
        let Summary { cluster, member, term, .. } = self.summary;
        let identity = Identity { cluster: cluster.0, member: member.0, salt: rand::random() };
        let (mut wal, _) = Wal::open(Arc::new(wal::Folder::new(folder.wal())), &wal::Config::new(identity))?;
        if position != Position::default() {
            let Term(term) = term.max(position.term);
            let hard_state = HardState { term, vote: 0, commit: position.index.0 };
            wal.reset_to(position.index.0, position.term.0, Some(hard_state))?;
        }
        folder.keep_etcd_out()?;
        Ok(folder.remember_log()?)
    }
}

fn is_etcd(data_dir: &Path) -> bool {
    matches!(folder::look(data_dir), Err(FolderError::Etcd { .. }))
}

fn failed(path: &Path) -> impl Fn(io::Error) -> ConvertError {
    move |source| data(RestoreError::Disk { path: path.to_owned(), source })
}

/// The size of a file, or of all files below a directory. What vanishes meanwhile does not count.
fn bytes_in(path: &Path) -> u64 {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => {
            fs::read_dir(path).into_iter().flatten().flatten().map(|entry| bytes_in(&entry.path())).sum()
        }
        found => found.map_or(0, |found| found.len()),
    }
}
