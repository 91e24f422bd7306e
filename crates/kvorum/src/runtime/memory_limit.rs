//! Follows a memory limit that changes in place, as by `docker update`, `systemctl set-property` or the resize of a pod.

use std::sync::Arc;
use std::time::Duration;

use gateway::{Gateway, Limits};
use memory::MemoryLimit;
use server::Member;
use tokio::task::spawn_blocking;

use crate::config::memory::MemoryBudgets;
use crate::runtime::allocator;

/// The kernel announces no change of a limit.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until it is dropped. `fitted` is what the member has started with.
#[expect(clippy::large_types_passed_by_value, reason = "the task owns them")]
pub(super) async fn follow(
    limit: MemoryLimit,
    budgets: MemoryBudgets,
    mut fitted: (usize, Limits),
    member: Arc<Member>,
    gateway: Gateway,
) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let member = Arc::clone(&member);
        let refit = move || {
            MemoryLimit::refresh();
            allocator::fit_to_limit(limit);
            let (database_bytes, queues) = budgets.fit(limit);
            member.fit_memory(database_bytes);
            // The allocator has no timer: an idle member would keep what its caches have freed.
            mimalloc::collect(false);
            (database_bytes, queues)
        };
        let Ok((database_bytes, queues)) = spawn_blocking(refit).await else { return };
        if fitted != (database_bytes, queues) {
            fitted = (database_bytes, queues);
            gateway.set_memory_limits(queues);
            // What was freed under the old limit would otherwise wait for its delay.
            mimalloc::collect(true);
            log_budgets(limit.bytes().unwrap_or(0), database_bytes, &queues);
        }
    }
}

/// `limit` is 0 if it was removed.
pub(super) fn log_budgets(limit: u64, database_bytes: usize, queues: &Limits) {
    tracing::info!(
        { "limit-bytes" } = limit,
        { "database-bytes" } = database_bytes,
        { "upload-bytes" } = queues.arriving_bytes_max,
        { "response-bytes" } = queues.leaving_bytes_max,
        { "backlog-bytes" } = queues.backlog_bytes_max,
        "fitted caches and queues to the memory limit"
    );
    let available = MemoryLimit::detect().bytes().unwrap_or(limit).min(limit);
    if limit > 0 && database_bytes as u64 > available / 2 {
        tracing::warn!(
            { "available-bytes" } = available,
            { "database-bytes" } = database_bytes,
            "the database may use more than half of the available memory; check --memory-limit and --database-memory"
        );
    }
}
