//! Receives the changes of the source, and queues them while the destination is written.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use client::{Watch, WatchProgress};
use proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;
use tokio::time::{Interval, interval};

use super::Mirror;
use super::change::{Batch, Change, Digest};
use crate::error::{CliError, exit};

/// The interval of progress requests to the source.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The watch is not read while the queue has this many bytes, counting `CHANGE_BYTES` more for each change.
const QUEUE_BYTES_MAX: usize = 8 << 20;
const CHANGE_BYTES: usize = 256;

/// Why no more changes come.
#[derive(Debug)]
pub(super) enum FeedEnd {
    /// The connection was lost. A feed without a position resumes instead.
    Disconnected,
    Compacted,
    Failed(CliError),
}

/// A watch of the source.
pub(super) struct Feed<'a> {
    mirror: &'a Mirror,
    watch: Watch,
    requests: WatchProgress,
    ticks: Interval,
    /// One batch for each revision.
    queue: VecDeque<Batch>,
    queue_bytes: usize,
    /// The changes that have arrived of a response in several fragments. That of a position is `None`.
    fragments: Vec<(i64, Option<Change>)>,
    /// The source has sent everything up to this revision.
    received: i64,
    /// The revision of the last progress response that cannot have overtaken events.
    pub(super) confirmed: i64,
    trusts_progress: bool,
    /// The id of the member that has answered last.
    member: u64,
    end: Option<FeedEnd>,
}

impl<'a> Feed<'a> {
    /// Watches from revision `start` on. With a position, it returns when the source has answered.
    pub(super) async fn open(mirror: &'a Mirror, start: i64) -> Self {
        let ((key, range_end), has_position) = (mirror.source_range(), mirror.flags.keeps_position());
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision: start,
            prev_kv: has_position,
            fragment: has_position,
            progress_notify: true,
            ..Default::default()
        };
        let open = if has_position { Watch::open_without_resuming } else { Watch::open_checking_progress };
        let watch = open(&mirror.source, create);
        let mut feed = Self {
            mirror,
            requests: watch.progress(),
            watch,
            ticks: interval(PROGRESS_INTERVAL),
            queue: VecDeque::new(),
            queue_bytes: 0,
            fragments: Vec::new(),
            received: start - 1,
            confirmed: start - 1,
            trusts_progress: false,
            member: 0,
            end: None,
        };
        if has_position {
            feed.receive().await;
            feed.trusts_progress =
                feed.end.is_none() && mirror.source.orders_progress_after_events(feed.member).await;
        }
        feed
    }

    /// The queued changes that fit into one transaction.
    pub(super) fn take_batch(&mut self) -> Option<Batch> {
        let batch =
            Batch::take_from(&mut self.queue, self.mirror.txn_room(), self.mirror.flags.keeps_position());
        self.queue_bytes = self.queue.iter().flat_map(|batch| &batch.changes).map(queued_bytes).sum();
        batch
    }

    /// Waits for changes. All earlier ones must have been written.
    pub(super) async fn next_batch(&mut self) -> Result<Batch, FeedEnd> {
        loop {
            if let Some(batch) = self.take_batch() {
                return Ok(batch);
            }
            self.mirror.progress.set_mirrored_revision(self.received);
            if let Some(end) = self.end.take() {
                return Err(end);
            }
            self.receive().await;
        }
    }

    /// Fills the queue until `work` is done.
    pub(super) async fn receive_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                done = &mut work => return done,
                () = self.receive(), if self.end.is_none() && self.queue_bytes < QUEUE_BYTES_MAX => {}
            }
        }
    }

    /// Takes one response. It can be canceled.
    async fn receive(&mut self) {
        let reply = loop {
            tokio::select! {
                reply = self.watch.next() => break reply,
                _ = self.ticks.tick() => self.requests.request(),
            }
        };
        self.end = match reply {
            None => Some(FeedEnd::Disconnected),
            Some(Err(error)) => Some(FeedEnd::Failed(error.into())),
            Some(Ok(reply)) => self.enqueue(reply).err(),
        };
    }

    fn enqueue(&mut self, reply: WatchResponse) -> Result<(), FeedEnd> {
        if reply.canceled && reply.compact_revision > 0 {
            return Err(FeedEnd::Compacted);
        } else if reply.canceled {
            return Err(FeedEnd::Failed(CliError::new(exit::INTERRUPTED, reply.cancel_reason)));
        }
        let header = reply.header.unwrap_or_default();
        self.member = header.member_id;
        if reply.events.is_empty() && !reply.created {
            self.received = self.received.max(header.revision);
            // A periodic notification has the id of its watch.
            if self.trusts_progress || reply.watch_id >= 0 {
                self.confirmed = self.confirmed.max(header.revision);
            }
        }
        for event in reply.events {
            let change = self.to_change(event)?;
            self.fragments.push(change);
        }
        if reply.fragment {
            return Ok(());
        }
        for (revision, change) in self.fragments.drain(..) {
            self.received = self.received.max(revision);
            let Some(change) = change else { continue };
            self.queue_bytes += queued_bytes(&change);
            match self.queue.back_mut().filter(|batch| batch.revision == revision) {
                Some(batch) => batch.changes.push(change),
                None => self.queue.push_back(Batch { revision, changes: vec![change] }),
            }
        }
        Ok(())
    }

    /// The revision of an event, and what it means for the destination.
    fn to_change(&self, event: Event) -> Result<(i64, Option<Change>), FeedEnd> {
        let is_put = event.r#type() == EventType::Put;
        let pair = event.kv.unwrap_or_default();
        let Some(key) = self.mirror.dest_key(&pair.key) else { return Ok((pair.mod_revision, None)) };
        // The digest needs the previous value. A mirror with `--rev` has none, and may start at the compacted revision.
        let (flags, is_new) = (&self.mirror.flags, is_put && pair.version == 1);
        if flags.keeps_position() && flags.rev <= 0 && !is_new && event.prev_kv.is_none() {
            return Err(FeedEnd::Compacted);
        }
        let before = Digest::of(&key, event.prev_kv.as_ref().map(|previous| &previous.value));
        Ok((pair.mod_revision, Some(Change { key, value: is_put.then_some(pair.value), before })))
    }
}

fn queued_bytes(change: &Change) -> usize {
    CHANGE_BYTES + change.key.len() + change.value.as_ref().map_or(0, bytes::Bytes::len)
}
