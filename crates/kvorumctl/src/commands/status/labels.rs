//! Reads the labels of a metric.

use crate::commands::support::metrics::Metrics;

/// The value of the label `name` in the text of a series' labels. The value must contain no quotes.
pub(super) fn label<'a>(labels: &'a str, name: &str) -> Option<&'a str> {
    labels
        .split("\",")
        .find_map(|pair| Some(pair.strip_prefix(name)?.strip_prefix("=\"")?.trim_end_matches('"')))
}

/// The values of the label `name` in those series of `metric` that are not zero.
pub(super) fn label_values(metrics: &Metrics, metric: &str, name: &str) -> Vec<String> {
    let series = metrics.values_with_labels(metric);
    let set = series.iter().filter(|(_, value)| *value > 0.0);
    set.filter_map(|(labels, _)| label(labels, name)).map(str::to_owned).collect()
}
