//! gRPC over HTTP/2. Framing errors have the codes and texts of grpc-go, which clients know.

pub(crate) mod unary;

use std::sync::{Arc, OnceLock};

use api::Code;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use http::{Request, Response};
use hyper::body::Incoming;

use crate::body::Body;
use crate::codec::grpc_frame::Encoding;
use crate::codec::grpc_messages::Messages;
use crate::codec::grpc_status::status;
use crate::codec::metadata::Metadata;
use crate::conn::read_ahead::ReadAhead;
use crate::context::{Connection, Shared};
use crate::rpc::Rpc;
use crate::shutdown::Shutdown;
use crate::status::RpcError;
use crate::stream::{Call, Form, Head, Inlet, Outlet, Streamed};
use crate::v3::streams;
use crate::v3::unary::{Boxed, with_unary};

/// The compression of messages.
const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

const CONTENT_TYPE_GRPC: HeaderValue = HeaderValue::from_static("application/grpc");

/// Whether a request is gRPC, according to its content type.
pub(crate) fn speaks(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// Answers one call. Endless streams end at `leave`.
pub(crate) fn answer<'a>(
    shared: &'a Arc<Shared>,
    request: Request<Incoming>,
    connection: &'a Connection,
    leave: &'a Shutdown,
) -> Boxed<'a, Response<Body>> {
    let (head, body) = request.into_parts();
    let not_served = |path: &str| -> Boxed<'a, _> { Box::pin(std::future::ready(unserved(shared, path))) };
    let Some(rpc) = Rpc::at_path(head.uri.path()) else { return not_served(head.uri.path()) };
    let metadata = Metadata::of_grpc(head.headers);
    if rpc.is_streaming() {
        return Box::pin(stream(shared, rpc, metadata, connection, body, leave));
    }
    let metrics = shared.metrics.call(rpc);
    with_unary!(
        rpc,
        act => Box::pin(async move {
            let authenticated = &OnceLock::new();
            unary::Call { shared, rpc, metrics, metadata, body, connection, authenticated }.run(act).await
        }),
        _ => not_served(head.uri.path()),
    )
}

async fn stream(
    shared: &Arc<Shared>,
    rpc: Rpc,
    metadata: Metadata,
    connection: &Connection,
    body: Incoming,
    leave: &Shutdown,
) -> Response<Body> {
    let encoding = metadata.encoding();
    if let Some(refusal) = encoding.refusal() {
        return failure(&refusal);
    }
    let gzip = encoding == Encoding::Gzip;
    let caller = metadata.caller(connection.peer_name.as_ref(), connection.address);
    shared.member.identify(&caller);
    let member = shared.authenticated(caller);
    let body = ReadAhead::new(body, connection.charge());
    let inlet = Inlet::Grpc(Messages::new(Arc::clone(shared), rpc, body, encoding, connection.charge()));
    let outlet = Outlet::new(Arc::clone(shared), rpc, Form::Grpc { gzip }, connection.charge());
    let call = Call { shared: Arc::clone(shared), member, rpc, metadata, inlet, outlet };
    let mut streamed = Streamed::new(call, leave, streams::begin);
    let head = if rpc.is_endless() { Head::AtOnce } else { Head::WithFirst };
    match streamed.start(head).await {
        Ok(()) => success(Body::streamed(streamed), gzip),
        Err(refusal) => failure(&refusal),
    }
}

fn success(body: Body, gzip: bool) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, CONTENT_TYPE_GRPC);
    if gzip {
        response.headers_mut().insert(ENCODING, HeaderValue::from_static("gzip"));
    }
    response
}

/// A response that only has a status.
pub(crate) fn failure(refusal: &RpcError) -> Response<Body> {
    let mut response = Response::new(Body::default());
    *response.headers_mut() = status(refusal);
    response.headers_mut().insert(CONTENT_TYPE, CONTENT_TYPE_GRPC);
    response
}

fn unserved(shared: &Shared, path: &str) -> Response<Body> {
    let refusal = if let Some(metrics) = shared.metrics.unserved(path) {
        metrics.begin();
        metrics.finish(Code::Unimplemented as usize);
        RpcError::unimplemented(path.rsplit('/').next().unwrap_or(path))
    } else {
        RpcError::new(Code::Unimplemented, unknown(path))
    };
    failure(&refusal)
}

/// grpc-go's error messages for unknown methods.
fn unknown(path: &str) -> String {
    match path.strip_prefix('/').and_then(|path| path.rsplit_once('/')) {
        Some((service, method)) if Rpc::ALL.iter().any(|rpc| rpc.names().0 == service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
        None => format!("malformed method name: {path:?}"),
    }
}
