//! Snapshots as raft sees them: a position in the log, and an id for fetching the files. This module does not access
//! the files.

use bytes::Bytes;
use raft::eraftpb::{ConfState, Snapshot};
use types::{Index, MemberId, Term};

/// A snapshot of the state machine that can be fetched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The index of the last entry that it contains.
    pub index: Index,
    /// The term of that entry.
    pub term: Term,
    /// The voters at that index.
    pub voters: Vec<MemberId>,
    /// The learners at that index.
    pub learners: Vec<MemberId>,
    /// An opaque id for fetching it.
    pub id: Bytes,
}

/// The leader wants this member to install a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotOffer {
    /// The member that has the snapshot.
    pub from: MemberId,
    /// The snapshot.
    pub mark: SnapshotMeta,
}

/// The source of a leader's snapshots.
pub trait SnapshotSource: Send + Sync {
    /// Returns a snapshot of at least that index for `to`, which must be one of its voters or learners. Does not block:
    /// `None` means that a snapshot is being created, and that the call will be repeated.
    fn latest(&self, at_least: Index, to: MemberId) -> Option<SnapshotMeta>;
}

/// A source for members that never send snapshots.
pub struct NoSnapshots;

impl SnapshotSource for NoSnapshots {
    fn latest(&self, _at_least: Index, _to: MemberId) -> Option<SnapshotMeta> {
        None
    }
}

impl SnapshotMeta {
    /// Whether the member belongs to the cluster at the time of the snapshot.
    pub fn has_member(&self, member: MemberId) -> bool {
        self.voters.contains(&member) || self.learners.contains(&member)
    }

    /// Whether raft accepts it for this member: the member is included, there are no duplicates, and there is a voter.
    pub(crate) fn is_valid_for_member(&self, member: MemberId) -> bool {
        let mut all: Vec<_> = self.voters.iter().chain(&self.learners).collect();
        all.sort_unstable();
        self.has_member(member) && !self.voters.is_empty() && all.windows(2).all(|pair| pair[0] != pair[1])
    }

    pub(crate) fn to_raft(&self) -> Snapshot {
        let mut snapshot = Snapshot { data: self.id.clone(), ..Snapshot::default() };
        let metadata = snapshot.mut_metadata();
        metadata.index = self.index.0;
        metadata.term = self.term.0;
        metadata.set_conf_state(conf_state(&self.voters, &self.learners));
        snapshot
    }

    pub(crate) fn from_raft(snapshot: &Snapshot) -> Self {
        let metadata = snapshot.get_metadata();
        let members = |ids: &[u64]| ids.iter().copied().map(MemberId).collect();
        Self {
            index: Index(metadata.index),
            term: Term(metadata.term),
            voters: members(&metadata.get_conf_state().voters),
            learners: members(&metadata.get_conf_state().learners),
            id: snapshot.data.clone(),
        }
    }
}

/// Converts the members to raft's type.
pub(crate) fn conf_state(voters: &[MemberId], learners: &[MemberId]) -> ConfState {
    let ids = |members: &[MemberId]| members.iter().map(|member| member.0).collect::<Vec<_>>();
    ConfState { voters: ids(voters), learners: ids(learners), ..ConfState::default() }
}
