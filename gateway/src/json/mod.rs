//! The v3 calls as JSON over POST. Streams read several requests from the body, and return one line per response.
//!
//! As in etcd, the body is always parsed as JSON, regardless of its content type.

pub(crate) mod openapi;
mod route_hint;
mod unary;
pub(crate) mod websocket;
pub(crate) mod websocket_frames;

use std::sync::Arc;

use api::Code;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, WWW_AUTHENTICATE};
use http::{Method, Response, Version};

use crate::body::Body;
use crate::body::receive::BodyError;
use crate::body::request::RequestBody;
use crate::codec::json_codec::{JsonCodec, LineEncoder};
use crate::codec::json_error::{error_line, http_status};
use crate::codec::json_hint;
use crate::codec::json_messages::JsonReader;
use crate::codec::metadata::Metadata;
use crate::context::{Connection, GatewayState};
use crate::json::unary::UnaryCall;
use crate::rpc::Rpc;
use crate::shutdown::Shutdown;
use crate::status::RpcError;
use crate::stream;
use crate::stream::{RequestReader, ResponseHeaderTiming, ResponseWriter, StreamBody};
use crate::v3::{audit, streams};

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// A header of the underlying gRPC response, which etcd forwards.
const METADATA: HeaderName = HeaderName::from_static("grpc-metadata-content-type");
const METADATA_VALUE: HeaderValue = HeaderValue::from_static("application/grpc");

/// A JSON request.
pub(crate) struct Request<'a> {
    pub(crate) shared: &'a Arc<GatewayState>,
    pub(crate) version: Version,
    pub(crate) method: &'a Method,
    /// The path without the version prefix.
    pub(crate) path: &'a str,
    pub(crate) query: Option<&'a str>,
    pub(crate) headers: &'a HeaderMap,
    /// The name in the client's certificate, if that authenticates the request.
    pub(crate) peer_name: Option<&'a Arc<str>>,
    pub(crate) upload: &'a mut RequestBody,
    pub(crate) connection: &'a Connection,
    /// Ends endless streams at shutdown.
    pub(crate) shutdown: &'a Shutdown,
}

/// Answers a request.
pub(crate) async fn handle(request: Request<'_>) -> Response<Body> {
    let Some(rpc) = Rpc::from_json_path(request.path) else {
        let error = RpcError::new(Code::NotFound, "Not Found");
        return error_response_with_hint(&error, Some(&route_hint::for_path(request.path)));
    };
    if request.method != Method::POST {
        let error = RpcError::new(Code::Unimplemented, "Method Not Allowed");
        return error_response_with_hint(&error, Some(&route_hint::for_method(rpc)));
    }
    audit::begin_call(rpc, "json");
    let shared = request.shared;
    let refuse = |error: RpcError| {
        // A call that was executed has its answer already.
        audit::end_unreadable_call();
        if error.kind == Some(api::ApiError::PermissionDenied) && shared.member.requires_v2_root() {
            return error_response_with_hint(&error, Some(json_hint::BRIDGED_KEYS));
        }
        error_response_with_hint(&error, json_hint::for_error(&error, Some(rpc)).as_deref())
    };
    if let Err(error) = JsonCodec::for_rpc(rpc).check_no_query(request.query, &shared.strictness) {
        return refuse(error.into());
    }
    if rpc.is_streaming() {
        return handle_stream(rpc, request).await.unwrap_or_else(refuse);
    }
    match handle_unary(rpc, request).await {
        Ok(body) => {
            let mut response = Response::new(body);
            response.headers_mut().insert(CONTENT_TYPE, JSON);
            response.headers_mut().insert(METADATA, METADATA_VALUE);
            response
        }
        Err(error) => refuse(error),
    }
}

async fn handle_unary(rpc: Rpc, request: Request<'_>) -> Result<Body, RpcError> {
    let shared = request.shared.as_ref();
    let identify = || {
        if let Ok(metadata) = Metadata::from_json(request.headers) {
            shared.member.identify_caller(&metadata.caller(request.peer_name, request.connection.address));
        }
    };
    let body = read_body(shared, request.upload, identify).await?;
    if rpc.is_blocking() {
        request.upload.receiver.release_permit(shared).map_err(|error| error.to_rpc_error(shared))?;
    }
    let metadata = Metadata::from_json(request.headers)?;
    let call = UnaryCall {
        shared,
        rpc,
        metadata,
        address: request.connection.address,
        peer_name: request.peer_name,
    };
    // Boxed, so that other requests do not need memory for it.
    Box::pin(call.run(body)).await
}

async fn handle_stream(rpc: Rpc, request: Request<'_>) -> Result<Response<Body>, RpcError> {
    let shared = Arc::clone(request.shared);
    let bytes_max = body_bytes_max(&shared);
    let metadata = Metadata::from_json(request.headers)?;
    let Some(body) = request.upload.take_stream(request.connection) else { return Err(RpcError::canceled()) };
    let caller = metadata.caller(request.peer_name, request.connection.address);
    shared.member.identify_caller(&caller);
    let mut values =
        JsonReader::new(Arc::clone(&shared), rpc, body, bytes_max, request.connection.new_memory_charge());
    if let Err(error) = values.read_first_value().await {
        request.upload.restore_stream(values.into_body());
        return Err(error);
    }
    let lines = LineEncoder(JsonCodec::for_rpc(rpc));
    let call = stream::StreamCall {
        responses: ResponseWriter::new(
            Arc::clone(&shared),
            rpc,
            stream::ResponseFormat::Json(lines, request.connection.line_framing(request.version)),
            request.connection.new_memory_charge(),
        ),
        requests: RequestReader::Json(values),
        caller,
        metadata,
        shared,
        rpc,
        shutdown: request.shutdown.clone(),
    };
    let mut streamed = StreamBody::new(call, streams::start_call);
    let mut response = match streamed.start(ResponseHeaderTiming::WithFirst).await {
        Ok(()) => {
            let has_answers = streamed.has_output();
            let mut response = Response::new(Body::from_stream(streamed));
            if has_answers {
                response.headers_mut().insert(METADATA, METADATA_VALUE);
            }
            response
        }
        Err(error) => {
            let mut response = Response::new(Body::from_bytes(error_line(&error)));
            *response.status_mut() = http_status(error.code);
            response
        }
    };
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    Ok(response)
}

async fn read_body(
    shared: &GatewayState,
    upload: &mut RequestBody,
    identify: impl Fn(),
) -> Result<Bytes, RpcError> {
    let bytes_max = body_bytes_max(shared);
    upload.collect(bytes_max, shared, identify).await.map_err(|error| match error {
        BodyError::TooLarge => {
            RpcError::new(Code::ResourceExhausted, format!("http: body larger than max ({bytes_max})"))
        }
        error => error.to_rpc_error(shared),
    })
}

fn body_bytes_max(shared: &GatewayState) -> usize {
    // Base64 uses four bytes for three, and there are field names.
    shared.limits.body_bytes_max.max(shared.message_bytes_max.saturating_mul(3) / 2)
}

/// An error response with all three keys that different versions of clients read.
pub(crate) fn error_response(error: &RpcError) -> Response<Body> {
    error_response_with_hint(error, None)
}

fn error_response_with_hint(error: &RpcError, hint: Option<&str>) -> Response<Body> {
    let text = serde_json::Value::from(&*error.text);
    let mut body = format!(r#"{{"error":{text},"code":{},"message":{text}"#, error.code as u8);
    json_hint::push_field(&mut body, hint);
    body.push('}');
    let mut response = Response::new(Body::from_bytes(body));
    *response.status_mut() = http_status(error.code);
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    if error.code == Code::Unauthenticated
        && let Ok(challenge) = HeaderValue::from_str(&error.text)
    {
        response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    }
    response
}
