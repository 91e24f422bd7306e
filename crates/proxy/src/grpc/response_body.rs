//! The body of a member's response. It breaks off if the member is gone, long before TCP or a ping would tell.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Frame, Incoming};
use tokio::time::{Sleep, sleep};

use crate::grpc::pool::{Pool, StreamSlot};
use crate::members::{Health, Member};

/// A response that gets no data for this long ends if its member is unreachable. Probes alone do not tell: they also fail
/// on a slow link that a snapshot fills.
const IDLE_TIME_MAX: Duration = Duration::from_secs(5);

pub(super) struct ResponseBody {
    body: Incoming,
    member: Arc<Member<Pool>>,
    /// Runs while data is awaited.
    idle_timer: Option<Pin<Box<Sleep>>>,
    _slot: StreamSlot,
}

/// Why a response is incomplete.
#[derive(Debug, thiserror::Error)]
pub(super) enum BodyError {
    #[error(transparent)]
    Broken(#[from] hyper::Error),
    #[error("it does not answer")]
    Silent,
}

impl ResponseBody {
    pub(super) fn new(body: Incoming, member: Arc<Member<Pool>>, slot: StreamSlot) -> Self {
        Self { body, member, idle_timer: None, _slot: slot }
    }
}

impl hyper::body::Body for ResponseBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) {
            self.idle_timer = None;
            return Poll::Ready(frame.map(|frame| Ok(frame?)));
        }
        loop {
            ready!(self.idle_timer.get_or_insert_with(|| Box::pin(sleep(IDLE_TIME_MAX))).as_mut().poll(cx));
            self.idle_timer = None;
            if self.member.health() == Health::Unreachable {
                return Poll::Ready(Some(Err(BodyError::Silent)));
            }
        }
    }
}
