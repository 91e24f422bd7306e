//! Refuses a change of a user or role before it is proposed, if a member could not write its row.
//!
//! A row holds a whole user or role, so a command of a few bytes can write megabytes, and the log's limits do not see them.

use api::ApiError;
use apply::RECORD_BYTES_MAX;
use command::Command;

use super::deletion::room_for_rows;
use crate::member::Member;
use crate::state::replicated::ReplicatedState;

/// One row may take this part of the capacity. While consecutive entries rewrite it, each memtable that waits for its flush has
/// a copy, and so have the buffers of that flush. The capacity does not count those.
const ROW_DIVISOR: usize = 16;
/// A smaller row is no larger than one request can make it.
const GUARDED_ROW_BYTES_MIN: usize = 2 << 20;

/// Whether the command adds to the users and roles of v2 or v3.
pub(super) fn grows_accounts(state: &ReplicatedState, command: &Command) -> bool {
    match command {
        Command::Auth(change) => state.auth.is_growth(change),
        Command::V2Auth(change) => state.v2_auth.is_growth(change),
        _ => false,
    }
}

impl Member {
    /// Fails if the command makes a user or role too large, or if a full disk would keep too large a row in memory.
    pub(super) fn check_account_rows(&self, command: &Command) -> Result<(), ApiError> {
        let bytes = match command {
            Command::Auth(change) => self.node.state.load().auth.rewritten_bytes(change),
            Command::V2Auth(change) => self.node.state.load().v2_auth.rewritten_bytes(change),
            _ => 0,
        };
        if bytes <= RECORD_BYTES_MAX {
            return Ok(());
        }
        let (state, memory) = (self.node.state.load(), &self.node.memory);
        let grows = grows_accounts(&state, command);
        // The memory is left to the deletions that free the disk, and to changes that take rights away.
        if state.store.are_flushes_paused() && (grows || bytes as u64 > room_for_rows(memory, &state.store)) {
            return Err(ApiError::NoSpace);
        }
        match memory.smallest_voter() {
            Some((capacity, voter)) if grows && bytes > GUARDED_ROW_BYTES_MIN.max(capacity / ROW_DIVISOR) => {
                self.metrics.growth_refused.increment(1);
                Err(ApiError::no_memory(format!(
                    "for a larger user or role: this one has {} MiB, which is the most that member {voter} can rewrite; \
                     nothing was written; divide it into several, or raise the memory limit of that member",
                    bytes >> 20
                )))
            }
            _ => Ok(()),
        }
    }
}
