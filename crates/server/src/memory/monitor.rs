//! The thread `memory`: measures, publishes the plan, and fits the caches and the queues to it. The queues also follow
//! a write stall here, because this thread never waits for the database.

use std::time::{Duration, Instant};

use crate::memory::MemoryState;
use crate::memory::cache_sizer::CacheSizer;
use crate::state::replicated::ReplicatedStateCell;
use crate::state::stop_signal::StopSignal;

/// A write stall is checked this often while it lasts, during a flush, and while this much is written in between. A small database can write
/// several files in a second.
const STALL_INTERVAL: Duration = Duration::from_millis(50);
const STALL_WRITTEN_BYTES: u64 = 256 << 10;

/// Runs until the member stops.
pub(crate) fn run(
    memory: &MemoryState,
    state: &ReplicatedStateCell,
    queued_events: impl Fn() -> usize,
    stop: &StopSignal,
) {
    let (mut caches, mut next) = (CacheSizer::default(), Instant::now());
    let mut written_bytes = 0;
    while follow_write_stall_until(next, &mut written_bytes, memory, state, stop) {
        memory.measure();
        let (plan, free) = (**memory.plan(), memory.scheduler.check_memory());
        memory.scheduler.set_memory_percent(plan.queue_percent);
        if memory.flags.database.is_none() {
            caches.resize(&state.load_full(), &plan, free, || memory.gauge.spare_machine_bytes());
        }
        let is_near = free.is_some_and(|free| free < 2 * plan.cache_reserve);
        memory.scheduler.client_pool().set_queued_events(if is_near { queued_events() } else { 0 });
        let interval_ms = match free {
            None => 1000,
            // Clients may be waiting for the next measurement.
            Some(free) if free < plan.cache_reserve => 50,
            Some(_) => 250,
        };
        next = Instant::now() + Duration::from_millis(interval_ms);
    }
}

/// Returns `false` if the member stops before `end`. `written_bytes` are those of the database at the last check.
fn follow_write_stall_until(
    end: Instant,
    written_bytes: &mut u64,
    memory: &MemoryState,
    state: &ReplicatedStateCell,
    stop: &StopSignal,
) -> bool {
    loop {
        let is_busy = {
            let store = &state.load_full().store;
            let rate = store.write_rate_for_flush();
            memory.scheduler.record_write_stall(store.compaction_backlog(), rate, store.is_write_waiting());
            let before = std::mem::replace(written_bytes, store.written_bytes());
            written_bytes.abs_diff(before) >= STALL_WRITTEN_BYTES
                || rate.is_some()
                || memory.scheduler.paces_writes()
        };
        let next = if is_busy { end.min(Instant::now() + STALL_INTERVAL) } else { end };
        let is_running = stop.sleep_until(next);
        if !is_running || next == end {
            return is_running;
        }
    }
}
