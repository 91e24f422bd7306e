//! The status and the health of the member, and its statistics for `/v2/stats` and `/debug/vars`.

use std::time::Duration;

use api::{
    ApiError, Consistency, HealthError, KeyspaceStats, PeerStats, Progress, ProgressState, RaftRole,
    RaftStats, Reply, Stats, Status,
};
use consensus::{PeerState, Role};
use types::v2::Timestamp;
use types::{Index, MemberId, V2Sizes, V2SizesQuery};

use crate::member::Member;
use crate::memory::read_cost::ReadCost;
use crate::state::replicated::ReplicatedState;

impl Member {
    /// The largest v2 directories. The keys of the bridge are measured as v3 keys.
    pub(crate) async fn measure_v2_tree(&self, query: V2SizesQuery) -> Result<Option<V2Sizes>, ApiError> {
        if self.node.v2_bridge.key_layout().is_some() {
            return Ok(None);
        }
        self.wait_for_consistency(Consistency::Serializable).await?;
        let scan = ReadCost { keys: u64::MAX, ..ReadCost::default() };
        let read = |state: &ReplicatedState, query: &V2SizesQuery, bytes_max| {
            state.v2.sizes(query, bytes_max).ok_or(mvcc::ReadError::TooLarge)
        };
        let sizes = self.read_with_admission(&query, scan, read, V2Sizes::memory_bytes).await?;
        sizes.map(Some).map_err(|error| self.handle_read_error(error))
    }

    /// What this member tells its peers about itself.
    pub fn peer_status(&self) -> bootstrap::MemberStatus {
        self.node.peers.status()
    }

    /// If its directory is gone, the latest advice about that.
    fn lost_directory_advice(&self) -> Option<String> {
        let (first, latest) = (self.node.shared.lost_directory()?, self.node.peers.condition.borrow());
        Some(if latest.state == types::MemberState::Fenced { &latest.reason } else { first }.to_owned())
    }

    /// See [`api::Member::status`].
    pub(crate) fn collect_status(&self) -> Reply<Status> {
        let shared = &self.node.shared;
        let leader = shared.leader();
        let mut errors = Vec::new();
        if let Some(reason) = self.lost_directory_advice() {
            errors.push(reason);
        } else if leader == MemberId(0) {
            errors.push(ApiError::NoLeader.text().to_owned());
        }
        let replicated = self.node.state.load_full();
        let body = Status {
            db_bytes_in_use: replicated.store.db_size_in_use_bytes(),
            db_bytes: replicated.store.db_size_bytes(),
            leader,
            raft_index: shared.commit_index(),
            raft_term: shared.term(),
            raft_applied_index: shared.applied_index(),
            errors,
            alarms: replicated.alarms.list(),
            learner: replicated.members.is_learner(self.id),
            db_bytes_quota: self.node.quota.bytes().unwrap_or(0),
        };
        self.build_reply(self.revision(), body)
    }

    /// See [`api::Member::history_id`].
    pub(crate) fn read_history_id(&self) -> Reply<Option<types::HistoryId>> {
        let id = match self.node.state.load().history() {
            Some(types::HistoryState::Named(id, _)) => Some(id),
            _ => None,
        };
        self.build_reply(self.revision(), id)
    }

    /// See [`api::Member::health`].
    pub(crate) async fn check_health(&self, consistency: Consistency) -> Result<(), HealthError> {
        if consistency == Consistency::Linearizable && self.node.shared.leader() == MemberId(0) {
            return Err(self.lost_directory_advice().map_or(HealthError::NoLeader, HealthError::NotServing));
        }
        // A restart, which follows a failed liveness probe, does not help a member with the CORRUPT alarm.
        let ready = match consistency {
            Consistency::Serializable => self.wait_until_caught_up(consistency).await,
            Consistency::Linearizable => self.wait_for_consistency(consistency).await,
        };
        ready.map_err(HealthError::Read)?;
        if consistency == Consistency::Linearizable && !self.has_joined() {
            return Err(HealthError::NotServing("kvorum: this member does not serve clients yet".to_owned()));
        }
        if let Some(condition) =
            self.node.waiting_for_auth().filter(|_| consistency == Consistency::Linearizable)
        {
            return Err(HealthError::NotServing(format!("kvorum: this member is {condition}")));
        }
        Ok(())
    }

    /// See [`api::Member::stats`].
    pub(crate) fn v2_stats(&self) -> Stats {
        let (shared, counts) = (&self.node.shared, &self.node.shared.v2_stats);
        let (leader, now) = (shared.leader(), Timestamp(self.clock.wall_ns()));
        let age = i64::try_from(shared.uptime().as_nanos()).unwrap_or(i64::MAX);
        let (appends_sent, appends_received) = counts.append_counts();
        let peers = self.node.transport.peers().into_iter();
        let mut peers: Vec<_> = peers
            .map(|peer| PeerStats {
                id: peer.id,
                latency: counts.peer_latency(peer.id),
                failures: peer.losses,
            })
            .collect();
        peers.sort_unstable_by_key(|peer| peer.id);
        let me = self.node.state.load().members.get(self.id);
        Stats {
            name: me.map(|me| me.name).unwrap_or_default(),
            id: self.id,
            stand: match leader {
                MemberId(0) => RaftRole::Candidate,
                _ if shared.is_leader() => RaftRole::Leader,
                _ => RaftRole::Follower,
            },
            started: Timestamp(now.0.saturating_sub(age)),
            now,
            leader,
            leader_uptime: if leader == MemberId(0) { Duration::ZERO } else { shared.leader_uptime() },
            appends_received,
            appends_sent,
            peers,
            keyspace: KeyspaceStats {
                watchers: self.node.v2_watches.count() as u64,
                ..counts.keyspace_stats()
            },
        }
    }

    /// See [`api::Member::raft_stats`].
    pub(crate) fn collect_raft_stats(&self) -> RaftStats {
        let status = self.node.driver.status();
        let mut progress: Vec<Progress> = status
            .peers
            .iter()
            .map(|peer| Progress {
                id: peer.id,
                matched: peer.matched,
                next: peer.next,
                feed: match peer.state {
                    PeerState::Probe => ProgressState::Probe,
                    PeerState::Replicate => ProgressState::Replicate,
                    PeerState::Snapshot => ProgressState::Snapshot,
                },
            })
            .collect();
        if status.role == Role::Leader {
            let (matched, next) = (status.last, Index(status.last.0 + 1));
            progress.push(Progress { id: self.id, matched, next, feed: ProgressState::Replicate });
            progress.sort_unstable_by_key(|member| member.id);
        }
        RaftStats {
            id: self.id,
            term: status.term,
            vote: status.vote,
            commit: status.commit,
            leader: status.leader,
            stand: match status.role {
                Role::Follower => RaftRole::Follower,
                Role::Candidate => RaftRole::Candidate,
                Role::Leader => RaftRole::Leader,
            },
            applied: self.node.shared.applied_index(),
            progress,
            transferee: status.transferee,
        }
    }
}
