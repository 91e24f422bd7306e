//! Holds the creations of a watch stream back while memory is short. etcd's client never repeats a watch that was canceled, but it
//! does wait for its creation, and it opens a stream again that has ended with `UNAVAILABLE`.
//!
//! INVARIANT: the requests that are held back come out in their order.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use admission::{MemoryAccount, MemoryCharge};
use bytes::{Buf as _, BytesMut};
use prost::Message as _;
use proto::etcdserverpb::WatchRequest;
use tokio::time::{Instant, Sleep, sleep};

use crate::status::RpcError;

/// The stream ends if more requests follow so many bytes of them,
const QUEUED_BYTES_MAX: usize = 256 << 10;
/// or if it is new, and none gets its turn for this long. Its client can then try another member. An older stream keeps waiting,
/// because its running watches might find no place again.
const DELAY_MAX: Duration = Duration::from_secs(30);
/// A stream is new for this long, in which its client creates or resumes its watches.
const NEW_STREAM_AGE_MAX: Duration = Duration::from_secs(5);
/// Nobody reports memory that is freed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A creation that waits for memory, and the requests after it.
pub(super) struct DelayedRequests {
    /// They are encoded, which takes a fraction of the memory of a watch.
    queue: BytesMut,
    account: Arc<MemoryAccount>,
    charge: MemoryCharge,
    deadline: Option<Instant>,
    timer: Pin<Box<Sleep>>,
}

impl DelayedRequests {
    pub(super) fn new(account: &Arc<MemoryAccount>, stream_opened: Instant) -> Self {
        Self {
            queue: BytesMut::new(),
            account: Arc::clone(account),
            charge: account.hold(0),
            deadline: (stream_opened.elapsed() < NEW_STREAM_AGE_MAX).then(|| Instant::now() + DELAY_MAX),
            timer: Box::pin(sleep(POLL_INTERVAL)),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn push(&mut self, request: &WatchRequest) -> Result<(), RpcError> {
        if self.queue.len() >= QUEUED_BYTES_MAX {
            return Err(RpcError::no_memory(self.account.pool()));
        }
        request.encode_length_delimited(&mut self.queue).expect("the buffer grows");
        self.charge.resize(self.queue.capacity());
        Ok(())
    }

    /// The first request, as soon as there is memory for it.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<WatchRequest, RpcError>> {
        while !self.account.has_room() {
            ready!(self.timer.as_mut().poll(cx));
            if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                return Poll::Ready(Err(RpcError::no_memory(self.account.pool())));
            }
            self.timer.as_mut().reset(Instant::now() + POLL_INTERVAL);
        }
        self.deadline = self.deadline.map(|_| Instant::now() + DELAY_MAX);
        let mut rest = &self.queue[..];
        let request = WatchRequest::decode_length_delimited(&mut rest).expect("`push` has encoded it");
        self.queue.advance(self.queue.len() - rest.len());
        Poll::Ready(Ok(request))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use admission::{Config, Scheduler};
    use proto::etcdserverpb::WatchCreateRequest;
    use proto::etcdserverpb::watch_request::RequestUnion;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_wait_in_order_within_limits_of_size_and_time() {
        static FREE: AtomicUsize = AtomicUsize::new(18 << 20);
        let scheduler = Scheduler::new(Config::default(), &telemetry::Registry::new());
        let plan = memory::MemoryPlan::for_limit(Some(128 << 20));
        scheduler.client_pool().set_gauge(move || (plan, Some(FREE.load(Ordering::Relaxed))));
        let account = scheduler.open_memory_account(None);
        let opened = Instant::now();
        let (_held, mut delayed) = (account.hold(20 << 20), DelayedRequests::new(&account, opened));
        let create = |watch_id| {
            let create = WatchCreateRequest { key: vec![b'k'; 4096].into(), watch_id, ..Default::default() };
            WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
        };
        assert_eq!((0..100).find(|id| delayed.push(&create(*id)).is_err()), Some(64));
        let error = poll_fn(|cx| delayed.poll_next(cx)).await.expect_err("no memory is freed");
        assert_eq!(error.code, api::Code::Unavailable);
        let mut of_older_stream = DelayedRequests::new(&account, opened);
        of_older_stream.push(&create(0)).expect("it fits");
        assert!(
            tokio::time::timeout(10 * DELAY_MAX, poll_fn(|cx| of_older_stream.poll_next(cx))).await.is_err()
        );
        FREE.store(50 << 20, Ordering::Relaxed);
        scheduler.check_memory();
        for id in 0..64 {
            assert_eq!(poll_fn(|cx| delayed.poll_next(cx)).await, Ok(create(id)));
        }
        assert!(delayed.is_empty());
    }
}
