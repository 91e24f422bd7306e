//! Receives the body of a unary request, or a large message of a stream, no faster than there is memory for it.
//!
//! Its start counts as backlog. For the rest, the request waits in the queue for uploads and reads nothing meanwhile, so
//! that flow control stops its client. A client that only announces a large body thus reserves nothing.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use admission::{MemoryCharge, Permit, QueueKind, Request};
use bytes::Bytes;
use hyper::body::Body as HttpBody;
use memory::MemoryPressure;
use tokio::time::{Instant, timeout_at};

use crate::context::GatewayState;
use crate::limits::STEP_BYTES;
use crate::limits::memory::REQUEST_COPIES;
use crate::status::RpcError;

/// How often a stalled upload checks whether others wait.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Why a body could not be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyError {
    /// The body exceeds the size limit.
    TooLarge,
    /// The body did not arrive in time.
    TooSlow,
    /// Its part of the queue is full, or it has stalled while others were waiting.
    TooMany,
    /// Clients use all free memory.
    NoMemory,
    /// The client disconnected, or the body is invalid.
    Broken,
}

impl BodyError {
    /// The error for a client of v3.
    pub(crate) fn to_rpc_error(self, shared: &GatewayState) -> RpcError {
        match self {
            Self::TooSlow => RpcError::deadline_exceeded(),
            Self::TooLarge | Self::TooMany => RpcError::too_many_requests(),
            Self::NoMemory => RpcError::no_memory(shared.scheduler.client_pool()),
            Self::Broken => RpcError::canceled(),
        }
    }
}

/// Receives one body, and accounts for its memory. That is reserved until the request is answered, like the data.
#[derive(Default)]
pub(crate) struct BodyReceiver {
    received: usize,
    backlog: Option<MemoryCharge>,
    /// What it counts for in the pool of the clients, unless it is small.
    held: Option<MemoryCharge>,
    is_memory_short: bool,
    permit: Option<Permit>,
    /// When it began to wait for the current step, and what it had received by then.
    step: Option<(Instant, usize)>,
}

impl BodyReceiver {
    /// A receiver for the rest of a message, of which so many bytes have arrived.
    pub(crate) fn after(received: usize) -> Self {
        Self { received, ..Self::default() }
    }

    /// Whether [`Self::reserve_memory`] must be called before more is read.
    pub(crate) fn needs_permit(&self) -> bool {
        (self.received > STEP_BYTES || self.is_memory_short) && self.permit.is_none()
    }

    pub(crate) fn has_permit(&self) -> bool {
        self.permit.is_some()
    }

    /// Waits for memory for a body of `bytes`.
    pub(crate) async fn reserve_memory(
        &mut self,
        shared: &GatewayState,
        bytes: usize,
    ) -> Result<(), BodyError> {
        let Some(request) = Request::current() else { return Ok(()) };
        // The queue counts what it has received, and what HTTP/2 lets its client send meanwhile.
        let held = bytes.min(self.received + shared.limits.stream_window_bytes as usize);
        self.backlog = None;
        let permit = request.acquire_with_held_memory(QueueKind::Uploads, bytes, |_| held).await;
        (self.permit, self.step) = (Some(permit.map_err(|_| BodyError::TooMany)?), None);
        Ok(())
    }

    /// The next data that is not empty; `None` at the end.
    pub(crate) async fn next_chunk<B>(
        &mut self,
        shared: &GatewayState,
        body: &mut B,
    ) -> Result<Option<Bytes>, BodyError>
    where
        B: HttpBody<Data = Bytes> + Unpin + Send,
    {
        // Most bodies have arrived already, and need neither a timer nor a charge.
        let data = match poll_fn(|cx| Poll::Ready(poll_data(body, cx))).await {
            Poll::Ready(data) => data?,
            Poll::Pending => Box::pin(self.wait_for_data(shared, body)).await?,
        };
        self.received += data.as_ref().map_or(0, Bytes::len);
        let pool = shared.scheduler.client_pool();
        if self.received > QueueKind::UNQUEUED_RESPONSE_BYTES_MAX && pool.is_limited() {
            let charge = || Request::with_current(|request| request.account().hold(0)).unwrap_or_default();
            self.held.get_or_insert_with(charge).resize(REQUEST_COPIES * self.received);
            self.is_memory_short = pool.pressure() >= MemoryPressure::Wait;
            if pool.pressure() >= MemoryPressure::Refuse && self.permit.is_none() {
                shared.metrics.limits.client_memory.increment(1);
                return Err(BodyError::NoMemory);
            }
        }
        Ok(data)
    }

    /// Marks the body as complete, with `bytes` of memory.
    pub(crate) fn finish(&mut self, bytes: usize) {
        self.backlog = None;
        self.permit.iter_mut().for_each(|permit| permit.shrink_to(bytes));
        Request::with_current(|request| request.add_received_bytes(bytes));
    }

    /// Turns its memory into backlog, for a call that may wait forever.
    pub(crate) fn release_permit(&mut self, shared: &GatewayState) -> Result<(), BodyError> {
        let (Some(permit), Some(request)) = (self.permit.take(), Request::current()) else { return Ok(()) };
        self.backlog = Some(request.new_memory_charge().new_on_same_account(permit.amount()));
        check_kept_message(shared, permit.amount())
    }

    async fn wait_for_data<B>(
        &mut self,
        shared: &GatewayState,
        body: &mut B,
    ) -> Result<Option<Bytes>, BodyError>
    where
        B: HttpBody<Data = Bytes> + Unpin + Send,
    {
        if self.permit.is_none() && self.received > 0 {
            let charge = |request: Arc<Request>| request.new_memory_charge();
            let backlog = self.backlog.get_or_insert_with(|| Request::current().map_or_default(charge));
            if backlog.holds_half_of_limit() {
                shared.metrics.limits.upload_bytes.increment(1);
                return Err(BodyError::TooMany);
            }
            backlog.resize(self.received);
        }
        let step = self.step.filter(|(_, before)| self.received < before + STEP_BYTES);
        let (since, _) = *self.step.insert(step.unwrap_or((Instant::now(), self.received)));
        let end = since + shared.limits.body_time_max;
        let mut check = since + shared.limits.arriving_patience;
        loop {
            if let Ok(data) = timeout_at(check.min(end), poll_fn(|cx| poll_data(body, cx))).await {
                return data;
            }
            if check >= end {
                shared.metrics.limits.slow_body.increment(1);
                return Err(BodyError::TooSlow);
            }
            if self.permit.as_ref().is_some_and(Permit::has_waiters) {
                shared.metrics.limits.evicted.increment(1);
                return Err(BodyError::TooMany);
            }
            check = Instant::now() + STALL_CHECK_INTERVAL;
        }
    }
}

/// Checks a message that has just become backlog, and that its call may keep for good. No queue limits such messages, and their
/// calls copy them later. So a large one is refused unless there is room for the copies of them all.
pub(crate) fn check_kept_message(shared: &GatewayState, bytes: usize) -> Result<(), BodyError> {
    if bytes <= STEP_BYTES || shared.scheduler.has_room_for_backlog(REQUEST_COPIES) {
        return Ok(());
    }
    shared.metrics.limits.client_memory.increment(1);
    Err(BodyError::NoMemory)
}

fn poll_data<B>(body: &mut B, cx: &mut std::task::Context<'_>) -> Poll<Result<Option<Bytes>, BodyError>>
where
    B: HttpBody<Data = Bytes> + Unpin,
{
    while let Some(frame) = std::task::ready!(Pin::new(&mut *body).poll_frame(cx)) {
        if let Ok(data) = frame.map_err(|_| BodyError::Broken)?.into_data()
            && !data.is_empty()
        {
            return Poll::Ready(Ok(Some(data)));
        }
    }
    Poll::Ready(Ok(None))
}
