//! Weighted fair queueing: orders waiters by the size of their requests.
//!
//! A virtual clock shows what each waiter would have got if everything served had been divided among all. A new waiter is due when
//! it has advanced by the size of its next request. So a smaller request passes larger ones of others, however many wait,
//! but only until the clock has reached theirs.

use std::collections::BTreeMap;

/// The clock counts in such fractions of a unit.
const TICKS_PER_UNIT: u128 = 1 << 20;

/// The order of the waiters.
pub(crate) struct WfqSchedule<K> {
    clock: u128,
    /// Orders waiters that are due at the same time by their arrival.
    arrivals: u64,
    due: BTreeMap<(u128, u64), (K, usize)>,
}

/// A waiter's position in [`WfqSchedule`].
#[derive(Clone, Copy)]
pub(crate) struct WfqSlot {
    start: u128,
    arrival: u64,
    amount: usize,
}

impl WfqSlot {
    fn key(self) -> (u128, u64) {
        (self.start + self.amount as u128 * TICKS_PER_UNIT, self.arrival)
    }
}

impl<K: Clone> WfqSchedule<K> {
    pub(crate) fn new() -> Self {
        Self { clock: 0, arrivals: 0, due: BTreeMap::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.due.is_empty()
    }

    /// The waiters and the sizes of their next requests, in their order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &(K, usize)> {
        self.due.values()
    }

    /// Sets the size of the next request of `who`; `None` if there is none. The start of its turn stays.
    pub(crate) fn set_next_request_size(
        &mut self,
        turn: &mut Option<WfqSlot>,
        who: &K,
        amount: Option<usize>,
    ) {
        if turn.map(|turn| turn.amount) == amount {
            return;
        }
        let before = turn.take().inspect(|turn| drop(self.due.remove(&turn.key())));
        let Some(amount) = amount else { return };
        self.arrivals += 1;
        let new = WfqSlot {
            amount,
            ..before.unwrap_or(WfqSlot { start: self.clock, arrival: self.arrivals, amount })
        };
        self.due.insert(new.key(), (who.clone(), amount));
        *turn = Some(new);
    }

    /// Ends a turn that was served.
    pub(crate) fn mark_served(&mut self, turn: &mut Option<WfqSlot>) {
        if let Some(turn) = turn.take() {
            self.clock += turn.amount as u128 * TICKS_PER_UNIT / self.due.len() as u128;
            self.due.remove(&turn.key());
        }
    }
}
