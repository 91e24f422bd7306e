//! Responses with a fixed body, and errors as plain text in the format of Go's HTTP server.

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, USER_AGENT};
use http::{Response, StatusCode};

use crate::body::Body;
use crate::status::shorten;

/// `text/plain`, as Go writes it.
pub(crate) const TEXT_PLAIN: &str = "text/plain; charset=utf-8";
pub(crate) const JSON: &str = "application/json";

/// A response with status 200.
pub(crate) fn ok_response(content_type: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::from_bytes(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// An error in the format of Go's `http.Error`.
pub(crate) fn error_response(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = ok_response(TEXT_PLAIN, format!("{}\n", shorten(text)));
    *response.status_mut() = status;
    let nosniff = HeaderValue::from_static("nosniff");
    response.headers_mut().insert(HeaderName::from_static("x-content-type-options"), nosniff);
    response
}

/// The response for an unknown path.
pub(crate) fn not_found() -> Response<Body> {
    error_response(StatusCode::NOT_FOUND, "404 page not found")
}

/// The same with advice in a second line. Plain text has no further field, and client libraries may compare all of it, so
/// only curl gets that line.
pub(crate) fn not_found_with_hint(request_headers: &HeaderMap, hint: &str) -> Response<Body> {
    if is_from_curl(request_headers) {
        error_response(StatusCode::NOT_FOUND, &format!("404 page not found\nhint: {hint}"))
    } else {
        not_found()
    }
}

/// Whether a person is likely to read the response.
pub(crate) fn is_from_curl(request_headers: &HeaderMap) -> bool {
    request_headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"curl/"))
}

/// The response for a method that the path does not support; `allowed` are the supported ones.
pub(crate) fn method_not_allowed(allowed: &'static str) -> Response<Body> {
    let mut response = error_response(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
}
