//! The log as raft sees it. Entries that are being written or were written recently are in memory; older ones are read
//! from the WAL.

pub(crate) mod fetch;

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::sync::Arc;

use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Result, Storage, StorageError};
use types::{Index, MemberId};
use wal::{ReadError, WalReader};

use crate::snapshot::SnapshotSource;
use crate::storage::fetch::AsyncLogReads;

/// The maximum size of applied entries that stay in memory if no peer can need them.
const CACHE_BYTES_MAX_NO_PEERS: usize = 256 << 10;

/// The WAL and the database do not fit together, or cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The database is ahead of the WAL: files from different members or times were mixed.
    #[error(
        "the database contains entries up to index {applied}, but the log ends at {last}: log files \
         are missing or were replaced; restore the data directory from a backup or replace this member"
    )]
    Behind {
        /// The applied index of the database.
        applied: u64,
        /// The last index in the log.
        last: u64,
    },
    /// There is a gap between the database and the WAL.
    #[error(
        "the database contains entries up to index {applied}, but the log begins at {first}: log files \
         are missing or were replaced; restore the data directory from a backup or replace this member"
    )]
    Hole {
        /// The applied index of the database.
        applied: u64,
        /// The first index in the log.
        first: u64,
    },
    /// The cluster has committed entries because this member had acknowledged them, but it no longer has them.
    #[error(
        "the cluster has committed index {commit}, but the log of this member ends at {last}: it has lost \
         acknowledged entries and must not vote; remove it, move its data directory aside and add it again"
    )]
    Forgotten {
        /// The committed index.
        commit: u64,
        /// The last index in the log.
        last: u64,
    },
    /// The WAL cannot be read.
    #[error("the log cannot be read")]
    Unreadable(#[source] ReadError),
    /// raft rejected the saved state.
    #[error("raft cannot start from the state on disk")]
    Raft(#[source] raft::Error),
}

pub(crate) struct RaftStorage {
    wal_reader: WalReader,
    hard_state: HardState,
    conf_state: ConfState,
    // Contiguous, up to the last entry. Empty after a start, even if there are entries on disk.
    cache: VecDeque<Entry>,
    cache_bytes: usize,
    last_on_disk_at_start: u64,
    // The index and term of a snapshot that replaces the log, until the WAL has been reset.
    base: Option<(u64, u64)>,
    source: Arc<dyn SnapshotSource>,
    pub(crate) async_reads: AsyncLogReads,
}

impl RaftStorage {
    pub(crate) fn new(
        wal_reader: WalReader,
        hard_state: HardState,
        conf_state: ConfState,
        source: Arc<dyn SnapshotSource>,
    ) -> Self {
        let last_on_disk_at_start = wal_reader.last_index();
        Self {
            wal_reader,
            hard_state,
            conf_state,
            cache: VecDeque::new(),
            cache_bytes: 0,
            last_on_disk_at_start,
            base: None,
            source,
            async_reads: AsyncLogReads::default(),
        }
    }

    /// A snapshot replaces the whole log: from now on it starts after the snapshot, whatever the files contain.
    pub(crate) fn begin_snapshot_install(&mut self, index: u64, term: u64) {
        self.cache.clear();
        self.cache_bytes = 0;
        self.last_on_disk_at_start = index;
        self.base = Some((index, term));
        self.async_reads.invalidate();
    }

    pub(crate) fn wal_reader(&self) -> WalReader {
        self.wal_reader.clone()
    }

    /// The WAL has been reset to the snapshot.
    pub(crate) fn end_snapshot_install(&mut self) {
        self.base = None;
    }

    /// Adds entries that are being written to disk. They replace existing entries with the same indexes.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        let last = self.cache.back().map_or(self.last_on_disk_at_start, |entry| entry.index);
        if first.index <= last {
            self.async_reads.invalidate();
        }
        while self.cache.back().is_some_and(|last| last.index >= first.index) {
            if let Some(entry) = self.cache.pop_back() {
                self.cache_bytes -= entry_memory_bytes(&entry);
            }
        }
        if self.cache.is_empty() {
            self.last_on_disk_at_start = first.index - 1;
        }
        for entry in entries {
            self.cache_bytes += entry_memory_bytes(entry);
            self.cache.push_back(entry.clone());
        }
    }

    /// Removes applied entries that are on disk from memory, oldest first, down to the limit.
    pub(crate) fn trim_cache(&mut self, applied: u64, has_no_peers: bool, bytes_max: usize) {
        let bytes_max = if has_no_peers { CACHE_BYTES_MAX_NO_PEERS } else { bytes_max };
        while self.cache_bytes > bytes_max && self.cache.front().is_some_and(|entry| entry.index <= applied) {
            if let Some(entry) = self.cache.pop_front() {
                self.cache_bytes -= entry_memory_bytes(&entry);
                self.last_on_disk_at_start = self.last_on_disk_at_start.max(entry.index);
            }
        }
    }

    /// The size of all entries in memory, including those that were read for lagging members.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.cache_bytes
            + self
                .async_reads
                .fetched_batches()
                .map(|block| block.iter().map(entry_memory_bytes).sum::<usize>())
                .sum::<usize>()
    }

    /// All entries of the range, however many there are. Before an election, raft searches the committed entries for
    /// membership changes that are not applied yet, and must not miss any.
    fn all_entries(&self, low: u64, high: u64) -> Result<Vec<Entry>> {
        let cache_first = self.cache.front().map_or(high, |entry| entry.index).min(high);
        let mut entries = Vec::new();
        let mut next = low;
        while next < cache_first {
            let read = self.read_from_wal(next, cache_first, None)?;
            let last = read.last().ok_or(Error::Store(StorageError::Unavailable))?;
            next = last.index + 1;
            entries.extend(read);
        }
        entries.extend(self.cache.iter().filter(|entry| (next..high).contains(&entry.index)).cloned());
        Ok(entries)
    }

    fn read_from_wal(&self, low: u64, high: u64, max_bytes: Option<u64>) -> Result<Vec<Entry>> {
        let entries =
            self.wal_reader.entries(low, high, max_bytes.unwrap_or(u64::MAX)).map_err(
                |error| match error {
                    // Released in the meantime: raft continues with a snapshot.
                    ReadError::Released { .. } => Error::Store(StorageError::Compacted),
                    error => Error::Store(StorageError::Other(Box::new(error))),
                },
            )?;
        Ok(entries.into_iter().map(entry_from_wal).collect())
    }
}

fn entry_memory_bytes(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len() + std::mem::size_of::<Entry>()
}

/// As many of the entries as fit, but at least one.
pub(crate) fn limit_entries_by_size<'e>(
    entries: impl Iterator<Item = &'e Entry>,
    bytes_max: Option<u64>,
) -> Vec<Entry> {
    let mut bytes = 0;
    let mut taken: Vec<Entry> = Vec::new();
    for entry in entries {
        bytes += entry_memory_bytes(entry) as u64;
        if bytes > bytes_max.unwrap_or(u64::MAX) && !taken.is_empty() {
            break;
        }
        taken.push(entry.clone());
    }
    taken
}

/// Converts an entry of the WAL to one of raft.
pub(crate) fn entry_from_wal(read: wal::Entry) -> Entry {
    let mut entry = Entry {
        index: read.index,
        term: read.term,
        context: read.context,
        data: read.data,
        ..Entry::default()
    };
    entry.set_entry_type(match read.kind {
        1 => EntryType::EntryConfChange,
        2 => EntryType::EntryConfChangeV2,
        _ => EntryType::EntryNormal,
    });
    entry
}

/// The commands in a log entry, for callers that apply entries without a replica.
pub fn entry_commands(entry: wal::Entry) -> bytes::Bytes {
    crate::entry_context::decode_entry(entry_from_wal(entry)).0
}

/// The entry type, as stored in the WAL.
pub(crate) fn wal_entry_kind(entry: &Entry) -> u8 {
    match entry.get_entry_type() {
        EntryType::EntryNormal => 0,
        EntryType::EntryConfChange => 1,
        EntryType::EntryConfChangeV2 => 2,
    }
}

impl Storage for RaftStorage {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf_state.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        if low < self.first_index()? {
            return Err(Error::Store(StorageError::Compacted));
        }
        let max_size = max_size.into();
        let cache_first = self.cache.front().map_or(high, |entry| entry.index);
        if max_size.is_none() && !context.can_async() {
            return self.all_entries(low, high);
        }
        if low < cache_first {
            // If the result is incomplete, raft requests the rest separately.
            let high = high.min(cache_first);
            if context.can_async() && self.async_reads.is_enabled() {
                return self
                    .async_reads
                    .entries_or_schedule_fetch(low, high, max_size, context)
                    .ok_or(Error::Store(StorageError::LogTemporarilyUnavailable));
            }
            return self.read_from_wal(low, high, max_size);
        }
        let from = usize::try_from(low - cache_first).unwrap_or(usize::MAX);
        let many = usize::try_from(high - low).unwrap_or(usize::MAX);
        Ok(limit_entries_by_size(self.cache.iter().skip(from).take(many), max_size))
    }

    fn term(&self, index: u64) -> Result<u64> {
        if let Some(first) = self.cache.front()
            && index >= first.index
        {
            let offset = usize::try_from(index - first.index).unwrap_or(usize::MAX);
            return self
                .cache
                .get(offset)
                .map(|entry| entry.term)
                .ok_or(Error::Store(StorageError::Unavailable));
        }
        if let Some((base, term)) = self.base {
            return match index.cmp(&base) {
                Ordering::Less => Err(Error::Store(StorageError::Compacted)),
                Ordering::Equal => Ok(term),
                Ordering::Greater => Err(Error::Store(StorageError::Unavailable)),
            };
        }
        self.wal_reader.term(index).ok_or(if index < self.wal_reader.first_index() {
            Error::Store(StorageError::Compacted)
        } else {
            Error::Store(StorageError::Unavailable)
        })
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.base.map_or_else(|| self.wal_reader.first_index(), |(index, _)| index + 1))
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.cache.back().map_or(self.last_on_disk_at_start, |entry| entry.index))
    }

    fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot> {
        // An older snapshot would leave a gap before the first entry of the log.
        let at_least = Index(request_index.max(self.first_index()? - 1));
        self.source
            .latest(at_least, MemberId(to))
            .filter(|mark| {
                mark.index >= at_least && mark.index.0 > 0 && mark.is_valid_for_member(MemberId(to))
            })
            .map(|mark| mark.to_raft())
            .ok_or(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
    }
}
