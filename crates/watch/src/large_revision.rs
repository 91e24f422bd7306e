//! Revisions whose events are too large to hold at once. The hub only finds out which watches they concern. Each of those gets
//! [`StoredEvents`], which its stream reads piece by piece, as fast as its client takes them.
//!
//! INVARIANT: a reader returns the same events each time it starts, or fails.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use mvcc::{Change, Mvcc, ReadError};
use types::{KeyRange, Revision, SharedEvent};

use crate::batch::load_events;
use crate::index::WatcherIndex;
use crate::outbox::PendingReply;
use crate::watcher::EventFilter;
use crate::{Body, Hub, Limits, Reply};

/// For so long, no compaction affects the readers of a revision. A stalled client must not keep disk space for ever.
const PIN_DURATION: Duration = Duration::from_mins(1);
/// Streams do not share their pieces, so these are smaller than a reply from the history by this factor.
const PIECE_DIVISOR: usize = 4;

/// A pinned history, and when it is released at the latest, once the hub was told the time.
pub(crate) type PinnedHistory = (Arc<Mvcc>, Option<Instant>);

/// A large revision, and for the ranges of the watches that need it, the numbers from their first to their last change.
pub(crate) struct LargeRevision {
    pub(crate) revision: Revision,
    history: Arc<Mvcc>,
    changes: HashMap<KeyRange, Range<u32>>,
}

impl LargeRevision {
    /// Reads all keys of the revision once, so that many watches of small ranges do not each have to.
    pub(crate) fn locate_changes(mut self, limits: &Limits) -> Result<Self, ReadError> {
        let (mut index, mut found) = (WatcherIndex::default(), Vec::new());
        for (slot, (range, changes)) in (0..).zip(&mut self.changes) {
            index.insert(range, slot);
            found.push(changes);
        }
        let mut next = Some(0);
        while let Some(first) = next {
            let changes;
            (changes, next) = read_part(
                &self.history,
                self.revision,
                first,
                limits.piece_changes_max,
                limits.piece_bytes_max,
            )?;
            for (number, change) in (first..).zip(changes) {
                index.for_each_group_of_key(change.key(), &mut |group| {
                    for slot in index.watchers_of_group(group) {
                        let numbers = &mut *found[*slot as usize];
                        *numbers = if numbers.end == 0 { number } else { numbers.start }..number + 1;
                    }
                });
            }
        }
        Ok(self)
    }
}

/// Changes of `revision` from the number `first` on, and the number of the next one, if there is one.
fn read_part(
    mvcc: &Mvcc,
    revision: Revision,
    first: u32,
    changes_max: usize,
    bytes_max: usize,
) -> Result<(Vec<Change>, Option<u32>), ReadError> {
    let (mut chunk, next) = mvcc.changes_without_values(revision, first, changes_max, bytes_max, |_| true)?;
    chunk.list.retain(|change| change.revision() == revision);
    Ok((chunk.list, (chunk.until < revision && next > first).then_some(next)))
}

/// The events of one revision for one watch, which are still in the history. A clone starts at the same event.
#[derive(Clone)]
pub struct StoredEvents {
    pinned: Weak<Mvcc>,
    /// The compacted revision of the pinned history.
    compacted: Revision,
    pub(crate) revision: Revision,
    range: KeyRange,
    filter: EventFilter,
    /// The numbers of the changes that are left.
    changes: Range<u32>,
    /// How many changes fitted into the last piece.
    piece_changes: usize,
    limits: Limits,
}

impl StoredEvents {
    /// The next events, or `None` after the last. May block on disk I/O. It uses the `current` keyspace if it is read late,
    /// and then fails if the revision has been compacted.
    pub fn read(&mut self, current: &Mvcc) -> Result<Option<Arc<[Arc<SharedEvent>]>>, ReadError> {
        let (pinned, bytes_max) =
            (self.pinned.upgrade(), self.limits.piece_bytes_max.div_ceil(PIECE_DIVISOR));
        let mvcc = pinned.as_deref().unwrap_or(current);
        while !self.changes.is_empty() {
            let count = self.piece_changes.min(self.changes.len());
            let (mut changes, next) = read_part(mvcc, self.revision, self.changes.start, count, bytes_max)?;
            changes.retain(|change| self.range.contains(change.key()) && self.filter.wants(change.kind()));
            let (events, bytes) = match load_events(changes, self.filter.wants_prev_kv(), mvcc, bytes_max) {
                Err(ReadError::TooLarge) => {
                    self.piece_changes = count.div_ceil(4);
                    continue;
                }
                loaded => loaded?,
            };
            // A compaction at the revision itself takes the previous values away.
            if mvcc.history_start() >= self.revision && mvcc.history_start() != self.compacted {
                return Err(ReadError::Compacted);
            }
            if bytes < bytes_max / 2 {
                self.piece_changes = self.limits.piece_changes_max.min(2 * count);
            }
            self.changes.start = next.unwrap_or(self.changes.end);
            if !events.is_empty() {
                return Ok(Some(events));
            }
        }
        Ok(None)
    }
}

impl Hub {
    /// Lets the hub leave the events of a revision in the history if they need more than about `bytes` of memory. A reply then
    /// has no events, and [`crate::Outbox::take_stored_events`] has them.
    #[must_use]
    pub fn with_revision_bytes_max(mut self, bytes: usize) -> Self {
        self.revision_bytes_max = bytes;
        self
    }

    /// Begins the delivery of a large revision to the watches that need it next.
    pub(crate) fn pin_large_revision(&self, revision: Revision) -> LargeRevision {
        let range = |slot: &u32| (self.lagging.key_range_of_group(self.watchers[*slot as usize].group), 0..0);
        let changes = self.cohorts.members_at(revision).iter().map(range).collect();
        LargeRevision { revision, history: Arc::new(self.mvcc.pin_history()), changes }
    }

    /// Gives a reply to each of those watches that has changes in it.
    pub(crate) fn deliver_large_revision(
        &mut self,
        LargeRevision { revision, history, changes }: LargeRevision,
    ) {
        if revision <= history.history_start() {
            self.cancel_prev_kv_watches(revision);
        }
        for &slot in self.cohorts.members_at(revision) {
            let watcher = &mut self.watchers[slot as usize];
            let range = self.lagging.key_range_of_group(watcher.group);
            // A watch that has joined meanwhile searches the whole revision.
            let changes = changes.get(&range).cloned().unwrap_or(0..u32::MAX);
            if changes.is_empty() {
                continue;
            }
            let stored = StoredEvents {
                pinned: Arc::downgrade(&history),
                compacted: history.compacted_revision(),
                revision,
                range,
                filter: watcher.event_filter(),
                changes,
                piece_changes: 1,
                limits: self.limits,
            };
            watcher.record_events(revision);
            let body = Body::Events { events: Arc::default(), fragment: watcher.allows_fragments() };
            let (reply, bytes) = (Reply { id: watcher.id, revision, body }, size_of::<StoredEvents>());
            let pending = &mut self.streams[watcher.stream as usize].pending;
            if pending.is_empty() {
                self.touched.push(watcher.stream);
            }
            pending.push(PendingReply {
                slot,
                reply,
                bytes,
                own_bytes: bytes,
                stored: Some(Box::new(stored)),
            });
        }
        self.pinned.push((history, None));
        self.flush_pending_replies();
    }

    /// Releases the histories that nobody reads, or that were pinned for long.
    pub(crate) fn release_pinned_histories(&mut self, now: Instant) {
        self.pinned.retain_mut(|(history, deadline)| {
            !self.streams.is_empty()
                && Arc::weak_count(history) > 0
                && now < *deadline.get_or_insert(now + PIN_DURATION)
        });
    }
}
