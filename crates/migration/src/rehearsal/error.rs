//! Why a rehearsal did not reach its end.

use std::io;
use std::path::PathBuf;

use restore::RehearsalError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("cannot connect to etcd: {0}; use --endpoint, --cacert, --cert and --key")]
    Connect(String),
    #[error("etcd does not answer {call}: {reason}")]
    Call { call: &'static str, reason: String },
    #[error("etcd's user root is needed ({0}): use --user and --password, or root's --cert and --key")]
    Denied(String),
    #[error("the member is a learner, which gives no hash: add --endpoint with the client URL of a voter")]
    Learner,
    #[error("{0}: {1}")]
    Version(String, etcd_datadir::VersionError),
    #[error("cannot use {path} for the copy: {reason}; choose another --scratch-dir")]
    Scratch { path: PathBuf, reason: String },
    #[error("cannot find a free port for the copy")]
    Port,
    #[error(transparent)]
    Data(#[from] RehearsalError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error(transparent)]
    Runtime(#[from] io::Error),
}
