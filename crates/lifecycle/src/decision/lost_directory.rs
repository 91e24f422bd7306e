//! The decision for a process whose directory was deleted while it ran. It has left Raft, and only its open files have its data.
//!
//! INVARIANT: it exits only if a running member of its own history has applied all its entries, and its removal.
//! INVARIANT: it exits only if its next start would find that cluster, or could not begin another one.

use types::{Index, MemberCondition, MemberState, NextStep};

use super::{Answer, Peers, is_majority};
use crate::relation::Relation;
use crate::status::{MemberStatus, Phase};

/// What such a process knows about itself.
#[derive(Clone, Debug, Default)]
pub struct LostDirectory {
    /// Its status when it left Raft.
    pub own: MemberStatus,
    /// The peer URLs of the other members that its flags name.
    pub listed_urls: Vec<String>,
    /// `--initial-cluster-state=existing`.
    pub must_exist: bool,
    /// Whether it has `--force-new-cluster`, and there is data at the path of its directory.
    pub would_force: bool,
}

impl LostDirectory {
    /// Whom to ask. The members that it knows may be replaced meanwhile, so it also asks those that they know.
    pub fn urls_to_ask(&self, answers: &[Answer]) -> Vec<String> {
        let cluster = answers.iter().filter_map(Answer::status).filter(|peer| self.has_same_history(peer));
        let members = cluster.chain([&self.own]).flat_map(|status| &status.members);
        let others = members.filter(|member| member.id != self.own.member);
        others.flat_map(|member| &member.peer_urls).chain(&self.listed_urls).cloned().collect()
    }

    /// Why it stays, and what its operator should do. `None` if it exits.
    pub fn reason_to_stay(&self, answers: &[Answer]) -> Option<MemberCondition> {
        let peers = Peers { answers, process: self.own.process.unwrap_or_default() };
        let (advice, step) = self.advise(peers)?;
        let reason = format!(
            "kvorum: the data of this member was deleted or replaced on its disk, so it serves no clients; {advice}; see A deleted \
             data directory in docs/operations/failures.md"
        );
        let mut condition = MemberState::Fenced.because(reason, step);
        // A cluster of any history would serve the clients that list this member, and would reject its tokens.
        let may_serve = peers.is_pending() || peers.statuses().any(|(_, peer)| peer.has_leader());
        condition.accepts_local_logins = step == NextStep::SaveSnapshot && !may_serve;
        Some(condition)
    }

    fn advise(&self, peers: Peers<'_>) -> Option<(&'static str, NextStep)> {
        let own = &self.own;
        let cluster = || peers.statuses().filter(|(_, peer)| self.has_same_history(peer));
        let newest = cluster().map(|(_, peer)| peer).max_by_key(|peer| peer.applied).unwrap_or(own);
        let present = newest.voters().filter_map(|voter| peers.status_of(voter));
        let has_quorum =
            is_majority(present.filter(|peer| self.has_same_history(peer)).count(), newest.voters().count())
                && cluster().any(|(_, peer)| peer.applied.max(peer.handshake.last_entry.1) >= own.applied);
        let serves = has_quorum && cluster().any(|(_, peer)| peer.has_leader());
        // A member without entries cannot tell whether a single peer has yet to learn that it was added.
        let is_removed = newest.member_with_id(own.member).is_none()
            && cluster().any(|(_, peer)| peer.applied >= own.applied)
            && (own.applied > Index(0) || serves);
        let finds_cluster =
            self.must_exist || cluster().any(|(answer, _)| self.listed_urls.contains(&answer.url));
        Some(if is_removed && self.would_force {
            (
                "it was removed from its cluster: remove --force-new-cluster before you restart it",
                NextStep::RemoveForceFlag,
            )
        } else if is_removed && finds_cluster {
            return None;
        } else if is_removed {
            (
                "it was removed, but its flags name no running member, so a restart could bootstrap an empty cluster: first list \
                 all members in --initial-cluster, and set --initial-cluster-state=existing",
                NextStep::CorrectFlags,
            )
        } else if serves {
            (
                "the other members have all its data and a leader, so replace this member",
                NextStep::ReplaceMember,
            )
        } else if has_quorum {
            (
                "a quorum of the other members has all its data, but no leader; if that lasts, check their links",
                NextStep::StartMembers,
            )
        } else {
            (
                "do not restart it before you have run `kvorumctl snapshot save` at it, because it may have the last copy: no \
                 quorum with its history answers",
                NextStep::SaveSnapshot,
            )
        })
    }

    /// A recovered, forced or restored cluster does not count, because it may lack writes that this member has.
    fn has_same_history(&self, peer: &MemberStatus) -> bool {
        let relation = self.own.relation_of(peer);
        peer.phase == Phase::Running
            && !peer.is_corrupt
            && (relation == Relation::Same || relation == Relation::Unproven && self.own.applied == Index(0))
    }
}
