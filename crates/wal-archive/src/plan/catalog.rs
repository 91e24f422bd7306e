//! What is known about the files of a location before a restore reads them.

use std::path::{Path, PathBuf};

use backup_store::Location;
use types::{ClusterId, HistoryId, Index, Term};

use crate::file_names::{LogEnd, LogFile, SnapshotFile, SnapshotSummary};
use crate::reader::{ReadError, Reader};

/// The snapshots and archive files of all members and histories in a location.
#[derive(Clone, Debug)]
pub struct Catalog {
    /// For messages.
    pub(super) location: PathBuf,
    /// The snapshots, in any order.
    pub snapshots: Vec<ListedSnapshot>,
    /// The archive files, in any order.
    pub logs: Vec<ListedLog>,
    /// The files that end within an entry, each with that entry.
    pub(super) truncated: Vec<(LogFile, Index)>,
}

/// A snapshot. One that is damaged still shows how far its history went.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedSnapshot {
    /// What its name says.
    pub file: SnapshotFile,
    /// `None` if it cannot be read.
    pub summary: Option<SnapshotSummary>,
    /// Whether a restore has found it damaged.
    pub is_damaged: bool,
}

/// An archive file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedLog {
    pub(super) file: LogFile,
    pub(super) history: Option<HistoryId>,
    /// Unknown for a file that was written whole. Its history's id is enough.
    pub(super) cluster: Option<ClusterId>,
    /// When its first entry was archived, or else its last.
    pub(super) begin_seconds: Option<u64>,
    /// The last entry before any damage.
    pub(super) intact: Option<LogEnd>,
    /// The last entry that it is known to have had.
    pub(super) last: Index,
}

impl ListedSnapshot {
    /// The time of a snapshot whose name has none.
    pub const UNKNOWN_SECONDS: u64 = u64::MAX;

    /// One that is not known to be damaged.
    pub fn new(file: SnapshotFile, summary: Option<SnapshotSummary>) -> Self {
        Self { file, summary, is_damaged: false }
    }

    /// `None` before 0.3.
    pub fn history_id(&self) -> Option<HistoryId> {
        self.summary
            .map_or_else(|| self.file.history_id(), |summary| summary.history.map(|history| history.id))
    }

    pub(super) fn is_usable(&self) -> bool {
        self.summary.is_some() && !self.is_damaged
    }

    pub(super) fn term(&self) -> Term {
        self.summary.map_or(Term(0), |summary| summary.term)
    }

    /// The second in which it was taken. The name has the next one.
    pub(super) fn taken_seconds(&self) -> Option<u64> {
        (self.file.seconds != Self::UNKNOWN_SECONDS).then(|| self.file.seconds.saturating_sub(1))
    }
}

impl Catalog {
    /// An empty one.
    pub fn new(location: &Path) -> Self {
        Self { location: location.to_owned(), snapshots: Vec::new(), logs: Vec::new(), truncated: Vec::new() }
    }

    /// Adds an archive file. If its name does not say where it ends, it is read, and its damage is returned. That needs no key,
    /// because such a file is never encrypted.
    pub fn add_log(&mut self, location: &Location, file: LogFile) -> Option<ReadError> {
        let intact = file.named_end();
        let mut log = ListedLog {
            history: file.history_id(),
            cluster: None,
            begin_seconds: intact.map(|end| end.seconds),
            intact,
            last: intact.map_or(file.first, |end| end.index),
            file,
        };
        let mut damage = if intact.is_some() { None } else { log.read_extent(location).err() };
        if damage.take_if(|error| matches!(error, ReadError::CutOff { .. })).is_some() {
            self.truncated
                .push((log.file.clone(), log.intact.map_or(log.file.first, |end| Index(end.index.0 + 1))));
        }
        // A writer that was stopped leaves a file without entries.
        if log.intact.is_some() || damage.is_some() {
            self.logs.push(log);
        }
        damage
    }

    /// Notes that a replay has found no readable copy of this entry. Returns false if that was known.
    pub fn mark_unreadable(&mut self, history: Option<HistoryId>, entry: Index) -> bool {
        let has_it = |log: &&mut ListedLog| {
            log.history == history
                && log.file.first <= entry
                && log.intact.is_some_and(|end| end.index >= entry)
        };
        self.logs.iter_mut().filter(has_it).map(|log| log.intact = None).count() > 0
    }
}

impl ListedLog {
    fn read_extent(&mut self, location: &Location) -> Result<(), ReadError> {
        if self.file.path.metadata().is_ok_and(|about| about.len() == 0) {
            return Ok(());
        }
        let mut reader = Reader::open_in(location, &self.file)?;
        self.cluster = Some(reader.header().cluster);
        loop {
            let chunk = match reader.next_chunk() {
                Ok(Some(chunk)) => chunk,
                Ok(None) => return Ok(()),
                Err(error @ ReadError::CutOff { .. }) => return Err(error),
                Err(error) => {
                    let lost = self.intact.map_or(self.file.first, |end| Index(end.index.0 + 1));
                    let later =
                        matches!(error, ReadError::Damaged { .. }).then(|| reader.last_entry_after_damage());
                    self.last = later.flatten().unwrap_or(lost).max(lost);
                    return Err(error);
                }
            };
            let Some(last) = chunk.entries.last() else { continue };
            let seconds = u64::try_from(chunk.wall_ns / 1_000_000_000).unwrap_or(0);
            self.begin_seconds.get_or_insert(seconds);
            (self.intact, self.last) =
                (Some(LogEnd { index: last.index, term: last.term, seconds }), last.index);
        }
    }
}
