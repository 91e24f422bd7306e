//! gRPC over HTTP/2. Framing errors have the codes and texts of grpc-go, which clients know.

pub(crate) mod unary;

use std::sync::{Arc, OnceLock};

use api::Code;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use http::{Request, Response};
use hyper::body::Incoming;

use crate::body::Body;
use crate::codec::grpc_frame::Encoding;
use crate::codec::grpc_messages::MessageReader;
use crate::codec::grpc_status::status_headers;
use crate::codec::metadata::Metadata;
use crate::conn::read_ahead::ReadAheadBody;
use crate::context::{Connection, GatewayState};
use crate::rpc::Rpc;
use crate::shutdown::Shutdown;
use crate::status::RpcError;
use crate::stream::{
    RequestReader, ResponseFormat, ResponseHeaderTiming, ResponseWriter, StreamBody, StreamCall,
};
use crate::v3::dispatch::{BoxFuture, with_unary};
use crate::v3::{audit, streams};

/// The compression of messages.
const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

const CONTENT_TYPE_GRPC: HeaderValue = HeaderValue::from_static("application/grpc");

/// Whether a request is gRPC, according to its content type.
pub(crate) fn is_grpc_request(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// Answers one call. Endless streams end at `shutdown`.
pub(crate) fn handle<'a>(
    shared: &'a Arc<GatewayState>,
    request: Request<Incoming>,
    connection: &'a Connection,
    shutdown: &'a Shutdown,
) -> BoxFuture<'a, Response<Body>> {
    let (head, body) = request.into_parts();
    let not_served = |path: &str| -> BoxFuture<'a, _> {
        Box::pin(std::future::ready(unimplemented_response(shared, path)))
    };
    let Some(rpc) = Rpc::from_grpc_path(head.uri.path()) else { return not_served(head.uri.path()) };
    audit::begin_call(rpc, "grpc");
    let metadata = Metadata::from_grpc(head.headers);
    if rpc == Rpc::RangeStream {
        admission::Request::with_current(admission::Request::mark_ordered_stream);
    }
    if rpc.is_streaming() {
        return Box::pin(handle_stream(shared, rpc, metadata, connection, body, shutdown));
    }
    let metrics = shared.metrics.for_rpc(rpc);
    with_unary!(
        rpc,
        handler => Box::pin(async move {
            let credentials = &OnceLock::new();
            unary::UnaryCall { shared, rpc, metrics, metadata, body, connection, credentials }.run(handler).await
        }),
        _ => not_served(head.uri.path()),
    )
}

async fn handle_stream(
    shared: &Arc<GatewayState>,
    rpc: Rpc,
    metadata: Metadata,
    connection: &Connection,
    body: Incoming,
    shutdown: &Shutdown,
) -> Response<Body> {
    let encoding = metadata.encoding();
    if let Some(error) = encoding.unsupported_error() {
        return error_response(&error);
    }
    let gzip = encoding == Encoding::Gzip;
    let caller = metadata.caller(connection.peer_name.as_ref(), connection.address);
    shared.member.identify_caller(&caller);
    let body = ReadAheadBody::new(body, connection.new_memory_charge());
    let requests = RequestReader::Grpc(MessageReader::new(
        Arc::clone(shared),
        rpc,
        body,
        encoding,
        connection.new_memory_charge(),
    ));
    let responses = ResponseWriter::new(
        Arc::clone(shared),
        rpc,
        ResponseFormat::Grpc { gzip },
        connection.new_memory_charge(),
    );
    let call = StreamCall {
        shared: Arc::clone(shared),
        caller,
        rpc,
        metadata,
        requests,
        responses,
        shutdown: shutdown.clone(),
    };
    let mut streamed = StreamBody::new(call, streams::start_call);
    let head = if rpc.is_long_lived_stream() {
        ResponseHeaderTiming::Immediately
    } else {
        ResponseHeaderTiming::WithFirst
    };
    match streamed.start(head).await {
        Ok(()) => ok_response(Body::from_stream(streamed), gzip),
        Err(error) => error_response(&error),
    }
}

fn ok_response(body: Body, gzip: bool) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, CONTENT_TYPE_GRPC);
    if gzip {
        response.headers_mut().insert(ENCODING, HeaderValue::from_static("gzip"));
    }
    response
}

/// A response that only has a status.
pub(crate) fn error_response(error: &RpcError) -> Response<Body> {
    let mut response = Response::new(Body::default());
    *response.headers_mut() = status_headers(error);
    response.headers_mut().insert(CONTENT_TYPE, CONTENT_TYPE_GRPC);
    response
}

fn unimplemented_response(shared: &GatewayState, path: &str) -> Response<Body> {
    let error = if let Some(metrics) = shared.metrics.for_unimplemented_rpc(path) {
        metrics.count_started_call();
        metrics.count_handled_call(Code::Unimplemented as usize);
        RpcError::unimplemented(path.rsplit('/').next().unwrap_or(path))
    } else {
        RpcError::new(Code::Unimplemented, unknown_method_text(path))
    };
    error_response(&error)
}

/// grpc-go's error messages for unknown methods.
fn unknown_method_text(path: &str) -> String {
    match path.strip_prefix('/').and_then(|path| path.rsplit_once('/')) {
        Some((service, method)) if Rpc::ALL.iter().any(|rpc| rpc.service_and_method().0 == service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
        None => format!("malformed method name: {path:?}"),
    }
}
