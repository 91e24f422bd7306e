//! Histograms for concurrent recording. Each thread counts samples in its own stripe, directly in their buckets, which
//! takes no memory per sample. (The exporter's histograms keep every sample until the next scrape. At 100,000 requests
//! per second, they took a third of a member's memory.)
//!
//! INVARIANT: reported counts never decrease, and the counts within one scrape are consistent.

use std::fmt::{self, Write as _};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use metrics::HistogramFn;

use crate::registry::Buckets;
use crate::stripes::{STRIPES, current_thread_stripe};

/// One histogram.
pub(crate) struct StripedHistogram {
    pub(crate) buckets: Buckets,
    bounds: Vec<f64>,
    /// The values of the label `le`.
    bound_texts: Vec<String>,
    /// Created when a thread records its first sample: most histograms are used by few threads, many by none.
    stripes: [OnceLock<HistogramStripe>; STRIPES],
}

struct HistogramStripe {
    /// The number of samples per bucket. The last bucket is for samples above all bounds.
    counts: Box<[AtomicU64]>,
    /// The bits of an `f64`.
    sum: AtomicU64,
}

impl StripedHistogram {
    pub(crate) fn new(buckets: Buckets) -> Self {
        let bounds = buckets.bounds();
        let bound_texts = bounds.iter().map(ToString::to_string).chain(["+Inf".to_owned()]).collect();
        Self { buckets, bounds, bound_texts, stripes: [const { OnceLock::new() }; STRIPES] }
    }

    /// Appends its lines. `labels` is empty, or in braces.
    pub(crate) fn render(&self, out: &mut String, name: &str, labels: &str) -> fmt::Result {
        let stripes = || self.stripes.iter().filter_map(OnceLock::get);
        let (others, separator) = labels.strip_suffix('}').map_or(("", "{"), |others| (others, ","));
        let prefix = [name, "_bucket", others, separator, "le=\""].concat();
        let mut count = 0;
        for (at, bound) in self.bound_texts.iter().enumerate() {
            let here = stripes().filter_map(|stripe| stripe.counts.get(at));
            count += here.map(|number| number.load(Ordering::Relaxed)).sum::<u64>();
            writeln!(out, "{prefix}{bound}\"}} {count}")?;
        }
        let sum: f64 = stripes().map(|stripe| f64::from_bits(stripe.sum.load(Ordering::Relaxed))).sum();
        // An empty sum of floats is -0, so 0 is added.
        writeln!(out, "{name}_sum{labels} {}\n{name}_count{labels} {count}", sum + 0.0)
    }
}

impl HistogramFn for StripedHistogram {
    fn record(&self, value: f64) {
        if value.is_nan() {
            return;
        }
        let Some(stripe) = self.stripes.get(current_thread_stripe()) else { return };
        let stripe = stripe.get_or_init(|| HistogramStripe {
            counts: (0..=self.bounds.len()).map(|_| AtomicU64::new(0)).collect(),
            sum: AtomicU64::new(0),
        });
        let at = self.bounds.partition_point(|bound| *bound < value);
        if let Some(count) = stripe.counts.get(at) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        // Threads rarely share a stripe, so the update is rarely repeated.
        let more = |bits| Some((f64::from_bits(bits) + value).to_bits());
        let _always_some = stripe.sum.try_update(Ordering::Relaxed, Ordering::Relaxed, more);
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use crate::{Buckets, Registry};

    #[test]
    fn histogram_sums_samples_of_all_threads() {
        let registry = Registry::new();
        let buckets = Buckets::exponential(1.0, 2.0, 3);
        let histogram = registry.histogram("h", "Holds.", &[], buckets);
        thread::scope(|scope| {
            for _ in 0..20 {
                scope.spawn(|| [0.5, 1.0, 1.5, 4.0, 9.0, f64::NAN].map(|sample| histogram.record(sample)));
            }
        });
        registry.histogram("h", "Holds.", &[], buckets).record(3.0);
        let wanted = "# HELP h Holds.\n# TYPE h histogram\nh_bucket{le=\"1\"} 40\nh_bucket{le=\"2\"} 60\n\
                      h_bucket{le=\"4\"} 81\nh_bucket{le=\"+Inf\"} 101\nh_sum 323\nh_count 101\n";
        assert!(registry.render().contains(wanted), "{}", registry.render());
    }
}
