//! A stream of watches for the gateway: requests go to the watch hub, and replies come from an outbox.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use api::{Caller, Fault, Header, WatchBody, WatchReply, WatchStream};
use types::{ClusterId, MemberId, WatchId, WatchSpec};
use watch::{Body, End, Reply, Taken};

use crate::member::Member;
use crate::metrics::operations::OperationCounters;
use crate::node::Node;
use crate::service::watch_auth::{Guard, reason};
use crate::watch::dispatcher::{ClientStream, HubMessage, MESSAGES_MAX, WatchQueue};

/// A stream of watches.
pub(crate) struct Stream {
    watch_queue: Arc<WatchQueue>,
    client: Arc<ClientStream>,
    // Taken from the outbox, but not returned yet.
    replies: VecDeque<Reply>,
    guard: Guard,
    core: Arc<Node>,
    operations: Arc<OperationCounters>,
    cluster: ClusterId,
    member: MemberId,
}

impl Member {
    /// Opens a stream of watches.
    pub(crate) fn open_watches(&self, caller: Caller, requires_leader: bool) -> Result<Stream, Fault> {
        let shared = &self.core.shared;
        if shared.has_ended() {
            return Err(Fault::Stopped);
        }
        if shared.is_corrupt() {
            return Err(Fault::Corrupt);
        }
        if requires_leader && shared.leader() == MemberId(0) {
            return Err(Fault::NoLeader);
        }
        Ok(Stream {
            client: self.watch_queue.open(requires_leader)?,
            watch_queue: Arc::clone(&self.watch_queue),
            replies: VecDeque::new(),
            guard: Guard::new(caller, &self.core),
            core: Arc::clone(&self.core),
            operations: Arc::clone(&self.metrics.operations),
            cluster: self.cluster,
            member: self.id,
        })
    }
}

impl Stream {
    fn send(&self, message: impl FnOnce(Arc<ClientStream>) -> HubMessage) {
        if self.client.messages.fetch_add(1, Ordering::Relaxed) >= MESSAGES_MAX {
            return self.client.outbox.end(End::Overrun);
        }
        self.watch_queue.put(message(Arc::clone(&self.client)));
    }

    fn poll_reply(&mut self, context: &mut Context<'_>) -> Poll<Result<Reply, Fault>> {
        for id in self.guard.look(&self.core)? {
            self.send(|client| HubMessage::Cancel(client, id));
        }
        loop {
            if let Some(reply) = self.taken() {
                return Poll::Ready(Ok(reply));
            }
            match self.client.outbox.poll_take(context, &mut self.replies) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Taken::Ended(end)) => return Poll::Ready(Err(fault(end))),
                Poll::Ready(Taken::Replies { room }) => {
                    // Counted together, because all streams share one counter.
                    self.operations.events(self.replies.iter().map(events_in).sum());
                    if room {
                        self.watch_queue.put(HubMessage::HasRoom(self.client.id));
                    }
                }
            }
        }
    }

    /// The next refusal, or the next reply that was taken from the outbox and that the client may see.
    fn taken(&mut self) -> Option<Reply> {
        if let Some(refused) = self.guard.take_refused() {
            let revision = self.core.state.load().mvcc.revision();
            return Some(Reply { id: WatchId::NONE, revision, body: Body::Refused(refused) });
        }
        let Self { replies, guard, .. } = self;
        std::iter::from_fn(|| replies.pop_front()).find(|reply| guard.lets_out(reply))
    }

    fn answer(&mut self, reply: Reply) -> WatchReply {
        let Reply { id, revision, body } = reply;
        let header =
            Header { cluster: self.cluster, member: self.member, revision, term: self.core.shared.term() };
        let denied = matches!(body, Body::Canceled { .. }) && self.guard.forget(id);
        WatchReply { header, id, body: told(body, denied) }
    }
}

impl WatchStream for Stream {
    fn create(&mut self, spec: WatchSpec) {
        if !self.guard.admit(&self.core, &spec.range) {
            return;
        }
        self.send(|client| HubMessage::Create(client, Box::new(spec)));
    }

    fn cancel(&mut self, id: WatchId) {
        self.send(|client| HubMessage::Cancel(client, id));
    }

    fn progress(&mut self) {
        self.send(HubMessage::Progress);
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<WatchReply, Fault>> {
        let reply = ready!(self.poll_reply(context))?;
        Poll::Ready(Ok(self.answer(reply)))
    }

    fn at_hand(&mut self) -> Option<WatchReply> {
        let reply = self.taken()?;
        Some(self.answer(reply))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.watch_queue.close(self.client.id);
    }
}

fn events_in(reply: &Reply) -> usize {
    if let Body::Events { events, .. } = &reply.body { events.len() } else { 0 }
}

fn told(body: Body, denied: bool) -> WatchBody {
    match body {
        Body::Created => WatchBody::Created,
        Body::Refused(reason) => WatchBody::Refused { reason: reason.to_owned() },
        Body::Canceled { .. } if denied => {
            WatchBody::Canceled { compacted: None, reason: reason(&Fault::PermissionDenied).to_owned() }
        }
        // As in etcd, there is no reason: the revision explains it.
        Body::Canceled { compacted } => WatchBody::Canceled { compacted, reason: String::new() },
        Body::Events { events, fragment } => WatchBody::Events { events, fragment },
        Body::Progress => WatchBody::Progress,
    }
}

fn fault(end: End) -> Fault {
    match end {
        End::NoLeader => Fault::NoLeader,
        End::Stopped => Fault::Stopped,
        End::Corrupt => Fault::Corrupt,
        End::Overrun => Fault::TooManyRequests,
    }
}
