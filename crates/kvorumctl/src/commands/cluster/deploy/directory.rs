//! The cluster's directory on the administrator's machine: its lock, its description, and how files are written there.
//!
//! INVARIANT: only the owner can enter the directory, and a file is replaced whole or not at all.

use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use stdx::shell_quote;

use super::description::{ADMIN, Description};
use crate::error::{CliError, CliResult, exit};

pub(super) const DESCRIPTION: &str = "cluster.yaml";
/// The file in the administrator's folder that has root's password.
pub(super) const PASSWORD_FILE: &str = "root-password";
/// Files and folders have this ending until they are complete.
pub(super) const PARTIAL: &str = ".partial";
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
                if !is_admin && !name.to_string_lossy().ends_with(PARTIAL) {
                    return Err(CliError::general(format!(
                        "{} has other files, and no {DESCRIPTION}. Choose a new or empty directory",
                        path.display()
                    )));
                }
            }
        }
        create_dir(path, PRIVATE_EXECUTABLE)?;
        Self::lock(path)
    }

    pub(super) fn open(path: &Path) -> Result<Self, CliError> {
        let description = path.join(DESCRIPTION);
        fs::metadata(&description).map_err(|error| CliError {
            details: vec!["hint: --dir names the directory that `cluster init` has written".to_owned()],
            ..failed("read", &description)(error)
        })?;
        create_dir(path, PRIVATE_EXECUTABLE)?;
        Self::lock(path)
    }

    fn lock(path: &Path) -> Result<Self, CliError> {
        let lock = File::open(path).map_err(failed("read", path))?;
        // Some shared file systems have no locks.
        if matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
            return Err(CliError::general(format!("another command is writing {}", path.display())));
        }
        Ok(Self { path: path.to_owned(), _lock: lock })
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
             file, and run `kvorumctl cluster update --dir={}`. For another cluster, choose another directory",
            self.path.join(DESCRIPTION).display(),
            shell_quote(&self.path)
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

pub(super) fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), stdx::sync_path)
}
