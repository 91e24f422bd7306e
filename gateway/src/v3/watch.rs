//! Watch streams. Requests are passed to the member's watch stream, and its responses to the client, as they arrive.
//! Responses that are available at the same time are sent together.
//!
//! An event is encoded once and shared by all watchers: a response has a small head of its own, followed by events.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use api::{Fault, SharedEvent, WatchBody, WatchId, WatchReply, WatchSpec, WatchStream};
use bytes::Bytes;
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use proto::{etcdserverpb as pb, mvccpb};
use types::{Event, EventKind, Key, KeyRange, Revision};

use crate::context::Shared;
use crate::status::RpcError;
use crate::stream::{Call, Outlet};
use crate::v3::convert;

/// The field number of the events in a response.
const EVENTS: u32 = 11;

/// The maximum number of requests to process before responses are sent.
const REQUESTS_MAX: usize = 256;

/// The watch id in the response to a rejected creation.
const NO_WATCH: i64 = -1;

/// The maximum number of unanswered creations. Then no requests are read until some are answered. This limits the
/// memory for their keys: a stream should never need more memory than later, when it is idle.
const PENDING_CREATES_MAX: usize = 256;
/// Revisions share a response only below this size: half of what gRPC clients accept by default.
const JOINED_BYTES_MAX: usize = 2 << 20;

/// Serves the watches of one stream until the client disconnects, the member stops or the leader is lost.
pub(crate) async fn serve(mut call: Call) -> Result<(), RpcError> {
    let requires_leader = call.metadata.requires_leader();
    call.admit().await?;
    let mut watches = call.member.watch(requires_leader)?;
    let message_bytes_max = call.shared.message_bytes_max;
    let shared = Arc::clone(&call.shared);
    let Call { mut inlet, mut outlet, .. } = call;
    // A client that sends no more requests still gets events.
    let mut asks = true;
    let mut tally = Tally { owed: 0, living: 0, living_max: shared.limits.watches_max, refusal: None };
    // The number of responses since the last check for requests.
    let mut unheard = 0;
    loop {
        let next = poll_fn(|cx| {
            // Responses first, so that requests cannot delay them; but see below.
            if let Poll::Ready(reply) = watches.poll_next(cx) {
                unheard += 1;
                return Poll::Ready(reply.map(Next::Reply).map_err(RpcError::from));
            }
            unheard = 0;
            if asks && tally.takes_requests() {
                return inlet.poll_next(cx).map(|request| request.map(Next::Request));
            }
            Poll::Pending
        });
        let mut is_heard = false;
        match next.await? {
            Next::Request(request) => {
                is_heard = true;
                asks = take(watches.as_mut(), request, &mut tally);
            }
            Next::Reply(reply) => {
                let mut reply = Some(reply);
                while let Some(answer) = reply.take() {
                    tally.note(&answer.body);
                    let flushes = outlet.flushes();
                    put(&mut outlet, &answer, message_bytes_max).await?;
                    // Permissions may have changed while it waited for the client, which only polling finds out.
                    if !outlet.is_full() && outlet.flushes() == flushes {
                        reply = watches.at_hand();
                    }
                }
                outlet.flush().await;
            }
        }
        // Process requests that arrived together, and check for requests even if there are always events.
        for _ in 0..REQUESTS_MAX {
            if !asks || !tally.takes_requests() || !(is_heard || unheard > 1) {
                break;
            }
            match now(inlet.next()).await {
                Some(request) => asks = take(watches.as_mut(), request?, &mut tally),
                None => break,
            }
        }
        // Clients match answers to requests by their order.
        if let Some(refusal) = tally.refusal.take_if(|_| tally.owed == 0) {
            refuse(&shared, &mut outlet, refusal)?;
            outlet.flush().await;
        }
    }
}

/// The number of watches on a stream.
struct Tally {
    /// Requested, but not answered.
    owed: usize,
    /// Created and still active.
    living: usize,
    living_max: usize,
    /// The last request is refused, and not answered yet.
    refusal: Option<CreateError>,
}

/// Why a creation is not passed to the member.
#[derive(Clone, Copy)]
enum CreateError {
    TooMany,
    NegativeRevision,
}

impl Tally {
    fn takes_requests(&self) -> bool {
        self.owed < PENDING_CREATES_MAX && self.refusal.is_none()
    }

    fn note(&mut self, body: &WatchBody) {
        match body {
            WatchBody::Created => {
                self.owed = self.owed.saturating_sub(1);
                self.living += 1;
            }
            WatchBody::Refused { .. } => self.owed = self.owed.saturating_sub(1),
            WatchBody::Canceled { .. } => self.living = self.living.saturating_sub(1),
            WatchBody::Progress | WatchBody::Events { .. } => {}
        }
    }
}

/// The next input of a stream.
enum Next {
    Reply(WatchReply),
    /// `None` after the last request.
    Request(Option<pb::WatchRequest>),
}

/// The output of a future, if it is ready immediately.
async fn now<T>(future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(value) => Poll::Ready(Some(value)),
        Poll::Pending => Poll::Ready(None),
    })
    .await
}

/// Executes a request. Returns `false` after the last one.
fn take(watches: &mut dyn WatchStream, request: Option<pb::WatchRequest>, tally: &mut Tally) -> bool {
    use pb::watch_request::RequestUnion as Wish;
    let Some(request) = request else { return false };
    match request.request_union {
        Some(Wish::CreateRequest(_)) if tally.owed + tally.living >= tally.living_max => {
            tally.refusal = Some(CreateError::TooMany);
        }
        Some(Wish::CreateRequest(create)) if create.start_revision < 0 => {
            tally.refusal = Some(CreateError::NegativeRevision);
        }
        Some(Wish::CreateRequest(create)) => {
            tally.owed += 1;
            watches.create(spec(&create));
        }
        Some(Wish::CancelRequest(cancel)) => watches.cancel(WatchId(cancel.watch_id)),
        Some(Wish::ProgressRequest(_)) => watches.progress(),
        None => {}
    }
    true
}

/// Reports a refused watch, like other watches that cannot be created.
fn refuse(shared: &Shared, outlet: &mut Outlet, error: CreateError) -> Result<(), RpcError> {
    let reason = match error {
        CreateError::TooMany => {
            shared.metrics.limits.watches.increment(1);
            "kvorum: too many watches on this stream"
        }
        CreateError::NegativeRevision => Fault::Compacted.text(),
    };
    outlet.put(&pb::WatchResponse {
        header: Some(convert::header(shared.member.header())),
        watch_id: NO_WATCH,
        created: true,
        canceled: true,
        cancel_reason: reason.to_owned(),
        ..Default::default()
    })
}

fn spec(create: &pb::WatchCreateRequest) -> WatchSpec {
    use pb::watch_create_request::FilterType as Filter;
    // Copied, because a watch lives long, and would otherwise keep the buffer of its request in memory.
    let own = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
    // An empty key stands for the first possible key.
    let key = Key::new(own(&create.key)).or_else(|| Key::new(Bytes::from_static(b"\0")));
    let range = match key {
        Some(key) => KeyRange::from_wire(key, own(&create.range_end)),
        None => KeyRange::all(),
    };
    let filters = |filter: Filter| create.filters.contains(&i32::from(filter));
    WatchSpec {
        range,
        start: Revision::from_wire(create.start_revision),
        progress_notify: create.progress_notify,
        without_puts: filters(Filter::Noput),
        without_deletes: filters(Filter::Nodelete),
        prev_kv: create.prev_kv,
        fragment: create.fragment,
        id: (create.watch_id != 0).then_some(WatchId(create.watch_id)),
    }
}

async fn put(outlet: &mut Outlet, reply: &WatchReply, message_bytes_max: usize) -> Result<(), RpcError> {
    let mut head = pb::WatchResponse {
        header: Some(convert::header(reply.header)),
        watch_id: reply.id.0,
        ..Default::default()
    };
    match &reply.body {
        WatchBody::Created => head.created = true,
        WatchBody::Refused { reason } => {
            (head.created, head.canceled) = (true, true);
            head.cancel_reason.clone_from(reason);
        }
        WatchBody::Canceled { compacted, reason } => {
            head.canceled = true;
            // etcd returns -1 before the first compaction.
            let told = |revision: Revision| if revision.0 == 0 { -1 } else { revision.to_wire() };
            head.compact_revision = compacted.map_or(0, told);
            head.cancel_reason.clone_from(reason);
        }
        WatchBody::Progress => {}
        WatchBody::Events { events, fragment } => {
            return put_events(outlet, head, events, fragment.then_some(message_bytes_max)).await;
        }
    }
    outlet.put(&head)
}

/// Writes events. With `fragment_bytes`, they are split into fragments of less than that size, but a single event never is.
/// Otherwise they are split between revisions.
async fn put_events(
    outlet: &mut Outlet,
    mut head: pb::WatchResponse,
    mut events: &[Arc<SharedEvent>],
    fragment_bytes: Option<usize>,
) -> Result<(), RpcError> {
    loop {
        head.fragment = true;
        let (count, bytes) = match fragment_bytes {
            Some(bytes_max) => fitting(events.chunks(1), bytes_max.saturating_sub(head.encoded_len())),
            None => fitting(events.chunk_by(is_one_revision), JOINED_BYTES_MAX),
        };
        let (now, later) = events.split_at(count);
        head.fragment = fragment_bytes.is_some() && !later.is_empty();
        put_message(outlet, &head, now, bytes).await?;
        events = later;
        if events.is_empty() {
            return Ok(());
        }
        outlet.flush().await;
    }
}

fn is_one_revision(one: &Arc<SharedEvent>, other: &Arc<SharedEvent>) -> bool {
    one.event.kv.mod_revision == other.event.kv.mod_revision
}

/// The number and the size of the events in as many of `groups` as stay below `bytes_max`, but in one at least.
fn fitting<'e>(groups: impl Iterator<Item = &'e [Arc<SharedEvent>]>, bytes_max: usize) -> (usize, usize) {
    let size = |event: &Arc<SharedEvent>| {
        let length = wire(event).len();
        key_len(EVENTS) + encoded_len_varint(length as u64) + length
    };
    let (mut count, mut bytes) = (0, 0);
    for group in groups {
        let more: usize = group.iter().map(size).sum();
        if count > 0 && bytes + more >= bytes_max {
            break;
        }
        (count, bytes) = (count + group.len(), bytes + more);
    }
    (count, bytes)
}

async fn put_message(
    outlet: &mut Outlet,
    head: &pb::WatchResponse,
    events: &[Arc<SharedEvent>],
    bytes: usize,
) -> Result<(), RpcError> {
    if !outlet.takes_pieces() {
        let events = events.iter().map(|event| of_event(&event.event)).collect();
        return outlet.put(&pb::WatchResponse { events, ..head.clone() });
    }
    outlet.begin(head.encoded_len() + bytes);
    head.encode_raw(outlet.buffer());
    for event in events {
        // A revision can have millions of events. Each stream copies only as many as its client is ready for.
        if outlet.is_full() {
            outlet.flush().await;
        }
        let event = wire(event);
        encode_key(EVENTS, WireType::LengthDelimited, outlet.buffer());
        encode_varint(event.len() as u64, outlet.buffer());
        outlet.piece(event);
    }
    Ok(())
}

fn wire(event: &SharedEvent) -> &Bytes {
    event.wire.get_or_init(|| of_event(&event.event).encode_to_vec().into())
}

fn of_event(event: &Event) -> mvccpb::Event {
    use mvccpb::event::EventType;
    let kind = match event.kind {
        EventKind::Put => EventType::Put,
        EventKind::Delete => EventType::Delete,
    };
    mvccpb::Event {
        r#type: kind.into(),
        kv: Some(convert::key_value(event.kv.clone())),
        prev_kv: event.prev.clone().map(convert::key_value),
    }
}
