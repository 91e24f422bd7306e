//! The file names in an archive directory. Several members and histories can share a directory, because their names differ.
//! Versions before 0.3 wrote names without a history, and ignore those with one.
//!
//! A file in a bucket, or an encrypted one, cannot be read cheaply or by its writer. Its name has further fields, with all
//! that is needed to continue, to choose and to delete it.

use std::io;
use std::path::{Path, PathBuf};

use backup_store::{ENCRYPTED_SUFFIX, Location};
use types::{ClusterHistory, ClusterId, HistoryId, Index, MemberId, Revision, Term};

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

/// Where an archive file ends. In a name, it follows the history as `-LAST-TERM-SECONDS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnd {
    /// The index of the last entry.
    pub index: Index,
    /// Its term.
    pub term: Term,
    /// When it was archived, in seconds since 1970-01-01 UTC.
    pub seconds: u64,
}

/// What else a restore must know of a snapshot. In a name, it follows the history as
/// `-CLUSTER-TERM-SINCE-PARENT-REVISION`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotSummary {
    /// The cluster.
    pub cluster: ClusterId,
    /// The term of the last entry.
    pub term: Term,
    /// The revision of v3.
    pub revision: Revision,
    /// The history; `None` before 0.3.
    pub history: Option<ClusterHistory>,
}

impl SnapshotSummary {
    /// A summary with all its fields.
    pub fn new(cluster: ClusterId, term: Term, revision: Revision, history: Option<ClusterHistory>) -> Self {
        Self { cluster, term, revision, history }
    }
}

impl LogFile {
    /// The path of such a file in `folder`.
    pub fn path(folder: &Path, history: HistoryId, member: MemberId, first: Index) -> PathBuf {
        folder.join(format!("log-{:016x}-{:016x}-{history}.kvlog", member.0, first.0))
    }

    /// The history in its name.
    pub fn history_id(&self) -> Option<HistoryId> {
        parse_file_name::<2, 3>(&self.path, "log-", ".kvlog")?.history
    }

    /// The path of a file that is written whole.
    pub(crate) fn whole_path(
        location: &Location,
        history: HistoryId,
        member: MemberId,
        first: Index,
        end: LogEnd,
    ) -> PathBuf {
        let LogEnd { index, term, seconds } = end;
        let fields =
            format!("{:016x}-{:016x}-{history}-{:x}-{:x}-{seconds}", member.0, first.0, index.0, term.0);
        location.path().join(format!("log-{fields}.kvlog{}", location.suffix()))
    }

    /// Its end, if it was written whole.
    pub fn named_end(&self) -> Option<LogEnd> {
        let [index, term, seconds] = parse_file_name::<2, 3>(&self.path, "log-", ".kvlog")?.more?;
        let (index, term) = (Index(parse_short_hex(index)?), Term(parse_short_hex(term)?));
        Some(LogEnd { index, term, seconds: seconds.parse().ok()? })
    }

    /// What the name of `path` says, if it is that of an archive file.
    pub fn parse(path: &Path) -> Option<Self> {
        let [member, first] = parse_file_name::<2, 3>(path, "log-", ".kvlog")?.fields;
        Some(Self {
            first: Index(parse_hex(first)?),
            member: MemberId(parse_hex(member)?),
            path: path.to_owned(),
        })
    }

    /// Those of all histories in a location, or only those of one member, sorted by their first entries.
    pub fn list(location: &Location, member: Option<MemberId>) -> io::Result<Vec<Self>> {
        list_files(location, "log-", member, Self::parse)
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
        let [member, index, seconds] = parse_file_name::<3, 5>(path, "snapshot-", ".db")?.fields;
        let (member, index) = (MemberId(parse_hex(member)?), Index(parse_hex(index)?));
        Some(Self { index, seconds: seconds.parse().ok()?, member, path: path.to_owned() })
    }

    /// The history in its name.
    pub fn history_id(&self) -> Option<HistoryId> {
        parse_file_name::<3, 5>(&self.path, "snapshot-", ".db")?.history
    }

    /// The path of a new one in `location`. A summary without a history is not part of the name.
    pub fn path_in_location(
        location: &Location,
        member: MemberId,
        index: Index,
        seconds: u64,
        summary: &SnapshotSummary,
    ) -> PathBuf {
        let SnapshotSummary { cluster, term, revision, history: Some(history) } = *summary else {
            return Self::path(location.path(), member, index, seconds);
        };
        let path = Self::path_in_history(location.path(), history.id, member, index, seconds);
        if location.is_plain_directory() {
            return path;
        }
        let (since, parent) = (history.since.0, history.parent.map_or(0, |parent| parent.0));
        let mut name = path.file_stem().unwrap_or_default().to_owned();
        name.push(format!(
            "-{:x}-{:x}-{since:x}-{parent:x}-{}.db{}",
            cluster.0,
            term.0,
            revision.0,
            location.suffix()
        ));
        location.path().join(name)
    }

    /// The summary in its name, if there is one.
    pub fn named_summary(&self) -> Option<SnapshotSummary> {
        let name = parse_file_name::<3, 5>(&self.path, "snapshot-", ".db")?;
        let [hex @ .., revision] = name.more?;
        let [cluster, term, since, parent] = hex.map(parse_short_hex);
        let history = ClusterHistory::new(
            name.history?,
            Index(since?),
            Some(HistoryId(parent?)).filter(|id| id.0 != 0),
        );
        Some(SnapshotSummary::new(
            ClusterId(cluster?),
            Term(term?),
            Revision(revision.parse().ok()?),
            Some(history),
        ))
    }

    /// Those of all histories in a location, or only those of one member, sorted by their last entries.
    pub fn list(location: &Location, member: Option<MemberId>) -> io::Result<Vec<Self>> {
        list_files(location, "snapshot-", member, Self::parse)
    }
}

fn list_files<T: Ord>(
    location: &Location,
    prefix: &str,
    member: Option<MemberId>,
    parse: impl Fn(&Path) -> Option<T>,
) -> io::Result<Vec<T>> {
    let start = member.map_or_else(|| prefix.to_owned(), |member| format!("{prefix}{:016x}-", member.0));
    let mut files: Vec<T> = location.list(&start)?.iter().filter_map(|file| parse(&file.path)).collect();
    files.sort();
    Ok(files)
}

/// `N` fields, the history that may follow them, and the `M` fields that may follow that.
struct FileName<'a, const N: usize, const M: usize> {
    fields: [&'a str; N],
    history: Option<HistoryId>,
    more: Option<[&'a str; M]>,
}

fn parse_file_name<'a, const N: usize, const M: usize>(
    path: &'a Path,
    prefix: &str,
    suffix: &str,
) -> Option<FileName<'a, N, M>> {
    let name = path.file_name()?.to_str()?.strip_prefix(prefix)?;
    let plain = name.strip_suffix(ENCRYPTED_SUFFIX);
    let parts: Vec<&str> = plain.unwrap_or(name).strip_suffix(suffix)?.split('-').collect();
    let (&fields, rest) = parts.split_first_chunk()?;
    let (history, more) = match rest {
        [] if plain.is_none() => return Some(FileName { fields, history: None, more: None }),
        [history] if plain.is_none() => (history, None),
        [history, more @ ..] => (history, Some(more.try_into().ok()?)),
        [] => return None,
    };
    Some(FileName { fields, history: Some(HistoryId(parse_hex(history)?)), more })
}

fn parse_short_hex(digits: &str) -> Option<u64> {
    u64::from_str_radix(digits, 16).ok()
}

fn parse_hex(digits: &str) -> Option<u64> {
    (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok()).flatten()
}
