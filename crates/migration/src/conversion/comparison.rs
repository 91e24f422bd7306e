//! Finds the member whose etcd data may be converted, from the claims of all that are present. It has no I/O.
//!
//! A member cannot compute its state before the entry that its database ends with. So members compare at the latest of
//! these entries, as far as their logs reach it.
//!
//! INVARIANT: a majority of the winner's voters has the winner's state at one point, and the winner's log has every entry
//! that any claim knows to be committed.

use super::member_state::{EntryId, LogRange, MemberState};

/// Why no data can be chosen with these members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BlockReason {
    NoMajority,
    NoCommonPoint,
    Different,
    /// This member knows of committed entries that the majority lacks.
    Committed(u64),
}

/// The result of [`compare_member_states`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ComparisonResult {
    Winner(u64),
    /// These members have yet to compute their state at these points, lowest first.
    Incomplete(Vec<(EntryId, u64)>),
    Blocked(BlockReason),
}

pub(super) fn compare_member_states<D: Eq>(claims: &[&MemberState<D>]) -> ComparisonResult {
    let agreed = claims.iter().flat_map(|claim| &claim.digests).filter_map(|(point, digest)| {
        most_up_to_date_voter(claims.iter().copied().filter(|other| other.digest_at(*point) == Some(digest)))
    });
    let (complete, lacking): (Vec<_>, Vec<_>) =
        agreed.partition(|one| member_with_newer_commit(claims, &one.log).is_none());
    if let Some(winner) = complete.into_iter().max_by_key(|claim| log_recency_key(claim)) {
        return ComparisonResult::Winner(winner.member);
    }
    let points = entries_held_by_majority(claims);
    let lacks = |point, claim: &MemberState<D>| claim.log.contains(point) && claim.digest_at(point).is_none();
    let missing = |point: &EntryId| {
        let voters = claims.iter().filter(|claim| claim.log.voters.contains(&claim.member));
        voters.filter(|claim| lacks(*point, claim)).map(|claim| (*point, claim.member)).collect::<Vec<_>>()
    };
    let missing: Vec<_> = points.iter().flat_map(missing).collect();
    if !missing.is_empty() {
        return ComparisonResult::Incomplete(missing);
    }
    ComparisonResult::Blocked(
        match lacking.iter().find_map(|one| member_with_newer_commit(claims, &one.log)) {
            Some(member) => BlockReason::Committed(member),
            None if !points.is_empty() => BlockReason::Different,
            None if most_up_to_date_voter(claims.iter().copied()).is_some() => BlockReason::NoCommonPoint,
            None => BlockReason::NoMajority,
        },
    )
}

/// A member that knows of a committed entry which `log` lacks.
pub(super) fn member_with_newer_commit<D>(claims: &[&MemberState<D>], log: &LogRange) -> Option<u64> {
    claims.iter().find(|claim| !log.contains_commits_of_peer(&claim.log)).map(|claim| claim.member)
}

/// Whether a majority has the state of `own` at some point.
pub(super) fn is_confirmed_by_majority<D: Eq>(own: &MemberState<D>, claims: &[&MemberState<D>]) -> bool {
    own.digests.iter().any(|(point, digest)| {
        most_up_to_date_voter(claims.iter().copied().filter(|other| other.digest_at(*point) == Some(digest)))
            .is_some()
    })
}

fn log_recency_key<D>(claim: &MemberState<D>) -> (EntryId, u64) {
    (claim.log.last, claim.member)
}

/// The voter with the most recent log, if the group is a majority by that log.
fn most_up_to_date_voter<'a, D>(
    group: impl Iterator<Item = &'a MemberState<D>> + Clone,
) -> Option<&'a MemberState<D>> {
    let voters = group.clone().filter(|claim| claim.log.voters.contains(&claim.member));
    let best = voters.max_by_key(|claim| log_recency_key(claim))?;
    best.log.is_voter_majority(group.map(|claim| claim.member)).then_some(best)
}

/// The points that a majority reaches, lowest first. One is left out if all who reach it also reach a later one.
fn entries_held_by_majority<D>(claims: &[&MemberState<D>]) -> Vec<EntryId> {
    let group = |point: EntryId| claims.iter().copied().filter(move |claim| claim.log.contains(point));
    let mut points: Vec<EntryId> = claims.iter().map(|claim| claim.log.applied).collect();
    points.retain(|point| most_up_to_date_voter(group(*point)).is_some());
    points.sort_unstable();
    points.dedup();
    let is_needed = |point: &EntryId| {
        !points.iter().any(|later| later > point && group(*point).all(|claim| claim.log.contains(*later)))
    };
    points.iter().copied().filter(is_needed).collect()
}
