//! Watches of the v2 keyspace. The head of the response is sent immediately, and events when they happen.
//!
//! INVARIANT: an event is encoded once for all watches.
//! INVARIANT: the response is complete only after the single event that was asked for. Every other end breaks it.
//! INVARIANT: a client that loses the permission to read gets no further events. A change of users or roles ends its wait at once,
//! if authentication was on when the wait began.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use admission::{QueueKind, Request, UnsentEvents};
use api::{V2Events, V2SharedEvent, V2Watcher};
use async_trait::async_trait;
use bytes::Bytes;
use http::Response;
use hyper::body::Frame;
use tokio::time::timeout;
use types::ClusterId;
use types::v2::{Action, Event, Node};

use crate::body::{Body, BodyStream, TruncatedError};
use crate::conn::activity;
use crate::context::GatewayState;
use crate::shutdown::{Shutdown, ShutdownSignal};
use crate::v2::basic_auth::active_auth;
use crate::v2::key_access::WaitAccess;
use crate::v2::response;

type AdmittedEvent = (Arc<V2SharedEvent>, Option<UnsentEvents>);
type NextEventFuture = Pin<Box<dyn Future<Output = (Option<AdmittedEvent>, Box<dyn V2Events>)> + Send>>;

/// The client of a watch, whose permission is checked for each event.
pub(crate) struct Watcher {
    pub(crate) shared: Arc<GatewayState>,
    pub(crate) access: WaitAccess,
    pub(crate) record: Option<Arc<audit::Record>>,
    pub(crate) request: Option<Arc<Request>>,
    /// Whether a stream also reports how far it has got.
    pub(crate) wants_progress: bool,
}

/// The header with which the console asks for that.
pub(crate) const PROGRESS_HEADER: &str = "x-kvorum-progress";
/// The history can be shorter than a second, so this must be too.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Adds the line `{"progress":INDEX}` whenever the index has grown without an event for this watch.
struct WithProgress {
    events: Box<dyn V2Events>,
    reported: u64,
}

#[async_trait]
impl V2Events for WithProgress {
    async fn next(&mut self) -> Option<Arc<V2SharedEvent>> {
        loop {
            if let Ok(event) = timeout(PROGRESS_INTERVAL, self.events.next()).await {
                return event;
            }
            if let Some(index) = self.progress().filter(|index| *index > self.reported) {
                self.reported = index;
                let node = Node { dir: true, ..Node::default() };
                let event = Event { action: Action::Get, node, prev_node: None, index, refresh: false };
                let wire = Bytes::from(format!("{{\"progress\":{index}}}\n")).into();
                return Some(Arc::new(V2SharedEvent { event: Arc::new(event), wire }));
            }
        }
    }

    fn progress(&self) -> Option<u64> {
        self.events.progress()
    }
}

/// The body of a watch's response. Dropping it ends the watch.
pub(crate) struct WatchBody {
    /// `None` when the watch has ended.
    next: Option<NextEventFuture>,
    is_stream: bool,
    /// The watch has ended early, and the next poll breaks the transfer.
    is_truncated: bool,
    watcher: Arc<Watcher>,
    shutdown: ShutdownSignal,
    /// Marks the request as in progress while it exists.
    guard: Option<activity::CallGuard>,
}

impl std::fmt::Debug for WatchBody {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Waiting").field("over", &self.next.is_none()).finish_non_exhaustive()
    }
}

/// The response to a new watch. It ends with the watch, and at shutdown.
pub(crate) fn watch_response(
    cluster: ClusterId,
    watching: V2Watcher,
    is_stream: bool,
    watcher: Watcher,
    shutdown: &Shutdown,
) -> Response<Body> {
    let V2Watcher { index, raft_index, raft_term, mut events } = watching;
    if is_stream && watcher.wants_progress {
        events = Box::new(WithProgress { events, reported: 0 });
    }
    let (shutdown, watcher) = (shutdown.signal(), Arc::new(watcher));
    let waiting = WatchBody {
        next: Some(next_permitted_event(events, Arc::clone(&watcher))),
        is_stream,
        is_truncated: false,
        watcher,
        shutdown,
        guard: None,
    };
    let mut response = Response::new(Body::from_stream(waiting));
    response::add_success_headers(response.headers_mut(), cluster, index, raft_index, raft_term);
    response
}

fn next_permitted_event(mut events: Box<dyn V2Events>, reader: Arc<Watcher>) -> NextEventFuture {
    Box::pin(async move {
        let (event, mut is_denied) = match active_auth(&reader.shared) {
            None => (events.next().await, false),
            // Boxed, so that other waits need no memory for it.
            Some(auth) => tokio::select! {
                biased;
                event = events.next() => (event, false),
                () = Box::pin(reader.access.wait_until_denied(auth)) => (None, true),
            },
        };
        let mut unsent = None;
        if let (Some(event), Some(request)) = (&event, &reader.request)
            && request.scheduler().client_pool().is_limited()
        {
            // One that is encoded already is not copied.
            let shared = event.wire.get().map(|json| json.len().min(QueueKind::UNQUEUED_RESPONSE_BYTES_MAX));
            let bytes = shared.unwrap_or_else(|| size_of::<Event>() + event.event.value_bytes());
            unsent = Some(Box::pin(request.admit_events(bytes, false)).await);
        }
        if let Some(shared) = &event {
            is_denied = !reader.access.permits_event(&reader.shared, &shared.event).await;
        }
        if let Some(record) = reader.record.as_ref().filter(|_| is_denied) {
            record.entry().deny_running_stream("the permission has ended");
        }
        (event.filter(|_| !is_denied).map(|event| (event, unsent)), events)
    })
}

fn event_json(event: &V2SharedEvent) -> Bytes {
    event.wire.get_or_init(|| response::encode_event(&event.event, false).into()).clone()
}

impl BodyStream for WatchBody {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, TruncatedError>>> {
        if self.is_truncated {
            return Poll::Ready(Some(Err(TruncatedError)));
        }
        let Some(waiting) = &mut self.next else { return Poll::Ready(None) };
        let event = match waiting.as_mut().poll(cx) {
            Poll::Ready((event, events)) => {
                self.next = (self.is_stream || event.is_none())
                    .then(|| next_permitted_event(events, Arc::clone(&self.watcher)));
                event
            }
            Poll::Pending => ready!(self.shutdown.poll(cx).map(|()| None)),
        };
        let Some((event, unsent)) = event else {
            // The connection drops what it has not sent when it gets the error, so it gets a turn first.
            self.is_truncated = true;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        };
        let json = match &self.guard {
            Some(guard) if event.wire.get().is_none() => guard.count_event_as_backlog(event_json(&event)),
            _ => event_json(&event),
        };
        self.watcher.shared.metrics.v2.sent_bytes.increment(json.len() as u64);
        let json = if let Some(unsent) = unsent { unsent.attach_to(json) } else { json };
        Poll::Ready(Some(Ok(Frame::data(json))))
    }

    fn is_done(&self) -> bool {
        self.next.is_none()
    }

    fn attach_call_guard(&mut self, guard: activity::CallGuard) {
        guard.mark_v2_wait();
        self.guard = Some(guard);
    }
}
