//! How far the history of v3 reaches back, and whether `--auto-compaction-at-quota` has cut it short.

use telemetry::{Counter, Gauge, Registry};

pub(crate) struct HistoryMetrics {
    pub(crate) is_enabled: Gauge,
    pub(crate) compactions: Counter,
    pub(crate) is_cut_short: Gauge,
    pub(crate) seconds: Gauge,
}

impl HistoryMetrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let gauge = |name, help| registry.gauge(name, help, &[]);
        Self {
            is_enabled: gauge(
                "kvorum_auto_compaction_at_quota_enabled",
                "1 if this member has --auto-compaction-at-quota and a quota, else 0.",
            ),
            compactions: registry.counter(
                "kvorum_auto_compactions_at_quota_total",
                "Compactions that this member has made because its database neared the quota.",
                &[],
            ),
            is_cut_short: gauge(
                "kvorum_history_cut_short",
                "1 if this member has compacted for its quota in the last hour, unless the history has the retention's length again.",
            ),
            seconds: gauge(
                "kvorum_history_seconds",
                "How far the history of v3 reaches back at least. The time before the start of this member does not count.",
            ),
        }
    }
}
