//! Limits the connections of a gateway, and shows when new ones have to wait.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use telemetry::{Counter, Gauge, Registry};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The minimum time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// The limit for all listeners of one kind.
pub(crate) struct ConnectionLimit {
    slots: Arc<Semaphore>,
    connections_max: usize,
    listener: &'static str,
    open: Gauge,
    reached: Counter,
    warned: Mutex<Option<Instant>>,
}

/// The slot of one connection.
pub(crate) struct ConnectionSlot {
    _permit: OwnedSemaphorePermit,
    open: Gauge,
}

impl ConnectionLimit {
    pub(crate) fn new(
        registry: &Registry,
        listener: &'static str,
        connections_max: usize,
        reached: Counter,
    ) -> Self {
        let gauge = |name, help| registry.gauge(name, help, &[("listener", listener)]);
        gauge("kvorum_connections_max", "The number of connections from which on new ones wait.")
            .set(connections_max as f64);
        Self {
            slots: Arc::new(Semaphore::new(connections_max)),
            connections_max,
            listener,
            open: gauge("kvorum_connections", "Open connections."),
            reached,
            warned: Mutex::default(),
        }
    }

    /// Waits until another connection may be accepted.
    pub(crate) async fn acquire(&self) -> OwnedSemaphorePermit {
        if self.slots.available_permits() == 0 {
            self.reached.increment(1);
            let mut warned = self.warned.lock();
            if warned.is_none_or(|at| at.elapsed() > WARNING_INTERVAL) {
                *warned = Some(Instant::now());
                tracing::warn!(
                    listener = self.listener,
                    limit = self.connections_max,
                    "reached the limit of connections; new ones wait until others are closed"
                );
            }
        }
        Arc::clone(&self.slots).acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Counts an accepted connection until the result is dropped.
    pub(crate) fn track_open_connection(&self, permit: OwnedSemaphorePermit) -> ConnectionSlot {
        self.open.increment(1.0);
        ConnectionSlot { _permit: permit, open: self.open.clone() }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.open.decrement(1.0);
    }
}
