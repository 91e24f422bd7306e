//! Response bodies (complete ones, with trailers for gRPC, and streams).

pub(crate) mod messages;
pub(crate) mod offload;
pub(crate) mod receive;
pub(crate) mod request;
pub(crate) mod text;
pub(crate) mod transfer;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use admission::{QueueKind, Request};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use hyper::body::{Body as HttpBody, Frame, SizeHint};

use crate::body::transfer::{ChunkSource, EncodedChunks, ResponseTransfer};
use crate::conn::activity;
use crate::context::GatewayState;

/// The body of a response.
#[derive(Debug)]
pub(crate) enum Body {
    /// A complete body.
    Complete {
        /// The data that is left to send.
        data: Option<Bytes>,
        /// Whether gRPC's `grpc-status: 0` follows the data.
        ok_follows: bool,
        /// The call, until the client has read the response.
        call: Option<activity::CallGuard>,
    },
    /// A complete body that needs memory from the scheduler.
    Large(Box<LargeBody>),
    /// The responses of a streaming call, or the events of a v2 watch.
    Streamed(Box<dyn BodyStream>),
}

/// See [`Body::Large`].
#[derive(Debug)]
pub(crate) struct LargeBody {
    transfer: ResponseTransfer,
    /// The number of bytes that are left, unless it is gRPC.
    length: Option<usize>,
    ok_follows: bool,
    request: Option<Arc<Request>>,
    call: Option<activity::CallGuard>,
}

/// A body whose data is produced while it is sent.
pub(crate) trait BodyStream: std::fmt::Debug + Send {
    /// The next frame of the body.
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, TruncatedError>>>;

    /// Whether everything was sent.
    fn is_done(&self) -> bool;

    /// Keeps the request marked as in progress while this exists.
    fn attach_call_guard(&mut self, guard: activity::CallGuard);
}

/// Aborts the transfer of a response, so that its client does not take it for complete.
#[derive(Debug)]
pub(crate) struct TruncatedError;

impl std::fmt::Display for TruncatedError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the response was cut short")
    }
}

impl std::error::Error for TruncatedError {}

impl Default for Body {
    fn default() -> Self {
        Self::Complete { data: None, ok_follows: false, call: None }
    }
}

impl Body {
    /// A body with exactly this data.
    pub(crate) fn from_bytes(data: impl Into<Bytes>) -> Self {
        let data: Bytes = data.into();
        Self::Complete { data: (!data.is_empty()).then_some(data), ok_follows: false, call: None }
    }

    /// A successful gRPC response with one framed message.
    pub(crate) fn grpc_message(framed: Bytes) -> Self {
        Self::Complete { data: Some(framed), ok_follows: true, call: None }
    }

    /// A body that is encoded while it is sent, with the memory that the current request has reserved. It has a `length`,
    /// unless it is a gRPC message, which a status follows.
    pub(crate) fn from_chunk_source(
        shared: &GatewayState,
        response: impl ChunkSource,
        length: Option<usize>,
    ) -> Self {
        let request = Request::current();
        // Without a reservation, as after most writes, it is backlog if it would have to wait.
        if let Some(request) = &request {
            request.try_reserve_memory(response.memory_bytes());
        }
        let transfer = ResponseTransfer::for_current_request(shared);
        transfer.push(response, true);
        Self::Large(Box::new(LargeBody {
            transfer,
            length,
            ok_follows: length.is_none(),
            request,
            call: None,
        }))
    }

    /// See [`ResponseTransfer::abort_when_keys_need_memory`].
    pub(crate) fn abort_when_keys_need_memory(&self, shared: &GatewayState) {
        if let Self::Large(large) = self {
            large.transfer.abort_when_keys_need_memory(shared);
        }
    }

    /// Counts a complete body as the response of `request`, which must be the current one.
    pub(crate) fn charge_response_to_request(&mut self, shared: &GatewayState, request: &Request) {
        let Self::Complete { data: Some(data), ok_follows, .. } = self else { return };
        let (length, is_grpc) = (data.len(), *ok_follows);
        if length <= QueueKind::UNQUEUED_RESPONSE_BYTES_MAX {
            return request.add_sent_bytes(length);
        }
        *self = Self::from_chunk_source(
            shared,
            EncodedChunks::new(std::mem::take(data)),
            (!is_grpc).then_some(length),
        );
    }

    /// The body of a stream.
    pub(crate) fn from_stream(streamed: impl BodyStream + 'static) -> Self {
        Self::Streamed(Box::new(streamed))
    }

    /// The length in bytes, as far as it is known.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Complete { data, .. } => data.as_ref().map_or(0, Bytes::len),
            Self::Large(large) => large.length.unwrap_or(0),
            Self::Streamed(_) => 0,
        }
    }

    /// Keeps the request marked as in progress until the body is sent.
    pub(crate) fn attach_call_guard(&mut self, guard: activity::CallGuard) {
        match self {
            Self::Complete { data, call, .. } if guard.unread_response_keeps_call_open() => {
                *data = data.take().map(|data| guard.count_as_backlog(data));
                *call = Some(guard);
            }
            Self::Large(large) if guard.unread_response_keeps_call_open() => large.call = Some(guard),
            Self::Complete { .. } | Self::Large(_) => {}
            Self::Streamed(streamed) => streamed.attach_call_guard(guard),
        }
    }
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = TruncatedError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let (data, ok_follows) = match &mut *self {
            Self::Complete { data, ok_follows, .. } => (data.take(), ok_follows),
            Self::Large(large) => (large.next_chunk()?, &mut large.ok_follows),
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
            Self::Complete { data, ok_follows, .. } => data.is_none() && !ok_follows,
            Self::Large(large) => large.transfer.is_done() && !large.ok_follows,
            Self::Streamed(streamed) => streamed.is_done(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Complete { ok_follows: false, .. } => SizeHint::with_exact(self.len() as u64),
            Self::Large(large) => {
                large.length.map_or_else(SizeHint::new, |length| SizeHint::with_exact(length as u64))
            }
            // gRPC messages contain their length, so they need no header for it.
            Self::Complete { .. } | Self::Streamed(_) => SizeHint::new(),
        }
    }
}

impl LargeBody {
    fn next_chunk(&mut self) -> Result<Option<Bytes>, TruncatedError> {
        let Some(chunk) = self.transfer.next_chunk()? else { return Ok(None) };
        self.length = self.length.map(|length| length - chunk.len());
        self.request.iter().for_each(|request| request.add_sent_bytes(chunk.len()));
        Ok(Some(chunk))
    }
}
