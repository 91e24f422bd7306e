//! The plain HTTP endpoints: version, health, metrics, and the descriptions of the JSON API.

use std::sync::LazyLock;

use api::{Consistency, Fault, Member, Reply, Status};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use tracing::{error, warn};

use crate::body::text::TEXT;
use crate::body::{Body, text};
use crate::context::Shared;
use crate::json::openapi;
use crate::router::expvar;
use crate::v2::form::Form;

const HEALTHY: &str = r#"{"health":"true","reason":""}"#;

/// Answers a request whose path belongs to no API.
pub(crate) async fn answer(shared: &Shared, path: &str, request: &Request<()>) -> Response<Body> {
    let Some(endpoint) = Endpoint::find(path) else { return text::not_found() };
    if request.method() != Method::GET && !matches!(endpoint, Endpoint::Metrics) {
        return text::method_not_allowed("GET");
    }
    let query = Form::of_query(request.uri());
    match endpoint {
        Endpoint::Metrics => {
            shared.monitored.get().unwrap_or(&shared.scheduler).update_metrics();
            metrics(shared.member.metrics())
        }
        Endpoint::Version => version(),
        Endpoint::Variables => expvar::answer(shared.member.as_ref()),
        Endpoint::Health => health(shared, &query).await,
        Endpoint::Description(text) => description(text),
        Endpoint::Probe(probe) => probe.answer(shared, &query).await,
    }
}

/// Answers before the member exists. The process is alive, so no liveness probe fails: a restart would only begin a long
/// conversion or replay again. Older manifests use `/health?serializable=true` for that.
pub(crate) fn while_starting<B>(shared: &Shared, request: &Request<B>) -> Response<Body> {
    match Endpoint::find(request.uri().path()) {
        Some(Endpoint::Metrics) => metrics(shared.registry.render()),
        Some(Endpoint::Probe(Probe { kind: "livez", .. })) => plain("ok\n"),
        Some(Endpoint::Health) if is_serializable(&Form::of_query(request.uri())) => plain(HEALTHY),
        Some(Endpoint::Health) => {
            text::error(StatusCode::SERVICE_UNAVAILABLE, r#"{"health":"false","reason":"STARTING"}"#)
        }
        _ => text::error(StatusCode::SERVICE_UNAVAILABLE, "this member is starting"),
    }
}

fn is_serializable(query: &Form) -> bool {
    query.first("serializable").is_some_and(|value| value == "true")
}

fn plain(text: &'static str) -> Response<Body> {
    let mut response = Response::new(Body::of(text));
    response.headers_mut().insert(CONTENT_TYPE, TEXT);
    response
}

#[derive(Clone, Copy)]
enum Endpoint {
    Metrics,
    Version,
    Variables,
    Health,
    Description(&'static LazyLock<Bytes>),
    Probe(Probe),
}

impl Endpoint {
    fn find(path: &str) -> Option<Self> {
        Some(match path {
            "/metrics" => Self::Metrics,
            "/version" => Self::Version,
            "/debug/vars" => Self::Variables,
            "/health" => Self::Health,
            "/openapi.json" => Self::Description(&openapi::OPENAPI),
            "/swagger.json" => Self::Description(&openapi::SWAGGER),
            _ => return Probe::find(path).map(Self::Probe),
        })
    }
}

fn metrics(text: String) -> Response<Body> {
    let mut response = Response::new(Body::of(text));
    let text = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, text);
    response
}

fn version() -> Response<Body> {
    let (server, cluster, storage) = (api::level::SERVER, api::level::CLUSTER, api::level::STORAGE);
    let body = format!(r#"{{"etcdserver":"{server}","etcdcluster":"{cluster}","storage":"{storage}"}}"#);
    let mut response = Response::new(Body::of(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

fn description(text: &Bytes) -> Response<Body> {
    let mut response = Response::new(Body::of(text.clone()));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// `/health`: checks the alarms that the query does not exclude, then the member itself.
async fn health(shared: &Shared, query: &Form) -> Response<Body> {
    let consistency =
        if is_serializable(query) { Consistency::Serializable } else { Consistency::Linearizable };
    let result = match alarm(shared.member.as_ref(), query).await {
        Some(reason) => Err(reason),
        None => shared.member.health(consistency).await,
    };
    match result {
        Ok(()) => {
            shared.metrics.health_success.increment(1);
            plain(HEALTHY)
        }
        Err(reason) => {
            shared.metrics.health_failures.increment(1);
            let reason = serde_json::Value::from(reason);
            let body = format!(r#"{{"health":"false","reason":{reason}}}"#);
            warn!({ "output" } = body, { "status-code" } = 503, "/health error");
            text::error(StatusCode::SERVICE_UNAVAILABLE, &body)
        }
    }
}

/// The first active alarm that is not excluded, in the format of `/health`.
async fn alarm(member: &dyn Member, query: &Form) -> Option<String> {
    let status = member.status().await.ok()?;
    let mut raised = alarms(&status).filter(|alarm| !query.all("exclude").any(|excluded| excluded == *alarm));
    raised.next().map(|alarm| match alarm {
        "NOSPACE" | "CORRUPT" => format!("ALARM {alarm}"),
        _ => "ALARM UNKNOWN".to_owned(),
    })
}

/// The alarms that concern a member. They are listed in the errors of its status, in the form
/// `memberID:1 alarm:NOSPACE `. Unlike in etcd, a CORRUPT alarm takes only the named member out of service. If all of them
/// were unhealthy, Kubernetes would send the clients to none.
fn alarms(status: &Reply<Status>) -> impl Iterator<Item = &str> {
    let own = format!("memberID:{}", status.header.member.0);
    let alarms = status.body.errors.iter().filter_map(|error| error.split_once("alarm:"));
    let alarms = alarms.map(|(member, alarm)| (member.trim(), alarm.trim()));
    alarms.filter(move |(member, alarm)| *alarm != "CORRUPT" || *member == own).map(|(_, alarm)| alarm)
}

/// A request to `/livez` or `/readyz`, or to one of their checks.
#[derive(Clone, Copy)]
struct Probe {
    kind: &'static str,
    checks: &'static [Check],
    is_whole: bool,
}

/// A check of `/livez` and `/readyz`.
#[derive(Clone, Copy)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

/// The checks of `/livez`. If one fails, the process should be restarted.
const LIVE: &[Check] = &[Check::SerializableRead];
/// The checks of `/readyz`. If one fails, clients should use another member. etcd's order is arbitrary.
const READY: &[Check] =
    &[Check::DataCorruption, Check::SerializableRead, Check::LinearizableRead, Check::NonLearner];

impl Check {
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
            member.health(consistency).await.map_err(|reason| match reason.strip_prefix("RANGE ERROR:") {
                Some(error) => error.to_owned(),
                None if reason == "RAFT NO LEADER" => Fault::NoLeader.to_string(),
                None => reason,
            })
        };
        match self {
            Self::SerializableRead => read(Consistency::Serializable).await,
            Self::LinearizableRead => read(Consistency::Linearizable).await,
            Self::DataCorruption => {
                let status = member.status().await.map_err(|fault| fault.to_string())?;
                if alarms(&status).any(|alarm| alarm == "CORRUPT") {
                    Err("alarm activated: CORRUPT".to_owned())
                } else {
                    Ok(())
                }
            }
            Self::NonLearner => {
                let status = member.status().await.map_err(|fault| fault.to_string())?.body;
                if status.learner { Err("not supported for learner".to_owned()) } else { Ok(()) }
            }
        }
    }
}

impl Probe {
    fn find(path: &str) -> Option<Self> {
        let path = path.strip_prefix('/')?;
        let (kind, name) = path.split_once('/').map_or((path, None), |(kind, name)| (kind, Some(name)));
        let (kind, checks) = match kind {
            "livez" => ("livez", LIVE),
            "readyz" => ("readyz", READY),
            _ => return None,
        };
        let Some(name) = name else { return Some(Self { kind, checks, is_whole: true }) };
        let check = checks.iter().find(|check| check.name() == name)?;
        Some(Self { kind, checks: std::slice::from_ref(check), is_whole: false })
    }

    /// Runs the checks. `exclude` skips some of them, and ignores unknown names; `verbose` shows all results.
    async fn answer(self, shared: &Shared, query: &Form) -> Response<Body> {
        let mut lines = String::new();
        let mut failed = false;
        for check in self.checks {
            let name = check.name();
            if self.is_whole && query.all("exclude").any(|excluded| excluded == name) {
                continue;
            }
            let result = check.run(shared.member.as_ref()).await;
            shared.metrics.checks.count(self.kind, name, result.is_ok());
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
            return text::error(StatusCode::SERVICE_UNAVAILABLE, &lines);
        }
        let shown = if query.first("verbose").is_some() { lines } else { String::new() };
        let mut response = Response::new(Body::of(shown + "ok\n"));
        response.headers_mut().insert(CONTENT_TYPE, TEXT);
        let nosniff = HeaderValue::from_static("nosniff");
        response.headers_mut().insert(HeaderName::from_static("x-content-type-options"), nosniff);
        response
    }
}
