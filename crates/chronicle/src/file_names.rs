//! The file names in an archive directory. Several members and histories can share a directory, because their names differ.
//! Versions before 0.3 wrote names without a history, and ignore those with one.

use std::path::{Path, PathBuf};
use std::{fs, io};

use types::{HistoryId, Index, MemberId};

/// An archive file: `log-MEMBER-FIRST-HISTORY.kvlog`, each with sixteen hexadecimal digits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogFile {
    /// The index of its first entry.
    pub first: Index,
    /// The member that wrote it.
    pub member: MemberId,
    /// Its path.
    pub path: PathBuf,
}

/// A snapshot file: `snapshot-MEMBER-INDEX-SECONDS-HISTORY.db`. The seconds are decimal, the others have sixteen
/// hexadecimal digits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotFile {
    /// The index of the last entry in it.
    pub index: Index,
    /// When it was created, in seconds since 1970-01-01 UTC. It has no later changes.
    pub seconds: u64,
    /// The member that created it.
    pub member: MemberId,
    /// Its path.
    pub path: PathBuf,
}

impl LogFile {
    /// The path of such a file in `folder`, without a history.
    pub fn path(folder: &Path, member: MemberId, first: Index) -> PathBuf {
        folder.join(format!("log-{:016x}-{:016x}.kvlog", member.0, first.0))
    }

    /// The path of such a file in `folder`.
    pub fn path_in_history(folder: &Path, history: HistoryId, member: MemberId, first: Index) -> PathBuf {
        folder.join(format!("log-{:016x}-{:016x}-{history}.kvlog", member.0, first.0))
    }

    /// The history in its name.
    pub fn history_id(&self) -> Option<HistoryId> {
        parse_file_name::<2>(&self.path, "log-", ".kvlog")?.1
    }
}

impl SnapshotFile {
    /// The path of such a file in `folder`, without a history.
    pub fn path(folder: &Path, member: MemberId, index: Index, seconds: u64) -> PathBuf {
        folder.join(format!("snapshot-{:016x}-{:016x}-{seconds}.db", member.0, index.0))
    }

    /// The path of such a file in `folder`.
    pub fn path_in_history(
        folder: &Path,
        history: HistoryId,
        member: MemberId,
        index: Index,
        seconds: u64,
    ) -> PathBuf {
        folder.join(format!("snapshot-{:016x}-{:016x}-{seconds}-{history}.db", member.0, index.0))
    }

    /// What the name of `path` says, if it is that of a snapshot.
    pub fn parse(path: &Path) -> Option<Self> {
        let ([member, index, seconds], _) = parse_file_name(path, "snapshot-", ".db")?;
        let (member, index) = (MemberId(parse_hex(member)?), Index(parse_hex(index)?));
        Some(Self { index, seconds: seconds.parse().ok()?, member, path: path.to_owned() })
    }

    /// The history in its name.
    pub fn history_id(&self) -> Option<HistoryId> {
        parse_file_name::<3>(&self.path, "snapshot-", ".db")?.1
    }
}

/// The archive files of all histories in `folder`, sorted by their first entries.
pub fn log_files(folder: &Path) -> io::Result<Vec<LogFile>> {
    list_files(folder, |path| {
        let ([member, first], _) = parse_file_name(path, "log-", ".kvlog")?;
        Some(LogFile {
            first: Index(parse_hex(first)?),
            member: MemberId(parse_hex(member)?),
            path: path.to_owned(),
        })
    })
}

/// The snapshots of all histories in `folder`, sorted by their last entries. Unfinished ones are ignored.
pub fn snapshot_files(folder: &Path) -> io::Result<Vec<SnapshotFile>> {
    list_files(folder, SnapshotFile::parse)
}

fn list_files<T: Ord>(folder: &Path, read: impl Fn(&Path) -> Option<T>) -> io::Result<Vec<T>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        files.extend(read(&entry?.path()));
    }
    files.sort();
    Ok(files)
}

/// Splits a name into `N` fields, and the history that may follow them.
fn parse_file_name<'a, const N: usize>(
    path: &'a Path,
    prefix: &str,
    suffix: &str,
) -> Option<([&'a str; N], Option<HistoryId>)> {
    let name = path.file_name()?.to_str()?.strip_prefix(prefix)?.strip_suffix(suffix)?;
    let parts: Vec<&str> = name.split('-').collect();
    match parts.split_first_chunk()? {
        (fields, []) => Some((*fields, None)),
        (fields, [history]) => Some((*fields, Some(HistoryId(parse_hex(history)?)))),
        _ => None,
    }
}

fn parse_hex(digits: &str) -> Option<u64> {
    (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok()).flatten()
}
