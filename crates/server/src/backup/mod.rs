//! Snapshots for operators, and the archive.

pub(crate) mod archiver;
mod error;
mod health;
pub(crate) mod owner;
mod retention;
pub(crate) mod schedule;
pub(crate) mod snapshot;

use std::panic::{AssertUnwindSafe, catch_unwind};

use stdx::panic_text;
use telemetry::{Gauge, Registry};

/// Wraps the work of the thread for a `kind` of backup. Its panic does not stop the member, whose data is intact, but shows in
/// the log and in a metric.
pub(crate) fn monitored<W: FnOnce()>(
    registry: &Registry,
    kind: &'static str,
    work: W,
) -> impl FnOnce() + use<W> {
    let help = "Whether the thread that writes automatic snapshots, or the archive, is running.";
    let is_up = registry.gauge("kvorum_backup_thread_up", help, &[("kind", kind)]);
    is_up.set(1.0);
    move || {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(work)) {
            is_up.set(0.0);
            tracing::error!(kind, reason = %panic_text(&*panic), "a backup thread has ended; restart the member");
        }
    }
}

/// Up to when the member's own backups can be restored.
fn restorable_gauge(registry: &Registry) -> Gauge {
    let help = "The time up to which this member's own snapshots and archive files can be restored.";
    registry.gauge("kvorum_backup_restorable_timestamp_seconds", help, &[])
}

/// Whether the last attempt to write a `kind` of backup has failed.
fn failing_gauge(registry: &Registry, kind: &str) -> Gauge {
    let help = "Whether the last attempt to write an automatic snapshot, or the archive, has failed.";
    registry.gauge("kvorum_backup_failing", help, &[("kind", kind)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_of_a_backup_thread_shows_in_its_metric() {
        let registry = Registry::new();
        let work = monitored(&registry, "archive", || panic!("planted"));
        assert!(registry.render().contains("kvorum_backup_thread_up{kind=\"archive\"} 1"));
        work();
        assert!(registry.render().contains("kvorum_backup_thread_up{kind=\"archive\"} 0"));
    }
}
