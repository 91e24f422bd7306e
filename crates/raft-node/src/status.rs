//! The status of a replica and, if it is the leader, of the other members.

use types::{Index, MemberId, Term};

/// The current leader, as known to this replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftState {
    /// The current term.
    pub term: Term,
    /// The leader, or zero if there is none.
    pub leader: MemberId,
    /// The role of this member in the current term.
    pub role: Role,
    /// The membership of this member.
    pub membership: Membership,
    /// The last index known to be committed.
    pub commit: Index,
    /// Whether this member is the leader and has committed an entry in its term. Only then can it answer for the
    /// cluster.
    pub confirmed: bool,
}

/// The role of a member in a term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Follows a leader, or waits for one.
    #[default]
    Follower,
    /// Is a candidate or a pre-candidate in an election.
    Candidate,
    /// Is the leader.
    Leader,
}

/// The membership of a member, according to the changes that it has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Membership {
    /// Not a member yet, or no longer. Never starts an election.
    #[default]
    None,
    /// Receives the log, but does not vote.
    Learner,
    /// Votes.
    Voter,
}

/// The full status of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The current term.
    pub term: Term,
    /// The leader, or zero if there is none.
    pub leader: MemberId,
    /// The role of this member in the current term.
    pub role: Role,
    /// The membership of this member.
    pub membership: Membership,
    /// The last index known to be committed.
    pub commit: Index,
    /// The last index in the log, durable or not.
    pub last: Index,
    /// The size of the log entries in memory, in bytes.
    pub log_bytes: usize,
    /// The member that got this member's vote in this term, or zero.
    pub vote: MemberId,
    /// The voters.
    pub voters: Vec<MemberId>,
    /// The learners.
    pub learners: Vec<MemberId>,
    /// The target of a leadership transfer in progress, or zero.
    pub transferee: MemberId,
    /// The progress of the other members. Only known to the leader.
    pub peers: Vec<PeerProgress>,
}

impl ReplicaStatus {
    /// The best target for a leadership transfer among the voters that are connected. Being `active` is only preferred,
    /// because raft clears that mark for all members once in every election timeout.
    pub fn connected_transfer_target(&self, is_connected: impl Fn(MemberId) -> bool) -> Option<MemberId> {
        let candidates = self.peers.iter().filter(|peer| !peer.learner && is_connected(peer.id));
        candidates.max_by_key(|peer| (peer.matched, peer.active)).map(|peer| peer.id)
    }
}

/// The progress of another member, as known to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerProgress {
    /// The member.
    pub id: MemberId,
    /// The last index that it has on disk.
    pub matched: Index,
    /// The next index to send.
    pub next: Index,
    /// How it receives entries.
    pub state: PeerState,
    /// Whether there was any message from it within the last election timeout.
    pub active: bool,
    /// Whether it is a learner.
    pub learner: bool,
}

/// How a member receives entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerState {
    /// One message at a time, until the end of its log is known.
    Probe,
    /// Continuously.
    Replicate,
    /// It has to fetch a snapshot first.
    Snapshot,
}
