//! Chooses one result for the whole cluster, by single-decree Paxos. It has no I/O: each member publishes its claim, reads
//! those of the others, and takes a [`PaxosAction`].
//!
//! The value is a converted database. To accept it is to have its files. So a chosen result is on the disks of a majority
//! before any member gives up etcd's data, and no single member is needed.
//!
//! INVARIANT: all members that activate a result activate the same one.

use super::comparison::{BlockReason, ComparisonResult, compare_member_states, member_with_newer_commit};
use super::member_state::{AcceptedConversion, Ballot, EntryId, MemberState};

/// What a member does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PaxosAction {
    /// Computes the digest of its state there.
    Digest(EntryId),
    /// Promises this ballot of another member.
    Promise(Ballot),
    /// Promises this ballot of its own.
    Propose(Ballot),
    /// Converts its own data, and accepts the result with the ballot that it has promised.
    Convert,
    /// Accepts the result that it already has, with this ballot.
    Accept(Ballot),
    /// Discards what it has, fetches a result from this member, and accepts it. An older result that it had accepted was
    /// not chosen, and never will be: otherwise a higher ballot would have the same.
    Fetch(u64, AcceptedConversion),
    /// Its result is chosen.
    Activate,
    /// Others are at work.
    Wait,
    Blocked(BlockReason),
}

/// The next step of the member with the claim `own`. The claims in `others` may be outdated.
pub(super) fn next_action<D: Eq>(own: &MemberState<D>, others: &[MemberState<D>]) -> PaxosAction {
    let claims: Vec<&MemberState<D>> = others.iter().chain([own]).collect();
    let holders = claims.iter().filter_map(|claim| Some((claim.ballots.accepted.as_ref()?, claim.member)));
    let latest = holders.clone().max_by_key(|(accepted, member)| (accepted.ballot, *member));
    let proposer = match latest {
        Some((accepted, holder)) => match member_with_newer_commit(&claims, &accepted.source) {
            Some(member) => return PaxosAction::Blocked(BlockReason::Committed(member)),
            None => holder,
        },
        None => match compare_member_states(&claims) {
            ComparisonResult::Winner(member) => member,
            ComparisonResult::Incomplete(missing) => {
                let first = missing.into_iter().find(|(_, member)| *member == own.member);
                return first.map_or(PaxosAction::Wait, |(point, _)| PaxosAction::Digest(point));
            }
            ComparisonResult::Blocked(obstacle) => return PaxosAction::Blocked(obstacle),
        },
    };
    let own_id = own.ballots.accepted.as_ref().map(|accepted| accepted.id);
    let is_chosen = |accepted: &AcceptedConversion| {
        let equal = holders.clone().filter(|(other, _)| *other == accepted);
        accepted.source.is_voter_majority(equal.map(|(_, member)| member))
    };
    if holders.clone().any(|(accepted, _)| Some(accepted.id) == own_id && is_chosen(accepted)) {
        return PaxosAction::Activate;
    }
    let ballot = claims.iter().map(|claim| claim.ballots.promised).max().unwrap_or_default();
    if ballot > own.ballots.promised {
        return PaxosAction::Promise(ballot);
    }
    match latest {
        Some((accepted, _))
            if accepted.ballot == ballot && own.ballots.accepted.as_ref() == Some(accepted) =>
        {
            PaxosAction::Wait
        }
        Some((accepted, _)) if accepted.ballot == ballot && Some(accepted.id) == own_id => {
            PaxosAction::Accept(ballot)
        }
        Some((accepted, holder)) if accepted.ballot == ballot => PaxosAction::Fetch(holder, accepted.clone()),
        _ if proposer != own.member => PaxosAction::Wait,
        _ if ballot.round == 0 || ballot.member != own.member => {
            PaxosAction::Propose(Ballot { round: ballot.round.saturating_add(1), member: own.member })
        }
        _ => {
            let promised = claims.iter().filter(|claim| claim.ballots.promised == ballot);
            let log = latest.map_or(&own.log, |(accepted, _)| &accepted.source);
            match latest {
                _ if !log.is_voter_majority(promised.map(|claim| claim.member)) => PaxosAction::Wait,
                Some(_) => PaxosAction::Accept(ballot),
                None => PaxosAction::Convert,
            }
        }
    }
}

#[cfg(test)]
mod tests;
