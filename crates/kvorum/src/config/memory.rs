//! Derives the budgets of caches and queues from the memory limit.
//!
//! INVARIANT: a flag that is given wins, and a budget never exceeds its default.
//! INVARIANT: the largest request and the largest response stay the same. A queue admits any request while it is empty.

use crate::config::{Config, bytes_flag};
use crate::flags::settings::Settings;

/// With less, the database would flush all the time.
const DATABASE_BYTES_MIN: usize = 16 << 20;

/// `--memory-limit`, or else the limit of the cgroup, in bytes.
pub(super) fn memory_limit(settings: &Settings) -> Option<u64> {
    Some(bytes_flag(settings, "memory-limit")).filter(|bytes| *bytes > 0).or_else(stdx::cgroup_memory_limit)
}

/// Lowers the budgets of `config`. The rest of the limit is left for the live keys, the Raft log and the connections.
pub(super) fn fit_budgets(config: &mut Config, settings: &Settings, limit: u64) {
    let fit = |budget: &mut usize, divisor: u64, min: usize| {
        *budget = usize::try_from(limit / divisor).unwrap_or(usize::MAX).max(min).min(*budget);
    };
    if !settings.is_set("database-memory") {
        fit(&mut config.database_memory_bytes, 8, DATABASE_BYTES_MIN);
    }
    let (request_bytes, queues) = (config.limits.request_bytes_max, &mut config.gateway_limits);
    fit(&mut queues.arriving_bytes_max, 16, request_bytes);
    if !settings.is_set("response-memory") {
        fit(&mut queues.leaving_bytes_max, 4, request_bytes);
        // At this limit a connection is closed, so it is the last to be reached.
        fit(&mut queues.backlog_bytes_max, 2, request_bytes);
    }
}
