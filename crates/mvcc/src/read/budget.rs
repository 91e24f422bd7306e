//! The memory for the rows of a response, while it is built.

use std::cell::{Cell, RefCell};

use crate::ReadError;

/// The memory of a pair while a response is built and converted, besides its size in the response.
const PAIR_MEMORY_BYTES: usize = 192;

/// The memory is checked whenever a response has grown by this much.
const CHECK_INTERVAL_BYTES: usize = 1 << 20;

type MemoryCheck = Box<dyn FnMut(usize) -> bool>;

thread_local! {
    static MEMORY_CHECK: RefCell<Option<MemoryCheck>> = const { RefCell::new(None) };
}

/// Removes the check of the thread, also after a panic.
struct RemoveCheckOnDrop;

impl Drop for RemoveCheckOnDrop {
    fn drop(&mut self) {
        MEMORY_CHECK.take();
    }
}

/// Runs `read`, whose responses regularly tell `fits` by how many bytes they have grown. After `false`, a response ends as if it
/// had reached its limit. Entries must not be applied in it, because their outcomes would depend on the memory.
pub fn with_memory_check<T>(fits: impl FnMut(usize) -> bool + 'static, read: impl FnOnce() -> T) -> T {
    MEMORY_CHECK.set(Some(Box::new(fits)));
    let _remove = RemoveCheckOnDrop;
    read()
}

/// The number of bytes that may still be added to a response. It is used up when none is left.
pub(crate) struct ResponseBudget {
    remaining_bytes: Cell<usize>,
    unchecked_bytes: Cell<usize>,
    /// A range with a limit may return fewer pairs instead of an error.
    pub(crate) may_truncate: bool,
    /// What each pair counts besides its size in the response.
    pair_bytes: usize,
}

impl ResponseBudget {
    pub(crate) fn new(bytes: usize) -> Self {
        Self {
            remaining_bytes: Cell::new(bytes),
            unchecked_bytes: Cell::new(0),
            may_truncate: false,
            pair_bytes: 0,
        }
    }

    pub(crate) fn for_memory(bytes: usize) -> Self {
        Self { pair_bytes: PAIR_MEMORY_BYTES, ..Self::new(bytes) }
    }

    /// What so many pairs count besides their size in the response.
    pub(crate) fn overhead(&self, pairs: usize) -> usize {
        pairs * self.pair_bytes
    }

    pub(crate) fn with_truncation(bytes: usize) -> Self {
        Self { may_truncate: true, ..Self::new(bytes) }
    }

    /// Whether the result so far is to be returned.
    pub(crate) fn should_truncate(&self) -> bool {
        self.may_truncate && self.is_used_up()
    }

    pub(crate) fn unlimited() -> Self {
        Self::new(usize::MAX)
    }

    pub(crate) fn remaining_bytes(&self) -> usize {
        self.remaining_bytes.get()
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.remaining_bytes() == 0
    }

    /// Returns an error if it is used up.
    pub(crate) fn check_not_used_up(&self) -> Result<(), ReadError> {
        if self.is_used_up() { Err(ReadError::TooLarge) } else { Ok(()) }
    }

    pub(crate) fn consume(&self, bytes: usize) {
        self.remaining_bytes.set(self.remaining_bytes().saturating_sub(bytes));
        self.unchecked_bytes.update(|unchecked| unchecked.saturating_add(bytes));
        if self.unchecked_bytes.get() >= CHECK_INTERVAL_BYTES {
            let grown = self.unchecked_bytes.take();
            if MEMORY_CHECK.with_borrow_mut(|fits| fits.as_mut().is_some_and(|fits| !fits(grown))) {
                self.remaining_bytes.set(0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_memory_check_uses_up_only_the_budget_of_its_read() {
        let is_used_up_by = |bytes| {
            let budget = ResponseBudget::unlimited();
            budget.consume(bytes);
            budget.is_used_up()
        };
        assert_eq!(with_memory_check(|_| false, || [1000, 1 << 20].map(is_used_up_by)), [false, true]);
        assert!(!is_used_up_by(1 << 20));
    }
}
