//! What a path or URL that an operator gives stands for: one snapshot, or a place with backups.

use std::io;
use std::path::{Path, PathBuf};

use backup_store::{Access, Location};

use crate::{Backups, RestoreError, RestorePoint, format_time};

/// The start of the name that `snapshot save` chooses in a prefix. The time follows it.
pub const MANUAL_PREFIX: &str = "manual-";

const PROBLEMS_SHOWN_MAX: usize = 10;

/// Why the files of a restore were not found.
#[derive(Debug, thiserror::Error)]
pub enum LocateError {
    /// A place, and why it cannot be read.
    #[error("cannot use {0}: {1}")]
    Unusable(String, String),
    /// The listing has failed.
    #[error(transparent)]
    List(#[from] RestoreError),
    /// A prefix is empty.
    #[error("{} is not a snapshot, and contains no snapshot", .0.display())]
    NoSnapshot(PathBuf),
    /// A target was given for a single snapshot.
    #[error("--to-revision, --to-time and --to-index need --archive-dir")]
    NoArchive,
    /// Neither a snapshot nor an archive was given.
    #[error("snapshot restore requires exactly one argument")]
    NoSource,
}

impl LocateError {
    /// For a failed call of the location at `path`.
    pub fn unusable(path: &Path, error: &io::Error) -> Self {
        // A password in the URL is the reason why it is refused.
        let shown = path.to_str().filter(|path| !path.contains('@')).unwrap_or("the location");
        Self::Unusable(shown.to_owned(), error.to_string())
    }
}

impl Backups {
    pub(crate) fn list_path(path: &Path, access: &Access) -> Result<Self, LocateError> {
        Ok(Self::list(Location::open(path, access).map_err(|error| LocateError::unusable(path, &error))?)?)
    }

    /// The backups in `path`, if that is a URL which names no object.
    pub fn list_if_prefix(path: &Path, access: &Access) -> Result<Option<Self>, LocateError> {
        if !backup_store::is_url(path) {
            return Ok(None);
        }
        let failed = |error| LocateError::unusable(path, &error);
        let location = Location::open(path, access).map_err(failed)?;
        if location.file_size(path).map_err(failed)?.is_some() {
            return Ok(None);
        }
        Ok(Some(Self::list(location)?))
    }

    /// In a prefix without automatic snapshots, the newest that `snapshot save` has named.
    pub fn newest_manual_snapshot(&self) -> Result<PathBuf, LocateError> {
        let manual =
            self.location.list(MANUAL_PREFIX).map_err(|error| LocateError::unusable(self.path(), &error))?;
        manual
            .into_iter()
            .map(|file| file.path)
            .max()
            .ok_or_else(|| LocateError::NoSnapshot(self.path().to_owned()))
    }

    /// Gives `warn` a line for each of the first [`Self::problems`].
    pub fn warn_about_problems(&self, warn: fn(&str)) {
        for problem in self.problems().iter().take(PROBLEMS_SHOWN_MAX) {
            warn(&format!("warning: a file was not used: {problem}"));
        }
        if let Some(more) = self.problems().len().checked_sub(PROBLEMS_SHOWN_MAX).filter(|more| *more > 0) {
            warn(&format!("warning: {more} more files were not used"));
        }
    }
}

impl RestorePoint {
    /// The latest time that a restore from this snapshot reaches.
    pub fn restorable_until(&self) -> String {
        format_time(self.until_seconds.unwrap_or(0).max(self.seconds))
    }
}

/// Warns if an automatic snapshot is restored without the archive that continues it in the same place.
pub(crate) fn warn_about_unused_archive(snapshot: &Path, access: &Access, warn: fn(&str)) {
    let Some(dir) = wal_archive::SnapshotFile::parse(snapshot).and(snapshot.parent()) else { return };
    let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
    // The restore itself does not need the listing.
    let Ok(mut backups) = Backups::list_path(dir, access) else { return };
    let is_continued = |point: &&RestorePoint| {
        point.path.file_name() == snapshot.file_name() && point.until_seconds.is_some()
    };
    if let Some(point) = backups.restore_points().iter().find(is_continued) {
        warn(&format!(
            "warning: the archive has later changes, until {}, which are restored only with --archive-dir {}",
            point.restorable_until(),
            dir.display()
        ));
    }
}
