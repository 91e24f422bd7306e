//! The clock of a member, which has its own speed and can jump.

use types::v2::Timestamp;

use crate::network::Micros;
use crate::plan::TICK;

/// The initial time of every clock: a day in 2026, so that v2 interprets small numbers as TTLs.
pub(crate) const START_NS: i64 = 1_780_000_000_000_000_000;

/// A simulated clock; see the module documentation.
#[derive(Clone, Debug)]
pub(crate) struct Clock {
    since: Micros,
    wall_ns: i64,
    monotonic_us: Micros,
    rate_percent: u64,
    wall_percent: u64,
}

impl Clock {
    /// A clock that runs correctly.
    pub(crate) fn new() -> Self {
        Self { since: 0, wall_ns: START_NS, monotonic_us: 0, rate_percent: 100, wall_percent: 100 }
    }

    /// The wall-clock time at a moment of the run.
    pub(crate) fn wall_time(&self, now: Micros) -> Timestamp {
        let passed_us = (now - self.since) * self.wall_percent / 100;
        Timestamp(self.wall_ns + passed_us as i64 * 1000)
    }

    /// The monotonic time, without jumps.
    pub(crate) fn monotonic_time(&self, now: Micros) -> Micros {
        self.monotonic_us + (now - self.since) * self.rate_percent / 100
    }

    /// Changes the speed of the monotonic clock and of the wall clock, which can also stop.
    pub(crate) fn set_rates(&mut self, now: Micros, percent: u64, wall_percent: u64) {
        self.wall_ns = self.wall_time(now).0;
        self.monotonic_us = self.monotonic_time(now);
        self.since = now;
        (self.rate_percent, self.wall_percent) = (percent, wall_percent);
    }

    /// Moves the wall clock; `by_ms` may be negative. Ticks are not affected, because they use the monotonic clock.
    pub(crate) fn jump_wall_clock(&mut self, by_ms: i64) {
        self.wall_ns += by_ms * 1_000_000;
    }

    /// How long a tick of this member takes.
    pub(crate) fn tick_length(&self) -> Micros {
        TICK * 100 / self.rate_percent.max(1)
    }
}
