//! Checks the WAL: its records, the commands in its entries, and whether it continues where the database ends.

use std::path::{Path, PathBuf};

use datadir::ControlData;
use stdx::error_chain;
use types::{ClusterId, MemberId};
use wal::{Entry, Identity, OpenError, ReadError, RecoveredState, WalEnd, WalReader};

use crate::{CancelFlag, Component, VerifyError, VerifyReport};

/// The WAL is read in parts of this size, in bytes.
const READ_BYTES: u64 = 1 << 20;

/// The content of a WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalReport {
    /// The cluster and the member, or `None` if that cannot be read.
    pub owner: Option<(ClusterId, MemberId)>,
    /// The number of files.
    pub segments: usize,
    /// Their total size, in bytes.
    pub bytes: u64,
    /// The first readable entry.
    pub first: u64,
    /// The last readable entry, or the one before `first` if there are none.
    pub last: u64,
    /// The term of the last readable entry, if there is one.
    pub last_term: Option<u64>,
    /// The last entry that this member knew to be committed, or `None` if that cannot be read.
    pub commit: Option<u64>,
}

/// Checks the records of the WAL at `path`, and compares it with the control file. Returns a reader for its intact part.
pub(crate) fn check_records(
    report: &mut VerifyReport,
    path: PathBuf,
    control: Option<&ControlData>,
) -> Option<WalReader> {
    let inspected = match wal::inspect(path.clone()) {
        Ok(Some(found)) => found,
        Err(error) if path.is_dir() => {
            report.add_damage(Component::Log, wal_file_path(""), None, error_chain(&error));
            return None;
        }
        Ok(None) | Err(_) => {
            let place = std::fs::read_link(&path).unwrap_or(path);
            let what = format!(
                "the log of this member is missing in {}: mount its disk, or name its new place with --wal-dir",
                place.display()
            );
            report.add_damage(Component::Log, wal_file_path(""), None, what);
            return None;
        }
    };
    if let Some(control) = control {
        check_control_file(report, control, inspected.identity, inspected.end);
    }
    let owner = inspected.identity.map(|identity| (ClusterId(identity.cluster), MemberId(identity.member)));
    let mut summary = WalReport {
        owner,
        segments: inspected.segments,
        bytes: inspected.bytes,
        first: 0,
        last: 0,
        last_term: None,
        commit: None,
    };
    match &inspected.found {
        Ok(RecoveredState { hard_state, cut, .. }) => {
            summary.commit = Some(hard_state.commit);
            if let Some(cut) = cut.as_ref().filter(|_| !report.is_damaged(Component::Log)) {
                report.notes.push(format!(
                    "the log ends with an incomplete write in {} at byte {}; the next start removes it",
                    cut.file, cut.offset
                ));
            }
        }
        Err(OpenError::Damaged { file, offset, why }) => {
            report.add_damage(Component::Log, wal_file_path(file), Some(*offset), *why);
        }
        Err(error) => report.add_damage(Component::Log, wal_file_path(""), None, error_chain(error)),
    }
    if let Some(reader) = &inspected.reader {
        (summary.first, summary.last) = (reader.first_index(), reader.last_index());
        summary.last_term = reader.term(summary.last).filter(|_| summary.last >= summary.first);
    }
    report.log = Some(summary);
    inspected.reader
}

/// Checks that this is the WAL that the member has written, and all of it.
fn check_control_file(
    report: &mut VerifyReport,
    control: &ControlData,
    identity: Option<Identity>,
    end: Option<WalEnd>,
) {
    if identity.is_some_and(|identity| identity != control.identity) {
        let what =
            "it is not the log that member/control names: one of them is from another member or directory";
        report.add_damage(Component::Log, wal_file_path("meta"), None, what);
    } else if let Some(end) = end.filter(|end| *end < control.end) {
        let what = format!(
            "synced records are missing or damaged: the log reached byte {} of {}",
            control.end.offset,
            control.end.file()
        );
        report.add_damage(Component::Log, wal_file_path(&end.file()), Some(end.offset.into()), what);
    }
}

fn wal_file_path(name: &str) -> PathBuf {
    Path::new("member/wal").join(name)
}

/// Decodes the entries after index `after`.
pub(crate) fn check_entries_decode(
    report: &mut VerifyReport,
    reader: &WalReader,
    after: u64,
    stop: &CancelFlag,
) -> Result<(), VerifyError> {
    let (mut next, end) =
        (reader.first_index().max(after.saturating_add(1)), reader.last_index().saturating_add(1));
    while next < end {
        stop.fail_if_canceled()?;
        let entries = match reader.entries(next, end, READ_BYTES) {
            Ok(entries) => entries,
            Err(ReadError::Damaged { index, file, offset }) => {
                let what = format!("entry {index} cannot be read");
                report.add_damage(Component::Log, wal_file_path(&file), Some(offset), what);
                return Ok(());
            }
            Err(error) => {
                report.add_damage(Component::Log, wal_file_path(""), None, error_chain(&error));
                return Ok(());
            }
        };
        next += entries.len() as u64;
        for entry in entries {
            check_entry_decodes(report, entry);
        }
    }
    Ok(())
}

/// The entry's checksum matches. If it cannot be decoded, another version has written it.
fn check_entry_decodes(report: &mut VerifyReport, entry: Entry) {
    let index = entry.index;
    if let Err(error) = command::decode_commands(raft_node::entry_commands(entry)) {
        let what = format!("entry {index} cannot be decoded: {}", error_chain(&error));
        report.add_damage(Component::Log, wal_file_path(""), None, what);
    }
}

/// Checks whether the WAL continues where the database ends.
pub(crate) fn check_wal_continues_database(report: &mut VerifyReport, reader: Option<&WalReader>) {
    let Some(database) = report.database.clone() else { return };
    let applied = database.applied.index.0;
    // A missing or damaged WAL was already reported.
    let Some(log) = report.log.filter(|_| !report.is_damaged(Component::Log)) else { return };
    // The member stopped after its database was created or replaced, and before the WAL was reset. The next start does
    // that.
    let base = database.snapshot.map_or(raft_node::BOOTSTRAP_INDEX, |snapshot| snapshot.index.0);
    let term = reader.and_then(|reader| reader.term(applied));
    if applied == base && log.first <= applied + 1 && term != Some(database.applied.term.0) {
        report
            .notes
            .push("the log does not continue from the snapshot yet; the next start corrects this".to_owned());
        return;
    }
    let what = if log.first > applied + 1 {
        Some(format!("the log begins at entry {}, but the database ends at entry {applied}", log.first))
    } else if log.last < applied {
        Some(format!("the log ends at entry {}, but the database contains entries up to {applied}", log.last))
    } else {
        let term = term.unwrap_or(database.applied.term.0);
        (term != database.applied.term.0).then(|| {
            format!(
                "entry {applied} has term {term} in the log, but term {} in the database",
                database.applied.term
            )
        })
    };
    if let Some(what) = what {
        report.add_damage(Component::Log, wal_file_path(""), None, what);
    }
}
