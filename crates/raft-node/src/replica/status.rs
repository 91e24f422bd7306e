//! Reports the status of a replica.

use raft::ProgressState;
use types::{Index, MemberId, Term};

use crate::replica::Replica;
use crate::status::{Membership, PeerProgress, PeerState, RaftState, ReplicaStatus, Role};

impl<W, R> Replica<W, R> {
    /// The current leader and the role of this member.
    pub fn raft_state(&self) -> RaftState {
        let raft = &self.node.raft;
        RaftState {
            term: Term(raft.term),
            leader: self.known_leader(),
            role: self.role(),
            membership: self.membership(),
            commit: Index(raft.raft_log.committed),
            confirmed: self.is_leader() && raft.commit_to_current_term(),
        }
    }

    /// The full status. Copies lists, so it should not be called in every step.
    pub fn status(&self) -> ReplicaStatus {
        let raft = &self.node.raft;
        let peers = raft.prs().iter().filter(|(id, _)| self.is_leader() && **id != self.id.0);
        let mut peers: Vec<_> = peers
            .map(|(id, progress)| PeerProgress {
                id: MemberId(*id),
                matched: Index(progress.matched),
                next: Index(progress.next_idx),
                state: match progress.state {
                    ProgressState::Probe => PeerState::Probe,
                    ProgressState::Replicate => PeerState::Replicate,
                    ProgressState::Snapshot => PeerState::Snapshot,
                },
                active: progress.recent_active,
                learner: self.learners.contains(&MemberId(*id)),
            })
            .collect();
        peers.sort_unstable_by_key(|peer| peer.id);
        ReplicaStatus {
            term: Term(raft.term),
            leader: self.known_leader(),
            role: self.role(),
            membership: self.membership(),
            commit: Index(raft.raft_log.committed),
            last: self.last_index(),
            log_bytes: self.node.store().memory_bytes(),
            vote: MemberId(raft.vote),
            voters: self.voters.clone(),
            learners: self.learners.clone(),
            transferee: MemberId(raft.lead_transferee.unwrap_or_default()),
            peers,
        }
    }

    /// The last index in the log, durable or not.
    pub fn last_index(&self) -> Index {
        Index(self.node.raft.raft_log.last_index())
    }

    fn known_leader(&self) -> MemberId {
        if self.is_leader() && self.role() != Role::Leader { MemberId(0) } else { self.leader() }
    }

    fn membership(&self) -> Membership {
        if self.voters.contains(&self.id) {
            Membership::Voter
        } else if self.learners.contains(&self.id) {
            Membership::Learner
        } else {
            Membership::None
        }
    }
}
