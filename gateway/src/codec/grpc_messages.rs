//! The requests of a streaming gRPC call.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use admission::MemoryCharge;
use api::Code;
use bytes::Bytes;
use prost::Message;

use crate::body::messages::{Framing, MessageReceiver};
use crate::body::request::RequestStream;
use crate::codec::grpc_frame::{Encoding, Reader, decode};
use crate::conn::read_ahead::ReadAheadBody;
use crate::context::GatewayState;
use crate::rpc::Rpc;
use crate::status::RpcError;

/// Reads messages from a request's body.
pub(crate) struct MessageReader {
    rpc: Rpc,
    messages: MessageReceiver<Reader>,
}

impl MessageReader {
    pub(crate) fn new(
        shared: Arc<GatewayState>,
        rpc: Rpc,
        body: ReadAheadBody,
        encoding: Encoding,
        charge: MemoryCharge,
    ) -> Self {
        let reader = Reader::new(shared.message_bytes_max, encoding);
        Self { rpc, messages: MessageReceiver::new(shared, RequestStream::ReadAhead(body), reader, charge) }
    }

    /// The next message, `None` after the last.
    pub(crate) fn poll_next<Q: Message + Default>(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Q>, RpcError>> {
        let Some(message) = ready!(self.messages.poll_next(cx))? else { return Poll::Ready(Ok(None)) };
        let metrics = &self.messages.shared().metrics;
        metrics.count_received_message(metrics.for_rpc(self.rpc), message.len());
        Poll::Ready(decode(message).map(Some))
    }
}

impl Framing for Reader {
    fn push(&mut self, chunk: Bytes) {
        Self::push(self, chunk);
    }

    fn next_frame(&mut self) -> Result<Option<Bytes>, RpcError> {
        self.next_raw_frame()
    }

    fn decode(&self, frame: Bytes, _shared: &GatewayState) -> Result<Bytes, RpcError> {
        self.decode_frame(frame)
    }

    fn buffered_bytes(&self) -> usize {
        Self::buffered_bytes(self)
    }

    fn expected_bytes(&self, _left: usize) -> usize {
        Self::expected_bytes(self)
    }

    fn reserve(&mut self, _left: usize) {
        Self::reserve(self);
    }

    fn check_end(&self) -> Result<(), RpcError> {
        if self.has_partial_message() { Err(RpcError::new(Code::Internal, "unexpected EOF")) } else { Ok(()) }
    }
}
