//! Response bodies (complete ones, with trailers for gRPC, and streams).

pub(crate) mod intake;
pub(crate) mod offload;
pub(crate) mod request;
pub(crate) mod text;
pub(crate) mod transfer;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use admission::{Queue, Request};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use hyper::body::{Body as HttpBody, Frame, SizeHint};

use crate::body::transfer::{Encoded, Source, Transfer};
use crate::conn::activity;
use crate::context::Shared;

/// The body of a response.
#[derive(Debug)]
pub(crate) enum Body {
    /// A complete body.
    Whole {
        /// The data that is left to send.
        data: Option<Bytes>,
        /// Whether gRPC's `grpc-status: 0` follows the data.
        ok_follows: bool,
        /// The call, until the client has read the response.
        call: Option<activity::Call>,
    },
    /// A complete body that needs memory from the scheduler.
    Large(Box<Large>),
    /// The responses of a streaming call, or the events of a v2 watch.
    Streamed(Box<dyn BodyStream>),
}

/// See [`Body::Large`].
#[derive(Debug)]
pub(crate) struct Large {
    transfer: Transfer,
    /// The number of bytes that are left, unless it is gRPC.
    length: Option<usize>,
    ok_follows: bool,
    request: Option<Arc<Request>>,
    call: Option<activity::Call>,
}

/// A body whose data is produced while it is sent.
pub(crate) trait BodyStream: std::fmt::Debug + Send {
    /// The next frame of the body.
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, CutShort>>>;

    /// Whether everything was sent.
    fn is_over(&self) -> bool;

    /// Keeps the request marked as in progress while this exists.
    fn hold(&mut self, busy: activity::Call);
}

/// Breaks the transfer of a response, so that its client does not take it for complete.
#[derive(Debug)]
pub(crate) struct CutShort;

impl std::fmt::Display for CutShort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the response was cut short")
    }
}

impl std::error::Error for CutShort {}

impl Default for Body {
    fn default() -> Self {
        Self::Whole { data: None, ok_follows: false, call: None }
    }
}

impl Body {
    /// A body with exactly this data.
    pub(crate) fn of(data: impl Into<Bytes>) -> Self {
        let data: Bytes = data.into();
        Self::Whole { data: (!data.is_empty()).then_some(data), ok_follows: false, call: None }
    }

    /// A successful gRPC response with one framed message.
    pub(crate) fn message(framed: Bytes) -> Self {
        Self::Whole { data: Some(framed), ok_follows: true, call: None }
    }

    /// A body that is encoded while it is sent, with the memory that the current request has reserved. It has a `length`,
    /// unless it is a gRPC message, which a status follows.
    pub(crate) fn large(shared: &Shared, response: impl Source, length: Option<usize>) -> Self {
        let request = Request::current();
        // Without a reservation, as after most writes, it is backlog if it would have to wait.
        if let Some(request) = &request {
            request.try_reserve(response.memory_bytes());
        }
        let transfer = Transfer::of_current(shared);
        transfer.push(response, true);
        Self::Large(Box::new(Large { transfer, length, ok_follows: length.is_none(), request, call: None }))
    }

    /// Counts a complete body as the response of `request`, which must be the current one.
    pub(crate) fn count(&mut self, shared: &Shared, request: &Request) {
        let Self::Whole { data: Some(data), ok_follows, .. } = self else { return };
        let (length, is_grpc) = (data.len(), *ok_follows);
        if length <= Queue::UNQUEUED_RESPONSE_BYTES_MAX {
            return request.count_sent(length);
        }
        *self = Self::large(shared, Encoded::new(std::mem::take(data)), (!is_grpc).then_some(length));
    }

    /// The body of a stream.
    pub(crate) fn streamed(streamed: impl BodyStream + 'static) -> Self {
        Self::Streamed(Box::new(streamed))
    }

    /// The length in bytes, as far as it is known.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Whole { data, .. } => data.as_ref().map_or(0, Bytes::len),
            Self::Large(large) => large.length.unwrap_or(0),
            Self::Streamed(_) => 0,
        }
    }

    /// Keeps the request marked as in progress until the body is sent.
    pub(crate) fn hold(&mut self, busy: activity::Call) {
        match self {
            Self::Whole { data, call, .. } if busy.lasts() => {
                *data = data.take().map(|data| busy.counted(data));
                *call = Some(busy);
            }
            Self::Large(large) if busy.lasts() => large.call = Some(busy),
            Self::Whole { .. } | Self::Large(_) => {}
            Self::Streamed(streamed) => streamed.hold(busy),
        }
    }
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = CutShort;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let (data, ok_follows) = match &mut *self {
            Self::Whole { data, ok_follows, .. } => (data.take(), ok_follows),
            Self::Large(large) => (large.next()?, &mut large.ok_follows),
            Self::Streamed(streamed) => return streamed.poll_frame(cx),
        };
        if let Some(data) = data {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        if std::mem::take(ok_follows) {
            let mut trailers = HeaderMap::with_capacity(1);
            trailers.insert("grpc-status", HeaderValue::from_static("0"));
            return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
        }
        Poll::Ready(None)
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole { data, ok_follows, .. } => data.is_none() && !ok_follows,
            Self::Large(large) => large.transfer.is_over() && !large.ok_follows,
            Self::Streamed(streamed) => streamed.is_over(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole { ok_follows: false, .. } => SizeHint::with_exact(self.len() as u64),
            Self::Large(large) => {
                large.length.map_or_else(SizeHint::new, |length| SizeHint::with_exact(length as u64))
            }
            // gRPC messages contain their length, so they need no header for it.
            Self::Whole { .. } | Self::Streamed(_) => SizeHint::new(),
        }
    }
}

impl Large {
    fn next(&mut self) -> Result<Option<Bytes>, CutShort> {
        let Some(piece) = self.transfer.next()? else { return Ok(None) };
        self.length = self.length.map(|length| length - piece.len());
        self.request.iter().for_each(|request| request.count_sent(piece.len()));
        Ok(Some(piece))
    }
}
