//! Limits the connections of a gateway, and shows when new ones have to wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use telemetry::{Counter, Gauge, Registry};
use tokio::sync::Notify;

use crate::limits::Limits;

/// The minimum time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// A quarter of the slots, and at most this many, are kept for requests that end by themselves.
const RESERVED_MAX: usize = 1024;
/// Of the slots that the limit of open files allows, only this many are kept: a wait needs more memory than an idle
/// connection, but no more files.
const RESERVED_FILES_MAX: usize = 128;

/// The limit for all listeners of one kind.
pub(crate) struct ConnectionLimit {
    taken: AtomicUsize,
    /// The connections that [`Limits`] allow, which follow the memory limit.
    connections_max: AtomicUsize,
    /// The connections that the limit of open files allows.
    files_max: usize,
    released: Notify,
    listener: &'static str,
    open: Gauge,
    shown_max: Gauge,
    reached: Counter,
    warned: Mutex<Option<Instant>>,
}

/// The slot of one connection.
pub(crate) struct ConnectionSlot {
    limit: Arc<ConnectionLimit>,
    is_open: bool,
}

impl ConnectionLimit {
    pub(crate) fn new(
        registry: &Registry,
        listener: &'static str,
        connections_max: usize,
        files_max: usize,
        reached: Counter,
    ) -> Arc<Self> {
        let gauge = |name, help| registry.gauge(name, help, &[("listener", listener)]);
        let limit = Self {
            taken: AtomicUsize::new(0),
            connections_max: AtomicUsize::new(0),
            files_max,
            released: Notify::new(),
            listener,
            shown_max: gauge(
                "kvorum_connections_max",
                "The number of connections from which on new ones wait.",
            ),
            open: gauge("kvorum_connections", "Open connections."),
            reached,
            warned: Mutex::default(),
        };
        limit.set_max(connections_max);
        Arc::new(limit)
    }

    /// Connections beyond it stay open.
    pub(crate) fn set_max(&self, connections: usize) {
        self.connections_max.store(connections, Ordering::Relaxed);
        self.shown_max.set(self.slots() as f64);
        self.released.notify_waiters();
    }

    fn slots(&self) -> usize {
        self.connections_max.load(Ordering::Relaxed).min(self.files_max)
    }

    /// If only the reserved slots are left: the limit that causes it, and what helps.
    pub(crate) fn shortage(&self) -> Option<&'static str> {
        let (taken, connections_max) =
            (self.taken.load(Ordering::Relaxed), self.connections_max.load(Ordering::Relaxed));
        let is_near = |slots: usize, reserved_max| taken > slots - (slots / 4).min(reserved_max);
        if is_near(self.files_max, RESERVED_FILES_MAX) {
            Some("raise this one's limit of open files (LimitNOFILE= or 'ulimit -n')")
        } else if !is_near(connections_max, RESERVED_MAX) {
            None
        } else if connections_max < Limits::default().connections_max {
            Some("raise this one's memory limit")
        } else {
            Some("use HTTP/2, because this one is near the fixed maximum of connections")
        }
    }

    /// A slot, if another connection may be accepted now.
    pub(crate) fn try_acquire(self: &Arc<Self>) -> Option<ConnectionSlot> {
        let one_more = |taken| (taken < self.slots()).then_some(taken + 1);
        self.taken.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more).ok()?;
        Some(ConnectionSlot { limit: Arc::clone(self), is_open: false })
    }

    /// Waits until another connection may be accepted.
    pub(crate) async fn acquire(self: &Arc<Self>) -> ConnectionSlot {
        loop {
            let (released, limit) = (self.released.notified(), self.slots());
            if let Some(slot) = self.try_acquire() {
                return slot;
            }
            if self.count_and_is_warning_due() {
                tracing::warn!(
                    listener = self.listener,
                    limit,
                    advice = self.shortage().filter(|_| self.listener == "client"),
                    "reached the limit of connections; new ones wait until others are closed"
                );
            }
            released.await;
        }
    }

    pub(crate) fn report_refused_wait(&self, advice: &str) {
        if self.count_and_is_warning_due() {
            tracing::warn!(
                limit = self.slots(),
                "the limit of connections is near, so new waits and watches over HTTP/1 are refused; use another member, \
                 or {advice}"
            );
        }
    }

    fn count_and_is_warning_due(&self) -> bool {
        self.reached.increment(1);
        let mut warned = self.warned.lock();
        let is_due = warned.is_none_or(|at| at.elapsed() > WARNING_INTERVAL);
        if is_due {
            *warned = Some(Instant::now());
        }
        is_due
    }
}

impl ConnectionSlot {
    /// Counts an accepted connection until the result is dropped.
    pub(crate) fn opened(mut self) -> Self {
        self.limit.open.increment(1.0);
        self.is_open = true;
        self
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.limit.open.decrement(f64::from(u8::from(self.is_open)));
        self.limit.taken.fetch_sub(1, Ordering::Relaxed);
        self.limit.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortage_names_the_limit_that_is_reached_first() {
        for (connections, files, served, cause) in [
            (20_000, 596, 468, "open files"),
            (4096, 596, 468, "open files"),
            (4096, 4000, 3072, "memory limit"),
            (20_000, usize::MAX, 18_976, "fixed maximum"),
        ] {
            let registry = Registry::new();
            let reached = registry.counter("reached_total", "Refusals.", &[]);
            let limit = ConnectionLimit::new(&registry, "client", connections, files, reached);
            limit.taken.store(served, Ordering::Relaxed);
            assert_eq!(limit.shortage(), None);
            limit.taken.store(served + 1, Ordering::Relaxed);
            assert!(limit.shortage().is_some_and(|advice| advice.contains(cause)), "{cause}");
        }
    }
}
