//! Election timeouts. raft would use the thread's random number generator, but a replica must be deterministic, so it
//! has its own.

/// The election timeout for raft itself: practically never, but far from overflowing its counters.
pub(crate) const NEVER_TICKS: usize = 1 << 40;

/// The minimum range of timeouts. With fewer values, members would too often start elections at the same time.
const SPREAD_TICKS_MIN: usize = 10;
/// The same for short timeouts.
const FAST_TICKS_MIN: usize = 4;

/// The current election timeout.
pub(crate) struct ElectionTimer {
    rng_state: u64,
    ticks_min: usize,
    fast_ticks_max: usize,
    ticks: usize,
    // The term, leader and role for which the timeout was chosen.
    chosen_for: (u64, u64, u8),
    // The longest of the short timeouts, while those are used.
    fast_range: Option<usize>,
}

impl ElectionTimer {
    /// Chooses timeouts from [min, 1.5 min). The range is half as wide as usual, since ticks are shorter than
    /// heartbeats. Short timeouts are at first from [1, `fast_ticks_max`].
    pub(crate) fn new(seed: u64, ticks_min: usize, fast_ticks_max: usize) -> Self {
        let mut timer = Self {
            rng_state: seed,
            ticks_min,
            fast_ticks_max,
            ticks: ticks_min,
            chosen_for: (0, 0, 0),
            fast_range: None,
        };
        timer.randomize();
        timer
    }

    /// Uses short timeouts, because the leader has failed.
    pub(crate) fn use_fast_timeouts(&mut self) {
        self.fast_range = Some(self.fast_ticks_max.max(FAST_TICKS_MIN));
    }

    /// Ends the short timeouts, because this member has won.
    pub(crate) fn use_normal_timeouts(&mut self) {
        self.fast_range = None;
    }

    /// Chooses the timeout after which a campaign that begins now has failed.
    ///
    /// Between distant members, short timeouts collide, and end before the votes arrive. The distance is not known here, so each
    /// campaign doubles their range, until it has reached the normal timeout.
    pub(crate) fn begin_campaign(&mut self) {
        let widened = |range| (range < self.ticks_min).then(|| self.ticks_min.min(2 * range));
        self.fast_range = self.fast_range.and_then(widened);
        self.randomize();
    }

    /// Whether the timeout has expired after `elapsed` ticks. A new term, leader or role gets a new timeout.
    pub(crate) fn has_expired(&mut self, elapsed: usize, situation: (u64, u64, u8)) -> bool {
        if self.chosen_for != situation {
            self.chosen_for = situation;
            if situation.1 != raft::INVALID_ID {
                self.fast_range = None;
            }
            self.randomize();
        }
        elapsed >= self.ticks
    }

    /// Chooses a new timeout.
    fn randomize(&mut self) {
        // splitmix64: short, and random enough to separate the members.
        self.rng_state = self.rng_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.rng_state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^= mixed >> 31;
        let (least, spread) = if let Some(range) = self.fast_range {
            let least = (range / 4).max(1);
            (least, range + 1 - least)
        } else {
            (self.ticks_min, (self.ticks_min / 2).max(SPREAD_TICKS_MIN.min(self.ticks_min)))
        };
        self.ticks = least + (mixed % spread.max(1) as u64) as usize;
    }
}
