//! Minimal implementations of protobuf, gRPC, HTTP/2 and HTTP/1.1 for the load generator.
//!
//! The load generator shares the CPU cores with the measured server, so its own CPU time affects the result.
//! Therefore the protocols are simple state machines without I/O, which convert received bytes to finished calls, and
//! requests to bytes. They only support the servers that are measured here, and close the connection on anything
//! else.

pub(crate) mod duplex;
mod frame;
pub(crate) mod grpc;
mod hpack;
pub(crate) mod http1;
pub(crate) mod http2;
pub(crate) mod protobuf;

use bytes::BytesMut;

/// One of the concurrent clients on a connection, counted from zero.
pub(crate) type ClientIndex = usize;

/// A finished call.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CallResult {
    /// The client that made the call.
    pub(crate) slot: ClientIndex,
    /// `None` if the call succeeded, otherwise a readable error.
    pub(crate) failure: Option<String>,
    /// Size of the response body in bytes. [`UnaryCodec::response_body`] may contain only its beginning.
    pub(crate) body_bytes: usize,
}

/// Why a connection cannot be used any more.
#[derive(Debug)]
pub(crate) struct WireError(pub(crate) String);

/// A client connection without its socket.
pub(crate) trait UnaryCodec {
    /// Starts a request of `slot`, which must be idle.
    fn start_request(&mut self, slot: ClientIndex, message: &[u8]) -> Result<(), WireError>;

    /// Processes received data, and appends the finished calls.
    fn receive(&mut self, input: &mut BytesMut, finished: &mut Vec<CallResult>) -> Result<(), WireError>;

    /// The beginning of the last response to `slot`, as far as it was kept.
    fn response_body(&self, slot: ClientIndex) -> &[u8];

    /// The data to send. The caller removes what it has written.
    fn output_buffer(&mut self) -> &mut BytesMut;
}
