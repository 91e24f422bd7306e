//! The requests of a streaming gRPC call.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use admission::MemoryCharge;
use api::Code;
use prost::Message;

use crate::codec::grpc_frame::{Encoding, Reader, decode};
use crate::conn::read_ahead::ReadAheadBody;
use crate::context::GatewayState;
use crate::rpc::Rpc;
use crate::status::RpcError;

/// Reads messages from a request's body.
pub(crate) struct MessageReader {
    shared: Arc<GatewayState>,
    rpc: Rpc,
    body: ReadAheadBody,
    reader: Reader,
    /// An incomplete message, and the last complete one, which the call may keep until it asks for another.
    charge: MemoryCharge,
    ended: bool,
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
        Self { shared, rpc, body, reader, charge, ended: false }
    }

    /// The next message, `None` after the last.
    pub(crate) fn poll_next<Q: Message + Default>(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Q>, RpcError>> {
        loop {
            if let Some(message) = self.reader.next()? {
                self.shared
                    .metrics
                    .count_received_message(self.shared.metrics.for_rpc(self.rpc), message.len());
                self.charge.resize(self.reader.buffered_bytes() + message.len());
                return Poll::Ready(decode(message).map(Some));
            }
            if self.ended {
                return Poll::Ready(Ok(None));
            }
            self.charge.resize(self.reader.buffered_bytes());
            match ready!(self.body.poll_chunk(cx)) {
                Some(Ok(chunk)) => self.reader.push(chunk),
                Some(Err(_)) => return Poll::Ready(Err(RpcError::canceled())),
                None => {
                    self.ended = true;
                    if self.reader.has_partial_message() {
                        return Poll::Ready(Err(RpcError::new(Code::Internal, "unexpected EOF")));
                    }
                }
            }
        }
    }
}
