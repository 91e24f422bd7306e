//! What the commands for snapshots need to read from a bucket, or an encrypted file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use backup_store::{Access, Location};
use clap::Args;
use restore::{Backups, LocateError};
use stdx::error_chain;

use crate::commands::support::stream::input_path;
use crate::error::CliError;
use crate::output::eprint_line;

#[derive(Debug, Args)]
pub(crate) struct IdentityArgs {
    /// File with the secret key for encrypted backups, as age-keygen writes it, or - for stdin. Can be repeated.
    #[arg(long, value_name = "FILE")]
    pub(super) identity: Vec<PathBuf>,
}

impl IdentityArgs {
    pub(crate) fn access(&self, environment: &BTreeMap<String, String>) -> Result<Access, CliError> {
        let access = Access::from_environment(environment);
        self.identity.iter().try_fold(access, |access, path| {
            access
                .with_identity_file(&input_path(path)?)
                .map_err(|error| CliError::general(error.to_string()))
        })
    }
}

/// Runs calls of a [`Location`], which block.
pub(crate) async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, CliError> + Send + 'static,
) -> Result<T, CliError> {
    tokio::task::spawn_blocking(work).await.map_err(|error| CliError::general(error.to_string()))?
}

pub(super) fn location_error(path: &Path, error: &std::io::Error) -> CliError {
    LocateError::unusable(path, error).into()
}

impl From<LocateError> for CliError {
    fn from(error: LocateError) -> Self {
        match error {
            LocateError::NoSource | LocateError::NoArchive => Self::bad_arguments(error.to_string()),
            _ => Self::general(error_chain(&error)),
        }
    }
}

pub(super) fn open_location(path: &Path, access: &Access) -> Result<Location, CliError> {
    Location::open(path, access).map_err(|error| location_error(path, &error))
}

pub(super) fn list_backups(location: Location) -> Result<Backups, CliError> {
    Backups::list(location).map_err(|error| CliError::general(error_chain(&error)))
}

/// The snapshot that `name` stands for: itself, or the newest in a prefix.
pub(crate) fn resolve_snapshot(name: &Path, access: &Access) -> Result<PathBuf, CliError> {
    let Some(mut backups) = Backups::list_if_prefix(name, access)? else { return Ok(name.to_owned()) };
    let newest = if backups.has_snapshots() {
        let points = backups.restore_points();
        warn_about_problems(&backups);
        if points.iter().any(|point| point.history != points[0].history) {
            eprint_line("warning: the snapshots are of several histories; `snapshot list` shows all");
        }
        let missing = || CliError::general(format!("{} has no snapshot that can be read", name.display()));
        points.last().ok_or_else(missing)?.path.clone()
    } else {
        backups.newest_manual_snapshot()?
    };
    eprint_line(&format!("the newest snapshot is {}", newest.display()));
    Ok(newest)
}

pub(super) fn warn_about_problems(backups: &Backups) {
    backups.warn_about_problems(eprint_line);
}
