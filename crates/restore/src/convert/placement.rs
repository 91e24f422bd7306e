//! Where the result of a conversion goes, so that the database and the WAL each stay on the disk that etcd had them on.
//!
//! Plain directories are exchanged. If a part is linked or mounted, nothing can be moved, and the result lies inside
//! etcd's directories instead (`datadir::member_dir`).
//!
//! INVARIANT: nothing is written, and no file of etcd is opened. So all this can be asked beside a running etcd.

use std::fs;
use std::path::{Path, PathBuf};

use datadir::{ETCD_DATABASE, is_link_or_mount, is_same_file};
use rustix::fs::{Access, AtFlags, CWD, accessat, statfs};

use super::{ConvertError, dir_size_bytes, io_error};

/// The reserve below which a member refuses writes, and the space for our WAL, each in bytes.
const RESERVE_BYTES: u64 = 64 << 20;

/// What a file system can do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DirExchangeSupport {
    Exchange,
    /// Links, but not reliably an exchange of two directories.
    Links,
    Neither,
}

/// File systems by the number that `statfs` reports. Others are assumed to exchange directories.
const FILE_SYSTEMS: [(u32, &str, DirExchangeSupport); 15] = [
    (0xef53, "ext4", DirExchangeSupport::Exchange),
    (0x5846_5342, "xfs", DirExchangeSupport::Exchange),
    (0x9123_683e, "btrfs", DirExchangeSupport::Exchange),
    (0xf2f5_2010, "f2fs", DirExchangeSupport::Exchange),
    (0x0102_1994, "tmpfs", DirExchangeSupport::Exchange),
    (0x794c_7630, "overlay", DirExchangeSupport::Exchange),
    (0x2fc1_2fc1, "zfs", DirExchangeSupport::Links),
    (0x6969, "nfs", DirExchangeSupport::Links),
    (0x00c3_6400, "ceph", DirExchangeSupport::Links),
    (0x6573_5546, "fuse", DirExchangeSupport::Links),
    (0x0102_1997, "9p", DirExchangeSupport::Links),
    (0xff53_4d42, "cifs", DirExchangeSupport::Neither),
    (0xfe53_4d42, "smb2", DirExchangeSupport::Neither),
    (0x4d44, "vfat", DirExchangeSupport::Neither),
    (0x2011_bab0, "exfat", DirExchangeSupport::Neither),
];

/// The free space that a conversion needs on one disk for both the database and the WAL, in bytes.
pub fn space_needed(database_bytes: u64, log_bytes: u64) -> u64 {
    // The database merges files while it is filled, and the WAL can add as much as it has.
    database_bytes / 2 * 3 + log_bytes + 2 * RESERVE_BYTES
}

/// See the module documentation.
#[derive(Clone, Debug)]
pub struct DirLayout {
    pub(super) data_dir: PathBuf,
    /// The directory of etcd's WAL.
    pub(super) etcd_wal: PathBuf,
    /// Whether the result lies inside `member/snap`.
    pub(super) is_nested: bool,
    /// Whether our WAL lies below `etcd_wal`.
    pub(super) has_separate_wal: bool,
}

impl DirLayout {
    /// Resolves the links and mounts of a data directory with this `--wal-dir`. Fails if a part cannot stay on its disk.
    pub fn resolve(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, ConvertError> {
        let member = data_dir.join("member");
        let (snap, wal) = (member.join("snap"), member.join("wal"));
        let (database, etcd_wal) = (snap.join(ETCD_DATABASE), wal_dir.unwrap_or(&wal).to_owned());
        if let Some(link) =
            [&snap, &database, &etcd_wal].into_iter().find(|path| path.is_symlink() && !path.exists())
        {
            return Err(ConvertError::DanglingLink(link.clone()));
        }
        if is_link_or_mount(&database) {
            return Err(ConvertError::LinkedDatabase(database));
        }
        let real = |path: &Path| path.canonicalize().ok();
        let is_default_log = real(&etcd_wal) == real(&wal) && (wal_dir.is_none() || wal.exists());
        // It would move with `member`: by its name, by a link, or by a bind mount.
        let is_log_inside = [Some(etcd_wal.clone()), real(&etcd_wal)]
            .iter()
            .flatten()
            .flat_map(|log| log.ancestors())
            .any(|above| is_same_file(above, &member) || is_same_file(above, &wal));
        let is_nested = [&member, &snap, &wal].into_iter().any(|part| is_link_or_mount(part))
            || (is_log_inside && !is_default_log)
            || detect_file_system(data_dir)?.1 == DirExchangeSupport::Links;
        let has_separate_wal = is_nested || !is_default_log;
        Ok(Self { data_dir: data_dir.to_owned(), etcd_wal, is_nested, has_separate_wal })
    }

    /// The directory below which the new database is written.
    pub fn database_dir(&self) -> PathBuf {
        if self.is_nested { self.data_dir.join("member/snap") } else { self.data_dir.clone() }
    }

    /// The directory below which the new WAL is written.
    pub fn wal_dir(&self) -> PathBuf {
        if self.has_separate_wal { self.etcd_wal.clone() } else { self.data_dir.clone() }
    }

    /// The type of the file system for the new database. Fails if a conversion cannot work there.
    pub fn check_file_system(&self) -> Result<String, ConvertError> {
        match detect_file_system(&self.database_dir())? {
            (name, DirExchangeSupport::Neither) => Err(ConvertError::FileSystem(name)),
            (name, _) => Ok(name),
        }
    }

    /// Fails unless this user may read etcd's files, and write to the directories that a conversion changes.
    pub fn check_access(&self) -> Result<(), ConvertError> {
        let member = self.data_dir.join("member");
        let moved = (!self.is_nested).then(|| member.clone());
        let written = [self.database_dir(), self.wal_dir()].into_iter().chain(moved);
        let written =
            written.map(|folder| (existing_ancestor(&folder).to_owned(), Access::WRITE_OK | Access::EXEC_OK));
        let folders = [member.join("snap"), self.etcd_wal.clone()];
        let files = folders.iter().flat_map(|folder| dir_entries(folder)).filter(|path| path.is_file());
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
        self.check_space_with_reuse(0)
    }

    /// Like [`Self::check_space`], where `reusable` bytes of an earlier attempt count as free.
    pub(super) fn check_space_with_reuse(&self, reusable: u64) -> Result<(), ConvertError> {
        let segments =
            dir_entries(&self.etcd_wal).filter(|path| path.extension().is_some_and(|end| end == "wal"));
        let needed = space_needed(self.database_bytes(), segments.map(|path| dir_size_bytes(&path)).sum());
        let free = free_bytes(&self.database_dir())?.saturating_add(reusable);
        if free < needed {
            return Err(ConvertError::NoSpace { needed, free });
        }
        if free_bytes(&self.wal_dir())?.saturating_add(reusable) < RESERVE_BYTES {
            return Err(ConvertError::NoLogSpace(self.wal_dir(), RESERVE_BYTES));
        }
        Ok(())
    }

    pub(super) fn etcd_database(&self) -> PathBuf {
        self.data_dir.join("member/snap").join(ETCD_DATABASE)
    }

    pub(super) fn database_bytes(&self) -> u64 {
        dir_size_bytes(&self.etcd_database())
    }
}

fn free_bytes(folder: &Path) -> Result<u64, ConvertError> {
    Ok(stdx::DiskSpace::measure(existing_ancestor(folder)).map_err(io_error(folder))?.free)
}

fn detect_file_system(path: &Path) -> Result<(String, DirExchangeSupport), ConvertError> {
    let number = statfs(existing_ancestor(path)).map_err(|error| io_error(path)(error.into()))?.f_type as u32;
    Ok(match FILE_SYSTEMS.iter().find(|(known, ..)| *known == number) {
        Some((_, name, support)) => ((*name).to_owned(), *support),
        None => (format!("type {number:#x}"), DirExchangeSupport::Exchange),
    })
}

/// `path`, or the closest directory above it that is not missing.
fn existing_ancestor(path: &Path) -> &Path {
    path.ancestors().find(|above| above.try_exists().unwrap_or(true)).unwrap_or(Path::new("."))
}

pub(super) fn dir_entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}
