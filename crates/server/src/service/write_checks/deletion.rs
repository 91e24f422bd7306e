//! Refuses a deletion before it is proposed, if this member could not apply it. Once it is committed, all writes wait for it.
//!
//! A deletion frees nothing by itself: it writes two rows for each key. If the disk has no space for them, they stay in memory.

use api::ApiError;
use backend::Store;
use command::Command;
use mvcc::Mvcc;
use space::limits;
use types::v2::Write;
use types::{KeyRange, RangeQuery, TxnOp};

use super::estimate_txn;
use crate::memory::MemoryState;
use crate::state::replicated::{ReplicatedState, ReplicatedStateCell};

/// What each of the two rows takes besides its key.
const ROW_BYTES: u64 = 64;
/// About half of that is already in the memory that a lease counts for a key.
const LEASED_ROW_BYTES: u64 = ROW_BYTES / 2;
/// Deletions with fewer bytes of rows are never refused.
const GUARDED_ROWS_BYTES_MIN: u64 = 1 << 20;

/// Fails if `command` would delete more keys at once than there is room for.
pub(super) fn check_deletion_fits(
    state: &ReplicatedStateCell,
    memory: &MemoryState,
    command: &Command,
) -> Result<(), ApiError> {
    if matches!(command, Command::Put(_) | Command::V2 { .. }) {
        return Ok(());
    }
    let state = state.load();
    let rows = command_rows_bytes(&state, command);
    if rows < GUARDED_ROWS_BYTES_MIN {
        return Ok(());
    }
    let room = room_for_rows(memory, &state.store).max(GUARDED_ROWS_BYTES_MIN);
    if rows > room {
        return Err(ApiError::deletion_too_large(format!(
            "the disk is short of space; recording the deletion takes {} MiB, and there \
             is room for {} MiB; nothing was deleted; delete smaller ranges and compact after each, or free some space",
            rows.div_ceil(1 << 20),
            room >> 20
        )));
    }
    Ok(())
}

/// The bytes of rows that one command may write, to the disk or else into memory.
pub(super) fn room_for_rows(memory: &MemoryState, store: &Store) -> u64 {
    let unflushed = store.unflushed_bytes();
    let file_bytes = store.size_bytes().saturating_sub(unflushed);
    limits::deletion_bytes(store.disk_space(), unflushed, file_bytes, memory.room_for_rows(store))
}

fn command_rows_bytes(ReplicatedState { mvcc, leases, .. }: &ReplicatedState, command: &Command) -> u64 {
    match command {
        Command::BridgedV2 { prefix, write: Write::Delete { path, recursive: true, .. }, .. } => {
            range_rows_bytes(mvcc, &v2bridge::Layout::new(prefix.clone()).directory_range(path))
        }
        Command::DeleteRange(delete) => range_rows_bytes(mvcc, &delete.range),
        Command::Txn(txn) => {
            let of_op = |op: &TxnOp| match op {
                TxnOp::Delete(delete) => range_rows_bytes(mvcc, &delete.range),
                _ => 0,
            };
            estimate_txn(txn, &of_op, u64::saturating_add)
        }
        Command::RevokeLeases(revoked) => {
            let bytes =
                |id| leases.keys_memory_bytes(id) as u64 + leases.key_count(id) as u64 * LEASED_ROW_BYTES;
            revoked.iter().map(|lease| 2 * bytes(lease.id)).sum()
        }
        _ => 0,
    }
}

fn range_rows_bytes(mvcc: &Mvcc, range: &KeyRange) -> u64 {
    if range.as_single().is_some() {
        return 0;
    }
    let keys = mvcc.estimate_range_cost(&RangeQuery { keys_only: true, ..RangeQuery::new(range.clone()) });
    keys.pairs.saturating_mul(2 * (keys.pair_bytes as u64 + ROW_BYTES))
}
