//! Gives each request its audit record, and records those that are denied before they reach an operation.

use std::sync::Arc;

use audit::{Origin, Record, Verdict};
use http::uri::PathAndQuery;
use http::{HeaderMap, Method, Response, StatusCode};

use crate::context::{Connection, GatewayState};

/// `None` without an audit log.
pub(crate) fn begin_record(
    shared: &GatewayState,
    headers: &HeaderMap,
    connection: &Connection,
) -> Option<Arc<Record>> {
    let log = shared.audit.as_ref()?;
    let mut origin = Origin { api: "http", address: connection.socket_address, ..Origin::default() };
    origin.certificate.clone_from(&connection.peer_name);
    // Each proxy may add a line of its own.
    let forwarded: Vec<_> =
        headers.get_all("x-forwarded-for").iter().map(http::HeaderValue::as_bytes).collect();
    origin.forwarded_for = (!forwarded.is_empty()).then(|| forwarded.join(&b", "[..]));
    Some(Record::new(Arc::clone(log), origin))
}

/// Records a refusal by a check of the origin, the host or the certificate.
pub(crate) fn record_early_denial<B>(
    record: &Record,
    method: &Method,
    target: Option<&PathAndQuery>,
    response: &Response<B>,
) {
    let (mut entry, status) = (record.entry(), response.status());
    if entry.has_operation() {
        return;
    }
    if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::MISDIRECTED_REQUEST) {
        entry.answer(Verdict::Denied(status.to_string().into()));
    }
    // A query may have a value.
    entry.set_operation(format!("{method} {}", target.map_or("", PathAndQuery::path)));
}

/// For such a refusal with another status.
pub(crate) fn record_denial(reason: &str) {
    audit::with_current(|entry| entry.answer(Verdict::Denied(reason.to_owned().into())));
}
