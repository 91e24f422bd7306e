//! Response bodies (complete ones, with trailers for gRPC, and streams).

pub(crate) mod offload;
pub(crate) mod request;
pub(crate) mod text;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use api::Fault;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use hyper::body::{Body as HttpBody, Frame, SizeHint};

use crate::conn::activity;
use crate::context::{Connection, Shared};
use crate::limits::backlog::holding;
use crate::status::RpcError;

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
    /// The responses of a streaming call, or the events of a v2 watch.
    Streamed(Box<dyn BodyStream>),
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

    /// Counts a large body against the memory budget until it is sent, which depends on the client. If that takes too
    /// long, and others need the memory, the connection is closed.
    pub(crate) fn count(&mut self, shared: &Shared, connection: &Connection) -> Result<(), RpcError> {
        if let Self::Whole { data: Some(data), .. } = self
            && data.len() >= SMALL_BYTES_MAX
        {
            let mut share = shared.leaving.share();
            share.resize(data.len()).map_err(|_| {
                shared.metrics.limits.leaving_bytes.increment(1);
                RpcError::from(Fault::Unsent)
            })?;
            if let Some(activity) = &connection.activity {
                let expel = Waker::from(Arc::clone(&activity.account));
                if share.poll_lost(&mut Context::from_waker(&expel)).is_ready() {
                    expel.wake();
                }
            }
            *data = holding(std::mem::take(data), share);
        }
        Ok(())
    }

    /// The body of a stream.
    pub(crate) fn streamed(streamed: impl BodyStream + 'static) -> Self {
        Self::Streamed(Box::new(streamed))
    }

    /// The length in bytes, as far as it is known.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Whole { data, .. } => data.as_ref().map_or(0, Bytes::len),
            Self::Streamed(_) => 0,
        }
    }

    /// Keeps the request marked as in progress until the body is sent.
    pub(crate) fn hold(&mut self, busy: activity::Call) {
        match self {
            Self::Whole { data, call, .. } if busy.lasts() => {
                if let Some(small) = data.take_if(|data| data.len() < SMALL_BYTES_MAX) {
                    *data = Some(busy.counted(small));
                }
                *call = Some(busy);
            }
            Self::Whole { .. } => {}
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
            Self::Whole { data, ok_follows, .. } => (data, ok_follows),
            Self::Streamed(streamed) => return streamed.poll_frame(cx),
        };
        if let Some(rest) = data {
            // The connection takes a piece as soon as it can send a single byte, and may copy it.
            let piece = rest.split_to(rest.len().min(PIECE_BYTES_MAX));
            if rest.is_empty() {
                *data = None;
            }
            return Poll::Ready(Some(Ok(Frame::data(piece))));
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
            Self::Streamed(streamed) => streamed.is_over(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole { ok_follows: false, .. } => SizeHint::with_exact(self.len() as u64),
            // gRPC messages contain their length, so they need no header for it.
            Self::Whole { .. } | Self::Streamed(_) => SizeHint::new(),
        }
    }
}

/// The maximum size of the pieces in which a body is passed to the connection.
const PIECE_BYTES_MAX: usize = 256 * 1024;

/// Smaller responses are never refused. Over HTTP/2, where many of them can wait, they count as backlog.
const SMALL_BYTES_MAX: usize = 16 * 1024;
