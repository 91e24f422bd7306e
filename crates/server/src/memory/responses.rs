//! Refuses a single request that needs more memory than the limit leaves, because the kernel would kill the member.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use admission::QueueKind;
use api::ApiError;

use crate::memory::MemoryState;
use crate::memory::read_cost::ReadCost;

/// Smaller requests are not refused while the queues have their full size.
const GUARDED_BYTES_MIN: usize = 16 << 20;
/// What a key of a list needs while the response is built, besides its part of the response.
const LISTED_KEY_BYTES: usize = 200;
/// The part of the response that a key has besides its name and value.
const ENCODED_PAIR_BYTES: usize = 24;

/// Free memory that other reads must not count on, until this is dropped.
pub(crate) struct ResponseClaim<'a> {
    memory: &'a Arc<MemoryState>,
    bytes: usize,
    /// The size of the largest response that the read may build.
    pub(crate) response_bytes_max: usize,
    /// What it may build even if no memory is free.
    unguarded_bytes: usize,
    has_run_out: Arc<AtomicBool>,
}

impl ResponseClaim<'_> {
    /// For [`mvcc::with_memory_check`]. The claim rests on an estimate, and caches and other clients grow during a long read.
    pub(crate) fn memory_check(&self) -> impl FnMut(usize) -> bool + Send + use<> {
        let (memory, has_run_out) = (Arc::clone(self.memory), Arc::clone(&self.has_run_out));
        let mut unguarded = self.unguarded_bytes.max(QueueKind::MEDIUM_RESPONSE_BYTES_MAX);
        move |grown| {
            unguarded = unguarded.saturating_sub(grown);
            let fits = unguarded > 0
                || memory.gauge.free_bytes().is_none_or(|free| free >= memory.plan().request_reserve_min);
            has_run_out.fetch_or(!fits, Ordering::Relaxed);
            fits
        }
    }

    /// Whether that check has ended the read.
    pub(crate) fn has_run_out(&self) -> bool {
        self.has_run_out.load(Ordering::Relaxed)
    }
}

impl Drop for ResponseClaim<'_> {
    fn drop(&mut self) {
        *self.memory.claimed_bytes.lock() -= self.bytes;
    }
}

/// `None` if the response needs no further limit.
pub(crate) fn claim_response_memory(memory: &Arc<MemoryState>, cost: ReadCost) -> Option<ResponseClaim<'_>> {
    let free =
        (cost.bytes > QueueKind::MEDIUM_RESPONSE_BYTES_MAX).then(|| memory.free_for_request()).flatten()?;
    let plan = memory.plan();
    let unguarded =
        GUARDED_BYTES_MIN * plan.queue_percent.min(plan.queue_percent_at(free + plan.request_reserve)) / 100;
    if cost.bytes <= unguarded {
        return None;
    }
    let mut claimed = memory.claimed_bytes.lock();
    let free = free.saturating_sub(*claimed).max(unguarded);
    let pair_bytes = cost.pair_bytes + ENCODED_PAIR_BYTES;
    // Other responses need more than is counted: the allocator rounds up each key of a v2 listing, and the rest is copied when it is encoded.
    let fitting =
        if cost.keys == 0 { free / 3 * 2 } else { free / (pair_bytes + LISTED_KEY_BYTES) * pair_bytes };
    let bytes = cost.bytes.min(free);
    *claimed += bytes;
    Some(ResponseClaim {
        memory,
        bytes,
        unguarded_bytes: unguarded,
        has_run_out: Arc::default(),
        response_bytes_max: fitting.max(QueueKind::MEDIUM_RESPONSE_BYTES_MAX),
    })
}

/// Fails if the previous values of a deletion will not fit. Its caller would otherwise lose them.
pub(crate) fn check_previous_values_fit(memory: &MemoryState, cost: ReadCost) -> Result<(), ApiError> {
    let bytes = cost.bytes.saturating_add((cost.keys as usize).saturating_mul(LISTED_KEY_BYTES));
    let outcomes =
        |limit| memory::MemoryPlan::new(Some(limit), memory.flags, memory.resident_bytes()).outcomes;
    // No limit allows more than the largest response. That is compared without the margin of the estimate.
    let bytes_max =
        if cost.bytes / 5 * 4 > apply::ROWS_BYTES_MAX { apply::ROWS_BYTES_MAX } else { usize::MAX };
    match memory.limit.bytes().map(|limit| outcomes(limit).min(bytes_max)) {
        Some(free) if bytes > free => Err(ApiError::no_memory(format!(
            "for the previous values: they need {} MiB, and {} MiB are free; nothing was deleted; \
             delete smaller ranges or without prev_kv, or raise the memory limit",
            bytes >> 20,
            free >> 20
        ))),
        _ => Ok(()),
    }
}
