//! Requests to a discovery service, each on its own connection.
//!
//! hyper speaks the protocol. A client with a connector of its own would bypass `dial` and the Go rules of `tls`.
//!
//! INVARIANT: a request takes at most [`TIME_MAX`], and a response has at most [`ANSWER_BYTES_MAX`] bytes.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request, Uri};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Time limit for a request and its response.
const TIME_MAX: Duration = Duration::from_secs(5);
/// Maximum size of a response, in bytes.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// A response.
#[derive(Debug)]
pub(crate) struct Answer {
    /// The HTTP status.
    pub(crate) status: u16,
    /// The body.
    pub(crate) body: Bytes,
}

/// A discovery service.
pub(crate) struct Service {
    /// The URL, of which scheme, host and port are used.
    pub(crate) url: Uri,
    /// The TLS configuration for https.
    pub(crate) tls: Option<Arc<tls::Client>>,
}

/// A TLS configuration that trusts the system's CAs and has no client certificate.
pub(crate) fn believing_the_system() -> Result<Arc<tls::Client>, tls::TlsError> {
    let settings = tls::ClientSettings {
        side: tls::Side::Peer,
        pair: None,
        trust: tls::Trust::System,
        allowed: tls::Allowed::All,
        server_name: None,
        protocol: tls::Protocol::default(),
        inside: Vec::new(),
    };
    tls::Client::new(settings, &telemetry::Registry::new())
}

/// Sends a request to `path`, which includes the query, with `form` as its body.
pub(crate) async fn exchange(
    method: Method,
    service: &Service,
    path: &str,
    form: Option<String>,
) -> Result<Answer, String> {
    dial::prefetch(service.url.host().unwrap_or_default()).await;
    let exchanged = timeout(TIME_MAX, unhurried(method, service, path, form)).await;
    exchanged.unwrap_or_else(|_| Err(format!("no response within {TIME_MAX:?}")))
}

async fn unhurried(
    method: Method,
    service: &Service,
    path: &str,
    form: Option<String>,
) -> Result<Answer, String> {
    let authority = service.url.authority().map(ToString::to_string).unwrap_or_default();
    let address = match (service.url.port(), &service.tls) {
        (Some(_), _) => authority.clone(),
        (None, None) => format!("{authority}:80"),
        (None, Some(_)) => format!("{authority}:443"),
    };
    let stream = dial::connect(&address).await.map_err(|error| format!("connect to {address}: {error}"))?;
    match &service.tls {
        None => speak(method, stream, authority, path, form).await,
        Some(tls) => {
            let connected = tls.connect(service.url.host().unwrap_or_default(), stream).await;
            let stream = connected.map_err(|error| format!("connect to {address}: {error}"))?;
            speak(method, stream, authority, path, form).await
        }
    }
}

async fn speak(
    method: Method,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    authority: String,
    path: &str,
    form: Option<String>,
) -> Result<Answer, String> {
    let (mut requests, connection) =
        http1::handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(HOST, authority)
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
        .body(Full::new(Bytes::from(form.unwrap_or_default())))
        .map_err(|error| error.to_string())?;
    // The connection's task ends with this function, even if that is cancelled.
    let mut tasks = JoinSet::new();
    tasks.spawn(connection);
    let response = requests.send_request(request).await.map_err(|error| error.to_string())?;
    let status = response.status().as_u16();
    let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await;
    let body = body.map_err(|error| error.to_string())?.to_bytes();
    Ok(Answer { status, body })
}
