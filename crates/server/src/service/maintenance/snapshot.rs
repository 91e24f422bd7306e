//! Decides whether a client gets a snapshot. [`crate::backup::snapshot`] writes it.
//!
//! INVARIANT: a snapshot has every write that was acknowledged before the call, unless the client allows a stale one, or this
//! member has lost its directory and advises to save its last copy.

use api::{ApiError, Caller, Snapshot, SnapshotOptions};
use tokio::time::timeout;
use types::{MemberId, MemberState, NextStep};

use crate::member::Member;
use crate::service::error::map_queue_error;

impl Member {
    pub(super) async fn start_snapshot(
        &self,
        caller: &Caller,
        options: &SnapshotOptions,
    ) -> Result<Snapshot, ApiError> {
        self.authorize_snapshot(caller, options).await?;
        let is_confirmed = !options.allows_stale && !self.advises_last_snapshot();
        if is_confirmed {
            self.confirm_caught_up().await?;
            // The entries that were applied meanwhile may have changed the caller's password or roles.
            self.authorize_snapshot(caller, options).await?;
        }
        if self.node.shared.is_unreadable() {
            return Err(ApiError::Stopped);
        }
        if !is_confirmed {
            tracing::warn!(
                "sending a snapshot that may lack recent writes, because no quorum has confirmed it"
            );
        }
        let (dir, header) = (self.outgoing_snapshots.dir(), self.response_header(self.revision()));
        let seconds = self.metrics.backend_snapshot.clone();
        Ok(Snapshot {
            is_confirmed,
            chunks: self.exporter.start_export(&self.node, dir, header, seconds).await?,
        })
    }

    async fn authorize_snapshot(&self, caller: &Caller, options: &SnapshotOptions) -> Result<(), ApiError> {
        match &options.credentials {
            Some(credentials) => self.require_root_password(credentials, caller.address).await,
            None => self.require_root_of_either_api(caller).await,
        }
    }

    /// Whether its directory is gone, and it does not know that the others have all its data.
    fn advises_last_snapshot(&self) -> bool {
        let latest = self.node.peers.condition.borrow();
        self.node.shared.lost_directory().is_some()
            && (latest.state != MemberState::Fenced || latest.next_step == NextStep::SaveSnapshot)
    }

    /// Waits for a read index. Unlike a client's read, it also waits for an election at a standby site, and ignores alarms.
    async fn confirm_caught_up(&self) -> Result<(), ApiError> {
        let (shared, raft) = (&self.node.shared, &self.node.config.raft);
        if shared.lost_directory().is_some() {
            return Err(ApiError::stale_snapshot("its data directory is gone"));
        }
        if shared.has_failed_or_was_removed() {
            return Err(ApiError::Stopped);
        }
        // A proxy asks one member after the other, so they must not each wait long for a quorum that is long gone.
        let is_outage = shared.is_leaderless_for(raft.request_timeout());
        let wait = if is_outage { 2 * raft.election_timeout } else { raft.request_timeout() };
        let cause = match timeout(wait, self.node.read_index()).await {
            Ok(Ok(Some(_))) => return Ok(()),
            Ok(Err(why)) => return Err(map_queue_error(why)),
            _ if shared.has_failed_or_was_removed() => return Err(ApiError::Stopped),
            _ if shared.leader() == MemberId(0) => "it has no quorum",
            _ if self.node.disk.is_low() => "its disk is full",
            _ => "it has not caught up with the leader in time",
        };
        Err(ApiError::stale_snapshot(cause))
    }
}
