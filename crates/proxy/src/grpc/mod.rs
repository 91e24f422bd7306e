//! The gRPC proxy. Watches are shared (`watch`), and the member list names proxies (`member_list`). All other calls are
//! forwarded with the caller's own metadata, and decoded only for a namespace.

mod keep_alive;
mod leader_stream;
mod member_list;
mod metrics;
mod namespace;
mod pool;
mod probe;
mod relay;
mod response_body;
mod upstream;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use api::Code;
use bytes::Bytes;
use gateway::wire::{Encoding, PREFIX_BYTES, Reader, RpcError};
use http::{HeaderMap, Request, Response, StatusCode};
use proto::{Method, etcdserverpb as pb};
use telemetry::Registry;

use crate::body::{self, Body, MemoryBudget, ReadError};
use crate::discovery::{Endpoints, EndpointsError};
use crate::drain::Endless;
use crate::grpc::member_list::ProxyRegistry;
pub use crate::grpc::member_list::Registration;
use crate::grpc::metrics::CallMetricsGuard;
use crate::grpc::namespace::Namespace;
use crate::grpc::relay::RelayBody;
use crate::grpc::upstream::Upstream;
use crate::grpc::watch::Hub;
use crate::loop_detection::LOOP_ERROR;
use crate::members::Health;
use crate::request_body::RequestBody;
use crate::scrape::MetricsRequest;
use crate::server::{Port, Server};

/// Time limit for a member's answer to `/health` or `/metrics`.
const HTTP_TIME_MAX: Duration = Duration::from_secs(5);
/// Maximum size of a member's metrics.
const METRICS_BYTES_MAX: usize = 16 << 20;

/// The settings of the gRPC proxy.
#[derive(Debug)]
pub struct GrpcProxy {
    /// TLS, timeouts and message limits for the members. Its endpoints and credentials are not used.
    pub client: client::Config,
    /// Whether `client` has a certificate, which members must then be told not to take for a user.
    pub has_certificate: bool,
    /// Whether connections to members are also pinged while they have no calls.
    pub pings_when_idle: bool,
    /// The interval at which the endpoints are replaced by the client URLs in the member list.
    pub sync_interval: Option<Duration>,
    /// The prefix of all keys; may be empty.
    pub namespace: String,
    /// The name and the URL by which the member list names this proxy. Without them, it names the members.
    pub advertised: Option<(String, String)>,
    /// Where the proxies that the member list names are registered.
    pub registration: Option<Registration>,
    endpoints: Endpoints,
}

struct Handler {
    upstream: Arc<Upstream>,
    hub: Arc<Hub>,
    namespace: Option<Namespace>,
    proxies: Option<Arc<ProxyRegistry>>,
    budget: MemoryBudget,
    registry: Registry,
}

impl GrpcProxy {
    /// A proxy without a namespace and without TLS.
    pub fn new(endpoints: Endpoints) -> Self {
        Self {
            client: client::Config::default(),
            has_certificate: false,
            pings_when_idle: false,
            sync_interval: None,
            namespace: String::new(),
            advertised: None,
            registration: None,
            endpoints,
        }
    }

    /// Serves `port`, and metrics and health also on `monitor`, until the server stops.
    pub fn start(
        self,
        server: &Server,
        port: Port,
        monitor: Option<Port>,
    ) -> stdx::BoxFuture<'_, Result<(), EndpointsError>> {
        Box::pin(async move {
            let upstream =
                Upstream::new(self.client, self.has_certificate, self.pings_when_idle, server.limits());
            let upstream = Arc::new(upstream);
            upstream.members.set_endpoints(self.endpoints.resolve_and_validate().await?);
            let monitored = Arc::clone(&upstream);
            tokio::spawn(async move {
                let upstream = Arc::clone(&monitored);
                let probe = move |member| {
                    let upstream = Arc::clone(&upstream);
                    async move { probe::probe_member(&upstream, &member).await }
                };
                monitored.members.run_probes(probe).await;
            });
            let followed = Arc::clone(&upstream);
            tokio::spawn(async move {
                match self.sync_interval {
                    Some(interval) => member_list::sync_endpoints(&followed, &self.endpoints, interval).await,
                    None => self.endpoints.refresh_loop(&followed.members).await,
                }
            });
            let proxies = self.advertised.map(|(name, url)| {
                ProxyRegistry::start(Arc::clone(&upstream), name, url, &self.namespace, self.registration)
            });
            let namespace = Namespace::new(self.namespace);
            let handler = Arc::new(Handler {
                hub: Arc::new(Hub::new(Arc::clone(&upstream), namespace.clone(), server)),
                upstream,
                namespace,
                proxies,
                budget: MemoryBudget::new(),
                registry: server.registry().clone(),
            });
            if let Some(monitor) = monitor {
                let handler = Arc::clone(&handler);
                server.serve_metrics(monitor, move |request| Arc::clone(&handler).handle_http(request));
            }
            server.serve(port, move |request, _| Arc::clone(&handler).handle(request));
            Ok(())
        })
    }
}

impl Handler {
    async fn handle(self: Arc<Self>, request: Request<RequestBody>) -> Response<Body> {
        let path = request.uri().path();
        if self.upstream.via.is_in_headers(request.headers()) {
            return body::unavailable_response(request.headers(), LOOP_ERROR.to_owned());
        }
        if !body::is_grpc(request.headers()) {
            return self.handle_http(request).await;
        }
        // A method that is not known could not be kept within the namespace.
        let Some(method) = upstream::find_method(path) else {
            return body::grpc_error(&RpcError::new(Code::Unimplemented, format!("unknown method {path}")));
        };
        let measured = CallMetricsGuard::begin(&self.registry, method);
        let mut response =
            self.forward_call(method, request).await.unwrap_or_else(|error| body::grpc_error(&error));
        if method.streams_in || matches!(method.name, "Observe" | "Watch") {
            response.extensions_mut().insert(Endless::Stream);
        }
        measured.finish(response)
    }

    async fn forward_call(
        &self,
        method: &'static Method,
        request: Request<RequestBody>,
    ) -> Result<Response<Body>, RpcError> {
        let (head, requests) = request.into_parts();
        let mut headers = head.headers;
        let encoding = Encoding::from_header(headers.get("grpc-encoding"));
        let client::Config { request_bytes_max, reply_bytes_max, .. } = self.upstream.config;
        if (method.service, method.name) == ("etcdserverpb.Watch", "Watch") {
            let reader = Reader::new(request_bytes_max, encoding);
            return Ok(body::grpc_response(body::into_boxed_body(watch::ClientStream::new(
                &self.hub, &headers, requests, reader,
            ))));
        }
        if method.name == "LeaseKeepAlive" {
            remove_encoding_headers(&mut headers);
            let reader = Reader::new(request_bytes_max, encoding);
            return Ok(keep_alive::forward_keep_alive(
                Arc::clone(&self.upstream),
                method,
                headers,
                requests,
                reader,
            ));
        }
        if method.streams_in {
            let reply =
                self.upstream.forward_stream(method, &headers, body::into_boxed_body(requests)).await?;
            return Ok(RelayBody::pass_through(reply));
        }
        let buffered = self.budget.read_body(requests, request_bytes_max.saturating_add(PREFIX_BYTES)).await;
        // Clients know these errors by their texts.
        let buffered = buffered.map_err(|error| match error {
            ReadError::Incomplete => RpcError::new(Code::Canceled, error.to_string()),
            ReadError::TooMany => {
                RpcError::new(Code::ResourceExhausted, api::ApiError::TooManyRequests.text())
            }
            ReadError::TooLarge(_, beginning) => {
                let [_, length @ ..] = beginning;
                too_large_error(u32::from_be_bytes(length) as usize, request_bytes_max)
            }
        })?;
        let mut reader = Reader::new(request_bytes_max, encoding);
        reader.push(buffered.bytes.clone());
        let mut message = reader
            .next()
            .map_err(|error| match error.code {
                // It has grown by its decompression.
                Code::ResourceExhausted => {
                    too_large_error(request_bytes_max.saturating_add(1), request_bytes_max)
                }
                _ => error,
            })?
            .ok_or_else(|| RpcError::new(Code::Internal, "grpc: no request message"))?;
        if let Some(directory) = self.proxies.as_ref().filter(|_| method.name == "MemberList") {
            return Ok(relay::unary_response(&directory.members().await));
        }
        let mut rewrite = None;
        if let Some(namespace) = &self.namespace {
            (message, rewrite) = namespace.prefix_request(method, message)?;
        }
        remove_encoding_headers(&mut headers);
        let reply = self.upstream.forward_unary(method, &headers, &message).await?;
        Ok(RelayBody::limit_and_rewrite(reply, reply_bytes_max, rewrite))
    }

    async fn handle_http(self: Arc<Self>, request: Request<RequestBody>) -> Response<Body> {
        let scrape = MetricsRequest::new(&request);
        match request.uri().path() {
            "/health" | "/proxy/health" => body::health_response(self.check_health().await),
            "/proxy/metrics" => scrape.respond_with_registry(&self.registry).await,
            // As in etcd, these are the metrics of a member.
            "/metrics" => {
                let mut members = self.upstream.members.in_failover_order();
                // Until its first probe, an endpoint may be this proxy.
                members.retain(|member| member.health() != Health::Unknown);
                // Always the same member, as long as it answers.
                members.sort_by_key(|member| member.endpoint().to_string());
                let endpoints = members.iter().map(|member| member.endpoint().clone()).collect();
                let (config, reply_bytes_max) = (self.upstream.config.clone(), METRICS_BYTES_MAX);
                let client = client::Client::new(client::Config { endpoints, reply_bytes_max, ..config });
                match client.http_get("/metrics", None, Some(HTTP_TIME_MAX)).await {
                    Ok(page) if page.status == 200 => scrape.respond_with_page(page.body).await,
                    Ok(page) => body::text_response(StatusCode::BAD_GATEWAY, "text/plain", page.body),
                    Err(error) => body::http_error(StatusCode::BAD_GATEWAY, &error.to_string()),
                }
            }
            _ => body::not_found_response(),
        }
    }

    /// Healthy means that a linearizable read is answered, if only by a refusal of the anonymous caller.
    async fn check_health(&self) -> Result<(), String> {
        let read = pb::RangeRequest { key: Bytes::from_static(b"a"), count_only: true, ..Default::default() };
        match self.upstream.call(&read, HTTP_TIME_MAX).await {
            Err(error) if !matches!(error.code, Code::InvalidArgument | Code::PermissionDenied) => {
                Err(format!("GET ERROR:{}", error.text))
            }
            _ => Ok(()),
        }
    }
}

/// The requests are not compressed any more, and the responses must be readable.
fn remove_encoding_headers(headers: &mut HeaderMap) {
    for name in ["grpc-encoding", "grpc-accept-encoding", "content-length"] {
        headers.remove(name);
    }
}

/// The error of etcd's proxy, which is grpc-go's. After it, kube-apiserver stores an object without its managed fields.
fn too_large_error(bytes: usize, bytes_max: usize) -> RpcError {
    RpcError::new(
        Code::ResourceExhausted,
        format!("trying to send message larger than max ({bytes} vs. {bytes_max})"),
    )
}
