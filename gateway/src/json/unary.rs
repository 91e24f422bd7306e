//! Unary JSON calls. Only [`bind`] knows the types of the messages, so the rest is compiled once for all methods.

use std::any::Any;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use api::{Caller, Member};
use bytes::Bytes;
use prost::Message;

use crate::body::Body;
use crate::body::offload::offload_if_large;
use crate::body::transfer::CHUNK_BYTES;
use crate::codec::chunked::ChunkedResponse;
use crate::codec::json_codec::{JsonCodec, invalid_argument};
use crate::codec::metadata::Metadata;
use crate::context::GatewayState;
use crate::context::measured_call::MeasuredCall;
use crate::rpc::Rpc;
use crate::status::RpcError;
use crate::strict::Strictness;
use crate::v3::audit::{self, Audited};
use crate::v3::dispatch::{BoxFuture, with_unary};
use crate::v3::ignored;

/// Larger requests are parsed on another thread, and so are larger responses without pairs encoded.
const LARGE_BYTES_MIN: usize = 128 * 1024;

/// The response of any method.
trait AnyResponse: Message + Any {
    fn to_protobuf(&self) -> Vec<u8>;
}

impl<A: Message + Any> AnyResponse for A {
    fn to_protobuf(&self) -> Vec<u8> {
        self.encode_to_vec()
    }
}

/// A handler with its decoded request.
type BoundHandler<'a> = Box<
    dyn FnOnce(&'a Arc<dyn Member>, &'a Caller) -> BoxFuture<'a, Result<Box<dyn AnyResponse>, RpcError>>
        + Send
        + 'a,
>;

/// A call whose body has been read.
pub(super) struct UnaryCall<'a> {
    pub(super) shared: &'a GatewayState,
    pub(super) rpc: Rpc,
    pub(super) metadata: Metadata,
    pub(super) address: Option<IpAddr>,
    pub(super) peer_name: Option<&'a Arc<str>>,
}

impl UnaryCall<'_> {
    /// In etcd, this gateway is a gRPC client of the server. Calls are therefore counted as gRPC calls, and their
    /// messages have the same limit.
    pub(super) async fn run(&self, body: Bytes) -> Result<Body, RpcError> {
        let Self { shared, rpc, ref metadata, .. } = *self;
        let limits = shared.member.limits();
        let length = body.len();
        let parse = move |body: Bytes, strictness: &Strictness| {
            JsonCodec::for_rpc(rpc).transcode_request(&body, limits, strictness).map_err(RpcError::from)
        };
        let message = if length < LARGE_BYTES_MIN {
            // Without the clone, which all threads would contend for.
            parse(body, &shared.strictness)?
        } else {
            let strictness = Arc::clone(&shared.strictness);
            offload_if_large(length, LARGE_BYTES_MIN, move || parse(body, &strictness)).await??
        };
        let (bytes, credentials) = (message.len(), OnceLock::new());
        let handler = with_unary!(
            rpc,
            handler => bind(handler, message, &shared.strictness),
            _ => Err(RpcError::unimplemented(rpc.service_and_method().1)),
        )?;
        let caller = || metadata.caller(self.peer_name, self.address);
        let started = MeasuredCall::start(shared, rpc, metadata.time_left());
        let outcome = if bytes > shared.message_bytes_max {
            Err(RpcError::message_too_large(bytes, shared.message_bytes_max))
        } else {
            shared.metrics.count_unary_request(shared.metrics.for_rpc(rpc), bytes, metadata.api_version());
            let call = async {
                metadata.check_api_version_and_leader(shared.member.as_ref())?;
                handler(&shared.member, shared.unary_caller(&credentials, caller)).await
            };
            Metadata::with_timeout(metadata.time_left(), call).await
        };
        started.end(outcome.as_ref().err().map(|error| error.code));
        audit::end_unary_call(outcome.as_ref().err(), shared.member.as_ref(), caller);
        self.encode(outcome?).await
    }

    async fn encode(&self, mut response: Box<dyn AnyResponse>) -> Result<Body, RpcError> {
        let (codec, metrics) = (JsonCodec::for_rpc(self.rpc), &self.shared.metrics);
        let bytes = response.encoded_len();
        metrics.count_sent_responses(metrics.for_rpc(self.rpc), 1, bytes as u64);
        if bytes > CHUNK_BYTES
            && let Some(chunks) = ChunkedResponse::from_json(response.as_mut(), codec)?
        {
            let length = chunks.json_length();
            return Ok(Body::from_chunk_source(self.shared, chunks, Some(length)));
        }
        offload_if_large(bytes, LARGE_BYTES_MIN, move || codec.transcode_response(&response.to_protobuf()))
            .await?
            .map(Body::from_bytes)
    }
}

/// Decodes the request of `handler`, and adds it to the audit record.
fn bind<'a, Q, A, F>(
    handler: fn(&'a Arc<dyn Member>, &'a Caller, Q) -> F,
    message: Bytes,
    strictness: &Strictness,
) -> Result<BoundHandler<'a>, RpcError>
where
    Q: Message + Default + Audited + 'static,
    A: Message + 'static,
    F: Future<Output = Result<A, RpcError>> + Send + 'a,
{
    let request = Q::decode(message).map_err(|error| invalid_argument(&error))?;
    request.record();
    ignored::check_unary(&request, true, strictness)?;
    Ok(Box::new(move |member, caller| {
        Box::pin(async move { Ok(Box::new(handler(member, caller, request).await?) as _) })
    }))
}
