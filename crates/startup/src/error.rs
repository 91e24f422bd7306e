//! Why a start ends before the member has opened its data.

use std::path::PathBuf;

use datadir::DataDirError;
use lifecycle::BootstrapError;
use lifecycle::decision::RefuseReason;
use stdx::error_chain;

/// One sentence for the operator.
#[derive(Debug, thiserror::Error)]
pub enum StartupError {
    /// The flags do not fit each other, or the cluster.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Folder(#[from] DataDirError),
    /// The decision about this data directory was a refusal.
    #[error("cannot start with the data directory {}: {}", .0.display(), .1)]
    Refused(PathBuf, RefuseReason),
    /// Only the volume of `--wal-dir` is there.
    #[error("--wal-dir is not empty, but {} has no data: mount that volume. If it is lost, stop the service, move the log aside, \
        and replace the member or restore a backup", .0.display())]
    WalWithoutData(PathBuf),
    /// etcd's data in this directory was not converted.
    #[error("cannot convert etcd's data directory {}: {}; etcd's files are unchanged", .0.display(), error_chain(&**.1))]
    Conversion(PathBuf, Box<dyn std::error::Error + Send + Sync>),
    /// A task was cancelled, or has panicked.
    #[error("the start was interrupted: {0}")]
    Interrupted(#[from] tokio::task::JoinError),
}
