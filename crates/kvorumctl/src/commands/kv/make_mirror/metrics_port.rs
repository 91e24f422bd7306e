//! Serves the metrics of a mirror over HTTP.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::CONTENT_TYPE;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use telemetry::Scrape;
use tls::{Listener, PortKind};
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::progress::Progress;
use crate::error::{CliError, CliResult};
use crate::output::eprint_line;

const TEXT_FORMAT: &str = "text/plain; version=0.0.4";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves one request at a time. Never returns, also without an address.
pub(super) async fn serve(listen: Option<String>, progress: Arc<Progress>) -> CliResult {
    let Some(listen_address) = listen else { return pending().await };
    let listener = TcpListener::bind(&listen_address)
        .await
        .map_err(|error| CliError::io(format!("metrics cannot be served at {listen_address}: {error}")))?;
    if let Ok(address) = listener.local_addr() {
        eprint_line(&format!("metrics: http://{address}/metrics"));
    }
    let (listener, mut http) = (Listener::from(listener), http1::Builder::new());
    http.keep_alive(false).half_close(true).title_case_headers(true);
    loop {
        let Some(socket) = listener.accept(PortKind::Client).await.open(None).await else { continue };
        let service = service_fn(|request| respond(request, Arc::clone(&progress)));
        // After a failure, the client tries again.
        drop(timeout(REQUEST_TIMEOUT, http.serve_connection(TokioIo::new(socket.stream), service)).await);
    }
}

async fn respond(
    request: Request<Incoming>,
    progress: Arc<Progress>,
) -> hyper::http::Result<Response<Full<Bytes>>> {
    if let Err(error) = cors::check_internal_port(&request) {
        let response = Response::builder().header(CONTENT_TYPE, TEXT_FORMAT).status(error.status());
        return response.body(format!("{error}\n").into());
    }
    if !matches!(*request.method(), Method::GET | Method::HEAD) || request.uri().path() != "/metrics" {
        let response = Response::builder().header(CONTENT_TYPE, TEXT_FORMAT).status(StatusCode::NOT_FOUND);
        return response.body("404 page not found\n".into());
    }
    let response =
        Scrape::new(request.headers()).respond(TEXT_FORMAT, move || progress.metrics().into_bytes());
    Ok(response.await.map(Full::from))
}
