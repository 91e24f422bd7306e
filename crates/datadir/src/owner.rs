//! Keeps root from creating files that lock the service's user out of its data directory.
//!
//! Files get their owner when they are created, and not afterwards, so that a command that is killed leaves none of root's.

use std::fs;
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{Access, Gid, Mode, Uid};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities, set_thread_res_gid, set_thread_res_uid};

use crate::{DataDirError, io_error};

/// The user ids that distributions give to people.
const LOGIN_USERS: Range<u32> = 1000..60_000;

/// If root calls this, the files that this thread and its later threads create belong to the owner of `dir`, and are closed to
/// others. Root keeps its rights. Nothing changes if `dir` does not exist, or if root may not change its user.
pub fn create_files_as_owner_of(dir: &Path) -> Result<(), DataDirError> {
    let owner =
        fs::metadata(dir).ok().filter(|owner| owner.uid() != 0 && rustix::process::getuid().is_root());
    let Some(owner) = owner else { return Ok(()) };
    let switch = || -> io::Result<()> {
        set_thread_res_gid(None, Gid::from_raw(owner.gid()), None)?;
        if let Err(error) = set_thread_res_uid(None, Uid::from_raw(owner.uid()), None) {
            set_thread_res_gid(None, rustix::process::getgid(), None)?;
            return Err(error.into());
        }
        let mut rights = capabilities(None)?;
        rights.effective = rights.permitted;
        rustix::process::umask(Mode::RWXG | Mode::RWXO);
        Ok(set_capabilities(None, rights)?)
    };
    // The usual hint for a denied permission does not apply.
    switch().map_err(io::Error::other).map_err(io_error("act as the owner of", dir))
}

/// Like [`create_files_as_owner_of`], for a data directory that may not exist yet. It then belongs to the owner of the
/// directory around it, if that is the user of a service. A person does not get the data that root puts into their home.
pub fn create_data_dir_as_owner(path: &Path) -> Result<(), DataDirError> {
    let path = std::path::absolute(path).map_err(io_error("find the directory", path))?;
    match path.ancestors().find_map(|dir| Some((dir, fs::metadata(dir).ok()?))) {
        Some((dir, found)) if dir == path || !LOGIN_USERS.contains(&found.uid()) => {
            // As another user, such a root could not read its own snapshot.
            let is_limited = rustix::process::getuid().is_root()
                && capabilities(None)
                    .is_ok_and(|rights| !rights.permitted.contains(CapabilitySet::DAC_OVERRIDE));
            if is_limited && found.uid() != 0 && rustix::fs::access(dir, Access::WRITE_OK).is_ok() {
                return Err(io_error("act as the owner of", dir)(io::Error::other(
                    "root lacks CAP_DAC_OVERRIDE",
                )));
            }
            create_files_as_owner_of(dir)
        }
        _ => Ok(()),
    }
}

/// Fails if this process cannot open `path`, or something at most `depth` levels below it.
pub fn check_readable(path: &Path, depth: usize) -> Result<(), DataDirError> {
    let opened = fs::metadata(path)
        .and_then(|found| (found.is_file() || found.is_dir()).then(|| fs::File::open(path)).transpose());
    if let Some(error) = opened.err().filter(|error| crate::find_os_error(&error.to_string()).is_some()) {
        return Err(io_error("read", path)(error));
    }
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries
        .filter(|entry| depth > 0 && entry.file_name() != crate::LOST_AND_FOUND)
        .try_for_each(|entry| check_readable(&entry.path(), depth - 1))
}
