//! Watches of the v2 keyspace. The head of the response is sent immediately, and events when they happen.
//!
//! INVARIANT: an event is encoded once for all watches.
//! INVARIANT: the response is complete only after the single event that was asked for. Every other end breaks it.
//! INVARIANT: a client that loses the permission to read gets no further events.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use api::{V2Events, V2News, V2Watching};
use bytes::Bytes;
use http::Response;
use hyper::body::Frame;

use types::ClusterId;

use crate::body::{Body, BodyStream, CutShort};
use crate::conn::activity;
use crate::context::Shared;
use crate::shutdown::{Shutdown, ShutdownSignal};
use crate::v2::basic_auth::Claim;
use crate::v2::response;

type Next = Pin<Box<dyn Future<Output = (Option<Arc<V2News>>, Box<dyn V2Events>)> + Send>>;

/// The client of a watch, whose permission is checked for each event.
pub(crate) struct Reader {
    pub(crate) shared: Arc<Shared>,
    pub(crate) claim: Claim,
}

/// The body of a watch's response. Dropping it ends the watch.
pub(crate) struct Waiting {
    /// `None` when the watch has ended.
    next: Option<Next>,
    is_stream: bool,
    /// The watch has ended early, and the next poll breaks the transfer.
    is_cut_short: bool,
    reader: Arc<Reader>,
    leave: ShutdownSignal,
    /// Marks the request as in progress while it exists.
    busy: Option<activity::Call>,
}

impl std::fmt::Debug for Waiting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Waiting").field("over", &self.next.is_none()).finish_non_exhaustive()
    }
}

/// The response to a new watch. It ends with the watch, and at shutdown.
pub(crate) fn respond(
    cluster: ClusterId,
    watching: V2Watching,
    is_stream: bool,
    reader: Reader,
    leave: &Shutdown,
) -> Response<Body> {
    let V2Watching { index, raft_index, raft_term, events } = watching;
    let (leave, reader) = (leave.wait(), Arc::new(reader));
    let waiting = Waiting {
        next: Some(next(events, Arc::clone(&reader))),
        is_stream,
        is_cut_short: false,
        reader,
        leave,
        busy: None,
    };
    let mut response = Response::new(Body::streamed(waiting));
    response::heads(response.headers_mut(), cluster, index, raft_index, raft_term);
    response
}

fn next(mut events: Box<dyn V2Events>, reader: Arc<Reader>) -> Next {
    Box::pin(async move {
        let news = events.next().await;
        let may = news.is_some() && reader.claim.holds(&reader.shared).await;
        (news.filter(|_| may), events)
    })
}

fn encoded(news: &V2News) -> Bytes {
    news.wire.get_or_init(|| response::text(&news.event, false).into()).clone()
}

impl BodyStream for Waiting {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, CutShort>>> {
        if self.is_cut_short {
            return Poll::Ready(Some(Err(CutShort)));
        }
        let Some(waiting) = &mut self.next else { return Poll::Ready(None) };
        let news = match waiting.as_mut().poll(cx) {
            Poll::Ready((news, events)) => {
                self.next =
                    (self.is_stream || news.is_none()).then(|| next(events, Arc::clone(&self.reader)));
                news
            }
            Poll::Pending => ready!(self.leave.poll(cx).map(|()| None)),
        };
        let Some(news) = news else {
            // The connection drops what it has not sent when it gets the error, so it gets a turn first.
            self.is_cut_short = true;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        };
        Poll::Ready(Some(Ok(Frame::data(encoded(&news)))))
    }

    fn is_over(&self) -> bool {
        self.next.is_none()
    }

    fn hold(&mut self, busy: activity::Call) {
        self.busy = Some(busy);
    }
}
