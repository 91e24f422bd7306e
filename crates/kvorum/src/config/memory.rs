//! Passes the flags about memory to the [`MemoryPlan`], and its sizes to the database and the gateway.

use flags::settings::Settings;
use memory::{MemoryFlags, MemoryLimit, MemoryPlan};

use crate::config::bytes_flag;

/// `--memory-limit`, or else the limit of the cgroup, which can change.
pub(super) fn memory_limit(settings: &Settings) -> MemoryLimit {
    match bytes_flag(settings, "memory-limit") {
        0 => MemoryLimit::refresh(),
        bytes => MemoryLimit::new(bytes),
    }
}

/// What stays the same when the limit changes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryBudgets {
    flags: MemoryFlags,
    gateway: gateway::Limits,
}

impl MemoryBudgets {
    pub(super) fn new(settings: &Settings, server: &server::Config, gateway: &gateway::Limits) -> Self {
        let flags = MemoryFlags {
            database: settings.is_set("database-memory").then_some(server.memory.database_bytes),
            responses: settings.is_set("response-memory").then_some(gateway.leaving_bytes_max),
            request: server.api.limits.request_bytes_max,
        };
        Self { flags, gateway: *gateway }
    }

    /// The memory of the database, and the limits of the gateway, for the current value of `limit`.
    pub(crate) fn fit(self, limit: MemoryLimit) -> (usize, gateway::Limits) {
        let plan = MemoryPlan::new(limit.bytes(), self.flags, 0);
        let limits = gateway::Limits {
            connections_max: plan.connections,
            arriving_bytes_max: plan.uploads,
            stream_window_bytes: plan.stream_window as u32,
            connection_window_bytes: plan.connection_window as u32,
            leaving_bytes_max: plan.responses,
            ..self.gateway
        };
        (plan.database, limits)
    }
}
