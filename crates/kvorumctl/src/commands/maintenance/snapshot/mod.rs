//! `snapshot`: saves the whole database of a member to a file, checks such files, and restores them into a new cluster.

mod download;
mod list;
pub(crate) mod location;
pub(crate) mod restore;
mod save;
pub(crate) mod source;
pub(crate) mod status;

use clap::Subcommand;

use crate::error::CliResult;
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Save a snapshot of a running member to a file.
    Save(save::SaveArgs),
    /// Check a snapshot file and summarize its content.
    Status(status::StatusArgs),
    /// List what can be restored from a directory or a bucket.
    List(list::ListArgs),
    /// Create a member's data directory from a snapshot.
    Restore(Box<restore::RestoreArgs>),
}

impl SnapshotCommand {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        match self {
            Self::Save(verb) => verb.run(session).await,
            Self::Status(verb) => verb.run(session.output, &session.environment).await,
            Self::List(verb) => verb.run(session.output, &session.environment).await,
            Self::Restore(verb) => verb.run(&session.environment).await,
        }
    }
}
