//! Features for operators: Prometheus with Kvorum's alerts and dashboard, traces, health probes, and Unix sockets.

mod probes;
mod prometheus;
mod sockets;
mod traces;
