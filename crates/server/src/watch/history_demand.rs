//! Who needs compacted history to be gone, so that slow watchers must not retain it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use watch::HistoryDemand;

#[derive(Default)]
pub(crate) struct HistoryDemands {
    /// Each request that waits holds a clone of one of these.
    compactions: Arc<()>,
    defragmentations: Arc<()>,
    is_space_short: AtomicBool,
}

impl HistoryDemands {
    /// A client waits for a physical compaction, until the result is dropped.
    pub(crate) fn register_compaction(&self) -> Arc<()> {
        Arc::clone(&self.compactions)
    }

    /// The same for a defragmentation.
    pub(crate) fn register_defragmentation(&self) -> Arc<()> {
        Arc::clone(&self.defragmentations)
    }

    pub(crate) fn set_space_short(&self, is_short: bool) {
        self.is_space_short.store(is_short, Ordering::Relaxed);
    }

    pub(super) fn highest(&self) -> HistoryDemand {
        if self.is_space_short.load(Ordering::Relaxed) || Arc::strong_count(&self.defragmentations) > 1 {
            HistoryDemand::Space
        } else if Arc::strong_count(&self.compactions) > 1 {
            HistoryDemand::Removal
        } else {
            HistoryDemand::None
        }
    }
}
