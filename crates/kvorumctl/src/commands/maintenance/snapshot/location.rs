//! What the commands for snapshots need to read from a bucket, or an encrypted file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bucket::{Access, Location};
use clap::Args;
use restore::{Backups, RestorePoint};
use stdx::error_chain;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::error::CliError;
use crate::output::eprint_line;

/// The start of the name that `snapshot save` chooses in a prefix. The time follows it.
pub(super) const MANUAL_PREFIX: &str = "manual-";

const PROBLEMS_SHOWN_MAX: usize = 10;

#[derive(Debug, Args)]
pub(crate) struct IdentityArgs {
    /// File with the secret key for encrypted backups, as age-keygen writes it. Can be repeated.
    #[arg(long, value_name = "FILE")]
    pub(super) identity: Vec<PathBuf>,
}

impl IdentityArgs {
    pub(crate) fn access(&self, environment: &BTreeMap<String, String>) -> Result<Access, CliError> {
        let access = Access::from_environment(environment);
        let access = self.identity.iter().try_fold(access, |access, path| access.with_identity_file(path));
        access.map_err(|error| CliError::general(error.to_string()))
    }
}

/// Runs calls of a [`Location`], which block.
pub(crate) async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, CliError> + Send + 'static,
) -> Result<T, CliError> {
    tokio::task::spawn_blocking(work).await.map_err(|error| CliError::general(error.to_string()))?
}

pub(super) fn location_error(path: &Path, error: &std::io::Error) -> CliError {
    // A password in the URL is the reason why it is refused.
    let shown = path.to_str().filter(|path| !path.contains('@')).unwrap_or("the location");
    CliError::general(format!("cannot use {shown}: {error}"))
}

pub(super) fn open_location(path: &Path, access: &Access) -> Result<Location, CliError> {
    Location::open(path, access).map_err(|error| location_error(path, &error))
}

pub(super) fn list_backups(location: Location) -> Result<Backups, CliError> {
    Backups::list(location).map_err(|error| CliError::general(error_chain(&error)))
}

/// The backups in `path`, if that is a URL which names no object.
pub(super) fn list_if_prefix(path: &Path, access: &Access) -> Result<Option<(Location, Backups)>, CliError> {
    if !bucket::is_url(path) {
        return Ok(None);
    }
    let location = open_location(path, access)?;
    if location.file_size(path).map_err(|error| location_error(path, &error))?.is_some() {
        return Ok(None);
    }
    Ok(Some((location.clone(), list_backups(location)?)))
}

/// In a prefix without automatic snapshots, the newest that `snapshot save` has named.
pub(super) fn newest_manual_snapshot(location: &Location) -> Result<PathBuf, CliError> {
    let manual = location.list(MANUAL_PREFIX).map_err(|error| location_error(location.path(), &error))?;
    manual.into_iter().map(|file| file.path).max().ok_or_else(|| {
        CliError::general(format!(
            "{} is not a snapshot, and contains no snapshot",
            location.path().display()
        ))
    })
}

/// Warns if an automatic snapshot is restored without the archive that continues it in the same place.
pub(super) fn warn_about_unused_archive(snapshot: &Path, access: &Access) {
    let Some(dir) = chronicle::SnapshotFile::parse(snapshot).and(snapshot.parent()) else { return };
    let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
    // The restore itself does not need the listing.
    let Ok(mut backups) = open_location(dir, access).and_then(list_backups) else { return };
    let is_continued = |point: &&RestorePoint| {
        point.path.file_name() == snapshot.file_name() && point.until_seconds.is_some()
    };
    if let Some(point) = backups.restore_points().iter().find(is_continued) {
        eprint_line(&format!(
            "warning: the archive has later changes, until {}, which are restored only with --archive-dir {}",
            restorable_until(point),
            dir.display()
        ));
    }
}

pub(super) fn format_time(seconds: u64) -> String {
    let time = seconds.try_into().ok().and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok());
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_default()
}

pub(super) fn restorable_until(point: &RestorePoint) -> String {
    format_time(point.until_seconds.unwrap_or(0).max(point.seconds))
}

/// The snapshot that `name` stands for: itself, or the newest in a prefix.
pub(crate) fn resolve_snapshot(name: &Path, access: &Access) -> Result<PathBuf, CliError> {
    let Some((location, mut backups)) = list_if_prefix(name, access)? else { return Ok(name.to_owned()) };
    let newest = if backups.has_snapshots() {
        let points = backups.restore_points();
        warn_about_problems(&backups);
        if points.iter().any(|point| point.history != points[0].history) {
            eprint_line("warning: the snapshots are of several histories; `snapshot list` shows all");
        }
        let missing = || CliError::general(format!("{} has no snapshot that can be read", name.display()));
        points.last().ok_or_else(missing)?.path.clone()
    } else {
        newest_manual_snapshot(&location)?
    };
    eprint_line(&format!("the newest snapshot is {}", newest.display()));
    Ok(newest)
}

pub(super) fn warn_about_problems(backups: &Backups) {
    for problem in backups.problems().iter().take(PROBLEMS_SHOWN_MAX) {
        eprint_line(&format!("warning: a file was not used: {problem}"));
    }
    if let Some(more) = backups.problems().len().checked_sub(PROBLEMS_SHOWN_MAX).filter(|more| *more > 0) {
        eprint_line(&format!("warning: {more} more files were not used"));
    }
}
