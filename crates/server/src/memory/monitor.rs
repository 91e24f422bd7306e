//! The thread `memory`: measures, publishes the plan, and fits the caches and the queues to it.

use std::time::{Duration, Instant};

use crate::memory::MemoryState;
use crate::memory::cache_sizer::CacheSizer;
use crate::state::replicated::ReplicatedStateCell;
use crate::state::stop_signal::StopSignal;

/// Runs until the member stops.
pub(crate) fn run(
    memory: &MemoryState,
    state: &ReplicatedStateCell,
    queued_events: impl Fn() -> usize,
    stop: &StopSignal,
) {
    let (mut caches, mut next) = (CacheSizer::default(), Instant::now());
    while stop.sleep_until(next) {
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
