//! All watches of a member, and the requests that change them.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Instant;

use hashbrown::DefaultHashBuilder;
use mvcc::Mvcc;
use slab::Slab;
use stdx::WakeBatch;
use types::{Revision, WatchId, WatchSpec};

use crate::arena::Arena;
use crate::id_table::WatchIdTable;
use crate::index::{WatcherIndex, long_key_bytes};
use crate::lagging::UnsyncedGroups;
use crate::outbox::PendingReply;
use crate::watcher::{NO_SLOT, Watcher};
use crate::{Body, CloseReason, Limits, Outbox, Reply};

/// Reasons for refusing a watch; the first two are etcd's texts.
const DUPLICATE: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const EMPTY: &str = "mvcc: watcher range is empty";
const TOO_MANY: &str = "kvorum: too many watches";

/// A stream of watches. IDs are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

/// The numbers of streams and watches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HubCounts {
    /// Open streams.
    pub streams: usize,
    /// Watches.
    pub watches: usize,
    /// Lagging watches.
    pub lagging: usize,
    /// Streams with a pending progress reply.
    pub owed: usize,
}

/// A stream with its watches.
pub(crate) struct Stream {
    pub(crate) id: StreamId,
    pub(crate) outbox: Arc<Outbox>,
    requires_leader: bool,
    pub(crate) watches: WatchIdTable,
    next_id: i64,
    /// The latest revision at which one of its watches starts, as far as that is the next revision at most.
    latest_start: Revision,
    /// The watches that were created to start later than that, by their start.
    future_starts: BTreeSet<(Revision, u32)>,
    /// The number of lagging watches, and the blocked ones that wait for space in the outbox.
    pub(crate) lagging: usize,
    pub(crate) blocked: Vec<u32>,
    /// Replies that have not been offered to the outbox yet.
    pub(crate) pending: Vec<PendingReply>,
    /// Watches with progress notifications, and the time of the next notification.
    pub(crate) progress_watches: BTreeSet<u32>,
    pub(crate) due: Option<Instant>,
    /// Set if a progress reply is pending: the lowest revision it may report.
    pub(crate) progress_requested: Option<Revision>,
}

impl Stream {
    /// Whether a watch starts after the revision that follows `seen`. A client that resumed it after `seen` would get events
    /// that it did not ask for, or has already received from another member.
    pub(crate) fn has_future_revision_watch(&self, seen: Revision) -> bool {
        self.latest_start > seen.next()
            || self.future_starts.last().is_some_and(|(from, _)| *from > seen.next())
    }

    /// A watch needs the events from this revision on.
    pub(crate) fn record_start_revision(&mut self, from: Revision) {
        self.latest_start = self.latest_start.max(from);
    }

    /// A watch needs the events from a revision on that lies in the future.
    fn record_future_start_revision(&mut self, from: Revision, slot: u32, seen: Revision) {
        while self.future_starts.first().is_some_and(|(from, _)| *from <= seen) {
            self.future_starts.pop_first();
        }
        self.future_starts.insert((from, slot));
    }
}

/// The hub; see the module documentation.
pub struct Hub {
    pub(crate) mvcc: Arc<Mvcc>,
    pub(crate) limits: Limits,
    /// The size from which a revision is large, and the histories from which streams read such revisions.
    pub(crate) revision_bytes_max: usize,
    pub(crate) pinned: Vec<crate::large_revision::PinnedHistory>,
    /// The oldest compaction whose history is retained, and since when.
    pub(crate) oldest_retained: Option<(Revision, Instant)>,
    pub(crate) history_demand: crate::HistoryDemand,
    /// The revision up to which the synced watches have received everything.
    pub(crate) synced_revision: Revision,
    pub(crate) watchers: Arena<Watcher>,
    pub(crate) synced: WatcherIndex,
    pub(crate) lagging: WatcherIndex,
    pub(crate) cohorts: UnsyncedGroups,
    pub(crate) streams: Slab<Stream>,
    by_id: HashMap<StreamId, u32>,
    hasher: DefaultHashBuilder,
    /// Streams with pending replies.
    pub(crate) touched: Vec<u32>,
    pub(crate) total_bytes: crate::outbox::SharedByteCounter,
    pub(crate) wake_batch: WakeBatch,
    /// Streams ordered by the time of their next progress notification.
    pub(crate) due: BTreeSet<(Instant, u32)>,
    /// Streams with a pending progress reply.
    pub(crate) progress_requests: BTreeSet<u32>,
}

impl Hub {
    /// A hub without streams.
    pub fn new(mvcc: Arc<Mvcc>, limits: Limits) -> Self {
        Self {
            synced_revision: mvcc.revision(),
            mvcc,
            limits,
            revision_bytes_max: usize::MAX,
            pinned: Vec::new(),
            oldest_retained: None,
            history_demand: crate::HistoryDemand::None,
            watchers: Arena::default(),
            synced: WatcherIndex::default(),
            lagging: WatcherIndex::default(),
            cohorts: UnsyncedGroups::default(),
            streams: Slab::new(),
            by_id: HashMap::new(),
            hasher: DefaultHashBuilder::default(),
            touched: Vec::new(),
            total_bytes: Arc::default(),
            wake_batch: WakeBatch::default(),
            due: BTreeSet::new(),
            progress_requests: BTreeSet::new(),
        }
    }

    /// Scales what all outboxes together may hold.
    #[must_use]
    pub fn with_memory_limit(mut self, limit: memory::MemoryLimit) -> Self {
        self.total_bytes = Arc::new(crate::outbox::OutboxTotal::new(limit));
        self
    }

    /// Replaces the limits, and that of [`Self::with_revision_bytes_max`]. Watches beyond them go on.
    pub fn set_limits(&mut self, limits: Limits, revision_bytes_max: usize) {
        (self.limits, self.revision_bytes_max) = (limits, revision_bytes_max);
    }

    /// Current numbers of streams and watches.
    pub fn counts(&self) -> HubCounts {
        HubCounts {
            streams: self.streams.len(),
            watches: self.watchers.len(),
            lagging: self.lagging.len(),
            owed: self.progress_requests.len(),
        }
    }

    /// The number of events that wait in outboxes and their size in bytes. Events that wait in several streams are
    /// counted for each. Visits every stream.
    pub fn pending_event_totals(&self) -> (usize, usize) {
        let pending = self.streams.iter().map(|(_, stream)| stream.outbox.pending_event_totals());
        pending.fold((0, 0), |(events, bytes), (more, more_bytes)| (events + more, bytes + more_bytes))
    }

    /// The memory used by all watches, in bytes, without their keys.
    pub fn watches_bytes(&self) -> usize {
        self.watchers.len() * size_of::<Watcher>()
    }

    /// Opens a stream.
    pub fn open(&mut self, id: StreamId, outbox: Arc<Outbox>, requires_leader: bool) {
        let stream = Stream {
            id,
            outbox,
            requires_leader,
            watches: WatchIdTable::default(),
            next_id: 0,
            latest_start: Revision(0),
            future_starts: BTreeSet::new(),
            lagging: 0,
            blocked: Vec::new(),
            pending: Vec::new(),
            progress_watches: BTreeSet::new(),
            due: None,
            progress_requested: None,
        };
        let at = self.streams.insert(stream) as u32;
        self.by_id.insert(id, at);
    }

    /// Closes a stream with all its watches.
    pub fn close(&mut self, id: StreamId) {
        let Some(at) = self.by_id.remove(&id) else { return };
        let watches = std::mem::take(&mut self.streams[at as usize].watches);
        for slot in watches {
            self.remove_watch(slot);
        }
        let stream = self.streams.remove(at as usize);
        self.progress_requests.remove(&at);
        if let Some(due) = stream.due {
            self.due.remove(&(due, at));
        }
    }

    /// Ends all streams, or only those that require a leader.
    pub fn end_streams(&mut self, end: CloseReason, all: bool) {
        for (_, stream) in &self.streams {
            if all || stream.requires_leader {
                stream.outbox.end(end);
            }
        }
    }

    /// Wakes the readers of all streams, even without replies.
    pub fn wake_readers(&self) {
        for (_, stream) in &self.streams {
            stream.outbox.wake_reader();
        }
    }

    /// Creates a watch. `now` is used to schedule progress notifications.
    pub fn create(&mut self, stream: StreamId, spec: &WatchSpec, now: Instant) {
        let Some(&at) = self.by_id.get(&stream) else { return };
        let current = self.refresh_revision();
        let id = match self.validate_new_watch(at, spec) {
            Ok(id) => id,
            Err(why) => return self.send_control_reply(at, WatchId::NONE, current, Body::Refused(why)),
        };
        let from = spec.start.unwrap_or(current.next());
        self.send_control_reply(at, id, current, Body::Created);
        let compacted = self.mvcc.compacted_revision();
        // Start revision 0 is always compacted.
        if from < compacted || from == Revision(0) {
            return self.send_control_reply(
                at,
                id,
                Revision(0),
                Body::Canceled { compacted: Some(compacted) },
            );
        }
        let mut watcher = Watcher::new(id, at, from, spec);
        watcher.set_starts_compacted(from == compacted);
        let slot = self.watchers.insert(watcher) as u32;
        let stream = &mut self.streams[at as usize];
        stream.watches.insert(slot, &self.watchers, &self.hasher);
        if from > current.next() {
            stream.record_future_start_revision(from, slot, self.synced_revision);
        } else {
            stream.record_start_revision(from);
        }
        if spec.progress_notify {
            stream.progress_watches.insert(slot);
            self.schedule_progress(at, now);
        }
        self.add_watcher_to_index(slot, &spec.range, from <= current);
        if from <= current {
            self.enter_unsynced_group(slot, from);
        }
    }

    /// Cancels a watch, if it exists.
    pub fn cancel(&mut self, stream: StreamId, id: WatchId) {
        let Some(&at) = self.by_id.get(&stream) else { return };
        if let Some(slot) = self.streams[at as usize].watches.remove(id, &self.watchers, &self.hasher) {
            self.remove_watch(slot);
            self.send_control_reply(at, id, self.mvcc.revision(), Body::Canceled { compacted: None });
        }
    }

    /// The reader of a stream has freed space in its outbox: blocked watches continue.
    pub fn unblock(&mut self, stream: StreamId) {
        let Some(&at) = self.by_id.get(&stream) else { return };
        for slot in std::mem::take(&mut self.streams[at as usize].blocked) {
            self.watchers[slot as usize].set_blocked(false);
            self.enter_unsynced_group(slot, self.watchers[slot as usize].from);
        }
    }

    pub(crate) fn stream_slot(&self, id: StreamId) -> Option<u32> {
        self.by_id.get(&id).copied()
    }

    /// The current revision. Without synced watches, `seen` can advance to it.
    pub(crate) fn refresh_revision(&mut self) -> Revision {
        let current = self.mvcc.revision();
        if self.synced.len() == 0 {
            self.synced_revision = self.synced_revision.max(current);
        }
        current
    }

    fn validate_new_watch(&mut self, at: u32, spec: &WatchSpec) -> Result<WatchId, &'static str> {
        let Self { watchers, hasher, streams, limits, synced, lagging, .. } = self;
        let stream = &mut streams[at as usize];
        let is_taken = |stream: &Stream, id| stream.watches.contains(id, watchers, hasher);
        if spec.range.is_empty() {
            return Err(EMPTY);
        }
        if spec.id.is_some_and(|id| is_taken(stream, id)) {
            return Err(DUPLICATE);
        }
        let key_bytes = synced.long_key_bytes() + lagging.long_key_bytes() + long_key_bytes(&spec.range);
        if key_bytes > limits.long_key_bytes_max
            || watchers.len() >= limits.watches_max
            || stream.watches.len() >= limits.watches_per_stream_max
        {
            return Err(TOO_MANY);
        }
        Ok(spec.id.unwrap_or_else(|| {
            while is_taken(stream, WatchId(stream.next_id)) {
                stream.next_id += 1;
            }
            stream.next_id += 1;
            WatchId(stream.next_id - 1)
        }))
    }

    /// Adds a reply without events to the outbox of a stream.
    pub(crate) fn send_control_reply(&self, at: u32, id: WatchId, revision: Revision, body: Body) {
        self.streams[at as usize].outbox.push_control(Reply { id, revision, body }, &self.limits);
    }

    /// Cancels a watch that needs compacted revisions.
    pub(crate) fn cancel_compacted(&mut self, slot: u32, compacted: Revision) {
        let Watcher { id, stream, .. } = self.watchers[slot as usize];
        self.streams[stream as usize].watches.remove(id, &self.watchers, &self.hasher);
        self.remove_watch(slot);
        self.send_control_reply(stream, id, Revision(0), Body::Canceled { compacted: Some(compacted) });
    }

    /// Adds a watch to the index of synced or of lagging watches.
    pub(crate) fn add_watcher_to_index(&mut self, slot: u32, range: &types::KeyRange, lags: bool) {
        let index = if lags { &mut self.lagging } else { &mut self.synced };
        let (group, group_pos) = index.insert(range, slot);
        let watcher = &mut self.watchers[slot as usize];
        (watcher.group, watcher.group_pos) = (group, group_pos);
        watcher.set_lagging(lags);
        if lags {
            self.streams[watcher.stream as usize].lagging += 1;
        }
    }

    /// Removes a watch from its index.
    pub(crate) fn remove_watcher_from_index(&mut self, slot: u32) {
        let Watcher { group, group_pos, stream, .. } = self.watchers[slot as usize];
        let lags = self.watchers[slot as usize].is_lagging();
        let index = if lags { &mut self.lagging } else { &mut self.synced };
        if let Some(moved) = index.remove(group, group_pos) {
            self.watchers[moved as usize].group_pos = group_pos;
        }
        if lags {
            self.streams[stream as usize].lagging -= 1;
        }
    }

    /// Moves a watch to the given index.
    pub(crate) fn move_watcher_between_indexes(&mut self, slot: u32, lags: bool) {
        let watcher = &self.watchers[slot as usize];
        let index = if watcher.is_lagging() { &self.lagging } else { &self.synced };
        let range = index.key_range_of_group(watcher.group);
        self.remove_watcher_from_index(slot);
        self.add_watcher_to_index(slot, &range, lags);
    }

    /// Removes a watch everywhere except from the table of its stream.
    fn remove_watch(&mut self, slot: u32) {
        self.leave_unsynced_group(slot);
        self.remove_from_blocked_list(slot);
        self.remove_watcher_from_index(slot);
        let watcher = self.watchers.remove(slot as usize);
        self.streams[watcher.stream as usize].future_starts.remove(&(watcher.from, slot));
        if watcher.wants_progress() {
            self.streams[watcher.stream as usize].progress_watches.remove(&slot);
        }
    }

    /// Removes a watch from the blocked list of its stream.
    pub(crate) fn remove_from_blocked_list(&mut self, slot: u32) {
        let watcher = &mut self.watchers[slot as usize];
        if !watcher.is_blocked() {
            return;
        }
        watcher.set_blocked(false);
        let list_pos = watcher.list_pos;
        let blocked = &mut self.streams[watcher.stream as usize].blocked;
        blocked.swap_remove(list_pos as usize);
        if let Some(&moved) = blocked.get(list_pos as usize) {
            self.watchers[moved as usize].list_pos = list_pos;
        }
    }

    /// Blocks a watch until there is space in its outbox. `from` is the revision of its first undelivered event.
    pub(crate) fn block_watcher(&mut self, slot: u32, from: Revision) {
        if self.watchers[slot as usize].is_lagging() {
            self.leave_unsynced_group(slot);
        } else {
            self.move_watcher_between_indexes(slot, true);
        }
        let watcher = &mut self.watchers[slot as usize];
        watcher.advance_to(from);
        watcher.cohort = NO_SLOT;
        watcher.set_blocked(true);
        let blocked = &mut self.streams[watcher.stream as usize].blocked;
        watcher.list_pos = blocked.len() as u32;
        blocked.push(slot);
    }
}
