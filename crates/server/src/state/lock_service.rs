//! What calls for locks and elections need from their member, besides keys and watches.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::watch;
use types::Revision;

/// The number of owners that are remembered. If an older one repeats its call, that costs a write.
const OWNERS_MAX: usize = 1024;

/// See [`api::LockApi::draining`] and [`api::LockApi::report_owner`].
#[derive(Default)]
pub(crate) struct LockServiceState {
    is_draining: watch::Sender<bool>,
    owners: Mutex<VecDeque<Revision>>,
}

impl LockServiceState {
    pub(crate) fn start_draining(&self) {
        self.is_draining.send_replace(true);
    }

    pub(crate) async fn wait_draining(&self) {
        // The sender lives as long as `self`.
        let _ = self.is_draining.subscribe().wait_for(|is_draining| *is_draining).await;
    }

    pub(crate) fn report_lock_owner(&self, written: Revision) {
        let mut owners = self.owners.lock();
        owners.truncate(OWNERS_MAX - 1);
        owners.push_front(written);
    }

    pub(crate) fn has_reported_lock_owner(&self, written: Revision) -> bool {
        self.owners.lock().contains(&written)
    }
}
