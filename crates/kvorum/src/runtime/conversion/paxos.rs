//! Chooses one result for the whole cluster, by single-decree Paxos. It has no I/O: each member publishes its claim, reads
//! those of the others, and takes a [`Step`].
//!
//! The value is a converted database. To accept it is to have its files. So a chosen result is on the disks of a majority
//! before any member gives up etcd's data, and no single member is needed.
//!
//! INVARIANT: all members that activate a result activate the same one.

use super::comparison::{BlockReason, ComparisonResult, compare, member_with_newer_commit};
use super::member_state::{AcceptedResult, Ballot, EntryId, MemberState};

/// What a member does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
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
    Fetch(u64, AcceptedResult),
    /// Its result is chosen.
    Activate,
    /// Others are at work.
    Wait,
    Blocked(BlockReason),
}

/// The next step of the member with the claim `own`. The claims in `others` may be outdated.
pub(super) fn step<D: Eq>(own: &MemberState<D>, others: &[MemberState<D>]) -> Step {
    let claims: Vec<&MemberState<D>> = others.iter().chain([own]).collect();
    let holders = claims.iter().filter_map(|claim| Some((claim.ballots.accepted.as_ref()?, claim.member)));
    let latest = holders.clone().max_by_key(|(accepted, member)| (accepted.ballot, *member));
    let proposer = match latest {
        Some((accepted, holder)) => match member_with_newer_commit(&claims, &accepted.source) {
            Some(member) => return Step::Blocked(BlockReason::Committed(member)),
            None => holder,
        },
        None => match compare(&claims) {
            ComparisonResult::Winner(member) => member,
            ComparisonResult::Incomplete(missing) => {
                let first = missing.into_iter().find(|(_, member)| *member == own.member);
                return first.map_or(Step::Wait, |(point, _)| Step::Digest(point));
            }
            ComparisonResult::Blocked(obstacle) => return Step::Blocked(obstacle),
        },
    };
    let own_id = own.ballots.accepted.as_ref().map(|accepted| accepted.id);
    let is_chosen = |accepted: &AcceptedResult| {
        let equal = holders.clone().filter(|(other, _)| *other == accepted);
        accepted.source.is_voter_majority(equal.map(|(_, member)| member))
    };
    if holders.clone().any(|(accepted, _)| Some(accepted.id) == own_id && is_chosen(accepted)) {
        return Step::Activate;
    }
    let ballot = claims.iter().map(|claim| claim.ballots.promised).max().unwrap_or_default();
    if ballot > own.ballots.promised {
        return Step::Promise(ballot);
    }
    match latest {
        Some((accepted, _))
            if accepted.ballot == ballot && own.ballots.accepted.as_ref() == Some(accepted) =>
        {
            Step::Wait
        }
        Some((accepted, _)) if accepted.ballot == ballot && Some(accepted.id) == own_id => {
            Step::Accept(ballot)
        }
        Some((accepted, holder)) if accepted.ballot == ballot => Step::Fetch(holder, accepted.clone()),
        _ if proposer != own.member => Step::Wait,
        _ if ballot.round == 0 || ballot.member != own.member => {
            Step::Propose(Ballot { round: ballot.round.saturating_add(1), member: own.member })
        }
        _ => {
            let promised = claims.iter().filter(|claim| claim.ballots.promised == ballot);
            let log = latest.map_or(&own.log, |(accepted, _)| &accepted.source);
            match latest {
                _ if !log.is_voter_majority(promised.map(|claim| claim.member)) => Step::Wait,
                Some(_) => Step::Accept(ballot),
                None => Step::Convert,
            }
        }
    }
}

#[cfg(test)]
mod tests;
