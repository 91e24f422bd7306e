//! A stream of watches for the gateway: requests go to the watch hub, and replies come from an outbox.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use api::{ApiError, Caller, Header, WatchBody, WatchReply, WatchStream};
use types::{ClusterId, MemberId, WatchId, WatchSpec};
use watch::{Body, CloseReason, Reply, TakeResult};

use crate::member::Member;
use crate::metrics::operations::OperationCounters;
use crate::node::Node;
use crate::service::watch_auth::{WatchAuthorizer, cancel_reason};
use crate::watch::dispatcher::{DispatcherMessage, MESSAGES_MAX, WatchDispatcher, WatchStreamHandle};

/// A stream of watches.
pub(crate) struct MemberWatchStream {
    watch_queue: Arc<WatchDispatcher>,
    client: Arc<WatchStreamHandle>,
    // Taken from the outbox, but not returned yet.
    replies: VecDeque<Reply>,
    guard: WatchAuthorizer,
    node: Arc<Node>,
    operations: Arc<OperationCounters>,
    cluster: ClusterId,
    member: MemberId,
}

impl Member {
    /// Opens a stream of watches.
    pub(crate) fn open_watch_stream(
        &self,
        caller: Caller,
        requires_leader: bool,
    ) -> Result<MemberWatchStream, ApiError> {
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
        Ok(MemberWatchStream {
            client: self.watch_queue.open_stream(requires_leader)?,
            watch_queue: Arc::clone(&self.watch_queue),
            replies: VecDeque::new(),
            guard: WatchAuthorizer::new(caller, &self.node),
            node: Arc::clone(&self.node),
            operations: Arc::clone(&self.metrics.operations),
            cluster: self.cluster,
            member: self.id,
        })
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
        let Self { replies, guard, .. } = self;
        std::iter::from_fn(|| replies.pop_front()).find(|reply| guard.filter_reply(reply))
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

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<WatchReply, ApiError>> {
        let reply = ready!(self.poll_reply(context))?;
        Poll::Ready(Ok(self.build_watch_reply(reply)))
    }

    fn next_buffered(&mut self) -> Option<WatchReply> {
        let reply = self.pop_reply()?;
        Some(self.build_watch_reply(reply))
    }

    // For callers that use the deprecated name.
    fn at_hand(&mut self) -> Option<WatchReply> {
        self.next_buffered()
    }
}

impl Drop for MemberWatchStream {
    fn drop(&mut self) {
        self.watch_queue.close_stream(self.client.id);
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
