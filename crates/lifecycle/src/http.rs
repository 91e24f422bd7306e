//! Requests to a discovery service, each on its own connection.
//!
//! hyper speaks the protocol. A client with a connector of its own would bypass `net` and the Go rules of `tls`.
//!
//! INVARIANT: a request takes at most [`TIMEOUT`], and a response has at most [`RESPONSE_BYTES_MAX`] bytes.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::header::{CONTENT_TYPE, HOST, PROXY_AUTHORIZATION};
use hyper::http::request::Builder;
use hyper::{Method, Request, Response, Uri};
use hyper_util::rt::TokioIo;
use stdx::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Time limit for a request and its response.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a response, in bytes.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// A response.
#[derive(Debug)]
pub(crate) struct HttpResponse {
    /// The HTTP status.
    pub(crate) status: u16,
    /// The body.
    pub(crate) body: Bytes,
}

/// A discovery service.
pub(crate) struct DiscoveryService {
    /// The URL, of which scheme, host and port are used.
    pub(crate) url: Uri,
    /// The TLS configuration for https.
    pub(crate) tls: Option<Arc<tls::Client>>,
    /// An HTTP proxy through which it is reached.
    pub(crate) proxy: Option<Uri>,
}

/// A TLS configuration that trusts the system's CAs and has no client certificate.
pub(crate) fn system_tls_client() -> Result<Arc<tls::Client>, tls::TlsError> {
    let settings = tls::ClientSettings {
        side: tls::PortKind::Peer,
        pair: None,
        trust: tls::Trust::System,
        allowed: tls::AllowedNames::All,
        server_name: None,
        protocol: tls::Protocol::default(),
        inside: Vec::new(),
    };
    tls::Client::new(settings, &telemetry::Registry::new())
}

/// Sends a request to `path`, which includes the query, with `form` as its body.
pub(crate) fn request_with_timeout<'a>(
    method: Method,
    service: &'a DiscoveryService,
    path: &'a str,
    form: Option<String>,
) -> BoxFuture<'a, Result<HttpResponse, String>> {
    Box::pin(async move {
        net::prefetch(service.proxy.as_ref().unwrap_or(&service.url).host().unwrap_or_default()).await;
        let exchanged = timeout(TIMEOUT, request(method, service, path, form)).await;
        exchanged.unwrap_or_else(|_| Err(format!("no response within {TIMEOUT:?}")))
    })
}

async fn request(
    method: Method,
    service: &DiscoveryService,
    path: &str,
    form: Option<String>,
) -> Result<HttpResponse, String> {
    let (host, authority) =
        (service.url.host().unwrap_or_default(), service.url.authority().map(ToString::to_string));
    let origin = host_and_port(&service.url);
    let address = service.proxy.as_ref().map_or_else(|| origin.clone(), host_and_port);
    let unreachable = |error: &dyn std::fmt::Display| format!("connect to {address}: {error}");
    let stream = net::connect(&address).await.map_err(|error| unreachable(&error))?;
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(HOST, authority.unwrap_or_default())
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
    let body = Bytes::from(form.unwrap_or_default());
    // The tasks of connections end with this function, even if that is cancelled.
    let tasks = &mut JoinSet::new();
    let response = match (&service.tls, &service.proxy) {
        (None, None) => send(stream, request, body, tasks).await?,
        (None, Some(proxy)) => {
            send(stream, add_proxy_auth(request.uri(format!("http://{origin}{path}")), proxy), body, tasks)
                .await?
        }
        (Some(tls), None) => {
            send(tls.connect(host, stream).await.map_err(|error| unreachable(&error))?, request, body, tasks)
                .await?
        }
        (Some(tls), Some(proxy)) => {
            let connect = add_proxy_auth(Request::connect(&origin).header(HOST, &origin), proxy);
            let response = send(stream, connect, Bytes::new(), tasks).await?;
            if !response.status().is_success() {
                return Err(unreachable(&response.status()));
            }
            let tunnel =
                TokioIo::new(hyper::upgrade::on(response).await.map_err(|error| unreachable(&error))?);
            let stream = tls.connect_stream(host, tunnel).await.map_err(|error| unreachable(&error))?;
            send(stream, request, body, tasks).await?
        }
    };
    let status = response.status().as_u16();
    let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
    Ok(HttpResponse { status, body: body.map_err(|error| error.to_string())?.to_bytes() })
}

/// `host:port` of a URL.
fn host_and_port(url: &Uri) -> String {
    let port = url.port_u16().unwrap_or(if url.scheme_str() == Some("https") { 443 } else { 80 });
    format!("{}:{port}", url.host().unwrap_or_default())
}

/// Adds the credentials in the URL of a proxy.
fn add_proxy_auth(request: Builder, proxy: &Uri) -> Builder {
    let Some((user, _)) = proxy.authority().and_then(|authority| authority.as_str().rsplit_once('@')) else {
        return request;
    };
    let user: Vec<u8> = percent_encoding::percent_decode_str(user).collect();
    request.header(PROXY_AUTHORIZATION, format!("Basic {}", base64::prelude::BASE64_STANDARD.encode(user)))
}

async fn send(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Builder,
    body: Bytes,
    tasks: &mut JoinSet<hyper::Result<()>>,
) -> Result<Response<Incoming>, String> {
    let request = request.body(Full::new(body)).map_err(|error| error.to_string())?;
    let (mut sender, connection) =
        http1::handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
    tasks.spawn(connection.with_upgrades());
    sender.send_request(request).await.map_err(|error| error.to_string())
}
