//! Counters for concurrent use. Each thread counts in its own stripe, so that cores do not compete for cache lines. A
//! scrape adds the stripes up.
//!
//! INVARIANT: reported values never decrease.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use metrics::{Counter, CounterFn, Key};
use parking_lot::Mutex;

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
struct StripedCounter {
    block: Arc<CounterBlock>,
    /// The index in the block, below [`BLOCK_COUNTERS`].
    at: usize,
    /// The minimum that was set by `absolute`.
    minimum: AtomicU64,
    /// The exporter's counter, which is updated on a scrape.
    exported: Counter,
}

impl StripedCounter {
    fn publish_to_registry(&self) {
        let counted = self.block.iter().filter_map(|stripe| stripe.get(self.at));
        let counted: u64 = counted.map(|number| number.load(Ordering::Relaxed)).sum();
        self.exported.absolute(counted.max(self.minimum.load(Ordering::Relaxed)));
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

/// All counters of a registry.
#[derive(Default)]
pub(crate) struct StripedCounters(Mutex<CounterTable>);

#[derive(Default)]
struct CounterTable {
    by_key: HashMap<Key, Arc<StripedCounter>>,
    /// The block with free slots.
    block: Option<Arc<CounterBlock>>,
}

impl StripedCounters {
    /// Returns the counter with this key, and creates it if necessary. `exported` creates the exporter's counter.
    pub(crate) fn counter(&self, key: &Key, exported: impl FnOnce() -> Counter) -> Counter {
        let CounterTable { by_key, block } = &mut *self.0.lock();
        if let Some(known) = by_key.get(key) {
            return Counter::from_arc(Arc::clone(known));
        }
        let at = by_key.len() % BLOCK_COUNTERS;
        if at == 0 {
            *block = None;
        }
        let fresh = || Arc::new(std::array::from_fn(|_| std::array::from_fn(|_| AtomicU64::new(0))));
        let block = Arc::clone(block.get_or_insert_with(fresh));
        let striped =
            Arc::new(StripedCounter { block, at, minimum: AtomicU64::new(0), exported: exported() });
        by_key.insert(key.clone(), Arc::clone(&striped));
        Counter::from_arc(striped)
    }

    /// Updates the exporter's counters.
    pub(crate) fn publish_to_registry(&self) {
        self.0.lock().by_key.values().for_each(|striped| striped.publish_to_registry());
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
