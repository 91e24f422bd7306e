//! Reads log entries for lagging members from disk on a separate thread, so that a slow disk does not delay heartbeats.
//! raft is told that the entries are temporarily unavailable, and requests them again when they have been read.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};

use raft::GetEntriesContext;
use raft::eraftpb::Entry;
use wal::{ReadError, WalReader};

use crate::storage::{LogError, entry_from_wal, limit_entries_by_size};

/// The maximum size of one read: enough for a few messages.
const FETCH_BYTES_MAX: u64 = 2 << 20;
/// The maximum number of requests that wait for the same read. Others are repeated with the next heartbeat.
const WAITERS_MAX: usize = 8;

/// A read to be done on a thread that may wait for the disk.
pub struct EntryFetch {
    reader: WalReader,
    low: u64,
    high: u64,
    generation: u64,
}

/// The result of a read.
pub struct FetchedEntries {
    low: u64,
    generation: u64,
    entries: Result<Vec<Entry>, ReadError>,
}

impl EntryFetch {
    /// Does the read. Waits for the disk.
    pub fn run(self) -> FetchedEntries {
        let read = self.reader.entries(self.low, self.high, FETCH_BYTES_MAX);
        let entries = read.map(|entries| entries.into_iter().map(entry_from_wal).collect());
        FetchedEntries { low: self.low, generation: self.generation, entries }
    }
}

/// Pending and completed reads.
#[derive(Default)]
pub(crate) struct AsyncLogReads {
    enabled: bool,
    // Incremented when entries are replaced, because older reads are then invalid.
    generation: u64,
    fetched_batches: VecDeque<Vec<Entry>>,
    // A `RefCell`, because raft requests entries through a shared reference.
    requests: RefCell<FetchRequests>,
}

#[derive(Default)]
struct FetchRequests {
    ranges: Vec<(u64, u64)>,
    waiters: BTreeMap<u64, Vec<GetEntriesContext>>,
}

impl AsyncLogReads {
    /// From now on, entries may be read by another thread.
    pub(crate) fn enable(&mut self) {
        self.enabled = true;
    }

    /// Returns the reads that raft has asked for.
    pub(crate) fn take_pending_fetches(&mut self, reader: &WalReader) -> Vec<EntryFetch> {
        let (ranges, generation) = (std::mem::take(&mut self.requests.get_mut().ranges), self.generation);
        ranges
            .into_iter()
            .map(|(low, high)| EntryFetch { reader: reader.clone(), low, high, generation })
            .collect()
    }

    /// Keeps the result of a read. Returns its error, and raft's requests that wait for it.
    pub(crate) fn store_fetched_entries(
        &mut self,
        fetched: FetchedEntries,
        reads_max: usize,
    ) -> (Option<LogError>, Vec<GetEntriesContext>) {
        let FetchedEntries { low, generation, entries } = fetched;
        let error = match entries {
            Ok(entries) if generation == self.generation => {
                self.fetched_batches.push_front(entries);
                self.fetched_batches.truncate(reads_max);
                None
            }
            // Replaced or released in the meantime: raft requests them again, and gets the appropriate error.
            Ok(_) | Err(ReadError::Released { .. } | ReadError::Unwritten { .. }) => None,
            Err(error) => Some(LogError::Unreadable(error)),
        };
        (error, self.requests.get_mut().waiters.remove(&low).unwrap_or_default())
    }

    /// Returns entries from `low` on if they have been read. If not, schedules the read.
    pub(crate) fn entries_or_schedule_fetch(
        &self,
        low: u64,
        high: u64,
        bytes_max: Option<u64>,
        context: GetEntriesContext,
    ) -> Option<Vec<Entry>> {
        let block = self.fetched_batches.iter().find(|block| {
            let (first, last) = (block.first(), block.last());
            first.is_some_and(|first| first.index <= low) && last.is_some_and(|last| low <= last.index)
        });
        if let Some(block) = block {
            return Some(limit_entries_by_size(
                block.iter().filter(|entry| (low..high).contains(&entry.index)),
                bytes_max,
            ));
        }
        let mut requests = self.requests.borrow_mut();
        let known = requests.waiters.contains_key(&low);
        let waiters = requests.waiters.entry(low).or_default();
        if waiters.len() < WAITERS_MAX {
            waiters.push(context);
        }
        if !known {
            requests.ranges.push((low, high));
        }
        None
    }

    /// The entries that have been read.
    pub(crate) fn fetched_batches(&self) -> impl Iterator<Item = &Vec<Entry>> {
        self.fetched_batches.iter()
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Discards all reads, because entries were replaced.
    pub(crate) fn invalidate(&mut self) {
        self.generation += 1;
        self.fetched_batches.clear();
    }
}
