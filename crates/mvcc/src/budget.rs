//! The memory for the rows of a response, while it is built.

use std::cell::Cell;

use crate::ReadError;

/// The memory of a pair while a response is built and converted, besides its size in the response.
const PAIR_MEMORY_BYTES: usize = 192;

/// The number of bytes that may still be added to a response. It is used up when none is left.
pub(crate) struct ResponseBudget {
    remaining_bytes: Cell<usize>,
    /// A range with a limit may return fewer pairs instead of an error.
    pub(crate) may_truncate: bool,
    /// What each pair counts besides its size in the response.
    pair_bytes: usize,
}

impl ResponseBudget {
    pub(crate) fn new(bytes: usize) -> Self {
        Self { remaining_bytes: Cell::new(bytes), may_truncate: false, pair_bytes: 0 }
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
    }
}
