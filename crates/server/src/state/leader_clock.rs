//! The leader's wall clock, as far as this member knows it. v2 nodes expire by that clock, so their remaining TTLs are computed with it.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Instant;

use stdx::Clock;

/// This member's clock, with the wall time corrected by the measured offset of the leader's.
pub(crate) struct LeaderClock {
    local: Arc<dyn Clock>,
    offset_ns: AtomicI64,
}

impl LeaderClock {
    pub(crate) fn new(local: Arc<dyn Clock>) -> Self {
        Self { local, offset_ns: AtomicI64::new(0) }
    }

    /// Sets how far the leader's clock is ahead.
    pub(crate) fn set_offset(&self, seconds: f64) {
        self.offset_ns.store((seconds * 1e9) as i64, Ordering::Relaxed);
    }
}

impl Clock for LeaderClock {
    fn wall_ns(&self) -> i64 {
        self.local.wall_ns().saturating_add(self.offset_ns.load(Ordering::Relaxed))
    }

    fn now(&self) -> Instant {
        self.local.now()
    }
}
