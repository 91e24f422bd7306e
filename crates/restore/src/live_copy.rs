//! Copies the WAL and the database of a running member, without its help, as a crash could have left them.
//!
//! The WAL is copied first. The member deletes only entries that its flushed database contains, so a later copy of the
//! database leaves no gap.
//!
//! INVARIANT: the two copies contain every entry that was in the WAL when the copying began.

use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

/// How often the new files of a database are copied before its changes count as too fast.
const ROUNDS_MAX: usize = 64;

/// Copies a WAL into an existing directory.
pub(crate) fn copy_wal(log: &Path, into: &Path) -> io::Result<()> {
    fs::copy(log.join("meta"), into.join("meta"))?;
    let mut segments = file_names(log)?;
    segments.retain(|name| Path::new(name).extension().is_some_and(|extension| extension == "seg"));
    // The newest first: if one was begun when it was copied, those before it are complete.
    for name in segments.iter().rev() {
        let (source, target) = (log.join(name), into.join(name));
        // A segment is renamed before it is reused, and the older ones are gone by then.
        if !copy_if_present(&source, &target)? {
            break;
        }
        if !source.try_exists()? {
            return fs::remove_file(target);
        }
    }
    Ok(())
}

/// Copies a database into an existing directory, durably.
///
/// RocksDB only appends to files. It completes a table before its manifest names it, and deletes it after the manifest has
/// dropped it. So a copy is consistent if the manifest did not change meanwhile. Later rounds copy only what is new.
pub(crate) fn copy_database(database: &Path, into: &Path) -> io::Result<()> {
    for _ in 0..ROUNDS_MAX {
        let before = manifest_state(database)?;
        let names = file_names(database)?;
        for name in &names {
            let (source, target) = (database.join(name), into.join(name));
            let is_copied = file_length(&target).is_some_and(|copied| file_length(&source) == Some(copied));
            // LOG and LOCK are no data, and CURRENT is the only file that is replaced.
            if !name.to_string_lossy().starts_with("LO") && (!is_copied || name == "CURRENT") {
                copy_if_present(&source, &target)?;
            }
        }
        if manifest_state(database)? == before {
            return prune_and_sync_copy(into, &names);
        }
    }
    Err(io::Error::other("the database changes faster than it can be copied; use `snapshot save`"))
}

/// Removes obsolete files of earlier rounds, and syncs the rest.
fn prune_and_sync_copy(copy: &Path, wanted: &[OsString]) -> io::Result<()> {
    for name in file_names(copy)? {
        if wanted.binary_search(&name).is_ok() {
            stdx::sync_path(copy.join(name))?;
        } else {
            fs::remove_file(copy.join(name))?;
        }
    }
    stdx::sync_path(copy)
}

/// The name and the length of the current manifest.
fn manifest_state(database: &Path) -> io::Result<(String, u64)> {
    let name = fs::read_to_string(database.join("CURRENT"))?;
    let length = fs::metadata(database.join(name.trim_end()))?.len();
    Ok((name, length))
}

/// The sorted names of the files in a directory.
fn file_names(folder: &Path) -> io::Result<Vec<OsString>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            names.push(entry.file_name());
        }
    }
    names.sort_unstable();
    Ok(names)
}

fn file_length(file: &Path) -> Option<u64> {
    fs::metadata(file).ok().map(|about| about.len())
}

/// Returns whether the source existed.
fn copy_if_present(source: &Path, target: &Path) -> io::Result<bool> {
    match fs::copy(source, target) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::NotFound && !source.try_exists()? => Ok(false),
        Err(error) => Err(error),
    }
}
