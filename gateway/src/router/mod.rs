//! Routes plain HTTP requests by their paths, like Go's mux, after the checks against web pages.

pub(crate) mod anonymous;
mod console;
mod console_api;
pub(crate) mod expvar;
pub(crate) mod probes;
pub(crate) mod readiness;
pub(crate) mod rejection;

use std::sync::Arc;

use cors::BrowserError;
use http::header::{CONTENT_LENGTH, HeaderValue, LOCATION};
use http::{Method, Request, Response, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use crate::body::Body;
use crate::body::request::RequestBody;
use crate::body::text::{TEXT_PLAIN, error_response, is_from_curl, not_found_with_hint, ok_response};
use crate::context::audit::record_denial;
use crate::context::{Connection, GatewayState};
use crate::json;
use crate::json::websocket;
use crate::rpc::Rpc;
use crate::shutdown::Shutdown;
use crate::v2;

/// Characters that Go does not escape in paths.
const PATH_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC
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
const COMMON_NAME_IGNORED: &str =
    "CommonName of client sending a request against gateway will be ignored and not used as expected";

/// Answers a request.
pub(crate) async fn handle(
    shared: &Arc<GatewayState>,
    mut request: Request<()>,
    upload: &mut RequestBody,
    connection: &Connection,
    shutdown: &Shutdown,
) -> Response<Body> {
    // Boxed, so that other requests need no memory for it.
    let without_user = anonymous::take_anonymous_mark(request.headers_mut())
        .then(|| Box::new(Connection { peer_name: None, ..connection.clone() }));
    let connection = without_user.as_deref().unwrap_or(connection);
    match shared.cors.check(&request, connection.kind()) {
        Ok(()) => {}
        Err(error) if connection.has_console && console::is_exempt(&request, &error) => {}
        // Users of v2 alone leave the keys of v3 open.
        Err(BrowserError::UntrustedHost(_))
            if shared.member.0.get().is_some_and(|member| member.auth_enabled()) =>
        {
            cors::exclude_v2_guest(&mut request);
        }
        Err(error) => return error_response(error.status(), &error.to_string()),
    }
    if readiness::is_starting(shared, connection) {
        Box::pin(
            shutdown.cancellation_token().run_until_cancelled(readiness::wait(shared, &request, connection)),
        )
        .await;
    }
    let cors_headers = shared.cors.response_headers(&request);
    let without_body = request.method() == Method::HEAD;
    let mut response = if request.method() == Method::OPTIONS {
        Response::new(Body::default())
    } else if probes::is_scrape_while_starting(shared, &request) {
        Box::pin(probes::handle_scrape_while_starting(shared, &request)).await
    } else if let Some(response) = readiness::intercept(shared, &request, connection) {
        if is_console_path(request.uri().path()) { console::with_headers(response) } else { response }
    } else {
        match percent_decode_path(request.uri().path()) {
            Some(path) => route(shared, path, request, upload, connection, shutdown).await,
            None => bad_request(),
        }
    };
    if let Some(headers) = cors_headers {
        headers.add_to(response.headers_mut());
    }
    if without_body { head_response(response) } else { response }
}

/// The response to HEAD: the headers of the corresponding GET, including its length. hyper only omits the body by
/// itself in HTTP/1.
fn head_response(response: Response<Body>) -> Response<Body> {
    let (mut head, body) = response.into_parts();
    // For a redirect of HEAD, Go writes no body, and therefore no length.
    if !head.status.is_redirection() {
        head.headers.insert(CONTENT_LENGTH, HeaderValue::from(body.len()));
    }
    Response::from_parts(head, Body::default())
}

async fn route(
    shared: &Arc<GatewayState>,
    mut path: Vec<u8>,
    request: Request<()>,
    upload: &mut RequestBody,
    connection: &Connection,
    shutdown: &Shutdown,
) -> Response<Body> {
    // The paths of older versions are aliases.
    if let Some(rest) = [&b"/v3beta/"[..], b"/v3alpha/"].iter().find_map(|old| path.strip_prefix(*old)) {
        path = [b"/v3/", rest].concat();
    }
    if !is_clean_path(&path) {
        return redirect(&request, &clean_path(&path));
    }
    let Ok(path) = std::str::from_utf8(&path) else { return v2::handle_non_utf8_path(shared, &path) };
    if connection.is_monitor {
        let is_served = ["/metrics", "/health", "/livez", "/readyz"].iter().any(|known| {
            path.strip_prefix(known).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        });
        return if is_served {
            probes::handle(shared, path, &request, connection).await
        } else {
            not_found_with_hint(
                request.headers(),
                "this port serves only metrics and health checks; use a client URL",
            )
        };
    }
    if connection.has_console && console::is_console_request(path, &request) {
        return Box::pin(console::handle(shared, path, request, upload, connection, shutdown)).await;
    }
    if let Some(path) = path.strip_prefix("/v3").filter(|path| path.starts_with('/')) {
        if connection.is_json_shut {
            return not_found_with_hint(
                request.headers(),
                "this member runs with --enable-grpc-gateway=false, so it serves v3 only over gRPC",
            );
        }
        // Otherwise the client might assume that the certificate authenticates it.
        if connection.peer_name.as_ref().is_some_and(|name| !name.is_empty()) && shared.member.auth_enabled()
        {
            record_denial(COMMON_NAME_IGNORED);
            return error_response(StatusCode::BAD_REQUEST, COMMON_NAME_IGNORED);
        }
        if cors::is_websocket_upgrade(&request) {
            return websocket::accept(request, path, connection);
        }
        // As in etcd, a client certificate authenticates gRPC calls, but not these.
        let (method, headers, peer_name) = (request.method(), request.headers(), None);
        return json::handle(json::Request {
            shared,
            version: request.version(),
            method,
            path,
            query: request.uri().query(),
            headers,
            peer_name,
            upload,
            connection,
            shutdown,
        })
        .await;
    }
    match path {
        "/v3" => redirect(&request, b"/v3/"),
        _ if path.starts_with("/v2/") => route_v2(shared, path, request, upload, connection, shutdown).await,
        _ => {
            let response = probes::handle(shared, path, &request, connection).await;
            if response.status() == StatusCode::NOT_FOUND { unknown_path(&request, path) } else { response }
        }
    }
}

/// The response for a path outside of all APIs, which often lacks only its version.
fn unknown_path(request: &Request<()>, path: &str) -> Response<Body> {
    let hint = match Rpc::from_json_path(path) {
        Some(_) => format!("use POST /v3{path}"),
        None => "the keys of v2 are below /v2/keys/, and GET /openapi.json lists the routes of v3".to_owned(),
    };
    not_found_with_hint(request.headers(), &hint)
}

async fn route_v2(
    shared: &Arc<GatewayState>,
    path: &str,
    request: Request<()>,
    upload: &mut RequestBody,
    connection: &Connection,
    shutdown: &Shutdown,
) -> Response<Body> {
    audit::with_current(|entry| v2::audit::describe_request(entry, request.method(), path));
    let wants_hint = is_from_curl(request.headers());
    let mut response = route_v2_by_path(shared, path, request, upload, connection, shutdown).await;
    if wants_hint {
        v2::hint::add_to_body(&mut response);
    }
    v2::audit::record_answer(response.status(), response.status().canonical_reason().unwrap_or_default());
    response
}

async fn route_v2_by_path(
    shared: &Arc<GatewayState>,
    path: &str,
    request: Request<()>,
    upload: &mut RequestBody,
    connection: &Connection,
    shutdown: &Shutdown,
) -> Response<Body> {
    if let Some(key) = path.strip_prefix("/v2/keys").filter(|key| key.is_empty() || key.starts_with('/')) {
        return v2::handle_keys(shared, key, request, upload, connection, shutdown).await;
    }
    if let Some(rest) =
        path.strip_prefix("/v2/members").filter(|rest| rest.is_empty() || rest.starts_with('/'))
    {
        return v2::members::handle(shared, rest, request, upload, connection).await;
    }
    if let Some(rest) = path.strip_prefix("/v2/auth/") {
        return v2::users::handle(shared, rest, request, upload, connection).await;
    }
    if let Some(which) = path.strip_prefix("/v2/stats/") {
        let statistic = match which {
            "sizes" => v2::key_stats::Statistic::Sizes,
            "changes" => v2::key_stats::Statistic::Changes,
            _ => return v2::stats::handle(shared, which, request.method()),
        };
        // Boxed, so that other requests need no memory for it.
        return Box::pin(v2::key_stats::handle(shared, statistic, &request, connection)).await;
    }
    match path {
        "/v2/machines" => v2::members::handle_machines(shared, request.method()).await,
        _ => not_found_with_hint(request.headers(), "the keys of v2 are below /v2/keys/"),
    }
}

/// Whether the path of a request leads to the console, however it is escaped, and also after a redirect.
pub fn is_console_path(path: &str) -> bool {
    let path: Vec<u8> = percent_decode_str(path).collect();
    console::is_ui_path(&path) || console::is_ui_path(&clean_path(&path))
}

/// Decodes a percent-encoded path; `None` if an escape is invalid.
fn percent_decode_path(path: &str) -> Option<Vec<u8>> {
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

/// Whether [`clean_path`] would change nothing.
fn is_clean_path(path: &[u8]) -> bool {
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
fn clean_path(path: &[u8]) -> Vec<u8> {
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
    let mut location = percent_encode(path, PATH_ESCAPES).to_string();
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
        response = ok_response(
            "text/html; charset=utf-8",
            format!("<a href=\"{shown}\">Moved Permanently</a>.\n\n"),
        );
    }
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    if let Ok(location) = HeaderValue::from_str(&location) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}

/// Go's response to a malformed request.
fn bad_request() -> Response<Body> {
    let mut response = ok_response(TEXT_PLAIN, "400 Bad Request");
    *response.status_mut() = StatusCode::BAD_REQUEST;
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_cleaned_like_go_mux() {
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
            assert_eq!(clean_path(path.as_bytes()), cleaned.as_bytes(), "{path}");
            assert_eq!(is_clean_path(path.as_bytes()), path == cleaned, "{path}");
        }
    }

    #[test]
    fn percent_escape_needs_two_hex_digits() {
        assert_eq!(percent_decode_path("/a%2Fb%ff").as_deref(), Some(&b"/a/b\xff"[..]));
        for path in ["/%", "/%2", "/%zz", "/%+1"] {
            assert_eq!(percent_decode_path(path), None, "{path}");
        }
    }
}
