//! The directory of the log: `member/wal`, or with `--wal-dir` the target of that link.
//!
//! INVARIANT: two data directories never write to one log. The link is changed only to this member's own log.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::{CONVERTED_LOG, Control, FolderError, LOG_MARK, failed, is_free, make, make_durably};

/// `wanted`, or the directory below it that a conversion has created. The link `at` tells its name.
fn after_conversion(at: &Path, wanted: &Path) -> PathBuf {
    let target = fs::read_link(at).unwrap_or_default();
    let name = target.file_name().filter(|name| name.to_string_lossy().starts_with(CONVERTED_LOG));
    let below = wanted.join(name.unwrap_or(CONVERTED_LOG.as_ref()));
    if wal::identity_in(wanted).is_none() && wal::identity_in(&below).is_some() {
        below
    } else {
        wanted.to_owned()
    }
}

/// Where the log of the directory `member` is, for a start with `wanted` as `--wal-dir`. Changes nothing.
pub(crate) fn find(member: &Path, wanted: Option<&Path>) -> PathBuf {
    let at = member.join("wal");
    let has_moved = |wanted: &PathBuf| {
        let is_own_folder = !at.is_symlink() && !is_free(&at).unwrap_or(true);
        let identity = wal::identity_in(wanted);
        let is_ours = match Control::read(member) {
            Ok(Some(control)) => identity == Some(control.identity),
            // The check before a start still compares the log with the database.
            _ => identity.is_some() && at.is_symlink() && !at.exists(),
        };
        is_ours && !is_own_folder && !is_same(&at, wanted)
    };
    wanted.map(|wanted| after_conversion(&at, wanted)).filter(has_moved).unwrap_or_else(|| at.clone())
}

/// Creates or links the directory of the log, and locks it.
pub(crate) fn open(path: &Path, member: &Path, wanted: Option<&Path>) -> Result<File, FolderError> {
    let (at, log) = (member.join("wal"), find(member, wanted));
    refuse_copy(path, member, &log)?;
    let has_log = member.join(LOG_MARK).exists();
    if log != at {
        let target = log.canonicalize().map_err(failed("find the directory", &log))?;
        // It is a link, an empty directory or nothing. Whatever stays in the way makes the new link fail.
        drop(fs::remove_file(&at).or_else(|_| fs::remove_dir_all(&at)));
        std::os::unix::fs::symlink(target, &at).map_err(failed("create the link", &at))?;
    } else if at.is_symlink() && !at.exists() {
        return Err(FolderError::LogGone { path: fs::read_link(&at).unwrap_or(at) });
    } else if let Some(wanted) = wanted {
        // A restore leaves a log, but not its mark.
        let is_begun = has_log || wal::identity_in(&at).is_some();
        link(&at, &if is_begun { after_conversion(&at, wanted) } else { wanted.to_owned() }, has_log)?;
    }
    make(&at)?;
    if has_log && is_free(&at).map_err(failed("read the directory", &at))? {
        return Err(FolderError::LogGone { path: at.canonicalize().unwrap_or(at) });
    }
    let lock = File::open(&at).map_err(failed("open the directory", &at))?;
    match lock.try_lock() {
        Err(TryLockError::WouldBlock) => {
            Err(FolderError::Locked { path: at.canonicalize().unwrap_or(at), holder: String::new() })
        }
        // Some network file systems lock no directories. The data directory has its own lock.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(lock),
    }
}

/// Fails if `member` is a copy whose original still uses `log`. If the original is gone, it was moved.
fn refuse_copy(path: &Path, member: &Path, log: &Path) -> Result<(), FolderError> {
    let Some(Control { place, .. }) = Control::read(member)? else { return Ok(()) };
    if is_same(&place, member) || !is_same(&place.join("wal"), log) {
        return Ok(());
    }
    let text = format!(
        "it is a copy of {}, and shares its log in {}: copy the log too, and name that copy with --wal-dir",
        place.parent().unwrap_or(&place).display(),
        log.canonicalize().unwrap_or_default().display()
    );
    Err(failed("use the data directory", path)(io::Error::other(text)))
}

/// Makes `at` a link to the directory for a new log, unless it already is.
fn link(at: &Path, log: &Path, has_log: bool) -> Result<(), FolderError> {
    make_durably(log)?;
    let wanted = log.canonicalize().map_err(failed("find the directory", log))?;
    if let Ok(found) = at.canonicalize() {
        if found == wanted {
            return Ok(());
        }
        // This succeeds only if the directory is empty, which means that an earlier start did not complete.
        let elsewhere = |_| FolderError::LogElsewhere { wanted: wanted.clone(), found, at: at.to_owned() };
        fs::remove_dir(at).map_err(elsewhere)?;
    }
    if !is_free(&wanted).map_err(failed("read the directory", &wanted))? {
        return Err(if has_log {
            FolderError::LogUnlinked { path: wanted, at: at.to_owned() }
        } else {
            FolderError::LogInTheWay { path: wanted }
        });
    }
    std::os::unix::fs::symlink(&wanted, at).map_err(failed("create the link", at))
}

/// Whether both paths lead to one file or directory, also through a bind mount.
pub fn is_same(one: &Path, other: &Path) -> bool {
    let id = |path: &Path| fs::metadata(path).ok().map(|about| (about.dev(), about.ino()));
    id(one).is_some_and(|one| Some(one) == id(other))
}
