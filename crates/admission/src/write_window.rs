//! How many bytes of large writes may be on their way through Raft.
//!
//! A small write waits for all that were admitted before it, so they should be few. But between distant members, a few
//! would leave the network idle. Like the window of TCP Vegas, the limit therefore grows while writes wait for it and take
//! little more than the network needs, and shrinks when they take longer.

use std::time::Duration;

/// The window between members that are close, and the smallest one.
pub(crate) const WINDOW_BYTES_MIN: usize = 4 << 20;
/// A write at a follower needs two round trips. One that takes more than this many has waited for others.
const ROUND_TRIPS_MAX: u32 = 3;
/// The window grows by this many times the size of a write. A connection may use half of it, which so triples in each round trip.
const GROWTH_FACTOR: usize = 4;
/// It shrinks by this many times that size.
const SHRINK_FACTOR: usize = 2;

/// A large write that has ended.
#[derive(Clone, Copy)]
pub(crate) struct FinishedWrite {
    pub(crate) bytes: usize,
    pub(crate) took: Duration,
    /// That of the network, without queues.
    pub(crate) round_trip: Duration,
}

/// The window after `write`.
pub(crate) fn next_window(window: usize, bytes_max: usize, write: FinishedWrite, has_waiters: bool) -> usize {
    let next = if write.took > write.round_trip * ROUND_TRIPS_MAX {
        window.saturating_sub(write.bytes.saturating_mul(SHRINK_FACTOR))
    } else if has_waiters {
        window.saturating_add(write.bytes.saturating_mul(GROWTH_FACTOR))
    } else {
        // A window that is not used up says nothing about a larger one.
        window
    };
    next.min(bytes_max).max(WINDOW_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// The window in MiB after each turn, in which one connection fills its half with writes of 1 MiB.
    fn windows(round_trip_ms: u64, ms_per_mib: u64, has_waiters: bool) -> Vec<usize> {
        let (mut window, round_trip) = (WINDOW_BYTES_MIN, Duration::from_millis(round_trip_ms));
        let turn = |_| {
            for earlier in 1..=(window / 2 / MIB) as u64 {
                let took = round_trip + Duration::from_millis(earlier * ms_per_mib);
                window = next_window(
                    window,
                    48 * MIB,
                    FinishedWrite { bytes: MIB, took, round_trip },
                    has_waiters,
                );
            }
            window / MIB
        };
        (0..20).map(turn).collect()
    }

    #[test]
    fn window_grows_only_for_waiting_writes_between_distant_members() {
        assert_eq!(windows(100, 2, true)[..4], [12, 36, 48, 48]);
        assert_eq!(windows(100, 2, false), [4; 20]);
        assert_eq!(windows(0, 2, true), [4; 20]);
    }

    #[test]
    fn window_stays_small_on_a_narrow_link() {
        let found = windows(100, 100, true);
        assert!(found.iter().all(|mib| *mib <= 12), "{found:?}");
    }
}
