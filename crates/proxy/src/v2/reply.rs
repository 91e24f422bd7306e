//! The body of a member's response, which fails instead of waiting forever for a member that is lost.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::body::BoxError;

/// A response goes on while its data arrives at least this often. Probes also fail on a slow link that it fills.
const SILENCE_MAX: Duration = Duration::from_secs(2);

pub(super) struct ReplyBody {
    body: Incoming,
    /// Ends when the member is given up.
    lost: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    last_frame: Instant,
    /// Runs once the member is given up.
    silence: Option<Pin<Box<Sleep>>>,
}

impl ReplyBody {
    pub(super) fn new(body: Incoming, lost: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { body, lost: Some(Box::pin(lost)), last_frame: Instant::now(), silence: None }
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
            (self.last_frame, self.silence) = (Instant::now(), None);
            return Poll::Ready(frame.map(|frame| frame.map_err(Into::into)));
        }
        if self.lost.as_mut().is_some_and(|lost| lost.as_mut().poll(cx).is_pending()) {
            return Poll::Pending;
        }
        self.lost = None;
        let deadline = self.last_frame + SILENCE_MAX;
        ready!(self.silence.get_or_insert_with(|| Box::pin(sleep_until(deadline))).as_mut().poll(cx));
        Poll::Ready(Some(Err("the member is not healthy".into())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
