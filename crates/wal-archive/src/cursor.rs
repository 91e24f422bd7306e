//! Reads all entries after a given index, from as many files as necessary.
//!
//! The files can overlap: after a restart of a member, or if several members share the directory. Each entry is
//! returned once.
//!
//! Only the files of one history are read. Those of versions before 0.3 name none, and can contain both what a cluster
//! wrote after `--force-new-cluster` and what the lost members wrote. As in Raft, entries with the same index and term
//! have the same history.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{fs, io};

use backup_store::Location;
use types::{ClusterId, FORCED_TERMS, HistoryId, Index, MemberId, Term};

use crate::file_names::LogFile;
use crate::format::Chunk;
use crate::read_ahead::ReadAhead;
use crate::reader::{ReadError, Reader};

/// An iteration over the entries of an archive; see the module documentation.
#[derive(Debug)]
pub struct EntryCursor {
    cluster: ClusterId,
    history: Option<HistoryId>,
    files: ReadAhead,
    file: Option<Reader>,
    next: Index,
    // The term of the entry before `next`, and the members whose files contain it, as far as they were read.
    term: Term,
    holders: BTreeSet<MemberId>,
    // The error that ended the last file early. It does not matter if another file has the missing entries.
    last_error: Option<ReadError>,
    // The files that were written whole and cannot be read, each with its last entry.
    unreadable: Vec<(Index, ReadError)>,
    passed_over: Vec<String>,
}

/// Why the iteration cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum CursorError {
    /// The directory cannot be read.
    #[error("cannot read the folder {path}")]
    Folder {
        /// The directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A file cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The next entries are from after a start with `--force-new-cluster`, the previous ones perhaps not from before it.
    #[error(
        "the cluster was started with --force-new-cluster after entry {}: specify a snapshot from after that, or an \
         earlier target", .0.0
    )]
    Forced(Index),
    /// No file has the next entries.
    #[error("the archive has a gap: entries {} to {} are missing", .from.0, .until.0)]
    Gap {
        /// The first missing entry.
        from: Index,
        /// The last missing entry.
        until: Index,
        /// The error of a file that may have had them.
        #[source]
        cause: Option<ReadError>,
    },
}

impl EntryCursor {
    /// Iterates over the entries of `cluster` and `history` that come after the entry `after` with this term. The `files` are
    /// in the order of [`LogFile::list`].
    pub fn new(
        location: Location,
        files: Vec<LogFile>,
        cluster: ClusterId,
        history: Option<HistoryId>,
        (after, term): (Index, Term),
    ) -> Self {
        let next = Index(after.0 + 1);
        Self {
            cluster,
            history,
            files: ReadAhead::new(location, files),
            file: None,
            next,
            term,
            holders: BTreeSet::new(),
            last_error: None,
            unreadable: Vec::new(),
            passed_over: Vec::new(),
        }
    }

    /// What is wrong with the files whose entries others have had so far.
    pub fn passed_over(&self) -> impl Iterator<Item = String> {
        self.passed_over
            .iter()
            .cloned()
            .chain(self.unreadable.iter().map(|(_, error)| stdx::error_chain(error)))
    }

    /// Continues with the files of `history`, because the last entry gave the history this id.
    pub fn switch_history(&mut self, history: HistoryId) {
        self.history = Some(history);
    }

    /// The next chunk, without entries that were already returned; `None` at the end.
    pub fn next_chunk(&mut self) -> Result<Option<Chunk>, CursorError> {
        loop {
            let Some(reader) = &mut self.file else {
                if self.open_next_file()? {
                    continue;
                }
                return Ok(None);
            };
            match reader.next_chunk() {
                Ok(Some(mut chunk)) => {
                    let member = reader.header().member;
                    if !self.has_same_history(&chunk, member)? {
                        self.file = None;
                        continue;
                    }
                    chunk.entries.retain(|entry| entry.index >= self.next);
                    let (Some(first), Some(last)) = (chunk.entries.first(), chunk.entries.last()) else {
                        continue;
                    };
                    if first.index > self.next {
                        return Err(self.gap_error(first.index));
                    }
                    (self.next, self.term) = (Index(last.index.0 + 1), last.term);
                    self.holders = BTreeSet::from([member]);
                    let damage =
                        self.last_error.take().filter(|error| !matches!(error, ReadError::CutOff { .. }));
                    self.passed_over.extend(damage.map(|error| stdx::error_chain(&error)));
                    return Ok(Some(chunk));
                }
                Ok(None) => self.file = None,
                Err(error) => {
                    self.file = None;
                    // A file that was cut off is normal, so it must not hide the damage in another one.
                    if !matches!((&error, &self.last_error), (ReadError::CutOff { .. }, Some(_))) {
                        self.last_error = Some(error);
                    }
                }
            }
        }
    }

    /// Whether a chunk has the same history as the entries so far. In a history, terms never decrease.
    fn has_same_history(&mut self, chunk: &Chunk, member: MemberId) -> Result<bool, CursorError> {
        // A history with an id has its own files, and its first leader may take any term.
        let is_forced =
            |term: Term| self.history.is_none() && term.0 >= self.term.0.saturating_add(FORCED_TERMS);
        for entry in &chunk.entries {
            if entry.index < self.next {
                if entry.term > self.term {
                    let fork = CursorError::Forced(Index(entry.index.0 - 1));
                    return if is_forced(entry.term) { Err(fork) } else { Ok(false) };
                }
                if entry.index.0 + 1 == self.next.0 {
                    if entry.term != self.term {
                        return Ok(false);
                    }
                    self.holders.insert(member);
                }
                continue;
            }
            // Only a member that was forced has the entries on both sides.
            let is_strange = !self.holders.is_empty() && !self.holders.contains(&member);
            if entry.index == self.next && is_forced(entry.term) && is_strange {
                return Err(CursorError::Forced(Index(entry.index.0 - 1)));
            }
            return Ok(entry.term >= self.term);
        }
        Ok(true)
    }

    /// Opens the next file that may have the next entries. Returns false if there is none.
    fn open_next_file(&mut self) -> Result<bool, CursorError> {
        let is_wanted = |file: &LogFile| {
            file.history_id() == self.history && file.named_end().is_none_or(|end| end.index >= self.next)
        };
        let Some((file, opened)) = self.files.open_next(is_wanted) else {
            // A truncated last file is a normal end: its writer was stopped.
            return match self.take_error() {
                None | Some(ReadError::CutOff { .. }) => Ok(false),
                Some(error) => Err(error.into()),
            };
        };
        match opened {
            Ok(reader) if reader.header().cluster != self.cluster => {}
            Ok(reader) => self.file = Some(reader),
            Err(error) if let Some(end) = file.named_end() => {
                self.unreadable.push((end.index, error));
                // Without this, a store that is down, or a wrong key, would be tried for each later file.
                if self.files.peek().is_none_or(|other| other.first > self.next) {
                    return Err(self.take_error().expect("one was just added").into());
                }
            }
            // The disk was full when it was created, so it never got an entry.
            Err(ReadError::Foreign(path)) if fs::metadata(&path).is_ok_and(|found| found.len() == 0) => {}
            Err(error) => self.last_error = Some(error),
        }
        Ok(true)
    }

    /// The error of a file that should have had the next entry.
    fn take_error(&mut self) -> Option<ReadError> {
        match self.unreadable.iter().position(|(last, _)| *last >= self.next) {
            Some(at) => Some(self.unreadable.remove(at).1),
            None => self.last_error.take(),
        }
    }

    fn gap_error(&mut self, until: Index) -> CursorError {
        CursorError::Gap { from: self.next, until: Index(until.0 - 1), cause: self.take_error() }
    }
}
