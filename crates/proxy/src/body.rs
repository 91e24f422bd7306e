//! HTTP bodies: reading that of a request within limits, and the responses that a proxy gives itself.

use std::error::Error;
use std::time::Duration;

use api::Code;
use bytes::{Bytes, BytesMut};
use gateway::wire::{self, RpcError};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

use crate::request_body::RequestBody;

pub(crate) type BoxError = Box<dyn Error + Send + Sync>;
pub(crate) type Body = UnsyncBoxBody<Bytes, BoxError>;

pub(crate) const GRPC_CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");

/// Maximum size of all requests that are buffered, so that they can be sent to another member.
const BUFFERED_BYTES_MAX: usize = 256 << 20;
/// Maximum time for the next [`STEP_BYTES`] of a request's body to arrive, as at a member.
const STEP_TIME_MAX: Duration = Duration::from_mins(1);
const STEP_BYTES: usize = 64 << 10;

/// Why the body of a request was not read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    /// With the limit, and the first bytes of the body.
    #[error("proxy: the request is larger than {0} bytes")]
    TooLarge(usize, [u8; wire::PREFIX_BYTES]),
    #[error("proxy: too many requests")]
    TooMany,
    #[error("proxy: the request did not arrive completely")]
    Incomplete,
}

/// The memory for the bodies of all requests.
#[derive(Debug)]
pub(crate) struct MemoryBudget(Semaphore);

/// A complete body, which counts towards the budget until it is dropped.
pub(crate) struct BufferedBody<'a> {
    pub(crate) bytes: Bytes,
    _permit: SemaphorePermit<'a>,
}

impl MemoryBudget {
    pub(crate) fn new() -> Self {
        Self(Semaphore::new(BUFFERED_BYTES_MAX))
    }

    pub(crate) async fn read_body(
        &self,
        mut body: RequestBody,
        bytes_max: usize,
    ) -> Result<BufferedBody<'_>, ReadError> {
        let take = |bytes: usize| self.0.try_acquire_many(bytes as u32).map_err(|_| ReadError::TooMany);
        let (mut bytes, mut permit) = (BytesMut::new(), take(0)?);
        let mut deadline = Instant::now() + STEP_TIME_MAX;
        while let Some(frame) = timeout_at(deadline, body.frame()).await.map_err(|_| ReadError::Incomplete)? {
            let Ok(chunk) = frame.map_err(|_| ReadError::Incomplete)?.into_data() else { continue };
            let length = bytes.len() + chunk.len();
            if length > bytes_max {
                let mut start = bytes.iter().chain(&chunk).copied();
                return Err(ReadError::TooLarge(
                    bytes_max,
                    std::array::from_fn(|_| start.next().unwrap_or(0)),
                ));
            }
            if length / STEP_BYTES > bytes.len() / STEP_BYTES {
                deadline = Instant::now() + STEP_TIME_MAX;
            }
            permit.merge(take(chunk.len())?);
            bytes.extend_from_slice(&chunk);
        }
        Ok(BufferedBody { bytes: bytes.freeze(), _permit: permit })
    }
}

pub(crate) fn into_boxed_body<B>(body: B) -> Body
where
    B: hyper::body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    body.map_err(Into::into).boxed_unsync()
}

pub(crate) fn full_body(bytes: impl Into<Bytes>) -> Body {
    into_boxed_body(Full::new(bytes.into()))
}

pub(crate) fn text_response(
    status: StatusCode,
    kind: &'static str,
    text: impl Into<Bytes>,
) -> Response<Body> {
    let text = text.into();
    let length = HeaderValue::from(text.len());
    let mut response = Response::new(full_body(text));
    *response.status_mut() = status;
    response.headers_mut().extend([(CONTENT_TYPE, HeaderValue::from_static(kind)), (CONTENT_LENGTH, length)]);
    response
}

pub(crate) fn json_response(status: StatusCode, value: &serde_json::Value) -> Response<Body> {
    text_response(status, "application/json", value.to_string())
}

/// An error in the format of the v2 API.
pub(crate) fn http_error(status: StatusCode, message: &str) -> Response<Body> {
    json_response(status, &serde_json::json!({ "message": message }))
}

pub(crate) fn not_found_response() -> Response<Body> {
    text_response(StatusCode::NOT_FOUND, "text/plain; charset=utf-8", "404 page not found\n")
}

/// The response of `/health`.
pub(crate) fn health_response(outcome: Result<(), String>) -> Response<Body> {
    let status = if outcome.is_ok() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let health = outcome.is_ok().to_string();
    json_response(
        status,
        &serde_json::json!({ "health": health, "reason": outcome.err().unwrap_or_default() }),
    )
}

pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

pub(crate) fn grpc_response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

pub(crate) fn grpc_error(error: &RpcError) -> Response<Body> {
    let mut response = grpc_response(Body::default());
    response.headers_mut().extend(wire::status_headers(error));
    response
}

/// Refuses a request with these headers for now, in its protocol.
pub(crate) fn unavailable_response(headers: &HeaderMap, text: String) -> Response<Body> {
    if is_grpc(headers) {
        return grpc_error(&RpcError::new(Code::Unavailable, text));
    }
    http_error(StatusCode::SERVICE_UNAVAILABLE, &text)
}

/// Refuses a browser's request with these headers, in its protocol.
pub(crate) fn browser_error_response(headers: &HeaderMap, error: &cors::BrowserError) -> Response<Body> {
    let text = error.to_string();
    if is_grpc(headers) {
        return grpc_error(&RpcError::new(Code::PermissionDenied, text));
    }
    http_error(error.status(), &text)
}
