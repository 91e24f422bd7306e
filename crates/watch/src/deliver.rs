//! Delivery of changes: finds the groups that watch the changed keys, creates the events once for all watches of a
//! group with the same filters, and places them in the outboxes.

use mvcc::{Change, Changes, ReadError};
use types::Revision;

use crate::batch::{ChangeBatch, EventsWithSize, SkipReason};
use crate::hub::Stream;
use crate::outbox::PendingReply;
use crate::watcher::{EventFilter, Watcher};
use crate::{Body, Hub, Limits, Reply};

impl Hub {
    /// Delivers changes that were just published. An error means damaged data, and the member must stop.
    pub fn apply(&mut self, changes: Changes) -> Result<(), ReadError> {
        if changes.are_spilled() {
            self.mark_lagging(changes.until);
        }
        let Changes { after, until, list } = changes;
        // Already covered by a snapshot or by reading the current revision.
        if until <= self.synced_revision {
            return Ok(());
        }
        self.mark_lagging(after);
        if self.synced.len() > 0 {
            for chunk in split_changes_by_size(list, &self.limits) {
                self.deliver(&mut ChangeBatch::new(chunk, self.limits.piece_bytes_max), None)?;
            }
        }
        self.synced_revision = until;
        Ok(())
    }

    /// Some or all changes up to the last publication were dropped: synced watches read them from the history.
    pub fn on_changes_dropped(&mut self) {
        self.mark_lagging(self.mvcc.revision());
    }

    /// Delivers to the synced watches or, if `until` is set, to the participating cohorts, whose history was read up to
    /// there.
    pub(crate) fn deliver(
        &mut self,
        batch: &mut ChangeBatch,
        until: Option<Revision>,
    ) -> Result<(), ReadError> {
        let index = if until.is_some() { &self.lagging } else { &self.synced };
        for of_group in index.matching_groups(batch.keys()).chunk_by(|one, other| one.0 == other.0) {
            for (slot, from) in self.deliver_to_group(batch, of_group, until)? {
                // The thread for the history reads their previous values, and other watches do not wait for that.
                self.move_watcher_between_indexes(slot, true);
                self.enter_unsynced_group(slot, from);
            }
        }
        self.flush_pending_replies();
        Ok(())
    }

    /// Returns the watches whose events are too costly, each with the first revision that it needs.
    fn deliver_to_group(
        &mut self,
        batch: &mut ChangeBatch,
        hits: &[(u32, u32)],
        until: Option<Revision>,
    ) -> Result<Vec<(u32, Revision)>, ReadError> {
        let mut costly = Vec::new();
        let Self { synced, lagging, watchers, streams, cohorts, touched, mvcc, .. } = self;
        let Some(&(group, first)) = hits.first() else { return Ok(costly) };
        let index = if until.is_some() { lagging } else { synced };
        let first = batch.revision(first);
        // Watches with the same filters share their events.
        let mut shared: [Option<Result<EventsWithSize, SkipReason>>; EventFilter::COUNT] = Default::default();
        let sharers = index.watchers_of_group(group).len();
        for &slot in index.watchers_of_group(group) {
            let watcher = &mut watchers[slot as usize];
            let mut from = watcher.from;
            if until.is_some() {
                let Some(cohort) = cohorts.all.get(watcher.cohort as usize) else { continue };
                if !cohort.is_receiving {
                    continue;
                }
                from = cohort.next;
            }
            let event_filter = watcher.event_filter();
            let events = if from > first {
                batch.events(hits, event_filter, from, mvcc)?
            } else {
                match &mut shared[event_filter.as_array_index()] {
                    Some(made) => made.clone(),
                    unmade => unmade.insert(batch.events(hits, event_filter, from, mvcc)?).clone(),
                }
            };
            match events {
                Ok(events) => {
                    let stream = &mut streams[watcher.stream as usize];
                    if stream.pending.is_empty() {
                        touched.push(watcher.stream);
                    }
                    queue_reply(stream, slot, watcher, events, until, sharers);
                }
                Err(SkipReason::TooCostly) => costly.push((slot, from.max(first))),
                Err(SkipReason::Filtered) => {}
            }
        }
        Ok(costly)
    }

    /// Offers pending replies to the outboxes. Watches whose replies do not fit are blocked until there is space.
    pub(crate) fn flush_pending_replies(&mut self) {
        let mut touched = std::mem::take(&mut self.touched);
        for at in touched.drain(..) {
            let stream = &mut self.streams[at as usize];
            let mut pending = std::mem::take(&mut stream.pending);
            if let Some(waker) = stream.outbox.try_push_events(&mut pending, &self.limits, &self.total_bytes)
            {
                self.wake_batch.wake(waker, stream.outbox.local_waker());
            }
            for PendingReply { slot, reply, .. } in pending.drain(..) {
                if let Body::Events { events, .. } = reply.body {
                    self.block_watcher(
                        slot,
                        events.first().map_or(reply.revision, |first| first.event.kv.mod_revision),
                    );
                }
            }
            // Keep the vector for reuse, unless it has become large.
            if pending.capacity() <= RETAINED_REPLIES_MAX {
                self.streams[at as usize].pending = pending;
            }
        }
        self.wake_batch.flush();
        self.touched = touched;
    }
}

/// The capacity for pending replies that a stream keeps between deliveries.
const RETAINED_REPLIES_MAX: usize = 64;

/// `sharers` is the number of watches that probably get the same events.
fn queue_reply(
    stream: &mut Stream,
    slot: u32,
    watcher: &mut Watcher,
    events: EventsWithSize,
    until: Option<Revision>,
    sharers: usize,
) {
    let (events, bytes) = events;
    let last = events.last().map(|last| last.event.kv.mod_revision);
    let revision = until.or(last).unwrap_or_default();
    watcher.record_events(last.unwrap_or(revision));
    // Events shared by several watches of a stream are counted once. Watches with the same filters are close together.
    let is_shared = |pending: &PendingReply| match &pending.reply.body {
        Body::Events { events: before, .. } => std::ptr::eq(before.as_ptr(), events.as_ptr()),
        _ => false,
    };
    let mut before = stream.pending.iter().rev().take(EventFilter::COUNT);
    let own_bytes = bytes / sharers;
    let bytes = if before.any(is_shared) { 0 } else { bytes };
    let body = Body::Events { events, fragment: watcher.allows_fragments() };
    stream.pending.push(PendingReply {
        slot,
        reply: Reply { id: watcher.id, revision, body },
        bytes,
        own_bytes,
        stored: None,
    });
}

/// Splits changes into parts of limited size, one per reply. All changes of a revision stay in one part.
fn split_changes_by_size(mut rest: Vec<Change>, limits: &Limits) -> Vec<Vec<Change>> {
    let mut chunks = Vec::new();
    loop {
        let (mut bytes, mut last) = (0, None);
        let end = rest.iter().enumerate().position(|(at, change)| {
            let is_full = at >= limits.piece_changes_max || bytes >= limits.piece_bytes_max;
            if is_full && last != Some(change.revision()) {
                return true;
            }
            bytes += change.key().len() + change.value().len();
            last = Some(change.revision());
            false
        });
        let Some(end) = end else { break };
        let later = rest.split_off(end);
        chunks.push(std::mem::replace(&mut rest, later));
    }
    chunks.push(rest);
    chunks
}
