//! Selects the current database of the data directory. A snapshot creates a complete new database next to the old one.
//!
//! ```text
//! member/
//!   db/                    the initial database, before any snapshot
//!   db-<16 hex digits>/    the database from a snapshot up to that index
//!   current                names the current one; without this file, it is `db`
//! ```
//!
//! `current` has one line: `kvorum-current 1 <index> <term> <crc32c of everything before it, 8 hex digits>`.
//!
//! INVARIANT: `current` always names a complete and durable database. It is only changed by a rename.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use apply::Position;
use types::{Index, Term};

use crate::{DataDirError, ETCD_BACKUP, ETCD_DATABASE, NESTED, create_dir, io_error, replace_file, sync};

pub(crate) const CURRENT_FILE: &str = "current";
const TEMP_FILE: &str = "current.tmp";
const MAGIC: &str = "kvorum-current 1";
const FIRST_DB: &str = "db";
const SNAPSHOT_DB_PREFIX: &str = "db-";

/// All databases of a data directory.
#[derive(Clone, Debug)]
pub struct Generations {
    member: PathBuf,
}

/// The current database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Generation {
    /// Its directory.
    pub path: PathBuf,
    /// The snapshot from which it was created.
    pub snapshot: Option<Position>,
}

impl Generations {
    /// The databases in the directory `member` of a data directory.
    pub fn new(member: PathBuf) -> Self {
        Self { member }
    }

    /// Returns the current database.
    pub fn current(&self) -> Result<Generation, DataDirError> {
        let at = self.member.join(CURRENT_FILE);
        let text = match fs::read_to_string(&at) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let path = self.member.join(FIRST_DB);
                // The first database is removed only after another one has become current. If it is missing, the file
                // `current` was lost, and the other databases must not be removed.
                if !path.exists() && self.has_snapshot_db()? {
                    return Err(DataDirError::Damaged { path: at });
                }
                return Ok(Generation { path, snapshot: None });
            }
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                return Err(DataDirError::Damaged { path: at });
            }
            Err(error) => return Err(io_error("read the file", &at)(error)),
        };
        let position = decode_current_file(&text).ok_or(DataDirError::Damaged { path: at })?;
        Ok(Generation { path: self.snapshot_db_path(position.index), snapshot: Some(position) })
    }

    fn has_snapshot_db(&self) -> Result<bool, DataDirError> {
        let entries = fs::read_dir(&self.member).map_err(io_error("read the directory", &self.member))?;
        Ok(entries.flatten().any(|entry| entry.file_name().to_string_lossy().starts_with(SNAPSHOT_DB_PREFIX)))
    }

    /// Removes old databases, and leftovers from when the process ended. Returns the current database.
    pub fn remove_stale_databases(&self) -> Result<Generation, DataDirError> {
        let live = self.current()?;
        let is_dead = |name: &str, path: &Path| {
            name == TEMP_FILE
                || ((name == FIRST_DB || name.starts_with(SNAPSHOT_DB_PREFIX)) && path != live.path)
        };
        remove_matching_entries(&self.member, is_dead)?;
        // An incomplete snapshot is kept, because its transfer can continue. But the database needs space to start.
        let is_full = is_disk_full(&self.member);
        let is_kept =
            |name: &str, path: &Path| !is_full && name.strip_suffix(".recv").is_some() && path.is_dir();
        let is_of_conversion =
            |name: &str| name == ETCD_DATABASE || name.starts_with(ETCD_BACKUP) || name.starts_with(NESTED);
        remove_matching_entries(&self.snap_dir(), |name, path| {
            !is_kept(name, path) && !is_of_conversion(name)
        })?;
        create_dir(&live.path)?;
        Ok(live)
    }

    /// The directory for snapshots that are sent or received.
    pub fn snap_dir(&self) -> PathBuf {
        self.member.join("snap")
    }

    /// Moves a complete and durable database from `received` to its final place. It does not become current yet.
    pub fn move_in_snapshot_db(&self, received: &Path, index: Index) -> Result<PathBuf, DataDirError> {
        let path = self.snapshot_db_path(index);
        // It was moved there earlier and never became current.
        if path.exists() {
            fs::remove_dir_all(&path).map_err(io_error("remove the directory", &path))?;
        }
        fs::rename(received, &path).map_err(io_error("move the directory", received))?;
        sync(&self.member)?;
        Ok(path)
    }

    /// Makes the database of the snapshot at `position` the current one, durably.
    pub fn activate(&self, position: Position) -> Result<(), DataDirError> {
        replace_file(&self.member, CURRENT_FILE, encode_current_file(position).as_bytes())
    }

    /// The directory for the database of a snapshot up to `index`.
    pub fn snapshot_db_path(&self, index: Index) -> PathBuf {
        self.member.join(format!("{SNAPSHOT_DB_PREFIX}{:016x}", index.0))
    }
}

/// Whether a start could fail because the disk is full.
fn is_disk_full(folder: &Path) -> bool {
    stdx::DiskSpace::measure(folder).is_ok_and(|space| space.free < stdx::DiskSpace::RESERVE_BYTES)
}

fn remove_matching_entries(folder: &Path, is_dead: impl Fn(&str, &Path) -> bool) -> Result<(), DataDirError> {
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(io_error("read the directory", folder)(error)),
    };
    for entry in entries {
        let path = entry.map_err(io_error("read the directory", folder))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if is_dead(&name, &path) {
            let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            removed.map_err(io_error("remove", &path))?;
        }
    }
    Ok(())
}

fn encode_current_file(position: Position) -> String {
    let body = format!("{MAGIC} {} {}", position.index.0, position.term.0);
    format!("{body} {:08x}\n", crc32c::crc32c(body.as_bytes()))
}

fn decode_current_file(text: &str) -> Option<Position> {
    let (body, sum) = text.strip_suffix('\n')?.rsplit_once(' ')?;
    let numbers = body.strip_prefix(MAGIC)?.strip_prefix(' ')?;
    let (index, term) = numbers.split_once(' ')?;
    let position = Position { index: Index(index.parse().ok()?), term: Term(term.parse().ok()?) };
    (sum.len() == 8 && u32::from_str_radix(sum, 16).ok()? == crc32c::crc32c(body.as_bytes()))
        .then_some(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_position(index: u64, term: u64) -> Position {
        Position { index: Index(index), term: Term(term) }
    }

    #[test]
    fn activated_snapshot_replaces_the_old_database() {
        let parent = tempfile::tempdir().expect("a temporary directory");
        let member = parent.path().to_owned();
        let generations = Generations::new(member.clone());
        for name in ["db", "snap/7-3.recv", "snap/5-3.send", "snap/etcd-backup", "snap/kvorum-2", "wal"] {
            fs::create_dir_all(member.join(name)).expect("created");
        }
        assert_eq!(
            generations.current().expect("readable"),
            Generation { path: member.join("db"), snapshot: None }
        );
        fs::write(member.join("snap/7-3.recv/file"), "new").expect("written");
        let path = generations.move_in_snapshot_db(&member.join("snap/7-3.recv"), Index(7)).expect("moved");
        assert_eq!(
            generations.remove_stale_databases().expect("cleaned").path,
            member.join("db"),
            "not live yet"
        );
        assert!(!path.exists() && !member.join("snap/5-3.send").exists(), "a start removes leftovers");
        assert!(member.join("snap/etcd-backup").exists() && member.join("snap/kvorum-2").exists());

        fs::create_dir_all(member.join("snap/7-3.recv")).expect("created");
        let path = generations.move_in_snapshot_db(&member.join("snap/7-3.recv"), Index(7)).expect("moved");
        generations.activate(log_position(7, 3)).expect("written");
        let live = generations.remove_stale_databases().expect("cleaned");
        assert_eq!(live, Generation { path: path.clone(), snapshot: Some(log_position(7, 3)) });
        assert!(path.exists() && !member.join("db").exists() && member.join("wal").exists());

        fs::remove_file(member.join("current")).expect("removed");
        assert!(
            matches!(generations.remove_stale_databases(), Err(DataDirError::Damaged { .. })),
            "the current database is unknown"
        );
        assert!(path.exists(), "nothing is removed then");
    }

    #[test]
    fn damaged_current_file_is_refused() {
        let good = encode_current_file(log_position(1234, 56));
        assert_eq!(decode_current_file(&good), Some(log_position(1234, 56)));
        for at in 0..good.len() {
            let mut bad = good.clone().into_bytes();
            bad[at] ^= 1;
            assert_eq!(
                String::from_utf8(bad).ok().and_then(|bad| decode_current_file(&bad)),
                None,
                "byte {at}"
            );
        }
        assert_eq!(decode_current_file(""), None);
    }
}
