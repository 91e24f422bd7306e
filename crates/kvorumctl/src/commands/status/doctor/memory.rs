//! Whether the live keys and leases, which are always in memory, fit the memory limit of a member.

use super::{Finding, Severity};
use crate::commands::support::metrics::Metrics;

/// The part of the limit from which keys leave too little for caches and queues. The alert `kvorumKeysNearMemoryLimit` has
/// the same number.
const KEYS_WARNING: f64 = 0.4;

/// `None` if the member has no limit, or does not report it.
pub(super) fn check_live_keys(member: &str, metrics: &Metrics) -> Option<Finding> {
    let limit = metrics.sum("kvorum_memory_limit_bytes").filter(|limit| *limit > 0.0)?;
    let parts = metrics.values_with_labels("kvorum_memory_bytes").into_iter();
    let is_keys = |labels: &str| ["key_index", "leases", "v2_tree"].iter().any(|part| labels.contains(part));
    let bytes: f64 = parts.filter(|(labels, _)| is_keys(labels)).map(|(_, bytes)| bytes).sum();
    let measure = bytes / limit;
    let capacity = metrics.sum("kvorum_memory_capacity_bytes").filter(|capacity| *capacity > 0.0);
    // Limits are set in MiB.
    let mib = |bytes: f64| bytes / f64::from(1 << 20);
    let (level, refusal) = match capacity {
        Some(capacity) if bytes >= capacity => (Severity::Bad, ", and new ones are refused".to_owned()),
        _ if measure <= KEYS_WARNING => (Severity::Fine, String::new()),
        Some(capacity) => {
            (Severity::Warning, format!(", and new ones are refused at {:.0} MiB", mib(capacity)))
        }
        None => (Severity::Warning, String::new()),
    };
    let text = format!(
        "live keys use {:.1} of {:.0} MiB ({:.0} %){refusal}",
        mib(bytes),
        mib(limit),
        measure * 100.0
    );
    let hint = "raise the memory limit, or delete keys; `keys stat` shows where they are";
    Some(Finding {
        member: member.to_owned(),
        measure,
        ..Finding::of_cluster(level, "memory", text, Some(hint))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_both_apis_count_towards_the_limit_and_caches_do_not() {
        let level = |limit: u32| {
            let metrics = Metrics::parse(&format!(
                "kvorum_memory_limit_bytes {limit}\nkvorum_memory_bytes{{part=\"key_index\"}} 30\n\
                 kvorum_memory_bytes{{part=\"v2_tree\"}} 11\nkvorum_memory_bytes{{part=\"value_cache\"}} 50\n"
            ));
            check_live_keys("m1", &metrics).map(|finding| finding.level)
        };
        assert_eq!([0, 100, 110].map(level), [None, Some(Severity::Warning), Some(Severity::Fine)]);
    }
}
