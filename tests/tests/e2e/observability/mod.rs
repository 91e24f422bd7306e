//! Features for operators: Prometheus with Kvorum's alerts and dashboard, traces, health probes, and Unix sockets.

mod alerts;
mod dashboard;
mod failures;
mod grafana;
mod probes;
mod prometheus;
mod sites;
mod sockets;
mod traces;
mod usage;
