//! The read path: a linearizable read waits for a read index, without holding a lock.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::{ApiError, Consistency, Header, Reply, V2Reply};
use mvcc::ReadError;
use stdx::Clock as _;
use tokio::time::timeout;
use types::v2::Timestamp;
use types::{MemberId, Revision, v2};

use crate::member::Member;
use crate::service::error::map_queue_error;
use crate::state::ticket::ConfirmedLeader;

/// Counts a read index as failed if it ends without a confirmation, unless its client left within two heartbeats.
struct FailedReadGuard<'a>(Option<(&'a Member, Instant)>);

impl Drop for FailedReadGuard<'_> {
    fn drop(&mut self) {
        if let Some((member, _)) =
            self.0.filter(|(member, began)| began.elapsed() > 2 * member.node.config.raft.heartbeat_interval)
        {
            member.metrics.read_indexes_failed.increment(1);
            member.metrics.work.slow_reads.increment(1);
        }
    }
}

impl Member {
    /// Waits until this member may answer a client's read.
    pub(crate) async fn wait_for_consistency(&self, consistency: Consistency) -> Result<(), ApiError> {
        if self.node.shared.is_corrupt() {
            return Err(ApiError::Corrupt);
        }
        self.wait_until_caught_up(consistency).await
    }

    /// Waits until this member has applied everything that was committed when the read began.
    pub(crate) async fn wait_until_caught_up(&self, consistency: Consistency) -> Result<(), ApiError> {
        if consistency == Consistency::Serializable && !self.node.shared.is_unreadable() {
            return Ok(());
        }
        if self.node.shared.has_failed_or_was_removed() {
            return Err(ApiError::Stopped);
        }
        if self.is_alone_and_current() {
            return Ok(());
        }
        self.read_index().await.map(|_| ())
    }

    /// Whether a read needs no read index. No other member can have answered a client, because a new one gets entries only after
    /// its addition was applied here. The indexes are read last, so that they cover the removal of the last other member.
    fn is_alone_and_current(&self) -> bool {
        let shared = &self.node.shared;
        self.node.state.load().members.is_only_member(self.id)
            && shared.is_confirmed_leader()
            && !shared.is_unreadable()
            && shared.commit_index() <= shared.applied_index()
    }

    /// Like a linearizable [`Self::wait_until_caught_up`], and returns the leader that was confirmed meanwhile.
    pub(crate) async fn read_index(&self) -> Result<ConfirmedLeader, ApiError> {
        self.wait_for_leader_on_standby().await?;
        let mut unconfirmed = FailedReadGuard(Some((self, Instant::now())));
        match timeout(self.node.config.raft.request_timeout(), self.node.read_index()).await {
            Ok(Ok(Some(leader))) => {
                unconfirmed.0 = None;
                Ok(leader)
            }
            Ok(Err(why)) => Err(map_queue_error(why)),
            Ok(Ok(None)) if self.node.shared.has_failed_or_was_removed() => Err(ApiError::Stopped),
            // There was no leader for too long.
            Ok(Ok(None)) | Err(_) => Err(self.timeout_error()),
        }
    }

    /// Keeps a request out of Raft while a standby member has no leader, so that its client can repeat it elsewhere.
    pub(crate) async fn wait_for_leader_on_standby(&self) -> Result<(), ApiError> {
        let shared = &self.node.shared;
        if shared.leader() != MemberId(0) || !self.node.state.load().members.sites().is_standby(self.id) {
            return Ok(());
        }
        // Boxed, so that other requests need no memory for it.
        Box::pin(async {
            let mut cut_off = shared.cut_off.subscribe();
            tokio::select! {
                () = shared.wait_for_leader_change(MemberId(0)) => Ok(()),
                _ = timeout(self.node.config.raft.request_timeout(), cut_off.wait_for(|is_cut_off| *is_cut_off)) => Err(ApiError::CutOff),
            }
        })
        .await
    }

    /// Converts the error of a failed read; see [`crate::node::Node::handle_read_error`].
    pub(crate) fn handle_read_error(&self, error: ReadError) -> ApiError {
        self.node.handle_read_error(error)
    }

    // Distinguishes the same cases as etcd.
    pub(crate) fn timeout_error(&self) -> ApiError {
        let shared = &self.node.shared;
        let leader = shared.leader();
        if leader == MemberId(0) {
            return ApiError::TimedOut;
        }
        let waited = self.node.config.raft.request_timeout();
        let led = shared.leader_uptime();
        if led < waited && waited < led + 2 * self.node.config.raft.election_timeout {
            return ApiError::TimedOutLeaderFailed;
        }
        let is_reached = if leader == self.id {
            self.is_connected_to_quorum(waited)
        } else {
            self.node
                .transport
                .peers()
                .iter()
                .any(|peer| peer.id == leader && has_stable_connection(peer, waited))
        };
        if is_reached { ApiError::TimedOut } else { ApiError::TimedOutConnectionLost }
    }

    // Whether a majority of the voters has been connected for this long.
    fn is_connected_to_quorum(&self, span: Duration) -> bool {
        let voters = self.node.state.load().members.voters();
        let peers = self.node.transport.peers();
        let reached =
            peers.iter().filter(|peer| voters.contains(&peer.id) && has_stable_connection(peer, span));
        reached.count() + usize::from(voters.contains(&self.id)) > voters.len() / 2
    }

    /// The current revision of the keyspace.
    pub(crate) fn revision(&self) -> Revision {
        self.node.state.load().mvcc.revision()
    }

    pub(crate) fn response_header(&self, revision: Revision) -> Header {
        Header { cluster: self.cluster, member: self.id, revision, term: self.node.shared.term() }
    }

    pub(crate) fn build_reply<T>(&self, revision: Revision, body: T) -> Reply<T> {
        audit::with_current(|entry| entry.set_revision(revision.0));
        Reply { header: self.response_header(revision), body }
    }

    pub(crate) fn build_v2_reply(&self, result: Result<Arc<v2::Event>, v2::V2Error>) -> V2Reply {
        audit::with_current(|entry| {
            entry.set_revision(result.as_ref().map_or_else(|error| error.index, |event| event.index));
        });
        let shared = &self.node.shared;
        V2Reply { result, raft_index: shared.commit_index(), raft_term: shared.term() }
    }

    /// The time by which v2 nodes expire.
    pub(crate) fn wall_time(&self) -> Timestamp {
        Timestamp(self.node.leader_clock.wall_ns())
    }
}

/// Whether a peer has been connected for this long without interruption.
pub(crate) fn has_stable_connection(peer: &transport::PeerHealth, span: Duration) -> bool {
    peer.connected_since.is_some_and(|since| since.elapsed() >= span)
}
