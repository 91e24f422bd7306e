//! The errors of snapshots and of the archive.

use std::io;
use std::path::PathBuf;

/// Why a snapshot or the archive was not written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Store(#[from] backend::StoreError),
    #[error(transparent)]
    Position(#[from] apply::PositionError),
    #[error(transparent)]
    Keyspace(#[from] mvcc::OpenError),
    #[error(transparent)]
    Export(#[from] etcd_snapshot::ExportError),
    #[error(transparent)]
    Wal(#[from] wal::ReadError),
    #[error("{0}")]
    Listing(PathBuf, #[source] io::Error),
    #[error("cannot remove old snapshots")]
    Prune(#[source] Box<Self>),
    #[error("no space left on device")]
    NoSpaceForArchive,
    #[error("no space left on device: the snapshot needs {bytes} bytes, and {spare} can be used")]
    NoSpaceForSnapshot { bytes: u64, spare: u64 },
    #[error(
        "no space left on device: the snapshot was given up, because the member needs the space for its own writes"
    )]
    Yielded,
    #[error(
        "the entries up to {0} are not from this data directory, which was restored or emptied since: \
         keep them, and use another directory for --archive-dir"
    )]
    ArchiveAhead(types::Index),
    #[error("the database is in memory")]
    InMemory,
    #[error("the snapshot was cancelled")]
    Cancelled,
}
