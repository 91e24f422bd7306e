//! Counts latencies, operations and failures.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

/// Latencies are recorded from one microsecond to two minutes, with three digits.
const LATENCY_NS_MAX: u64 = 120_000_000_000;
/// Maximum number of different error texts; all others are counted together.
const TEXTS_MAX: usize = 16;

/// Latency percentiles in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct LatencyPercentiles {
    /// The mean.
    pub(crate) mean: f64,
    /// Median.
    pub(crate) p50: f64,
    /// 90th percentile.
    pub(crate) p90: f64,
    /// 99th percentile.
    pub(crate) p99: f64,
    /// 99.9th percentile.
    pub(crate) p999: f64,
    /// Maximum.
    pub(crate) max: f64,
}

impl LatencyPercentiles {
    fn from_histogram(histogram: &Histogram<u64>) -> Self {
        if histogram.is_empty() {
            return Self::default();
        }
        let us = |quantile| histogram.value_at_quantile(quantile) as f64 / 1000.0;
        Self {
            mean: histogram.mean() / 1000.0,
            p50: us(0.5),
            p90: us(0.9),
            p99: us(0.99),
            p999: us(0.999),
            max: histogram.max() as f64 / 1000.0,
        }
    }
}

/// The counts of a run, and of the last second for the progress line.
pub(crate) struct CallStats {
    total: Histogram<u64>,
    last_second: Histogram<u64>,
    operation_count: u64,
    operations_second: u64,
    failures: u64,
    error_texts: BTreeMap<String, u64>,
}

/// The last second, for the progress line.
pub(crate) struct LastSecondStats {
    /// Successful operations.
    pub(crate) operations: u64,
    /// Their latency.
    pub(crate) latency: LatencyPercentiles,
    /// Failures since the start.
    pub(crate) failures: u64,
}

impl CallStats {
    /// Creates empty counts.
    pub(crate) fn new() -> Self {
        let histogram = || {
            Histogram::new_with_bounds(1000, LATENCY_NS_MAX, 3)
                .expect("the bounds and the digits are in range")
        };
        Self {
            total: histogram(),
            last_second: histogram(),
            operation_count: 0,
            operations_second: 0,
            failures: 0,
            error_texts: BTreeMap::new(),
        }
    }

    /// Records a successful call with this number of `operations`.
    ///
    /// All calls are part of the progress line, but only those that are `measured` are part of the result.
    pub(crate) fn add_success(&mut self, latency: Duration, operations: u64, measured: bool) {
        let ns = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        self.last_second.saturating_record(ns);
        self.operations_second += operations;
        if measured {
            self.total.saturating_record(ns);
            self.operation_count += operations;
        }
    }

    /// Records `count` calls that failed with `text`. Failures in the warm-up count too.
    pub(crate) fn add_failure(&mut self, text: &str, count: u64) {
        if count == 0 {
            return;
        }
        self.failures += count;
        let known = self.error_texts.len() < TEXTS_MAX || self.error_texts.contains_key(text);
        *self.error_texts.entry(if known { text } else { "others" }.to_owned()).or_default() += count;
    }

    /// Returns the counts since the last call of this function.
    pub(crate) fn take_last_second(&mut self) -> LastSecondStats {
        let latency = LatencyPercentiles::from_histogram(&self.last_second);
        self.last_second.reset();
        LastSecondStats {
            operations: std::mem::take(&mut self.operations_second),
            latency,
            failures: self.failures,
        }
    }

    /// The number of measured operations.
    pub(crate) fn operation_count(&self) -> u64 {
        self.operation_count
    }

    /// The number of measured calls.
    pub(crate) fn request_count(&self) -> u64 {
        self.total.len()
    }

    /// Latency of the measured calls.
    pub(crate) fn latency(&self) -> LatencyPercentiles {
        LatencyPercentiles::from_histogram(&self.total)
    }

    /// The total number of failures, and the number per error text.
    pub(crate) fn failures(&self) -> (u64, BTreeMap<String, u64>) {
        (self.failures, self.error_texts.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warm_up_shows_in_progress_but_not_in_result() {
        let mut stats = CallStats::new();
        stats.add_success(Duration::from_millis(500), 1, false);
        stats.add_success(Duration::from_micros(100), 128, true);
        assert_eq!((stats.operation_count(), stats.request_count()), (128, 1));
        assert!((stats.latency().max - 100.0).abs() < 1.0);
        let second = stats.take_last_second();
        assert_eq!(second.operations, 129);
        assert!(second.latency.max > 499_000.0);
        assert_eq!(stats.take_last_second().operations, 0);
    }

    #[test]
    fn failures_are_counted_by_text_up_to_limit() {
        let mut stats = CallStats::new();
        for at in 0..100 {
            stats.add_failure(&format!("failure {at}"), 1);
        }
        stats.add_failure("failure 0", 2);
        stats.add_failure("never", 0);
        let (count, texts) = stats.failures();
        assert_eq!((count, texts.len()), (102, TEXTS_MAX + 1));
        assert_eq!((texts["failure 0"], texts["others"]), (3, 84));
    }
}
