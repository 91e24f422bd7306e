//! The body of a response: complete, or streamed in chunks.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use http::Response;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use tokio::sync::mpsc;
use tokio::time::timeout;

/// A client that reads nothing for this long is considered gone.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// The body of a response.
#[derive(Debug)]
pub(crate) enum ResponseBody {
    /// The complete body, until it is sent.
    Full(Option<Bytes>),
    /// Streamed chunks. An error aborts the body, which the client notices.
    Chunks(mpsc::Receiver<io::Result<Bytes>>),
}

impl ResponseBody {
    pub(crate) fn text(text: impl Into<Bytes>) -> Self {
        Self::Full(Some(text.into()))
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match self.get_mut() {
            Self::Full(text) => Poll::Ready(text.take().map(|text| Ok(Frame::data(text)))),
            Self::Chunks(chunks) => {
                chunks.poll_recv(context).map(|chunk| chunk.map(|chunk| chunk.map(Frame::data)))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Full(None))
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Full(text) => SizeHint::with_exact(text.as_ref().map_or(0, |text| text.len() as u64)),
            Self::Chunks(_) => SizeHint::default(),
        }
    }
}

/// Sends a response over HTTP/2. Errors are ignored, because they mean that the client is gone.
pub(crate) async fn send(response: Response<ResponseBody>, mut respond: SendResponse<Bytes>) {
    let (parts, mut body) = response.into_parts();
    let Ok(mut stream) = respond.send_response(Response::from_parts(parts, ()), false) else { return };
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else { return stream.send_reset(h2::Reason::INTERNAL_ERROR) };
        let Ok(mut data) = frame.into_data() else { continue };
        while !data.is_empty() {
            stream.reserve_capacity(data.len());
            let capacity =
                timeout(WRITE_TIMEOUT, std::future::poll_fn(|context| stream.poll_capacity(context)));
            let Ok(Some(Ok(capacity))) = capacity.await else { return };
            if stream.send_data(data.split_to(capacity.min(data.len())), false).is_err() {
                return;
            }
        }
    }
    // This fails if the stream is closed.
    let _ = stream.send_data(Bytes::new(), true);
}
