//! Derives the budgets of the database and of the gateway from the memory limit. The member scales its own queues.
//!
//! INVARIANT: a flag that is given wins.
//! INVARIANT: the largest request and the largest response stay the same. A queue admits any request while it is empty.

use stdx::MemoryLimit;

use crate::config::{Config, bytes_flag};
use crate::flags::settings::Settings;

/// With less, the database would flush all the time.
const DATABASE_BYTES_MIN: usize = 16 << 20;
/// The database may use one part in this many of a limit's surplus. The rest is for live keys and the system's file cache.
const SURPLUS_DIVISOR: u64 = 3;
/// The smallest HTTP/2 windows of a stream and of a connection.
const STREAM_WINDOW_BYTES_MIN: usize = 128 << 10;
const CONNECTION_WINDOW_BYTES_MIN: usize = 48 << 20;
/// The part of the limit for each client connection. An idle one needs more than half of it.
const CONNECTION_BYTES: u64 = 32 << 10;

/// `--memory-limit`, or else the limit of the cgroup, which can change.
pub(super) fn memory_limit(settings: &Settings) -> MemoryLimit {
    match bytes_flag(settings, "memory-limit") {
        0 => MemoryLimit::refresh(),
        bytes => MemoryLimit::new(bytes),
    }
}

/// The budgets without a memory limit, and which of them a flag has fixed.
#[derive(Clone, Copy)]
pub(crate) struct MemoryBudgets {
    database_bytes: usize,
    queues: gateway::Limits,
    request_bytes: usize,
    is_database_fixed: bool,
    pub(crate) are_responses_fixed: bool,
}

impl MemoryBudgets {
    pub(super) fn new(config: &Config, settings: &Settings) -> Self {
        Self {
            database_bytes: config.database_memory_bytes,
            queues: config.gateway_limits,
            request_bytes: config.limits.request_bytes_max,
            is_database_fixed: settings.is_set("database-memory"),
            are_responses_fixed: settings.is_set("response-memory"),
        }
    }

    /// The memory of the database, and the limits of the gateway, for the current value of `limit`.
    pub(crate) fn fit(self, limit: MemoryLimit) -> (usize, gateway::Limits) {
        let Self { mut database_bytes, mut queues, request_bytes, .. } = self;
        let fit = |default: usize, min: usize| limit.scale(default).max(min).min(default);
        if !self.is_database_fixed {
            let surplus = usize::try_from(limit.surplus_bytes() / SURPLUS_DIVISOR).unwrap_or(usize::MAX);
            database_bytes = fit(database_bytes, DATABASE_BYTES_MIN).max(surplus);
        }
        let connections = limit.bytes().unwrap_or(u64::MAX) / CONNECTION_BYTES;
        queues.connections_max = connections.max(1).min(queues.connections_max as u64) as usize;
        queues.arriving_bytes_max = fit(queues.arriving_bytes_max, request_bytes);
        queues.stream_window_bytes = fit(queues.stream_window_bytes as usize, STREAM_WINDOW_BYTES_MIN) as u32;
        queues.connection_window_bytes =
            fit(queues.connection_window_bytes as usize, CONNECTION_WINDOW_BYTES_MIN) as u32;
        if !self.are_responses_fixed {
            queues.leaving_bytes_max = fit(queues.leaving_bytes_max, request_bytes);
            // At this limit a connection is closed, so it is the last to be reached.
            queues.backlog_bytes_max = queues.backlog_bytes_max.min(2 * queues.leaving_bytes_max);
        }
        (database_bytes, queues)
    }
}
