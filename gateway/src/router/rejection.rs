//! Refuses requests before they are decoded, each in its own protocol.
//!
//! INVARIANT: a refused request was not executed, so its client may repeat it at another member.

use api::Code;
use http::header::CONNECTION;
use http::{HeaderValue, Request, Response, StatusCode, Version};

use crate::body::{Body, text};
use crate::codec::grpc_status::{NOT_SENT, REASON};
use crate::limits::memory::RESERVED_SLOTS;
use crate::rpc::Rpc;
use crate::status::RpcError;
use crate::v2::form::Form;
use crate::{grpc, json};

pub(crate) fn is_grpc<B>(request: &Request<B>) -> bool {
    request.version() == Version::HTTP_2 && grpc::is_grpc_request(request.headers())
}

fn requested_rpc<B>(request: &Request<B>) -> Option<Rpc> {
    let path = request.uri().path();
    if is_grpc(request) {
        return Rpc::from_grpc_path(path);
    }
    let rest = path.strip_prefix("/v3")?;
    Rpc::from_json_path(&rest[rest.find('/')?..])
}

fn respond<B>(request: &Request<B>, failure: &RpcError) -> Response<Body> {
    if is_grpc(request) {
        grpc::error_response(failure)
    } else if request.uri().path().starts_with("/v3") {
        json::error_response(failure)
    } else {
        text::error_response(StatusCode::SERVICE_UNAVAILABLE, &failure.text)
    }
}

/// Ends an HTTP/1 connection after `response`.
fn closing<B>(request: &Request<B>, mut response: Response<Body>) -> Response<Body> {
    if request.version() != Version::HTTP_2 {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// The response if too many calls are in progress.
pub(crate) fn too_many_requests<B>(request: &Request<B>) -> Response<Body> {
    respond(request, &RpcError::too_many_requests())
}

/// The response if clients use all free memory.
pub(crate) fn no_memory<B>(request: &Request<B>, pool: &admission::ClientPool) -> Response<Body> {
    closing(request, respond(request, &RpcError::no_memory(pool)))
}

/// How many calls of a connection may use the reserve of the memory, with this one. None may wait for other clients in it.
pub(crate) fn reserved_calls<B>(request: &Request<B>) -> u32 {
    match requested_rpc(request) {
        Some(Rpc::Watch | Rpc::Observe | Rpc::Lock | Rpc::Campaign) => 0,
        Some(rpc) if rpc.is_streaming() => RESERVED_SLOTS / 2,
        None if is_v2_wait(request) => 0,
        _ => RESERVED_SLOTS,
    }
}

pub(crate) fn is_v2_wait<B>(request: &Request<B>) -> bool {
    requested_rpc(request).is_none() && has_v2_option(request, "wait")
}

fn has_v2_option<B>(request: &Request<B>, name: &str) -> bool {
    v2_option(request, name) == Some(true)
}

fn v2_option<B>(request: &Request<B>, name: &str) -> Option<bool> {
    Form::from_query(request.uri())
        .get_first(name)
        .map(|value| matches!(value.first(), Some(b'1' | b't' | b'T')))
}

/// Whether a request needs a whole connection for as long as it waits for other clients.
pub(crate) fn holds_connection<B>(request: &Request<B>) -> bool {
    request.version() != Version::HTTP_2
        && (matches!(requested_rpc(request), Some(Rpc::Watch | Rpc::Observe))
            || has_v2_option(request, "wait"))
}

/// The response to such a request if the remaining connections are reserved.
pub(crate) fn too_many_waits<B>(request: &Request<B>, advice: &str) -> Response<Body> {
    let text = format!("kvorum: too many connections for another wait; use another member, or {advice}");
    closing(request, respond(request, &RpcError::new(Code::Unavailable, text)))
}

/// The response of a member that serves no clients. `None` for what an operator needs in order to inspect and to save it.
pub(crate) fn unavailable<B>(
    request: &Request<B>,
    reason: &str,
    accepts_logins: bool,
) -> Option<Response<Body>> {
    let is_set = |name| request.headers().get(name).is_some_and(|value| value == "true");
    let is_served = match requested_rpc(request) {
        // The answer would be "no leader", which clients take to be true of the cluster.
        Some(_) if is_set("hasleader") || is_set("grpc-metadata-hasleader") => false,
        // No other member knows the token, so it fails a client that goes on elsewhere.
        Some(Rpc::Authenticate) => accepts_logins || is_set("kvorum-sole-endpoint"),
        Some(rpc) => {
            matches!(rpc, Rpc::Snapshot | Rpc::Status | Rpc::MemberList | Rpc::HealthCheck | Rpc::HealthWatch)
        }
        None => !request.uri().path().starts_with("/v2/"),
    };
    (!is_served).then(|| not_executed(request, reason))
}

/// The response of a standby member that is cut off. `None` for what may need no leader; the member refuses the rest of that.
pub(crate) fn cut_off<B>(request: &Request<B>, serves_stale_reads: bool) -> Option<Response<Body>> {
    let is_served = match requested_rpc(request) {
        Some(Rpc::Range | Rpc::RangeStream | Rpc::Txn) => serves_stale_reads,
        Some(rpc) => !matches!(
            rpc.service_and_method().0,
            "etcdserverpb.Watch" | "etcdserverpb.Lease" | "v3lockpb.Lock" | "v3electionpb.Election"
        ),
        None if request.uri().path().starts_with("/v2/keys") => {
            serves_stale_reads
                && request.method().is_safe()
                && !has_v2_option(request, "wait")
                && v2_option(request, "quorum") == Some(false)
        }
        None => request.method().is_safe() || !request.uri().path().starts_with("/v2/"),
    };
    (!is_served).then(|| not_executed(request, api::ApiError::CutOff.text()))
}

/// Patroni stays with a member that answers with an error, and goes on to the next one only if the connection breaks.
pub(crate) fn needs_broken_connection<B>(request: &Request<B>) -> bool {
    request.version() != Version::HTTP_2
        && request
            .headers()
            .get(http::header::USER_AGENT)
            .is_some_and(|agent| agent.as_bytes().starts_with(b"Patroni/"))
}

fn not_executed<B>(request: &Request<B>, reason: &str) -> Response<Body> {
    let text = if is_grpc(request) { NOT_SENT } else { reason };
    let mut response = respond(request, &RpcError::new(Code::Unavailable, text.to_owned()));
    response
        .headers_mut()
        .insert(REASON, HeaderValue::from_str(reason).unwrap_or(HeaderValue::from_static(NOT_SENT)));
    closing(request, response)
}

/// The response before the member serves. A browser shows it in place of the console, and asks again.
pub(crate) fn not_serving<B>(request: &Request<B>, condition: &types::MemberCondition) -> Response<Body> {
    let mut response = not_executed(request, &format!("this member is {condition}"));
    response.headers_mut().insert(http::header::REFRESH, HeaderValue::from_static("2"));
    response.headers_mut().insert(http::header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
