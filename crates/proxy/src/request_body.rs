//! The body of a client's request.
//!
//! A client that is still sending may lose an early response: HTTP/2 resets the stream, which curl reports instead, and
//! HTTP/1 closes the connection. So what a handler has not read is discarded before its response is sent.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use gateway::Limits;
use http::header::EXPECT;
use http::{Request, Version};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Body, Frame, Incoming};
use tokio::sync::oneshot;

use crate::body::is_grpc;

/// A request body that passes its rest to an [`UnreadBody`] when it is dropped.
pub(crate) struct RequestBody {
    incoming: Option<Incoming>,
    unread: Option<oneshot::Sender<Incoming>>,
}

/// What a handler has left of a [`RequestBody`].
pub(crate) struct UnreadBody(oneshot::Receiver<Incoming>);

/// Prepares a request for its handler.
pub(crate) fn split_off_unread_body(request: Request<Incoming>) -> (Request<RequestBody>, UnreadBody) {
    let (sender, receiver) = oneshot::channel();
    // The first waits for `100 Continue`, and the second may be a stream without an end.
    let is_held_back = request.version() != Version::HTTP_2 && request.headers().contains_key(EXPECT);
    let is_stream = is_grpc(request.headers()) && request.body().size_hint().exact().is_none();
    let unread = (!is_held_back && !is_stream).then_some(sender);
    (request.map(|incoming| RequestBody { incoming: Some(incoming), unread }), UnreadBody(receiver))
}

impl UnreadBody {
    /// Reads the rest within limits, unless the handler still has the body.
    pub(crate) async fn discard(mut self, limits: &Limits) {
        let Ok(incoming) = self.0.try_recv() else { return };
        let mut rest = Limited::new(incoming, limits.discard_bytes_max);
        let reading = async { while let Some(Ok(_)) = rest.frame().await {} };
        // The response is sent even if a limit is exceeded.
        drop(tokio::time::timeout(limits.discard_time_max, reading).await);
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        self.incoming.as_mut().map_or(Poll::Ready(None), |incoming| Pin::new(incoming).poll_frame(cx))
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.as_ref().is_none_or(Body::is_end_stream)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if let Some((unread, incoming)) = self.unread.take().zip(self.incoming.take()) {
            // The receiver is gone once the response has begun.
            drop(unread.send(incoming));
        }
    }
}
