//! The claim of a member with etcd's data: the state that it publishes to the others. `D` is the digest of a state.

use std::collections::BTreeSet;

use etcd_datadir::Summary;
use serde::{Deserialize, Serialize};

/// An entry of etcd's log. Later ones compare greater, as in Raft's elections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct EntryId {
    pub(super) term: u64,
    pub(super) index: u64,
}

/// The part of a log for which its member can compute the state: from the entry that its database ends with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogRange {
    pub(super) applied: EntryId,
    /// The first entry of each later term.
    pub(super) terms: Vec<EntryId>,
    /// The last entry that the member knew to be committed.
    pub(super) committed: EntryId,
    pub(super) last: EntryId,
    /// The voters after the last entry.
    pub(super) voters: Vec<u64>,
}

impl LogRange {
    pub(super) fn from_summary(summary: &Summary) -> Self {
        let point = |position: &apply::Position| EntryId { term: position.term.0, index: position.index.0 };
        let (applied, last) = (point(&summary.applied), point(&summary.last));
        let log = Self {
            applied,
            terms: summary.later_terms.iter().map(point).collect(),
            committed: applied,
            last,
            voters: summary.members.iter().filter(|one| !one.learner).map(|one| one.id.0).collect(),
        };
        Self { committed: log.entry_id(summary.committed.0.min(last.index).max(applied.index)), ..log }
    }

    pub(super) fn entry_id(&self, index: u64) -> EntryId {
        EntryId {
            term: self.terms.iter().rfind(|start| start.index <= index).unwrap_or(&self.applied).term,
            index,
        }
    }

    /// Whether the state after `point` can be computed.
    pub(super) fn contains(&self, point: EntryId) -> bool {
        (self.applied.index..=self.last.index).contains(&point.index) && self.entry_id(point.index) == point
    }

    /// Whether it has every entry that the member of `other` knows to be committed.
    pub(super) fn contains_commits_of_peer(&self, other: &Self) -> bool {
        let committed = other.committed;
        self.contains(committed)
            || (committed.index < self.applied.index && committed.term <= self.applied.term)
    }

    pub(super) fn is_voter_majority(&self, members: impl Iterator<Item = u64>) -> bool {
        let present: BTreeSet<u64> = members.filter(|member| self.voters.contains(member)).collect();
        2 * present.len() > self.voters.len()
    }
}

/// One attempt of a member to have a result chosen. The default is lower than all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Ballot {
    pub(super) round: u64,
    pub(super) member: u64,
}

/// A complete result that a member has on its disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AcceptedConversion {
    pub(super) ballot: Ballot,
    /// Random. Results with the same id have the same files.
    pub(super) id: u64,
    /// The log from which it was converted.
    pub(super) source: LogRange,
}

/// What must be durable before it is published.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AcceptorState {
    /// The member accepts no result of a lower ballot.
    pub(super) promised: Ballot,
    pub(super) accepted: Option<AcceptedConversion>,
}

/// See the module documentation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MemberState<D> {
    pub(super) member: u64,
    pub(super) log: LogRange,
    /// Its own state at the points that it has computed.
    pub(super) digests: Vec<(EntryId, D)>,
    pub(super) ballots: AcceptorState,
}

impl<D> MemberState<D> {
    pub(super) fn digest_at(&self, point: EntryId) -> Option<&D> {
        self.digests.iter().find(|(at, _)| *at == point).map(|(_, digest)| digest)
    }
}
