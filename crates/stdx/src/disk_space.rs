//! The free space of a file system.

use std::io;
use std::path::Path;

/// The space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// What a process without privileges may still write.
    pub free: u64,
    /// The size of the file system.
    pub size: u64,
}

impl DiskSpace {
    /// Stands for a space that is not known, so that nothing is refused because of it.
    pub const UNLIMITED: Self = Self { free: u64::MAX, size: u64::MAX };
    /// A large disk with less free space than this is almost full.
    pub const RESERVE_BYTES: u64 = 64 << 20;

    /// Measures the file system of `path`. Some network file systems report a size of zero, and count as unlimited.
    pub fn measure(path: &Path) -> io::Result<Self> {
        let disk = rustix::fs::statvfs(path)?;
        let [free, size] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        Ok(if size == 0 { Self::UNLIMITED } else { Self { free, size } })
    }

    /// A number that is the same for all paths that share their free space.
    pub fn volume_id(path: &Path) -> io::Result<u64> {
        const BTRFS_MAGIC: u32 = 0x9123_683e;
        let disk = rustix::fs::statfs(path)?;
        // Each subvolume of btrfs has its own device number, so the size has to stand for its file system.
        Ok(if disk.f_type as u32 == BTRFS_MAGIC { !disk.f_blocks } else { rustix::fs::stat(path)?.st_dev })
    }

    /// Like [`Self::measure`], but `None` if the space is not known for any reason.
    pub fn measure_if_known(path: &Path) -> Option<Self> {
        Self::measure(path).ok().filter(|space| *space != Self::UNLIMITED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_one_file_system_have_one_volume_id() {
        let [here, source, proc] = [".", "src", "/proc"].map(|path| DiskSpace::volume_id(path.as_ref()).ok());
        assert!(here.is_some() && here == source && here != proc);
    }

    #[test]
    fn file_system_without_a_size_is_not_full() {
        assert_eq!(DiskSpace::measure("/proc".as_ref()).ok(), Some(DiskSpace::UNLIMITED));
        assert_eq!(DiskSpace::measure_if_known("/proc".as_ref()), None);
        assert!(DiskSpace::measure_if_known(".".as_ref()).is_some_and(|space| space.free < space.size));
    }
}
