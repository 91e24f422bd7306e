//! Snapshots for operators, and the archive.

pub(crate) mod archiver;
mod error;
pub(crate) mod owner;
mod retention;
pub(crate) mod schedule;
pub(crate) mod snapshot;

/// Whether the last attempt to write a `kind` of backup has failed.
fn failing_gauge(registry: &telemetry::Registry, kind: &str) -> telemetry::Gauge {
    let help = "Whether the last attempt to write an automatic snapshot, or the archive, has failed.";
    registry.gauge("kvorum_backup_failing", help, &[("kind", kind)])
}
