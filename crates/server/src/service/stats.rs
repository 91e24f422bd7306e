//! The statistics for `/v2/stats` and `/debug/vars`.

use std::time::Duration;

use api::{Feed, KeyspaceStats, PeerStats, Progress, RaftStats, Stand, Stats};
use consensus::{PeerState, Role};
use types::v2::Timestamp;
use types::{Index, MemberId};

use crate::member::Member;

impl Member {
    /// See [`api::Member::stats`].
    pub(crate) fn count_up(&self) -> Stats {
        let (shared, counts) = (&self.core.shared, &self.core.shared.counts);
        let (leader, now) = (shared.leader(), Timestamp(self.clock.wall_ns()));
        let age = i64::try_from(shared.age().as_nanos()).unwrap_or(i64::MAX);
        let (appends_sent, appends_received) = counts.appends();
        let peers = self.core.transport.peers().into_iter();
        let mut peers: Vec<_> = peers
            .map(|peer| PeerStats { id: peer.id, latency: counts.latency(peer.id), failures: peer.losses })
            .collect();
        peers.sort_unstable_by_key(|peer| peer.id);
        let me = self.core.state.load().members.get(self.id);
        Stats {
            name: me.map(|me| me.name).unwrap_or_default(),
            id: self.id,
            stand: match leader {
                MemberId(0) => Stand::Candidate,
                _ if shared.leads() => Stand::Leader,
                _ => Stand::Follower,
            },
            started: Timestamp(now.0.saturating_sub(age)),
            now,
            leader,
            leader_uptime: if leader == MemberId(0) { Duration::ZERO } else { shared.leads_since() },
            appends_received,
            appends_sent,
            peers,
            keyspace: KeyspaceStats { watchers: self.core.waits.count() as u64, ..counts.keyspace() },
        }
    }

    /// See [`api::Member::raft_stats`].
    pub(crate) fn look_at_raft(&self) -> RaftStats {
        let status = self.core.driver.status();
        let mut progress: Vec<Progress> = status
            .peers
            .iter()
            .map(|peer| Progress {
                id: peer.id,
                matched: peer.matched,
                next: peer.next,
                feed: match peer.state {
                    PeerState::Probe => Feed::Probe,
                    PeerState::Replicate => Feed::Replicate,
                    PeerState::Snapshot => Feed::Snapshot,
                },
            })
            .collect();
        if status.role == Role::Leader {
            let (matched, next) = (status.last, Index(status.last.0 + 1));
            progress.push(Progress { id: self.id, matched, next, feed: Feed::Replicate });
            progress.sort_unstable_by_key(|member| member.id);
        }
        RaftStats {
            id: self.id,
            term: status.term,
            vote: status.vote,
            commit: status.commit,
            leader: status.leader,
            stand: match status.role {
                Role::Follower => Stand::Follower,
                Role::Candidate => Stand::Candidate,
                Role::Leader => Stand::Leader,
            },
            applied: self.core.shared.applied(),
            progress,
            transferee: status.transferee,
        }
    }
}
