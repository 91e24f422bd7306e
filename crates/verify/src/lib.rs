//! Checks the data directory of a stopped member completely, and reports its content and any damage.
//!
//! Nothing is repaired, but [`VerifyReport::remedies`] suggests what to do. All data is read: every record of the WAL
//! and its commands, every row of the database with its checksums. Then it is checked whether WAL and database match.
//!
//! A start makes the same check before it opens anything for writing, but reads less: [`verify_before_start`].
//!
//! INVARIANT: nothing in the directory is changed, and no member can start in it during the check.

mod database;
mod remedy;
mod report;
mod wal_check;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datadir::DataDirError;
use wal::Disk as _;

pub use database::DatabaseReport;
pub use remedy::Remedy;
pub use report::{Component, Damage, VerifyReport};
pub use wal_check::WalReport;

/// Maximum number of damages that are reported.
pub const DAMAGES_MAX: usize = 100;

/// Why a directory was not checked.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Folder(#[from] DataDirError),
    /// The check was cancelled.
    #[error("stopped before the check was complete; nothing was changed")]
    Stopped,
}

/// Cancels a running check.
#[derive(Clone, Debug, Default)]
pub struct CancelFlag(Arc<AtomicBool>);

impl CancelFlag {
    /// Requests the cancellation.
    pub fn stop(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    fn fail_if_canceled(&self) -> Result<(), VerifyError> {
        if self.0.load(Ordering::Relaxed) { Err(VerifyError::Stopped) } else { Ok(()) }
    }
}

/// How much is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CheckDepth {
    /// Everything.
    Full,
    /// What a start depends on.
    Start,
}

/// Checks the data directory at `path`, and its WAL even if that is in another directory. `log` is the member's `--wal-dir`.
pub fn verify(path: &Path, log: Option<&Path>, stop: &CancelFlag) -> Result<VerifyReport, VerifyError> {
    verify_data_dir(path, log, CheckDepth::Full, stop)
}

/// Checks that all files of a member are there and fit together. It reads the whole WAL, and the checksums of a small
/// database; the member itself checks what the rows mean.
pub fn verify_before_start(path: &Path, log: Option<&Path>) -> Result<VerifyReport, VerifyError> {
    verify_data_dir(path, log, CheckDepth::Start, &CancelFlag::default())
}

fn verify_data_dir(
    path: &Path,
    log: Option<&Path>,
    depth: CheckDepth,
    stop: &CancelFlag,
) -> Result<VerifyReport, VerifyError> {
    let mut found = VerifyReport::new(path);
    let data_dir = match datadir::open_read_only(path) {
        Ok(data_dir) => data_dir,
        // Only the format file is damaged. Nothing else is checked without it.
        Err(DataDirError::Damaged { path }) => {
            found.add_damage(
                Component::Folder,
                relative_path(&found.folder, &path),
                None,
                "it does not identify the format of the data",
            );
            return Ok(found);
        }
        Err(refused) => return Err(refused.into()),
    };
    let live = match data_dir.generations().current() {
        Ok(live) => Some(live),
        Err(DataDirError::Damaged { path }) => {
            let what = "it does not identify the current database";
            found.add_damage(Component::Folder, relative_path(&found.folder, &path), None, what);
            None
        }
        Err(refused) => return Err(refused.into()),
    };
    let control = match data_dir.control_data() {
        Ok(control) => control,
        Err(DataDirError::Damaged { path }) => {
            let what = "the control file cannot be read; move it aside to start without knowing whether the log is complete";
            found.add_damage(Component::Folder, relative_path(&found.folder, &path), None, what);
            None
        }
        Err(refused) => return Err(refused.into()),
    };
    found.notes.extend(datadir::read_fence(path).map(|cause| {
        format!("the member is fenced ({cause}), and does not start: see docs/operations/startup.md")
    }));
    if datadir::RecoveryFile::Request.exists(data_dir.member_dir()) {
        found.notes.push(
            "a request of `kvorum recover` is pending; remove member/recovery-request to cancel it"
                .to_owned(),
        );
    }
    found.note_leftover_files(data_dir.member_dir(), live.as_ref());
    let log = data_dir.find_wal(log);
    data_dir.refuse_shared_wal(&log)?;
    let has_begun = control.is_some()
        || data_dir.has_wal_marker()
        || wal::OsDisk::new(&log).list().is_ok_and(|names| wal::is_initialized(&names));
    if !has_begun && live.as_ref().is_some_and(database::is_fresh_database) {
        found.notes.push("the first start was interrupted; the next one begins again".to_owned());
        return Ok(found);
    }
    let reader = wal_check::check_records(&mut found, log.clone(), control.as_ref());
    if let Some(live) = live {
        database::check_database(&mut found, &live, depth, stop)?;
    }
    if let Some(reader) = &reader {
        let applied =
            found.database.as_ref().filter(|_| depth == CheckDepth::Start).map(|seen| seen.applied.index.0);
        wal_check::check_entries_decode(&mut found, reader, applied.unwrap_or(0), stop)?;
    }
    wal_check::check_wal_continues_database(&mut found, reader.as_ref());
    if !found.damages.is_empty() {
        // What cannot be read looks missing or broken.
        match datadir::check_readable(data_dir.member_dir(), 2)
            .and_then(|()| datadir::check_readable(&log, 1))
        {
            Err(DataDirError::Io { path, source, .. })
                if depth != CheckDepth::Start && source.kind() != std::io::ErrorKind::PermissionDenied =>
            {
                found.notes.push(DataDirError::Io { act: "read", path, source }.to_string());
                return Ok(found);
            }
            result => result?,
        }
    }
    let unread = found
        .damages
        .iter()
        .find_map(|damage| Some((path.join(&damage.file), datadir::find_os_error(&damage.what)?)));
    if let Some((path, (cause, hint))) = unread {
        if depth == CheckDepth::Start {
            return Err(DataDirError::Io { act: "read", path, source: std::io::Error::other(cause) }.into());
        }
        // If the error stays, the remedies are needed.
        found.notes.push(format!("cannot read {}: {cause}{hint}", path.display()));
    }
    Ok(found)
}

/// The path of a file relative to the data directory.
fn relative_path(folder: &Path, path: &Path) -> PathBuf {
    path.strip_prefix(folder).unwrap_or(path).to_owned()
}
