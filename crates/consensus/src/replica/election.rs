//! Election timeouts. raft would use the thread's random number generator, but a replica must be deterministic, so it
//! has its own.

/// The election timeout for raft itself: practically never, but far from overflowing its counters.
pub(crate) const NEVER_TICKS: usize = 1 << 40;

/// The minimum range of timeouts. With fewer values, members would too often start elections at the same time.
const SPREAD_TICKS_MIN: usize = 10;
/// The same for short timeouts.
const SOON_TICKS_MIN: usize = 4;
/// The number of short timeouts after the leader's process has ended. Other members may notice it a little later, and
/// do not vote before that.
const FAST_CAMPAIGNS_MAX: u32 = 8;

/// The current election timeout.
pub(crate) struct ElectionTimer {
    state: u64,
    ticks_min: usize,
    ticks_soon: usize,
    ticks: usize,
    // The term, leader and role for which the timeout was chosen.
    drawn_for: (u64, u64, u8),
    // The number of short timeouts left.
    hurries: u32,
}

impl ElectionTimer {
    /// Chooses timeouts from [min, 1.5 min). The range is half as wide as usual, since ticks are shorter than
    /// heartbeats. Short timeouts are from [1, soon].
    pub(crate) fn new(seed: u64, ticks_min: usize, ticks_soon: usize) -> Self {
        let mut timer =
            Self { state: seed, ticks_min, ticks_soon, ticks: ticks_min, drawn_for: (0, 0, 0), hurries: 0 };
        timer.draw();
        timer
    }

    /// Uses short timeouts, because the leader has failed.
    pub(crate) fn hurry(&mut self) {
        self.hurries = FAST_CAMPAIGNS_MAX;
    }

    /// Whether the timeout has expired after `elapsed` ticks. A new term, leader or role gets a new timeout.
    pub(crate) fn is_over(&mut self, elapsed: usize, situation: (u64, u64, u8)) -> bool {
        if self.drawn_for != situation {
            self.drawn_for = situation;
            if situation.1 != raft::INVALID_ID {
                self.hurries = 0;
            }
            self.draw();
        }
        elapsed >= self.ticks
    }

    /// Chooses a new timeout.
    pub(crate) fn draw(&mut self) {
        // splitmix64: short, and random enough to separate the members.
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^= mixed >> 31;
        let (least, spread) = if self.hurries > 0 {
            self.hurries -= 1;
            (1, self.ticks_soon.max(SOON_TICKS_MIN))
        } else {
            (self.ticks_min, (self.ticks_min / 2).max(SPREAD_TICKS_MIN.min(self.ticks_min)))
        };
        self.ticks = least + (mixed % spread.max(1) as u64) as usize;
    }
}
