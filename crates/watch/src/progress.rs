//! Progress replies: they confirm that a stream has received all events up to a revision.
//!
//! If none of its watches lags, a stream has received everything that was delivered to synced watches.

use std::time::{Duration, Instant};

use types::{Revision, WatchId};

use crate::hub::StreamId;
use crate::{Body, Hub};

impl Hub {
    /// Requests a progress reply for all watches of a stream. Requests made while one is pending are merged into it.
    pub fn request_progress(&mut self, stream: StreamId) {
        let Some(at) = self.stream_slot(stream) else { return };
        let current = self.refresh_revision();
        self.streams[at as usize].progress_requested = Some(current);
        self.progress_requests.insert(at);
    }

    /// Sends all progress replies that are due. Call this after any other method.
    pub fn flush_progress(&mut self) {
        if self.progress_requests.is_empty() {
            return;
        }
        self.refresh_revision();
        let seen = self.synced_revision;
        let can_reply = |at: &u32| {
            let stream = &self.streams[*at as usize];
            let is_complete =
                stream.lagging == 0 && stream.progress_requested.is_some_and(|owed| owed <= seen);
            is_complete && !stream.has_future_revision_watch(seen)
        };
        let ready: Vec<u32> = self.progress_requests.iter().copied().filter(can_reply).collect();
        for at in ready {
            self.progress_requests.remove(&at);
            self.streams[at as usize].progress_requested = None;
            self.send_control_reply(at, WatchId::NONE, seen, Body::Progress);
        }
    }

    /// Ends a stream behind its waiting replies, because the member stops. Before that, watches that have requested notifications
    /// learn how far they are. With `allows_unrequested`, so do those that would be resumed at a compacted revision.
    ///
    /// No other watch gets such a reply, because some programs take the first event of each response unchecked.
    pub fn finish(&mut self, stream: StreamId, allows_unrequested: bool) {
        let Some(at) = self.stream_slot(stream) else { return };
        let (seen, compacted) = (self.synced_revision, self.mvcc.compacted_revision());
        let stream = &self.streams[at as usize];
        for watcher in stream.watches.slots().map(|slot| &self.watchers[slot as usize]) {
            let is_wanted = watcher.wants_progress() || allows_unrequested && watcher.resume_from < compacted;
            // Older Go clients resume at the revision of the reply, so it must not be that of an event that they have.
            if is_wanted && !watcher.is_lagging() && watcher.resume_from < seen {
                self.send_control_reply(at, watcher.id, seen, Body::Progress);
            }
        }
        stream.outbox.end_when_empty();
    }

    /// The time of the next call of [`Hub::tick`].
    pub fn next_tick(&self) -> Option<Instant> {
        self.due.first().map(|(due, _)| *due)
    }

    /// Sends progress notifications to the watches that requested them and received nothing since the last one.
    pub fn tick(&mut self, now: Instant) {
        self.release_pinned_histories(now);
        while let Some(&(due, at)) = self.due.first()
            && due <= now
        {
            self.due.pop_first();
            self.streams[at as usize].due = None;
            self.notify_progress(at);
            if !self.streams[at as usize].progress_watches.is_empty() {
                self.schedule_progress(at, now);
            }
        }
    }

    fn notify_progress(&mut self, at: u32) {
        let seen: Revision = self.synced_revision;
        let slots: Vec<u32> = self.streams[at as usize].progress_watches.iter().copied().collect();
        for slot in slots {
            let watcher = &mut self.watchers[slot as usize];
            let had_events = watcher.had_events();
            watcher.set_had_events(false);
            // A watch that starts in the future would start too early if its client resumed it from this revision.
            if !had_events && !watcher.is_lagging() && watcher.from <= seen.next() {
                let id = watcher.id;
                self.send_control_reply(at, id, seen, Body::Progress);
            }
        }
    }

    /// Schedules the progress notifications of a stream, if not scheduled yet. The streams are spread over time.
    pub(crate) fn schedule_progress(&mut self, at: u32, now: Instant) {
        // Without any interval, `tick` would find the stream due again and again.
        let every = self.limits.progress_every.max(Duration::from_nanos(1));
        let stream = &mut self.streams[at as usize];
        if stream.due.is_none() {
            let part = u32::try_from(stream.id.0 % 64).unwrap_or(0);
            let due = now + every + every / 640 * part;
            stream.due = Some(due);
            self.due.insert((due, at));
        }
    }
}
