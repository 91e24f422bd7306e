//! Parses the `/metrics` page of a member and computes sums, differences and quantiles.
//!
//! `prometheus-parse` is not used: it splits labels at commas inside of quotes, which paths and names can contain.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Client, Endpoint, HttpResponse};

/// The values of a page by name, including labels.
#[derive(Clone, Debug, Default)]
pub(crate) struct Metrics(BTreeMap<String, f64>);

/// Requests and parses the page. Also returns the response headers.
pub(crate) async fn fetch_metrics(
    client: &Client,
    endpoint: &Endpoint,
    timeout: Option<Duration>,
) -> Option<(Metrics, HttpResponse)> {
    let page = client.for_endpoint(endpoint).http_get("/metrics", None, timeout).await.ok()?;
    (page.status == 200).then(|| (Metrics::parse(&String::from_utf8_lossy(&page.body)), page))
}

impl Metrics {
    pub(crate) fn parse(text: &str) -> Self {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        Self(
            lines
                .filter_map(|line| line.rsplit_once(' '))
                .filter_map(|(name, value)| Some((name.to_owned(), value.parse().ok()?)))
                .collect(),
        )
    }

    /// All values with this name and any labels.
    fn series<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
        let labelled = self
            .0
            .range(format!("{name}{{")..)
            .take_while(move |(full, _)| full.strip_prefix(name).is_some_and(|rest| rest.starts_with('{')));
        let plain = self.0.get_key_value(name);
        plain.into_iter().chain(labelled).map(|(full, value)| (full.as_str(), *value))
    }

    /// The sum of all values with this name, or `None` if there are none.
    pub(crate) fn sum(&self, name: &str) -> Option<f64> {
        self.series(name).map(|(_, value)| value).reduce(|one, next| one + next)
    }

    /// All values with this name, with the text of their labels.
    pub(crate) fn values_with_labels(&self, name: &str) -> Vec<(String, f64)> {
        let labels = |full: &str| {
            full.split_once('{').map_or("", |(_, labels)| labels).trim_end_matches('}').to_owned()
        };
        self.series(name).map(|(full, value)| (labels(full), value)).collect()
    }

    /// The upper bound of the histogram bucket that contains a quantile, in seconds, over all labels. `None` without
    /// observations.
    pub(crate) fn quantile(&self, name: &str, part: f64) -> Option<f64> {
        let mut bounds: Vec<(f64, f64)> = Vec::new();
        for (labels, count) in self.values_with_labels(&format!("{name}_bucket")) {
            let bound = labels.split("le=\"").nth(1).and_then(|rest| rest.split('"').next())?;
            let bound = if bound == "+Inf" { f64::INFINITY } else { bound.parse().ok()? };
            match bounds.iter_mut().find(|(known, _)| known.total_cmp(&bound).is_eq()) {
                Some((_, known)) => *known += count,
                None => bounds.push((bound, count)),
            }
        }
        bounds.sort_by(|one, next| one.0.total_cmp(&next.0));
        let all = bounds.last().map(|(_, count)| *count).filter(|count| *count > 0.0)?;
        bounds.iter().find(|(_, count)| *count >= all * part).map(|(bound, _)| *bound)
    }

    /// The difference to an earlier page. A value that has decreased was reset and is taken as it is.
    pub(crate) fn delta_since(&self, before: &Self) -> Self {
        let grown = |(name, now): (&String, &f64)| {
            let before = before.0.get(name).copied().unwrap_or(0.0);
            (name.clone(), if *now < before { *now } else { now - before })
        };
        Self(self.0.iter().map(grown).collect())
    }
}

/// A human-readable duration, from seconds.
pub(crate) fn format_seconds(seconds: f64) -> String {
    match seconds {
        seconds if seconds.is_infinite() => "above the highest bucket".to_owned(),
        seconds if seconds >= 1.0 => format!("{seconds:.1} s"),
        seconds if seconds >= 0.001 => format!("{:.1} ms", seconds * 1e3),
        seconds => format!("{:.0} us", seconds * 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_page_yields_sums_quantiles_and_deltas() {
        let page = "# TYPE a counter\na 3\nb{x=\"1\"} 2\nb{x=\"2\"} 5\nbb 100\n\
                    h_bucket{le=\"0.001\"} 9\nh_bucket{le=\"0.002\"} 10\nh_bucket{le=\"+Inf\"} 10\nh_count 10\n";
        let metrics = Metrics::parse(page);
        assert_eq!([metrics.sum("a"), metrics.sum("b"), metrics.sum("c")], [Some(3.0), Some(7.0), None]);
        assert_eq!([metrics.quantile("h", 0.9), metrics.quantile("h", 0.99)], [Some(0.001), Some(0.002)]);
        assert_eq!(metrics.quantile("a", 0.5), None);
        let later = Metrics::parse("a 10\nb{x=\"1\"} 1\n");
        assert_eq!(
            [later.delta_since(&metrics).sum("a"), later.delta_since(&metrics).sum("b")],
            [Some(7.0), Some(1.0)]
        );
        assert_eq!(
            [format_seconds(0.0021), format_seconds(2.0), format_seconds(0.0004)],
            ["2.1 ms", "2.0 s", "400 us"]
        );
    }
}
