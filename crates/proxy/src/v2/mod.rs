//! The v2 proxy: forwards HTTP requests to the members, which it learns from their peer ports.
//!
//! INVARIANT: no request of a client reaches a member's console, which may take the proxy's certificate for a v3 user.
//! INVARIANT: only a caller on loopback or a Unix socket can act as the user of the proxy's certificate.

mod cluster;
mod probe;
mod reply;
mod timeout_stream;
mod upstream;
mod wait;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use gateway::wire;
use http::header::{self, HeaderName};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use telemetry::{Buckets, Registry};

use crate::body::{self, Body, MemoryBudget, ReadError};
use crate::drain::Endless;
use crate::members::Health;
use crate::request_body::RequestBody;
use crate::scrape::MetricsRequest;
use crate::server::{Port, Server};
use crate::v2::cluster::MemberRefresher;
pub use crate::v2::cluster::{ClusterFile, ClusterFileError};
use crate::v2::reply::ReplyBody;
use crate::v2::upstream::{ForwardError, OutgoingRequest, Upstream, UpstreamResponse};
use crate::v2::wait::ResumableWatch;

/// Headers that concern a single connection, besides those that `Connection` names.
const HOP_HEADERS: [&str; 9] = [
    "connection",
    "expect",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "te",
    "trailers",
    "transfer-encoding",
    "upgrade",
];
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// The settings of the v2 proxy.
#[derive(Debug)]
pub struct V2Proxy {
    /// Whether only `GET` is forwarded.
    pub is_readonly: bool,
    /// How long a member that has failed, and is back, is tried after the others.
    pub failure_wait: Duration,
    /// The interval at which the member list is read.
    pub refresh_interval: Duration,
    /// Time limit for connecting to a member. Zero means none, also in the next two.
    pub dial_timeout: Duration,
    /// Time limit for a write to a member that makes no progress.
    pub write_timeout: Duration,
    /// Time limit for a read from a member that makes no progress.
    pub read_timeout: Duration,
    /// TLS for the members' client URLs.
    pub client_tls: Option<Arc<tls::Client>>,
    /// TLS for their peer URLs.
    pub peer_tls: Option<Arc<tls::Client>>,
    peer_urls: Vec<String>,
    file: ClusterFile,
}

struct Handler {
    is_readonly: bool,
    upstream: Arc<Upstream>,
    budget: MemoryBudget,
    body_bytes_max: usize,
    registry: Registry,
}

impl V2Proxy {
    /// A proxy with etcd's defaults, which first asks `peer_urls` for the members, and keeps their peer URLs in `file`.
    pub fn new(peer_urls: Vec<String>, file: ClusterFile) -> Self {
        Self {
            is_readonly: false,
            failure_wait: Duration::from_secs(5),
            refresh_interval: Duration::from_secs(30),
            dial_timeout: Duration::from_secs(1),
            write_timeout: Duration::from_secs(5),
            read_timeout: Duration::ZERO,
            client_tls: None,
            peer_tls: None,
            peer_urls,
            file,
        }
    }

    /// Serves `ports`, and metrics and health on `monitors`, until the server stops.
    pub fn start(self, server: &Server, ports: Vec<Port>, monitors: Vec<Port>) -> stdx::BoxFuture<'_, ()> {
        Box::pin(async move {
            let upstream = Arc::new(Upstream::new(&self));
            let probed = Arc::clone(&upstream);
            tokio::spawn(async move {
                let upstream = Arc::clone(&probed);
                let probe = move |member| {
                    let upstream = Arc::clone(&upstream);
                    async move { probe::probe_member(&upstream, &member).await }
                };
                probed.members.run_probes(probe).await;
            });
            let mut cluster =
                MemberRefresher::new(self.peer_urls, self.peer_tls, self.file, Arc::clone(&upstream));
            cluster.refresh().await;
            tokio::spawn(cluster.run(self.refresh_interval));
            let handler = Arc::new(Handler {
                is_readonly: self.is_readonly,
                upstream,
                budget: MemoryBudget::new(),
                body_bytes_max: server.limits().body_bytes_max,
                registry: server.registry().clone(),
            });
            for port in ports {
                let (upstream, handler) = (Arc::clone(&handler.upstream), Arc::clone(&handler));
                let port = port
                    .with_users_query(Arc::new(move || Box::pin(probe::has_users(Arc::clone(&upstream)))));
                server.serve(port, move |request, address| Arc::clone(&handler).handle(request, address));
            }
            for port in monitors {
                let handler = Arc::clone(&handler);
                server.serve_metrics(port, move |request| Arc::clone(&handler).handle_metrics(request));
            }
        })
    }
}

impl Handler {
    async fn handle(
        self: Arc<Self>,
        request: Request<RequestBody>,
        address: Option<IpAddr>,
    ) -> Response<Body> {
        if let Some(error) = self.upstream.loop_detected_response(request.headers()) {
            return error;
        }
        let empty = |status| body::text_response(status, "text/plain; charset=utf-8", "");
        let mut response = match (request.method(), request.uri().path()) {
            (_, "/metrics") => {
                return MetricsRequest::new(&request).respond_with_registry(&self.registry).await;
            }
            (_, path) if wire::is_console_path(path) => body::http_error(
                StatusCode::NOT_FOUND,
                "httpproxy: the console is not served through a proxy; open /ui/ at a member",
            ),
            (method, _) if self.is_readonly && method != Method::GET => {
                body::http_error(StatusCode::NOT_IMPLEMENTED, "httpproxy: this proxy is read-only")
            }
            (&Method::OPTIONS, _) => empty(StatusCode::OK),
            (&Method::GET, "/v2/config/local/proxy") => body::json_response(
                StatusCode::OK,
                &serde_json::json!({ "endpoints": self.upstream.members.available_endpoints() }),
            ),
            (_, "/v2/config/local/proxy") => {
                let mut response = empty(StatusCode::METHOD_NOT_ALLOWED);
                response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET"));
                response
            }
            (_, path) if path.starts_with('/') => self.forward(request, address).await,
            // A member would read such a target as a URL, with another path than the one that was checked.
            _ => body::not_found_response(),
        };
        cors::ResponseHeaders::remove_from(response.headers_mut());
        response
    }

    async fn handle_metrics(self: Arc<Self>, request: Request<RequestBody>) -> Response<Body> {
        if let Some(failure) = self.upstream.loop_detected_response(request.headers()) {
            return failure;
        }
        match request.uri().path() {
            "/metrics" => MetricsRequest::new(&request).respond_with_registry(&self.registry).await,
            "/health" => {
                let mut outgoing = OutgoingRequest::get("/health");
                let earlier = request.headers().get_all(header::VIA).iter();
                outgoing.headers.extend(earlier.map(|entry| (header::VIA, entry.clone())));
                match self.upstream.send(&outgoing).await {
                    Ok(mut reply) => {
                        cors::ResponseHeaders::remove_from(reply.response.headers_mut());
                        self.relay_response(reply)
                    }
                    Err(error) => body::health_response(Err(error.to_string())),
                }
            }
            _ => body::not_found_response(),
        }
    }

    /// A response that cannot continue at another member, such as a v3 watch in JSON, breaks when its member is lost.
    fn relay_response(&self, UpstreamResponse { response, member }: UpstreamResponse) -> Response<Body> {
        let upstream = Arc::clone(&self.upstream);
        let lost = async move { upstream.wait_until_member_fails(&member, Health::NoLeader).await };
        response.map(|body| body::into_boxed_body(ReplyBody::new(body, lost)))
    }

    async fn forward(&self, request: Request<RequestBody>, address: Option<IpAddr>) -> Response<Body> {
        let (started, (head, body)) = (Instant::now(), request.into_parts());
        // Clients choose the method, so others are not labels.
        let methods = ["GET", "PUT", "POST", "DELETE", "HEAD"];
        let method = ("method", methods.into_iter().find(|name| head.method == *name).unwrap_or("other"));
        self.registry.counter("etcd_proxy_requests_total", "Requests by method.", &[method]).increment(1);
        let buffered = match self.budget.read_body(body, self.body_bytes_max).await {
            Ok(buffered) => buffered,
            // Clients know a member's answer.
            Err(ReadError::TooLarge(..)) if head.uri.path().starts_with("/v2/keys") => {
                let error = serde_json::json!({
                    "errorCode": 210, "message": "Invalid POST form", "cause": "http: POST too large", "index": 0,
                });
                return body::json_response(StatusCode::BAD_REQUEST, &error);
            }
            Err(error) => {
                let status = match error {
                    ReadError::TooLarge(..) => StatusCode::PAYLOAD_TOO_LARGE,
                    ReadError::TooMany => StatusCode::SERVICE_UNAVAILABLE,
                    ReadError::Incomplete => StatusCode::BAD_REQUEST,
                };
                return body::http_error(status, &error.to_string());
            }
        };
        let outgoing = OutgoingRequest {
            method: head.method,
            target: head.uri.path_and_query().cloned().unwrap_or(PathAndQuery::from_static("/")),
            headers: forwarded_headers(head.headers, address),
            body: buffered.bytes.clone(),
            is_from_remote: address.is_some_and(|address| !address.is_loopback()),
        };
        match self.upstream.send(&outgoing).await {
            Ok(mut reply) => {
                let (status, help) = (reply.response.status(), "Requests that a member has answered.");
                let labels = [method, ("code", status.as_str())];
                self.registry.counter("etcd_proxy_handled_total", help, &labels).increment(1);
                let (help, buckets) =
                    ("Time until the response begins.", Buckets::exponential(0.0005, 2.0, 13));
                let time =
                    self.registry.histogram("etcd_proxy_handling_duration_seconds", help, &[method], buckets);
                time.record(started.elapsed());
                remove_hop_headers(reply.response.headers_mut());
                let path = head.uri.path();
                if path.starts_with("/v3") && ["/watch", "/observe"].iter().any(|call| path.ends_with(call)) {
                    reply.response.extensions_mut().insert(Endless::Stream);
                }
                let Some(wait) = ResumableWatch::from_response(outgoing, &reply.response) else {
                    return self.relay_response(reply);
                };
                let headers = std::mem::take(reply.response.headers_mut());
                let kind = if wait.is_stream { Endless::Stream } else { Endless::UntilEvent };
                let mut response = Response::new(wait.into_response_body(Arc::clone(&self.upstream), reply));
                *response.headers_mut() = headers;
                response.extensions_mut().insert(kind);
                response
            }
            Err(error) => {
                let (status, label) = match error {
                    ForwardError::NoMembers => (StatusCode::SERVICE_UNAVAILABLE, "zero_endpoints"),
                    ForwardError::Unreachable(_) => (StatusCode::BAD_GATEWAY, "failed_sending_request"),
                    ForwardError::Unanswered(_) => (StatusCode::BAD_GATEWAY, "failed_getting_response"),
                };
                let (labels, help) =
                    ([method, ("proxying_error", label)], "Requests that no member has answered.");
                self.registry.counter("etcd_proxy_dropped_total", help, &labels).increment(1);
                body::http_error(status, &error.to_string())
            }
        }
    }
}

/// The headers of a request for the member.
fn forwarded_headers(mut headers: HeaderMap, address: Option<IpAddr>) -> HeaderMap {
    remove_hop_headers(&mut headers);
    if let Some(address) = address {
        let earlier = headers.get_all(FORWARDED_FOR).iter().filter_map(|value| value.to_str().ok());
        let all: Vec<String> = earlier.map(str::to_owned).chain([address.to_string()]).collect();
        headers.insert(FORWARDED_FOR, all.join(", ").parse().expect("all parts are visible ASCII"));
    }
    headers
}

fn remove_hop_headers(headers: &mut HeaderMap) {
    let named =
        headers.get(header::CONNECTION).and_then(|names| names.to_str().ok()).unwrap_or_default().to_owned();
    for name in named.split(',').map(str::trim).chain(HOP_HEADERS) {
        headers.remove(name);
    }
}
