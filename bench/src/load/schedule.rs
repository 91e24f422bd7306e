//! The schedule of operations in an open loop.
//!
//! In a closed loop, an operation starts when a client is free. In an open loop, it starts at a fixed time, even if
//! the server does not keep up. If no client is free, the operation waits, and its latency starts when it was due. So
//! a pause of the server affects every operation that it delays, not only those that were running (coordinated
//! omission).

use std::time::{Duration, Instant};

/// A sequence of start times at a constant rate.
#[derive(Clone, Debug)]
pub(crate) struct FixedRateSchedule {
    origin: Instant,
    interval_ns: f64,
    issued: u64,
}

impl FixedRateSchedule {
    /// Creates a schedule with `per_second` operations per second, the first one at `origin`.
    pub(crate) fn new(origin: Instant, per_second: f64) -> Self {
        Self { origin, interval_ns: 1e9 / per_second, issued: 0 }
    }

    /// The time when the next operation is due. It is calculated from the origin, so that rounding errors do not add
    /// up.
    pub(crate) fn next_due_time(&self) -> Instant {
        self.origin + Duration::from_nanos((self.issued as f64 * self.interval_ns) as u64)
    }

    /// Takes the next operation if it is due at `now`; returns the time when it was due.
    pub(crate) fn take_due_operation(&mut self, now: Instant) -> Option<Instant> {
        let next = self.next_due_time();
        (next <= now).then(|| {
            self.issued += 1;
            next
        })
    }

    /// The number of operations that are due before `until` and were not taken yet.
    pub(crate) fn due_count(&self, until: Instant) -> u64 {
        let intended =
            (until.saturating_duration_since(self.origin).as_nanos() as f64 / self.interval_ns).ceil();
        (intended as u64).saturating_sub(self.issued)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_start_at_the_rate_and_never_early() {
        let origin = Instant::now();
        let mut schedule = FixedRateSchedule::new(origin, 1000.0);
        assert_eq!(schedule.take_due_operation(origin), Some(origin));
        assert_eq!(schedule.take_due_operation(origin + Duration::from_micros(999)), None);
        let second = origin + Duration::from_millis(1);
        assert_eq!(schedule.take_due_operation(second), Some(second));
        assert_eq!(schedule.next_due_time(), origin + Duration::from_millis(2));
    }

    #[test]
    fn stall_adds_latency_to_every_delayed_operation() {
        let origin = Instant::now();
        let mut schedule = FixedRateSchedule::new(origin, 1000.0);
        // The only client is blocked for 100 ms, then responses arrive immediately.
        let resumed = origin + Duration::from_millis(100);
        let waited: Vec<u128> = std::iter::from_fn(|| schedule.take_due_operation(resumed))
            .map(|start| (resumed - start).as_millis())
            .collect();
        assert_eq!(waited, (0..=100).rev().collect::<Vec<u128>>());
    }

    #[test]
    fn due_count_includes_operations_not_started() {
        let origin = Instant::now();
        let mut schedule = FixedRateSchedule::new(origin, 10.0);
        let until = origin + Duration::from_secs(1);
        assert_eq!(schedule.due_count(until), 10);
        assert!(schedule.take_due_operation(origin).is_some());
        assert_eq!(schedule.due_count(until), 9);
        assert_eq!(schedule.due_count(origin), 0);
    }

    #[test]
    fn fractional_intervals_do_not_drift() {
        let origin = Instant::now();
        let mut schedule = FixedRateSchedule::new(origin, 3.0);
        let end = origin + Duration::from_secs(1000);
        assert_eq!(std::iter::from_fn(|| schedule.take_due_operation(end)).count(), 3001);
    }
}
