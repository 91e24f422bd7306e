//! Reads request bodies within limits.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::EXPECT;
use http::{Request, Version};
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use tokio::sync::mpsc;

use crate::conn::read_ahead::ReadAhead;
use crate::context::{Connection, Shared};
use crate::limits::Limits;
use crate::limits::budget::{Budget, NoRoom, Share};

/// Why a body could not be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyError {
    /// The body exceeds the size limit.
    TooLarge,
    /// The body did not arrive in time.
    TooSlow,
    /// The memory budget for incomplete bodies is used up, or this body was too slow while others needed memory.
    NoRoom(NoRoom),
    /// The client disconnected, or the body is invalid.
    Broken,
}

/// A request body that is arriving: that of an HTTP request, or the messages of a WebSocket.
pub(crate) enum Arriving {
    Http(Incoming),
    /// The requests of a stream over HTTP/2.
    Ahead(ReadAhead),
    Messages(mpsc::Receiver<Bytes>),
    /// Nobody wants the rest.
    Refused,
}

impl Arriving {
    /// Ends the body. Whatever still arrives is discarded: a connection that waits until it is read does not notice that
    /// the client has left.
    pub(crate) fn refuse(&mut self) {
        if let Self::Http(body) = std::mem::replace(self, Self::Refused) {
            tokio::spawn(discard(Self::Http(body), usize::MAX));
        }
    }
}

impl HttpBody for Arriving {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        match self.get_mut() {
            Self::Http(body) => Pin::new(body).poll_frame(cx),
            Self::Ahead(body) => body.poll_piece(cx).map_ok(Frame::data),
            Self::Messages(data) => data.poll_recv(cx).map(|data| data.map(|data| Ok(Frame::data(data)))),
            Self::Refused => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Http(body) => body.is_end_stream(),
            Self::Ahead(_) | Self::Messages(_) => false,
            Self::Refused => true,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Http(body) => body.size_hint(),
            Self::Ahead(_) | Self::Messages(_) | Self::Refused => SizeHint::new(),
        }
    }
}

/// A request body, which is read later or not at all.
///
/// A client that is still sending may lose a response: over HTTP/2, the stream ends with a reset, which curl reports
/// instead of the response, and over HTTP/1, the connection is closed. An unwanted body is therefore read to its end,
/// within limits, before the response is sent.
pub(crate) struct Upload {
    incoming: Option<Arriving>,
    /// The client waits for `100 Continue` before it sends the body.
    is_held_back: bool,
    is_http2: bool,
    /// The memory budget of a body that arrived in pieces; held until the request is answered, like its data.
    share: Option<Share>,
}

impl Upload {
    /// Takes the body out of a request.
    pub(crate) fn of(request: Request<Incoming>) -> (Request<()>, Self) {
        let (head, incoming) = request.into_parts();
        let is_http2 = head.version == Version::HTTP_2;
        let is_held_back = !is_http2 && head.headers.contains_key(EXPECT);
        let incoming = Some(Arriving::Http(incoming));
        (Request::from_parts(head, ()), Self { incoming, is_held_back, is_http2, share: None })
    }

    /// The messages of a WebSocket.
    pub(crate) fn of_messages(data: mpsc::Receiver<Bytes>) -> Self {
        Self { incoming: Some(Arriving::Messages(data)), is_held_back: false, is_http2: false, share: None }
    }

    /// Returns the body as the requests of a stream; `None` if it was taken already.
    pub(crate) fn take_stream(&mut self, connection: &Connection) -> Option<Arriving> {
        Some(match self.take()? {
            Arriving::Http(body) if self.is_http2 => {
                Arriving::Ahead(ReadAhead::new(body, connection.charge()))
            }
            // What these do not read stays in the socket.
            other => other,
        })
    }

    fn take(&mut self) -> Option<Arriving> {
        self.is_held_back = false;
        self.incoming.take()
    }

    /// Takes back the body from [`Upload::take_stream`] if it is not needed any more.
    pub(crate) fn give_back(&mut self, incoming: Arriving) {
        self.incoming = Some(incoming);
    }

    /// Reads the whole body.
    pub(crate) async fn collect(&mut self, bytes_max: usize, shared: &Shared) -> Result<Bytes, BodyError> {
        let Some(mut incoming) = self.take() else { return Ok(Bytes::new()) };
        let collecting = collect(&mut incoming, bytes_max, &shared.arriving, &mut self.share);
        let collected =
            within(shared.limits.body_time_max, collecting).await.unwrap_or(Err(BodyError::TooSlow));
        let metrics = &shared.metrics.limits;
        match collected {
            Ok(_) | Err(BodyError::Broken) => {}
            Err(BodyError::TooSlow) => metrics.slow_body.increment(1),
            Err(BodyError::TooLarge) => metrics.large_body.increment(1),
            Err(BodyError::NoRoom(why)) => drop(shared.no_room(why)),
        }
        if collected.is_err() {
            self.share = None;
        }
        if matches!(collected, Err(BodyError::TooLarge | BodyError::NoRoom(_))) {
            self.give_back(incoming);
        }
        collected
    }

    /// Reads an unwanted body to its end and drops the data.
    pub(crate) async fn discard(self, limits: &Limits) {
        let Some(incoming) = self.incoming.filter(|body| !self.is_held_back && !body.is_end_stream()) else {
            return;
        };
        // The response is sent even if a limit is exceeded. The client gets it if it is reading.
        drop(
            tokio::time::timeout(limits.discard_time_max, discard(incoming, limits.discard_bytes_max)).await,
        );
    }
}

async fn discard(mut body: Arriving, bytes_max: usize) {
    let mut bytes = 0;
    while let Some(Ok(frame)) = body.frame().await {
        bytes = frame.data_ref().map_or(0, Bytes::len).saturating_add(bytes);
        if bytes > bytes_max {
            return;
        }
    }
}

/// The output of `future`, or `None` after `time_max`. No timer is needed if the future is ready immediately.
pub(crate) async fn within<T>(time_max: Duration, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    let at_once = poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(value) => Poll::Ready(Some(value)),
        Poll::Pending => Poll::Ready(None),
    });
    match at_once.await {
        Some(value) => Some(value),
        None => tokio::time::timeout(time_max, future).await.ok(),
    }
}

async fn collect(
    body: &mut Arriving,
    bytes_max: usize,
    budget: &Arc<Budget>,
    share: &mut Option<Share>,
) -> Result<Bytes, BodyError> {
    let (mut first, mut rest) = (Bytes::new(), BytesMut::new());
    loop {
        let frame = match share {
            None => body.frame().await,
            Some(share) => tokio::select! {
                biased;
                why = share.lost() => return Err(BodyError::NoRoom(why)),
                frame = body.frame() => frame,
            },
        };
        let Some(frame) = frame else { break };
        let Ok(data) = frame.map_err(|_| BodyError::Broken)?.into_data() else { continue };
        if data.len() > bytes_max.saturating_sub(first.len() + rest.len()) {
            return Err(BodyError::TooLarge);
        }
        if first.is_empty() && rest.is_empty() {
            first = data;
        } else {
            if rest.is_empty() {
                // Usually the remaining length is known. Reserving it avoids copies; unused memory costs nothing.
                let left = body.size_hint().exact().and_then(|left| usize::try_from(left).ok()).unwrap_or(0);
                rest.reserve((first.len() + data.len()).saturating_add(left).min(bytes_max));
            }
            rest.extend_from_slice(&std::mem::take(&mut first));
            rest.extend_from_slice(&data);
        }
        if !body.is_end_stream() {
            let share: &mut Share = share.get_or_insert_with(|| budget.share());
            share.resize(first.len() + rest.len()).map_err(BodyError::NoRoom)?;
        }
    }
    share.as_mut().map_or(Ok(()), Share::arrive).map_err(BodyError::NoRoom)?;
    Ok(if rest.is_empty() { first } else { rest.freeze() })
}
