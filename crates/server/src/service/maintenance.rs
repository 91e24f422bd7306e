//! Requests for defragmentations and snapshots.

use api::{ApiError, SnapshotStream};
use types::MemberId;

use crate::member::Member;

impl Member {
    /// Defragments the database, and waits until that is done. It continues if the caller stops waiting.
    pub(crate) async fn run_defragment(&self) -> Result<(), ApiError> {
        let shared = &self.node.shared;
        if shared.has_failed_or_was_removed() {
            return Err(ApiError::Stopped);
        }
        let _demand = self.watch_queue.history_demands.register_defragmentation();
        tokio::select! {
            Ok(result) = self.defragmenter.request(&self.node.disk) => {
                result.map_err(|error| ApiError::Internal(format!("kvorum: cannot defragment: {}", stdx::error_chain(&*error))))
            }
            _ = shared.wait_stop_reason() => Err(ApiError::Stopped),
            () = shared.wait_stopping() => Err(ApiError::Stopped),
        }
    }

    /// Starts a snapshot of the current state.
    pub(crate) async fn export_snapshot(&self) -> Result<Box<dyn SnapshotStream>, ApiError> {
        if self.node.shared.is_unreadable() {
            return Err(ApiError::Stopped);
        }
        // With a full disk, this member may have stopped accepting entries long ago. Without a leader, there may be no
        // better copy than its own.
        let has_leader = || self.node.shared.leader() != MemberId(0);
        if self.node.disk.is_low() && has_leader() && self.read_index().await.is_err() && has_leader() {
            let reason = "kvorum: this member lacks recent writes, because its disk is full: save the snapshot from the leader";
            return Err(ApiError::Internal(reason.to_owned()));
        }
        let (dir, header) = (self.outgoing_snapshots.dir(), self.response_header(self.revision()));
        self.exporter.start_export(&self.node, dir, header, self.metrics.backend_snapshot.clone()).await
    }
}
