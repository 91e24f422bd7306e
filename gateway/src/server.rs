//! Accepts connections, serves their requests, and shuts down gracefully.

use std::error::Error;
use std::future::Future;
use std::net::{IpAddr, Ipv6Addr};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use admission::Scheduler;
use api::{Code, Member};
use bytes::BytesMut;
use http::{Request, Response, StatusCode, Version};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use net::{LingeringSocket, ProgressSocket, Socket};
use parking_lot::Mutex;
use telemetry::{Registry, Tracer};
use tls::{AcceptedSocket, Listener, PortKind, Server, Session};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::either::Either;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use crate::body::request::RequestBody;
use crate::body::{Body, text};
use crate::config::GatewayConfig;
use crate::conn::activity::{CloseReason, ConnectionActivity, MonitoredSocket};
use crate::conn::authority::AuthorityFixer;
use crate::conn::chunk_merger::ChunkMerger;
use crate::conn::drain::ConnectionDrain;
use crate::conn::send_buffer::{BudgetedSocket, SendBudget};
use crate::conn::startup;
use crate::context::audit::{begin_record, record_denial, record_early_denial};
use crate::context::{Connection, GatewayState, MemberCell};
use crate::grpc;
use crate::limits::Limits;
use crate::limits::call_limit::CallLimit;
use crate::limits::connection_limit::{ConnectionLimit, ConnectionSlot};
use crate::limits::memory::{CONNECTION_BYTES, ConnectionReserve};
use crate::metrics::Metrics;
use crate::metrics::slow_log::SlowLog;
use crate::router::{self, readiness};
use crate::rpc::Rpc;
use crate::shutdown::Shutdown;
use crate::status::RpcError;
use crate::strict::Strictness;
use crate::v3::dispatch::BoxFuture;

/// The maximum number of header fields of a request. hyper has the same limit for HTTP/1. Compressed fields need a
/// hundred times more memory than they have bytes.
const HEADER_FIELDS_MAX: usize = 100;

/// Any connection. With one type for all, hyper and h2 are compiled once.
trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for S {}

/// The connection of a listener, whose last response a stop must not lose.
fn with_lingering_close(socket: impl Socket + 'static, drain: &ConnectionDrain) -> Box<dyn ByteStream> {
    let shutdown = drain.shutdown.clone();
    Box::new(LingeringSocket::new(socket, move || shutdown.has_begun()))
}

/// The part of an address that tells clients apart. An IPv6 client usually has a whole /64 network.
fn client_network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64))),
        address @ IpAddr::V4(_) => address,
    }
}

/// The client protocols of one member. Can serve any number of listeners.
#[derive(Clone)]
#[allow(clippy::struct_excessive_bools, reason = "independent options")]
pub struct Gateway {
    shared: Arc<GatewayState>,
    /// Created when the first listener is served, so that a gateway without listeners has no metrics for it.
    connection_limit: Arc<OnceLock<Arc<ConnectionLimit>>>,
    /// The connections that the limit of open files allows.
    files_max: usize,
    /// The settings for the next connection.
    server: Arc<Mutex<auto::Builder<TokioExecutor>>>,
    send_budget: Arc<SendBudget>,
    workers: Arc<[Handle]>,
    is_monitor: bool,
    is_json_disabled: bool,
    has_console: bool,
    accepts_plaintext: bool,
    refuses_stale_reads: bool,
    tracer: Option<Tracer>,
    is_ready: Option<watch::Receiver<bool>>,
}

impl Gateway {
    /// Creates a gateway, with its metrics in `registry`. Until [`Self::attach_member`], it only answers probes.
    pub fn new(config: GatewayConfig, registry: &Registry) -> Self {
        const OVERHEAD_BYTES: usize = 512 * 1024;
        let limits = config.limits;
        let metrics = Metrics::register(registry, limits.times_by_method);
        let shared = GatewayState {
            member: MemberCell::default(),
            registry: registry.clone(),
            limits,
            message_bytes_max: config.max_request_bytes.saturating_add(OVERHEAD_BYTES),
            scheduler: Scheduler::new(limits.scheduler_config(), registry),
            metrics,
            cors: config.cors,
            monitored: config.monitored,
            slow_log: SlowLog::default(),
            strictness: Arc::new(Strictness::new(limits.is_lenient, registry)),
            audit: config.audit,
            condition: config.condition,
            call_limit: Arc::new(CallLimit::new(limits.calls_max)),
            connection_reserve: ConnectionReserve::new(),
        };
        Self {
            send_budget: SendBudget::new(config.memory_limit, shared.metrics.limits.evicted.clone()),
            is_monitor: shared.monitored.is_some(),
            shared: Arc::new(shared),
            connection_limit: Arc::default(),
            files_max: config.open_files_max,
            server: Arc::new(Mutex::new(connection_builder(&limits))),
            workers: config.workers.into(),
            is_json_disabled: !config.enable_grpc_gateway,
            has_console: config.enable_ui,
            accepts_plaintext: false,
            refuses_stale_reads: !config.standby_stale_reads,
            tracer: config.tracer,
            is_ready: config.is_ready,
        }
    }

    /// Gives this gateway and its copies their member. Only the first one counts.
    pub fn attach_member(&self, member: Arc<dyn Member>) {
        self.shared.member.0.get_or_init(|| member);
    }

    /// Replaces the sizes of the queues and the number of connections, and for new connections the windows of HTTP/2.
    pub fn set_memory_limits(&self, limits: Limits) {
        self.shared.scheduler.set_config(limits.scheduler_config());
        *self.server.lock() = connection_builder(&limits);
        self.connection_limit().set_max(limits.connections_max);
    }

    /// Its queues and the pool of its clients, which the member fits to the free memory.
    pub fn scheduler(&self) -> Arc<Scheduler> {
        Arc::clone(&self.shared.scheduler)
    }

    /// A copy for a TCP listener that has TLS, and also serves connections without it.
    #[must_use]
    pub fn accepting_plaintext(&self) -> Self {
        Self { accepts_plaintext: true, ..self.clone() }
    }

    /// Serves `listener` until `shutdown` is ready, then waits up to [`Limits::drain_time_max`] for requests in
    /// progress.
    pub async fn serve(
        &self,
        listener: impl Into<Listener>,
        tls: Option<Arc<Server>>,
        shutdown: impl Future<Output = ()>,
    ) {
        let listener = listener.into();
        let mut shutdown = pin!(shutdown);
        let (drain, cut) = (Shutdown::default(), Shutdown::default());
        let tasks = TaskTracker::new();
        let mut workers = self.workers.iter().cycle();
        let mut spawn = |(slot, stream): (ConnectionSlot, AcceptedSocket)| {
            let drain = ConnectionDrain::new(drain.clone());
            let connection = self.clone().boxed_serve_socket(stream, tls.clone(), slot.opened(), drain);
            let mut cut = cut.signal();
            let task = async move {
                tokio::select! {
                    biased;
                    () = connection => {}
                    () = cut.wait_for_shutdown() => {}
                }
            };
            match workers.next() {
                Some(worker) => tasks.spawn_on(task, worker),
                None => tasks.spawn(task),
            };
        };
        loop {
            tokio::select! {
                () = &mut shutdown => break,
                accepted = self.accept(&listener) => spawn(accepted),
            }
        }
        // Closing the listener would reset these, although their clients may have sent a request.
        let slots = std::iter::from_fn(|| self.connection_limit().try_acquire());
        let queued: Vec<_> = slots.zip(listener.into_queued()).collect();
        drain.begin(self.is_member_serving());
        queued.into_iter().for_each(spawn);
        tasks.close();
        if tokio::time::timeout(self.shared.limits.drain_time_max, tasks.wait()).await.is_err() {
            warn!(connections = tasks.len(), "closing connections whose requests did not finish in time");
            cut.begin(false);
            tasks.wait().await;
        }
    }

    fn is_member_serving(&self) -> bool {
        self.is_ready.as_ref().is_none_or(|is_ready| *is_ready.borrow())
            && self.shared.member.0.get().is_some_and(|member| !member.has_failed() && !member.is_removed())
    }

    /// Serves a single connection until it ends. Works without a listener.
    pub async fn serve_stream<S>(&self, stream: S, connection: Connection)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        self.boxed_serve_stream(Box::new(stream), connection).await;
    }

    /// Boxed for the same reason as [`Self::boxed_serve_socket`].
    fn boxed_serve_stream(
        &self,
        stream: Box<dyn ByteStream>,
        connection: Connection,
    ) -> BoxFuture<'static, ()> {
        Box::pin(self.clone().serve_connection(stream, connection, ConnectionDrain::new(Shutdown::default())))
    }

    fn connection_limit(&self) -> &Arc<ConnectionLimit> {
        let GatewayState { limits, metrics, registry, .. } = &*self.shared;
        self.connection_limit.get_or_init(|| {
            let (kind, connections_max) = if self.is_monitor {
                ("metrics", limits.metrics_connections_max())
            } else {
                ("client", limits.connections_max)
            };
            ConnectionLimit::new(
                registry,
                kind,
                connections_max,
                self.files_max,
                metrics.limits.connections.clone(),
            )
        })
    }

    /// Accepts the next connection as soon as the limit allows another one.
    async fn accept(&self, listener: &Listener) -> (ConnectionSlot, AcceptedSocket) {
        let slot = self.connection_limit().acquire().await;
        (slot, listener.accept(PortKind::Client).await)
    }

    /// A future is compiled in each crate that knows its type, and this one contains the whole gateway.
    fn boxed_serve_socket(
        self,
        stream: AcceptedSocket,
        tls: Option<Arc<Server>>,
        slot: ConnectionSlot,
        drain: ConnectionDrain,
    ) -> BoxFuture<'static, ()> {
        let shared = Arc::clone(&self.shared);
        // Each part is boxed, so that a connection needs memory only for the one that runs.
        let serve = Box::new(move || Box::pin(self.serve_socket(stream, tls, slot, drain)));
        Box::pin(async move {
            let admitted =
                Box::pin(shared.connection_reserve.run(shared.scheduler.client_pool(), serve)).await;
            if let Some(connection) = admitted {
                connection.await;
            }
        })
    }

    async fn serve_socket(
        self,
        stream: AcceptedSocket,
        tls: Option<Arc<Server>>,
        slot: ConnectionSlot,
        drain: ConnectionDrain,
    ) {
        let (is_monitor, is_json_shut) = (self.is_monitor, self.is_json_disabled);
        let mut plain =
            Connection { is_monitor, is_json_shut, has_console: self.has_console, ..Connection::default() };
        plain.socket_address = stream.remote_address();
        plain.address = plain.socket_address.map(|remote| client_network(remote.ip()));
        let stream = match stream.register() {
            Some(Either::Left(stream)) => stream,
            // Boxed, so that TCP connections do not need memory for it.
            Some(Either::Right(stream)) => {
                return Box::pin(self.serve_unix(stream, tls, plain, drain)).await;
            }
            None => return,
        };
        let is_plain = self.accepts_plaintext && Box::pin(starts_without_tls(&stream, &drain)).await;
        let budget = Arc::clone(&self.send_budget);
        match tls.filter(|_| !is_plain) {
            None => {
                let stream = with_lingering_close(BudgetedSocket::new(stream, budget, 0), &drain);
                self.serve_connection(stream, plain, drain).await;
            }
            // Boxed, so that connections without TLS do not need memory for it.
            Some(tls) => {
                let buffered = budget.tls_buffer_bytes();
                let wrap = move |stream| BudgetedSocket::new(stream, budget, buffered);
                Box::pin(self.serve_tls(&tls, tls.accept_wrapped(stream, wrap), plain, drain)).await;
            }
        }
        drop(slot);
    }

    async fn serve_unix(
        self,
        stream: UnixStream,
        tls: Option<Arc<Server>>,
        plain: Connection,
        drain: ConnectionDrain,
    ) {
        match tls {
            None => self.serve_connection(with_lingering_close(stream, &drain), plain, drain).await,
            Some(tls) => self.serve_tls(&tls, tls.accept_unix(stream), plain, drain).await,
        }
    }

    async fn serve_tls<S>(
        self,
        tls: &Server,
        handshake: impl Future<Output = Option<Session<S>>>,
        plain: Connection,
        drain: ConnectionDrain,
    ) where
        S: Socket + 'static,
    {
        let account = self.shared.scheduler.open_memory_account(plain.address);
        let charge = account.hold(2 * CONNECTION_BYTES);
        let session = tokio::select! {
            biased;
            session = handshake => session,
            () = drain.wait_for_handshake_timeout() => None,
            () = account.wait_closed() => None,
        };
        drop((charge, account));
        let Some(Session { mut stream, peer_name }) = session else { return };
        stream.get_mut().1.set_buffer_limit(Some(self.send_budget.tls_buffer_bytes()));
        let revoked = tls.wait_revoked(&stream);
        let has_certificate = stream.get_ref().1.peer_certificates().is_some();
        let connection = Connection { peer_name, has_certificate, is_encrypted: true, ..plain };
        let stream = with_lingering_close(stream, &drain);
        tokio::select! {
            biased;
            () = Box::pin(self.serve_connection(stream, connection, drain)) => {}
            () = revoked => {}
        }
    }

    /// While the member does not serve, waits for a request. Returns what was read meanwhile.
    async fn wait_for_request(
        &self,
        stream: &mut (impl AsyncRead + Unpin),
        connection: &Connection,
        shutdown: &Shutdown,
    ) -> Option<BytesMut> {
        let Some(is_ready) = connection.is_ready.clone() else { return Some(BytesMut::new()) };
        // Boxed, so that later connections do not need memory for it.
        let request = Box::pin(tokio::time::timeout(
            self.shared.limits.header_time_max,
            startup::wait_for_request(stream, is_ready, self.shared.condition.as_ref()),
        ));
        let received = shutdown.cancellation_token().run_until_cancelled(request).await?;
        received.inspect_err(|_| self.shared.metrics.limits.slow_head.increment(1)).ok()?
    }

    /// Serves a connection until it ends.
    async fn serve_connection(
        mut self,
        mut stream: Box<dyn ByteStream>,
        mut connection: Connection,
        drain: ConnectionDrain,
    ) {
        connection.is_ready = self.is_ready.take().filter(|is_ready| !*is_ready.borrow());
        connection.refuses_stale_reads = self.refuses_stale_reads;
        let Some(received) = self.wait_for_request(&mut stream, &connection, &drain.shutdown).await else {
            return;
        };
        let mut server = self.server.lock().clone();
        let (stream, ping_timer) = ProgressSocket::new(stream);
        server.http2().timer(ping_timer);
        let limits = self.shared.limits;
        let account = self.shared.scheduler.open_memory_account(connection.address);
        let activity = Arc::new(ConnectionActivity::new(Arc::clone(&self.shared.call_limit), account));
        connection.activity = Some(Arc::clone(&activity));
        let socket = MonitoredSocket::new(stream, received, Arc::clone(&activity), &limits);
        let socket = ChunkMerger::new(socket, Arc::clone(&activity.next_chunk_length));
        let io = TokioIo::new(AuthorityFixer::new(socket));
        let service = service_fn(|request: Request<Incoming>| {
            let (shared, shutdown) = (Arc::clone(&self.shared), drain.shutdown.clone());
            let is_http1 = request.version() != Version::HTTP_2;
            let mut call = activity.begin_call(request_head_size(&request));
            // It needs nothing that its connection did not have before the last event.
            let repeats_wait = call.follows_v2_wait() && router::rejection::is_v2_wait(&request);
            let wait_refusal = self.connection_limit.get().and_then(|limit| {
                let advice = limit
                    .shortage()
                    .filter(|_| !repeats_wait && router::rejection::holds_connection(&request));
                advice.inspect(|advice| limit.report_refused_wait(advice))
            });
            let needs_broken_connection = router::rejection::needs_broken_connection(&request);
            let connection = connection.clone();
            let tracer = if connection.is_monitor { None } else { self.tracer.clone() };
            let scheduled = admission::Request::new(Arc::clone(&activity.account));
            Arc::clone(&scheduled).scope(async move {
                call.mark_started();
                let mut response = if call.is_over_limit() {
                    shared.metrics.limits.calls.increment(1);
                    router::rejection::too_many_requests(&request)
                } else if let Some(advice) = wait_refusal {
                    router::rejection::too_many_waits(&request, advice)
                } else if !call.admit(|| router::rejection::reserved_calls(&request)) && !repeats_wait {
                    shared.metrics.limits.client_memory.increment(1);
                    router::rejection::no_memory(&request, shared.scheduler.client_pool())
                } else if let Some(tracer) = &tracer {
                    Box::pin(dispatch_traced(tracer, &shared, request, &connection, &shutdown)).await
                } else {
                    dispatch(&shared, request, &connection, &shutdown).await
                };
                if needs_broken_connection && readiness::is_refusal(&shared, &response) {
                    return Err("the client has to use another member");
                }
                if is_http1 && (shutdown.has_begun() || call.has_oversized_buffers()) {
                    response
                        .headers_mut()
                        .entry(http::header::CONNECTION)
                        .or_insert(http::HeaderValue::from_static("close"));
                }
                response.body_mut().charge_response_to_request(&shared, &scheduled);
                response.body_mut().attach_call_guard(call);
                Ok(response)
            })
        });
        let mut serving = pin!(server.serve_connection_with_upgrades(io, service));
        let mut is_draining = false;
        loop {
            tokio::select! {
                biased;
                ended = &mut serving => {
                    if let Err(error) = ended {
                        if is_http2_abuse(error.as_ref()) {
                            self.shared.metrics.limits.http2.increment(1);
                        }
                        debug!(%error, "a connection ended early");
                        // There is no WebSocket: the upgrade that its session waits for will never come.
                        return;
                    }
                    break;
                }
                result = activity.wait_for_timeout(&limits) => match result {
                    CloseReason::SlowHead => {
                        self.shared.metrics.limits.slow_head.increment(1);
                        debug!("closing a connection whose request head did not arrive in time");
                    }
                    CloseReason::Idle => {
                        self.shared.metrics.limits.idle.increment(1);
                        debug!("closing an idle connection");
                    }
                },
                () = activity.account.wait_closed() => {
                    self.shared.metrics.limits.evicted.increment(1);
                    debug!("closing a connection, because others need its memory");
                }
                () = drain.wait_until_closable(&activity), if !is_draining => {
                    is_draining = true;
                    serving.as_mut().graceful_shutdown();
                    continue;
                }
            }
            return;
        }
        if let Some(session) = activity.take_upgrade() {
            let session = session.run(&self.shared, &connection, &drain.shutdown);
            let session = Box::pin(admission::Request::new(Arc::clone(&activity.account)).scope(session));
            tokio::select! {
                () = session => {}
                () = activity.account.wait_closed() => self.shared.metrics.limits.evicted.increment(1),
            }
        }
    }
}

/// Whether a client does not begin with a TLS handshake. A silent one counts as plain, and is closed for that.
async fn starts_without_tls(stream: &TcpStream, drain: &ConnectionDrain) -> bool {
    const HANDSHAKE_RECORD: u8 = 0x16;
    const SILENCE_MAX: Duration = Duration::from_secs(10);
    let mut first = [0];
    // After any failure, the byte is still zero.
    tokio::select! {
        biased;
        _ = tokio::time::timeout(SILENCE_MAX, stream.peek(&mut first)) => {}
        () = drain.wait_for_handshake_timeout() => {}
    }
    first != [HANDSHAKE_RECORD]
}

/// The memory for the head of a request, roughly.
fn request_head_size<B>(request: &Request<B>) -> usize {
    const FIELD_OVERHEAD_BYTES: usize = 100;
    let uri = request.uri();
    let target = uri.authority().map_or(0, |host| host.as_str().len())
        + uri.path_and_query().map_or(0, |path| path.as_str().len());
    let fields = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
    target + fields.sum::<usize>() + request.headers().len() * FIELD_OVERHEAD_BYTES
}

/// Whether a connection was closed because its client exceeded a limit against HTTP/2 abuse.
fn is_http2_abuse(error: &(dyn Error + 'static)) -> bool {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<h2::Error>() {
            return error.reason() == Some(h2::Reason::ENHANCE_YOUR_CALM);
        }
        cause = error.source();
    }
    false
}

fn connection_builder(limits: &Limits) -> auto::Builder<TokioExecutor> {
    // hyper does not accept smaller buffers.
    const BUFFER_BYTES_MIN: usize = 8 * 1024;
    let mut server = auto::Builder::new(TokioExecutor::new());
    server
        .http1()
        .timer(TokioTimer::new())
        // `ConnectionActivity` has separate timeouts for request heads and idle connections; hyper has only one for both.
        .header_read_timeout(None)
        // `MonitoredSocket` notices clients that have disconnected.
        .half_close(true)
        // Otherwise each connection copies a large event that all of them share.
        .writev(true)
        .max_buf_size(BUFFER_BYTES_MIN.max(limits.header_bytes_max as usize))
        .title_case_headers(true);
    server
        .http2()
        .max_header_list_size(limits.header_bytes_max)
        .max_concurrent_streams(limits.streams_max)
        .initial_stream_window_size(limits.stream_window_bytes)
        .initial_connection_window_size(limits.connection_window_bytes)
        .max_pending_accept_reset_streams(limits.pending_resets_max)
        .max_local_error_reset_streams(limits.broken_streams_max)
        .keep_alive_interval(limits.ping_after)
        .keep_alive_timeout(limits.ping_time_max);
    server
}

/// Answers a request within a tracing span, if it is sampled.
async fn dispatch_traced(
    tracer: &Tracer,
    shared: &Arc<GatewayState>,
    request: Request<Incoming>,
    connection: &Connection,
    shutdown: &Shutdown,
) -> Response<Body> {
    let parent = request.headers().get("traceparent").and_then(|parent| parent.to_str().ok());
    let Some(mut trace) = tracer.start_request_span(&span_name(&request), parent) else {
        return dispatch(shared, request, connection, shutdown).await;
    };
    let response = trace.run(dispatch(shared, request, connection, shutdown)).await;
    trace.set_http_status(response.status().as_u16());
    response
}

/// The gRPC method, or the HTTP method with the part of the path that contains no keys.
fn span_name<B>(request: &Request<B>) -> String {
    let path = request.uri().path().trim_start_matches('/');
    if grpc::is_grpc_request(request.headers()) {
        // The naming convention of OpenTelemetry.
        return Rpc::from_grpc_path(request.uri().path())
            .map_or_else(|| "unknown".to_owned(), |_| path.to_owned());
    }
    let parts_max = if path.starts_with("v3") { 3 } else { 2 };
    let parts: Vec<&str> = path.split('/').take(parts_max).collect();
    format!("{} /{}", request.method(), parts.join("/"))
}

/// Sends `response` after the body of `request`, unless that may be a stream without an end. See [`RequestBody`].
fn respond_after_body(
    shared: &GatewayState,
    request: Request<Incoming>,
    response: Response<Body>,
) -> BoxFuture<'_, Response<Body>> {
    let has_length = hyper::body::Body::size_hint(request.body()).exact().is_some();
    let upload = has_length.then(|| RequestBody::split_request(request).1);
    Box::pin(async move {
        if let Some(upload) = upload {
            upload.discard(&shared.limits).await;
        }
        response
    })
}

/// Answers a request, within its audit record if there is an audit log.
fn dispatch<'a>(
    shared: &'a Arc<GatewayState>,
    request: Request<Incoming>,
    connection: &'a Connection,
    shutdown: &'a Shutdown,
) -> BoxFuture<'a, Response<Body>> {
    let Some(record) = begin_record(shared, request.headers(), connection) else {
        return dispatch_by_protocol(shared, request, connection, shutdown);
    };
    Box::pin(async move {
        let (method, target) = (request.method().clone(), request.uri().path_and_query().cloned());
        let answer = async { dispatch_by_protocol(shared, request, connection, shutdown).await };
        let response = Arc::clone(&record).scope(answer).await;
        record_early_denial(&record, &method, target.as_ref(), &response);
        response
    })
}

fn dispatch_by_protocol<'a>(
    shared: &'a Arc<GatewayState>,
    request: Request<Incoming>,
    connection: &'a Connection,
    shutdown: &'a Shutdown,
) -> BoxFuture<'a, Response<Body>> {
    let is_grpc = request.version() == Version::HTTP_2
        && grpc::is_grpc_request(request.headers())
        && !connection.is_monitor;
    if request.headers().len() > HEADER_FIELDS_MAX {
        const TEXT: &str = "kvorum: too many header fields";
        let response = if is_grpc {
            grpc::error_response(&RpcError::new(Code::ResourceExhausted, TEXT))
        } else {
            text::error_response(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, TEXT)
        };
        return respond_after_body(shared, request, response);
    }
    if is_grpc {
        if let Err(error) = shared.cors.check_origin(&request, connection.kind()) {
            let text = error.to_string();
            record_denial(&text);
            let error = RpcError::new(Code::PermissionDenied, text);
            return respond_after_body(shared, request, grpc::error_response(&error));
        }
        let answer = move |request| match readiness::intercept(shared, &request, connection) {
            Some(response) => respond_after_body(shared, request, response),
            None => grpc::handle(shared, request, connection, shutdown),
        };
        if !readiness::is_starting(shared, connection) {
            return answer(request);
        }
        Box::pin(async move {
            shutdown
                .cancellation_token()
                .run_until_cancelled(readiness::wait(shared, &request, connection))
                .await;
            answer(request).await
        })
    } else {
        Box::pin(async move {
            let (request, mut upload) = RequestBody::split_request(request);
            let response = router::handle(shared, request, &mut upload, connection, shutdown).await;
            upload.discard(&shared.limits).await;
            response
        })
    }
}
