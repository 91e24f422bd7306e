//! The clients' side of every proxy: accepts connections, performs TLS handshakes, serves HTTP, and stops gracefully.

use std::convert::Infallible;
use std::future::pending;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client::Transport;
use cors::{ConnectionKind, CorsConfig};
use gateway::Limits;
use gateway::wire::AuthorityFixer;
use http::{Request, Response, Version};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use net::{LingeringSocket, ProgressSocket, Socket};
use telemetry::Registry;
use tls::{AcceptedSocket, Listener, PortKind};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use crate::body::{self, Body, ReadError};
use crate::browsers::{BrowserPolicy, UsersQuery};
use crate::drain::{ConnectionDrain, FLUSH_TIME};
use crate::request_body::{self, RequestBody};
use crate::uri_escape::EscapingStream;

/// Maximum size of what an HTTP/2 stream buffers for a client that does not read, besides its last chunk.
const SEND_BUFFER_BYTES_MAX: usize = 64 * 1024;

/// Answers a request from an address. With one type for all handlers, hyper and h2 are compiled once.
type Handler = Arc<dyn Fn(Request<RequestBody>, Option<IpAddr>) -> ResponseFuture + Send + Sync>;
/// Boxed, so that a stream does not keep the memory that its beginning needed.
type ResponseFuture = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

/// A listener for clients.
#[derive(Debug)]
pub struct Port {
    listener: Listener,
    tls: Option<Arc<tls::Server>>,
    browsers: BrowserPolicy,
}

impl Port {
    /// A port on which TLS is required if `tls` is given.
    pub fn new(listener: impl Into<Listener>, tls: Option<Arc<tls::Server>>) -> Self {
        Self { listener: listener.into(), tls, browsers: BrowserPolicy::default() }
    }

    /// Sets the origins and host names that browsers may use.
    #[must_use]
    pub fn with_cors(mut self, cors: &CorsConfig) -> Self {
        self.browsers.cors = Arc::new(cors.clone());
        self
    }

    /// Lets browsers use any host name while the cluster has users.
    pub(crate) fn with_users_query(mut self, has_users: UsersQuery) -> Self {
        self.browsers.has_users = Some(has_users);
        self
    }
}

/// The connections of a proxy.
#[derive(Clone)]
pub struct Server(Arc<ServerState>);

struct ServerState {
    workers: Vec<Handle>,
    registry: Registry,
    limits: Limits,
    http: auto::Builder<TokioExecutor>,
    slots: Arc<Semaphore>,
    calls: Arc<Semaphore>,
    stop: CancellationToken,
    /// Follows `stop` when all requests are answered. Until then, their clients may need their streams, to keep a lease.
    end_streams: CancellationToken,
    connections: TaskTracker,
    /// Requests whose response has not begun.
    unanswered: TaskTracker,
}

impl Server {
    /// Connections are distributed over `workers`, which are runtimes with one thread each. Of `limits`, those for
    /// connections, calls, heads, HTTP/2 and the stop apply.
    pub fn new(workers: &[Handle], registry: &Registry, limits: Limits) -> Self {
        let mut http = auto::Builder::new(TokioExecutor::new());
        http.http1()
            .timer(TokioTimer::new())
            .header_read_timeout(limits.idle_time_max)
            .max_buf_size(limits.header_bytes_max as usize)
            .title_case_headers(true);
        http.http2()
            .timer(TokioTimer::new())
            .max_header_list_size(limits.header_bytes_max)
            .max_concurrent_streams(limits.streams_max)
            .initial_stream_window_size(limits.stream_window_bytes)
            .initial_connection_window_size(limits.connection_window_bytes)
            .max_send_buf_size(SEND_BUFFER_BYTES_MAX)
            .max_pending_accept_reset_streams(limits.pending_resets_max)
            .max_local_error_reset_streams(limits.broken_streams_max)
            .keep_alive_interval(limits.ping_after)
            .keep_alive_timeout(limits.ping_time_max);
        Self(Arc::new(ServerState {
            workers: if workers.is_empty() { vec![Handle::current()] } else { workers.to_vec() },
            registry: registry.clone(),
            limits,
            http,
            slots: Arc::new(Semaphore::new(limits.connections_max)),
            calls: Arc::new(Semaphore::new(limits.calls_max)),
            stop: CancellationToken::new(),
            end_streams: CancellationToken::new(),
            connections: TaskTracker::new(),
            unanswered: TaskTracker::new(),
        }))
    }

    /// Stops accepting connections, and waits a limited time for the requests in progress and their responses.
    pub async fn stop(&self) {
        let ServerState { stop, end_streams, connections, unanswered, limits, .. } = &*self.0;
        stop.cancel();
        connections.close();
        unanswered.close();
        let ended = async {
            unanswered.wait().await;
            end_streams.cancel();
            connections.wait().await;
        };
        if timeout(limits.drain_time_max, ended).await.is_err() {
            // They are cut when the runtimes stop.
            warn!(
                connections = connections.len(),
                "closing connections whose requests did not finish in time"
            );
        }
    }

    /// Returns when the stop has begun.
    pub(crate) async fn wait_for_stop(&self) {
        self.0.stop.cancelled().await;
    }

    pub(crate) fn registry(&self) -> &Registry {
        &self.0.registry
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.0.limits
    }

    /// Runs `serve` for each connection of a client.
    pub(crate) fn accept<F>(&self, port: Port, serve: impl Fn(AcceptedSocket) -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.accept_with_limit(port.listener, Arc::clone(&self.0.slots), serve);
    }

    /// Answers the requests of clients with `handler`, which also gets the client's address, or `None` at a Unix socket.
    pub(crate) fn serve<H, F>(&self, port: Port, handler: H)
    where
        H: Fn(Request<RequestBody>, Option<IpAddr>) -> F + Send + Sync + 'static,
        F: Future<Output = Response<Body>> + Send + 'static,
    {
        self.serve_with_limit(
            port,
            ConnectionKind::default(),
            Arc::clone(&self.0.slots),
            Arc::new(move |request, address| Box::pin(handler(request, address))),
        );
    }

    /// Answers requests for metrics and health with `handler`. They are also answered while there are too many clients.
    pub(crate) fn serve_metrics<H, F>(&self, port: Port, handler: H)
    where
        H: Fn(Request<RequestBody>) -> F + Send + Sync + 'static,
        F: Future<Output = Response<Body>> + Send + 'static,
    {
        let slots = Arc::new(Semaphore::new(self.0.limits.metrics_connections_max()));
        let kind = ConnectionKind { is_monitor: true, ..ConnectionKind::default() };
        self.serve_with_limit(port, kind, slots, Arc::new(move |request, _| Box::pin(handler(request))));
    }

    /// Answers each request with an error for `time`, and then closes the connection.
    pub(crate) async fn serve_unavailable(
        &self,
        stream: impl Transport + 'static,
        text: String,
        time: Duration,
    ) {
        let limits = self.0.limits;
        let service = service_fn(move |request: Request<Incoming>| {
            let response = body::unavailable_response(request.headers(), text.clone());
            let (_, unread) = request_body::split_off_unread_body(request);
            async move {
                unread.discard(&limits).await;
                Ok::<_, Infallible>(response)
            }
        });
        let mut http = self.0.http.clone();
        http.http1().keep_alive(false);
        let mut serving = pin!(http.serve_connection(TokioIo::new(AuthorityFixer::new(stream)), service));
        if timeout(time, serving.as_mut()).await.is_err() {
            serving.as_mut().graceful_shutdown();
            drop(timeout(time, serving).await);
        }
    }

    fn accept_with_limit<F>(
        &self,
        listener: Listener,
        slots: Arc<Semaphore>,
        serve: impl Fn(AcceptedSocket) -> F + Send + 'static,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let shared = Arc::clone(&self.0);
        let open = shared.registry.gauge("kvorum_proxy_connections", "Open connections of clients.", &[]);
        let accepting = async move {
            for worker in shared.workers.iter().cycle() {
                let Ok(slot) = Arc::clone(&slots).acquire_owned().await else { return };
                let accepted = listener.accept(PortKind::Client).await;
                let (serving, open) = (serve(accepted), open.clone());
                let counted = async move {
                    open.increment(1);
                    serving.await;
                    open.decrement(1);
                    drop(slot);
                };
                shared.connections.spawn_on(counted, worker);
            }
        };
        tokio::spawn(self.0.stop.clone().run_until_cancelled_owned(accepting));
    }

    fn serve_with_limit(&self, port: Port, kind: ConnectionKind, slots: Arc<Semaphore>, handler: Handler) {
        let Port { listener, tls, browsers } = port;
        let shared = Arc::clone(&self.0);
        self.accept_with_limit(listener, slots, move |accepted| {
            let (shared, tls, handler) = (Arc::clone(&shared), tls.clone(), handler.clone());
            let browsers = browsers.clone();
            async move {
                let address = accepted.remote_address().map(|remote| remote.ip());
                // The client has reset the connection. What it has sent before must not count as coming from a Unix socket.
                if address.is_none() && !accepted.is_unix() {
                    return;
                }
                let socket = tokio::select! {
                    biased;
                    socket = accepted.open(tls.as_deref()) => socket,
                    () = async { shared.end_streams.cancelled().await; sleep(FLUSH_TIME).await } => None,
                };
                let Some(socket) = socket else { return };
                let kind = ConnectionKind {
                    is_encrypted: tls.is_some(),
                    has_certificate: socket.has_certificate,
                    ..kind
                };
                socket
                    .serve_until_revoked(|stream| {
                        shared.serve_connection(stream, address, kind, browsers, handler)
                    })
                    .await;
            }
        });
    }
}

impl ServerState {
    async fn serve_connection(
        &self,
        stream: Box<dyn Socket>,
        address: Option<IpAddr>,
        kind: ConnectionKind,
        browsers: BrowserPolicy,
        handler: Handler,
    ) {
        let is_used = Arc::new(AtomicBool::new(false));
        let (used, calls, unanswered) =
            (Arc::clone(&is_used), Arc::clone(&self.calls), self.unanswered.clone());
        let limits = Arc::new(self.limits);
        let is_answered = Arc::new(AtomicBool::new(false));
        let answered = Arc::clone(&is_answered);
        let drain = ConnectionDrain::new();
        let calls_of_drain = Arc::clone(&drain);
        let service = service_fn(move |request: Request<Incoming>| {
            used.store(true, Ordering::Relaxed);
            let open_call = calls_of_drain.begin_call(request.version());
            let (request, unread) = request_body::split_off_unread_body(request);
            let answered = (request.version() != Version::HTTP_2).then(|| Arc::clone(&answered));
            let call = match Arc::clone(&calls).try_acquire_owned() {
                Ok(permit) => {
                    let handler = Arc::clone(&handler);
                    Ok((browsers.answer(request, kind, move |request| handler(request, address)), permit))
                }
                Err(_) => Err(body::unavailable_response(request.headers(), ReadError::TooMany.to_string())),
            };
            let (token, limits) = (unanswered.token(), Arc::clone(&limits));
            async move {
                let response = match call {
                    Ok((answering, permit)) => open_call.track(answering.await, permit),
                    Err(failure) => failure,
                };
                unread.discard(&limits).await;
                if let Some(answered) = answered {
                    answered.store(true, Ordering::Relaxed);
                }
                drop(token);
                Ok::<_, Infallible>(response)
            }
        });
        let stop = self.stop.clone();
        let (stream, ping_timer) =
            ProgressSocket::new(LingeringSocket::new(stream, move || stop.is_cancelled()));
        let stream = AuthorityFixer::new(EscapingStream::new(stream, is_answered));
        let mut http = self.http.clone();
        http.http2().timer(ping_timer);
        let mut serving = pin!(http.serve_connection(TokioIo::new(stream), service));
        let unused = async {
            sleep(self.limits.idle_time_max).await;
            if is_used.load(Ordering::Relaxed) {
                pending::<()>().await;
            }
        };
        let ended = tokio::select! {
            biased;
            ended = serving.as_mut() => ended,
            () = unused => return,
            () = self.stop.cancelled() => {
                serving.as_mut().graceful_shutdown();
                tokio::select! {
                    biased;
                    ended = serving => ended,
                    () = async { self.end_streams.cancelled().await; drain.finish().await } => return,
                }
            }
        };
        if let Err(error) = ended {
            debug!(%error, "a connection ended early");
        }
    }
}
