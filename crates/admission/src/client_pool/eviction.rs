//! Decides when connections are closed for lack of memory, and which. It measures nothing, and closes nothing.
//!
//! Closing only serves to keep the kernel from killing the member. So a shortage that does not get worse closes no connection, and
//! one that the connections have not caused may go further than one that they have.

use std::time::{Duration, Instant};

use memory::MemoryPlan;

/// Connections that were closed get this long to end, before more are closed.
const CLOSING_TIME: Duration = Duration::from_millis(100);
/// Estimates are too rough to tell connections apart by less than this.
const RESOLUTION_BYTES: usize = 64 << 10;
/// A connection that holds more does not count as idle, even if its streams are quiet: it may be leaking them.
const IDLE_BYTES_MAX: usize = 256 << 10;

/// One measurement, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) free: usize,
    /// What the clients hold outside the queues for responses.
    pub(super) held: usize,
    /// Whether much is used by other processes, or by a single response that was found to fit.
    pub(super) has_other_cause: bool,
}

/// A time in which so little memory is free that connections may be closed.
pub(super) struct Shortage {
    /// The best figures since the free memory last fell clearly.
    baseline: Sample,
    closed_at: Option<Instant>,
}

impl Shortage {
    pub(super) fn new(first: Sample, plan: &MemoryPlan) -> Self {
        // In the last step, there may be no time for a second measurement.
        Self { baseline: Sample { free: first.free.max(plan.step), ..first }, closed_at: None }
    }

    /// Whether connections have to be closed now.
    pub(super) fn is_closing_due(&mut self, now: Instant, sample: Sample, plan: &MemoryPlan) -> bool {
        let change_min = plan.step / 4;
        // The memory of closed connections can be reused, although the allocator has not returned it yet.
        let delay = CLOSING_TIME + 2 * Duration::from_millis(plan.purge_delay_ms.into());
        let is_exhausted = sample.free < change_min && self.closed_at.is_none_or(|at| now - at >= delay);
        self.baseline.held = self.baseline.held.min(sample.held);
        self.baseline.free = self.baseline.free.max(sample.free);
        if sample.free + change_min > self.baseline.free && !is_exhausted {
            return false;
        }
        let before = std::mem::replace(&mut self.baseline, sample);
        // A response that has just ended may still be a part of the measurement.
        let has_other_cause = sample.has_other_cause || before.has_other_cause;
        let have_clients_grown = sample.held >= before.held + change_min / 2;
        let steps_min = match (have_clients_grown, has_other_cause) {
            (true, false) => 3,
            (false, true) => 1,
            _ => 2,
        };
        sample.free < steps_min * plan.step
    }

    pub(super) fn record_closing(&mut self, now: Instant) {
        self.closed_at = Some(now);
    }

    /// Whether closed connections may still be ending.
    pub(super) fn is_closing(&self, now: Instant) -> bool {
        self.closed_at.is_some_and(|at| now - at < CLOSING_TIME)
    }
}

/// A connection that could be closed.
pub(super) struct Candidate<T> {
    pub(super) connection: T,
    /// Later connections have higher numbers.
    pub(super) number: u64,
    /// All that it holds, and the part of that which is data on its way.
    pub(super) bytes: usize,
    pub(super) in_flight_bytes: usize,
}

/// Chooses the connections that free `missing` bytes: the largest first, and among similar ones the newest. Idle ones come last,
/// and keep `idle_bytes_min` together.
pub(super) fn choose<T>(
    mut candidates: Vec<Candidate<T>>,
    mut missing: usize,
    idle_bytes_min: usize,
) -> Vec<T> {
    let is_idle = |candidate: &Candidate<T>| {
        candidate.in_flight_bytes < RESOLUTION_BYTES && candidate.bytes < IDLE_BYTES_MAX
    };
    let mut idle_bytes: usize = candidates.iter().filter(|each| is_idle(each)).map(|each| each.bytes).sum();
    candidates.sort_unstable_by_key(|each| (!is_idle(each), each.bytes / RESOLUTION_BYTES, each.number));
    let mut chosen = Vec::new();
    while let Some(next) =
        candidates.pop_if(|next| missing > 0 && (!is_idle(next) || idle_bytes > idle_bytes_min))
    {
        missing = missing.saturating_sub(next.bytes);
        idle_bytes -= if is_idle(&next) { next.bytes } else { 0 };
        chosen.push(next.connection);
    }
    chosen
}
