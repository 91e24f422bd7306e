//! Memory for responses that copy users, roles, the member list or the keys of a lease. Such a record can have megabytes, however small the request
//! is. So the request waits in a queue for responses before the copy is made, as a range request does.

use admission::QueueKind;
use api::ApiError;
use apply::{RECORD_BYTES_MAX, Records};
use command::{Command, Outcome};

use crate::member::Member;
use crate::memory::read_cost::ReadCost;
use crate::memory::responses::claim_response_memory;
use crate::service::admission_control::reserve_response_memory;
use crate::state::replicated::ReplicatedState;

/// A response needs the copy of its records, and their encoding.
const COPIES: usize = 2;
/// A request waits again if its records have meanwhile grown by more than one part in this many.
const GROWTH_DIVISOR: usize = 4;

fn records(state: &ReplicatedState) -> Records<'_> {
    Records { members: &state.members, v2_auth: &state.v2_auth }
}

impl Member {
    /// Waits for memory for a response that copies records of `measure` bytes. Fails if the member cannot spare that much.
    pub(super) async fn reserve_records(
        &self,
        measure: impl Fn(&ReplicatedState) -> usize,
    ) -> Result<(), ApiError> {
        self.reserve_records_beyond(0, measure).await
    }

    /// Waits for memory for the record that the outcome of `command` will report, and returns how much that is. This also
    /// limits how many such commands an entry has, for each of which every member hashes the whole record.
    pub(super) async fn reserve_reported_record(&self, command: &Command) -> Result<usize, ApiError> {
        let bytes = records(&self.node.state.load()).bytes_for_command(command);
        // With a member list of usual size, a repair of the cluster does not wait behind slow readers.
        if bytes == 0 || bytes <= RECORD_BYTES_MAX && !matches!(command, Command::V2Auth(_)) {
            return Ok(0);
        }
        // Boxed, so that other writes need no memory for it.
        Box::pin(reserve_response_memory(COPIES * bytes)).await?;
        Ok(COPIES * bytes)
    }

    /// Gives an outcome the record that was too large to copy while it was applied. The record may include later changes.
    pub(super) async fn copy_reported_record(
        &self,
        outcome: &mut Outcome,
        reserved_bytes: usize,
    ) -> Result<(), ApiError> {
        // Any other error would tell the client that nothing was executed.
        self.reserve_records_beyond(reserved_bytes, |state| records(state).bytes_for_outcome(outcome))
            .await
            .map_err(|_| ApiError::Unsent)?;
        records(&self.node.state.load()).copy_into(outcome);
        if outcome.lacks_rows { Err(ApiError::Unsent) } else { Ok(()) }
    }

    async fn reserve_records_beyond(
        &self,
        mut reserved_bytes: usize,
        measure: impl Fn(&ReplicatedState) -> usize,
    ) -> Result<(), ApiError> {
        loop {
            let bytes = COPIES * measure(&self.node.state.load());
            if bytes <= reserved_bytes + reserved_bytes / GROWTH_DIVISOR {
                let claim =
                    claim_response_memory(&self.node.memory, ReadCost { bytes, ..ReadCost::default() });
                let fits = claim.is_none_or(|claim| bytes <= claim.response_bytes_max);
                return if fits { Ok(()) } else { Err(ApiError::Unsent) };
            }
            reserve_response_memory(bytes).await?;
            reserved_bytes = bytes;
            if bytes > QueueKind::SMALL_RESPONSE_BYTES_MAX {
                // The response is built on this thread. Other such requests must first find the memory taken and wait, or
                // they would be built one after the other, ahead of all other clients.
                tokio::task::yield_now().await;
            }
        }
    }
}
