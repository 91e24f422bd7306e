//! The cluster's directory on the administrator's machine: its lock, its description, and how files are written there.
//!
//! INVARIANT: only the owner can enter the directory, and a file is replaced whole or not at all.

use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use stdx::shell_quote;

use super::description::{ADMIN, Description};
use crate::error::{CliError, CliResult, exit};

pub(super) const DESCRIPTION: &str = "cluster.yaml";
/// The file in the administrator's folder that has root's password.
pub(super) const PASSWORD_FILE: &str = "root-password";
/// Files and folders have this ending until they are complete.
pub(super) const PARTIAL: &str = ".partial";
/// The file in the administrator's folder that exists until the cluster has been started.
const NOT_STARTED: &str = "not-started";
const NEW_AGE_MAX: Duration = Duration::from_hours(24);
const GIT_IGNORE: &str = ".gitignore";
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);
const TEXT_BYTES_MAX: u64 = 1 << 20;

pub(super) const PRIVATE: u32 = 0o600;
/// The mode of scripts and of directories.
pub(super) const PRIVATE_EXECUTABLE: u32 = 0o700;

pub(super) struct ClusterDir {
    path: PathBuf,
    /// Two commands at once could give the machines different certificates.
    _lock: File,
}

impl ClusterDir {
    /// Opens a directory that is missing or empty, has a description, or was left by an interrupted first command.
    pub(super) fn create(path: &Path) -> Result<Self, CliError> {
        if path.exists() && !path.join(DESCRIPTION).exists() {
            for entry in fs::read_dir(path).map_err(failed("read", path))? {
                let name = entry.map_err(failed("read", path))?.file_name();
                let is_admin = name == ADMIN && path.join(ADMIN).join(PASSWORD_FILE).exists();
                if !is_admin && name != GIT_IGNORE && !name.to_string_lossy().ends_with(PARTIAL) {
                    return Err(CliError::general(format!(
                        "{} has other files, and no {DESCRIPTION}. Choose a new or empty directory",
                        path.display()
                    )));
                }
            }
        }
        create_dir(path, PRIVATE_EXECUTABLE)?;
        Self::lock(path, Duration::ZERO)
    }

    pub(super) fn open(path: &Path) -> Result<Self, CliError> {
        Self::open_waiting(path, Duration::ZERO)
    }

    /// Blocks for at most `timeout` while another command has the directory.
    pub(super) fn open_waiting(path: &Path, timeout: Duration) -> Result<Self, CliError> {
        let description = path.join(DESCRIPTION);
        fs::metadata(&description).map_err(|error| CliError {
            details: vec!["hint: --dir names the directory that `cluster init` has written".to_owned()],
            ..failed("read", &description)(error)
        })?;
        create_dir(path, PRIVATE_EXECUTABLE)?;
        Self::lock(path, timeout)
    }

    fn lock(path: &Path, timeout: Duration) -> Result<Self, CliError> {
        let lock = File::open(path).map_err(failed("read", path))?;
        let start = Instant::now();
        // Some shared file systems have no locks.
        while matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
            if start.elapsed() >= timeout {
                return Err(CliError::general(format!("another command is writing {}", path.display())));
            }
            thread::sleep(LOCK_POLL_INTERVAL);
        }
        let dir = Self { path: path.to_owned(), _lock: lock };
        dir.hide_from_git()?;
        Ok(dir)
    }

    /// The guides create the directory in a clone, where `git add --all` would take its secrets.
    fn hide_from_git(&self) -> CliResult {
        let path = self.path.join(GIT_IGNORE);
        if fs::symlink_metadata(&path).is_ok() {
            return Ok(());
        }
        write_file(&path, b"# This directory has the CA's key and root's password.\n*\n", PRIVATE)
    }

    /// Whether this is the directory that `cluster init` has just written, and no run has seen a member of it. A copy or an older
    /// directory cannot know that, because the cluster may have been started from the original, or by hand.
    pub(super) fn is_new(&self) -> bool {
        let path = self.admin().join(NOT_STARTED);
        let age = fs::metadata(&path)
            .and_then(|about| about.modified())
            .map(|time| time.elapsed().unwrap_or_default());
        age.is_ok_and(|age| age < NEW_AGE_MAX) && fs::read_to_string(&path).ok() == self.mark_text().ok()
    }

    /// The administrator's folder must exist.
    pub(super) fn mark_new(&self) -> CliResult {
        let text = self.mark_text().map_err(failed("read", &self.admin()))?;
        write_file(&self.admin().join(NOT_STARTED), text.as_bytes(), PRIVATE)
    }

    fn mark_text(&self) -> io::Result<String> {
        let inode = fs::metadata(self.admin())?.ino();
        Ok(format!(
            "This cluster has not been started yet. `admin/apply` starts it, and removes this file.\ninode {inode}\n"
        ))
    }

    pub(super) fn mark_started(&self) -> CliResult {
        let path = self.admin().join(NOT_STARTED);
        remove_file(&path)?;
        sync_parent(&path).map_err(failed("remove", &path))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn admin(&self) -> PathBuf {
        self.path.join(ADMIN)
    }

    /// The administrator's `kvorumctl`, as a word for the shell.
    pub(super) fn admin_command(&self) -> String {
        shell_quote(self.admin().join("kvorumctl"))
    }

    pub(super) fn has_description(&self) -> bool {
        self.path.join(DESCRIPTION).exists()
    }

    pub(super) fn description_text(&self) -> Result<String, CliError> {
        read_text(&self.path.join(DESCRIPTION))
    }

    pub(super) fn read_description(&self) -> Result<Description, CliError> {
        Description::parse(&self.description_text()?)
            .map_err(|reason| invalid(&self.path.join(DESCRIPTION), &reason))
    }

    pub(super) fn write_description(&self, text: &str) -> CliResult {
        write_file(&self.path.join(DESCRIPTION), text.as_bytes(), PRIVATE)
    }

    pub(super) fn already_used(&self) -> CliError {
        CliError::general(format!(
            "{} describes a cluster that differs from these arguments, and was left as it is. To change that cluster, edit the \
             file, and run `{}`. For another cluster, choose another directory",
            self.path.join(DESCRIPTION).display(),
            shell_quote(self.admin().join("apply"))
        ))
    }
}

pub(super) fn failed<'a>(verb: &'a str, path: &'a Path) -> impl Fn(io::Error) -> CliError + 'a {
    move |error| CliError::io(format!("cannot {verb} {}: {error}", path.display()))
}

pub(super) fn invalid(path: &Path, reason: &str) -> CliError {
    CliError::new(exit::INVALID_INPUT, format!("{}: {reason}", path.display()))
}

/// Reads a file that an editor may have saved.
pub(super) fn read_text(path: &Path) -> Result<String, CliError> {
    if fs::metadata(path).map_err(failed("read", path))?.len() > TEXT_BYTES_MAX {
        return Err(invalid(path, "the file is larger than 1 MiB"));
    }
    fs::read(path).and_then(|bytes| stdx::decode_text(&bytes)).map_err(failed("read", path))
}

/// Also corrects the mode of an existing directory.
pub(super) fn create_dir(path: &Path, mode: u32) -> CliResult {
    DirBuilder::new()
        .recursive(true)
        .mode(mode)
        .create(path)
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)))
        .map_err(failed("create", path))
}

pub(super) fn partial_path(path: &Path) -> PathBuf {
    let mut partial = path.as_os_str().to_owned();
    partial.push(PARTIAL);
    partial.into()
}

pub(super) fn write_file(path: &Path, content: &[u8], mode: u32) -> CliResult {
    stdx::write_atomic(&partial_path(path), path, mode, |file| {
        file.set_permissions(Permissions::from_mode(mode))?;
        file.write_all(content)
    })
    .and_then(|()| sync_parent(path))
    .map_err(failed("write", path))
}

/// Succeeds if the file is missing.
pub(super) fn remove_file(path: &Path) -> CliResult {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", path)(error)),
        _ => Ok(()),
    }
}

pub(super) fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), stdx::sync_path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_command_waits_for_the_lock_until_its_timeout() {
        let temporary = tempfile::tempdir().expect("a directory");
        let first = ClusterDir::create(temporary.path()).expect("created");
        first.write_description("").expect("written");
        assert!(ClusterDir::open_waiting(temporary.path(), LOCK_POLL_INTERVAL).is_err());
        thread::scope(|scope| {
            let second =
                scope.spawn(|| ClusterDir::open_waiting(temporary.path(), Duration::from_mins(1)).is_ok());
            drop(first);
            assert!(second.join().expect("no panic"));
        });
    }

    #[test]
    fn cluster_is_new_from_its_mark_until_its_start() {
        let temporary = tempfile::tempdir().expect("a directory");
        let dir = ClusterDir::create(temporary.path()).expect("created");
        create_dir(&dir.admin(), PRIVATE_EXECUTABLE).expect("created");
        assert!(!dir.is_new());
        dir.mark_new().expect("marked");
        assert!(dir.is_new());
        dir.mark_started().and_then(|()| dir.mark_started()).expect("marked twice");
        assert!(!dir.is_new());
    }
}
