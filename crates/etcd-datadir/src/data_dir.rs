//! Finds the files in the directory, and checks that it is not in use.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

/// The data directory of an etcd. It stays locked until this value is dropped.
#[derive(Debug)]
pub struct EtcdDataDir {
    pub(crate) database: (PathBuf, File),
    /// The directory of databases, including one received from another member but not yet put in place.
    pub(crate) snap: PathBuf,
    /// The snapshots, newest first.
    pub(crate) snapshots: Vec<PathBuf>,
    /// The files of the WAL, oldest first.
    pub(crate) segments: Vec<PathBuf>,
}

/// Why a directory cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// An I/O error.
    #[error("cannot read {path}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// There is no database.
    #[error("{0} is not an etcd data directory: member/snap/db is missing")]
    Foreign(PathBuf),
    /// The data directory is in this one.
    #[error("{0} is not an etcd data directory, but {1} is")]
    Outer(PathBuf, PathBuf),
    /// There is no WAL.
    #[error(
        "there is no etcd log in {0}: if it is in another directory, add --wal-dir, or for a restore --from-wal-dir"
    )]
    NoLog(PathBuf),
    /// Another process uses the database.
    #[error("{0} is in use: stop etcd first")]
    Used(PathBuf),
}

impl DataDirError {
    fn is_missing(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }
}

impl EtcdDataDir {
    /// Opens the data directory `folder`. The WAL may be in a different directory, `log`.
    pub fn open(folder: &Path, log: Option<&Path>) -> Result<Self, DataDirError> {
        let snap = folder.join("member/snap");
        let path = snap.join("db");
        let database = match File::open(&path) {
            Ok(database) => database,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // The names that packages of etcd use.
                let inner = ["default", "default.etcd"].map(|name| folder.join(name));
                return Err(match inner.into_iter().find(|inner| inner.join("member/snap/db").exists()) {
                    Some(inner) => DataDirError::Outer(folder.to_owned(), inner),
                    None => DataDirError::Foreign(folder.to_owned()),
                });
            }
            Err(source) => return Err(DataDirError::Io { path, source }),
        };
        match database.try_lock_shared() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(DataDirError::Used(folder.to_owned())),
            Err(TryLockError::Error(source)) => return Err(DataDirError::Io { path, source }),
        }
        let log = log.map_or_else(|| folder.join("member/wal"), Path::to_owned);
        let mut snapshots = files_with_suffix(&snap, ".snap")?;
        // Names contain term and index with leading zeros, so they sort by age.
        snapshots.reverse();
        let segments = match files_with_suffix(&log, ".wal") {
            Ok(segments) if !segments.is_empty() => segments,
            Err(error) if !error.is_missing() => return Err(error),
            _ => return Err(DataDirError::NoLog(log)),
        };
        Ok(Self { database: (path, database), snap, snapshots, segments })
    }
}

/// All files with this suffix, sorted by name.
fn files_with_suffix(folder: &Path, end: &str) -> Result<Vec<PathBuf>, DataDirError> {
    let failed = |source| DataDirError::Io { path: folder.to_owned(), source };
    let mut paths = Vec::new();
    for entry in fs::read_dir(folder).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.ends_with(end)) {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}
