//! Unary gRPC calls, optimized for speed: the request shares the socket's buffer, and the response needs only one.

use std::future::Future;
use std::sync::{Arc, OnceLock};

use api::{Caller, Code, Member};
use bytes::Bytes;
use http::Response;
use hyper::body::{Body as _, Incoming};
use prost::Message;

use crate::body::receive::BodyReceiver;
use crate::body::transfer::CHUNK_BYTES;
use crate::body::{Body, offload};
use crate::codec::chunked::{self, ChunkedResponse};
use crate::codec::grpc_frame::{Encoding, PREFIX_BYTES, Reader, decode};
use crate::codec::metadata::Metadata;
use crate::context::measured_call::MeasuredCall;
use crate::context::{Connection, GatewayState};
use crate::grpc::{error_response, ok_response};
use crate::limits::{STEP_BYTES, value_count};
use crate::metrics::CallMetrics;
use crate::rpc::Rpc;
use crate::status::RpcError;
use crate::v3::audit::{self, Audited};
use crate::v3::ignored;

/// Larger responses that are not sent in chunks are encoded on another thread. Compression takes much longer than copying.
const LARGE_BYTES_MIN: usize = 4 * 1024 * 1024;
const LARGE_GZIP_BYTES_MIN: usize = 256 * 1024;

/// A call in progress.
pub(crate) struct UnaryCall<'a> {
    pub(crate) shared: &'a GatewayState,
    pub(crate) rpc: Rpc,
    pub(crate) metrics: &'a CallMetrics,
    pub(crate) metadata: Metadata,
    pub(crate) body: Incoming,
    pub(crate) connection: &'a Connection,
    /// The credentials of the caller, once they are needed.
    pub(crate) credentials: &'a OnceLock<Caller>,
}

impl<'a> UnaryCall<'a> {
    /// Reads the request, executes it and returns the response.
    pub(crate) async fn run<Q, A, F>(
        &mut self,
        handler: fn(&'a Arc<dyn Member>, &'a Caller, Q) -> F,
    ) -> Response<Body>
    where
        Q: Message + Default + Audited + 'static,
        A: Message + 'static,
        F: Future<Output = Result<A, RpcError>>,
    {
        let encoding = self.metadata.encoding();
        if let Some(error) = encoding.unsupported_error() {
            audit::end_call(Some(&error));
            return error_response(&error);
        }
        let gzip = encoding == Encoding::Gzip;
        let time_left = self.metadata.time_left();
        let started = MeasuredCall::start(self.shared, self.rpc, time_left);
        // Pinned here, or each future around it would reserve space for another copy.
        let answer = Metadata::with_timeout(time_left, std::pin::pin!(self.execute(encoding, handler))).await;
        let caller = || self.metadata.caller(self.connection.peer_name.as_ref(), self.connection.address);
        audit::end_unary_call(answer.as_ref().err(), self.shared.member.as_ref(), caller);
        let answer = match answer {
            Ok(answer) => self.encode(answer, gzip).await,
            Err(error) => Err(error),
        };
        started.end(answer.as_ref().err().map(|error| error.code));
        answer.map_or_else(|error| error_response(&error), |body| ok_response(body, gzip))
    }

    async fn encode<A: Message + 'static>(&mut self, mut answer: A, gzip: bool) -> Result<Body, RpcError> {
        let length = answer.encoded_len();
        if length > CHUNK_BYTES && !gzip {
            answer = match ChunkedResponse::from_grpc(answer, length) {
                Ok(chunks) => {
                    self.shared.metrics.count_sent_responses(self.metrics, 1, length as u64);
                    return Ok(Body::from_chunk_source(self.shared, chunks, None));
                }
                Err(answer) => answer,
            };
        }
        let large_min = if gzip { LARGE_GZIP_BYTES_MIN } else { LARGE_BYTES_MIN };
        let framed =
            offload::offload_if_large(length, large_min, move || chunked::encode_frame(answer, gzip)).await?;
        self.shared.metrics.count_sent_responses(self.metrics, 1, (framed.len() - PREFIX_BYTES) as u64);
        Ok(Body::grpc_message(framed))
    }

    async fn execute<Q, A, F>(
        &mut self,
        encoding: Encoding,
        handler: fn(&'a Arc<dyn Member>, &'a Caller, Q) -> F,
    ) -> Result<A, RpcError>
    where
        Q: Message + Default + Audited + 'static,
        A: Message,
        F: Future<Output = Result<A, RpcError>>,
    {
        // Held until the call is answered.
        let mut receiver = BodyReceiver::default();
        let message = self.read_message(encoding, &mut receiver).await?;
        if self.rpc.is_blocking() {
            receiver.release_permit(self.shared).map_err(|error| error.to_rpc_error(self.shared))?;
        }
        if self.rpc == Rpc::Authenticate && self.metadata.requires_leader() {
            // Go's client logs in before it opens a stream again, with that stream's metadata. A client keeps half of its
            // time for another member, because this one may be cut off.
            let wait_max = self.metadata.time_left().unwrap_or(std::time::Duration::MAX) / 2;
            let _ = Box::pin(tokio::time::timeout(wait_max, self.shared.member.wait_for_election())).await;
        }
        self.metadata.check_api_version_and_leader(self.shared.member.as_ref())?;
        self.shared.metrics.count_unary_request(self.metrics, message.len(), self.metadata.api_version());
        value_count::check_protobuf(self.rpc, &message, || self.shared.member.limits())?;
        let request: Q = decode(message)?;
        let connection = self.connection;
        let caller = || self.metadata.caller(connection.peer_name.as_ref(), connection.address);
        if request.is_probe() && caller().token.is_none() {
            // The first answer counts, and a read that succeeds has no line.
            audit::end_call(None);
        } else {
            request.record();
        }
        ignored::check_unary(&request, false, &self.shared.strictness)?;
        handler(&self.shared.member, self.shared.unary_caller(self.credentials, caller), request).await
    }

    /// Reads the single message of a call, and the end of the stream.
    async fn read_message(
        &mut self,
        encoding: Encoding,
        receiver: &mut BodyReceiver,
    ) -> Result<Bytes, RpcError> {
        let shared = self.shared;
        let mut reader = Reader::new(shared.message_bytes_max, encoding);
        let framed = loop {
            let Some(chunk) = receiver
                .next_chunk(shared, &mut self.body)
                .await
                .map_err(|error| error.to_rpc_error(shared))?
            else {
                let text = if reader.has_partial_message() { "unexpected EOF" } else { "EOF" };
                return Err(RpcError::new(Code::Internal, text));
            };
            reader.push(chunk);
            if let Some(framed) = reader.next_raw_frame()? {
                break framed;
            }
            if receiver.needs_permit() {
                self.reserve_memory(receiver, reader.expected_bytes()).await?;
                reader.reserve();
            }
        };
        let is_ended = self.body.is_end_stream();
        if reader.has_partial_message()
            || (!is_ended
                && receiver
                    .next_chunk(shared, &mut self.body)
                    .await
                    .map_err(|error| error.to_rpc_error(shared))?
                    .is_some())
        {
            return Err(RpcError::new(Code::Internal, "a unary call must have exactly one message"));
        }
        let mut message = reader.decode_frame(framed.clone())?;
        if message.len() > framed.len().max(STEP_BYTES) && !receiver.has_permit() {
            // It waits in its compressed form.
            let length = std::mem::take(&mut message).len();
            self.reserve_memory(receiver, length).await?;
            message = reader.decode_frame(framed)?;
        }
        receiver.finish(message.len());
        Ok(message)
    }

    async fn reserve_memory(&mut self, receiver: &mut BodyReceiver, bytes: usize) -> Result<(), RpcError> {
        self.shared.member.identify_caller(
            &self.metadata.caller(self.connection.peer_name.as_ref(), self.connection.address),
        );
        // Boxed, so that small requests do not need memory for it.
        Box::pin(receiver.reserve_memory(self.shared, bytes))
            .await
            .map_err(|error| error.to_rpc_error(self.shared))
    }
}
