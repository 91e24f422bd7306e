//! Reads the metrics of a process, over HTTP/1.1 with a connection for each reading.

pub mod queues;

use std::fmt::Debug;
use std::net::SocketAddr;
use std::ops::RangeBounds;
use std::time::Duration;

use anyhow::Context as _;

use crate::http1;
use crate::wait::{TIMEOUT, until};

/// How long a metric may take to reach a value. Some follow a backup or a merge on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_mins(2);

/// The sum of the series of a metric whose labels contain `label`. Fails if there is none.
pub fn metric_sum(address: SocketAddr, name: &str, label: &str) -> anyhow::Result<f64> {
    metric_sum_at_path(address, "/metrics", name, label)
}

/// Waits until [`metric_sum`] is in the range `wanted`, and returns it.
pub fn wait_metric(
    address: SocketAddr,
    name: &str,
    label: &str,
    wanted: impl RangeBounds<f64> + Debug,
) -> anyhow::Result<f64> {
    let read = || metric_sum(address, name, label);
    until(WAIT_TIMEOUT, || read().ok().filter(|sum| wanted.contains(sum)))
        .with_context(|| format!("{name}{{{label}}} of {address} stays outside {wanted:?}: {:?}", read()))
}

/// Like [`metric_sum`], on another page.
pub(crate) fn metric_sum_at_path(
    address: SocketAddr,
    path: &str,
    name: &str,
    label: &str,
) -> anyhow::Result<f64> {
    let text = fetch_page(address, path)?;
    let series = text.lines().filter_map(|line| line.rsplit_once(' '));
    let series =
        series.filter(|(series, _)| series.split('{').next() == Some(name) && series.contains(label));
    let sum = series.filter_map(|(_, value)| value.parse::<f64>().ok()).reduce(|sum, value| sum + value);
    sum.with_context(|| format!("there is no {name} with {label:?}"))
}

fn fetch_page(address: SocketAddr, path: &str) -> anyhow::Result<String> {
    let request = http1::encode_request("GET", path, &[], None);
    Ok(http1::send_on_new_connection(address, &request, TIMEOUT)?.body_text())
}
