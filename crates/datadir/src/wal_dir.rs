//! The directory of the WAL: `member/wal`, or with `--wal-dir` the target of that link.
//!
//! INVARIANT: two data directories never write to one WAL. The link is changed only to this member's own WAL.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use wal::Disk as _;

use crate::{
    CONVERTED_WAL, ControlData, DataDirError, ETCD_GUARD, WAL_MARKER, create_dir, create_dir_synced,
    io_error, is_empty_dir, sync,
};

/// A file that is being copied into `--wal-dir`.
const TEMP_COPY: &str = "copy.tmp";

/// Whether `member` comes from a restore, and has never run.
pub(crate) fn is_newly_restored(member: &Path) -> bool {
    member.join(crate::generation::CURRENT_FILE).exists() && !member.join(WAL_MARKER).exists()
}

/// `wanted`, or the directory below it that a conversion has created. The link `at` has its name.
pub(crate) fn converted_wal_dir(at: &Path, wanted: &Path) -> PathBuf {
    let target = fs::read_link(at).unwrap_or_default();
    let name = target.file_name().filter(|name| name.to_string_lossy().starts_with(CONVERTED_WAL));
    let below = wanted.join(name.unwrap_or(CONVERTED_WAL.as_ref()));
    if wal::read_identity(wanted).is_none() && wal::read_identity(&below).is_some() {
        below
    } else {
        wanted.to_owned()
    }
}

/// Where the WAL of the directory `member` is, for a start with `wanted` as `--wal-dir`. Changes nothing.
pub(crate) fn find_wal_dir(member: &Path, wanted: Option<&Path>) -> PathBuf {
    let at = member.join("wal");
    let has_moved = |wanted: &PathBuf| {
        let is_own_folder = !at.is_symlink() && !is_empty_dir(&at).unwrap_or(true);
        let identity = wal::read_identity(wanted);
        let is_ours = match ControlData::read(member) {
            Ok(Some(control)) => identity == Some(control.identity),
            // The check before a start still compares the WAL with the database.
            _ => identity.is_some() && if at.is_symlink() { !at.exists() } else { is_newly_restored(member) },
        };
        is_ours && !is_own_folder && !is_same_file(&at, wanted)
    };
    wanted.map(|wanted| converted_wal_dir(&at, wanted)).filter(has_moved).unwrap_or_else(|| at.clone())
}

/// Fails if a start with `wanted` as `--wal-dir` would, because the data directory at `path` has its WAL elsewhere. Changes
/// nothing.
pub fn check_wal_dir(path: &Path, wanted: &Path) -> Result<(), DataDirError> {
    let member = crate::member_dir(path);
    let at = member.join("wal");
    let wanted = converted_wal_dir(&at, wanted);
    let is_elsewhere = member.join(WAL_MARKER).exists()
        && wal::read_identity(&at).is_some()
        && !is_same_file(&find_wal_dir(&member, Some(&wanted)), &wanted);
    if !is_elsewhere {
        return Ok(());
    }
    let found = at.canonicalize().map_err(io_error("find the directory", &at))?;
    Err(DataDirError::LogElsewhere { wanted, found, at })
}

/// Creates or links the directory of the WAL, and locks it.
pub(crate) fn open(path: &Path, member: &Path, wanted: Option<&Path>) -> Result<File, DataDirError> {
    if let Some(wanted) =
        wanted.filter(|_| is_newly_restored(member) && matches!(ControlData::read(member), Ok(None)))
    {
        move_restored_wal(member, wanted)?;
    }
    let (at, wal_dir) = (member.join("wal"), find_wal_dir(member, wanted));
    refuse_copied_data_dir(path, member, &wal_dir)?;
    let had_wal = member.join(WAL_MARKER).exists();
    if wal_dir != at {
        let target = wal_dir.canonicalize().map_err(io_error("find the directory", &wal_dir))?;
        // It is a link, an empty directory or nothing. If it cannot be removed, that makes the new link fail.
        drop(fs::remove_file(&at).or_else(|_| fs::remove_dir_all(&at)));
        std::os::unix::fs::symlink(target, &at).map_err(io_error("create the link", &at))?;
    } else if at.is_symlink() && !at.exists() {
        return Err(DataDirError::LogGone { path: fs::read_link(&at).unwrap_or(at) });
    } else if let Some(wanted) = wanted {
        // A restore leaves a WAL, but not its marker file.
        let is_begun = had_wal || wal::read_identity(&at).is_some();
        symlink_wal_dir(
            &at,
            &if is_begun { converted_wal_dir(&at, wanted) } else { wanted.to_owned() },
            had_wal,
        )?;
    }
    create_dir(&at)?;
    if had_wal && is_empty_dir(&at).map_err(io_error("read the directory", &at))? {
        return Err(DataDirError::LogGone { path: at.canonicalize().unwrap_or(at) });
    }
    lock_dir(at)
}

/// Moves the WAL that a restore has written to `wanted`, where [`find_wal_dir`] then finds it. That may be another disk, so the
/// files are copied. The original counts until the copy is durable, and an interrupted copy is repeated.
fn move_restored_wal(member: &Path, wanted: &Path) -> Result<(), DataDirError> {
    let (at, old) = (member.join("wal"), member.join("wal.old"));
    let Some(identity) = wal::read_identity(&at) else { return Ok(()) };
    let failed = io_error("move the restored log to", wanted);
    create_dir_synced(wanted)?;
    let wanted = converted_wal_dir(&at, wanted).canonicalize().map_err(&failed)?;
    if wanted.ancestors().any(|dir| is_same_file(dir, &at)) {
        return Ok(());
    }
    let (_lock, disk, temp) = (lock_dir(wanted.clone())?, wal::OsDisk::new(&wanted), wanted.join(TEMP_COPY));
    // It exists only after a crash.
    drop(fs::remove_file(&temp));
    // If a copy of this data directory has run on that WAL, it has the same identity, but also the guard file.
    let is_interrupted = wal::read_identity(&wanted) == Some(identity) && !wanted.join(ETCD_GUARD).exists();
    if !is_interrupted && !is_empty_dir(&wanted).map_err(&failed)? {
        return Err(DataDirError::LogInTheWay { path: wanted });
    }
    let mut names = wal::OsDisk::new(&at).list().map_err(&failed)?;
    // The file with the identity comes first.
    names.sort_by_key(|name| name != "meta");
    for name in names.iter().filter(|name| at.join(name).is_file()) {
        // `create` gives the file the attributes that a WAL needs.
        disk.create(TEMP_COPY).and_then(|_| fs::copy(at.join(name), &temp)).map_err(&failed)?;
        stdx::sync_path(&temp).and_then(|()| disk.rename(TEMP_COPY, name)).map_err(&failed)?;
        sync(&wanted)?;
    }
    fs::rename(&at, &old).map_err(&failed)?;
    sync(member)?;
    fs::remove_dir_all(old).map_err(failed)
}

/// Makes `member/wal` a link to `target`, atomically and durably.
pub(crate) fn relink_wal_dir(member: &Path, target: &Path) -> Result<(), DataDirError> {
    let temp = member.join("wal.tmp");
    // It exists only after a crash.
    drop(fs::remove_file(&temp));
    std::os::unix::fs::symlink(target, &temp)
        .and_then(|()| fs::rename(&temp, member.join("wal")))
        .map_err(io_error("create the link", &temp))?;
    sync(member)
}

pub(crate) fn lock_dir(at: PathBuf) -> Result<File, DataDirError> {
    let lock = File::open(&at).map_err(io_error("open the directory", &at))?;
    match lock.try_lock() {
        Err(TryLockError::WouldBlock) => {
            Err(DataDirError::Locked { path: at.canonicalize().unwrap_or(at), holder: String::new() })
        }
        // Some network file systems lock no directories. The data directory has its own lock.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(lock),
    }
}

/// Fails if `member` is a copy whose original still uses `wal_dir`. If the original is gone, it was moved.
pub(crate) fn refuse_copied_data_dir(path: &Path, member: &Path, wal_dir: &Path) -> Result<(), DataDirError> {
    let Some(ControlData { place, .. }) = ControlData::read(member)? else { return Ok(()) };
    if is_same_file(&place, member) || !is_same_file(&place.join("wal"), wal_dir) {
        return Ok(());
    }
    let text = format!(
        "it is a copy of {}, and shares its log in {}: copy the log too, and name that copy with --wal-dir (in a restore, --from-wal-dir)",
        place.parent().unwrap_or(&place).display(),
        wal_dir.canonicalize().unwrap_or_default().display()
    );
    Err(io_error("use the data directory", path)(io::Error::other(text)))
}

/// Makes `at` a link to the directory for a new WAL, unless it already is.
fn symlink_wal_dir(at: &Path, wal_dir: &Path, had_wal: bool) -> Result<(), DataDirError> {
    create_dir_synced(wal_dir)?;
    let wanted = wal_dir.canonicalize().map_err(io_error("find the directory", wal_dir))?;
    if let Ok(found) = at.canonicalize() {
        if found == wanted {
            return Ok(());
        }
        // This succeeds only if the directory is empty, which means that an earlier start did not complete.
        let elsewhere = |_| DataDirError::LogElsewhere { wanted: wanted.clone(), found, at: at.to_owned() };
        fs::remove_dir(at).map_err(elsewhere)?;
    }
    if !is_empty_dir(&wanted).map_err(io_error("read the directory", &wanted))? {
        return Err(if had_wal {
            DataDirError::LogUnlinked { path: wanted, at: at.to_owned() }
        } else {
            DataDirError::LogInTheWay { path: wanted }
        });
    }
    std::os::unix::fs::symlink(&wanted, at).map_err(io_error("create the link", at))
}

/// Whether both paths lead to one file or directory, also through a bind mount.
pub fn is_same_file(one: &Path, other: &Path) -> bool {
    let id = |path: &Path| fs::metadata(path).ok().map(|about| (about.dev(), about.ino()));
    id(one).is_some_and(|one| Some(one) == id(other))
}
