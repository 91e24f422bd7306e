//! Answers other members while this one is starting.
//!
//! INVARIANT: unknown hosts on the peer port can occupy only a few connections, each for a few seconds.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::CONTENT_TYPE;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use stdx::BoxFuture;
use tls::{AcceptedSocket, ListenerRef, PortKind, Server};
use tokio::task::JoinSet;
use tokio::time::timeout;
use transport::RouteResponse;

const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

/// Maximum number of concurrent connections. Further ones are closed.
const CONNECTIONS_MAX: usize = 64;
/// Maximum duration of a connection, which has only one request.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(5);

/// Further responses by their path and query.
pub type RouteHandler = Arc<dyn Fn(&str) -> Option<RouteResponse> + Send + Sync>;

/// Answers on these sockets, each with its TLS configuration, until the future is dropped.
pub async fn serve(ports: &[(ListenerRef<'_>, Option<Arc<Server>>)], pages: RouteHandler) -> Infallible {
    let mut tasks = JoinSet::new();
    let listeners: Vec<_> = ports.iter().map(|(listener, _)| *listener).collect();
    loop {
        let (at, socket) = tls::accept_any(&listeners, PortKind::Peer).await;
        // Removes finished connections.
        while tasks.try_join_next().is_some() {}
        if tasks.len() < CONNECTIONS_MAX {
            let serving = serve_connection(socket, ports[at].1.clone(), Arc::clone(&pages));
            tasks.spawn(timeout(CONNECTION_TIME_MAX, serving));
        }
    }
}

fn serve_connection(
    socket: AcceptedSocket,
    tls: Option<Arc<Server>>,
    pages: RouteHandler,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        if let Some(socket) = socket.open(tls.as_deref()).await {
            socket.serve_until_revoked(|stream| serve_http(stream, &pages)).await;
        }
    })
}

async fn serve_http(stream: Box<dyn net::Socket>, pages: &RouteHandler) {
    let page = |request: &Request<Incoming>| {
        let RouteResponse { cluster, content_type, body } = pages(request.uri().path_and_query()?.as_str())?;
        let response = Response::builder().header(CONTENT_TYPE, content_type);
        response.header("x-etcd-cluster-id", cluster.to_string()).body(Full::new(body)).ok()
    };
    let service = service_fn(|request| {
        ready(Ok::<_, Infallible>(match cors::check_internal_port(&request) {
            Ok(()) => page(&request).unwrap_or_else(|| default_response(&request)),
            Err(error) => text_response(error.status(), PLAIN_TEXT, format!("{error}\n")),
        }))
    });
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(CONNECTION_TIME_MAX).keep_alive(false);
    if let Err(error) = server.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(%error, "a peer connection ended early");
    }
}

fn default_response<B>(request: &Request<B>) -> Response<Full<Bytes>> {
    match (request.uri().path(), request.method()) {
        ("/version", &Method::GET) => text_response(StatusCode::OK, "application/json", version_json()),
        ("/version", _) => {
            text_response(StatusCode::METHOD_NOT_ALLOWED, PLAIN_TEXT, "Method Not Allowed\n".into())
        }
        _ => text_response(StatusCode::SERVICE_UNAVAILABLE, PLAIN_TEXT, "this member is starting\n".into()),
    }
}

fn text_response(status: StatusCode, kind: &'static str, text: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, hyper::header::HeaderValue::from_static(kind));
    response
}

fn version_json() -> String {
    let (server, cluster, storage) = (api::version::SERVER, api::version::CLUSTER, api::version::STORAGE);
    format!("{{\"etcdserver\":\"{server}\",\"etcdcluster\":\"{cluster}\",\"storage\":\"{storage}\"}}")
}
