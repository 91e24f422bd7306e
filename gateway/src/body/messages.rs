//! Receives the messages of a stream, in gRPC or JSON, no faster than there is memory for them.
//!
//! A small message is read when the call asks for it, and counts as backlog. A large one waits in the queue for uploads, like the
//! body of a unary call. That happens in a task of its own, because a call is not polled while its client does not read, and
//! would then keep its place in that queue for good.
//!
//! INVARIANT: without a place in that queue, at most [`STEP_BYTES`] and the latest chunk are buffered.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use admission::{MemoryCharge, Request};
use api::Code;
use bytes::Bytes;
use hyper::body::Body as _;
use tokio_util::task::AbortOnDropHandle;

use crate::body::offload::offload_if_large;
use crate::body::receive::{BodyReceiver, check_kept_message};
use crate::body::request::RequestStream;
use crate::context::GatewayState;
use crate::limits::STEP_BYTES;
use crate::status::RpcError;

/// How a protocol delimits and encodes the messages of a stream.
pub(crate) trait Framing: Send + 'static {
    /// Adds a chunk. [`Self::next_frame`] must have returned `None` before.
    fn push(&mut self, chunk: Bytes);

    /// The next message as it was sent; `None` if it is incomplete.
    fn next_frame(&mut self) -> Result<Option<Bytes>, RpcError>;

    /// Converts such a message to protobuf.
    fn decode(&self, frame: Bytes, shared: &GatewayState) -> Result<Bytes, RpcError>;

    /// The size of what has arrived of further messages.
    fn buffered_bytes(&self) -> usize;

    /// The memory that the incomplete message needs at most, if the body has at most `left` more bytes.
    fn expected_bytes(&self, left: usize) -> usize;

    /// Allocates the buffer for all of that message, which saves copies.
    fn reserve(&mut self, left: usize);

    /// Fails if the body may not end here.
    fn check_end(&self) -> Result<(), RpcError>;
}

/// Turns the body of a streaming call into its messages.
pub(crate) struct MessageReceiver<F> {
    shared: Arc<GatewayState>,
    request: Option<Arc<Request>>,
    body: RequestStream,
    /// `None` after the last message or an error, and while `large` has it.
    framing: Option<F>,
    /// Has the body and the framing until it has received a large message.
    large: Option<LargeMessageTask<F>>,
    /// An incomplete message, and the last complete one, which the call may keep until it asks for another.
    charge: MemoryCharge,
}

/// Returns the rest of the body also after an error.
type LargeMessageTask<F> = AbortOnDropHandle<(RequestStream, Result<LargeMessage<F>, RpcError>)>;

struct LargeMessage<F> {
    framing: F,
    message: Bytes,
    /// Counts both until the call takes them.
    charge: MemoryCharge,
}

impl<F: Framing> MessageReceiver<F> {
    /// Receives the body of the current request.
    pub(crate) fn new(
        shared: Arc<GatewayState>,
        body: RequestStream,
        framing: F,
        charge: MemoryCharge,
    ) -> Self {
        Self { shared, request: Request::current(), body, framing: Some(framing), large: None, charge }
    }

    pub(crate) fn shared(&self) -> &GatewayState {
        &self.shared
    }

    /// Runs `work` as a part of its request, also after the head of the response has been sent.
    pub(crate) fn in_request<T>(&self, work: impl FnOnce() -> T) -> T {
        Request::enter(self.request.as_ref(), work)
    }

    /// The framing, between two messages.
    pub(crate) fn framing(&self) -> Option<&F> {
        self.framing.as_ref()
    }

    /// The rest of the body.
    pub(crate) fn take_body(&mut self) -> RequestStream {
        std::mem::replace(&mut self.body, RequestStream::Discarded)
    }

    /// The next message in protobuf; `None` after the last one, and after an error.
    pub(crate) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, RpcError>> {
        let mut next = ready!(self.poll_message(cx));
        if let Ok(Some(message)) = &next
            && let Err(error) = check_kept_message(&self.shared, message.len())
        {
            next = Err(error.to_rpc_error(&self.shared));
        }
        if !matches!(next, Ok(Some(_))) {
            self.framing = None;
            self.charge.resize(0);
        }
        Poll::Ready(next)
    }

    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, RpcError>> {
        loop {
            if let Some(task) = &mut self.large {
                let ended = ready!(Pin::new(task).poll(cx));
                self.large = None;
                let (body, received) =
                    ended.map_err(|_| RpcError::new(Code::Internal, "the message could not be converted"))?;
                self.body = body;
                let LargeMessage { framing, message, charge } = received?;
                (self.framing, self.charge) = (Some(framing), charge);
                return Poll::Ready(Ok(Some(message)));
            }
            let Some(framing) = &mut self.framing else { return Poll::Ready(Ok(None)) };
            if let Some(frame) = framing.next_frame()? {
                let message = Request::enter(self.request.as_ref(), || framing.decode(frame, &self.shared))?;
                self.charge.resize(framing.buffered_bytes() + message.len());
                return Poll::Ready(Ok(Some(message)));
            }
            self.charge.resize(framing.buffered_bytes());
            if framing.buffered_bytes() > STEP_BYTES {
                self.start_large_message();
                continue;
            }
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => frame.into_data().into_iter().for_each(|chunk| framing.push(chunk)),
                Some(Err(_)) => return Poll::Ready(Err(RpcError::canceled())),
                None => return Poll::Ready(framing.check_end().map(|()| None)),
            }
        }
    }

    #[cold]
    fn start_large_message(&mut self) {
        let Some(framing) = self.framing.take() else { return };
        let (shared, mut body) = (Arc::clone(&self.shared), self.take_body());
        let charge = self.charge.new_on_same_account(0);
        let receiving = async move {
            let received = receive_large_message(shared, &mut body, framing, charge).await;
            (body, received)
        };
        self.large = Some(AbortOnDropHandle::new(match &self.request {
            Some(request) => tokio::spawn(Arc::clone(request).scope(receiving)),
            None => tokio::spawn(receiving),
        }));
    }
}

/// Waits for memory, and keeps it until the rest of the message has arrived and is decoded.
async fn receive_large_message<F: Framing>(
    shared: Arc<GatewayState>,
    body: &mut RequestStream,
    mut framing: F,
    mut charge: MemoryCharge,
) -> Result<LargeMessage<F>, RpcError> {
    let left = body.size_hint().upper().and_then(|left| usize::try_from(left).ok()).unwrap_or(usize::MAX);
    let mut receiver = BodyReceiver::after(framing.buffered_bytes());
    body.set_paused(true);
    let reserved = receiver.reserve_memory(&shared, framing.expected_bytes(left)).await;
    body.set_paused(false);
    reserved.map_err(|error| error.to_rpc_error(&shared))?;
    framing.reserve(left);
    let frame = loop {
        let chunk = receiver.next_chunk(&shared, body).await.map_err(|error| error.to_rpc_error(&shared))?;
        let Some(chunk) = chunk else {
            return Err(framing.check_end().err().unwrap_or_else(RpcError::canceled));
        };
        framing.push(chunk);
        if let Some(frame) = framing.next_frame()? {
            break frame;
        }
    };
    receiver.finish(frame.len());
    // The memory stays reserved until the work is done, even if the call ends meanwhile.
    offload_if_large(frame.len(), STEP_BYTES, move || {
        let message = framing.decode(frame, &shared)?;
        charge.resize(framing.buffered_bytes() + message.len());
        drop(receiver);
        Ok(LargeMessage { framing, message, charge })
    })
    .await?
}
