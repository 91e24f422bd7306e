//! The renames that exchange a member's data. They span two file systems, so a file records how far they have got.
//!
//! The file is `restore-move-out` while the old data leaves, and is then renamed to `restore-move-in`. Its three lines are the
//! directory of the incoming data, that for the old data, and the path of a separate log. The first is [`NO_INCOMING`] if the
//! old data is only moved aside.
//!
//! INVARIANT: no member starts while the file exists, and each of the two phases can be repeated after a crash.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::{RESTORE_STAGING, entries, remove_if_unused, remove_staging};
use crate::wal_dir::{find_wal_dir, relink_wal_dir};
use crate::{DataDirError, create_dir_synced, io_error, is_same_file, replace_file, sync};

const MOVE_OUT: &str = "restore-move-out";
const MOVE_IN: &str = "restore-move-in";
/// Stands for the directory of the incoming data, if the member is to be left without data.
pub(super) const NO_INCOMING: &str = "no-data";

#[derive(Debug)]
pub(super) struct Journal {
    root: PathBuf,
    log: Option<PathBuf>,
    pub(super) incoming: PathBuf,
    pub(super) aside: PathBuf,
}

impl Journal {
    pub(super) fn exists(root: &Path) -> bool {
        // In this order, the rename cannot hide the file.
        root.join(MOVE_OUT).exists() || root.join(MOVE_IN).exists()
    }

    pub(super) fn begin(
        root: &Path,
        log: Option<&Path>,
        incoming: &str,
        aside: &str,
    ) -> Result<Self, DataDirError> {
        let lines =
            [incoming.as_bytes(), aside.as_bytes(), log.unwrap_or(Path::new("")).as_os_str().as_bytes()];
        fail::fail_point!("during-replace");
        // Versions before 0.7 wait only for this directory.
        create_dir_synced(&root.join(RESTORE_STAGING))?;
        replace_file(root, MOVE_OUT, &lines.join(&b'\n'))?;
        Ok(Self {
            root: root.to_owned(),
            log: log.map(Path::to_owned),
            incoming: incoming.into(),
            aside: aside.into(),
        })
    }

    pub(super) fn read(root: &Path) -> Result<Option<Self>, DataDirError> {
        let Some(path) =
            [MOVE_OUT, MOVE_IN].into_iter().map(|name| root.join(name)).find(|path| path.exists())
        else {
            return Ok(None);
        };
        let bytes = fs::read(&path).map_err(io_error("read the file", &path))?;
        let lines: Vec<_> = bytes
            .splitn(3, |byte| *byte == b'\n')
            .map(|line| PathBuf::from(OsStr::from_bytes(line)))
            .collect();
        let is_name = |name: &Path| name.file_name() == Some(name.as_os_str());
        match <[PathBuf; 3]>::try_from(lines) {
            Ok([incoming, aside, log]) if is_name(&incoming) && is_name(&aside) => Ok(Some(Self {
                root: root.to_owned(),
                log: log.is_absolute().then_some(log),
                incoming,
                aside,
            })),
            _ => Err(DataDirError::Damaged { path }),
        }
    }

    /// Does the remaining renames, and removes the file.
    pub(super) fn complete(&self) -> Result<(), DataDirError> {
        let (first, second) = (self.root.join(MOVE_OUT), self.root.join(MOVE_IN));
        // The directory is missing if the disk of the log is not mounted.
        self.log.iter().try_for_each(|log| sync(&log.join(&self.aside)))?;
        if first.exists() {
            self.move_out()?;
            rename(&first, &second)?;
        }
        let leaves_empty = self.incoming == Path::new(NO_INCOMING);
        if leaves_empty {
            remove_staging(&self.root, self.log.as_deref())?;
        } else {
            self.move_in()?;
        }
        let is_done = leaves_empty || self.root.join("member").exists();
        if !is_done {
            // Somebody has deleted the incoming data, so the member has to go on waiting.
            create_dir_synced(&self.root.join(RESTORE_STAGING))?;
        }
        fail::fail_point!("during-replace");
        fs::remove_file(&second).map_err(io_error("remove", &second))?;
        sync(&self.root)?;
        for parent in self.log.iter().chain([&self.root]).filter(|_| is_done) {
            for name in [&self.incoming, &self.aside, Path::new(RESTORE_STAGING)] {
                // This fails for those that have content, which stay.
                drop(fs::remove_dir(parent.join(name)));
            }
        }
        Ok(())
    }

    fn move_out(&self) -> Result<(), DataDirError> {
        let (member, old) = (self.root.join("member"), self.root.join(&self.aside).join("member"));
        remove_if_unused(&member)?;
        if member.exists() {
            rename(&member, &old)?;
        }
        let Some(log) = &self.log else { return Ok(()) };
        if old.join("wal").is_symlink() && is_same_file(&find_wal_dir(&old, Some(log)), log) {
            relink_wal_dir(&old, &log.join(&self.aside))?;
        }
        move_files(log, &log.join(&self.aside))
    }

    fn move_in(&self) -> Result<(), DataDirError> {
        let new = self.root.join(&self.incoming).join("member");
        if !new.exists() {
            return Ok(());
        }
        if let Some(log) = self.log.as_ref().filter(|log| log.join(&self.incoming).exists()) {
            move_files(&log.join(&self.incoming), log)?;
            if is_same_file(&new.join("wal"), &log.join(&self.incoming)) {
                relink_wal_dir(&new, log)?;
            }
        }
        rename(&new, &self.root.join("member"))
    }
}

/// Directories stay, because a log has none.
fn move_files(from: &Path, to: &Path) -> Result<(), DataDirError> {
    let files = entries(from)?.into_iter().filter(|entry| !entry.path().is_dir());
    for file in files {
        rename(&file.path(), &to.join(file.file_name()))?;
    }
    Ok(())
}

fn rename(from: &Path, to: &Path) -> Result<(), DataDirError> {
    fail::fail_point!("during-replace");
    fs::rename(from, to).map_err(io_error("move", from))?;
    [to, from].into_iter().filter_map(Path::parent).try_for_each(sync)
}
