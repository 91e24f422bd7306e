//! Checks the data directory of a stopped member completely, and reports its content and any damage.
//!
//! Nothing is repaired, but [`Survey::ways_out`] suggests what to do. All data is read: every record of the log and its
//! commands, every row of the database with its checksums. Then it is checked whether log and database match.
//!
//! A start makes the same check before it opens anything for writing, but reads less: [`before_start`].
//!
//! INVARIANT: nothing in the directory is changed, and no member can start in it during the check.

mod database;
mod log;
mod report;
mod way;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use folder::FolderError;
use wal::Disk as _;

pub use database::DatabaseSeen;
pub use log::LogSeen;
pub use report::{Damage, Part, Survey};
pub use way::WayOut;

/// Maximum number of damages that are reported.
pub const DAMAGES_MAX: usize = 100;

/// Why a directory was not checked.
#[derive(Debug, thiserror::Error)]
pub enum SurveyError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The check was cancelled.
    #[error("stopped before the check was complete; nothing was changed")]
    Stopped,
}

/// Cancels a running check.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    /// Requests the cancellation.
    pub fn stop(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    fn check(&self) -> Result<(), SurveyError> {
        if self.0.load(Ordering::Relaxed) { Err(SurveyError::Stopped) } else { Ok(()) }
    }
}

/// How much is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Depth {
    /// Everything.
    Whole,
    /// What a start depends on.
    Start,
}

/// Checks the data directory at `path`, and its log even if that is in another directory.
pub fn survey(path: &Path, stop: &Stop) -> Result<Survey, SurveyError> {
    survey_with_log(path, None, stop)
}

/// Like [`survey`], for a member that is started with `log` as `--wal-dir`.
pub fn survey_with_log(path: &Path, log: Option<&Path>, stop: &Stop) -> Result<Survey, SurveyError> {
    check(path, log, Depth::Whole, stop)
}

/// Checks that all files of a member are there and fit together. It reads the whole log, and the checksums of a small
/// database; the member itself checks what the rows mean.
pub fn before_start(path: &Path, log: Option<&Path>) -> Result<Survey, SurveyError> {
    check(path, log, Depth::Start, &Stop::default())
}

fn check(path: &Path, log: Option<&Path>, depth: Depth, stop: &Stop) -> Result<Survey, SurveyError> {
    let mut found = Survey::new(path);
    let look = match folder::look(path) {
        Ok(look) => look,
        // Only the format file is damaged. Nothing else is checked without it.
        Err(FolderError::Damaged { path }) => {
            found.damage(
                Part::Folder,
                file_in(&found.folder, &path),
                None,
                "it does not identify the format of the data",
            );
            return Ok(found);
        }
        Err(refused) => return Err(refused.into()),
    };
    let live = match look.generations().live() {
        Ok(live) => Some(live),
        Err(FolderError::Damaged { path }) => {
            let what = "it does not identify the current database";
            found.damage(Part::Folder, file_in(&found.folder, &path), None, what);
            None
        }
        Err(refused) => return Err(refused.into()),
    };
    let control = match look.control() {
        Ok(control) => control,
        Err(FolderError::Damaged { path }) => {
            let what = "the control file cannot be read; delete it to start without knowing whether the log is complete";
            found.damage(Part::Folder, file_in(&found.folder, &path), None, what);
            None
        }
        Err(refused) => return Err(refused.into()),
    };
    found.leftovers(look.member(), live.as_ref());
    let log = look.find_log(log);
    let has_begun = control.is_some()
        || look.had_log()
        || wal::Folder::new(&log).list().is_ok_and(|names| wal::is_begun(&names));
    if !has_begun && live.as_ref().is_some_and(database::is_initial) {
        found.notes.push("the first start was interrupted; the next one begins again".to_owned());
        return Ok(found);
    }
    let reader = log::read(&mut found, log, control.as_ref());
    if let Some(live) = live {
        database::read(&mut found, &live, depth, stop)?;
    }
    if let Some(reader) = &reader {
        let applied =
            found.database.as_ref().filter(|_| depth == Depth::Start).map(|seen| seen.applied.index.0);
        log::read_entries(&mut found, reader, applied.unwrap_or(0), stop)?;
    }
    log::fits(&mut found, reader.as_ref());
    Ok(found)
}

/// The path of a file relative to the data directory.
fn file_in(folder: &Path, path: &Path) -> PathBuf {
    path.strip_prefix(folder).unwrap_or(path).to_owned()
}
