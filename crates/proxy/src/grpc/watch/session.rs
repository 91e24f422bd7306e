//! The requests and responses of one watch stream at a member, for many feeds. It does no I/O.
//!
//! A watch that joins a feed is checked on the same stream: the session creates a second watch without events, and cancels
//! it at once. The answer tells whether the token is still good for the range, and the current revision.
//!
//! INVARIANT: no watch at the member starts after the member's revision. It would hold back the answers to the progress
//! requests of all others, and its feed could not serve a watch from now on. Readers skip what is too early for them.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use api::Code;
use bytes::{Bytes, BytesMut};
use gateway::wire::{self, RpcError};
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::time::Instant;

use crate::grpc::watch::entry::{EventBatch, FeedEntry};
use crate::grpc::watch::feed::{EndReason, FeedId, WatchFeed};
use crate::grpc::watch::hub::{Hub, WatchKey};
use crate::grpc::watch::progress::{NextProgressRequest, ProgressTracker};

/// The id in the answer to a progress request.
const ALL_WATCHES: i64 = -1;
/// Maximum number of creations that the member has not answered.
const CREATIONS_MAX: usize = 256;

/// What a response means for the source of its feed.
pub(super) enum FeedStatus {
    Ended(EndReason),
    /// The feed is paused, or reads a long history.
    Behind,
    /// The feed is current, and has had no events for some time.
    Idle,
}

#[derive(Default)]
pub(super) struct UpstreamWatchSession {
    watches: HashMap<FeedId, UpstreamWatch>,
    /// The feeds by the ids of their watches at the member. An id is never used again.
    by_id: HashMap<i64, FeedId>,
    last_id: i64,
    /// Feeds that may need a request.
    changed: VecDeque<FeedId>,
    /// Oldest first. A refusal has no id, so answers are matched by their order.
    creations: VecDeque<(i64, PendingCreate)>,
    progress: ProgressTracker,
    /// The member's revision is at least this.
    revision: i64,
    requests: BytesMut,
    /// The member has answered a creation.
    pub(super) has_worked: bool,
}

struct UpstreamWatch {
    feed: Arc<WatchFeed>,
    /// `None` until it is created.
    id: Option<i64>,
    /// The id of its creation or check that is not answered, and the number of the feed's checks that this is for.
    pending_create: Option<(i64, usize)>,
    /// For a watch that starts in the past: the revision of its creation, and the last progress reply that may be older
    /// than that.
    history: Option<(i64, u64)>,
}

enum PendingCreate {
    /// The watch of a feed, from this revision on, or from now on if it is 0.
    Watch(FeedId, i64),
    Check(FeedId),
    /// For a progress request.
    Revision,
}

impl UpstreamWatchSession {
    pub(super) fn add_feed(&mut self, feed: &Arc<WatchFeed>) {
        self.watches.insert(
            feed.id,
            UpstreamWatch { feed: Arc::clone(feed), id: None, pending_create: None, history: None },
        );
        self.mark_feed_changed(feed.id);
    }

    pub(super) fn mark_feed_changed(&mut self, feed: FeedId) {
        self.changed.push_back(feed);
    }

    /// Also for a watch that the member has canceled: etcd counts a compacted one as lagging until it gets the request.
    pub(super) fn remove_feed(&mut self, feed: FeedId) {
        if let Some(id) = self.watches.remove(&feed).and_then(|watch| watch.id) {
            self.by_id.remove(&id);
            self.cancel_watch(id);
        }
    }

    /// The feeds that have a watch on this stream.
    pub(super) fn feeds_with_watch(&self) -> impl Iterator<Item = &WatchFeed> {
        self.watches.values().filter(|watch| watch.id.is_some()).map(|watch| &*watch.feed)
    }

    pub(super) fn awaits_creation(&self) -> bool {
        !self.creations.is_empty()
    }

    /// Asks for a response that a member also gives while it delays creations for lack of memory.
    pub(super) fn probe(&mut self, now: Instant) {
        self.progress.record_probe(now);
        self.queue_request(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    pub(super) fn awaits_progress(&self) -> bool {
        !self.progress.is_idle()
    }

    /// The requests that are due, with their prefixes.
    pub(super) fn take_requests(&mut self, now: Instant) -> Option<Bytes> {
        while self.creations.len() < CREATIONS_MAX
            && let Some(feed) = self.changed.pop_front()
        {
            self.queue_feed_requests(feed);
        }
        match self.progress.next_request(now) {
            Some(NextProgressRequest::Progress) => {
                self.queue_request(RequestUnion::ProgressRequest(WatchProgressRequest {}));
            }
            // A refusal tells the revision as well.
            Some(NextProgressRequest::Revision) => {
                self.send_trial_watch(WatchCreateRequest::default(), PendingCreate::Revision);
            }
            None => {}
        }
        (!self.requests.is_empty()).then(|| std::mem::take(&mut self.requests).freeze())
    }

    fn queue_feed_requests(&mut self, feed: FeedId) {
        let Some(watch) = self.watches.get_mut(&feed) else { return };
        let demand = watch.feed.take_pending_work();
        if let Some(ticket) = demand.progress.filter(|_| watch.id.is_some()) {
            self.progress.enqueue(feed, ticket);
        }
        if watch.pending_create.is_some() || watch.id.is_some() && demand.checks == 0 {
            return;
        }
        watch.pending_create = Some((self.last_id + 1, demand.checks));
        let WatchKey { range_start, range_end, filters, prev_kv, .. } = &*watch.feed.key;
        let range = WatchCreateRequest {
            key: range_start.clone(),
            range_end: range_end.clone(),
            ..Default::default()
        };
        if watch.id.is_some() {
            return self.send_trial_watch(range, PendingCreate::Check(feed));
        }
        let start_revision = if demand.next <= self.revision { demand.next } else { 0 };
        // Notifications keep the revision at which an idle watch continues ahead of compactions.
        let (filters, prev_kv, progress_notify) = (filters.clone(), *prev_kv, true);
        let request = WatchCreateRequest { start_revision, progress_notify, filters, prev_kv, ..range };
        self.create_watch(request, PendingCreate::Watch(feed, start_revision));
    }

    fn create_watch(&mut self, request: WatchCreateRequest, creation: PendingCreate) {
        self.last_id += 1;
        self.creations.push_back((self.last_id, creation));
        self.queue_request(RequestUnion::CreateRequest(WatchCreateRequest {
            watch_id: self.last_id,
            ..request
        }));
    }

    fn send_trial_watch(&mut self, range: WatchCreateRequest, creation: PendingCreate) {
        let filters = vec![FilterType::Noput.into(), FilterType::Nodelete.into()];
        self.create_watch(WatchCreateRequest { filters, ..range }, creation);
        self.cancel_watch(self.last_id);
    }

    fn cancel_watch(&mut self, watch_id: i64) {
        self.queue_request(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }

    fn queue_request(&mut self, request: RequestUnion) {
        wire::put_message(&mut self.requests, &WatchRequest { request_union: Some(request) }, false);
    }

    /// Passes a response to its feeds.
    pub(super) fn dispatch_response(
        &mut self,
        message: Bytes,
        hub: &Hub,
    ) -> Result<Option<(FeedId, FeedStatus)>, RpcError> {
        let (bytes, bytes_max) = (message.len(), hub.upstream.config.reply_bytes_max);
        let mut response: WatchResponse = wire::decode(message)?;
        let header = response.header.unwrap_or_default();
        self.revision = self.revision.max(header.revision);
        if response.created {
            self.has_worked = true;
            return Ok(self.on_create_response(response));
        }
        if response.watch_id == ALL_WATCHES {
            self.on_progress_response(header);
            return Ok(None);
        }
        let watch = self.by_id.get(&response.watch_id).and_then(|feed| self.watches.get(feed));
        let Some(UpstreamWatch { feed, .. }) = watch else { return Ok(None) };
        let notice = if response.canceled || response.compact_revision != 0 {
            Some(FeedStatus::Ended(EndReason::Canceled(response)))
        } else if bytes > bytes_max {
            let text = format!("grpc: received message larger than max ({bytes} vs. {bytes_max})");
            Some(FeedStatus::Ended(EndReason::Failed(RpcError::new(Code::ResourceExhausted, text))))
        } else if response.events.is_empty() {
            let was_behind = feed.push(FeedEntry::Progress(header), header);
            Some(if was_behind { FeedStatus::Behind } else { FeedStatus::Idle })
        } else {
            if let Some(namespace) = &hub.namespace {
                let events = response.events.iter_mut();
                namespace
                    .unprefix_kvs(events.flat_map(|event| event.kv.iter_mut().chain(&mut event.prev_kv)));
            }
            feed.push(FeedEntry::Events(EventBatch::new(&response)), header).then_some(FeedStatus::Behind)
        };
        Ok(notice.map(|notice| (feed.id, notice)))
    }

    fn on_create_response(&mut self, response: WatchResponse) -> Option<(FeedId, FeedStatus)> {
        let header = response.header.unwrap_or_default();
        let (id, creation) = self.creations.pop_front()?;
        let (feed, start) = match creation {
            PendingCreate::Watch(feed, start) => (feed, Some(start)),
            PendingCreate::Check(feed) => (feed, None),
            PendingCreate::Revision => {
                self.progress.set_revision(header.revision);
                return None;
            }
        };
        let asked = self.watches.get_mut(&feed).and_then(|watch| {
            let (_, checks) = watch.pending_create.take_if(|(asked, _)| *asked == id)?;
            Some((watch, checks))
        });
        let Some((watch, checks)) = asked else {
            // The feed was removed meanwhile.
            self.cancel_watch(id);
            return None;
        };
        self.changed.push_back(feed);
        if let Some(start) = start {
            if response.canceled {
                let end = resume_error(&response.cancel_reason);
                watch.feed.answer_trial_watches(usize::MAX, &Ok(response));
                return Some((feed, FeedStatus::Ended(end)));
            }
            if !watch.feed.on_watch_created(start, header) {
                // The next attempt knows the revision, and starts in the past.
                self.cancel_watch(id);
                return None;
            }
            watch.id = Some(id);
            watch.history =
                (start != 0).then(|| (header.revision, self.progress.last_response_before_create()));
            self.by_id.insert(id, feed);
        }
        watch.feed.answer_trial_watches(checks, &Ok(response));
        None
    }

    fn on_progress_response(&mut self, header: ResponseHeader) {
        let (number, tickets) = self.progress.on_response(header.revision);
        for (feed, ticket) in tickets {
            let Some(watch) = self.watches.get(&feed).filter(|watch| watch.id.is_some()) else { continue };
            // A progress reply from before the creation does not say that the history has been sent.
            if watch.history.is_some_and(|(created, older)| header.revision <= created && number <= older) {
                self.progress.enqueue(feed, ticket);
            } else {
                watch.feed.push(FeedEntry::ProgressReply(ticket, header), header);
            }
        }
    }
}

/// The token may have expired while the watch ran. After this error, clients get a new one and create the watch again.
pub(super) fn resume_error(reason: &str) -> EndReason {
    EndReason::Failed(RpcError::new(
        Code::Unavailable,
        format!("proxy: the watch cannot continue at a member: {reason}"),
    ))
}
