//! Metrics of handshakes.

use telemetry::{Counter, Registry};

use crate::PortKind;

const METRIC_NAME: &str = "kvorum_tls_handshakes_total";
const METRIC_HELP: &str = "TLS handshakes by listener and outcome: done, refused (the log has the reason), late (time limit \
    exceeded), crowded (dropped because of newer ones), gone (connection closed by the other side).";

/// Counts handshakes by outcome.
#[derive(Debug)]
pub(crate) struct HandshakeMetrics {
    pub(crate) done: Counter,
    pub(crate) refused: Counter,
    pub(crate) late: Counter,
    pub(crate) crowded: Counter,
    pub(crate) gone: Counter,
}

impl HandshakeMetrics {
    pub(crate) fn register(registry: &Registry, side: PortKind) -> Self {
        let counter = |outcome| {
            registry.counter(METRIC_NAME, METRIC_HELP, &[("listener", side.label()), ("outcome", outcome)])
        };
        Self {
            done: counter("done"),
            refused: counter("refused"),
            late: counter("late"),
            crowded: counter("crowded"),
            gone: counter("gone"),
        }
    }
}
