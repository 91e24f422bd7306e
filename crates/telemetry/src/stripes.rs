//! Counters for concurrent use. Each thread counts in its own stripe, so that cores do not compete for cache lines. A
//! scrape adds the stripes up.
//!
//! INVARIANT: reported values never decrease.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use metrics::CounterFn;

/// The number of stripes. If there are more threads, they share them.
pub(crate) const STRIPES: usize = 8;
/// Counters per block. Within a block, the counters of a stripe are contiguous.
const BLOCK_COUNTERS: usize = 256;

thread_local! {
    static STRIPE: usize = {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        THREADS.fetch_add(1, Ordering::Relaxed) % STRIPES
    };
}

/// The stripe of this thread, below [`STRIPES`]. Falls back to the first one while the thread terminates.
pub(crate) fn current_thread_stripe() -> usize {
    STRIPE.try_with(|stripe| *stripe).unwrap_or_default()
}

type CounterBlock = [[AtomicU64; BLOCK_COUNTERS]; STRIPES];

/// One counter.
pub(crate) struct StripedCounter {
    block: Arc<CounterBlock>,
    /// The index in the block, below [`BLOCK_COUNTERS`].
    at: usize,
    /// The minimum that was set by `absolute`.
    minimum: AtomicU64,
}

impl StripedCounter {
    pub(crate) fn value(&self) -> u64 {
        let counted = self.block.iter().filter_map(|stripe| stripe.get(self.at));
        let counted: u64 = counted.map(|number| number.load(Ordering::Relaxed)).sum();
        counted.max(self.minimum.load(Ordering::Relaxed))
    }
}

impl CounterFn for StripedCounter {
    fn increment(&self, value: u64) {
        if let Some(number) = self.block.get(current_thread_stripe()).and_then(|stripe| stripe.get(self.at)) {
            number.fetch_add(value, Ordering::Relaxed);
        }
    }

    fn absolute(&self, value: u64) {
        self.minimum.fetch_max(value, Ordering::Relaxed);
    }
}

/// Gives each counter of a registry its slot in a block.
#[derive(Default)]
pub(crate) struct CounterAllocator {
    next_slot: usize,
    /// The block with free slots.
    block: Option<Arc<CounterBlock>>,
}

impl CounterAllocator {
    pub(crate) fn allocate(&mut self) -> Arc<StripedCounter> {
        let at = self.next_slot;
        self.next_slot = (at + 1) % BLOCK_COUNTERS;
        if at == 0 {
            self.block = None;
        }
        let fresh = || Arc::new(std::array::from_fn(|_| std::array::from_fn(|_| AtomicU64::new(0))));
        let block = Arc::clone(self.block.get_or_insert_with(fresh));
        Arc::new(StripedCounter { block, at, minimum: AtomicU64::new(0) })
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use crate::Registry;

    #[test]
    fn counter_sums_increments_of_all_threads() {
        let registry = Registry::new();
        // More counters than a block holds, and more threads than stripes.
        let names: Vec<String> = (0..600).map(|number| number.to_string()).collect();
        let counters = names.iter().map(|name| registry.counter("calls", "Calls.", &[("to", name)]));
        let counters: Vec<_> = counters.collect();
        thread::scope(|scope| {
            for _ in 0..20 {
                scope.spawn(|| {
                    for (counter, number) in counters.iter().zip(1..) {
                        counter.increment(number);
                    }
                });
            }
        });
        registry.counter("calls", "Calls.", &[("to", "7")]).increment(1);
        registry.counter("said", "Said.", &[]).absolute(5);
        registry.counter("said", "Said.", &[]).absolute(3);
        for _ in 0..2 {
            let text = registry.render();
            for (line, name) in (1..).zip(&names) {
                let more = u64::from(name == "7");
                let line = format!("calls{{to=\"{name}\"}} {}\n", 20 * line + more);
                assert!(text.contains(&line), "no {line} in {text}");
            }
            assert!(text.contains("\nsaid 5\n"));
        }
    }
}
