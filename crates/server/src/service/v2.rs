//! Reads of the v2 keyspace. A large listing waits for its memory and a thread, like a range.

use admission::Queue;
use api::ApiError;
use mvcc::ReadError;
use types::v2::{Event, Get, Timestamp, V2Error};

use crate::member::Member;
use crate::service::admit::{INLINE_BYTES_MAX, read_blocking, try_reserve};
use crate::service::read_cost::ReadCost;
use crate::state::replicated::ReplicatedState;

impl Member {
    /// Reads a file or lists a directory.
    pub(crate) async fn v2_read(&self, get: &Get) -> Result<Result<Event, V2Error>, ApiError> {
        let small = self.node.state.load().v2.get_within(get, self.now(), INLINE_BYTES_MAX);
        match small.filter(|found| try_reserve(result_bytes(found))) {
            Some(found) => Ok(found),
            // Boxed, so that small reads need no memory for it.
            None => Box::pin(self.v2_read_large(get.clone())).await,
        }
    }

    async fn v2_read_large(&self, get: Get) -> Result<Result<Event, V2Error>, ApiError> {
        let mut bytes = self.node.state.load().v2.response_bytes(&get, INLINE_BYTES_MAX);
        // Each step costs less than the read that it admits.
        for bytes_max in [Queue::MEDIUM_RESPONSE_BYTES_MAX, usize::MAX] {
            if bytes.is_none() {
                let get = get.clone();
                let measure = move |state: &ReplicatedState| state.v2.response_bytes(&get, bytes_max);
                bytes = read_blocking(&self.node, Queue::for_work(bytes_max), measure).await?;
            }
        }
        let bytes = bytes.unwrap_or(usize::MAX);
        let cost = ReadCost { bytes: bytes.saturating_add(bytes / 8), ..ReadCost::default() };
        let read = |state: &ReplicatedState, (get, now): &(Get, Timestamp), bytes_max| {
            state.v2.get_within(get, *now, bytes_max).ok_or(ReadError::TooLarge)
        };
        let found = self.read_admitted(&(get, self.now()), cost, read, result_bytes).await?;
        found.map_err(|error| self.read_error(error))
    }
}

/// The memory of a response.
pub(crate) fn result_bytes(result: &Result<Event, V2Error>) -> usize {
    result.as_ref().map_or(0, |event| event.node.memory_bytes())
}
