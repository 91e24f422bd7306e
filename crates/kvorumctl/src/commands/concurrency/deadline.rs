//! When the holder of a lease must stop its work.
//!
//! A lease lasts for its TTL from the moment when its last acknowledged renewal was sent. Times are those of the boot
//! clock: it is monotonic, it is the same in every process, and it goes on while the machine sleeps.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// How often the boot clock is read. Timers stand still while the machine sleeps.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The limit for the part of the TTL that is kept for ending the work.
const STOP_MARGIN_MAX: Duration = Duration::from_secs(10);

/// The time since the machine has started.
pub(super) fn now() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().expect("the boot clock is not negative")
}

/// Two moments before the earliest end of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Deadline {
    /// The work is asked to end.
    pub(super) stop_at: Duration,
    /// What still runs is killed.
    pub(super) kill_at: Duration,
}

impl Deadline {
    pub(super) fn new(sent_at: Duration, ttl: Duration) -> Self {
        let (expires_at, margin) = (sent_at + ttl, (ttl / 5).min(STOP_MARGIN_MAX));
        Self { stop_at: expires_at.saturating_sub(margin), kill_at: expires_at.saturating_sub(margin / 3) }
    }

    /// The time until the work must stop.
    pub(super) fn time_left(self) -> Duration {
        self.stop_at.saturating_sub(now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_killed_before_the_lease_ends_and_keeps_most_of_the_ttl() {
        let sent_at = Duration::from_secs(1000);
        for ttl in [1, 2, 10, 60, 86_400].map(Duration::from_secs) {
            let Deadline { stop_at, kill_at } = Deadline::new(sent_at, ttl);
            assert!(
                sent_at + ttl * 4 / 5 <= stop_at && stop_at < kill_at && kill_at < sent_at + ttl,
                "{ttl:?}"
            );
        }
    }
}
