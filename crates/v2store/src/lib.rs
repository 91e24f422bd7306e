//! The v2 keyspace: a tree of directories and files with optional TTLs, as served by etcd's `/v2/keys`.
//!
//! Reads are served from the tree in memory. Every change also stages rows of `Family::V2` in the batch of its log
//! entry, so the database always holds the same tree. The index and the events are staged once per batch, at its end.
//! The current time is always an argument; this crate never reads a clock. It also never talks to watchers: a change
//! returns its events, and the caller delivers them. The last thousand events are kept, in memory and on disk, for
//! later watches.
//!
//! A reader may see a change before its batch is written. This is safe: the change is already committed in the log, and
//! if the write fails, the process ends before it acknowledges anything that depends on the change.
//!
//! INVARIANT: a refused write changes nothing: neither the tree nor the index nor the batch.
//! INVARIANT: the rows, the tree and the index of expirations contain the same nodes.
//! INVARIANT: every event increases the index by exactly one.
//! INVARIANT: no node is deeper than `types::v2::PATH_DEPTH_MAX`; this bounds all recursion over the tree.

mod change;
mod event_row;
mod expirer;
mod expiries;
mod export_import;
mod history;
mod keyspace;
mod listing;
mod load;
mod load_history;
mod node;
mod response;
mod row;
mod stats;

use std::sync::Arc;

use backend::{Batch, Store};
use parking_lot::RwLock;
use types::v2::{Event, Get, Page, Path, Timestamp, V2Error, Watch, Write, code};

pub use expirer::V2Expirer;
pub use export_import::{StoredNode, decode_index_row, for_each_node, has_nodes, stage_index, stage_node};
pub use history::{HISTORY_BYTES_MAX, HISTORY_EVENTS_MAX, ancestor_paths, matches_watch, removes_directory};
use keyspace::Keyspace;
pub use listing::ListingSize;
pub use load::OpenError;
pub use row::Damage;
use row::RowWriter;

/// The index of an empty keyspace. A new single-member etcd uses up three indexes internally before it serves clients.
pub const INDEX_FIRST: u64 = 3;

/// The approximate bytes that the event history has in the files of the database.
pub fn history_file_bytes(store: &Store) -> u64 {
    store.file_bytes_before(backend::Family::V2, &event_row::END)
}

/// The v2 keyspace of one member. Any thread may read; a single thread applies writes.
pub struct V2Store {
    keyspace: RwLock<Keyspace>,
}

/// A part of the event history, filtered for a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventHistoryChunk {
    /// The matching events, in order.
    pub events: Vec<Arc<Event>>,
    /// The index at which to continue: the first one that was not examined.
    pub next: u64,
    /// The index of the keyspace at the time of the call.
    pub index: u64,
}

impl V2Store {
    /// Loads all rows into memory and validates them.
    pub fn open(store: &Store) -> Result<Self, OpenError> {
        Ok(Self { keyspace: RwLock::new(load::load_keyspace(store)?) })
    }

    /// The approximate memory use of the tree and the event history, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.tree_bytes() + self.history_bytes()
    }

    /// The approximate memory use of the tree, which is the same on all members, in bytes.
    pub fn tree_bytes(&self) -> usize {
        self.keyspace.read().tree_bytes()
    }

    /// What the event history uses in addition, in bytes. [`Self::limit_history`] bounds it.
    pub fn history_bytes(&self) -> usize {
        self.keyspace.read().history().memory_bytes()
    }

    /// The approximate size of all nodes, in bytes.
    pub fn node_bytes(&self) -> usize {
        self.keyspace.read().node_bytes()
    }

    /// The number of keys, without directories.
    pub fn key_count(&self) -> usize {
        self.keyspace.read().file_count()
    }

    /// Fits the event history to a process that may use `limit_bytes` of memory. It then keeps fewer events with large values.
    pub fn limit_history(&self, limit_bytes: usize) {
        let mut keyspace = self.keyspace.write();
        keyspace.history_mut().plan = memory::MemoryPlan::for_limit(Some(limit_bytes as u64));
        keyspace.history_mut().fit_to_plan();
    }

    /// While the disk is almost full, a large event history is kept only in memory, so a restart loses it.
    pub fn set_disk_low(&self, is_disk_low: bool) {
        // A writer would wait for listings, and make all other reads wait.
        if self.keyspace.read().history().is_disk_low != is_disk_low {
            self.keyspace.write().history_mut().is_disk_low = is_disk_low;
        }
    }

    /// The length of the value at `path`, which is 0 for a directory. `None` if there is no such node.
    pub fn value_len(&self, path: &Path) -> Option<usize> {
        Some(match &self.keyspace.read().find(path).ok()?.content {
            node::Content::File(value) => value.len(),
            node::Content::Directory(_) => 0,
        })
    }

    /// Whether the node at `path` is a directory. `None` if there is no such node.
    pub fn is_directory(&self, path: &Path) -> Option<bool> {
        Some(matches!(self.keyspace.read().find(path).ok()?.content, node::Content::Directory(_)))
    }

    /// The index of the last change.
    pub fn index(&self) -> u64 {
        self.keyspace.read().index()
    }

    /// Reads a file, or lists a directory; listings are always sorted by key. Writers wait while a listing is built.
    /// `now` is only used to compute the remaining TTL; an expired node stays visible until [`Write::Expire`] removes
    /// it.
    pub fn get(&self, get: &Get, now: Timestamp) -> Result<Event, V2Error> {
        self.keyspace.read().get(get, &Page::ALL, now).map(|(event, _)| event)
    }

    /// Like [`Self::get`] for a page, and tells whether children follow it. `None` if the children need more memory than `max`.
    pub fn get_page(
        &self,
        get: &Get,
        page: &Page,
        now: Timestamp,
        max: ListingSize,
    ) -> Option<Result<(Event, bool), V2Error>> {
        let keyspace = self.keyspace.read();
        keyspace.page_size(get, page, max).map(|_| keyspace.get(get, page, now))
    }

    /// The memory of the response to a read; `None` as soon as the children exceed `max`.
    pub fn page_size(&self, get: &Get, page: &Page, max: ListingSize) -> Option<ListingSize> {
        self.keyspace.read().page_size(get, page, max)
    }

    /// The earliest expiration time of all nodes, if any node expires.
    pub fn next_expiry(&self) -> Option<Timestamp> {
        self.keyspace.read().next_expiry()
    }

    /// The number of nodes that have expired at `now`, counting at most `nodes_max`.
    pub fn count_expired(&self, now: Timestamp, nodes_max: usize) -> usize {
        self.keyspace.read().count_expired(now, nodes_max)
    }

    /// The length of the longest path among the nodes that [`Self::count_expired`] counts.
    pub fn longest_expired_path(&self, now: Timestamp, nodes_max: usize) -> usize {
        self.keyspace.read().longest_expired_path(now, nodes_max)
    }

    /// Returns up to `events_max` past events for a watch, starting at index `since`. Fails with error 401 if events
    /// since then may have been dropped from the history.
    pub fn events_since(
        &self,
        watch: &Watch,
        since: u64,
        events_max: usize,
    ) -> Result<EventHistoryChunk, V2Error> {
        let keyspace = self.keyspace.read();
        let oldest = keyspace.history().oldest_index();
        if since < oldest {
            let cause = format!("the requested history has been cleared [{oldest}/{since}]");
            return Err(keyspace.v2_error(code::HISTORY_CLEARED, cause));
        }
        let (events, next) = keyspace.history().events_since(watch, since, events_max);
        let index = keyspace.index();
        // Everything was searched. A new keyspace has indexes without events.
        let next = if events.len() < events_max { next.max(index + 1) } else { next };
        Ok(EventHistoryChunk { events, next, index })
    }

    /// Applies a write: changes the tree immediately and stages the rows of its nodes. Call [`V2Store::stage`] before
    /// the batch is written. `now` is only used to compute the TTL in the response. Returns exactly one event; an
    /// `Expire` returns one per removed node, possibly none.
    pub fn apply(
        &self,
        write: &Write,
        now: Timestamp,
        batch: &mut Batch<'_>,
    ) -> Result<Vec<Arc<Event>>, V2Error> {
        self.keyspace.write().apply(write, now, &mut RowWriter::new(batch))
    }

    /// Consumes indexes for changes outside of the keyspace: etcd keeps its v2 users in the same tree as client keys.
    /// Watchers are not notified, but each index gets an entry in the history.
    pub fn skip_indexes(&self, indexes: u64) {
        self.keyspace.write().skip_indexes(indexes);
    }

    /// Raises the index, and removes all events, so that a wait for an earlier index is told that they are cleared. Nothing may
    /// be waiting for [`V2Store::stage`].
    pub fn bump_index(&self, indexes: u64, batch: &mut Batch<'_>) {
        self.keyspace.write().bump_index(indexes, &mut RowWriter::new(batch));
    }

    /// Gives the current index to the nodes that were last modified after `index`, without an event. Follows
    /// [`V2Store::bump_index`], which leaves no event that refers to them.
    pub fn touch_nodes_modified_after(&self, index: u64, batch: &mut Batch<'_>) {
        self.keyspace.write().touch_nodes_modified_after(index, &mut RowWriter::new(batch));
    }

    /// Stages the index and all events since the last call. Must be called at the end of each batch.
    pub fn stage(&self, batch: &mut Batch<'_>) {
        self.keyspace.write().stage_history_and_index(&mut RowWriter::new(batch));
    }
}

#[cfg(test)]
mod tests;
