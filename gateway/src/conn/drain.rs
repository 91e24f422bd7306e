//! When a connection may be closed at a shutdown.
//!
//! A client whose request crosses the closing cannot know whether it was executed. So a connection stays open for as long as a
//! request is likely to be on its way. The response to that request closes it.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use crate::conn::activity::{ConnectionActivity, ConnectionPhase};
use crate::shutdown::Shutdown;

/// A connection gets this long from its acceptance for its handshake and the start of its first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// An HTTP/1 connection gets this long from its last response for the next request.
const NEXT_REQUEST_TIMEOUT: Duration = Duration::from_millis(100);
/// Polling during a shutdown spares all earlier requests a notification.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The shutdown, as it concerns one connection.
pub(crate) struct ConnectionDrain {
    pub(crate) shutdown: Shutdown,
    first_request_deadline: Instant,
}

impl ConnectionDrain {
    /// For a connection that was just accepted.
    pub(crate) fn new(shutdown: Shutdown) -> Self {
        Self { shutdown, first_request_deadline: Instant::now() + FIRST_REQUEST_TIMEOUT }
    }

    /// Returns when a connection that is still in its handshake is to be closed.
    pub(crate) async fn wait_for_handshake_timeout(&self) {
        self.shutdown.cancellation_token().cancelled().await;
        if self.shutdown.is_graceful() {
            sleep_until(self.first_request_deadline).await;
        }
    }

    /// Returns when the connection is to take no further requests.
    pub(crate) async fn wait_until_closable(&self, activity: &ConnectionActivity) {
        self.shutdown.signal().wait_for_shutdown().await;
        while self.shutdown.is_graceful() && self.expects_request(activity.phase(), Instant::now()) {
            // Boxed, so that a connection needs no memory for it before.
            Box::pin(sleep(POLL_INTERVAL)).await;
        }
    }

    fn expects_request(&self, phase: ConnectionPhase, now: Instant) -> bool {
        match phase {
            ConnectionPhase::Unused => now < self.first_request_deadline,
            // GOAWAY tells the client which of its requests were not executed.
            ConnectionPhase::Http2 => false,
            ConnectionPhase::Busy => true,
            ConnectionPhase::IdleSince(answered) => now < answered + NEXT_REQUEST_TIMEOUT,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_connections_of_recent_clients_delay_a_shutdown() {
        let (drain, now) = (ConnectionDrain::new(Shutdown::default()), Instant::now());
        let waits = |phase| {
            [99, 100, 499, 500].map(|ms| drain.expects_request(phase, now + Duration::from_millis(ms)))
        };
        assert_eq!(waits(ConnectionPhase::Unused), [true, true, true, false]);
        assert_eq!(waits(ConnectionPhase::IdleSince(now)), [true, false, false, false]);
        assert_eq!(waits(ConnectionPhase::Http2), [false; 4]);
        assert_eq!(waits(ConnectionPhase::Busy), [true; 4]);
    }
}
