//! The web console: its files from `gateway/console/src` under `/ui/`, and the routes that it calls under `/ui/api/`.
//!
//! INVARIANT: a caller may do here what the same credentials allow over gRPC and v2. A browser sends a client certificate
//! with the requests of any page, so v3 calls must come from the console's own origin.
//! INVARIANT: a certificate is a user here only if the operator has listed its name. It may be that of a proxy, and no
//! header tells a proxy's callers from a browser.

use std::sync::Arc;

use api::Code;
use cors::{BrowserError, is_console_call};
use http::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderName, HeaderValue, LOCATION, REFERRER_POLICY,
    WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
};
use http::{Method, Request, Response, StatusCode, Version};
use serde_json::{Value, json};

use super::console_api::ConsoleCall;
use crate::body::request::RequestBody;
use crate::body::{Body, text};
use crate::codec::metadata::Metadata;
use crate::context::{Connection, GatewayState};
use crate::json;
use crate::shutdown::Shutdown;
use crate::status::RpcError;

macro_rules! files {
    ($($name:literal)*) => { &[$(($name, include_str!(concat!("../../console/src/", $name)))),*] };
}

const FILES: &[(&str, &str)] = files!(
    "index.html" "icon.svg" "style.css" "api.js" "bytes.js" "chart.js" "curl.js" "deletion.js" "diff.js" "dom.js"
    "editor.js" "errors.js" "expiry.js" "export.js" "format.js" "json.js" "kubernetes.js" "login.js" "main.js"
    "monitor.js" "paging.js" "protobuf.js" "sha256.js" "tree.js" "value.js" "views/access.js" "views/changes.js"
    "views/cluster.js" "views/events.js" "views/find.js" "views/history.js" "views/key.js" "views/keys.js"
    "views/leases.js" "views/live.js" "views/load.js" "views/locks.js" "views/maintenance.js" "views/snapshot.js"
    "views/space.js" "views/v2.js" "views/v2tree.js"
);

const CSP: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

const RESPONSE_HEADERS: [(HeaderName, &str); 6] = [
    (CONTENT_SECURITY_POLICY, CSP),
    (X_FRAME_OPTIONS, "DENY"),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (REFERRER_POLICY, "same-origin"),
    (CACHE_CONTROL, "no-store"),
    // nginx would hold back the events of a watch until its buffer is full.
    (HeaderName::from_static("x-accel-buffering"), "no"),
];

/// The response to a caller who has nothing but a certificate that is not listed.
const CERTIFICATE_NOT_LISTED: &str = "kvorum: the console takes a client certificate for a user only if \
                                      --ui-cert-users lists its common name; log in with a password";

pub(super) fn is_ui_path(path: &[u8]) -> bool {
    path == b"/ui" || path.starts_with(b"/ui/")
}

/// Whether a request is served although a check against web pages has failed.
pub(super) fn is_exempt(request: &Request<()>, error: &BrowserError) -> bool {
    let path = request.uri().path();
    match error {
        // The files contain no data. Another site may link to the start page. And a browser names the page's origin when it loads
        // a module, which looks foreign behind a plain proxy that changes the host.
        BrowserError::Origin | BrowserError::Certificate => {
            let is_file = path.strip_prefix("/ui/").is_some_and(|name| find_file(name).is_some());
            request.method() == Method::GET && (is_file || matches!(path, "/" | "/ui" | "/ui/"))
        }
        // No browser speaks HTTP/1.0, but nginx does by default. The host is then whatever that proxy has chosen, such
        // as the name of its upstream. A page can forge `X-Forwarded-*`, and a forward proxy also adds `Via`.
        BrowserError::UntrustedHost(_) => {
            request.version() == Version::HTTP_10 && is_console_request(path, request)
        }
        _ => false,
    }
}

/// Whether the request is for the console, or a browser's for the root.
pub(super) fn is_console_request(path: &str, request: &Request<()>) -> bool {
    let accept = || request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok());
    let is_browser =
        || request.method() == Method::GET && accept().is_some_and(|all| all.contains("text/html"));
    is_ui_path(path.as_bytes()) || path == "/" && is_browser()
}

pub(super) async fn handle(
    shared: &Arc<GatewayState>,
    path: &str,
    request: Request<()>,
    upload: &mut RequestBody,
    connection: &Connection,
    shutdown: &Shutdown,
) -> Response<Body> {
    audit::with_current(|entry| entry.origin_mut().is_console = true);
    let name = connection.peer_name.as_deref().filter(|name| !name.is_empty());
    let unlisted = name.filter(|name| !shared.cors.is_certificate_user(name));
    let peer_name = name.filter(|_| unlisted.is_none()).map(Arc::from);
    let connection = &Connection { peer_name, ..connection.clone() };
    let response = match path.strip_prefix("/ui/api").filter(|rest| rest.starts_with('/')) {
        Some("/session") => session_info(shared, connection, unlisted),
        // A proxy may pass on nothing but `/ui/`.
        Some("/metrics") => super::probes::handle(shared, "/metrics", &request, connection).await,
        Some(path) if path.starts_with("/v2/") => {
            super::route_v2(shared, path, request, upload, connection, shutdown).await
        }
        Some(_) if !is_console_call(&request) => json::error_response(&RpcError::new(
            Code::PermissionDenied,
            "kvorum: this route is only for the console's own pages",
        )),
        Some(path) if unlisted.is_some() && lacks_token(shared, path, &request) => {
            json::error_response(&RpcError::new(Code::Unauthenticated, CERTIFICATE_NOT_LISTED))
        }
        Some(path) => {
            let call = ConsoleCall { shared, request: &request, connection };
            // Boxed, so that other requests need no memory for it.
            if let Some(answer) = Box::pin(call.answer(path)).await {
                return with_headers(json_response(answer));
            }
            let (method, headers, peer_name) =
                (request.method(), request.headers(), connection.peer_name.as_ref());
            let path = path.strip_prefix("/v3").unwrap_or_default();
            json::handle(json::Request {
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
            .await
        }
        None if !matches!(*request.method(), Method::GET | Method::HEAD) => text::method_not_allowed("GET"),
        None => path.strip_prefix("/ui/").map_or_else(redirect, serve_file),
    };
    with_headers(response)
}

/// Adds what every response below `/ui` has.
pub(super) fn with_headers(mut response: Response<Body>) -> Response<Body> {
    // The browser would ask for the password itself, and then send it with the requests of any page.
    response.headers_mut().remove(WWW_AUTHENTICATE);
    response
        .headers_mut()
        .extend(RESPONSE_HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

/// Whether a v3 call needs a user, and has no token.
fn lacks_token(shared: &GatewayState, path: &str, request: &Request<()>) -> bool {
    let is_anonymous = |metadata: Metadata| metadata.caller(None, None).token.is_none();
    shared.member.auth_enabled()
        && path.starts_with("/v3/")
        && path != "/v3/auth/authenticate"
        && Metadata::from_json(request.headers()).is_ok_and(is_anonymous)
}

/// The target is relative, so that it also works behind a proxy with a path.
fn redirect() -> Response<Body> {
    let mut response = Response::new(Body::default());
    *response.status_mut() = StatusCode::FOUND;
    response.headers_mut().insert(LOCATION, HeaderValue::from_static("ui/"));
    response
}

fn find_file(name: &str) -> Option<&'static str> {
    FILES.iter().find(|(known, _)| *known == name).map(|(_, content)| *content)
}

fn serve_file(name: &str) -> Response<Body> {
    let name = if name.is_empty() { "index.html" } else { name };
    let Some(content) = find_file(name) else { return text::not_found() };
    let kind = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    text::ok_response(kind, content)
}

/// What the console must know before a login.
fn session_info(shared: &GatewayState, connection: &Connection, unlisted: Option<&str>) -> Response<Body> {
    let session = json!({
        "v2": shared.member.v2_enabled(),
        "auth": shared.member.auth_enabled(),
        "v2FollowsV3": shared.member.v2_auth().is_some_and(api::V2Auth::follows_v3),
        "v2BridgePrefix": shared.member.v2_bridge_prefix(),
        "hasCertificate": connection.has_certificate,
        "certificate": connection.peer_name.as_deref(),
        "unlistedCertificate": unlisted,
        "requestBytesMax": shared.member.limits().request_bytes_max,
        "v2BodyBytesMax": shared.limits.body_bytes_max,
    });
    text::ok_response(text::JSON, session.to_string())
}

fn json_response(result: Result<Value, RpcError>) -> Response<Body> {
    match result {
        Ok(value) => text::ok_response(text::JSON, value.to_string()),
        Err(error) => {
            crate::v3::audit::end_call(Some(&error));
            json::error_response(&error)
        }
    }
}
