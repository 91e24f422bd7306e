//! Keeps the data on the disk that operators have linked or mounted at `member`, `member/snap` or `member/wal`.
//!
//! The whole data directory then lies inside `member/snap`, where etcd has its database, and the WAL inside `member/wal`:
//!
//! ```text
//! DATA-DIR/member/
//!   snap/db               a link to `kvorum`. etcd fails on it
//!   snap/kvorum/member/   the usual content of `member`
//!   wal/                  takes the place of `--wal-dir`, unless that is given
//! ```
//!
//! INVARIANT: nothing outside `snap` and `wal` is needed, so a container may lose everything else.

use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use crate::{
    DataDirError, ETCD_DATABASE, FORMAT_FILE, LOST_AND_FOUND, create_dir, io_error, is_empty_dir, sync,
};

/// The name of the inner data directory.
pub const NESTED: &str = "kvorum";
const TEMP_LINK: &str = "link.tmp";

/// The inner data directory, if `data_dir` has one. A member that was restored around it takes precedence.
fn inner_data_dir(data_dir: &Path) -> Option<PathBuf> {
    let (member, snap) = (data_dir.join("member"), data_dir.join("member/snap"));
    let inner = snap.join(fs::read_link(snap.join(ETCD_DATABASE)).ok()?);
    (inner.is_dir() && !member.join(FORMAT_FILE).exists()).then_some(inner)
}

/// Where the WAL is wanted if there is an inner data directory, and no `--wal-dir`.
pub(crate) fn default_wal_dir(data_dir: &Path) -> Option<PathBuf> {
    inner_data_dir(data_dir).map(|_| data_dir.join("member/wal"))
}

/// The directory with the format file, the databases and the WAL of the data directory `data_dir`.
pub fn member_dir(data_dir: &Path) -> PathBuf {
    inner_data_dir(data_dir).as_deref().unwrap_or(data_dir).join("member")
}

/// Whether `path` is a link or a mount point, so that its content may be on another disk than its parent.
pub fn is_link_or_mount(path: &Path) -> bool {
    if path.is_symlink() {
        return true;
    }
    let Ok(path) = path.canonicalize() else { return false };
    let device = |path: &Path| path.metadata().ok().map(|about| about.dev());
    // A bind mount can have the device of its parent.
    let mut escaped = Vec::new();
    for byte in path.as_os_str().as_bytes() {
        match byte {
            b' ' | b'\t' | b'\n' | b'\\' => escaped.extend(format!("\\{byte:03o}").bytes()),
            _ => escaped.push(*byte),
        }
    }
    let mounts = fs::read("/proc/self/mountinfo").unwrap_or_default();
    let mut points = mounts.split(|byte| *byte == b'\n').map(|line| line.split(|byte| *byte == b' ').nth(4));
    // On an overlay of two file systems, each file has the device of its layer.
    points.any(|point| point == Some(&escaped))
        || (path.is_dir() && path.parent().and_then(device) != device(&path))
}

/// Makes `name`, a directory in `snap`, the inner data directory, atomically and durably. This replaces `snap/db`.
pub fn link_inner_data_dir(snap: &Path, name: &Path) -> Result<(), DataDirError> {
    let temp = snap.join(TEMP_LINK);
    // It exists only after a crash.
    drop(fs::remove_file(&temp));
    let linked = symlink(name, &temp).and_then(|()| fs::rename(&temp, snap.join(ETCD_DATABASE)));
    linked.map_err(io_error("create the link", &temp))?;
    sync(snap)
}

/// Whether `folder` is empty, apart from what an interrupted [`prepare_inner_data_dir`] leaves.
pub(crate) fn is_unused_dir(folder: &Path) -> bool {
    let is_unused = |entry: fs::DirEntry| match entry.file_name().to_str() {
        Some(NESTED) => is_empty_dir(&entry.path()).unwrap_or(false),
        name => matches!(name, Some(LOST_AND_FOUND | TEMP_LINK)),
    };
    fs::read_dir(folder).is_ok_and(|entries| entries.flatten().all(is_unused))
}

/// Gives a new member an inner data directory, if an empty disk is linked or mounted at `member/snap`.
pub(crate) fn prepare_inner_data_dir(data_dir: &Path) -> Result<(), DataDirError> {
    let (member, snap) = (data_dir.join("member"), data_dir.join("member/snap"));
    if member.join(FORMAT_FILE).exists() || !is_link_or_mount(&snap) {
        return Ok(());
    }
    if is_unused_dir(&snap) {
        create_dir(&snap.join(NESTED))?;
        link_inner_data_dir(&snap, Path::new(NESTED))?;
    }
    Ok(())
}
