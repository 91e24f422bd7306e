//! The metrics of one member, in Prometheus text format as Go programs write it.
//!
//! Families are sorted, each with HELP and TYPE and without empty lines between them. The process-wide recorder of the
//! `metrics` crate is never used.
//!
//! INVARIANT: a family has a single type and a single set of buckets.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Label, Level, Metadata, Recorder, SharedString};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use parking_lot::Mutex;

use crate::histograms::Histograms;
use crate::process::ProcessMetrics;
use crate::stripes::StripedCounters;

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
#[derive(Clone)]
pub struct Registry(Arc<RegistryState>);

struct RegistryState {
    /// Counters and gauges.
    recorder: PrometheusRecorder,
    stripes: StripedCounters,
    process: ProcessMetrics,
    histograms: Mutex<Histograms>,
    /// Families that already have a help text. The recorder stores repeated descriptions until the next scrape, which
    /// may never happen.
    described: Mutex<HashSet<&'static str>>,
}

impl Default for Registry {
    fn default() -> Self {
        Self::new()
    }
}

impl Registry {
    /// Creates a registry with only the `process_*` and `os_fd_*` families.
    pub fn new() -> Self {
        let recorder = PrometheusBuilder::new().build_recorder();
        let process = ProcessMetrics::register(&recorder);
        let (stripes, histograms, described) =
            (StripedCounters::default(), Mutex::default(), Mutex::default());
        Self(Arc::new(RegistryState { recorder, stripes, process, histograms, described }))
    }

    /// Returns the counter with this name and these labels, and creates it if necessary.
    pub fn counter(
        &self,
        name: &'static str,
        help: &'static str,
        labels: &[(&'static str, &str)],
    ) -> Counter {
        let key = metric_key(name, labels);
        self.0.stripes.counter(&key, || {
            if self.0.described.lock().insert(name) {
                let help = SharedString::const_str(help);
                self.0.recorder.describe_counter(KeyName::from_const_str(name), None, help);
            }
            self.0.recorder.register_counter(&key, &METADATA)
        })
    }

    /// Returns the gauge with this name and these labels, and creates it if necessary.
    pub fn gauge(&self, name: &'static str, help: &'static str, labels: &[(&'static str, &str)]) -> Gauge {
        if self.0.described.lock().insert(name) {
            self.0.recorder.describe_gauge(
                KeyName::from_const_str(name),
                None,
                SharedString::const_str(help),
            );
        }
        self.0.recorder.register_gauge(&metric_key(name, labels), &METADATA)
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
        self.0.histograms.lock().histogram(name, help, metric_key(name, labels), buckets)
    }

    /// All metrics in Prometheus text format 0.0.4.
    pub fn render(&self) -> String {
        self.0.process.update(&self.0.recorder);
        self.0.stripes.publish_to_registry();
        merge_families(&[self.0.recorder.handle().render(), self.0.histograms.lock().render()])
    }
}

const METADATA: Metadata<'static> = Metadata::new("kvorum", Level::INFO, None);

fn metric_key(name: &'static str, labels: &[(&'static str, &str)]) -> Key {
    let labels: Vec<Label> =
        labels.iter().map(|(name, value)| Label::new(*name, (*value).to_owned())).collect();
    Key::from_parts(name, labels)
}

/// Merges the families of several texts, sorted by name. The exporter puts an empty line after each family and escapes
/// line breaks in values, so empty lines only separate families.
fn merge_families(texts: &[String]) -> String {
    let mut families = BTreeMap::new();
    for family in texts.iter().flat_map(|text| text.split("\n\n")).map(|family| family.trim_end_matches('\n'))
    {
        // "# HELP name ..." or "# TYPE name ..."
        if let Some(name) = family.split(' ').nth(2) {
            families.insert(name, family);
        }
    }
    let mut out = String::with_capacity(texts.iter().map(String::len).sum());
    for (name, family) in families {
        for line in sorted_family_lines(name, family) {
            out.push_str(line);
            out.push('\n');
        }
    }
    out
}

/// The lines of a family, in a stable order. Those of a histogram stay as they are, because buckets must be in order.
fn sorted_family_lines<'a>(name: &str, family: &'a str) -> Vec<&'a str> {
    let mut lines: Vec<&str> = family.lines().collect();
    let heads = lines.iter().take_while(|line| line.starts_with('#')).count();
    let histogram = lines.iter().take(heads).any(|line| line.ends_with(" histogram"));
    if !histogram {
        lines[heads..].sort_unstable();
    }
    ProcessMetrics::mark_cpu_metric_as_counter(name, &mut lines[..heads]);
    lines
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
