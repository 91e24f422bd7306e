//! The queues of a member's scheduler, as its metrics show them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context as _;

use super::{fetch_page, metric_sum};
use crate::wait::{TIMEOUT, until};

/// The values of the label `queue`.
pub const ALL: [&str; 10] = [
    "uploads",
    "small-writes",
    "large-writes",
    "reads",
    "scans",
    "snapshots",
    "small-responses",
    "medium-responses",
    "large-responses",
    "huge-responses",
];

/// `kvorum_queue_<name>` of one queue. Fails if there is no such series.
pub fn queue_metric(member: SocketAddr, name: &str, queue: &str) -> anyhow::Result<f64> {
    metric_sum(member, &format!("kvorum_queue_{name}"), &format!("queue=\"{queue}\""))
}

/// The number of requests that wait in a queue.
pub fn queue_length(member: SocketAddr, queue: &str) -> anyhow::Result<usize> {
    Ok(queue_metric(member, "length", queue)? as usize)
}

/// Waits until the length of a queue satisfies `is_reached`, and returns it.
pub fn wait_queue_length(
    member: SocketAddr,
    queue: &str,
    is_reached: impl Fn(usize) -> bool,
) -> anyhow::Result<usize> {
    until(TIMEOUT, || queue_length(member, queue).ok().filter(|length| is_reached(*length)))
        .with_context(|| format!("the length of {queue} stays at {:?}", queue_length(member, queue)))
}

/// Waits until no request waits, and all memory and all turns are returned. Each series must exist.
pub fn wait_idle(member: SocketAddr) -> anyhow::Result<()> {
    let mut busy = Ok(BTreeMap::new());
    // It is shorter than the time after which a member ends stalled transfers.
    let idle = until(Duration::from_secs(25), || {
        busy = non_idle_metrics(member);
        busy.as_ref().is_ok_and(BTreeMap::is_empty).then_some(())
    });
    idle.with_context(|| format!("{member} has no clients, but these series are not 0: {busy:?}"))
}

fn non_idle_metrics(member: SocketAddr) -> anyhow::Result<BTreeMap<String, String>> {
    let text = fetch_page(member, "/metrics")?;
    let name = |metric: &str, queue: &str| format!("kvorum_queue_{metric}{{queue=\"{queue}\"}}");
    let expected = ALL.iter().flat_map(|queue| [name("used", queue), name("length", queue)]);
    let mut series: BTreeMap<String, String> =
        expected.chain([name("used", "backlog")]).map(|name| (name, "missing".to_owned())).collect();
    for (name, value) in text.lines().filter_map(|line| line.rsplit_once(' ')) {
        if name.starts_with("kvorum_queue_used{") || name.starts_with("kvorum_queue_length{") {
            series.insert(name.to_owned(), value.to_owned());
        }
    }
    series.retain(|_, value| value.parse() != Ok(0.0));
    Ok(series)
}
