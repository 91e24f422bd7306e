//! Histograms for concurrent recording. Each thread counts samples in its own stripe, directly in their buckets, which
//! takes no memory per sample. (The exporter's histograms keep every sample until the next scrape. At 100,000 requests
//! per second, they took a third of a member's memory.)
//!
//! INVARIANT: reported counts never decrease, and the counts within one scrape are consistent.

use std::array;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use metrics::{Histogram, HistogramFn, Key};
use metrics_exporter_prometheus::LabelSet;
use metrics_exporter_prometheus::formatting::{write_help_line, write_metric_line, write_type_line};

use crate::registry::Buckets;
use crate::stripes::{STRIPES, current_thread_stripe};

/// All histograms of a registry, by family name.
#[derive(Default)]
pub(crate) struct Histograms(BTreeMap<&'static str, HistogramFamily>);

struct HistogramFamily {
    help: &'static str,
    buckets: Buckets,
    /// In the order of registration.
    series: Vec<(Key, Arc<StripedHistogram>)>,
}

/// One histogram.
struct StripedHistogram {
    bounds: Vec<f64>,
    /// Created when a thread records its first sample: most histograms are used by few threads, many by none.
    stripes: [OnceLock<HistogramStripe>; STRIPES],
}

struct HistogramStripe {
    /// The number of samples per bucket. The last bucket is for samples above all bounds.
    counts: Box<[AtomicU64]>,
    /// The bits of an `f64`.
    sum: AtomicU64,
}

impl Histograms {
    /// Returns the histogram with this key, and creates it if necessary.
    ///
    /// # Panics
    /// If the family is already registered with other buckets, which is a bug.
    pub(crate) fn histogram(
        &mut self,
        name: &'static str,
        help: &'static str,
        key: Key,
        buckets: Buckets,
    ) -> Histogram {
        let family =
            self.0.entry(name).or_insert_with(|| HistogramFamily { help, buckets, series: Vec::new() });
        let first = family.buckets;
        assert!(first == buckets, "{name} is registered with different buckets: {first:?} and {buckets:?}");
        if let Some((_, known)) = family.series.iter().find(|(known, _)| *known == key) {
            return Histogram::from_arc(Arc::clone(known));
        }
        let fresh = Arc::new(StripedHistogram {
            bounds: buckets.bounds(),
            stripes: array::from_fn(|_| OnceLock::new()),
        });
        family.series.push((key, Arc::clone(&fresh)));
        Histogram::from_arc(fresh)
    }

    /// All histograms in Prometheus text format 0.0.4, with an empty line after each family.
    pub(crate) fn render(&self) -> String {
        let mut out = String::new();
        for (name, family) in &self.0 {
            write_help_line(&mut out, name, None, None, family.help);
            write_type_line(&mut out, name, None, None, "histogram");
            for (key, striped) in &family.series {
                #[allow(
                    clippy::default_trait_access,
                    reason = "the type is from a crate that is not a direct dependency"
                )]
                let labels = LabelSet::from_key_and_global(key, &Default::default());
                striped.render(&mut out, name, &labels);
            }
            out.push('\n');
        }
        out
    }
}

impl StripedHistogram {
    fn render(&self, out: &mut String, name: &str, labels: &LabelSet) {
        let stripes = || self.stripes.iter().filter_map(OnceLock::get);
        let mut count = 0;
        for (at, bound) in self.bounds.iter().map(Some).chain([None]).enumerate() {
            let here = stripes().filter_map(|stripe| stripe.counts.get(at));
            count += here.map(|number| number.load(Ordering::Relaxed)).sum::<u64>();
            let bound = bound.map_or_else(|| "+Inf".to_owned(), ToString::to_string);
            write_metric_line(out, name, Some("bucket"), labels, Some(("le", bound)), count, None);
        }
        let sum: f64 = stripes().map(|stripe| f64::from_bits(stripe.sum.load(Ordering::Relaxed))).sum();
        // An empty sum of floats is -0, so 0 is added.
        write_metric_line::<&str, f64>(out, name, Some("sum"), labels, None, sum + 0.0, None);
        write_metric_line::<&str, u64>(out, name, Some("count"), labels, None, count, None);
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
        let _always_some = stripe.sum.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more);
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
