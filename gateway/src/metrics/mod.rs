//! The gateway's metrics, with etcd's names. Handles are created once, so that requests do not have to look them up.

pub(crate) mod slow_log;

use std::time::Duration;

use http::HeaderValue;
use proto::Method;
use telemetry::{Buckets, Counter, Histogram, Registry};

use crate::rpc::Rpc;

/// The names of the gRPC codes, by number.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// All metrics of the gateway.
pub(crate) struct Metrics {
    calls: Vec<CallMetrics>,
    /// By path, for known methods that are not supported.
    for_unimplemented_rpc: Vec<(String, CallMetrics)>,
    received_bytes: Counter,
    sent_bytes: Counter,
    unary_versions: ApiVersionCounters,
    stream_versions: ApiVersionCounters,
    pub(crate) health_success: Counter,
    pub(crate) health_failures: Counter,
    pub(crate) v2: V2Metrics,
    pub(crate) limits: LimitMetrics,
    pub(crate) checks: HealthCheckMetrics,
}

/// The results of health checks.
pub(crate) struct HealthCheckMetrics {
    registry: Registry,
}

impl HealthCheckMetrics {
    /// Counts a check of `/livez` or `/readyz`. The metrics are looked up each time, because probes are rare.
    pub(crate) fn count_check_result(&self, kind: &str, name: &str, is_ok: bool) {
        let status = if is_ok { "success" } else { "error" };
        let help = "The result of each kind of healthcheck.";
        let labels = [("type", kind), ("name", name)];
        self.registry.gauge("etcd_server_healthcheck", help, &labels).set(f64::from(u8::from(is_ok)));
        let help = "The total number of each kind of healthcheck.";
        let labels = [("type", kind), ("name", name), ("status", status)];
        self.registry.counter("etcd_server_healthchecks_total", help, &labels).increment(1);
    }
}

/// Rejected requests and closed connections, by the limit that was exceeded.
pub(crate) struct LimitMetrics {
    pub(crate) connections: Counter,
    pub(crate) slow_head: Counter,
    pub(crate) idle: Counter,
    pub(crate) slow_body: Counter,
    pub(crate) large_body: Counter,
    pub(crate) upload_bytes: Counter,
    pub(crate) evicted: Counter,
    pub(crate) calls: Counter,
    pub(crate) response_bytes: Counter,
    pub(crate) watches: Counter,
    pub(crate) http2: Counter,
    pub(crate) client_memory: Counter,
}

impl LimitMetrics {
    fn register(registry: &Registry) -> Self {
        let counter = |limit| admission::rejection_counter(registry, limit);
        Self {
            connections: counter("connections"),
            slow_head: counter("slow-head"),
            idle: counter("idle"),
            slow_body: counter("slow-body"),
            large_body: counter("large-body"),
            upload_bytes: counter("arriving-bytes"),
            evicted: counter("gave-way"),
            calls: counter("calls"),
            response_bytes: counter("leaving-bytes"),
            watches: counter("watches"),
            http2: counter("http2"),
            client_memory: counter("client-memory"),
        }
    }
}

/// The metrics of one gRPC method.
pub(crate) struct CallMetrics {
    /// The method's name.
    pub(crate) method: String,
    seconds: Option<Histogram>,
    started: Counter,
    received: Counter,
    sent: Counter,
    handled: Vec<Counter>,
}

/// Requests by the API version that clients report. Known versions have their own counters; all others share one, so
/// that clients cannot create any number of metrics.
struct ApiVersionCounters {
    unknown: Counter,
    known: Vec<(&'static str, Counter)>,
    other: Counter,
}

/// The metrics of the v2 API.
pub(crate) struct V2Metrics {
    pub(crate) received_bytes: Counter,
    pub(crate) sent_bytes: Counter,
    methods: Vec<(&'static str, V2MethodMetrics)>,
    registry: Registry,
}

struct V2MethodMetrics {
    received: Counter,
    seconds: Histogram,
}

impl Metrics {
    /// Registers all metrics.
    pub(crate) fn register(registry: &Registry, times_by_method: bool) -> Self {
        let calls = Rpc::ALL.iter().map(|rpc| {
            let (service, method) = rpc.service_and_method();
            let known = proto::METHODS.iter().find(|known| known.service == service && known.name == method);
            let kind = known.map_or("unary", grpc_type);
            let metrics = CallMetrics::register(registry, service, method, kind);
            if times_by_method { metrics.with_histogram(registry, service, kind) } else { metrics }
        });
        let network = |name, help| registry.counter(name, help, &[]);
        // Dashboards and alerts of users may query it.
        let help = "Always 0, because no response of a JSON watch is split into several HTTP chunks.";
        drop(registry.counter("kvorum_watch_split_responses_total", help, &[]));
        Self {
            calls: calls.collect(),
            for_unimplemented_rpc: unimplemented_call_metrics(registry),
            received_bytes: network(
                "etcd_network_client_grpc_received_bytes_total",
                "The total number of bytes received from grpc clients.",
            ),
            sent_bytes: network(
                "etcd_network_client_grpc_sent_bytes_total",
                "The total number of bytes sent to grpc clients.",
            ),
            unary_versions: ApiVersionCounters::register(registry, "unary"),
            stream_versions: ApiVersionCounters::register(registry, "stream"),
            health_success: network(
                "etcd_server_health_success",
                "The total number of successful health checks",
            ),
            health_failures: network(
                "etcd_server_health_failures",
                "The total number of failed health checks",
            ),
            v2: V2Metrics::register(registry),
            limits: LimitMetrics::register(registry),
            checks: HealthCheckMetrics { registry: registry.clone() },
        }
    }

    /// The metrics of a supported call.
    pub(crate) fn for_rpc(&self, rpc: Rpc) -> &CallMetrics {
        &self.calls[rpc as usize]
    }

    /// The metrics of a known method that is not supported, by its path.
    pub(crate) fn for_unimplemented_rpc(&self, path: &str) -> Option<&CallMetrics> {
        self.for_unimplemented_rpc.iter().find(|(known, _)| known == path).map(|(_, metrics)| metrics)
    }

    /// Counts the request of a unary call. `version` is the API version that the client reports.
    pub(crate) fn count_unary_request(
        &self,
        call: &CallMetrics,
        bytes: usize,
        version: Option<&HeaderValue>,
    ) {
        self.count_received_message(call, bytes);
        self.unary_versions.counter(version).increment(1);
    }

    /// Counts the start of a streaming call. `version` is the API version that the client reports.
    pub(crate) fn count_stream_start(&self, version: Option<&HeaderValue>) {
        self.stream_versions.counter(version).increment(1);
    }

    /// Counts a received message.
    pub(crate) fn count_received_message(&self, call: &CallMetrics, bytes: usize) {
        call.received.increment(1);
        self.received_bytes.increment(bytes as u64);
    }

    /// Counts sent responses and their total size.
    pub(crate) fn count_sent_responses(&self, call: &CallMetrics, answers: u64, bytes: u64) {
        call.sent.increment(answers);
        self.sent_bytes.increment(bytes);
    }
}

fn unimplemented_call_metrics(registry: &Registry) -> Vec<(String, CallMetrics)> {
    proto::METHODS
        .iter()
        .map(|method| (format!("/{}/{}", method.service, method.name), method))
        .filter(|(path, _)| Rpc::from_grpc_path(path).is_none())
        .map(|(path, method)| {
            (path, CallMetrics::register(registry, method.service, method.name, grpc_type(method)))
        })
        .collect()
}

fn grpc_type(method: &Method) -> &'static str {
    match (method.streams_in, method.streams_out) {
        (false, false) => "unary",
        (false, true) => "server_stream",
        (true, false) => "client_stream",
        (true, true) => "bidi_stream",
    }
}

impl CallMetrics {
    fn register(registry: &Registry, service: &str, method: &str, kind: &str) -> Self {
        let labels = [("grpc_method", method), ("grpc_service", service), ("grpc_type", kind)];
        let counter = |name, help| registry.counter(name, help, &labels);
        Self {
            method: method.to_owned(),
            seconds: None,
            started: counter("grpc_server_started_total", "Total number of RPCs started on the server."),
            received: counter(
                "grpc_server_msg_received_total",
                "Total number of RPC stream messages received on the server.",
            ),
            sent: counter(
                "grpc_server_msg_sent_total",
                "Total number of gRPC stream messages sent by the server.",
            ),
            handled: CODES.iter().map(|code| handled_calls_counter(registry, code, &labels)).collect(),
        }
    }

    /// Adds a histogram of the call durations.
    fn with_histogram(mut self, registry: &Registry, service: &str, kind: &str) -> Self {
        let labels = [("grpc_method", self.method.as_str()), ("grpc_service", service), ("grpc_type", kind)];
        self.seconds = (kind == "unary").then(|| {
            registry.histogram(
                "grpc_server_handling_seconds",
                "Histogram of response latency (seconds) of gRPC that had been application-level handled by the server.",
                &labels,
                Buckets::CALLS,
            )
        });
        self
    }

    /// Records the duration of a call.
    pub(crate) fn record_duration(&self, took: Duration) {
        if let Some(seconds) = &self.seconds {
            seconds.record(took);
        }
    }

    /// Counts the start of a call. Its end is reported with [`CallMetrics::count_handled_call`].
    pub(crate) fn count_started_call(&self) {
        self.started.increment(1);
    }

    /// Counts the end of a call with the gRPC code of this number.
    pub(crate) fn count_handled_call(&self, code: usize) {
        if let Some(counter) = self.handled.get(code) {
            counter.increment(1);
        }
    }
}

fn handled_calls_counter(registry: &Registry, code: &str, labels: &[(&'static str, &str); 3]) -> Counter {
    const HELP: &str = "Total number of RPCs completed on the server, regardless of success or failure.";
    let [method, service, kind] = *labels;
    registry.counter("grpc_server_handled_total", HELP, &[("grpc_code", code), method, service, kind])
}

impl ApiVersionCounters {
    const KNOWN: [&'static str; 4] = ["3.4", "3.5", "3.6", "3.7"];

    fn register(registry: &Registry, kind: &str) -> Self {
        let counter = |version| {
            registry.counter(
                "etcd_server_client_requests_total",
                "The total number of client requests per client version.",
                &[("client_api_version", version), ("type", kind)],
            )
        };
        Self {
            unknown: counter("unknown"),
            known: Self::KNOWN.map(|version| (version, counter(version))).into(),
            other: counter("other"),
        }
    }

    fn counter(&self, version: Option<&HeaderValue>) -> &Counter {
        let Some(version) = version else { return &self.unknown };
        let known = self.known.iter().find(|(known, _)| *known == version);
        known.map_or(&self.other, |(_, counter)| counter)
    }
}

impl V2Metrics {
    const METHODS: [&'static str; 6] = ["GET", "QGET", "PUT", "POST", "DELETE", "HEAD"];

    fn register(registry: &Registry) -> Self {
        let buckets = Buckets::exponential(0.0005, 2.0, 13);
        let method = |method: &'static str| {
            let labels = [("method", method)];
            let received = registry.counter(
                "etcd_http_received_total",
                "Counter of requests received into the system (successfully parsed and authd).",
                &labels,
            );
            let seconds = registry.histogram(
                "etcd_http_successful_duration_seconds",
                "Bucketed histogram of processing time (s) of successfully handled requests (non-watches), by \
                 method (GET/PUT etc.).",
                &labels,
                buckets,
            );
            // A rate misses the failures with which a series begins.
            for status in [http::StatusCode::INTERNAL_SERVER_ERROR, http::StatusCode::INSUFFICIENT_STORAGE] {
                Self::failures(registry, method, status).increment(0);
            }
            (method, V2MethodMetrics { received, seconds })
        };
        let bytes = |name, help| registry.counter(name, help, &[]);
        Self {
            received_bytes: bytes("kvorum_v2_received_bytes_total", "Bytes of v2 keys and their parameters."),
            sent_bytes: bytes("kvorum_v2_sent_bytes_total", "Bytes of the results and events of v2 keys."),
            methods: Self::METHODS.map(method).into(),
            registry: registry.clone(),
        }
    }

    fn for_method(&self, method: &str) -> Option<&V2MethodMetrics> {
        self.methods.iter().find(|(known, _)| *known == method).map(|(_, metrics)| metrics)
    }

    /// Counts a valid request.
    pub(crate) fn count_received_request(&self, method: &str) {
        if let Some(metrics) = self.for_method(method) {
            metrics.received.increment(1);
        }
    }

    /// Records the duration of a successful request.
    pub(crate) fn record_success(&self, method: &str, seconds: f64) {
        if let Some(metrics) = self.for_method(method) {
            metrics.seconds.record(seconds);
        }
    }

    /// Counts a failed request. The metric is looked up each time, because failures are rare.
    pub(crate) fn count_failure(&self, method: &str, status: http::StatusCode) {
        Self::failures(&self.registry, method, status).increment(1);
    }

    fn failures(registry: &Registry, method: &str, status: http::StatusCode) -> Counter {
        let help = "Counter of handle failures of requests (non-watches), by method (GET/PUT etc.) and code \
                    (400, 500 etc.).";
        let labels = [("code", status.as_str()), ("method", method)];
        registry.counter("etcd_http_failed_total", help, &labels)
    }
}
