//! Restores from the data directory of a Kvorum member, stopped or running: its database and the later entries of its WAL.
//!
//! The directory is not changed. All entries of its WAL are used: a member learns that an entry is committed only after
//! it has written it, so the last acknowledged ones may not be marked as committed.
//!
//! INVARIANT: entries are applied in order, each exactly once, and none after a gap or damage.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use apply::{Entry, Position, StateMachine};
use backend::{Options, Store};
use datadir::{DataDirError, Generations};
use membership::Members;
use types::{ClusterId, Index, MemberRecord, Term};
use wal::WalReader;

use crate::create::open_machine;
use crate::{Origin, RestoreError, live_copy};

/// The size of the part of the WAL that is applied at once, in bytes.
const READ_BYTES: u64 = 4 << 20;
/// Memory for reading the database, in bytes.
const MEMORY_BYTES: usize = 16 << 20;
/// How often the files of a running member are read, if they change in a way that invalidates the copy.
const ATTEMPTS_MAX: usize = 5;

/// Whether `path` is a data directory of Kvorum.
pub fn is_kvorum_dir(path: &Path) -> bool {
    datadir::member_dir(path).join("format").is_file()
}

/// Checks that `path` is a data directory of Kvorum and not in use.
pub fn check_data_dir(path: &Path) -> Result<(), RestoreError> {
    drop(datadir::open_read_only(path)?);
    Ok(())
}

/// The member that owns the data directory, if the WAL and the database identify it. `log` is the directory of the WAL, if
/// it is stored elsewhere.
pub fn data_dir_owner(path: &Path, log: Option<&Path>) -> Result<Option<MemberRecord>, RestoreError> {
    match datadir::open_read_only(path) {
        Err(DataDirError::InUse { .. }) => {
            retry_until_ok(|| read_owner_record(&datadir::member_dir(path), log))
        }
        data_dir => read_owner_record(data_dir?.member_dir(), log),
    }
}

pub(crate) fn open_read_only(database: &Path) -> Result<Store, backend::StoreError> {
    Store::open_read_only(database, &Options { memory_bytes: MEMORY_BYTES, ..Options::default() })
}

fn read_owner_record(member: &Path, log: Option<&Path>) -> Result<Option<MemberRecord>, RestoreError> {
    let store = open_read_only(&Generations::new(member.to_owned()).current()?.path)?;
    let members =
        Members::open(&store).map_err(|error| RestoreError::State(apply::OpenError::Members(error)))?;
    let id = wal::read_identity(log.unwrap_or(&member.join("wal"))).map(|identity| identity.member);
    Ok(members.list().into_iter().find(|member| Some(member.id.0) == id))
}

/// Returns the first success, or the last error.
fn retry_until_ok<T>(mut attempt: impl FnMut() -> Result<T, RestoreError>) -> Result<T, RestoreError> {
    (1..ATTEMPTS_MAX).find_map(|_| attempt().ok()).map_or_else(attempt, Ok)
}

/// Imports the data directory `path` into a new database in the directory `received`, which must not exist. `log` is the
/// directory of the WAL, if it is stored elsewhere.
pub(crate) fn import_dir(
    path: &Path,
    log: Option<&Path>,
    salvage: bool,
    received: &Path,
) -> Result<Origin, RestoreError> {
    let data_dir = match datadir::open_read_only(path) {
        Err(DataDirError::InUse { .. }) if !salvage => {
            return retry_until_ok(|| import_live_dir(path, log, received));
        }
        data_dir => data_dir?,
    };
    if log.is_none() {
        data_dir.refuse_shared_wal(&data_dir.wal())?;
    }
    copy_database(&data_dir.generations().current()?.path, received)
        .map_err(|source| RestoreError::Disk { path: received.to_owned(), source })?;
    replay_wal_onto_copy(received, log.map_or_else(|| data_dir.wal(), Path::to_owned), path, salvage)
}

/// Like [`import_dir`], beside a running member.
fn import_live_dir(path: &Path, log: Option<&Path>, received: &Path) -> Result<Origin, RestoreError> {
    let failed = |source| RestoreError::Disk { path: received.to_owned(), source };
    // A data directory with only the format and the WAL.
    let (member, image) = (datadir::member_dir(path), received.with_extension("log"));
    let image_log = image.join("member/wal");
    for (folder, inner) in [(received, received), (&image, &image_log)] {
        if folder.exists() {
            fs::remove_dir_all(folder).map_err(failed)?;
        }
        DirBuilder::new().mode(0o700).recursive(true).create(inner).map_err(failed)?;
    }
    fs::copy(member.join("format"), image.join("member/format")).map_err(failed)?;
    check_data_dir(&image)?;
    live_copy::copy_wal(log.unwrap_or(&member.join("wal")), &image_log).map_err(failed)?;
    live_copy::copy_database(&Generations::new(member).current()?.path, received).map_err(failed)?;
    let origin = replay_wal_onto_copy(received, image_log, path, false)?;
    fs::remove_dir_all(&image).map_err(failed)?;
    Ok(origin)
}

/// Brings the copy of a database to the end of the WAL.
fn replay_wal_onto_copy(
    database: &Path,
    log: PathBuf,
    path: &Path,
    salvage: bool,
) -> Result<Origin, RestoreError> {
    let mut machine = open_machine(database)?;
    let cluster = replay_wal(&mut machine, log, path, salvage)?;
    machine.store().flush()?;
    Ok(Origin::Stopped(cluster, machine.position()))
}

/// Applies the WAL to the database. Returns the cluster ID from the WAL.
pub(crate) fn replay_wal(
    machine: &mut StateMachine,
    log: PathBuf,
    path: &Path,
    salvage: bool,
) -> Result<Option<ClusterId>, RestoreError> {
    let damaged = |source| RestoreError::OwnLog { path: path.to_owned(), source };
    let log = match wal::inspect(log) {
        Ok(Some(log)) => log,
        Ok(None) | Err(_) if salvage => return Ok(None),
        Ok(None) => return Err(RestoreError::NoLog(path.to_owned())),
        Err(error) => return Err(damaged(error)),
    };
    let cluster = log.identity.map(|identity| ClusterId(identity.cluster));
    if let Err(error) = log.found
        && !salvage
    {
        return Err(damaged(error));
    }
    let Some(reader) = log.reader else { return Ok(cluster) };
    if !wal_continues_database(&reader, machine.position()) {
        let (first, applied) = (reader.first_index(), machine.position().index.0);
        // After installing a snapshot, the member may have stopped before it started a new WAL.
        return if salvage || reader.last_index() < applied {
            Ok(cluster)
        } else {
            Err(RestoreError::Hole { first, applied })
        };
    }
    apply_wal_entries(machine, &reader, salvage)?;
    Ok(cluster)
}

/// Whether the WAL continues after `position` and agrees with it.
fn wal_continues_database(reader: &WalReader, position: Position) -> bool {
    let Position { index, term } = position;
    reader.first_index() <= index.0 + 1 && reader.term(index.0).is_none_or(|known| known == term.0)
}

fn apply_wal_entries(
    machine: &mut StateMachine,
    reader: &WalReader,
    salvage: bool,
) -> Result<(), RestoreError> {
    let end = reader.last_index();
    loop {
        let next = machine.position().index.0 + 1;
        if next > end {
            return Ok(());
        }
        let entries = match reader.entries(next, end + 1, READ_BYTES) {
            Ok(entries) => entries,
            Err(_) if salvage => return Ok(()),
            Err(error) => return Err(RestoreError::OwnEntries(error)),
        };
        let entry = |entry: wal::Entry| Entry {
            index: Index(entry.index),
            term: Term(entry.term),
            data: raft_node::entry_commands(entry),
            awaited: Vec::new(),
        };
        let entries: Vec<Entry> = entries.into_iter().map(entry).collect();
        machine.replay(&entries, None)?;
    }
}

/// Copies the files of a database, durably.
fn copy_database(database: &Path, into: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(into)?;
    for entry in fs::read_dir(database)? {
        let entry = entry?;
        let name: PathBuf = entry.file_name().into();
        // Skip RocksDB's files LOG and LOCK.
        let is_data = !entry.file_name().to_string_lossy().starts_with("LO");
        if entry.file_type()?.is_file() && is_data {
            let target = into.join(name);
            fs::copy(entry.path(), &target)?;
            stdx::sync_path(&target)?;
        }
    }
    stdx::sync_path(into)
}
