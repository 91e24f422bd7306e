//! Parses metrics in Prometheus' text format: families with their type, label names and bucket bounds.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use ::tests::http1;
use anyhow::{Context, bail, ensure};

/// Timeout for a response.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Metric families by name.
pub(crate) type MetricFamilies = BTreeMap<String, MetricFamily>;

/// The common properties of all samples of a metric.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct MetricFamily {
    pub(crate) kind: String,
    /// The label names, except `le` and `quantile`.
    pub(crate) labels: BTreeSet<String>,
    /// The upper bounds of a histogram's buckets without the infinite one. Empty if there are no samples.
    pub(crate) bounds: Vec<f64>,
    /// Whether there are samples.
    pub(crate) has_samples: bool,
}

/// Reads the metrics of a server.
pub(crate) fn scrape(address: SocketAddr) -> anyhow::Result<MetricFamilies> {
    let request = http1::encode_request("GET", "/metrics", &[], None);
    let text =
        http1::send_on_new_connection(address, &request, TIMEOUT).context("ask for metrics")?.body_text();
    parse(&text)
}

/// Merges the metrics of several servers.
pub(crate) fn merge_families(all: Vec<MetricFamilies>) -> MetricFamilies {
    let mut merged = MetricFamilies::new();
    for (name, family) in all.into_iter().flatten() {
        let known = merged.entry(name).or_default();
        if !known.has_samples {
            *known = family;
        }
    }
    merged
}

fn parse(text: &str) -> anyhow::Result<MetricFamilies> {
    let mut families = MetricFamilies::new();
    for line in text.lines() {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|head| head.split_once(' ')) {
            families
                .insert(name.to_owned(), MetricFamily { kind: kind.to_owned(), ..MetricFamily::default() });
        } else if !line.starts_with('#') {
            parse_sample(&mut families, line).with_context(|| line.to_owned())?;
        }
    }
    Ok(families)
}

fn parse_sample(families: &mut MetricFamilies, line: &str) -> anyhow::Result<()> {
    let end = line.find(['{', ' ']).context("a row has a name and a value")?;
    let (name, rest) = line.split_at(end);
    let ends = ["", "_bucket", "_sum", "_count"];
    let base = ends.iter().filter_map(|end| name.strip_suffix(end)).find(|base| families.contains_key(*base));
    let family = base.and_then(|base| families.get_mut(base)).context("a row of no family")?;
    let labels = parse_labels(rest)?;
    let names: BTreeSet<String> =
        labels.keys().filter(|name| !["le", "quantile"].contains(&name.as_str())).cloned().collect();
    ensure!(!family.has_samples || family.labels == names, "rows have other labels: {:?}", family.labels);
    (family.labels, family.has_samples) = (names, true);
    if let Some(bound) = labels.get("le") {
        let bound: f64 = bound.parse().context("a bound is a number")?;
        if bound.is_finite() && !family.bounds.contains(&bound) {
            family.bounds.push(bound);
        }
    }
    Ok(())
}

/// Parses the labels. No label value of these servers contains a quote.
fn parse_labels(rest: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let Some(mut rest) = rest.strip_prefix('{') else { return Ok(BTreeMap::new()) };
    let mut labels = BTreeMap::new();
    while !rest.starts_with('}') {
        let Some((name, behind)) = rest.split_once("=\"") else { bail!("a label without a value") };
        let (value, behind) = behind.split_once('"').context("a value that ends")?;
        labels.insert(name.to_owned(), value.to_owned());
        rest = behind.strip_prefix(',').unwrap_or(behind);
    }
    Ok(labels)
}

#[test]
fn parser_reads_types_labels_and_buckets() {
    let text = "# HELP a x\n# TYPE a histogram\na_bucket{To=\"1\",le=\"0.5\"} 1\na_bucket{To=\"1\",le=\"+Inf\"} 1\n\
                a_sum{To=\"1\"} 1\na_count{To=\"1\"} 1\n# TYPE b gauge\nb 1e+06\n# TYPE c counter\n";
    let read = parse(text).expect("right");
    let shown = |name: &str| {
        let family = &read[name];
        (family.kind.clone(), family.labels.iter().cloned().collect::<Vec<_>>(), family.bounds.clone())
    };
    assert_eq!(shown("a"), ("histogram".to_owned(), vec!["To".to_owned()], vec![0.5]));
    assert_eq!(shown("b"), ("gauge".to_owned(), vec![], vec![]));
    assert!(read["b"].has_samples && !read["c"].has_samples);
    assert!(super::exposition::parse("x{} 1\n").is_err(), "a sample without a family");
}
