//! The errors of an import.

use std::io;
use std::path::{Path, PathBuf};

use backend::StoreError;
use bolt::BoltError;
use etcd_snapshot::ImportError;

use crate::log::WalError;
use crate::v2_tree::TreeError;

/// Why an import failed. Any data written so far must be discarded.
#[derive(Debug, thiserror::Error)]
pub enum DirImportError {
    /// A file cannot be read.
    #[error("cannot read {path}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// etcd's database cannot be read.
    #[error("cannot read its database")]
    File(#[from] BoltError),
    /// etcd's database cannot be imported.
    #[error("cannot import its database")]
    Intake(#[from] ImportError),
    /// A snapshot was received from another member, but its database is missing.
    #[error(
        "its database ends at entry {database}, before its snapshot at entry {snapshot}, and {missing} does not exist"
    )]
    Older {
        /// The last entry applied to the database.
        database: u64,
        /// The last entry in the snapshot.
        snapshot: u64,
        /// The missing database of the snapshot.
        missing: PathBuf,
    },
    /// The end of the WAL is missing.
    #[error("its log ends at entry {log}, but its database already contains entry {database}")]
    Short {
        /// The last entry in the WAL.
        log: u64,
        /// The last entry applied to the database.
        database: u64,
    },
    /// The WAL cannot be read.
    #[error(transparent)]
    Log(#[from] WalError),
    /// An entry cannot be decoded by this version.
    #[error("entry {0} of its log cannot be decoded")]
    Entry(u64),
    /// The v2 tree cannot be imported.
    #[error(transparent)]
    Tree(#[from] TreeError),
    /// A v2 user or role is invalid.
    #[error("the v2 user or role {0} is invalid")]
    User(String),
    /// The new database cannot be written.
    #[error("cannot write the database")]
    Store(#[from] StoreError),
    /// The v2 keyspace cannot be written.
    #[error("cannot write the v2 keyspace")]
    V2(#[from] v2store::OpenError),
    /// The v2 users cannot be written.
    #[error("cannot write the v2 users")]
    V2Auth(#[from] v2auth::OpenError),
    /// The state machine cannot be opened.
    #[error("cannot open the state")]
    State(#[from] apply::OpenError),
    /// An entry cannot be applied.
    #[error("cannot apply its log")]
    Apply(#[from] apply::ApplyError),
}

impl DirImportError {
    /// The file is intact, but the operator must act. Callers tell this from damage by [`io::ErrorKind::Other`].
    pub(crate) fn refused(path: &Path, reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Io { path: path.to_owned(), source: io::Error::other(reason) }
    }
}
