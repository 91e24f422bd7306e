//! Decides whether the state of the member lets a request through.

use std::time::Duration;

use http::{Request, Response};
use types::MemberState;

use super::{probes, rejection};
use crate::body::Body;
use crate::conn::startup::wait_until_serving;
use crate::context::{Connection, GatewayState};

/// How long a request waits for a member that does not serve yet. Every request timeout is longer.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Whether the member may not be serving yet.
pub(crate) fn is_starting(shared: &GatewayState, connection: &Connection) -> bool {
    shared.member.0.get().is_none()
        || connection.is_ready.as_ref().is_some_and(|is_ready| !*is_ready.borrow())
}

/// Gives a starting member the time to become ready. gRPC calls have their own deadlines.
pub(crate) fn wait<'a, B>(
    shared: &'a GatewayState,
    request: &Request<B>,
    connection: &Connection,
) -> impl Future<Output = ()> + use<'a, B> {
    let path = request.uri().path();
    let waits = !probes::is_probe(path)
        && !super::is_console_path(path)
        && !request.headers().contains_key("hasleader");
    let is_ready = connection.is_ready.clone().filter(|_| waits);
    let time_max = if rejection::is_grpc(request) { Duration::MAX } else { WAIT_MAX };
    async move {
        if let Some(is_ready) = is_ready {
            // `intercept` finds out how it has ended.
            let _ =
                tokio::time::timeout(time_max, wait_until_serving(is_ready, shared.condition.as_ref())).await;
        }
    }
}

/// The response, unless the member is to give it.
pub(crate) fn intercept<B>(
    shared: &GatewayState,
    request: &Request<B>,
    connection: &Connection,
) -> Option<Response<Body>> {
    let Some(member) = shared.member.0.get() else {
        return Some(probes::handle_while_starting(shared, request));
    };
    shared.scheduler.set_memory_percent(member.working_memory_percent());
    let is_probe = || probes::is_probe(request.uri().path());
    if is_starting(shared, connection) && !is_probe() {
        Some(rejection::not_serving(request, &shared.condition().unwrap_or_default()))
    } else if let Some(condition) = member.waiting_for_auth().filter(|_| !is_probe()) {
        Some(rejection::not_serving(request, &condition))
    } else if let Some(reason) = member.unavailable_reason() {
        let condition = shared.condition();
        let accepts_logins = condition.as_ref().is_none_or(|now| now.accepts_local_logins);
        let advice = condition.as_ref().filter(|now| now.state == MemberState::Fenced);
        rejection::unavailable(request, advice.map_or(reason, |now| &now.reason), accepts_logins)
    } else if member.is_removed() {
        rejection::unavailable(
            request,
            "kvorum: this member was removed from the cluster; use another member",
            false,
        )
    } else if member.is_cut_off() {
        rejection::cut_off(request, !connection.refuses_stale_reads)
    } else {
        None
    }
}

/// Whether `response` is an error that another member would not give.
pub(crate) fn is_refusal(shared: &GatewayState, response: &Response<Body>) -> bool {
    response.status().is_server_error()
        && (response.headers().contains_key(crate::codec::grpc_status::REASON)
            || shared.member.0.get().is_some_and(|member| member.is_cut_off()))
}
