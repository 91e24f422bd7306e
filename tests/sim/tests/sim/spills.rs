//! Members have tiny and unequal memory budgets, so that ordinary entries are spilled. Their databases may be flushed in the
//! middle of such an entry.

use std::cell::Cell;
use std::sync::Arc;

use apply::MemoryBudget;

use crate::disk::{DatabaseRows, read_rows};

/// By node. A change has about 400 bytes.
const SPILL_BYTES: [usize; 3] = [0, usize::MAX, 700];

thread_local! {
    static SPILLS_UNTIL_FLUSH: Cell<Option<u32>> = const { Cell::new(None) };
    static FLUSHED: Cell<Option<DatabaseRows>> = const { Cell::new(None) };
}

pub(crate) fn memory_budget(node: usize) -> MemoryBudget {
    let mut budget = MemoryBudget::default();
    budget.spill_bytes = SPILL_BYTES[node % SPILL_BYTES.len()];
    budget.on_spill = Arc::new(|store| match SPILLS_UNTIL_FLUSH.take() {
        Some(0) => FLUSHED.set(Some(read_rows(store).expect("a database in memory is readable"))),
        left => SPILLS_UNTIL_FLUSH.set(left.map(|left| left - 1)),
    });
    budget
}

/// Also returns the rows after the spill with this number, if `apply` gets that far.
pub(crate) fn with_flush_at_spill<T>(
    number: Option<u32>,
    apply: impl FnOnce() -> T,
) -> (T, Option<DatabaseRows>) {
    SPILLS_UNTIL_FLUSH.set(number);
    (apply(), FLUSHED.take())
}
