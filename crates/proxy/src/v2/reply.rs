//! The body of a member's response, which fails instead of waiting forever for a member that is lost.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};

use crate::body::BoxError;

pub(super) struct ReplyBody {
    body: Incoming,
    /// Ends when the member is given up.
    lost: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl ReplyBody {
    pub(super) fn new(body: Incoming, lost: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { body, lost: Some(Box::pin(lost)) }
    }
}

impl Body for ReplyBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) {
            return Poll::Ready(frame.map(|frame| frame.map_err(Into::into)));
        }
        if self.lost.as_mut().is_some_and(|lost| lost.as_mut().poll(cx).is_pending()) {
            return Poll::Pending;
        }
        self.lost = None;
        Poll::Ready(Some(Err("the member is not healthy".into())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
