//! Finds the member whose etcd data may be converted, from the claims of all that are present. It has no I/O.
//!
//! A member cannot compute its state before the entry that its database ends with. So members compare at the latest of
//! these entries, as far as their logs reach it.
//!
//! INVARIANT: a majority of the winner's voters has the winner's state at one point, and the winner's log has every entry
//! that any claim knows to be committed.

use super::claim::{Claim, Log, Point};

/// Why no data can be chosen with these members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    NoMajority,
    NoCommonPoint,
    Different,
    /// This member knows of committed entries that the majority lacks.
    Committed(u64),
}

/// The result of [`compare`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Winner(u64),
    /// These members have yet to compute their state at these points, lowest first.
    Incomplete(Vec<(Point, u64)>),
    Blocked(Obstacle),
}

pub(super) fn compare<D: Eq>(claims: &[&Claim<D>]) -> Verdict {
    let agreed = claims.iter().flat_map(|claim| &claim.digests).filter_map(|(point, digest)| {
        leader(claims.iter().copied().filter(|other| other.digest_at(*point) == Some(digest)))
    });
    let (complete, lacking): (Vec<_>, Vec<_>) =
        agreed.partition(|one| knows_more(claims, &one.log).is_none());
    if let Some(winner) = complete.into_iter().max_by_key(|claim| recency(claim)) {
        return Verdict::Winner(winner.member);
    }
    let points = common_points(claims);
    let lacks = |point, claim: &Claim<D>| claim.log.reaches(point) && claim.digest_at(point).is_none();
    let missing = |point: &Point| {
        let voters = claims.iter().filter(|claim| claim.log.voters.contains(&claim.member));
        voters.filter(|claim| lacks(*point, claim)).map(|claim| (*point, claim.member)).collect::<Vec<_>>()
    };
    let missing: Vec<_> = points.iter().flat_map(missing).collect();
    if !missing.is_empty() {
        return Verdict::Incomplete(missing);
    }
    Verdict::Blocked(match lacking.iter().find_map(|one| knows_more(claims, &one.log)) {
        Some(member) => Obstacle::Committed(member),
        None if !points.is_empty() => Obstacle::Different,
        None if leader(claims.iter().copied()).is_some() => Obstacle::NoCommonPoint,
        None => Obstacle::NoMajority,
    })
}

/// A member that knows of a committed entry which `log` lacks.
pub(super) fn knows_more<D>(claims: &[&Claim<D>], log: &Log) -> Option<u64> {
    claims.iter().find(|claim| !log.has_committed(&claim.log)).map(|claim| claim.member)
}

/// Whether a majority has the state of `own` at some point.
pub(super) fn is_confirmed<D: Eq>(own: &Claim<D>, claims: &[&Claim<D>]) -> bool {
    own.digests.iter().any(|(point, digest)| {
        leader(claims.iter().copied().filter(|other| other.digest_at(*point) == Some(digest))).is_some()
    })
}

fn recency<D>(claim: &Claim<D>) -> (Point, u64) {
    (claim.log.last, claim.member)
}

/// The voter with the most recent log, if the group is a majority by that log.
fn leader<'a, D>(group: impl Iterator<Item = &'a Claim<D>> + Clone) -> Option<&'a Claim<D>> {
    let voters = group.clone().filter(|claim| claim.log.voters.contains(&claim.member));
    let best = voters.max_by_key(|claim| recency(claim))?;
    best.log.is_majority(group.map(|claim| claim.member)).then_some(best)
}

/// The points that a majority reaches, lowest first. One is left out if all who reach it also reach a later one.
fn common_points<D>(claims: &[&Claim<D>]) -> Vec<Point> {
    let group = |point: Point| claims.iter().copied().filter(move |claim| claim.log.reaches(point));
    let mut points: Vec<Point> = claims.iter().map(|claim| claim.log.applied).collect();
    points.retain(|point| leader(group(*point)).is_some());
    points.sort_unstable();
    points.dedup();
    let is_needed = |point: &Point| {
        !points.iter().any(|later| later > point && group(*point).all(|claim| claim.log.reaches(*later)))
    };
    points.iter().copied().filter(is_needed).collect()
}
