//! Counts calls with the names of Go's gRPC servers.

use http::{HeaderMap, Response};
use http_body_util::BodyExt as _;
use proto::Method;
use telemetry::Registry;

use crate::body::{self, Body};

/// The names of the status codes, by number.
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

/// A call, which counts as handled when this is dropped.
pub(super) struct CallMetricsGuard {
    registry: Registry,
    labels: [(&'static str, &'static str); 4],
}

impl CallMetricsGuard {
    pub(super) fn begin(registry: &Registry, method: &Method) -> Self {
        let kind = match (method.streams_in, method.streams_out) {
            (false, false) => "unary",
            (false, true) => "server_stream",
            (true, _) => "bidi_stream",
        };
        let labels = [
            ("grpc_code", "Canceled"),
            ("grpc_method", method.name),
            ("grpc_service", method.service),
            ("grpc_type", kind),
        ];
        registry.counter("grpc_server_started_total", "Calls that have begun.", &labels[1..]).increment(1);
        Self { registry: registry.clone(), labels }
    }

    pub(super) fn finish(mut self, response: Response<Body>) -> Response<Body> {
        self.record_status(response.headers());
        response.map(|body| {
            body::into_boxed_body(body.map_frame(move |frame| {
                if let Some(trailers) = frame.trailers_ref() {
                    self.record_status(trailers);
                }
                frame
            }))
        })
    }

    fn record_status(&mut self, headers: &HeaderMap) {
        let code =
            headers.get(gateway::wire::STATUS).and_then(|code| code.to_str().ok()?.parse::<usize>().ok());
        if let Some(name) = code.and_then(|code| CODES.get(code)) {
            self.labels[0].1 = name;
        }
    }
}

impl Drop for CallMetricsGuard {
    fn drop(&mut self) {
        self.registry
            .counter("grpc_server_handled_total", "Calls that have ended.", &self.labels)
            .increment(1);
    }
}
