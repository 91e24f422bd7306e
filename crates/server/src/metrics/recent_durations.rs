//! The longest duration of an operation in each of the last seconds, to explain why a request was slow.
//!
//! Recording costs one atomic operation per measured operation, and does not read the clock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// How many seconds are remembered.
const WINDOW_SECONDS: usize = 64;

/// The longest durations of the last seconds.
pub(crate) struct MaxDurationWindow {
    began: Instant,
    /// For each second: its number in the upper half, and the longest duration in µs in the lower half.
    longest_within: [AtomicU64; WINDOW_SECONDS],
}

impl MaxDurationWindow {
    pub(crate) fn new() -> Self {
        Self { began: Instant::now(), longest_within: [const { AtomicU64::new(0) }; WINDOW_SECONDS] }
    }

    /// Records that something began at this time and took this long.
    pub(crate) fn record(&self, began: Instant, took: Duration) {
        let second = self.seconds_since_start(began + took);
        let micros = u64::from(u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
        // The number of a later second outweighs any duration of an earlier one.
        self.slot_for_second(second).fetch_max(second << 32 | micros, Ordering::Relaxed);
    }

    /// The longest duration of what ended within this span before `now`, accurate to a second.
    pub(crate) fn longest_within(&self, now: Instant, span: Duration) -> Duration {
        let last = self.seconds_since_start(now);
        let seconds = span.as_secs().saturating_add(1).min(WINDOW_SECONDS as u64 - 1);
        let of = |second: u64| {
            let word = self.slot_for_second(second).load(Ordering::Relaxed);
            if word >> 32 == second { word & u64::from(u32::MAX) } else { 0 }
        };
        let micros = (last.saturating_sub(seconds)..=last).map(of).max().unwrap_or_default();
        Duration::from_micros(micros)
    }

    fn seconds_since_start(&self, at: Instant) -> u64 {
        // Starts at 1, because an empty slot belongs to second 0.
        at.saturating_duration_since(self.began).as_secs() + 1
    }

    fn slot_for_second(&self, second: u64) -> &AtomicU64 {
        &self.longest_within[second as usize % WINDOW_SECONDS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_duration_ignores_samples_outside_span() {
        let recent = MaxDurationWindow::new();
        let at = |second: u64| recent.began + Duration::from_secs(second);
        let ms = Duration::from_millis;
        assert_eq!(recent.longest_within(at(0), ms(1)), Duration::ZERO);
        recent.record(at(0), ms(30));
        recent.record(at(0), ms(20));
        recent.record(at(10), ms(5));
        assert_eq!(recent.longest_within(at(10), ms(100)), ms(5));
        assert_eq!(recent.longest_within(at(10), Duration::from_mins(1)), ms(30));
        // The slot of the first second is reused.
        recent.record(at(64), ms(1));
        assert_eq!(recent.longest_within(at(64), Duration::from_secs(1)), ms(1));
        assert_eq!(recent.longest_within(at(200), Duration::from_hours(1)), Duration::ZERO);
    }
}
