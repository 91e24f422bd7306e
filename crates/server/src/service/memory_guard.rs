//! Refuses a single request that needs more memory than the cgroup has free, because the kernel would kill the member.
//!
//! A deletion needs that memory only if its rows cannot be written early: while a member of an older version may have to apply
//! it, or if they do not fit on the disk.

use admission::QueueKind;
use api::ApiError;
use command::Command;
use mvcc::Mvcc;
use stdx::{MemoryGauge, MemoryLimit};
use types::v2::Write;
use types::{KeyRange, RangeQuery, SPILL_LEVEL, TxnOp};

use crate::node::Node;
use crate::service::read_cost::ReadCost;
use crate::state::memory::MemoryState;

/// Smaller requests are never refused, and the free memory is not read for them.
const GUARDED_BYTES_MIN: usize = 16 << 20;
/// This much stays free for other requests and for the program's code.
const RESERVE_BYTES: u64 = 16 << 20;
/// A deleted key is in memory this many times at once: in its change, and in two rows each of the batch and of the memtable.
const DELETED_KEY_COPIES: usize = 5;
/// The rest of the memory for a deleted key.
const DELETED_KEY_BYTES: usize = 350;
/// The rows of a deletion take at most this fraction of all that on the disk.
const ROWS_DIVISOR: usize = 2;
/// What a key of a list needs while the response is built, besides its part of the response.
const LISTED_KEY_BYTES: usize = 200;
/// The part of the response that a key has besides its name and value.
const ENCODED_PAIR_BYTES: usize = 24;

/// What the cgroup has free, less the reserve; `None` without a limit.
fn free_bytes() -> Option<usize> {
    let limit = MemoryLimit::detect();
    let free = limit.bytes()? as f64 * (1.0 - MemoryGauge::new(limit).used_fraction()?);
    Some((free as u64).saturating_sub(RESERVE_BYTES) as usize)
}

/// Free memory that other reads must not count on, until this is dropped.
pub(crate) struct ResponseClaim<'a> {
    memory: &'a MemoryState,
    bytes: usize,
    /// The size of the largest response that the read may build.
    pub(crate) response_bytes_max: usize,
}

impl Drop for ResponseClaim<'_> {
    fn drop(&mut self) {
        *self.memory.claimed_bytes.lock() -= self.bytes;
    }
}

/// `None` if the response needs no further limit.
pub(crate) fn claim_response_memory(memory: &MemoryState, cost: ReadCost) -> Option<ResponseClaim<'_>> {
    let unguarded =
        (GUARDED_BYTES_MIN * memory.working_percent() / 100).max(QueueKind::MEDIUM_RESPONSE_BYTES_MAX);
    let free = (cost.bytes > unguarded).then(free_bytes).flatten()?;
    let mut claimed = memory.claimed_bytes.lock();
    let free = free.saturating_sub(*claimed).max(unguarded);
    let pair_bytes = cost.pair_bytes + ENCODED_PAIR_BYTES;
    // A response without v3 keys is copied when it is encoded.
    let fitting =
        if cost.keys == 0 { free / 3 * 2 } else { free / (pair_bytes + LISTED_KEY_BYTES) * pair_bytes };
    let bytes = cost.bytes.min(free);
    *claimed += bytes;
    Some(ResponseClaim {
        memory,
        bytes,
        response_bytes_max: fitting.max(QueueKind::MEDIUM_RESPONSE_BYTES_MAX),
    })
}

/// Fails if the previous values of a deletion will not fit. Its caller would otherwise lose them.
pub(crate) fn check_previous_values_fit(node: &Node, cost: ReadCost) -> Result<(), ApiError> {
    let bytes = cost.bytes.saturating_add((cost.keys as usize).saturating_mul(LISTED_KEY_BYTES));
    let budget = apply::MemoryBudget::for_member(node.memory.limit.bytes());
    match budget.response_memory_bytes(node.memory.resident_bytes()) {
        Some(free) if bytes > free => Err(ApiError::Broken(format!(
            "kvorum: not enough memory for the previous values: they need {} MiB, and {} MiB are free; nothing was deleted; \
             delete smaller ranges or without prev_kv, or raise the memory limit",
            bytes >> 20,
            free >> 20
        ))),
        _ => Ok(()),
    }
}

/// Fails if `command` would delete more keys at once than there is memory for.
pub(crate) fn check_deletion_fits(node: &Node, command: &Command) -> Result<(), ApiError> {
    if node.memory.limit.bytes().is_none() {
        return Ok(());
    }
    let state = node.state.load();
    let mvcc = &state.mvcc;
    let bytes = match command {
        Command::BridgedV2 { prefix, write: Write::Delete { path, recursive: true, .. }, .. } => {
            range_deletion_bytes(mvcc, &bridge::Layout::new(prefix.clone()).directory_range(path))
        }
        Command::DeleteRange(delete) => range_deletion_bytes(mvcc, &delete.range),
        Command::Txn(txn) => {
            ops_deletion_bytes(mvcc, &txn.success).max(ops_deletion_bytes(mvcc, &txn.failure))
        }
        _ => 0,
    };
    let can_spill = || {
        state.level() >= SPILL_LEVEL
            && ((bytes / ROWS_DIVISOR) as u64) < node.write_space.flush_budget_bytes()
    };
    match (bytes > GUARDED_BYTES_MIN && !can_spill()).then(free_bytes).flatten() {
        Some(free) if bytes > free => Err(ApiError::Broken(format!(
            "kvorum: too many keys to delete at once: that needs {} MiB of memory, and {} MiB are free; nothing was deleted; \
             delete smaller ranges, or raise the memory limit; once all members are upgraded and have no --max-level, free disk space is enough",
            bytes >> 20,
            free >> 20
        ))),
        _ => Ok(()),
    }
}

fn ops_deletion_bytes(mvcc: &Mvcc, ops: &[TxnOp]) -> usize {
    let bytes = |op: &TxnOp| match op {
        TxnOp::Delete(delete) => range_deletion_bytes(mvcc, &delete.range),
        TxnOp::Txn(txn) => ops_deletion_bytes(mvcc, &txn.success).max(ops_deletion_bytes(mvcc, &txn.failure)),
        TxnOp::Range(_) | TxnOp::Put(_) => 0,
    };
    ops.iter().map(bytes).fold(0, usize::saturating_add)
}

fn range_deletion_bytes(mvcc: &Mvcc, range: &KeyRange) -> usize {
    if range.as_single().is_some() {
        return 0;
    }
    let keys = mvcc.estimate_range_cost(&RangeQuery { keys_only: true, ..RangeQuery::new(range.clone()) });
    (keys.pairs as usize).saturating_mul(keys.pair_bytes * DELETED_KEY_COPIES + DELETED_KEY_BYTES)
}
