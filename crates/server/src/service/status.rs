//! The state and the health of the member, and its statistics for `/v2/stats` and `/debug/vars`.

use std::time::Duration;

use api::{
    AppendRates, Consistency, Header, HealthError, KeyspaceStats, PeerStats, Progress, ProgressState,
    RaftRole, RaftStats, StageLatencies, Stats, StatusApi,
};
use async_trait::async_trait;
use raft_node::{PeerState, Role};
use types::v2::Timestamp;
use types::{Index, Limits, MemberId};

use crate::member::Member;

#[async_trait]
impl StatusApi for Member {
    fn header(&self) -> Header {
        self.response_header(self.revision())
    }

    fn limits(&self) -> Limits {
        self.node.config.api.limits
    }

    fn unavailable_reason(&self) -> Option<&str> {
        self.node.shared.unavailable_reason()
    }

    fn is_removed(&self) -> bool {
        self.node.shared.is_removed()
    }

    fn has_failed(&self) -> bool {
        self.node.shared.has_failed_or_was_removed()
    }

    fn is_cut_off(&self) -> bool {
        self.node.shared.is_cut_off()
    }

    fn is_learner(&self) -> bool {
        self.node.config.cluster.site.is_none() && self.node.state.load().members.is_learner(self.id)
    }

    fn has_leader(&self) -> bool {
        self.node.shared.leader() != MemberId(0)
    }

    async fn wait_for_election(&self) {
        self.node.shared.wait_for_election(self.node.config.raft.election_timeout).await;
    }

    fn working_memory_percent(&self) -> usize {
        self.node.memory.plan().queue_percent
    }

    fn spare_key_memory_bytes(&self) -> Option<isize> {
        self.node.memory.spare_bytes(&self.node.state.load())
    }

    fn unreleased_key_memory_bytes(&self) -> usize {
        self.node.memory.fragmented_bytes()
    }

    async fn health(&self, consistency: Consistency) -> Result<(), HealthError> {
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

    fn stats(&self) -> Option<Stats> {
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
        Some(Stats {
            name: me.map_or_default(|me| me.name),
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
        })
    }

    fn append_rates(&self) -> (AppendRates, AppendRates) {
        self.node.shared.v2_stats.append_rates()
    }

    fn raft_stats(&self) -> Option<RaftStats> {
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
        Some(RaftStats {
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
        })
    }

    fn stages(&self, span: Duration) -> StageLatencies {
        self.metrics.work.stage_latencies(span)
    }

    fn metrics(&self) -> String {
        self.metrics.render(self)
    }
}

impl Member {
    /// What this member tells its peers about itself.
    pub fn peer_status(&self) -> lifecycle::MemberStatus {
        self.node.peers.status()
    }

    /// If its directory is gone, the latest advice about that.
    pub(super) fn lost_directory_advice(&self) -> Option<String> {
        let (first, latest) = (self.node.shared.lost_directory()?, self.node.peers.condition.borrow());
        Some(if latest.state == types::MemberState::Fenced { &latest.reason } else { first }.to_owned())
    }
}
