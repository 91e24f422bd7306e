//! Limits the number of calls in progress for all clients together.
//!
//! The first call of each connection is not counted, since connections have their own limit. A new connection can thus
//! always make a call, even if other clients use up the limit. The count is split into stripes, so that threads do not
//! compete for a single counter: a stripe reserves several slots at once, and returns those that it does not need.
//!
//! INVARIANT: at most `calls_max` calls are counted at once; slightly fewer if stripes have unused slots.

use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

/// The number of stripes. If there are more threads, they share stripes, which only costs time.
const STRIPES: usize = 8;
/// The maximum number of slots that a stripe reserves at once.
const BATCH_MAX: i64 = 256;

/// A connection may have this many calls, even if fewer are left for others.
const GUARANTEED_CALLS: u32 = 100;

/// A limit for calls in progress.
#[derive(Debug)]
pub(crate) struct CallLimit {
    /// Slots that are not reserved by a stripe.
    left: AtomicI64,
    /// The reserved but unused slots of each stripe.
    spare: [PaddedCounter; STRIPES],
    batch: i64,
}

/// Has a cache line of its own, which avoids false sharing.
#[derive(Debug, Default)]
#[repr(align(128))]
struct PaddedCounter(AtomicI64);

thread_local! {
    static STRIPE: usize = {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        NEXT.fetch_add(1, Ordering::Relaxed) % STRIPES
    };
}

impl CallLimit {
    /// Creates a limit of `calls_max` calls.
    pub(crate) fn new(calls_max: usize) -> Self {
        let calls_max = i64::try_from(calls_max).unwrap_or(i64::MAX);
        // Stripes reserve at most an eighth of all slots without using them.
        let batch = (calls_max / (8 * 2 * STRIPES as i64)).clamp(1, BATCH_MAX);
        Self { left: AtomicI64::new(calls_max), spare: Default::default(), batch }
    }

    /// Whether more calls are free than one connection has already. So it never takes the last ones from the others.
    pub(crate) fn has_capacity_for(&self, calls: u32) -> bool {
        calls <= GUARANTEED_CALLS || i64::from(calls) <= self.left.load(Ordering::Relaxed)
    }

    /// Takes a slot. Returns false if there is none.
    pub(crate) fn try_acquire(&self) -> bool {
        let spare = self.counter_for_thread();
        if spare.fetch_sub(1, Ordering::Relaxed) > 0 {
            return true;
        }
        let taken = if self.reserve(self.batch) { self.batch } else { i64::from(self.reserve(1)) };
        // The call uses one of the reserved slots, which was subtracted above.
        spare.fetch_add(taken.max(1), Ordering::Relaxed);
        taken > 0
    }

    /// Returns a slot.
    pub(crate) fn release(&self) {
        let spare = self.counter_for_thread();
        let returned = spare.fetch_add(1, Ordering::Relaxed) >= 2 * self.batch;
        // Other threads may have used the slots in the meantime.
        let less = |places: i64| (places >= self.batch).then(|| places - self.batch);
        if returned && spare.try_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok() {
            self.left.fetch_add(self.batch, Ordering::Relaxed);
        }
    }

    fn reserve(&self, calls: i64) -> bool {
        let less = |left: i64| (left >= calls).then(|| left - calls);
        self.left.try_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok()
    }

    fn counter_for_thread(&self) -> &AtomicI64 {
        // A thread that is exiting may not have a stripe any more.
        let at = STRIPE.try_with(|stripe| *stripe).unwrap_or_default();
        let [first, ..] = &self.spare;
        &self.spare.get(at).unwrap_or(first).0
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use super::*;

    #[test]
    fn limit_admits_exactly_calls_max() {
        for calls_max in [0, 1, 5, 1000, 100_000] {
            let call_limit = CallLimit::new(calls_max);
            for _ in 0..2 {
                let entered = (0..calls_max + 10).filter(|_| call_limit.try_acquire()).count();
                assert_eq!(entered, calls_max, "one thread can use all places");
                assert!(!call_limit.try_acquire(), "a rejected call takes no place");
                (0..entered).for_each(|_| call_limit.release());
            }
        }
    }

    #[test]
    fn concurrent_threads_never_exceed_limit() {
        const CALLS_MAX: usize = 64;
        let (call_limit, inside, most) =
            (CallLimit::new(CALLS_MAX), AtomicUsize::new(0), AtomicUsize::new(0));
        let refused = AtomicBool::new(false);
        std::thread::scope(|scope| {
            for _ in 0..12 {
                scope.spawn(|| {
                    for _ in 0..500 {
                        let entered = (0..10).filter(|_| call_limit.try_acquire()).count();
                        refused.fetch_or(entered < 10, Ordering::Relaxed);
                        let now = inside.fetch_add(entered, Ordering::Relaxed) + entered;
                        most.fetch_max(now, Ordering::Relaxed);
                        std::thread::yield_now();
                        inside.fetch_sub(entered, Ordering::Relaxed);
                        (0..entered).for_each(|_| call_limit.release());
                    }
                });
            }
        });
        assert!(most.into_inner() <= CALLS_MAX);
        let held: i64 = call_limit.spare.iter().map(|spare| spare.0.load(Ordering::Relaxed)).sum();
        assert_eq!(call_limit.left.into_inner() + held, CALLS_MAX as i64, "all places are free in the end");
    }
}
