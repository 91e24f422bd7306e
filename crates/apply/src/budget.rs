//! The memory for applying entries.
//!
//! INVARIANT: the state, the fingerprint and the hashes do not depend on the budget, so members may have different ones.

use std::sync::Arc;

use backend::Store;
use command::{Effect, Outcome, V2BridgeWriteResult};
use memory::{MemoryFlags, MemoryPlan};
use types::v2;

use crate::ROWS_BYTES_MAX;

/// Changes are spilled above this size. A full run and an ordinary entry stay below it.
const SPILL_BYTES: usize = 6 << 20;
/// The rows in all outcomes of an entry. A member admits less than this at once, unless its estimates were far too low.
pub(crate) const ENTRY_ROWS_BYTES_MAX: usize = 2 * ROWS_BYTES_MAX;

type SpillHook<T = ()> = Arc<dyn Fn(&Store) -> T + Send + Sync>;

/// How much memory a state machine may use. By default, it holds all changes of an entry at once.
#[derive(Clone)]
pub struct MemoryBudget {
    /// The size of changes above which their rows are written early.
    pub spill_bytes: usize,
    /// Called after rows were written early. It may block.
    pub on_spill: SpillHook,
    /// Called when changes reach the size for a spill. They are still held up to the size that it returns.
    pub measure_spill_threshold: SpillHook<usize>,
    pub(crate) limit_bytes: usize,
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self { spill_bytes: usize::MAX, ..Self::for_member(None) }
    }
}

impl MemoryBudget {
    /// For a member with this memory limit, in bytes.
    pub fn for_member(limit: Option<u64>) -> Self {
        let limit_bytes = limit.and_then(|bytes| bytes.try_into().ok()).unwrap_or(usize::MAX);
        Self {
            spill_bytes: SPILL_BYTES,
            on_spill: Arc::new(|_| {}),
            measure_spill_threshold: Arc::new(|_| 0),
            limit_bytes,
        }
    }

    /// The memory for the rows in the outcomes of an entry, beside [`crate::StateMachine::resident_bytes`]. `None` if there
    /// is enough for the largest responses.
    pub fn response_memory_bytes(&self, resident_bytes: usize) -> Option<usize> {
        Some(MemoryPlan::new(Some(self.limit_bytes as u64), MemoryFlags::default(), resident_bytes).outcomes)
            .filter(|bytes| *bytes <= ENTRY_ROWS_BYTES_MAX)
    }
}

/// Returns the size of the stored values of which a v2 outcome has its own copy. Drops them if they exceed `bytes_max`.
pub(crate) fn limit_v2_rows(outcome: &mut Outcome, bytes_max: usize) -> usize {
    match &mut outcome.result {
        // The cause of a failed comparison quotes the value.
        Ok(Effect::V2(Err(error)) | Effect::Bridged(V2BridgeWriteResult { result: Err(error), .. })) => {
            if error.cause.len() <= bytes_max {
                return error.cause.len();
            }
            error.cause = String::new();
        }
        Ok(Effect::Bridged(V2BridgeWriteResult { result: Ok(event), .. })) => {
            if previous_value_bytes(event) <= bytes_max {
                return previous_value_bytes(event);
            }
            let event = Arc::make_mut(event);
            (event.node.value, event.prev_node) = (None, None);
        }
        _ => return 0,
    }
    outcome.lacks_rows = true;
    0
}

/// What the events of an outcome add to the row of the v2 history.
pub(crate) fn v2_history_bytes(outcome: &Outcome) -> usize {
    let Ok(Effect::V2(Ok(events))) = &outcome.result else { return 0 };
    let bytes =
        |event: &Arc<v2::Event>| size_of::<v2::Event>() + event.node.key.len() + previous_value_bytes(event);
    events.iter().map(bytes).sum()
}

fn previous_value_bytes(event: &v2::Event) -> usize {
    event.prev_node.as_ref().and_then(|node| node.value.as_ref()).map_or(0, bytes::Bytes::len)
}
