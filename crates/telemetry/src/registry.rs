//! The metrics of one member, in Prometheus text format as Go programs write it.
//!
//! Families are sorted, each with HELP and TYPE and without empty lines between them. The process-wide recorder of the
//! `metrics` crate is never used. Names and labels are formatted once, at registration, so a scrape only adds the numbers.
//!
//! INVARIANT: a family has a single type and a single set of buckets.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{Counter, Gauge, Histogram};
use metrics_exporter_prometheus::formatting::{
    sanitize_label_key, sanitize_label_value, sanitize_metric_name, write_help_line, write_type_line,
};
use parking_lot::Mutex;

use crate::histograms::StripedHistogram;
use crate::process::update_process_metrics;
use crate::stripes::{CounterAllocator, StripedCounter};

/// The upper bounds of a histogram's buckets: `count` bounds from `start` on, each `factor` times the previous one.
/// Larger samples are counted under `+Inf`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Buckets {
    start: f64,
    factor: f64,
    count: u32,
    /// Bounds that are not exponential.
    listed: Option<&'static [f64]>,
}

impl Buckets {
    /// etcd's bounds for waiting for a disk or a client: 1 ms to 8.192 s.
    pub const WAIT: Self = Self::exponential(0.001, 2.0, 14);
    /// etcd's bounds for work in memory: 0.1 ms to 52 s.
    pub const WORK: Self = Self::exponential(0.0001, 2.0, 20);
    /// etcd's bounds for reading all data, for example to hash it: 10 ms to 164 s.
    pub const FULL_SCAN: Self = Self::exponential(0.01, 2.0, 15);
    /// The default bounds of Go's Prometheus library, which gRPC latencies use.
    pub const CALLS: Self = Self {
        listed: Some(&[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0]),
        ..Self::exponential(0.005, 2.0, 11)
    };

    /// `count` bounds, starting with `start`. A `count` of 0 is treated as 1.
    pub const fn exponential(start: f64, factor: f64, count: u32) -> Self {
        Self { start, factor, count: if count == 0 { 1 } else { count }, listed: None }
    }

    pub(crate) fn bounds(self) -> Vec<f64> {
        if let Some(listed) = self.listed {
            return listed.to_vec();
        }
        std::iter::successors(Some(self.start), |bound| Some(bound * self.factor))
            .take(self.count as usize)
            .collect()
    }
}

/// The metrics of one member. Clones share the same metrics.
#[derive(Clone, Default)]
pub struct Registry(Arc<Mutex<RegistryState>>);

#[derive(Default)]
struct RegistryState {
    families: BTreeMap<&'static str, Family>,
    counters: CounterAllocator,
    last_scrape_bytes: usize,
}

struct Family {
    name: String,
    /// The lines HELP and TYPE.
    head: String,
    /// Each series with its formatted labels. The key has them sorted, because their order does not identify a series.
    series: BTreeMap<String, (String, Series)>,
}

#[derive(Clone)]
enum Series {
    Counter(Arc<StripedCounter>),
    /// The bits of an `f64`.
    Float(Arc<AtomicU64>),
    Histogram(Arc<StripedHistogram>),
}

impl Registry {
    /// Creates a registry with only the `process_*` and `os_fd_*` families.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the counter with this name and these labels, and creates it if necessary.
    pub fn counter(
        &self,
        name: &'static str,
        help: &'static str,
        labels: &[(&'static str, &str)],
    ) -> Counter {
        match self.register("counter", name, help, labels, |counters, _| Series::Counter(counters.allocate()))
        {
            Series::Counter(counter) => Counter::from_arc(counter),
            _ => Counter::noop(),
        }
    }

    /// Returns the gauge with this name and these labels, and creates it if necessary.
    pub fn gauge(&self, name: &'static str, help: &'static str, labels: &[(&'static str, &str)]) -> Gauge {
        self.float("gauge", name, help, labels)
    }

    /// A series of the type `kind` that can have fractions, which a [`Counter`] cannot.
    pub(crate) fn float(&self, kind: &str, name: &'static str, help: &str, labels: &[(&str, &str)]) -> Gauge {
        match self.register(kind, name, help, labels, |_, _| Series::Float(Arc::default())) {
            Series::Float(bits) => Gauge::from_arc(bits),
            _ => Gauge::noop(),
        }
    }

    /// Returns the histogram with this name and these labels, and creates it if necessary. Samples take no memory.
    ///
    /// # Panics
    /// If the family is already registered with other buckets, which is a bug.
    pub fn histogram(
        &self,
        name: &'static str,
        help: &'static str,
        labels: &[(&'static str, &str)],
        buckets: Buckets,
    ) -> Histogram {
        let series = self.register("histogram", name, help, labels, |_, sibling| {
            let first =
                if let Some(Series::Histogram(sibling)) = sibling { sibling.buckets } else { buckets };
            Series::Histogram(Arc::new(StripedHistogram::new(first)))
        });
        let Series::Histogram(histogram) = series else { return Histogram::noop() };
        let first = histogram.buckets;
        assert!(first == buckets, "{name} is registered with different buckets: {first:?} and {buckets:?}");
        Histogram::from_arc(histogram)
    }

    /// Finds a series, or adds the result of `create`, which gets another series of the family.
    fn register(
        &self,
        kind: &str,
        name: &'static str,
        help: &str,
        labels: &[(&str, &str)],
        create: impl FnOnce(&mut CounterAllocator, Option<&Series>) -> Series,
    ) -> Series {
        let mut pairs: Vec<String> = labels
            .iter()
            .map(|(key, value)| format!("{}=\"{}\"", sanitize_label_key(key), sanitize_label_value(value)))
            .collect();
        let text = if pairs.is_empty() { String::new() } else { ["{", &pairs.join(","), "}"].concat() };
        pairs.sort_unstable();
        let RegistryState { families, counters, .. } = &mut *self.0.lock();
        let family = families.entry(name).or_insert_with(|| {
            let (name, mut head) = (sanitize_metric_name(name), String::new());
            write_help_line(&mut head, &name, None, None, help);
            write_type_line(&mut head, &name, None, None, kind);
            Family { name, head, series: BTreeMap::new() }
        });
        let sibling = family.series.values().next().map(|(_, series)| series.clone());
        family
            .series
            .entry(pairs.concat())
            .or_insert_with(|| (text, create(counters, sibling.as_ref())))
            .1
            .clone()
    }

    /// All metrics in Prometheus text format 0.0.4.
    pub fn render(&self) -> String {
        update_process_metrics(self);
        let mut state = self.0.lock();
        // Numbers get longer.
        let mut out = String::with_capacity(state.last_scrape_bytes + 1024);
        for Family { name, head, series } in state.families.values() {
            out.push_str(head);
            for (labels, series) in series.values() {
                let _infallible = match series {
                    Series::Counter(counter) => writeln!(out, "{name}{labels} {}", counter.value()),
                    Series::Float(bits) => {
                        writeln!(out, "{name}{labels} {}", f64::from_bits(bits.load(Ordering::Relaxed)))
                    }
                    Series::Histogram(histogram) => histogram.render(&mut out, name, labels),
                };
            }
        }
        state.last_scrape_bytes = out.len();
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render_family(registry: &Registry, name: &str) -> String {
        let text = registry.render();
        let of_family = |line: &&str| line.contains(&format!(" {name} ")) || line.starts_with(name);
        text.lines().filter(of_family).fold(String::new(), |all, line| all + line + "\n")
    }

    #[test]
    fn counters_and_gauges_render_as_in_go() {
        let registry = Registry::new();
        registry.counter("b_total", "Counts b.", &[("type", "y")]).increment(2);
        registry.counter("b_total", "Counts b.", &[("type", "x\n\"")]).increment(1);
        registry.counter("b_total", "Counts b.", &[("type", "y")]).increment(3);
        registry.gauge("a", "Is a.", &[]).set(1.5);
        assert_eq!(render_family(&registry, "a"), "# HELP a Is a.\n# TYPE a gauge\na 1.5\n");
        assert_eq!(
            render_family(&registry, "b_total"),
            "# HELP b_total Counts b.\n# TYPE b_total counter\nb_total{type=\"x\\n\\\"\"} 1\nb_total{type=\"y\"} 5\n"
        );
    }

    #[test]
    fn order_of_labels_does_not_make_another_series() {
        let registry = Registry::new();
        registry.counter("b_total", "Counts b.", &[("y", "1"), ("x", "2")]).increment(1);
        registry.counter("b_total", "Counts b.", &[("x", "2"), ("y", "1")]).increment(1);
        assert!(render_family(&registry, "b_total").ends_with("counter\nb_total{y=\"1\",x=\"2\"} 2\n"));
    }

    #[test]
    fn histogram_renders_before_first_sample() {
        let registry = Registry::new();
        let buckets = Buckets::exponential(0.001, 2.0, 2);
        let histogram = registry.histogram("h_seconds", "Takes time.", &[("op", "Put")], buckets);
        assert!(render_family(&registry, "h_seconds").ends_with("h_seconds_count{op=\"Put\"} 0\n"));
        for sample in [0.001, 0.0015, 7.0] {
            histogram.record(sample);
        }
        assert_eq!(
            render_family(&registry, "h_seconds"),
            "# HELP h_seconds Takes time.\n# TYPE h_seconds histogram\n\
             h_seconds_bucket{op=\"Put\",le=\"0.001\"} 1\nh_seconds_bucket{op=\"Put\",le=\"0.002\"} 2\n\
             h_seconds_bucket{op=\"Put\",le=\"+Inf\"} 3\nh_seconds_sum{op=\"Put\"} 7.0025\n\
             h_seconds_count{op=\"Put\"} 3\n"
        );
    }

    #[test]
    fn latency_bucket_bounds_match_etcd() {
        let bounds = Buckets::WAIT.bounds();
        assert_eq!((bounds.len(), bounds[0], bounds[13]), (14, 0.001, 8.192));
    }

    #[test]
    fn families_are_sorted_and_each_has_help_and_type() {
        let registry = Registry::new();
        registry.histogram("etcd_disk_wal_fsync_duration_seconds", "Syncs.", &[], Buckets::WAIT).record(0.1);
        registry.gauge("etcd_server_has_leader", "Leads.", &[]).set(1.0);
        let text = registry.render();
        let names = |kind: &str| -> Vec<String> {
            let heads = text.lines().filter_map(|line| line.strip_prefix(&format!("# {kind} ")));
            heads.filter_map(|rest| rest.split(' ').next()).map(str::to_owned).collect()
        };
        assert_eq!(names("HELP"), names("TYPE"));
        assert!(names("TYPE").is_sorted());
        assert!(!text.contains("\n\n") && text.ends_with('\n') && text.starts_with("# HELP "));
    }

    #[test]
    fn registries_do_not_share_metrics() {
        let (one, other) = (Registry::new(), Registry::new());
        one.counter("a_total", "Counts.", &[]).increment(1);
        assert!(!other.render().contains("a_total"));
        assert!(one.clone().render().contains("a_total 1\n"));
    }
}
