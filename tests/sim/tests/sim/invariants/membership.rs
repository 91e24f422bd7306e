//! The membership changes by one member at a time, as in the log, and equally at every member. A removed member never
//! returns, and no member counts it.

use std::collections::{BTreeMap, BTreeSet};

use raft_node::{MemberChange, ReplicaStatus};
use types::MemberId;

use super::{CheckResult, ensure_invariant};

const NAME: &str = "membership";

/// The members after an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberSet {
    /// The voting members.
    pub(crate) voters: BTreeSet<MemberId>,
    /// The learners.
    pub(crate) learners: BTreeSet<MemberId>,
    /// The removed members.
    pub(crate) removed: BTreeSet<MemberId>,
}

/// All member lists, by the index of the entry that created them.
#[derive(Default)]
pub(crate) struct MembershipChecker {
    history: BTreeMap<u64, MemberSet>,
}

impl MembershipChecker {
    /// The cluster is created at `index`.
    pub(crate) fn record_initial_voters(&mut self, index: u64, voters: impl Iterator<Item = MemberId>) {
        self.history.insert(index, MemberSet { voters: voters.collect(), ..MemberSet::default() });
    }

    /// The member list after the entry at `index`.
    pub(crate) fn members_at(&self, index: u64) -> MemberSet {
        self.history.range(..=index).next_back().map_or_default(|(_, set)| set.clone())
    }

    /// The number of changes.
    pub(crate) fn change_count(&self) -> u64 {
        self.history.len() as u64 - 1
    }

    /// The latest member list.
    pub(crate) fn latest_members(&self) -> MemberSet {
        self.members_at(u64::MAX)
    }

    /// The state machine accepted a change in the entry at `index`.
    pub(crate) fn check_member_change(&mut self, index: u64, change: MemberChange) -> CheckResult {
        if self.history.contains_key(&index) {
            return Ok(());
        }
        let mut set = self.members_at(index);
        let id = change.member();
        ensure_invariant(NAME, !set.removed.contains(&id), || {
            format!("entry {index} adds member {id} again, which was removed")
        })?;
        let legal = match change {
            MemberChange::AddVoter(_) => !set.learners.contains(&id) && set.voters.insert(id),
            MemberChange::AddLearner(_) => !set.voters.contains(&id) && set.learners.insert(id),
            MemberChange::Promote(_) => set.learners.remove(&id) && set.voters.insert(id),
            MemberChange::Remove(_) => {
                set.removed.insert(id);
                set.voters.remove(&id) | set.learners.remove(&id)
            }
        };
        ensure_invariant(NAME, legal, || {
            format!("entry {index} has the accepted change {change:?}, which changes nothing")
        })?;
        ensure_invariant(NAME, !set.voters.is_empty(), || format!("entry {index} leaves no voting member"))?;
        self.history.insert(index, set);
        Ok(())
    }

    /// The member list that a member uses after it applied `index`.
    pub(crate) fn check_replica_members(
        &self,
        node: usize,
        index: u64,
        status: &ReplicaStatus,
    ) -> CheckResult {
        let set = self.members_at(index);
        let same = set.voters.iter().eq(&status.voters) && set.learners.iter().eq(&status.learners);
        ensure_invariant(NAME, same, || {
            format!(
                "member {node} has applied {index} and has voters {:?}, learners {:?}; the log results in {set:?}",
                status.voters, status.learners
            )
        })?;
        let tracked = status.peers.iter().find(|peer| set.removed.contains(&peer.id));
        ensure_invariant(NAME, tracked.is_none(), || {
            format!("member {node} leads and still tracks the progress of {tracked:?}, which was removed")
        })
    }
}
