//! The limits that a member nears or has reached, for `status`, `top` and `doctor`. The thresholds are those of the alerts.

use proto::etcdserverpb::StatusResponse;

use crate::commands::support::metrics::Metrics;
use crate::go;

const USED_WARNING: f64 = 0.8;
const CONNECTIONS_WARNING: f64 = 0.7;
/// A member keeps up to a quarter of its connections for short requests. Its metrics do not say how many.
const WAITS_SHARE_MIN: f64 = 0.75;
const DISK_FREE_BYTES_WARNING: u64 = 1 << 30;
/// The labels of `kvorum_limit_used_ratio`, each with its name and with what it refuses.
const LIMITS: [(&str, &str, &str); 6] = [
    ("quota", "the quota", "v3 writes"),
    ("v2-budget", "the v2 budget", "new v2 keys and longer values"),
    ("memory", "the memory for keys", "new keys and leases"),
    ("clients", "the memory for clients", "new watches of the heaviest clients"),
    ("watches", "the limit of watches", "new watches"),
    ("leases", "the limit of leases", "new leases"),
];

/// A limit that is near or reached.
pub(super) struct NearLimit {
    pub(super) label: &'static str,
    pub(super) is_reached: bool,
    pub(super) text: String,
}

/// Infinite if the member has no quota. Before 3.6, etcd tells it only in its metrics.
pub(crate) fn quota_bytes(status: Option<&StatusResponse>, metrics: Option<&Metrics>) -> Option<f64> {
    let status = status.map(|status| status.db_size_quota as f64).filter(|quota| *quota > 0.0);
    let quota = status.or_else(|| metrics?.sum("etcd_server_quota_backend_bytes"))?;
    Some(if quota > 0.0 { quota } else { f64::INFINITY })
}

/// Whether the member refuses writes for lack of space on its disk.
pub(crate) fn is_disk_low(metrics: &Metrics) -> bool {
    metrics.sum("kvorum_disk_low") > Some(0.0)
}

pub(super) fn near_limits(metrics: &Metrics) -> Vec<NearLimit> {
    let mut near = Vec::new();
    let mut add = |label, is_reached, text, refused| {
        let text = if is_reached { format!("{text}, so {refused} are refused") } else { text };
        near.push(NearLimit { label, is_reached, text });
    };
    for (label, name, refused) in LIMITS {
        let used = metrics.sum(&format!("kvorum_limit_used_ratio{{limit=\"{label}\"}}")).unwrap_or(0.0);
        if used >= USED_WARNING {
            add(label, used >= 1.0, format!("{:.0} % of {name} is used", used * 100.0), refused);
        }
    }
    let free = metrics.sum("kvorum_disk_free_bytes").map_or(u64::MAX, |bytes| bytes as u64);
    if free < DISK_FREE_BYTES_WARNING {
        add("disk", is_disk_low(metrics), format!("the disk has {} free", go::format_size(free)), "writes");
    }
    let of_clients = |name| metrics.sum(&format!("{name}{{listener=\"client\"}}")).unwrap_or(0.0);
    let (open, max) = (of_clients("kvorum_connections"), of_clients("kvorum_connections_max"));
    if open > max * CONNECTIONS_WARNING {
        let risk =
            if (max * WAITS_SHARE_MIN..max).contains(&open) { ", so new waits may be refused" } else { "" };
        add("connections", open >= max, format!("{open} of {max} connections are open{risk}"), "new waits");
    }
    near
}

/// What the counters show as refused or failed, such as `calls 3, v2 errors 5`. `None` if there is nothing.
pub(super) fn describe_refusals(counters: &Metrics) -> Option<String> {
    let limits = counters.values_with_labels("kvorum_gateway_limits_total");
    let limits = limits.iter().filter_map(|(labels, count)| Some((labels.split('"').nth(1)?, *count)));
    let v2 = counters.values_with_labels("etcd_http_failed_total").into_iter();
    let v2 = v2.filter(|(labels, _)| labels.contains("code=\"5")).map(|(_, count)| count).sum();
    let memory = counters.sum("kvorum_memory_refusals_total").unwrap_or(0.0);
    let all = limits.chain([("memory", memory), ("v2 errors", v2)]);
    let refused = all.filter(|(name, count)| *name != "idle" && *count > 0.0);
    refused.map(|(name, count)| format!("{name} {count}")).reduce(|all, next| format!("{all}, {next}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_reported_before_and_when_they_are_reached() {
        let metrics = Metrics::parse(
            "kvorum_limit_used_ratio{limit=\"leases\"} 0.79\nkvorum_limit_used_ratio{limit=\"watches\"} 0.8\n\
             kvorum_limit_used_ratio{limit=\"memory\"} 1\nkvorum_disk_free_bytes 1000\nkvorum_disk_low 1\n\
             kvorum_connections{listener=\"client\"} 71\nkvorum_connections_max{listener=\"client\"} 100\n\
             kvorum_connections_max{listener=\"metrics\"} 256\n",
        );
        let near: Vec<_> = near_limits(&metrics).iter().map(|near| (near.label, near.is_reached)).collect();
        assert_eq!(near, [("memory", true), ("watches", false), ("disk", true), ("connections", false)]);
        assert!(near_limits(&Metrics::default()).is_empty(), "etcd has none of these metrics");
    }

    #[test]
    fn refused_waits_are_mentioned_before_all_connections_are_open() {
        for (open, end) in [(74, "are open"), (75, "may be refused"), (100, "open, so new waits are refused")]
        {
            let page = format!(
                "kvorum_connections{{listener=\"client\"}} {open}\nkvorum_connections_max{{listener=\"client\"}} 100\n"
            );
            assert!(near_limits(&Metrics::parse(&page))[0].text.ends_with(end), "{open}");
        }
    }

    #[test]
    fn missing_keys_and_idle_connections_are_no_refusals() {
        let usual = "kvorum_gateway_limits_total{limit=\"idle\"} 9\netcd_http_failed_total{code=\"404\"} 9\n";
        assert_eq!(describe_refusals(&Metrics::parse(usual)), None);
        let more = "kvorum_gateway_limits_total{limit=\"calls\"} 3\netcd_http_failed_total{code=\"500\"} 5\n";
        let text = describe_refusals(&Metrics::parse(&[usual, more].concat()));
        assert_eq!(text.as_deref(), Some("calls 3, v2 errors 5"));
    }
}
