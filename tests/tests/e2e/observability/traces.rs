//! Traces of requests at a collector: spans are nested, only sampled requests are exported, and an unavailable
//! collector does no harm.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::{Cluster, ServerBinary, client, http1, until};
use anyhow::{Context, ensure};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::trace::v1::Span;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

/// Timeout for the arrival of spans.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The trace id of the sampled request.
const TRACE_ID: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const PARENT_ID: &str = "00f067aa0ba902b7";

/// A collector that stores the spans it receives.
#[derive(Clone, Default)]
struct FakeOtlpCollector {
    exports: Arc<Mutex<Vec<ExportTraceServiceRequest>>>,
}

#[tonic::async_trait]
impl TraceService for FakeOtlpCollector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.exports.lock().expect("nobody panics").push(request.into_inner());
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl FakeOtlpCollector {
    fn serve(&self) -> anyhow::Result<SocketAddr> {
        let service = TraceServiceServer::new(self.clone());
        client::runtime().block_on(async {
            let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
            let address = listener.local_addr()?;
            let server = tonic::transport::Server::builder().add_service(service);
            tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
            Ok(address)
        })
    }

    fn spans(&self) -> Vec<Span> {
        let response = self.exports.lock().expect("nobody panics");
        let resources = response.iter().flat_map(|request| &request.resource_spans);
        resources.flat_map(|resource| &resource.scope_spans).flat_map(|scope| &scope.spans).cloned().collect()
    }

    /// The resource attributes of the exporter.
    fn resource_attributes(&self) -> String {
        let response = self.exports.lock().expect("nobody panics");
        response.first().map_or_default(|request| format!("{:?}", request.resource_spans))
    }

    /// Waits for the span with this name.
    fn wait_for_span(&self, name: &str) -> anyhow::Result<Span> {
        let found = until(TIMEOUT, || self.spans().into_iter().find(|span| span.name == name));
        found.with_context(|| {
            let names: Vec<String> = self.spans().into_iter().map(|span| span.name).collect();
            format!("no span {name:?} among {names:?}")
        })
    }
}

fn put_with_optional_traceparent(address: SocketAddr, traced: bool) -> anyhow::Result<()> {
    let parent = ("traceparent".to_owned(), format!("00-{TRACE_ID}-{PARENT_ID}-01"));
    let headers = if traced { vec![parent] } else { Vec::new() };
    let body = br#"{"key":"c2VjcmV0","value":"c2VjcmV0"}"#;
    let request = http1::encode_request("POST", "/v3/kv/put", &headers, Some(body));
    let reply = http1::send_on_new_connection(address, &request, TIMEOUT)?;
    ensure!(reply.status == 200, "{}", reply.body_text());
    Ok(())
}

fn encode_hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

fn is_nested_span(inner: &Span, outer: &Span) -> bool {
    inner.start_time_unix_nano >= outer.start_time_unix_nano
        && inner.end_time_unix_nano <= outer.end_time_unix_nano
}

#[test]
fn traced_request_exports_a_span_per_stage() -> anyhow::Result<()> {
    let collector = FakeOtlpCollector::default();
    let address = collector.serve()?;
    let mut cluster =
        Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_flags(&[
            "--experimental-enable-distributed-tracing=true",
            "--experimental-distributed-tracing-service-name=shop",
            "--experimental-distributed-tracing-instance-id=one",
            &format!("--experimental-distributed-tracing-address={address}"),
        ]))?;
    let delay = ("OTEL_BSP_SCHEDULE_DELAY".to_owned(), "50".to_owned());
    cluster.member_mut(0).setup.environment.push(delay);
    cluster.start_all()?;
    // With etcd's default sampling rate, a request without a trace id is not exported.
    put_with_optional_traceparent(cluster.member(0).address(), false)?;
    put_with_optional_traceparent(cluster.member(0).address(), true)?;
    let root = collector.wait_for_span("POST /v3/kv/put")?;
    let consensus = collector.wait_for_span("consensus")?;
    let (log, apply) = (collector.wait_for_span("log")?, collector.wait_for_span("apply")?);
    ensure!(
        encode_hex(&root.trace_id) == TRACE_ID && encode_hex(&root.parent_span_id) == PARENT_ID,
        "{root:?}"
    );
    for span in [&consensus, &log, &apply] {
        ensure!(encode_hex(&span.trace_id) == TRACE_ID, "{span:?}");
        ensure!(is_nested_span(span, &root), "{span:?} is not within {root:?}");
    }
    ensure!(consensus.parent_span_id == root.span_id && apply.parent_span_id == root.span_id, "{apply:?}");
    ensure!(log.parent_span_id == consensus.span_id && is_nested_span(&log, &consensus), "{log:?}");
    ensure!(apply.start_time_unix_nano >= consensus.end_time_unix_nano, "{apply:?}");
    let spans = collector.spans();
    ensure!(
        spans.iter().all(|span| encode_hex(&span.trace_id) == TRACE_ID),
        "a span of another request: {spans:?}"
    );
    let resource = collector.resource_attributes();
    for word in ["shop", "service.instance.id", "one"] {
        ensure!(resource.contains(word), "no {word} in {resource}");
    }
    ensure!(!format!("{spans:?}").contains("secret"), "a span contains a key");
    cluster.mark_passed()
}

#[test]
fn otel_variables_enable_tracing_and_dead_collector_is_harmless() -> anyhow::Result<()> {
    let collector = FakeOtlpCollector::default();
    let address = collector.serve()?;
    let away = SocketAddr::from((Ipv4Addr::LOCALHOST, ::tests::free_port()?));
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    let variables = |address: SocketAddr| {
        let endpoint = ("OTEL_EXPORTER_OTLP_ENDPOINT".to_owned(), format!("http://{address}"));
        vec![endpoint, ("OTEL_BSP_SCHEDULE_DELAY".to_owned(), "50".to_owned())]
    };
    cluster.member_mut(0).setup.environment = variables(away);
    cluster.start_all()?;
    for _ in 0..20 {
        put_with_optional_traceparent(cluster.member(0).address(), false)?;
    }
    cluster.member_mut(0).terminate()?;
    cluster.member_mut(0).setup.environment = variables(address);
    cluster.restart(0)?;
    cluster.member(0).client()?.put("a", "b")?;
    // Everything is sampled, unless OTEL_TRACES_SAMPLER says otherwise.
    collector.wait_for_span("etcdserverpb.KV/Put")?;
    ensure!(collector.resource_attributes().contains("kvorum"), "{}", collector.resource_attributes());
    cluster.mark_passed()
}
