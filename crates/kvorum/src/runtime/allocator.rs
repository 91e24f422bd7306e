//! How long the allocator keeps freed memory. Its default is too long for a small container.

use memory::MemoryLimit;
use mimalloc::sys::{mi_option_arena_purge_mult, mi_option_purge_delay};

/// Chooses the delay, unless the operator has set it.
pub(crate) fn fit_to_limit(limit: MemoryLimit) {
    mimalloc::option_set(mi_option_arena_purge_mult, 1);
    if std::env::var_os("MIMALLOC_PURGE_DELAY").is_none() {
        mimalloc::option_set(mi_option_purge_delay, limit.plan().purge_delay_ms.into());
    }
}
