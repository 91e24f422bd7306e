//! Where the result of a conversion goes, so that the database and the log each stay on the disk that etcd had them on.
//!
//! Plain directories are exchanged. If a part is linked or mounted, nothing can be moved, and the result lies inside
//! etcd's directories instead (`folder::member_dir`).
//!
//! INVARIANT: nothing is written, and no file of etcd is opened. So all this can be asked beside a running etcd.

use std::fs;
use std::path::{Path, PathBuf};

use folder::{ETCD_DATABASE, is_link_or_mount, is_same};
use rustix::fs::{Access, AtFlags, CWD, accessat, statfs, statvfs};

use super::{ConvertError, bytes_in, failed};

/// The reserve below which a member refuses writes, and the space for our log, each in bytes.
const RESERVE_BYTES: u64 = 64 << 20;

/// What a file system can do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Support {
    Exchange,
    /// Links, but not reliably an exchange of two directories.
    Links,
    Neither,
}

/// File systems by the number that `statfs` reports. Others are assumed to exchange directories.
const FILE_SYSTEMS: [(u32, &str, Support); 15] = [
    (0xef53, "ext4", Support::Exchange),
    (0x5846_5342, "xfs", Support::Exchange),
    (0x9123_683e, "btrfs", Support::Exchange),
    (0xf2f5_2010, "f2fs", Support::Exchange),
    (0x0102_1994, "tmpfs", Support::Exchange),
    (0x794c_7630, "overlay", Support::Exchange),
    (0x2fc1_2fc1, "zfs", Support::Links),
    (0x6969, "nfs", Support::Links),
    (0x00c3_6400, "ceph", Support::Links),
    (0x6573_5546, "fuse", Support::Links),
    (0x0102_1997, "9p", Support::Links),
    (0xff53_4d42, "cifs", Support::Neither),
    (0xfe53_4d42, "smb2", Support::Neither),
    (0x4d44, "vfat", Support::Neither),
    (0x2011_bab0, "exfat", Support::Neither),
];

/// The free space that a conversion needs on one disk for both the database and the log, in bytes.
pub fn space_needed(database_bytes: u64, log_bytes: u64) -> u64 {
    // The database merges files while it is filled, and the log can add as much as it has.
    database_bytes / 2 * 3 + log_bytes + 2 * RESERVE_BYTES
}

/// See the module documentation.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Placement {
    pub(super) data_dir: PathBuf,
    /// The directory of etcd's log.
    pub(super) etcd_log: PathBuf,
    /// Whether the result lies inside `member/snap`.
    pub(super) is_nested: bool,
    /// Whether our log lies below `etcd_log`.
    pub(super) is_log_apart: bool,
}

impl Placement {
    /// Resolves the links and mounts of a data directory with this `--wal-dir`. Fails if a part cannot stay on its disk.
    pub fn find(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, ConvertError> {
        let member = data_dir.join("member");
        let (snap, wal) = (member.join("snap"), member.join("wal"));
        let (database, etcd_log) = (snap.join(ETCD_DATABASE), wal_dir.unwrap_or(&wal).to_owned());
        if let Some(link) =
            [&snap, &database, &etcd_log].into_iter().find(|path| path.is_symlink() && !path.exists())
        {
            return Err(ConvertError::DanglingLink(link.clone()));
        }
        if is_link_or_mount(&database) {
            return Err(ConvertError::LinkedDatabase(database));
        }
        let real = |path: &Path| path.canonicalize().ok();
        let is_default_log = real(&etcd_log) == real(&wal) && (wal_dir.is_none() || wal.exists());
        // It would move with `member`: by its name, by a link, or by a bind mount.
        let is_log_inside = [Some(etcd_log.clone()), real(&etcd_log)]
            .iter()
            .flatten()
            .flat_map(|log| log.ancestors())
            .any(|above| is_same(above, &member) || is_same(above, &wal));
        let is_nested = [&member, &snap, &wal].into_iter().any(|part| is_link_or_mount(part))
            || (is_log_inside && !is_default_log)
            || file_system(data_dir)?.1 == Support::Links;
        let is_log_apart = is_nested || !is_default_log;
        Ok(Self { data_dir: data_dir.to_owned(), etcd_log, is_nested, is_log_apart })
    }

    /// The directory below which the new database is written.
    pub fn database_dir(&self) -> PathBuf {
        if self.is_nested { self.data_dir.join("member/snap") } else { self.data_dir.clone() }
    }

    /// The directory below which the new log is written.
    pub fn log_dir(&self) -> PathBuf {
        if self.is_log_apart { self.etcd_log.clone() } else { self.data_dir.clone() }
    }

    /// The type of the file system for the new database. Fails if a conversion cannot work there.
    pub fn file_system(&self) -> Result<String, ConvertError> {
        match file_system(&self.database_dir())? {
            (name, Support::Neither) => Err(ConvertError::FileSystem(name)),
            (name, _) => Ok(name),
        }
    }

    /// Fails unless this user may read etcd's files, and write to the directories that a conversion changes.
    pub fn check_access(&self) -> Result<(), ConvertError> {
        let member = self.data_dir.join("member");
        let moved = (!self.is_nested).then(|| member.clone());
        let written = [self.database_dir(), self.log_dir()].into_iter().chain(moved);
        let written =
            written.map(|folder| (existing(&folder).to_owned(), Access::WRITE_OK | Access::EXEC_OK));
        let folders = [member.join("snap"), self.etcd_log.clone()];
        let files = folders.iter().flat_map(|folder| entries(folder)).filter(|path| path.is_file());
        let read = folders.iter().cloned().chain(files).map(|path| (path, Access::READ_OK));
        for (path, access) in written.chain(read) {
            match accessat(CWD, &path, access, AtFlags::EACCESS) {
                Ok(()) | Err(rustix::io::Errno::NOENT) => {}
                Err(error) => return Err(ConvertError::NoAccess(path, error.into())),
            }
        }
        Ok(())
    }

    /// Fails if a disk is too small for both versions of the data.
    pub fn check_space(&self) -> Result<(), ConvertError> {
        self.check_space_with(0)
    }

    /// Like [`Self::check_space`], where `reusable` bytes of an earlier attempt count as free.
    pub(super) fn check_space_with(&self, reusable: u64) -> Result<(), ConvertError> {
        let segments =
            entries(&self.etcd_log).filter(|path| path.extension().is_some_and(|end| end == "wal"));
        let needed = space_needed(self.database_bytes(), segments.map(|path| bytes_in(&path)).sum());
        let free = free_bytes(&self.database_dir())?.saturating_add(reusable);
        if free < needed {
            return Err(ConvertError::NoSpace { needed, free });
        }
        if free_bytes(&self.log_dir())?.saturating_add(reusable) < RESERVE_BYTES {
            return Err(ConvertError::NoLogSpace(self.log_dir(), RESERVE_BYTES));
        }
        Ok(())
    }

    pub(super) fn etcd_database(&self) -> PathBuf {
        self.data_dir.join("member/snap").join(ETCD_DATABASE)
    }

    pub(super) fn database_bytes(&self) -> u64 {
        bytes_in(&self.etcd_database())
    }
}

fn free_bytes(folder: &Path) -> Result<u64, ConvertError> {
    let disk = statvfs(existing(folder)).map_err(|error| failed(folder)(error.into()))?;
    // Some network file systems do not tell their size.
    Ok(if disk.f_blocks == 0 { u64::MAX } else { disk.f_bavail.saturating_mul(disk.f_frsize) })
}

fn file_system(path: &Path) -> Result<(String, Support), ConvertError> {
    let number = statfs(existing(path)).map_err(|error| failed(path)(error.into()))?.f_type as u32;
    Ok(match FILE_SYSTEMS.iter().find(|(known, ..)| *known == number) {
        Some((_, name, support)) => ((*name).to_owned(), *support),
        None => (format!("type {number:#x}"), Support::Exchange),
    })
}

/// `path`, or the closest directory above it that is not missing.
fn existing(path: &Path) -> &Path {
    path.ancestors().find(|above| above.try_exists().unwrap_or(true)).unwrap_or(Path::new("."))
}

pub(super) fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}
