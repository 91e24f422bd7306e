//! What the headers of a request say about its sender.

use http::header::{
    AUTHORIZATION, HOST, HeaderMap, HeaderName, HeaderValue, ORIGIN, REFERER, UPGRADE, USER_AGENT,
};
use http::uri::Authority;
use http::{Method, Request, Version};

/// How the page that caused a request is related to its target. Unlike `Origin`, it also comes with images and links.
/// Browsers send the `Sec-Fetch-*` headers only with https or to loopback, and pages cannot set them.
pub(crate) const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const FETCH_DESTINATION: HeaderName = HeaderName::from_static("sec-fetch-dest");

/// A page of another origin may set this header only if a preflight allows it, which none of ours does.
const CONSOLE_HEADER: HeaderName = HeaderName::from_static("x-kvorum-console");

/// The agent of every browser has one of these. That of PowerShell begins with `Mozilla` too, but has none.
const BROWSER_PRODUCTS: [&str; 6] = ["AppleWebKit/", "Chrome/", "Firefox/", "Gecko/", "Safari/", "Trident/"];

/// The `Origin`, unless it is empty. One that is not ASCII equals no other, like `null`.
pub(crate) fn origin(headers: &HeaderMap) -> Option<&str> {
    headers.get(ORIGIN).filter(|origin| !origin.is_empty()).map(|origin| origin.to_str().unwrap_or("null"))
}

/// The host and port to which the request is addressed.
pub(crate) fn authority<B>(request: &Request<B>) -> &str {
    let header = || request.headers().get(HOST).and_then(|host| host.to_str().ok());
    request.uri().authority().map(Authority::as_str).or_else(header).unwrap_or_default()
}

/// Removes the port, like Go: brackets around an address are only removed if there is a port.
pub(crate) fn without_port(host: &str) -> &str {
    let Some((name, port)) = host.rsplit_once(':') else { return host };
    let inner = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
    match inner {
        Some(inner) => inner,
        None if name.contains(':') || port.contains(']') => host,
        None => name,
    }
}

/// Whether `url` has this scheme, such as `http://`, and the host and port of the request.
fn is_url_of_target<B>(url: &str, scheme: &str, request: &Request<B>) -> bool {
    let host = url.strip_prefix(scheme).and_then(|rest| rest.split('/').next());
    host.is_some_and(|host| host.eq_ignore_ascii_case(authority(request)))
}

/// Whether a client asks for a WebSocket.
pub fn is_websocket_upgrade<B>(request: &Request<B>) -> bool {
    request.method() == Method::GET
        && request.version() == Version::HTTP_11
        && request
            .headers()
            .get(UPGRADE)
            .is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

fn has_browser_agent(headers: &HeaderMap) -> bool {
    let Some(agent) = headers.get(USER_AGENT).filter(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
    else {
        return false;
    };
    // Alone, a `Referer` is no mark of a browser: Go's client sends one after a redirect.
    let agent = String::from_utf8_lossy(agent.as_bytes());
    BROWSER_PRODUCTS.iter().any(|product| agent.contains(product)) || headers.contains_key(REFERER)
}

/// Whether a browser has sent the request. Some browsers let a page replace the agent, so a `GET` can pass for a
/// program's. All other methods come with an `Origin`.
pub(crate) fn is_from_browser<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    // WebSocket libraries send an `Origin` too, and a page cannot replace the agent of a WebSocket.
    has_browser_agent(headers)
        || headers.contains_key(FETCH_SITE)
        || origin(headers).is_some() && !is_websocket_upgrade(request)
}

/// For a proxy that has admitted a request: makes it a program's, so that the next server does not judge it again.
pub fn strip_browser_headers(headers: &mut HeaderMap) {
    if has_browser_agent(headers) {
        headers.remove(USER_AGENT);
    }
    headers.remove(ORIGIN);
    headers.remove(FETCH_SITE);
}

/// For a request that is served under an untrusted host name because the cluster has users: keeps it from the v2 keys that are
/// open without a password. It gets credentials that nobody has, unless it has some of its own.
pub fn exclude_v2_guest<B>(request: &mut Request<B>) {
    // The path of a v2 key can be percent-encoded, so the other routes are named.
    let may_be_v2 = !["/v3", "/ui/api/v3"].iter().any(|start| request.uri().path().starts_with(start));
    let credentials = request.headers().get(AUTHORIZATION);
    if may_be_v2 && credentials.is_none_or(|value| value.as_bytes().trim_ascii().is_empty()) {
        request.headers_mut().insert(AUTHORIZATION, HeaderValue::from_static("Untrusted-Host"));
    }
}

/// Whether a page of another origin has sent the request. Without TLS, the server's own origin may have either scheme,
/// because a proxy may have ended TLS. With TLS, a page with http is another's: the network can forge it.
pub(crate) fn is_cross_origin<B>(request: &Request<B>, is_encrypted: bool) -> bool {
    match (request.headers().get(FETCH_SITE), origin(request.headers())) {
        (None, None) => false,
        // This also holds behind a proxy that changes the host.
        (Some(site), _) if site == "same-origin" => false,
        (Some(_), Some(_)) => true,
        // With `none`, the user has typed the address.
        (Some(site), None) => site != "none",
        (None, Some(origin)) => {
            !is_url_of_target(origin, "https://", request)
                && (is_encrypted || !is_url_of_target(origin, "http://", request))
        }
    }
}

/// Whether the user has followed a link. The page with the link learns nothing about the response.
pub(crate) fn is_link<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    request.method() == Method::GET
        && origin(headers).is_none()
        && headers.get(FETCH_MODE).is_some_and(|mode| mode == "navigate")
        && headers.get(FETCH_DESTINATION).is_none_or(|destination| destination == "document")
}

/// Whether the console's header shows that the request is same-origin. Over plain http, behind a proxy that changes the
/// host, nothing else does.
pub(crate) fn has_console_header(headers: &HeaderMap) -> bool {
    headers.contains_key(CONSOLE_HEADER) && !headers.contains_key(FETCH_SITE)
}

/// Whether a request comes from the console's own pages, or from a program that has set the console's header.
pub fn is_console_call<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    has_console_header(headers)
        || headers.get(FETCH_SITE).map_or_else(
            || origin(headers).is_some() && !is_cross_origin(request, false),
            |site| site == "same-origin",
        )
}

/// Whether the browser has used https, to a proxy that has ended it. A certificate has then verified the host name.
pub(crate) fn has_used_https<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    let page = origin(headers).or_else(|| headers.get(REFERER)?.to_str().ok()).unwrap_or_default();
    if headers.contains_key(FETCH_SITE) {
        // A browser can be set to send that header to chosen http origins.
        !is_url_of_target(page, "http://", request)
    } else {
        // Chrome omits it for WebSockets. A page with https cannot open one without TLS.
        is_websocket_upgrade(request) && is_url_of_target(page, "https://", request)
    }
}
