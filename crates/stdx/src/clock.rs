//! A clock with wall time, which may jump, and monotonic time for timeouts.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A source of time. Can be used from any thread.
pub trait Clock: Send + Sync + 'static {
    /// Wall time in nanoseconds since 1970-01-01 UTC; negative before that. It may go backwards.
    fn wall_ns(&self) -> i64;

    /// Monotonic time. It never goes backwards.
    fn now(&self) -> Instant;
}

/// The system clocks.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn wall_ns(&self) -> i64 {
        let whole = |span: Duration| i64::try_from(span.as_nanos()).unwrap_or(i64::MAX);
        match SystemTime::now().duration_since(UNIX_EPOCH) {
            Ok(since) => whole(since),
            Err(before) => -whole(before.duration()),
        }
    }

    fn now(&self) -> Instant {
        Instant::now()
    }
}

/// Clocks for tests, which only move when told to.
#[derive(Debug)]
pub struct ManualClock(Mutex<WallAndMonotonicTime>);

#[derive(Clone, Copy, Debug)]
struct WallAndMonotonicTime {
    wall_ns: i64,
    now: Instant,
}

impl ManualClock {
    /// Creates clocks with the given wall time.
    pub fn new(wall_ns: i64) -> Self {
        Self(Mutex::new(WallAndMonotonicTime { wall_ns, now: Instant::now() }))
    }

    /// Advances both clocks.
    pub fn advance(&self, span: Duration) {
        self.update(|readings| {
            readings.now += span;
            readings.wall_ns =
                readings.wall_ns.saturating_add_unsigned(u64::try_from(span.as_nanos()).unwrap_or(u64::MAX));
        });
    }

    /// Sets the wall clock, forwards or backwards. The monotonic clock does not change.
    #[cfg(test)]
    fn set_wall_ns(&self, wall_ns: i64) {
        self.update(|readings| readings.wall_ns = wall_ns);
    }

    fn update(&self, change: impl FnOnce(&mut WallAndMonotonicTime)) {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }

    fn current_times(&self) -> WallAndMonotonicTime {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Clock for ManualClock {
    fn wall_ns(&self) -> i64 {
        self.current_times().wall_ns
    }

    fn now(&self) -> Instant {
        self.current_times().now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_clock_moves_only_when_set() {
        let clock = ManualClock::new(5);
        let (wall_ns, now) = (clock.wall_ns(), clock.now());
        assert_eq!((wall_ns, clock.now()), (5, now));
        clock.advance(Duration::from_nanos(7));
        assert_eq!((clock.wall_ns(), clock.now()), (12, now + Duration::from_nanos(7)));
        clock.set_wall_ns(-1);
        assert_eq!((clock.wall_ns(), clock.now()), (-1, now + Duration::from_nanos(7)));
    }

    #[test]
    fn system_clock_is_past_2020() {
        assert!(SystemClock.wall_ns() > 1_577_836_800_000_000_000);
    }
}
