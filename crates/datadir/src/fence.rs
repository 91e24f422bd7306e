//! The file `fenced`, which keeps a data directory from taking part in its cluster, and moving such a directory aside.
//!
//! INVARIANT: the file counts whatever it contains, so that it can be created on a full disk.
//! INVARIANT: moving aside deletes nothing, and can be repeated after a crash: the file is moved by the last step.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::nested_data_dir::default_wal_dir;
use crate::replace::REPLACED_PREFIX;
use crate::wal_dir::relink_wal_dir;
use crate::{
    DataDirError, LOST_AND_FOUND, create_dir_synced, io_error, is_link_or_mount, is_same_file, member_dir,
    sync, take_lock,
};

pub(crate) const FENCE_FILE: &str = "fenced";
/// Data that was moved aside is in a directory whose name starts like this.
pub(crate) const ASIDE_PREFIX: &str = "fenced-";

/// Fences the directory `member` durably. An earlier cause stays.
pub fn write_fence(member: &Path, cause: &str) -> Result<(), DataDirError> {
    let path = member.join(FENCE_FILE);
    match File::create_new(&path) {
        // Without its content, the file has only lost the cause.
        Ok(mut file) => drop(file.write_all(format!("{cause}\n").as_bytes()).and_then(|()| file.sync_all())),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        Err(error) => return Err(io_error("create the file", &path)(error)),
    }
    sync(member)
}

/// The cause for which the data directory at `path` is fenced, if it is.
pub fn read_fence(path: &Path) -> Option<String> {
    let file = member_dir(path).join(FENCE_FILE);
    file.exists().then(|| fs::read_to_string(&file).unwrap_or_default().trim().to_owned())
}

/// Moves the data of the fenced directory at `path` into a new data directory within it, which it returns. The files in
/// `--wal-dir` go to a directory of the same name within that.
pub fn move_fenced_aside(path: &Path, log: Option<&Path>) -> Result<PathBuf, DataDirError> {
    let member = member_dir(path);
    let _lock = take_lock(path, &member)?;
    let failed = io_error("move aside the fenced data in", path);
    let fence = fs::metadata(member.join(FENCE_FILE)).map_err(&failed)?;
    let name = format!("{ASIDE_PREFIX}{:x}{:08x}", fence.mtime(), fence.mtime_nsec());
    let (link, log) = (member.join("wal"), log.map(Path::to_owned).or_else(|| default_wal_dir(path)));
    let is_plain = match &log {
        Some(log) => link.is_symlink() && (is_same_file(&link, log) || is_same_file(&link, &log.join(&name))),
        None => !is_link_or_mount(&link),
    };
    if !is_plain || is_link_or_mount(&member) {
        let text =
            "parts of it are linked, mounted or shared with etcd's files; move it and its log aside by hand";
        return Err(failed(io::Error::other(text)));
    }
    if let Some(log) = log {
        move_wal_aside(&log.canonicalize().map_err(&failed)?, &name, &member)?;
    }
    let aside = member.with_file_name(name);
    create_dir_synced(&aside)?;
    fail::fail_point!("before-move-aside");
    fs::rename(&member, aside.join("member")).map_err(&failed)?;
    aside.ancestors().take(2).try_for_each(sync)?;
    Ok(aside)
}

/// The data directory that [`move_fenced_aside`] has created last in the one at `path`.
pub fn last_moved_aside(path: &Path) -> Option<PathBuf> {
    let entries = fs::read_dir(member_dir(path).parent()?).ok()?.flatten();
    let aside = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(ASIDE_PREFIX));
    aside.map(|entry| entry.path()).max()
}

fn move_wal_aside(log: &Path, name: &str, member: &Path) -> Result<(), DataDirError> {
    let (aside, failed) = (log.join(name), io_error("move aside the fenced data in", log));
    create_dir_synced(&aside)?;
    for entry in fs::read_dir(log).and_then(Iterator::collect::<io::Result<Vec<_>>>).map_err(&failed)? {
        let file = entry.file_name();
        let is_aside =
            [ASIDE_PREFIX, REPLACED_PREFIX].iter().any(|prefix| file.to_string_lossy().starts_with(prefix));
        if file != LOST_AND_FOUND && !is_aside {
            fs::rename(entry.path(), aside.join(file)).map_err(&failed)?;
        }
    }
    [&aside, log].into_iter().try_for_each(sync)?;
    relink_wal_dir(member, &aside)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fenced_data_is_moved_aside_whole_and_leaves_empty_directories() {
        for has_wal_dir in [false, true] {
            let parent = tempfile::tempdir().expect("a folder");
            let (path, log) = (parent.path().join("data"), has_wal_dir.then(|| parent.path().join("wal")));
            let dir = crate::open(&path, log.as_deref()).expect("free");
            fs::write(dir.wal().join("00000001.seg"), "entries").expect("written");
            assert_eq!(read_fence(&path), None);
            for cause in ["first", "second"] {
                write_fence(&dir.member, cause).expect("written");
            }
            assert!(matches!(move_fenced_aside(&path, log.as_deref()), Err(DataDirError::Locked { .. })));
            drop(dir);

            let aside = move_fenced_aside(&path, log.as_deref()).expect("moved");
            assert_eq!((read_fence(&path), read_fence(&aside).as_deref()), (None, Some("first")));
            assert_eq!(fs::read(aside.join("member/wal/00000001.seg")).expect("kept"), b"entries");
            assert!(crate::open(&path, log.as_deref()).expect("free").is_fresh());
        }
    }
}
