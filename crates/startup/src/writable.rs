//! Finds out whether this process could write to a file or a directory.
//!
//! INVARIANT: nothing is created or changed.

use std::io::{self, ErrorKind};
use std::path::Path;

use rustix::fs::{Access, AtFlags, CWD, FsWord};
use rustix::io::Errno;

/// The types of proc, sysfs and devpts, in which not even root can create a file.
const KERNEL_FILE_SYSTEMS: [FsWord; 3] = [0x9fa0, 0x6265_6572, 0x1cd1];
/// The maximum length of a file's name, in bytes.
const NAME_BYTES_MAX: usize = 255;

/// Fails unless this process may write to `path`, or create it in a directory that exists.
pub fn check_writable(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    if path.try_exists()? {
        check_access(&path, Access::WRITE_OK)
    } else {
        check_creates_files(path.parent().unwrap_or(&path))
    }
}

/// Fails unless this process may list `dir` and create files in it, or may create it with its missing parents.
pub fn check_writable_dir(dir: &Path) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    for path in dir.ancestors() {
        match std::fs::metadata(path) {
            Ok(found) if !found.is_dir() => return Err(ErrorKind::NotADirectory.into()),
            Ok(_) if path == dir => {
                return check_creates_files(path).and_then(|()| check_access(path, Access::READ_OK));
            }
            Ok(_) => return check_creates_files(path),
            Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Err(error);
            }
            Err(_) if path.is_symlink() => {
                return Err(io::Error::other(format!("{} is a link to a missing path", path.display())));
            }
            Err(_) if path.file_name().is_some_and(|name| name.len() > NAME_BYTES_MAX) => {
                return Err(Errno::NAMETOOLONG.into());
            }
            Err(_) => {}
        }
    }
    Err(ErrorKind::NotFound.into())
}

fn check_creates_files(dir: &Path) -> io::Result<()> {
    check_access(dir, Access::WRITE_OK | Access::EXEC_OK)?;
    if rustix::fs::statfs(dir).is_ok_and(|found| KERNEL_FILE_SYSTEMS.contains(&found.f_type)) {
        return Err(io::Error::other(format!("the file system of {} cannot store files", dir.display())));
    }
    Ok(())
}

fn check_access(path: &Path, access: Access) -> io::Result<()> {
    Ok(rustix::fs::accessat(CWD, path, access, AtFlags::EACCESS)?)
}
