//! A stream of watches for the gateway: requests go to the watch hub, and replies come from an outbox.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use api::{ApiError, Caller, Header, WatchApi, WatchBody, WatchReply, WatchStream};
use mvcc::ReadError;
use tokio::sync::Semaphore;
use types::{ClusterId, MemberId, SharedEvent, WatchId, WatchSpec};
use watch::{Body, CloseReason, Reply, StoredEvents, TakeResult};

use crate::member::Member;
use crate::metrics::operations::OperationCounters;
use crate::node::Node;
use crate::service::watch_auth::{WatchAuthorizer, cancel_reason};
use crate::watch::dispatcher::{DispatcherMessage, MESSAGES_MAX, WatchDispatcher, WatchStreamHandle};

/// A stream of watches.
struct MemberWatchStream {
    watch_queue: Arc<WatchDispatcher>,
    client: Arc<WatchStreamHandle>,
    // Taken from the outbox, but not returned yet.
    replies: VecDeque<Reply>,
    // The events of the last reply, if it does not have them, and whether the caller reads those itself.
    stored: Option<Box<StoredEvents>>,
    allows_stored: bool,
    guard: WatchAuthorizer,
    node: Arc<Node>,
    operations: Arc<OperationCounters>,
    cluster: ClusterId,
    member: MemberId,
}

impl WatchApi for Member {
    fn watch(&self, caller: &Caller, requires_leader: bool) -> Result<Box<dyn WatchStream>, ApiError> {
        let shared = &self.node.shared;
        if shared.has_failed_or_was_removed() {
            return Err(ApiError::Stopped);
        }
        if shared.is_corrupt() {
            return Err(ApiError::Corrupt);
        }
        if requires_leader && shared.leader() == MemberId(0) {
            return Err(ApiError::NoLeader);
        }
        // Clients open a stream again after this error, but would not repeat the creation of a watch.
        if self.node.authenticator.token_sync.is_pending()
            && matches!(self.node.identify_caller(caller), Err(ApiError::TokensPending))
        {
            return Err(ApiError::TokensPending);
        }
        Ok(Box::new(MemberWatchStream {
            client: self.watch_queue.open_stream(requires_leader)?,
            watch_queue: Arc::clone(&self.watch_queue),
            replies: VecDeque::new(),
            stored: None,
            allows_stored: false,
            guard: WatchAuthorizer::new(caller.clone(), &self.node),
            node: Arc::clone(&self.node),
            operations: Arc::clone(&self.metrics.operations),
            cluster: self.cluster,
            member: self.id,
        }))
    }
}

impl MemberWatchStream {
    fn send_to_dispatcher(&self, message: impl FnOnce(Arc<WatchStreamHandle>) -> DispatcherMessage) {
        if self.client.messages.fetch_add(1, Ordering::Relaxed) >= MESSAGES_MAX {
            return self.client.outbox.end(CloseReason::Overrun);
        }
        self.watch_queue.enqueue_message(message(Arc::clone(&self.client)));
    }

    fn poll_reply(&mut self, context: &mut Context<'_>) -> Poll<Result<Reply, ApiError>> {
        for id in self.guard.recheck_permissions(&self.node)? {
            self.send_to_dispatcher(|client| DispatcherMessage::Cancel(client, id));
        }
        loop {
            if let Some(reply) = self.pop_reply() {
                return Poll::Ready(Ok(reply));
            }
            match self.client.outbox.poll_take(context, &mut self.replies) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(TakeResult::Ended(end)) => return Poll::Ready(Err(stream_error(end))),
                Poll::Ready(TakeResult::Replies { room }) => {
                    // Counted together, because all streams share one counter.
                    self.operations.count_events(self.replies.iter().map(event_count).sum());
                    if room {
                        self.watch_queue.enqueue_message(DispatcherMessage::HasCapacity(self.client.id));
                    }
                }
            }
        }
    }

    /// The next refusal, or the next reply that was taken from the outbox and that the client may see.
    fn pop_reply(&mut self) -> Option<Reply> {
        if let Some(refused) = self.guard.take_create_rejection() {
            let revision = self.node.state.load().mvcc.revision();
            return Some(Reply { id: WatchId::NONE, revision, body: Body::Refused(refused) });
        }
        loop {
            let mut reply = self.replies.pop_front()?;
            self.stored = self.client.outbox.take_stored_events(&reply).map(Box::new);
            if self.guard.filter_reply(&reply) && (self.allows_stored || self.load_stored_events(&mut reply))
            {
                return Some(reply);
            }
            self.stored = None;
        }
    }

    /// For locks and elections, which watch few keys. Returns whether the reply has something to tell.
    fn load_stored_events(&mut self, reply: &mut Reply) -> bool {
        let (Some(mut stored), Body::Events { events, .. }) = (self.stored.take(), &mut reply.body) else {
            return true;
        };
        let state = self.node.state.load();
        match std::iter::from_fn(|| stored.read(&state.mvcc).transpose()).collect::<Result<Vec<_>, _>>() {
            Ok(pieces) => *events = pieces.concat().into(),
            Err(error) => {
                drop(self.node.handle_read_error(error));
                self.replies.clear();
                self.client.outbox.end(CloseReason::Stopped);
            }
        }
        !events.is_empty()
    }

    fn build_watch_reply(&mut self, reply: Reply) -> WatchReply {
        let Reply { id, revision, body } = reply;
        let header =
            Header { cluster: self.cluster, member: self.member, revision, term: self.node.shared.term() };
        let denied = matches!(body, Body::Canceled { .. }) && self.guard.remove_watch(id);
        WatchReply { header, id, body: to_watch_body(body, denied) }
    }
}

impl WatchStream for MemberWatchStream {
    fn create(&mut self, spec: WatchSpec) {
        if !self.guard.authorize_create(&self.node, &spec.range) {
            return;
        }
        self.send_to_dispatcher(|client| DispatcherMessage::Create(client, Box::new(spec)));
    }

    fn cancel(&mut self, id: WatchId) {
        self.send_to_dispatcher(|client| DispatcherMessage::Cancel(client, id));
    }

    fn progress(&mut self) {
        self.send_to_dispatcher(DispatcherMessage::Progress);
    }

    fn finish(&mut self, allows_unrequested: bool) -> bool {
        self.watch_queue
            .enqueue_message(DispatcherMessage::Finish { stream: self.client.id, allows_unrequested });
        true
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<WatchReply, ApiError>> {
        let reply = ready!(self.poll_reply(context))?;
        Poll::Ready(Ok(self.build_watch_reply(reply)))
    }

    fn next_buffered(&mut self) -> Option<WatchReply> {
        let reply = self.pop_reply()?;
        Some(self.build_watch_reply(reply))
    }

    fn allow_stored_events(&mut self) {
        self.allows_stored = true;
    }

    fn take_stored_events(&mut self) -> Option<Box<dyn api::StoredEvents>> {
        let start = *self.stored.take()?;
        Some(Box::new(StoredEventsReader {
            rest: start.clone(),
            start,
            client: Arc::clone(&self.client),
            node: Arc::clone(&self.node),
            threads: Arc::clone(&self.watch_queue.stored_reads),
            operations: Some(Arc::clone(&self.operations)),
        }))
    }

    fn backpressure_listener(&self) -> Option<Box<dyn Fn(bool) + Send + Sync>> {
        let outbox = Arc::clone(&self.client.outbox);
        Some(Box::new(move |is_waiting| outbox.set_waiting_for_client(is_waiting, Instant::now())))
    }
}

impl Drop for MemberWatchStream {
    fn drop(&mut self) {
        self.watch_queue.close_stream(self.client.id);
    }
}

/// Reads the events of a large revision outside the network threads.
struct StoredEventsReader {
    start: StoredEvents,
    rest: StoredEvents,
    client: Arc<WatchStreamHandle>,
    node: Arc<Node>,
    threads: Arc<Semaphore>,
    /// Counts the events of the first pass.
    operations: Option<Arc<OperationCounters>>,
}

#[async_trait::async_trait]
impl api::StoredEvents for StoredEventsReader {
    async fn next(&mut self) -> Result<Option<Arc<[Arc<SharedEvent>]>>, ApiError> {
        self.client.outbox.set_reading_history(true);
        let thread = Arc::clone(&self.threads).acquire_owned().await;
        let (mut rest, state) = (self.rest.clone(), self.node.state.load_full());
        let reading = tokio::task::spawn_blocking(move || {
            let _thread = thread;
            (rest.read(&state.mvcc), rest)
        });
        let read;
        (read, self.rest) = reading.await.map_err(|_| ApiError::Stopped)?;
        self.client.outbox.set_reading_history(false);
        if let (Ok(Some(events)), Some(operations)) = (&read, &self.operations) {
            operations.count_events(events.len());
        }
        read.map_err(|error| match error {
            // Clients resume all watches of the stream after this error, and then learn which of them is compacted.
            ReadError::Compacted => {
                let address = admission::Request::with_current(admission::Request::client_address).flatten();
                // Some clients, such as Python's etcd3gw, do not report the end of their stream.
                tracing::warn!(
                    client = address.map(tracing::field::display),
                    "ended the stream of a slow watcher, because the large revision that it was reading has been compacted"
                );
                ApiError::TimedOut
            }
            error => self.node.handle_read_error(error),
        })
    }

    fn rewind(&mut self) {
        (self.rest, self.operations) = (self.start.clone(), None);
    }
}

fn event_count(reply: &Reply) -> usize {
    if let Body::Events { events, .. } = &reply.body { events.len() } else { 0 }
}

fn to_watch_body(body: Body, denied: bool) -> WatchBody {
    match body {
        Body::Created => WatchBody::Created,
        Body::Refused(reason) => WatchBody::Refused { reason: reason.to_owned() },
        Body::Canceled { .. } if denied => WatchBody::Canceled {
            compacted: None,
            reason: cancel_reason(&ApiError::PermissionDenied).to_owned(),
        },
        // As in etcd, there is no reason: the revision explains it.
        Body::Canceled { compacted } => WatchBody::Canceled { compacted, reason: String::new() },
        Body::Events { events, fragment } => WatchBody::Events { events, fragment },
        Body::Progress => WatchBody::Progress,
    }
}

fn stream_error(end: CloseReason) -> ApiError {
    match end {
        CloseReason::NoLeader => ApiError::NoLeader,
        CloseReason::Stopped => ApiError::Stopped,
        CloseReason::Corrupt => ApiError::Corrupt,
        CloseReason::Overrun => ApiError::TooManyRequests,
    }
}
