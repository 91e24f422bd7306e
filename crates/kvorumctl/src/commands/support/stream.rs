//! File names that stand for a stream: `-`, a pipe, a device, or an open descriptor such as `/dev/stdout`.
//!
//! A command writes a regular file under a temporary name, and renames it. That would replace a pipe or a device.

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use crate::error::CliError;

/// How many symbolic links are followed in search of a descriptor.
const LINKS_MAX: usize = 8;

/// A destination that is written in place.
#[derive(Clone, Debug)]
pub(crate) enum OutputStream {
    Stdout,
    Path(PathBuf),
}

impl OutputStream {
    /// The stream that `path` names; `None` for a regular file, or one that does not exist.
    pub(crate) fn named(path: &Path) -> Option<Self> {
        let descriptor = find_descriptor(path);
        if path == Path::new("-") || descriptor.as_ref().is_some_and(|link| link.ends_with("1")) {
            return Some(Self::Stdout);
        }
        let is_special = path.metadata().is_ok_and(|about| !about.is_file() && !about.is_dir());
        (is_special || descriptor.is_some()).then(|| Self::Path(path.to_owned()))
    }

    /// For a named pipe, this waits until it has a reader.
    pub(crate) async fn open(&self) -> Result<File, CliError> {
        let stream = self.clone();
        let opened = tokio::task::spawn_blocking(move || match stream {
            Self::Stdout => io::stdout().as_fd().try_clone_to_owned().map(File::from),
            Self::Path(path) if path.metadata()?.file_type().is_block_device() => {
                Err(io::Error::other("it is a disk: name a file on it"))
            }
            Self::Path(path) => OpenOptions::new().append(true).open(path),
        });
        let opened = opened.await.unwrap_or_else(|error| Err(error.into()));
        opened.map_err(|error| CliError::io(format!("cannot write to {self}: {error}")))
    }

    /// Whether messages would land in this stream, as after `2>&1`. A device such as `/dev/null` keeps nothing.
    pub(crate) fn is_shared_with_stderr(file: &File) -> bool {
        let stderr =
            io::stderr().as_fd().try_clone_to_owned().and_then(|stderr| File::from(stderr).metadata());
        matches!((file.metadata(), stderr), (Ok(own), Ok(stderr))
            if (own.dev(), own.ino()) == (stderr.dev(), stderr.ino()) && !own.file_type().is_char_device())
    }

    /// Syncs a stream that the shell has redirected to a file.
    pub(crate) fn sync(file: &File) -> io::Result<()> {
        if file.metadata()?.is_file() { file.sync_all() } else { Ok(()) }
    }
}

impl fmt::Display for OutputStream {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stdout => formatter.write_str("stdout"),
            Self::Path(path) => write!(formatter, "{}", path.display()),
        }
    }
}

/// The entry of `/proc/self/fd` to which `path` leads.
fn find_descriptor(path: &Path) -> Option<PathBuf> {
    let descriptors = Path::new("/proc/self/fd").canonicalize().ok()?;
    let follow = |link: &PathBuf| Some(link.parent()?.join(link.read_link().ok()?));
    std::iter::successors(Some(path.to_owned()), follow).take(LINKS_MAX).find(|link| {
        link.parent().and_then(|dir| dir.canonicalize().ok()).is_some_and(|dir| dir == descriptors)
    })
}

/// The path of a file to read, where `-` means stdin.
pub(crate) fn input_path(name: impl AsRef<Path>) -> Result<PathBuf, CliError> {
    match name.as_ref() {
        name if name != Path::new("-") => Ok(name.to_owned()),
        _ if io::stdin().is_terminal() => {
            Err(CliError::bad_arguments("- means stdin, which is a terminal: redirect it, or name a file"))
        }
        _ => Ok(PathBuf::from("/dev/stdin")),
    }
}
