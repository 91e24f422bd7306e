//! Tells whether a stream lags because of its client, or because of the member.
//!
//! Time in which the connection takes no more events counts against the client, and all other time counts for it. So a client
//! that reads about as fast as the member sends never becomes slow, however long the history is.

use std::time::{Duration, Instant};

/// A client is slow from this balance on. etcdctl gives a defragmentation 5 s, which includes this wait.
const SLOW_BALANCE: Duration = Duration::from_secs(2);
/// The balance stops here, so that a client which has caught up is soon trusted again.
const BALANCE_MAX: Duration = Duration::from_secs(3);
/// A shorter wait is the member's own work of writing to the socket.
const WAIT_MIN: Duration = Duration::from_millis(1);

/// Measures by how much a stream has lately waited longer for its client than for anything else.
#[derive(Clone, Copy, Default)]
pub struct Backpressure {
    balance: Duration,
    /// The time of `balance`, and of the last change of `is_waiting`.
    since: Option<Instant>,
    is_waiting: bool,
}

impl Backpressure {
    /// The stream begins or ceases to wait for its client.
    pub fn set_waiting(&mut self, is_waiting: bool, now: Instant) {
        *self = Self { balance: self.balance_at(now), since: Some(now), is_waiting };
    }

    /// Whether the stream waits for its client.
    pub fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// Whether the client is the cause of the stream's lag.
    pub fn is_client_slow(&self, now: Instant) -> bool {
        self.balance_at(now) >= SLOW_BALANCE
    }

    fn balance_at(&self, now: Instant) -> Duration {
        let passed = now.duration_since(self.since.unwrap_or(now));
        if self.is_waiting && passed >= WAIT_MIN {
            (self.balance + passed).min(BALANCE_MAX)
        } else {
            self.balance.saturating_sub(passed)
        }
    }
}
