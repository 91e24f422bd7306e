//! The decision for a data directory with intact data, before the member runs and while it does.
//!
//! INVARIANT: a verdict comes only from the member's own history, from a recovery of it, or from a fork of it at a
//! recorded peer URL.
//! The exception is a sole member that has bootstrapped empty in the place of a member of a working cluster.
//! INVARIANT: only a recovery fences a cluster that has had its quorum since before the fork. No wall clock takes part in that.

use std::slice;

use types::{Index, MemberId, MemberRecord};

use super::{Answer, Decision, Peers, RefuseReason, Reply, StartFlags, Verdict, WaitReason, is_majority};
use crate::BootstrapError;
use crate::relation::Relation;
use crate::status::{MemberStatus, Phase, Successor};

pub(super) fn decide(flags: &StartFlags, own: &MemberStatus, peers: Peers<'_>) -> Decision {
    let objection = if own.phase == Phase::Opening {
        check_force(flags, Some(own), peers)
            .or_else(|| check_copy(flags, own, peers))
            .or_else(|| super::attributes::check(flags, own, peers))
            .or_else(|| check_listed_cluster(flags, own, peers))
    } else {
        check_recoveries(own, peers)
            .or_else(|| find_original(own, peers))
            .or_else(|| check_identity(own, peers))
            .or_else(|| check_emptied(flags, own, peers))
            .or_else(|| check_forks(flags, own, peers))
            .or_else(|| check_minority(own, peers))
    };
    objection.unwrap_or(Decision::Restart)
}

/// Objects to `--force-new-cluster` while the cluster has a quorum without this member, and reaches this process as that
/// member. A copy at another address harms nobody. `own` is `None` for the data of etcd.
pub(super) fn check_force(
    flags: &StartFlags,
    own: Option<&MemberStatus>,
    peers: Peers<'_>,
) -> Option<Decision> {
    if !flags.forces {
        return None;
    }
    // A member that is opening lists the members only when it has found its data intact.
    let can_vote = |peer: &MemberStatus| {
        matches!(peer.phase, Phase::Running | Phase::Opening)
            && !peer.members.is_empty()
            && own.is_none_or(|own| !own.conflicts_with(peer))
    };
    let is_this = |member: &MemberRecord| {
        own.is_none_or(|own| own.member == member.id) && peers.is_reached_at(&member.peer_urls)
    };
    if let Some(own) = own.filter(|own| own.members.iter().any(is_this)) {
        // One that still checks its data has no cluster id yet.
        let is_forced = |(answer, peer): &(&Answer, &MemberStatus)| match peer.phase {
            Phase::Opening if peer.members.is_empty() => {
                peer.forces && own.member_at(slice::from_ref(&answer.url)).is_some()
            }
            Phase::Opening => peer.forces && !own.conflicts_with(peer),
            _ => {
                peer.parent.is_some()
                    && own.shares_origin_with(peer)
                    && peer.member_with_id(own.member).is_none()
            }
        };
        if let Some((answer, _)) = peers.statuses().find(is_forced) {
            return Some(Decision::Refuse(RefuseReason::OtherIsForced(answer.url.clone())));
        }
    }
    let cluster = peers.statuses().filter(|(_, peer)| can_vote(peer) && peer.members.iter().any(is_this));
    for (_, peer) in cluster.clone() {
        let present = peer.voters().filter(|voter| peers.status_of(voter).is_some_and(can_vote));
        let names: Vec<_> = present.map(describe_member).collect();
        if is_majority(names.len(), peer.voters().count()) {
            return Some(Decision::Refuse(RefuseReason::QuorumExists(names.join(", "))));
        }
    }
    // A supervisor repeats the refused start until one of the others is restarted.
    let remembers =
        |peer: &MemberStatus| own.is_some_and(|own| peer.records().refused_forces.contains(&own.member));
    if let Some((answer, _)) = cluster.clone().find(|(_, peer)| remembers(peer)) {
        return Some(Decision::Refuse(RefuseReason::ForceRefusedBefore(answer.url.clone())));
    }
    if peers.is_pending() {
        return Some(Decision::Wait(WaitReason::FirstAnswers));
    }
    // Either it reaches members that this process does not, or it notices within an election timeout that it has no quorum.
    let (answer, _) = cluster.into_iter().find(|(_, peer)| peer.has_leader())?;
    Some(Decision::Wait(WaitReason::LeaderReported(answer.url.clone())))
}

/// The members that say, at their recorded URLs, that their `--force-new-cluster` has just been refused.
pub fn refused_forces(own: &MemberStatus, answers: &[Answer]) -> Vec<MemberId> {
    let refused = |answer: &Answer| {
        let (member, peer) = (own.member_at(slice::from_ref(&answer.url))?.id, answer.status()?);
        (peer.member == member
            && !own.conflicts_with(peer)
            && peer.records().refused_forces.contains(&member))
        .then_some(member)
    };
    answers.iter().filter_map(refused).collect()
}

/// Objects to the copy of another member's directory. Two processes with one id would take each other's streams away.
fn check_copy(flags: &StartFlags, own: &MemberStatus, peers: Peers<'_>) -> Option<Decision> {
    let owner = own.member_with_id(own.member).filter(|_| !flags.forces && own.members.len() > 1)?;
    let is_named = |other: &&MemberRecord| other.name == flags.name && other.name != owner.name;
    let lists_other = |members: &[MemberRecord]| {
        let others = members.iter().filter(is_named).filter(|other| other.id != own.member);
        others.flat_map(|other| &other.peer_urls).any(|url| flags.own_urls.contains(url))
    };
    // After a crash, only the log may know that the other member was renamed or removed.
    if lists_other(&own.members) && (flags.logged_members.is_empty() || lists_other(&flags.logged_members)) {
        return Some(Decision::Refuse(RefuseReason::OtherMember(describe_member(owner))));
    }
    // While its own URL does not answer, no peer could reach it either.
    let is_pending =
        |answer: &Answer| owner.peer_urls.contains(&answer.url) && matches!(answer.reply, Reply::Pending);
    let must_wait = !peers.is_reached_at(&owner.peer_urls) && peers.answers.iter().any(is_pending);
    find_original(own, peers).or(must_wait.then_some(Decision::Wait(WaitReason::FirstAnswers)))
}

/// Objects if another process runs as this member, at its recorded URL.
fn find_original(own: &MemberStatus, peers: Peers<'_>) -> Option<Decision> {
    let owner = own.member_with_id(own.member)?;
    let is_original = |peer: &MemberStatus| {
        peer.phase == Phase::Running && peer.member == own.member && !own.conflicts_with(peer)
    };
    let (answer, _) =
        peers.statuses().find(|(answer, peer)| owner.peer_urls.contains(&answer.url) && is_original(peer))?;
    Some(Decision::Refuse(RefuseReason::RunsTwice(answer.url.clone())))
}

/// Objects to a directory of another cluster than the one that the flags list.
fn check_listed_cluster(flags: &StartFlags, own: &MemberStatus, peers: Peers<'_>) -> Option<Decision> {
    let is_at_home = own.member_at(&flags.own_urls).is_some_and(|member| member.id == own.member);
    // It serves nothing until a peer accepts it, so it need not wait for an answer.
    if is_at_home && own.voters().count() > 1 && !flags.forces {
        return None;
    }
    let mut with_data = peers.statuses().filter(|(_, peer)| !peer.members.is_empty());
    if with_data.clone().any(|(_, peer)| peer.cluster == own.cluster) {
        return None;
    }
    // The list may be outdated, and another cluster may use the addresses of members that were removed.
    let other = with_data.find(|(_, peer)| !is_at_home || peer.member_at(&flags.own_urls).is_some());
    Some(peers.when_all_asked(
        other.map_or(Decision::Restart, |(answer, peer)| Decision::Refuse(other_cluster(own, answer, peer))),
    ))
}

/// The running processes at the recorded URLs of the other members, each with the member that should be there.
fn at_recorded_urls<'a>(
    own: &'a MemberStatus,
    answers: &'a [Answer],
) -> impl Iterator<Item = (&'a MemberRecord, &'a Answer, &'a MemberStatus)> {
    answers.iter().filter_map(|answer| {
        let member = own.member_at(slice::from_ref(&answer.url)).filter(|member| member.id != own.member)?;
        let peer =
            answer.status().filter(|peer| matches!(peer.phase, Phase::Running | Phase::Bootstrapped))?;
        Some((member, answer, peer))
    })
}

/// Objects if the member's own history has removed it, or knows it by another directory.
fn check_identity(own: &MemberStatus, peers: Peers<'_>) -> Option<Decision> {
    let verdict = at_recorded_urls(own, peers.answers).find_map(|(_, answer, peer)| {
        let relation = own.relation_of(peer);
        if matches!(relation, Relation::OtherCluster | Relation::Fork) {
            return None;
        }
        let has_other_directory =
            peer.directory_of(own.member).is_some_and(|id| Some(id) != own.directory_of(own.member));
        if has_other_directory && (own.shares_origin_with(peer) || !own.has_data()) {
            return Some(Verdict::LostData);
        }
        let cannot_prove = own.records().directories.len() <= 1;
        let is_newly_restored = own.is_restored() && own.history_id().is_none();
        let is_own_history = relation == Relation::Same
            || relation == Relation::Unproven && cannot_prove && !is_newly_restored;
        (is_own_history && has_removed(own, answer, peer)).then_some(Verdict::Removed)
    })?;
    Some(Decision::Refuse(RefuseReason::Fenced(verdict)))
}

/// Objects if the member has bootstrapped a cluster of its own, because the one that had grown out of it did not reach it in time.
fn check_emptied(flags: &StartFlags, own: &MemberStatus, peers: Peers<'_>) -> Option<Decision> {
    (peers.statuses().any(|(_, peer)| shows_emptied(own, peer)) && !flags.is_overruled)
        .then_some(Decision::Refuse(RefuseReason::Fenced(Verdict::LostData)))
}

/// Whether this member has always been alone, and `peer` is another one that serves under the same cluster id.
pub(crate) fn serves_beside_sole_member(own: &MemberStatus, peer: &MemberStatus) -> bool {
    let has_always_been_alone = own.members.len() == 1 && own.records().directories.len() == 1;
    let is_bootstrapped = !own.is_restored() && own.parent.is_none();
    has_always_been_alone
        && is_bootstrapped
        && peer.cluster == own.cluster
        && peer.member != own.member
        && peer.has_leader()
}

/// Whether `peer` serves a cluster that knows this sole member by another directory.
fn shows_emptied(own: &MemberStatus, peer: &MemberStatus) -> bool {
    serves_beside_sole_member(own, peer)
        && own.members.iter().any(|sole| peer.member_at(&sole.peer_urls).is_some())
        && peer.directory_of(own.member).is_some_and(|id| Some(id) != own.directory_of(own.member))
}

fn has_removed(own: &MemberStatus, answer: &Answer, peer: &MemberStatus) -> bool {
    answer.reports_removal && peer.member_with_id(own.member).is_none()
}

/// The members at whose URLs a fork of this member's history answers.
pub fn forked_members(own: &MemberStatus, answers: &[Answer]) -> Vec<MemberId> {
    at_recorded_urls(own, answers)
        .filter(|(_, _, peer)| matches!(own.relation_of(peer), Relation::Fork | Relation::Recovery))
        .map(|(member, ..)| member.id)
        .collect()
}

/// Objects if a recovery has replaced the member's history, whether or not its cluster has a quorum.
fn check_recoveries(own: &MemberStatus, peers: Peers<'_>) -> Option<Decision> {
    let (_, peer) = peers
        .statuses()
        .find(|(_, peer)| matches!(own.relation_of(peer), Relation::Recovery | Relation::Kept))?;
    // Any other member may have the only copy of some writes.
    let is_survivor = own.relation_of(peer) == Relation::Recovery
        && peer.recovery.as_ref()?.survivors.contains(&own.member);
    let has_nothing_more = own.applied == Index(0) || is_survivor;
    let verdict = if has_nothing_more { Verdict::Rejoining } else { Verdict::Superseded };
    Some(Decision::Supersede(verdict, Successor::new(own, peer)))
}

/// Objects if a fork has replaced the member's cluster.
fn check_forks(flags: &StartFlags, own: &MemberStatus, peers: Peers<'_>) -> Option<Decision> {
    let is_same_history = |peer: &&MemberStatus| own.relation_of(peer) == Relation::Same;
    let cluster = || peers.statuses().map(|(_, peer)| peer).filter(is_same_history).chain([own]);
    let has_kept_quorum = |member: MemberId, fork: &MemberStatus| {
        let contact = flags.contacts.get(&member);
        cluster().any(|one| {
            let is_older_than = |age| one.handshake.quorum_age.is_some_and(|quorum_age| quorum_age > age);
            // Without the fork's age, a cluster goes on if it served before this member met the fork.
            let is_older = fork
                .fork_age
                .or(contact.map(|contact| contact.no_fork))
                .map_or_else(|| one.has_leader(), is_older_than);
            is_older
                || contact.and_then(|contact| contact.heard).is_some_and(is_older_than)
                || one.records().split_off.contains(&member)
        })
    };
    at_recorded_urls(own, peers.answers)
        .any(|(member, _, peer)| own.relation_of(peer) == Relation::Fork && !has_kept_quorum(member.id, peer))
        .then(|| peers.when_all_asked(Decision::Refuse(RefuseReason::Fenced(Verdict::Replaced))))
}

/// The voters at whose URLs a process with other data answers. Each process counts once.
fn conflicting_voters<'a>(
    own: &'a MemberStatus,
    answers: &'a [Answer],
) -> Vec<(&'a MemberRecord, &'a Answer, &'a MemberStatus)> {
    let mut different: Vec<_> = at_recorded_urls(own, answers)
        .filter(|(member, _, peer)| !member.learner && peer.has_data() && own.conflicts_with(peer))
        .collect();
    different.sort_by_key(|(member, _, peer)| (peer.member, member.id));
    different.dedup_by_key(|(member, _, peer)| if peer.is_etcd() { member.id } else { peer.member });
    different
}

/// Whether a member without a quorum sees that its cluster goes on with other data: too many voters have such data, or one of them
/// serves a restored cluster. Like [`check_minority`], that is no verdict.
pub(crate) fn is_outdated(own: &MemberStatus, answers: &[Answer]) -> bool {
    if own.has_leader() || own.handshake.quorum_age.is_some() {
        return false;
    }
    let (voters, different) = (own.voters().count(), conflicting_voters(own, answers));
    let can_get_quorum = is_majority(voters.saturating_sub(different.len()), voters);
    different.iter().any(|(_, _, peer)| !can_get_quorum || peer.is_restored() && peer.has_leader())
}

/// Objects if a starting member can never get a quorum, because too many voters have other data. That is no verdict: they may
/// be the ones that are wrong, or be restored next. So it waits.
fn check_minority(own: &MemberStatus, peers: Peers<'_>) -> Option<Decision> {
    if own.has_had_leader || !own.has_data() {
        return None;
    }
    let different = conflicting_voters(own, peers.answers);
    let (voters, (_, answer, peer)) = (own.voters().count(), different.first()?);
    if is_majority(voters.saturating_sub(different.len()), voters) {
        return None;
    }
    let names = different.iter().map(|(member, ..)| describe_member(member)).collect::<Vec<_>>().join(", ");
    let reason = if peer.cluster != own.cluster {
        other_cluster(own, answer, peer)
    } else if own.has_other_restore_than(peer) {
        RefuseReason::OtherRestore(names)
    } else {
        RefuseReason::OtherHistory(names)
    };
    Some(Decision::Wait(WaitReason::Blocked(reason)))
}

fn other_cluster(own: &MemberStatus, answer: &Answer, peer: &MemberStatus) -> RefuseReason {
    BootstrapError::OtherCluster { own: own.cluster, theirs: peer.cluster, url: answer.url.clone() }.into()
}

pub(crate) fn describe_member(member: &MemberRecord) -> String {
    if member.name.is_empty() { member.id.to_string() } else { member.name.clone() }
}
