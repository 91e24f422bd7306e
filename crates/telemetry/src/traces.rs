//! Traces: exports spans of sampled requests over OTLP.
//!
//! A request that is not sampled costs only the check of a flag. Requests never wait for the collector: the queue is
//! bounded, and spans that do not fit are dropped.
//!
//! Spans never contain keys, values or user names.
//!
//! The OpenTelemetry library reads the `OTEL_*` variables itself. The settings here override them.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use opentelemetry::trace::{
    Span as _, SpanContext, SpanId, SpanKind, TraceContextExt as _, TraceFlags, TraceId, TraceState,
    Tracer as _, TracerProvider as _,
};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{BatchSpanProcessor, Sampler, SdkTracer, SdkTracerProvider, Span};

/// Time limit for sending the remaining spans when the member stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

tokio::task_local! {
    /// The trace of the request that this task handles.
    static CURRENT: Trace;
}

/// The settings for traces. `OTEL_*` variables apply where a value is `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TraceSettings {
    /// The URL of the collector.
    pub endpoint: Option<String>,
    /// The service name in spans.
    pub service: Option<String>,
    /// The instance ID in spans.
    pub instance: Option<String>,
    /// The number of requests per million to trace. A request is always traced if its `traceparent` header says so.
    pub per_million: Option<u64>,
}

/// Why traces cannot be sent.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot send traces: {0}; set --distributed-tracing-address to HOST:PORT, or OTEL_EXPORTER_OTLP_ENDPOINT to \
     http://HOST:PORT"
)]
pub struct TraceError(String);

/// A connection to a collector. Clones share it.
#[derive(Clone)]
pub struct Tracer(Arc<TracerState>);

struct TracerState {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
}

impl fmt::Debug for Tracer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tracer")
    }
}

impl Tracer {
    /// Starts the exporter. The collector may start later. Must be called in the runtime that will run the connection.
    pub fn start(settings: &TraceSettings) -> Result<Self, TraceError> {
        let failed = |error: &dyn fmt::Display| TraceError(error.to_string());
        let mut exporter = SpanExporter::builder().with_tonic();
        if let Some(endpoint) = &settings.endpoint {
            exporter = exporter.with_endpoint(endpoint);
        }
        let exporter = exporter.build().map_err(|error| failed(&error))?;
        let mut resource = Resource::builder();
        if let Some(service) = &settings.service {
            resource = resource.with_service_name(service.clone());
        }
        if let Some(instance) = &settings.instance {
            resource = resource.with_attribute(KeyValue::new("service.instance.id", instance.clone()));
        }
        // At most 2,048 spans are queued, or `OTEL_BSP_MAX_QUEUE_SIZE`. Further ones are dropped.
        let mut provider = SdkTracerProvider::builder()
            .with_span_processor(BatchSpanProcessor::builder(exporter).build())
            .with_resource(resource.build());
        if let Some(per_million) = settings.per_million {
            let share = per_million.min(1_000_000) as f64 / 1e6;
            let sampler = Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(share)));
            provider = provider.with_sampler(sampler);
        }
        let provider = provider.build();
        let tracer = provider.tracer("kvorum");
        Ok(Self(Arc::new(TracerState { provider, tracer })))
    }

    /// Starts the span of a request, or returns `None` if it is not sampled. `parent` is the `traceparent` header.
    pub fn start_request_span(&self, name: &str, parent: Option<&str>) -> Option<RequestSpan> {
        let mut context = Context::new();
        if let Some(parent) = parent.and_then(parse_traceparent) {
            context = context.with_remote_span_context(parent);
        }
        let builder = self.0.tracer.span_builder(name.to_owned()).with_kind(SpanKind::Server);
        let span = self.0.tracer.build_with_context(builder, &context);
        if !span.span_context().is_sampled() {
            return None;
        }
        let trace = Trace {
            tracer: self.0.tracer.clone(),
            parent: span.span_context().clone(),
            anchor: (Instant::now(), SystemTime::now()),
        };
        Some(RequestSpan { span, trace })
    }

    /// Sends the remaining spans within a time limit. Blocks, so it must not be called on a runtime's thread.
    pub fn stop(&self) {
        // The library has already logged the error.
        let _ = self.0.provider.shutdown_with_timeout(SHUTDOWN_TIMEOUT);
    }
}

/// The span of a running request. It ends when this value is dropped.
pub struct RequestSpan {
    span: Span,
    trace: Trace,
}

impl RequestSpan {
    /// Runs a future that can get the trace from [`current_trace`].
    pub async fn run<F: Future>(&self, work: F) -> F::Output {
        CURRENT.scope(self.trace.clone(), work).await
    }

    /// Records the HTTP status of the response.
    pub fn set_http_status(&mut self, status: u16) {
        self.span.set_attribute(KeyValue::new("http.response.status_code", i64::from(status)));
    }
}

/// A parent span for other spans. Clones refer to the same span.
#[derive(Clone)]
pub struct Trace {
    tracer: SdkTracer,
    parent: SpanContext,
    /// The same moment on both clocks.
    anchor: (Instant, SystemTime),
}

impl fmt::Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Trace({})", self.parent.trace_id())
    }
}

impl Trace {
    /// Records a finished child span, which can have children itself.
    #[allow(
        clippy::must_use_candidate,
        clippy::return_self_not_must_use,
        reason = "most spans have no child spans"
    )]
    pub fn span(&self, name: &'static str, from: Instant, to: Instant) -> Self {
        let context = Context::new().with_remote_span_context(self.parent.clone());
        let builder = self
            .tracer
            .span_builder(name)
            .with_kind(SpanKind::Internal)
            .with_start_time(self.to_wall_time(from));
        let mut span = self.tracer.build_with_context(builder, &context);
        let parent = span.span_context().clone();
        span.end_with_timestamp(self.to_wall_time(to));
        Self { parent, ..self.clone() }
    }

    fn to_wall_time(&self, moment: Instant) -> SystemTime {
        let (instant, time) = self.anchor;
        match moment.checked_duration_since(instant) {
            Some(later) => time + later,
            None => time - (instant - moment),
        }
    }
}

/// The trace of the request that this task handles, if there is one.
pub fn current_trace() -> Option<Trace> {
    CURRENT.try_with(Trace::clone).ok()
}

/// Parses the W3C `traceparent` header: `00-<trace>-<span>-<flags>`.
fn parse_traceparent(header: &str) -> Option<SpanContext> {
    let mut parts = header.split('-');
    let (version, trace, span, flags) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
    if version.len() != 2 || version == "ff" || trace.len() != 32 || span.len() != 16 || flags.len() != 2 {
        return None;
    }
    let flags = TraceFlags::new(u8::from_str_radix(flags, 16).ok()?);
    let (trace, span) = (TraceId::from_hex(trace).ok()?, SpanId::from_hex(span).ok()?);
    let context = SpanContext::new(trace, span, flags, true, TraceState::default());
    context.is_valid().then_some(context)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_traceparent_is_ignored() {
        let good = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        assert!(parse_traceparent(good).is_some_and(|context| context.is_sampled()));
        assert!(parse_traceparent(&good.replace("-01", "-00")).is_some_and(|context| !context.is_sampled()));
        for bad in [
            "",
            "00",
            "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-zz",
            "00-4bf92f3577b34da6a3ce929d0e0e473-00f067aa0ba902b7-01",
            "00-\u{e9}bf92f3577b34da6a3ce929d0e0e473-00f067aa0ba902b7-01",
        ] {
            assert!(parse_traceparent(bad).is_none(), "{bad}");
        }
    }

    #[test]
    fn current_trace_is_none_outside_request() {
        assert!(current_trace().is_none());
    }
}
