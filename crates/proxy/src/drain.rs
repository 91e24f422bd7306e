//! When a connection with HTTP is given up at a stop.
//!
//! The client is told to send no further requests, and its connection ends after its last response. Endless streams would prevent
//! that. Those of gRPC are ended with a status. Those of HTTP can only be broken off, which ends their connection.
//!
//! INVARIANT: only a response that ends by itself keeps a connection for longer than [`FLUSH_TIME`].

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use api::ApiError;
use bytes::Bytes;
use gateway::wire::{self, PREFIX_BYTES};
use http::{Response, Version};
use hyper::body::Frame;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::body::{self, Body, BoxError};

/// What any connection gets for sending its last data.
pub(crate) const FLUSH_TIME: Duration = Duration::from_millis(250);
/// The buffers between the proxy and a client hold less than the slowest link transfers in this time.
const DELIVERY_TIME_MAX: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// An extension of a response that a stop does not wait for.
#[derive(Clone, Copy)]
pub(crate) enum Endless {
    /// A stream of gRPC messages, or of lines.
    Stream,
    /// A v2 wait, which ends after one event. Once that event is on its way, the stop waits for it.
    UntilEvent,
}

/// The responses of one connection.
pub(crate) struct ConnectionDrain {
    end_streams: CancellationToken,
    state: Mutex<DrainState>,
}

struct DrainState {
    /// The number of [`OpenCall`]s.
    open: usize,
    /// When the data of their responses will have arrived at the latest. A client with a faster link closes its connection before.
    delivered_at: Instant,
}

/// A call that a stop waits for: its response has not begun, or it will end by itself and has not ended yet.
pub(crate) struct OpenCall(Arc<ConnectionDrain>);

impl OpenCall {
    /// Follows the response until its end, and holds the `permit` of its call until then.
    pub(crate) fn track(self, response: Response<Body>, permit: OwnedSemaphorePermit) -> Response<Body> {
        let drain = Arc::clone(&self.0);
        let kind = match response.extensions().get() {
            None => BodyKind::Finite { _call: self },
            Some(Endless::UntilEvent) => BodyKind::UntilEvent,
            Some(Endless::Stream) if body::is_grpc(response.headers()) => BodyKind::GrpcStream {
                end: Box::pin(drain.end_streams.clone().cancelled_owned()),
                position: MessagePosition::default(),
            },
            Some(Endless::Stream) => BodyKind::Untracked,
        };
        response.map(|body| body::into_boxed_body(TrackedBody { body, kind, drain, _permit: permit }))
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.0.state.lock().open -= 1;
    }
}

impl ConnectionDrain {
    pub(crate) fn new() -> Arc<Self> {
        let state = Mutex::new(DrainState { open: 0, delivered_at: Instant::now() });
        Arc::new(Self { end_streams: CancellationToken::new(), state })
    }

    pub(crate) fn begin_call(self: &Arc<Self>, version: Version) -> OpenCall {
        let mut state = self.state.lock();
        state.open += 1;
        if version != Version::HTTP_2 {
            // Its client has read the last response.
            state.delivered_at = Instant::now();
        }
        OpenCall(Arc::clone(self))
    }

    /// Ends the streams, and returns when no response can be on its way any more.
    pub(crate) async fn finish(&self) {
        self.end_streams.cancel();
        sleep(FLUSH_TIME).await;
        while self.is_delivering() {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn is_delivering(&self) -> bool {
        let state = self.state.lock();
        state.open > 0 || Instant::now() < state.delivered_at
    }

    fn record_sent(&self, bytes: usize) {
        let (now, mut state) = (Instant::now(), self.state.lock());
        let delivered_at = state.delivered_at.max(now + FLUSH_TIME) + net::time_on_slowest_link(bytes);
        state.delivered_at = delivered_at.min(now + DELIVERY_TIME_MAX);
    }
}

struct TrackedBody {
    body: Body,
    kind: BodyKind,
    drain: Arc<ConnectionDrain>,
    _permit: OwnedSemaphorePermit,
}

enum BodyKind {
    Finite {
        _call: OpenCall,
    },
    UntilEvent,
    /// A stream of HTTP, or one of gRPC that the stop has ended.
    Untracked,
    GrpcStream {
        end: Pin<Box<WaitForCancellationFutureOwned>>,
        position: MessagePosition,
    },
}

/// How far the current message of a gRPC stream has been passed on.
#[derive(Default)]
struct MessagePosition {
    prefix: [u8; PREFIX_BYTES],
    prefix_bytes: usize,
    missing_bytes: usize,
}

impl MessagePosition {
    fn advance(&mut self, mut data: &[u8]) {
        loop {
            let skipped = self.missing_bytes.min(data.len());
            self.missing_bytes -= skipped;
            let Some((byte, rest)) = data[skipped..].split_first() else { return };
            (self.prefix[self.prefix_bytes], data) = (*byte, rest);
            self.prefix_bytes = (self.prefix_bytes + 1) % PREFIX_BYTES;
            if self.prefix_bytes == 0 {
                let [_, length @ ..] = self.prefix;
                self.missing_bytes = u32::from_be_bytes(length) as usize;
            }
        }
    }

    fn is_between_messages(&self) -> bool {
        self.prefix_bytes == 0 && self.missing_bytes == 0
    }
}

impl hyper::body::Body for TrackedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Self { body, kind, drain, .. } = &mut *self;
        if let BodyKind::GrpcStream { end, position } = kind
            && position.is_between_messages()
            && end.as_mut().poll(cx).is_ready()
        {
            (*body, *kind) = (Body::default(), BodyKind::Untracked);
            return Poll::Ready(Some(Ok(Frame::trailers(wire::status_headers(&ApiError::Stopped.into())))));
        }
        let frame = ready!(Pin::new(body).poll_frame(cx));
        if let Some(data) = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            match kind {
                BodyKind::Finite { .. } | BodyKind::UntilEvent => drain.record_sent(data.len()),
                BodyKind::GrpcStream { position, .. } => position.advance(data),
                BodyKind::Untracked => {}
            }
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends_of_messages_are_found_wherever_the_chunks_are_cut() {
        let stream = [[0, 0, 0, 0, 2, 7, 7].as_slice(), &[0; 5], &[0, 0, 0, 0, 1, 7]].concat();
        for chunk_bytes in 1..=stream.len() {
            let (mut position, mut passed) = (MessagePosition::default(), 0);
            for chunk in stream.chunks(chunk_bytes) {
                position.advance(chunk);
                passed += chunk.len();
                assert_eq!(position.is_between_messages(), [7, 12, 18].contains(&passed), "{passed}");
            }
        }
    }
}
