//! What locks and elections need from the member, besides keys, leases and watches.

use api::LockApi;
use async_trait::async_trait;
use types::Revision;

use crate::member::Member;

#[async_trait]
impl LockApi for Member {
    async fn draining(&self) {
        self.lock_calls.wait_draining().await;
    }

    fn report_owner(&self, written: Revision) {
        self.lock_calls.report_lock_owner(written);
    }

    fn has_reported_owner(&self, written: Revision) -> bool {
        self.lock_calls.has_reported_lock_owner(written)
    }
}
