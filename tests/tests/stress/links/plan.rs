//! What a seed chooses, and the timers and time limits that follow from it.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tests::cluster::PacketLink;

use super::writes::LARGE_BYTES;

const ROUND_TRIP_MAX: Duration = Duration::from_millis(600);
const BITS_PER_SECOND_MIN: u32 = 512_000;
/// Below this rate, the manual advises a longer heartbeat interval.
const SLOW_BITS_PER_SECOND: u32 = 10_000_000;

#[derive(Clone, Copy, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "a seed draws each of them by itself")]
pub(super) struct Plan {
    /// That of the idle link.
    pub(super) round_trip: Duration,
    /// Without a rate, the link is a proxy on loopback, which needs no root.
    pub(super) bits_per_second: Option<u32>,
    pub(super) has_tls: bool,
    /// Whether each peer URL leads to a TCP proxy on the near machine.
    pub(super) has_proxy: bool,
    /// Whether nothing answers at the first of each member's two peer URLs.
    pub(super) has_dead_url: bool,
    /// Whether the far member is the leader until its restart.
    pub(super) is_leader_far: bool,
    /// Whether that restart begins with SIGKILL instead of SIGTERM.
    pub(super) is_killed: bool,
    /// For how long the link stays cut when the streams have ended.
    extra_outage: Duration,
    /// Whether the far member is replaced by `--auto-replace` instead of an operator.
    pub(super) replaces_itself: bool,
    /// Whether its replacement gets a snapshot instead of the log.
    pub(super) needs_snapshot: bool,
}

impl Plan {
    /// The plan of the short test.
    pub(super) const LOOPBACK: Self = Self {
        round_trip: Duration::from_millis(520),
        bits_per_second: None,
        has_tls: true,
        has_proxy: true,
        has_dead_url: false,
        is_leader_far: false,
        is_killed: true,
        extra_outage: Duration::from_secs(2),
        replaces_itself: false,
        needs_snapshot: false,
    };

    /// The seeds 0 to 3 are the corners of what the manual promises.
    pub(super) fn draw(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let drawn = Self {
            round_trip: Duration::from_millis(rng.random_range(0..=ROUND_TRIP_MAX.as_millis() as u64)),
            bits_per_second: Some(BITS_PER_SECOND_MIN << rng.random_range(0..=6_u32)),
            has_tls: rng.random(),
            has_proxy: rng.random(),
            has_dead_url: rng.random(),
            is_leader_far: rng.random(),
            is_killed: rng.random(),
            extra_outage: Duration::from_secs(rng.random_range(2..=18)),
            replaces_itself: rng.random(),
            needs_snapshot: rng.random(),
        };
        let distant = Self { round_trip: ROUND_TRIP_MAX, has_tls: true, ..drawn };
        let slow = |plan| Self { bits_per_second: Some(BITS_PER_SECOND_MIN), ..plan };
        let close = Self { round_trip: Duration::from_millis(20), has_dead_url: false, ..drawn };
        match seed {
            0 => Self {
                bits_per_second: Some(BITS_PER_SECOND_MIN << 6),
                has_proxy: false,
                is_leader_far: true,
                replaces_itself: true,
                ..distant
            },
            1 => slow(Self { has_proxy: true, is_leader_far: false, needs_snapshot: true, ..close }),
            2 => slow(Self {
                has_proxy: true,
                has_dead_url: true,
                is_leader_far: false,
                replaces_itself: true,
                needs_snapshot: false,
                ..distant
            }),
            3 => slow(Self { has_proxy: false, is_leader_far: true, needs_snapshot: true, ..distant }),
            _ => drawn,
        }
    }

    fn busy_round_trip(&self) -> Duration {
        self.round_trip + self.bits_per_second.map_or(Duration::ZERO, |_| PacketLink::QUEUE_TIME_MAX)
    }

    /// The heartbeat interval and the election timeout that docs/operations/limits.md advises.
    pub(super) fn timers(&self) -> (Duration, Duration) {
        let is_slow = self.bits_per_second.is_some_and(|rate| rate < SLOW_BITS_PER_SECOND);
        let heartbeat = if is_slow {
            self.busy_round_trip().max(Duration::from_millis(500))
        } else {
            Duration::from_millis(100)
        };
        (heartbeat, 10 * heartbeat.max(self.busy_round_trip()))
    }

    /// For how long the link is cut. A stream ends after ten heartbeats, or two seconds.
    pub(super) fn outage(&self) -> Duration {
        (10 * self.timers().0).max(Duration::from_secs(2)) + self.extra_outage
    }

    /// What the link needs for a large write: its time with the packets' headers, and the round trips of TCP's slow start.
    pub(super) fn large_write_time(&self) -> Duration {
        let at_rate = |rate| Duration::from_secs(8 * LARGE_BYTES as u64).mul_f64(1.04) / rate;
        self.bits_per_second.map_or(Duration::ZERO, at_rate) + 8 * self.busy_round_trip()
    }

    /// One connection to a member: a start or the pause after a failure, an attempt that has begun too early, the wait at a dead
    /// URL, and the handshakes.
    fn reconnection_time(&self) -> Duration {
        let attempt = (10 * self.timers().0).min(Duration::from_secs(5));
        Duration::from_secs(if self.has_dead_url { 7 } else { 2 }) + attempt + 4 * self.busy_round_trip()
    }

    /// The time in which all members must have caught up, if so many large writes cross the link, and so many connections are opened
    /// after each other.
    pub(super) fn catch_up_time_max(&self, large_writes: u32, connections: u32) -> Duration {
        // The short test shares the machine with tests that compute.
        let slack = Duration::from_secs(if self.bits_per_second.is_none() { 30 } else { 0 });
        3 * large_writes * self.large_write_time()
            + 2 * self.timers().1
            + connections * self.reconnection_time()
            + slack
    }
}
