//! Watch streams. Requests are passed to the member's watch stream, and its responses to the client, as they arrive.
//! Responses that are available at the same time are sent together.
//!
//! An event is encoded once and shared by all watchers: a response has a small head of its own, followed by events.

mod delay;
mod json_line;
mod stored;

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use admission::Request;
use api::{ApiError, WatchBody, WatchReply, WatchStream};
use bytes::Bytes;
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::{etcdserverpb as pb, mvccpb};
use tokio::time::Instant;
use types::{Event, EventKind, Key, KeyRange, Revision, SharedEvent, WatchId, WatchSpec};

use self::delay::DelayedRequests;
use self::json_line::EventSource;
use crate::context::GatewayState;
use crate::limits::memory::WATCH_BYTES;
use crate::status::RpcError;
use crate::stream::{ResponseWriter, StreamCall, ZERO_COPY_BYTES_MIN};
use crate::v3::{convert, ignored};

/// The field number of the events in a response.
const EVENTS: u32 = 11;

/// The maximum number of requests to process before responses are sent.
const REQUESTS_MAX: usize = 256;

/// The watch id in the response to a rejected creation.
const NO_WATCH: i64 = -1;

/// The maximum number of unanswered creations. Then no requests are read until some are answered. This limits the
/// memory for their keys: a stream should never need more memory than later, when it is idle.
const PENDING_CREATES_MAX: usize = 256;
/// So many bytes of watches were admitted with their stream, and never wait for memory.
const ADMITTED_BYTES: usize = 64 * WATCH_BYTES;
/// Revisions share a gRPC message only below this size: half of what gRPC clients accept by default.
const BATCH_BYTES_MAX: usize = 2 << 20;
/// What a part of a large revision counts for before it is read.
const UNREAD_EVENTS_BYTES: usize = BATCH_BYTES_MAX / 4;
/// The time between two reports for a stream that wants them.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Serves the watches of one stream until the client disconnects, the member stops or the leader is lost.
pub(crate) async fn serve(mut call: StreamCall) -> Result<(), RpcError> {
    let requires_leader = call.metadata.requires_leader();
    let mut progress_timer =
        call.metadata.wants_progress().then(|| Box::pin(tokio::time::sleep(PROGRESS_INTERVAL)));
    call.admit().await?;
    let mut watches = call.shared.member.watch(&call.caller, requires_leader)?;
    watches.allow_stored_events();
    call.responses.on_backpressure = watches.backpressure_listener();
    let message_bytes_max = call.shared.message_bytes_max;
    let shared = Arc::clone(&call.shared);
    let StreamCall { mut requests, mut responses, shutdown, .. } = call;
    // Scripts that read JSON do not resume by themselves, and expect events in every line.
    let (allows_unrequested_progress, mut is_finishing) = (!responses.is_json(), false);
    // A client that sends no more requests still gets events.
    let mut is_open = true;
    let mut charge = responses.request.as_ref().map_or_default(|call| call.account().hold(0));
    let mut counts = WatchCounts {
        pending: 0,
        active: 0,
        active_max: shared.limits.watches_max,
        rejected: None,
        bytes: 0,
        call: responses.request.clone(),
        delayed: None,
        opened: Instant::now(),
        is_json: responses.is_json(),
        has_requested: false,
    };
    // The number of responses since the last check for requests.
    let mut replies_since_poll = 0;
    loop {
        let next = poll_fn(|cx| {
            if shutdown.has_begun()
                && !std::mem::replace(&mut is_finishing, true)
                && !watches.finish(allows_unrequested_progress)
            {
                return Poll::Ready(Err(ApiError::Stopped.into()));
            }
            if let Some(timer) = &mut progress_timer {
                while timer.as_mut().poll(cx).is_ready() {
                    timer.as_mut().reset(Instant::now() + PROGRESS_INTERVAL);
                    watches.progress();
                }
            }
            if counts.accepts_requests()
                && let Some(Poll::Ready(request)) =
                    counts.delayed.as_mut().map(|delayed| delayed.poll_next(cx))
            {
                return Poll::Ready(request.map(StreamInput::Delayed));
            }
            // Responses first, so that requests cannot delay them; but see below.
            if let Poll::Ready(reply) = watches.poll_next(cx) {
                replies_since_poll += 1;
                return Poll::Ready(reply.map(StreamInput::Reply).map_err(RpcError::from));
            }
            replies_since_poll = 0;
            if is_open && counts.accepts_requests() {
                return requests.poll_next(cx).map(|request| request.map(StreamInput::Request));
            }
            Poll::Pending
        });
        let mut has_request = false;
        match next.await? {
            StreamInput::Request(request) => {
                has_request = true;
                is_open = handle_request(&shared, watches.as_mut(), request, &mut counts)?;
            }
            StreamInput::Delayed(request) => {
                counts.delayed.take_if(|delayed| delayed.is_empty());
                execute_request(watches.as_mut(), request, &mut counts);
            }
            StreamInput::Reply(reply) => {
                let mut reply = Some(reply);
                while let Some(answer) = reply.take() {
                    counts.update_from_reply(&answer.body);
                    let flushes = responses.flush_count();
                    if let Some(events) = watches.take_stored_events() {
                        responses.set_writing_large_response(true);
                        // Boxed, so that other streams need no memory for it.
                        Box::pin(stored::write(&mut responses, &answer, events)).await?;
                        responses.set_writing_large_response(false);
                        break;
                    }
                    write_reply(&mut responses, &answer, message_bytes_max).await?;
                    // Permissions may have changed while it waited for the client, which only polling finds out.
                    if !responses.is_full() && responses.flush_count() == flushes {
                        reply = watches.next_buffered();
                    }
                }
                responses.flush_events().await;
            }
        }
        // Process requests that arrived together, and check for requests even if there are always events.
        for _ in 0..REQUESTS_MAX {
            if !is_open || !counts.accepts_requests() || !(has_request || replies_since_poll > 1) {
                break;
            }
            match poll_once(requests.next()).await {
                Some(request) => is_open = handle_request(&shared, watches.as_mut(), request?, &mut counts)?,
                None => break,
            }
        }
        charge.resize(counts.bytes);
        // Clients match answers to requests by their order.
        if let Some(error) = counts.rejected.take_if(|_| counts.pending == 0) {
            reject_create(&shared, &mut responses, error)?;
            responses.flush().await;
        }
    }
}

/// The number of watches on a stream.
struct WatchCounts {
    /// Requested, but not answered.
    pending: usize,
    /// Created and still active.
    active: usize,
    active_max: usize,
    /// An estimate of their memory.
    bytes: usize,
    call: Option<Arc<Request>>,
    /// Never empty. Boxed, so that other streams need no memory for it.
    delayed: Option<Box<DelayedRequests>>,
    opened: Instant,
    is_json: bool,
    /// Whether any request has arrived.
    has_requested: bool,
    /// The last request is refused, and not answered yet.
    rejected: Option<CreateError>,
}

/// Why a creation is not passed to the member.
#[derive(Clone, Copy)]
enum CreateError {
    TooMany,
    NegativeRevision,
}

impl WatchCounts {
    fn accepts_requests(&self) -> bool {
        self.pending < PENDING_CREATES_MAX && self.rejected.is_none()
    }

    fn update_from_reply(&mut self, body: &WatchBody) {
        if matches!(body, WatchBody::Refused { .. } | WatchBody::Canceled { .. }) {
            self.bytes -= self.bytes / (self.pending + self.active).max(1);
        }
        match body {
            WatchBody::Created => {
                self.pending = self.pending.saturating_sub(1);
                self.active += 1;
            }
            WatchBody::Refused { .. } => self.pending = self.pending.saturating_sub(1),
            WatchBody::Canceled { .. } => self.active = self.active.saturating_sub(1),
            WatchBody::Progress | WatchBody::Events { .. } => {}
        }
    }
}

/// The next input of a stream.
enum StreamInput {
    Reply(WatchReply),
    Delayed(pb::WatchRequest),
    /// `None` after the last request.
    Request(Option<pb::WatchRequest>),
}

/// The output of a future, if it is ready immediately.
async fn poll_once<T>(future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(value) => Poll::Ready(Some(value)),
        Poll::Pending => Poll::Ready(None),
    })
    .await
}

/// Executes a request that has arrived, or delays it. Returns `false` after the last one.
fn handle_request(
    shared: &GatewayState,
    watches: &mut dyn WatchStream,
    request: Option<pb::WatchRequest>,
    counts: &mut WatchCounts,
) -> Result<bool, RpcError> {
    // gRPC clients open their stream in advance, and may close it unused.
    if request.is_some() || (counts.is_json && !counts.has_requested) {
        let check = || ignored::check_watch(request.as_ref(), counts.is_json, &shared.strictness);
        Request::enter(counts.call.as_ref(), check)?;
    }
    counts.has_requested = true;
    let Some(request) = request else { return Ok(false) };
    let is_creation = matches!(request.request_union, Some(RequestUnion::CreateRequest(_)));
    if is_creation
        && counts.delayed.is_none()
        && counts.bytes > ADMITTED_BYTES
        && let Some(account) =
            counts.call.as_ref().map(|call| call.account()).filter(|account| !account.has_room())
    {
        shared.metrics.limits.client_memory.increment(1);
        counts.delayed = Some(Box::new(DelayedRequests::new(account, counts.opened)));
    }
    if let Some(delayed) = &mut counts.delayed
        && !matches!(request.request_union, Some(RequestUnion::ProgressRequest(_)))
    {
        delayed.push(&request)?;
    }
    // The running watches go on. So a cancellation runs now, and again in its order, in case its watch is delayed.
    if !is_creation || counts.delayed.is_none() {
        execute_request(watches, request, counts);
    }
    Ok(true)
}

fn execute_request(watches: &mut dyn WatchStream, request: pb::WatchRequest, counts: &mut WatchCounts) {
    match request.request_union {
        Some(RequestUnion::CreateRequest(_)) if counts.pending + counts.active >= counts.active_max => {
            counts.rejected = Some(CreateError::TooMany);
        }
        Some(RequestUnion::CreateRequest(create)) if create.start_revision < 0 => {
            counts.rejected = Some(CreateError::NegativeRevision);
        }
        Some(RequestUnion::CreateRequest(create)) => {
            counts.bytes += WATCH_BYTES + create.key.len() + create.range_end.len();
            counts.pending += 1;
            watches.create(watch_spec(&create));
        }
        Some(RequestUnion::CancelRequest(cancel)) => watches.cancel(WatchId(cancel.watch_id)),
        Some(RequestUnion::ProgressRequest(_)) => watches.progress(),
        None => {}
    }
}

/// Reports a refused watch, like other watches that cannot be created.
fn reject_create(
    shared: &GatewayState,
    responses: &mut ResponseWriter,
    error: CreateError,
) -> Result<(), RpcError> {
    let reason = match error {
        CreateError::TooMany => {
            shared.metrics.limits.watches.increment(1);
            "kvorum: too many watches on this stream"
        }
        CreateError::NegativeRevision => ApiError::Compacted.text(),
    };
    responses.write(&pb::WatchResponse {
        header: Some(convert::header_to_proto(shared.member.header())),
        watch_id: NO_WATCH,
        created: true,
        canceled: true,
        cancel_reason: reason.to_owned(),
        ..Default::default()
    })
}

fn watch_spec(create: &pb::WatchCreateRequest) -> WatchSpec {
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

fn response_head(reply: &WatchReply) -> pb::WatchResponse {
    pb::WatchResponse {
        header: Some(convert::header_to_proto(reply.header)),
        watch_id: reply.id.0,
        ..Default::default()
    }
}

async fn write_reply(
    responses: &mut ResponseWriter,
    reply: &WatchReply,
    message_bytes_max: usize,
) -> Result<(), RpcError> {
    let mut head = response_head(reply);
    match &reply.body {
        WatchBody::Created => head.created = true,
        WatchBody::Refused { reason } => {
            (head.created, head.canceled) = (true, true);
            head.cancel_reason.clone_from(reason);
        }
        WatchBody::Canceled { compacted, reason } => {
            head.canceled = true;
            // etcd returns -1 before the first compaction.
            let wire_revision = |revision: Revision| if revision.0 == 0 { -1 } else { revision.to_wire() };
            head.compact_revision = compacted.map_or(0, wire_revision);
            head.cancel_reason.clone_from(reason);
        }
        WatchBody::Progress => {}
        WatchBody::Events { events, fragment } => {
            return write_events(responses, head, events, fragment.then_some(message_bytes_max)).await;
        }
    }
    responses.write(&head)
}

/// Writes events. With `fragment_bytes`, they are split into fragments of less than that size, but a single event never is.
/// Otherwise they are split between revisions.
async fn write_events(
    responses: &mut ResponseWriter,
    mut head: pb::WatchResponse,
    mut events: &[Arc<SharedEvent>],
    fragment_bytes: Option<usize>,
) -> Result<(), RpcError> {
    let (accepts_chunks, is_json) = (responses.accepts_chunks(), responses.is_json());
    if !is_json {
        let size = || events.iter().map(|event| copied_bytes(event, accepts_chunks)).sum();
        responses.admit_events(size, false).await;
    }
    let is_shared = events.first().is_some_and(|event| event.wire.get().is_some());
    let field_bytes = |event: &SharedEvent| {
        let length =
            if is_json { event_to_proto(&event.event).encoded_len() } else { encoded_event(event).len() };
        key_len(EVENTS) + encoded_len_varint(length as u64) + length
    };
    loop {
        head.fragment = true;
        let revisions = events.chunk_by(is_same_revision);
        let (count, bytes) = match fragment_bytes.map(|bytes| bytes.saturating_sub(head.encoded_len())) {
            Some(bytes_max) => count_events_within_limit(events.chunks(1), field_bytes, bytes_max),
            None if is_json => count_events_within_limit(
                revisions,
                |event| copied_bytes(event, false),
                json_line::PART_BYTES,
            ),
            None => count_events_within_limit(revisions, field_bytes, BATCH_BYTES_MAX),
        };
        let (now, later) = events.split_at(count);
        head.fragment = fragment_bytes.is_some() && !later.is_empty();
        if is_json {
            write_line(responses, &head, now).await?;
        } else {
            write_message(responses, &head, now, bytes, is_shared).await?;
        }
        events = later;
        if events.is_empty() {
            return Ok(());
        }
        if is_json { responses.flush_events().await } else { responses.flush().await }
    }
}

/// Streams do not share their JSON. So each admits and encodes only about one part at a time, which is all that a slow client holds.
async fn write_line(
    responses: &mut ResponseWriter,
    head: &pb::WatchResponse,
    events: &[Arc<SharedEvent>],
) -> Result<(), RpcError> {
    let bytes = events.iter().map(|event| copied_bytes(event, false)).sum();
    if bytes > json_line::PART_BYTES
        && events.len() > 1
        && let Some(format) = responses.json_format()
    {
        responses.flush_events().await;
        responses.set_writing_large_response(true);
        // Boxed, so that other streams need no memory for it.
        Box::pin(json_line::write(responses, format, head.clone(), EventSource::Memory(events, 0))).await?;
        responses.set_writing_large_response(false);
        responses.flush_events().await;
        return Ok(());
    }
    responses.admit_events(|| bytes, false).await;
    responses.write(&response_with_events(head, events))
}

fn response_with_events(head: &pb::WatchResponse, events: &[Arc<SharedEvent>]) -> pb::WatchResponse {
    let events = events.iter().map(|event| event_to_proto(&event.event)).collect();
    pb::WatchResponse { events, ..head.clone() }
}

/// About how much memory a stream needs to send an event.
fn copied_bytes(event: &SharedEvent, accepts_chunks: bool) -> usize {
    let pairs = [&event.event.kv].into_iter().chain(&event.event.prev);
    match event.wire.get() {
        Some(encoded) if accepts_chunks => encoded.len().min(ZERO_COPY_BYTES_MIN),
        _ => pairs.map(|kv| size_of_val(kv) + (kv.key.len() + kv.value.len()) / 3 * 4).sum(),
    }
}

fn is_same_revision(one: &Arc<SharedEvent>, other: &Arc<SharedEvent>) -> bool {
    one.event.kv.mod_revision == other.event.kv.mod_revision
}

/// The number and the size of the events in as many of `groups` as stay below `bytes_max`, but in one at least.
fn count_events_within_limit<'e>(
    groups: impl Iterator<Item = &'e [Arc<SharedEvent>]>,
    size: impl Fn(&SharedEvent) -> usize,
    bytes_max: usize,
) -> (usize, usize) {
    let (mut count, mut bytes) = (0, 0);
    for group in groups {
        let more: usize = group.iter().map(|event| size(event)).sum();
        if count > 0 && bytes + more >= bytes_max {
            break;
        }
        (count, bytes) = (count + group.len(), bytes + more);
    }
    (count, bytes)
}

async fn write_message(
    responses: &mut ResponseWriter,
    head: &pb::WatchResponse,
    events: &[Arc<SharedEvent>],
    bytes: usize,
    is_shared: bool,
) -> Result<(), RpcError> {
    if !responses.accepts_chunks() {
        return responses.write(&response_with_events(head, events));
    }
    responses.begin_message(head.encoded_len() + bytes);
    head.encode_raw(responses.buffer());
    for event in events {
        // A revision can have millions of events. Each stream copies only as many as its client is ready for.
        if responses.is_full() {
            responses.flush().await;
        }
        let event = encoded_event(event);
        encode_key(EVENTS, WireType::LengthDelimited, responses.buffer());
        encode_varint(event.len() as u64, responses.buffer());
        if is_shared { responses.write_chunk(event) } else { responses.write_own_event(event) }
    }
    Ok(())
}

fn encoded_event(event: &SharedEvent) -> &Bytes {
    event.wire.get_or_init(|| event_to_proto(&event.event).encode_to_vec().into())
}

fn event_to_proto(event: &Event) -> mvccpb::Event {
    use mvccpb::event::EventType;
    let kind = match event.kind {
        EventKind::Put => EventType::Put,
        EventKind::Delete => EventType::Delete,
    };
    mvccpb::Event {
        r#type: kind.into(),
        kv: Some(convert::key_value_to_proto(event.kv.clone())),
        prev_kv: event.prev.clone().map(convert::key_value_to_proto),
    }
}
