//! Reads request bodies within limits.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http::header::EXPECT;
use http::{Request, Version};
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use tokio::sync::mpsc;

use crate::body::receive::{BodyError, BodyReceiver};
use crate::conn::read_ahead::ReadAheadBody;
use crate::context::{Connection, GatewayState};
use crate::limits::Limits;

/// A request body that is arriving: that of an HTTP request, or the messages of a WebSocket.
pub(crate) enum RequestStream {
    Http(Incoming),
    /// The requests of a stream over HTTP/2.
    ReadAhead(ReadAheadBody),
    WebSocket(mpsc::Receiver<Bytes>),
    /// The rest is not needed.
    Discarded,
}

impl RequestStream {
    /// While it is paused, it takes nothing from the connection by itself, so that flow control stops the client.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        if let Self::ReadAhead(body) = self {
            body.set_paused(is_paused);
        }
    }

    /// Ends the body. Whatever still arrives is discarded: a connection that waits until it is read does not notice that
    /// the client has disconnected.
    pub(crate) fn discard_rest(self) {
        if let Self::Http(body) = self {
            tokio::spawn(discard(Self::Http(body), usize::MAX));
        }
    }
}

impl HttpBody for RequestStream {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        match self.get_mut() {
            Self::Http(body) => Pin::new(body).poll_frame(cx),
            Self::ReadAhead(body) => body.poll_chunk(cx).map_ok(Frame::data),
            Self::WebSocket(data) => data.poll_recv(cx).map(|data| data.map(|data| Ok(Frame::data(data)))),
            Self::Discarded => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Http(body) => body.is_end_stream(),
            Self::ReadAhead(_) | Self::WebSocket(_) => false,
            Self::Discarded => true,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Http(body) => body.size_hint(),
            Self::ReadAhead(_) | Self::WebSocket(_) | Self::Discarded => SizeHint::new(),
        }
    }
}

/// A request body, which is read later or not at all.
///
/// A client that is still sending may lose a response: over HTTP/2, the stream ends with a reset, which curl reports
/// instead of the response, and over HTTP/1, the connection is closed. An unwanted body is therefore read to its end,
/// within limits, before the response is sent.
pub(crate) struct RequestBody {
    incoming: Option<RequestStream>,
    /// The client waits for `100 Continue` before it sends the body.
    expects_continue: bool,
    is_http2: bool,
    pub(crate) receiver: BodyReceiver,
}

impl RequestBody {
    /// Takes the body out of a request.
    pub(crate) fn split_request(request: Request<Incoming>) -> (Request<()>, Self) {
        let (head, incoming) = request.into_parts();
        let is_http2 = head.version == Version::HTTP_2;
        let expects_continue = !is_http2 && head.headers.contains_key(EXPECT);
        let incoming = Some(RequestStream::Http(incoming));
        (
            Request::from_parts(head, ()),
            Self { incoming, expects_continue, is_http2, receiver: BodyReceiver::default() },
        )
    }

    /// The messages of a WebSocket.
    pub(crate) fn from_websocket(data: mpsc::Receiver<Bytes>) -> Self {
        Self {
            incoming: Some(RequestStream::WebSocket(data)),
            expects_continue: false,
            is_http2: false,
            receiver: BodyReceiver::default(),
        }
    }

    /// Returns the body as the requests of a stream; `None` if it was taken already.
    pub(crate) fn take_stream(&mut self, connection: &Connection) -> Option<RequestStream> {
        Some(match self.take_incoming()? {
            RequestStream::Http(body) if self.is_http2 => {
                RequestStream::ReadAhead(ReadAheadBody::new(body, connection.new_memory_charge()))
            }
            // What these do not read stays in the socket.
            other => other,
        })
    }

    fn take_incoming(&mut self) -> Option<RequestStream> {
        self.expects_continue = false;
        self.incoming.take()
    }

    /// Takes back the body from [`RequestBody::take_stream`] if it is not needed any more.
    pub(crate) fn restore_stream(&mut self, incoming: RequestStream) {
        self.incoming = Some(incoming);
    }

    /// Reads the whole body. `identify` is called before it waits, and may report the user to the scheduler.
    pub(crate) async fn collect(
        &mut self,
        bytes_max: usize,
        shared: &GatewayState,
        identify: impl Fn(),
    ) -> Result<Bytes, BodyError> {
        let Some(mut incoming) = self.take_incoming() else { return Ok(Bytes::new()) };
        let collected = collect(&mut incoming, bytes_max, shared, &mut self.receiver, identify).await;
        if collected.is_err() {
            self.receiver = BodyReceiver::default();
        }
        if collected == Err(BodyError::TooLarge) {
            shared.metrics.limits.large_body.increment(1);
        }
        if matches!(collected, Err(BodyError::TooLarge | BodyError::TooMany | BodyError::NoMemory)) {
            self.restore_stream(incoming);
        }
        collected
    }

    /// Whether there may be a body that nobody has read.
    pub(crate) fn is_unread(&self) -> bool {
        self.incoming.as_ref().is_some_and(|body| !body.is_end_stream())
    }

    /// The body that nobody has read, which may be empty; `None` if it has more than `bytes_max`, or breaks off. It waits only if
    /// the head does not tell, and may consume some data.
    pub(crate) async fn read_unused(&mut self, shared: &GatewayState, bytes_max: usize) -> Option<Bytes> {
        let Some(incoming) = self.incoming.as_mut().filter(|body| !body.is_end_stream()) else {
            return Some(Bytes::new());
        };
        // Boxed, so that requests without a body need no memory for it.
        Box::pin(collect(incoming, bytes_max, shared, &mut BodyReceiver::default(), || ())).await.ok()
    }

    /// Reads an unwanted body to its end and drops the data.
    pub(crate) async fn discard(self, limits: &Limits) {
        let Some(incoming) = self.incoming.filter(|body| !self.expects_continue && !body.is_end_stream())
        else {
            return;
        };
        // The response is sent even if a limit is exceeded. The client gets it if it is reading.
        drop(
            tokio::time::timeout(limits.discard_time_max, discard(incoming, limits.discard_bytes_max)).await,
        );
    }
}

async fn discard(mut body: RequestStream, bytes_max: usize) {
    let mut bytes = 0;
    while let Some(Ok(frame)) = body.frame().await {
        bytes = frame.data_ref().map_or(0, Bytes::len).saturating_add(bytes);
        if bytes > bytes_max {
            return;
        }
    }
}

async fn collect(
    body: &mut RequestStream,
    bytes_max: usize,
    shared: &GatewayState,
    receiver: &mut BodyReceiver,
    identify: impl Fn(),
) -> Result<Bytes, BodyError> {
    let announced = body.size_hint().exact().map(|length| usize::try_from(length).unwrap_or(usize::MAX));
    if announced.is_some_and(|length| length > bytes_max) {
        return Err(BodyError::TooLarge);
    }
    let (mut first, mut rest) = (Bytes::new(), BytesMut::new());
    while let Some(data) = receiver.next_chunk(shared, body).await? {
        if data.len() > bytes_max.saturating_sub(first.len() + rest.len()) {
            return Err(BodyError::TooLarge);
        }
        if first.is_empty() && rest.is_empty() {
            first = data;
        } else {
            rest.extend_from_slice(&std::mem::take(&mut first));
            rest.extend_from_slice(&data);
        }
        if receiver.needs_permit() {
            identify();
            receiver.reserve_memory(shared, announced.unwrap_or(bytes_max)).await?;
            rest.reserve(announced.unwrap_or(0).saturating_sub(rest.len()));
        }
    }
    let whole = if rest.is_empty() { first } else { rest.freeze() };
    receiver.finish(whole.len());
    Ok(whole)
}
