//! Notices that the directories of a running member or their data files were deleted, moved or replaced. Writes to its open files would
//! go on succeeding, and no start would find them.
//!
//! INVARIANT: only a definite answer of the file system counts. Any other error, and a call that hangs, is no deletion.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use wal::Disk as _;

use crate::storage::databases::DatabaseGenerations;

/// RocksDB writes this file once, when it opens a database that has none.
const DATABASE_MARKER: &str = "IDENTITY";

/// A path and what was there. While that is open, nothing else can get its inode.
struct PinnedPath {
    path: PathBuf,
    file: File,
}

pub(crate) struct DirectoryGuard {
    /// The directory of the WAL, and the directory `member`.
    fixed: Vec<PinnedPath>,
    /// It is missing if the disk was full at the first start.
    wal_marker: Option<PinnedPath>,
    databases: Arc<DatabaseGenerations>,
    /// The marker of the live database.
    database: Mutex<PinnedPath>,
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

impl PinnedPath {
    fn open(path: PathBuf) -> io::Result<Self> {
        Ok(Self { file: File::open(&path)?, path })
    }

    fn is_gone(&self) -> bool {
        match (fs::metadata(&self.path), self.file.metadata()) {
            (Ok(found), Ok(pinned)) => (found.dev(), found.ino()) != (pinned.dev(), pinned.ino()),
            (found, _) => found.is_err_and(|error| is_missing(&error)),
        }
    }

    /// For a marker file: whether it was replaced, or is missing together with the data that `has_data` looks for beside it.
    fn is_data_gone(&self, has_data: fn(&[String]) -> bool) -> bool {
        let lacks_data = || {
            let names = wal::OsDisk::new(self.path.with_file_name("")).list();
            names.map_or_else(|error| is_missing(&error), |names| !has_data(&names))
        };
        self.is_gone() && (self.path.exists() || lacks_data())
    }
}

impl DirectoryGuard {
    pub(crate) fn new(data_dir: &datadir::DataDir, databases: Arc<DatabaseGenerations>) -> io::Result<Self> {
        let wal = data_dir.wal();
        let fixed = wal
            .ancestors()
            .take(2)
            .map(Path::to_owned)
            .map(PinnedPath::open)
            .collect::<io::Result<Vec<_>>>()?;
        let wal_marker = PinnedPath::open(data_dir.wal_marker()).ok();
        let database = Mutex::new(PinnedPath::open(databases.live_dir().join(DATABASE_MARKER))?);
        Ok(Self { fixed, wal_marker, databases, database })
    }

    /// A segment or a table that is in use, and was deleted. This costs a `stat` for each.
    pub(crate) fn find_lost_file(&self, store: &backend::Store, wal: &wal::WalReader) -> Option<PathBuf> {
        let in_use = || {
            wal.segment_names()
                .into_iter()
                .map(|name| self.fixed[0].path.join(name))
                .chain(store.table_files())
        };
        let missing = in_use().find(|path| fs::metadata(path).is_err_and(|error| is_missing(&error)))?;
        // The member itself may just have deleted it.
        in_use().find(|path| *path == missing)
    }

    /// The first path that no longer leads to what this member has opened.
    pub(crate) fn find_lost_path(&self) -> Option<PathBuf> {
        let wal = || self.wal_marker.as_ref().filter(|marker| marker.is_data_gone(wal::is_initialized));
        if let Some(lost) = self.fixed.iter().find(|pinned| pinned.is_gone()).or_else(wal) {
            return Some(lost.path.clone());
        }
        let (mut pinned, live) = (self.database.lock(), self.databases.live_dir());
        let is_gone = if pinned.path.parent() == Some(&live) {
            pinned.is_data_gone(|names| names.iter().any(|name| name == "CURRENT"))
        } else {
            PinnedPath::open(live.join(DATABASE_MARKER))
                .map(|new| *pinned = new)
                .is_err_and(|error| is_missing(&error))
        };
        // A snapshot may just have replaced that database.
        (is_gone && self.databases.live_dir() == live).then_some(live)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_or_replaced_path_is_gone_but_not_one_that_cannot_be_checked() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let (path, aside) = (dir.path().join("member"), dir.path().join("aside"));
        fs::create_dir(&path)?;
        let pinned = PinnedPath::open(path.clone())?;
        assert!(!pinned.is_gone());
        fs::rename(&path, &aside)?;
        assert!(pinned.is_gone());
        std::os::unix::fs::symlink(&path, &path)?;
        assert!(fs::metadata(&path).is_err() && !pinned.is_gone());
        fs::remove_file(&path)?;
        fs::create_dir(&path)?;
        assert!(pinned.is_gone());
        Ok(())
    }
}
