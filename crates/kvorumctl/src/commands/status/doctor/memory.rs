//! Whether the live keys, which are always in memory, fit the memory limit of a member.

use super::{Finding, Severity};
use crate::commands::support::metrics::Metrics;

/// The part of the limit from which keys leave too little for caches and queues. The alert `kvorumKeysNearMemoryLimit` has
/// the same number.
const KEYS_WARNING: f64 = 0.4;

/// `None` if the member has no limit, or does not report it.
pub(super) fn check_live_keys(member: &str, metrics: &Metrics) -> Option<Finding> {
    let limit = metrics.sum("kvorum_memory_limit_bytes").filter(|limit| *limit > 0.0)?;
    let parts = metrics.values_with_labels("kvorum_memory_bytes").into_iter();
    let is_keys = |labels: &str| labels.contains("key_index") || labels.contains("v2_tree");
    let bytes: f64 = parts.filter(|(labels, _)| is_keys(labels)).map(|(_, bytes)| bytes).sum();
    let measure = bytes / limit;
    let level = if measure > KEYS_WARNING { Severity::Warning } else { Severity::Fine };
    // Limits are set in MiB.
    let [used, limit] = [bytes, limit].map(|bytes| bytes / f64::from(1 << 20));
    let text = format!("live keys use {used:.1} of {limit:.0} MiB ({:.0} %)", measure * 100.0);
    let hint = "raise the memory limit, or delete keys in small ranges, before the kernel kills the member; `keys stat` shows where they are";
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
