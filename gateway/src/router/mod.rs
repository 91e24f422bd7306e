//! Routes plain HTTP requests by their paths, like Go's mux, and adds etcd's CORS headers to every response.

mod console;
pub(crate) mod expvar;
pub(crate) mod probes;

use std::sync::Arc;

use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderValue, LOCATION};
use http::{Method, Request, Response, StatusCode, Version};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use crate::body::Body;
use crate::body::request::Upload;
use crate::body::text::{TEXT, error, not_found};
use crate::context::{Connection, Shared};
use crate::cors::Browsers;
use crate::grpc;
use crate::json;
use crate::json::websocket;
use crate::shutdown::Shutdown;
use crate::status::RpcError;
use crate::v2;

/// Characters that Go does not escape in paths.
const PATH: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b'/')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');

/// etcd's response to a JSON request whose client certificate has a common name, while authentication is enabled.
const NAME_IGNORED: &str =
    "CommonName of client sending a request against gateway will be ignored and not used as expected";

/// The response to a web page whose origin is not allowed to write.
const FOREIGN: &str = "kvorum: the origin of this request is not listed in --cors";

/// Answers a request.
pub(crate) async fn answer(
    shared: &Arc<Shared>,
    request: Request<()>,
    upload: &mut Upload,
    connection: &Connection,
    leave: &Shutdown,
) -> Response<Body> {
    // Probes of metrics listeners use whatever address the member has.
    if !connection.is_encrypted
        && !connection.is_monitor
        && let Some(text) = shared.browsers.misdirected(&request)
    {
        return error(StatusCode::MISDIRECTED_REQUEST, &text);
    }
    if connection.has_certificate
        && shared.browsers.misuses_certificate(&request)
        && !(connection.has_console && console::is_link_to_start_page(&request))
    {
        return error(StatusCode::FORBIDDEN, Browsers::CERTIFICATE_MISUSED);
    }
    // Safe methods, including OPTIONS, change nothing, and the browser does not let the page read the response. But it
    // lets every page use a WebSocket.
    let is_safe = request.method().is_safe() && !websocket::is_wanted(&request);
    if !is_safe && shared.browsers.is_foreign(&request) {
        return error(StatusCode::FORBIDDEN, FOREIGN);
    }
    let origin = shared.browsers.origin(&request);
    let without_body = request.method() == Method::HEAD;
    let mut response = if request.method() == Method::OPTIONS {
        Response::new(Body::default())
    } else {
        match decode(request.uri().path()) {
            Some(path) => route(shared, path, request, upload, connection, leave).await,
            None => bad_request(),
        }
    };
    shared.browsers.allow(origin.as_ref(), response.headers_mut());
    if without_body { headers_of(response) } else { response }
}

/// The response to HEAD: the headers of the corresponding GET, including its length. hyper only omits the body by
/// itself in HTTP/1.
fn headers_of(response: Response<Body>) -> Response<Body> {
    let (mut head, body) = response.into_parts();
    // For a redirect of HEAD, Go writes no body, and therefore no length.
    if !head.status.is_redirection() {
        head.headers.insert(CONTENT_LENGTH, HeaderValue::from(body.len()));
    }
    Response::from_parts(head, Body::default())
}

async fn route(
    shared: &Arc<Shared>,
    mut path: Vec<u8>,
    request: Request<()>,
    upload: &mut Upload,
    connection: &Connection,
    leave: &Shutdown,
) -> Response<Body> {
    // The paths of older versions are aliases.
    if let Some(rest) = [&b"/v3beta/"[..], b"/v3alpha/"].iter().find_map(|old| path.strip_prefix(*old)) {
        path = [b"/v3/", rest].concat();
    }
    if !is_clean(&path) {
        return redirect(&request, &clean(&path));
    }
    let Ok(path) = std::str::from_utf8(&path) else { return v2::or_not_found(shared, &path) };
    if connection.is_monitor {
        let is_served = ["/metrics", "/health", "/livez", "/readyz"].iter().any(|known| {
            path.strip_prefix(known).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        });
        return if is_served { probes::answer(shared, path, &request).await } else { not_found() };
    }
    if connection.has_console && console::is_wanted(path, &request) {
        return Box::pin(console::answer(shared, path, request, upload, connection, leave)).await;
    }
    if let Some(path) = path.strip_prefix("/v3").filter(|path| path.starts_with('/')) {
        if connection.is_json_shut {
            return not_found();
        }
        // Otherwise the client might assume that the certificate authenticates it.
        if connection.peer_name.as_ref().is_some_and(|name| !name.is_empty()) && shared.member.guards() {
            return error(StatusCode::BAD_REQUEST, NAME_IGNORED);
        }
        if websocket::is_wanted(&request) {
            return websocket::accept(request, path, connection);
        }
        // As in etcd, a client certificate authenticates gRPC calls, but not these.
        let (method, headers, peer_name) = (request.method(), request.headers(), None);
        return json::answer(json::Request {
            shared,
            method,
            path,
            headers,
            peer_name,
            upload,
            connection,
            leave,
        })
        .await;
    }
    match path {
        "/v3" => redirect(&request, b"/v3/"),
        _ if path.starts_with("/v2/") => route_v2(shared, path, request, upload, connection, leave).await,
        _ => probes::answer(shared, path, &request).await,
    }
}

async fn route_v2(
    shared: &Arc<Shared>,
    path: &str,
    request: Request<()>,
    upload: &mut Upload,
    connection: &Connection,
    leave: &Shutdown,
) -> Response<Body> {
    if let Some(key) = path.strip_prefix("/v2/keys").filter(|key| key.is_empty() || key.starts_with('/')) {
        return v2::answer(shared, key, request, upload, connection, leave).await;
    }
    if let Some(rest) =
        path.strip_prefix("/v2/members").filter(|rest| rest.is_empty() || rest.starts_with('/'))
    {
        return v2::members::answer(shared, rest, request, upload, connection).await;
    }
    if let Some(rest) = path.strip_prefix("/v2/auth/") {
        return v2::users::answer(shared, rest, request, upload, connection).await;
    }
    if let Some(which) = path.strip_prefix("/v2/stats/") {
        return v2::stats::answer(shared, which, request.method());
    }
    match path {
        "/v2/machines" => v2::members::machines(shared, request.method()).await,
        _ => not_found(),
    }
}

/// Whether the path of a request leads to the console, however it is escaped, and also after a redirect.
pub fn is_console_path(path: &str) -> bool {
    let path: Vec<u8> = percent_decode_str(path).collect();
    console::has_path(&path) || console::has_path(&clean(&path))
}

/// Decodes a percent-encoded path; `None` if an escape is invalid.
fn decode(path: &str) -> Option<Vec<u8>> {
    let mut bytes = path.bytes();
    let mut decoded = Vec::with_capacity(path.len());
    while let Some(byte) = bytes.next() {
        decoded.push(if byte == b'%' {
            let digit = |byte: Option<u8>| char::from(byte?).to_digit(16);
            let (high, low) = (digit(bytes.next())?, digit(bytes.next())?);
            u8::try_from(high * 16 + low).ok()?
        } else {
            byte
        });
    }
    Some(decoded)
}

/// Whether [`clean`] would change nothing.
fn is_clean(path: &[u8]) -> bool {
    let Some(rest) = path.strip_prefix(b"/") else { return false };
    let mut parts = rest.split(|byte| *byte == b'/').peekable();
    while let Some(part) = parts.next() {
        let is_end = part.is_empty() && parts.peek().is_none();
        if !is_end && matches!(part, b"" | b"." | b"..") {
            return false;
        }
    }
    true
}

/// Removes empty, `.` and `..` components; a trailing slash stays.
fn clean(path: &[u8]) -> Vec<u8> {
    let mut parts: Vec<&[u8]> = Vec::new();
    for part in path.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    let mut cleaned = Vec::with_capacity(path.len() + 1);
    for part in &parts {
        cleaned.push(b'/');
        cleaned.extend_from_slice(part);
    }
    if parts.is_empty() || path.ends_with(b"/") {
        cleaned.push(b'/');
    }
    cleaned
}

fn redirect(request: &Request<()>, path: &[u8]) -> Response<Body> {
    let mut location = percent_encode(path, PATH).to_string();
    if let Some(query) = request.uri().query() {
        location.push('?');
        location.push_str(query);
    }
    let mut response = Response::new(Body::default());
    if matches!(*request.method(), Method::GET | Method::HEAD) {
        let shown = location
            .replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;")
            .replace('"', "&#34;")
            .replace('\'', "&#39;");
        response = Response::new(Body::of(format!("<a href=\"{shown}\">Moved Permanently</a>.\n\n")));
        let html = HeaderValue::from_static("text/html; charset=utf-8");
        response.headers_mut().insert(CONTENT_TYPE, html);
    }
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    if let Ok(location) = HeaderValue::from_str(&location) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}

/// The response if there are too many calls in progress, in the format that the client expects.
pub(crate) fn crowded<B>(request: &Request<B>) -> Response<Body> {
    let refusal = RpcError::too_many();
    if request.version() == Version::HTTP_2 && grpc::speaks(request.headers()) {
        return grpc::failure(&refusal);
    }
    if request.uri().path().starts_with("/v3") {
        return json::failure(&refusal);
    }
    error(StatusCode::SERVICE_UNAVAILABLE, &refusal.text)
}

/// Go's response to a malformed request.
fn bad_request() -> Response<Body> {
    let mut response = Response::new(Body::of("400 Bad Request"));
    *response.status_mut() = StatusCode::BAD_REQUEST;
    response.headers_mut().insert(CONTENT_TYPE, TEXT);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_cleaned_as_gos_mux_does() {
        for (path, cleaned) in [
            ("/", "/"),
            ("", "/"),
            ("//a", "/a"),
            ("/a/", "/a/"),
            ("/a/./b/../c", "/a/c"),
            ("/../..", "/"),
            ("/a/..", "/"),
            ("/a//", "/a/"),
        ] {
            assert_eq!(clean(path.as_bytes()), cleaned.as_bytes(), "{path}");
            assert_eq!(is_clean(path.as_bytes()), path == cleaned, "{path}");
        }
    }

    #[test]
    fn escapes_are_two_hexadecimal_digits() {
        assert_eq!(decode("/a%2Fb%ff").as_deref(), Some(&b"/a/b\xff"[..]));
        for path in ["/%", "/%2", "/%zz", "/%+1"] {
            assert_eq!(decode(path), None, "{path}");
        }
    }
}
