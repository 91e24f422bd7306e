//! Reads request bodies within limits.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http::header::EXPECT;
use http::{Request, Version};
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use tokio::sync::mpsc;

use crate::body::intake::{BodyError, Intake};
use crate::conn::read_ahead::ReadAhead;
use crate::context::{Connection, Shared};
use crate::limits::Limits;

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
    pub(crate) intake: Intake,
}

impl Upload {
    /// Takes the body out of a request.
    pub(crate) fn of(request: Request<Incoming>) -> (Request<()>, Self) {
        let (head, incoming) = request.into_parts();
        let is_http2 = head.version == Version::HTTP_2;
        let is_held_back = !is_http2 && head.headers.contains_key(EXPECT);
        let incoming = Some(Arriving::Http(incoming));
        (Request::from_parts(head, ()), Self { incoming, is_held_back, is_http2, intake: Intake::default() })
    }

    /// The messages of a WebSocket.
    pub(crate) fn of_messages(data: mpsc::Receiver<Bytes>) -> Self {
        Self {
            incoming: Some(Arriving::Messages(data)),
            is_held_back: false,
            is_http2: false,
            intake: Intake::default(),
        }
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

    /// Reads the whole body. `identify` is called before it waits, and may tell the scheduler the user.
    pub(crate) async fn collect(
        &mut self,
        bytes_max: usize,
        shared: &Shared,
        identify: impl Fn(),
    ) -> Result<Bytes, BodyError> {
        let Some(mut incoming) = self.take() else { return Ok(Bytes::new()) };
        let collected = collect(&mut incoming, bytes_max, shared, &mut self.intake, identify).await;
        if collected.is_err() {
            self.intake = Intake::default();
        }
        if collected == Err(BodyError::TooLarge) {
            shared.metrics.limits.large_body.increment(1);
        }
        if matches!(collected, Err(BodyError::TooLarge | BodyError::TooMany)) {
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

async fn collect(
    body: &mut Arriving,
    bytes_max: usize,
    shared: &Shared,
    intake: &mut Intake,
    identify: impl Fn(),
) -> Result<Bytes, BodyError> {
    let announced = body.size_hint().exact().map(|length| usize::try_from(length).unwrap_or(usize::MAX));
    if announced.is_some_and(|length| length > bytes_max) {
        return Err(BodyError::TooLarge);
    }
    let (mut first, mut rest) = (Bytes::new(), BytesMut::new());
    while let Some(data) = intake.next(shared, body).await? {
        if data.len() > bytes_max.saturating_sub(first.len() + rest.len()) {
            return Err(BodyError::TooLarge);
        }
        if first.is_empty() && rest.is_empty() {
            first = data;
        } else {
            rest.extend_from_slice(&std::mem::take(&mut first));
            rest.extend_from_slice(&data);
        }
        if intake.needs_permit() {
            identify();
            intake.reserve(shared, announced.unwrap_or(bytes_max)).await?;
            rest.reserve(announced.unwrap_or(0).saturating_sub(rest.len()));
        }
    }
    let whole = if rest.is_empty() { first } else { rest.freeze() };
    intake.finish(whole.len());
    Ok(whole)
}
