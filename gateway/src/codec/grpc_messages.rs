//! The requests of a streaming gRPC call.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use admission::Charge;
use api::Code;
use prost::Message;

use crate::codec::grpc_frame::{Encoding, Reader, decode};
use crate::conn::read_ahead::ReadAhead;
use crate::context::Shared;
use crate::rpc::Rpc;
use crate::status::RpcError;

/// Reads messages from a request's body.
pub(crate) struct Messages {
    shared: Arc<Shared>,
    rpc: Rpc,
    body: ReadAhead,
    reader: Reader,
    /// An incomplete message, and the last complete one, which the call may keep until it asks for another.
    charge: Charge,
    ended: bool,
}

impl Messages {
    pub(crate) fn new(
        shared: Arc<Shared>,
        rpc: Rpc,
        body: ReadAhead,
        encoding: Encoding,
        charge: Charge,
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
                self.shared.metrics.received_message(self.shared.metrics.call(self.rpc), message.len());
                self.charge.set(self.reader.held() + message.len());
                return Poll::Ready(decode(message).map(Some));
            }
            if self.ended {
                return Poll::Ready(Ok(None));
            }
            self.charge.set(self.reader.held());
            match ready!(self.body.poll_piece(cx)) {
                Some(Ok(piece)) => self.reader.push(piece),
                Some(Err(_)) => return Poll::Ready(Err(RpcError::canceled())),
                None => {
                    self.ended = true;
                    if self.reader.is_torn() {
                        return Poll::Ready(Err(RpcError::new(Code::Internal, "unexpected EOF")));
                    }
                }
            }
        }
    }
}
