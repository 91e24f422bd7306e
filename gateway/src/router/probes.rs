//! The plain HTTP endpoints: version, health, metrics, and the descriptions of the JSON API.

use std::sync::{Arc, LazyLock};

use api::{ApiError, Caller, Consistency, HealthError, Member, Reply, Status};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use telemetry::Scrape;
use tracing::{error, warn};
use types::{AlarmKind, MemberCondition, MemberState};

use crate::body::text::{JSON, TEXT_PLAIN};
use crate::body::{Body, text};
use crate::codec::metadata::Metadata;
use crate::context::{Connection, GatewayState};
use crate::json::openapi;
use crate::router::expvar;
use crate::v2::form::Form;

const HEALTHY: &str = r#"{"health":"true","reason":""}"#;

/// Answers a request whose path belongs to no API.
pub(crate) async fn handle(
    shared: &GatewayState,
    path: &str,
    request: &Request<()>,
    connection: &Connection,
) -> Response<Body> {
    let Some(endpoint) = MonitoringEndpoint::find(path) else { return text::not_found() };
    if request.method() != Method::GET && !matches!(endpoint, MonitoringEndpoint::Metrics) {
        return text::method_not_allowed("GET");
    }
    let query = Form::from_query(request.uri());
    match endpoint {
        MonitoringEndpoint::Metrics => {
            shared.monitored.as_ref().unwrap_or(&shared.scheduler).update_metrics();
            let member = Arc::clone(&shared.member);
            Box::pin(metrics_response(Scrape::new(request.headers()), move || member.metrics())).await
        }
        MonitoringEndpoint::Version => version_response(),
        MonitoringEndpoint::DebugVars => expvar::handle(shared.member.as_ref()),
        MonitoringEndpoint::Health => {
            let lists_peers = query.get_first("peers").is_some_and(|value| value == "true")
                && may_list_members(shared, request, connection).await;
            health_response(shared, &query, lists_peers).await
        }
        MonitoringEndpoint::ApiSpec(spec) => text::ok_response(JSON, Bytes::clone(spec)),
        MonitoringEndpoint::Probe(probe) => probe.handle(shared, &query).await,
    }
}

/// Whether this is a scrape that arrives before the member exists.
pub(crate) fn is_scrape_while_starting(shared: &GatewayState, request: &Request<()>) -> bool {
    shared.member.0.get().is_none()
        && matches!(MonitoringEndpoint::find(request.uri().path()), Some(MonitoringEndpoint::Metrics))
}

/// Answers such a scrape with the metrics that are already registered.
pub(crate) async fn handle_scrape_while_starting(
    shared: &GatewayState,
    request: &Request<()>,
) -> Response<Body> {
    let registry = shared.registry.clone();
    metrics_response(Scrape::new(request.headers()), move || registry.render()).await
}

/// Answers other requests before the member exists. The process is alive, so no liveness probe fails: a restart would only
/// begin a long conversion or replay again. Older manifests use `/health?serializable=true` for that.
pub(crate) fn handle_while_starting<B>(shared: &GatewayState, request: &Request<B>) -> Response<Body> {
    let condition = shared.condition().unwrap_or_default();
    match MonitoringEndpoint::find(request.uri().path()) {
        Some(MonitoringEndpoint::Probe(ProbeRequest { kind: "livez", .. })) => {
            text::ok_response(TEXT_PLAIN, "ok\n")
        }
        Some(MonitoringEndpoint::Health) if is_serializable(&Form::from_query(request.uri())) => {
            text::ok_response(TEXT_PLAIN, HEALTHY)
        }
        Some(MonitoringEndpoint::Health) => {
            let reason = if condition.state == MemberState::Fenced { "FENCED" } else { "STARTING" };
            text::error_response(StatusCode::SERVICE_UNAVAILABLE, &health_body(shared, reason, false))
        }
        _ => super::rejection::not_serving(request, &condition),
    }
}

/// Whether a member answers at this path before it serves.
pub(crate) fn is_probe(path: &str) -> bool {
    use MonitoringEndpoint::{Health, Metrics, Probe};
    matches!(MonitoringEndpoint::find(path), Some(Metrics | Health | Probe(_)))
}

/// etcd's fields, and the state of a member that has something to say. Without a `reason`, it is healthy.
fn health_body(shared: &GatewayState, reason: &str, lists_peers: bool) -> String {
    let mut body = serde_json::json!({"health": reason.is_empty().to_string(), "reason": reason});
    let is_shown = |condition: &MemberCondition| {
        !condition.reason.is_empty() && reason.is_empty() == (condition.state == MemberState::Serving)
    };
    if let Some(condition) = shared.condition().filter(is_shown) {
        body["state"] = condition.state.name().into();
        body["detail"] = condition.reason.into();
        body["next_step"] = condition.next_step.name().into();
    }
    if lists_peers {
        body["peer_failures"] = shared.condition().unwrap_or_default().peer_failures.into();
    }
    body.to_string()
}

/// Whether the JSON API would give this caller the member list. As there, a certificate is no user, because it may be a proxy's.
async fn may_list_members(shared: &GatewayState, request: &Request<()>, connection: &Connection) -> bool {
    let Ok(metadata) = Metadata::from_json(request.headers()) else { return false };
    let caller = metadata.caller(None, connection.address);
    !connection.is_monitor && shared.member.members(&caller, Consistency::Serializable).await.is_ok()
}

fn is_serializable(query: &Form) -> bool {
    query.get_first("serializable").is_some_and(|value| value == "true")
}

#[derive(Clone, Copy)]
enum MonitoringEndpoint {
    Metrics,
    Version,
    DebugVars,
    Health,
    ApiSpec(&'static LazyLock<Bytes>),
    Probe(ProbeRequest),
}

impl MonitoringEndpoint {
    fn find(path: &str) -> Option<Self> {
        Some(match path {
            "/metrics" => Self::Metrics,
            "/version" => Self::Version,
            "/debug/vars" => Self::DebugVars,
            "/health" => Self::Health,
            "/openapi.json" => Self::ApiSpec(&openapi::OPENAPI),
            "/swagger.json" => Self::ApiSpec(&openapi::SWAGGER),
            _ => return ProbeRequest::find(path).map(Self::Probe),
        })
    }
}

async fn metrics_response(
    scrape: Scrape,
    render: impl FnOnce() -> String + Send + 'static,
) -> Response<Body> {
    let response = scrape.respond("text/plain; version=0.0.4; charset=utf-8", || render().into_bytes());
    response.await.map(Body::from_bytes)
}

fn version_response() -> Response<Body> {
    let (server, cluster, storage) = (api::version::SERVER, api::version::CLUSTER, api::version::STORAGE);
    let body = format!(r#"{{"etcdserver":"{server}","etcdcluster":"{cluster}","storage":"{storage}"}}"#);
    text::ok_response(JSON, body)
}

/// `/health`: checks the alarms that the query does not exclude, then the member itself.
async fn health_response(shared: &GatewayState, query: &Form, lists_peers: bool) -> Response<Body> {
    let consistency =
        if is_serializable(query) { Consistency::Serializable } else { Consistency::Linearizable };
    let result = match first_active_alarm(shared.member.as_ref(), query).await {
        Some(reason) => Err(reason),
        None => shared.member.health(consistency).await.map_err(|error| match error {
            HealthError::NoLeader => "RAFT NO LEADER".to_owned(),
            HealthError::Read(error) => format!("RANGE ERROR:{error}"),
            HealthError::NotServing(reason) => reason,
        }),
    };
    match result {
        Ok(()) => {
            shared.metrics.health_success.increment(1);
            text::ok_response(TEXT_PLAIN, health_body(shared, "", lists_peers))
        }
        Err(reason) => {
            shared.metrics.health_failures.increment(1);
            let body = health_body(shared, &reason, lists_peers);
            warn!({ "output" } = body, { "status-code" } = 503, "/health error");
            text::error_response(StatusCode::SERVICE_UNAVAILABLE, &body)
        }
    }
}

/// The first active alarm that is not excluded, in the format of `/health`.
async fn first_active_alarm(member: &dyn Member, query: &Form) -> Option<String> {
    let status = member.status(Caller::PUBLIC).await.ok()?;
    let mut raised = member_alarms(&status).map(|alarm| alarm.to_string());
    raised
        .find(|alarm| !query.get_all("exclude").any(|excluded| excluded == alarm.as_str()))
        .map(|alarm| format!("ALARM {alarm}"))
}

/// The alarms that concern a member. Unlike in etcd, a CORRUPT alarm takes only the named member out of service. If all of them
/// were unhealthy, Kubernetes would send the clients to none.
fn member_alarms(status: &Reply<Status>) -> impl Iterator<Item = AlarmKind> {
    let alarms = status.body.alarms.iter();
    alarms
        .filter(|alarm| alarm.kind != AlarmKind::Corrupt || alarm.member == status.header.member)
        .map(|alarm| alarm.kind)
}

/// A request to `/livez` or `/readyz`, or to one of their checks.
#[derive(Clone, Copy)]
struct ProbeRequest {
    kind: &'static str,
    checks: &'static [HealthCheck],
    runs_all: bool,
}

/// A check of `/livez` and `/readyz`.
#[derive(Clone, Copy)]
enum HealthCheck {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

/// The checks of `/livez`. If one fails, the process should be restarted.
const LIVEZ_CHECKS: &[HealthCheck] = &[HealthCheck::SerializableRead];
/// The checks of `/readyz`. If one fails, clients should use another member. etcd's order is arbitrary.
const READYZ_CHECKS: &[HealthCheck] = &[
    HealthCheck::DataCorruption,
    HealthCheck::SerializableRead,
    HealthCheck::LinearizableRead,
    HealthCheck::NonLearner,
];

impl HealthCheck {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }

    async fn run(self, member: &dyn Member) -> Result<(), String> {
        let read = async |consistency| {
            // `/health` has different texts for some errors.
            member.health(consistency).await.map_err(|error| match error {
                HealthError::NoLeader => ApiError::NoLeader.to_string(),
                HealthError::Read(error) => error.to_string(),
                HealthError::NotServing(reason) => reason,
            })
        };
        match self {
            Self::SerializableRead => read(Consistency::Serializable).await,
            Self::LinearizableRead => read(Consistency::Linearizable).await,
            Self::DataCorruption => {
                let status =
                    member.status(Caller::PUBLIC).await.map_err(|api_error| api_error.to_string())?;
                if member_alarms(&status).any(|alarm| alarm == AlarmKind::Corrupt) {
                    Err("alarm activated: CORRUPT".to_owned())
                } else {
                    Ok(())
                }
            }
            Self::NonLearner => {
                let status =
                    member.status(Caller::PUBLIC).await.map_err(|api_error| api_error.to_string())?.body;
                if status.learner && member.is_learner() {
                    Err("not supported for learner".to_owned())
                } else {
                    Ok(())
                }
            }
        }
    }
}

impl ProbeRequest {
    fn find(path: &str) -> Option<Self> {
        let path = path.strip_prefix('/')?;
        let (kind, name) = path.split_once('/').map_or((path, None), |(kind, name)| (kind, Some(name)));
        let (kind, checks) = match kind {
            "livez" => ("livez", LIVEZ_CHECKS),
            "readyz" => ("readyz", READYZ_CHECKS),
            _ => return None,
        };
        let Some(name) = name else { return Some(Self { kind, checks, runs_all: true }) };
        let check = checks.iter().find(|check| check.name() == name)?;
        Some(Self { kind, checks: std::slice::from_ref(check), runs_all: false })
    }

    /// Runs the checks. `exclude` skips some of them, and ignores unknown names; `verbose` shows all results.
    async fn handle(self, shared: &GatewayState, query: &Form) -> Response<Body> {
        let mut lines = String::new();
        let mut failed = false;
        for check in self.checks {
            let name = check.name();
            if self.runs_all && query.get_all("exclude").any(|excluded| excluded == name) {
                continue;
            }
            let result = check.run(shared.member.as_ref()).await;
            shared.metrics.checks.count_check_result(self.kind, name, result.is_ok());
            let line = match result {
                Ok(()) => format!("[+]{name} ok\n"),
                Err(reason) => {
                    failed = true;
                    format!("[-]{name} failed: {reason}\n")
                }
            };
            lines += &line;
        }
        if failed {
            let path = format!("/{}", self.kind);
            error!({ "path" } = path, { "reason" } = lines, { "status-code" } = 503, "Health check error");
            return text::error_response(StatusCode::SERVICE_UNAVAILABLE, &lines);
        }
        let shown = if query.get_first("verbose").is_some() { lines } else { String::new() };
        // The same headers as for a failure.
        text::error_response(StatusCode::OK, &(shown + "ok"))
    }
}
