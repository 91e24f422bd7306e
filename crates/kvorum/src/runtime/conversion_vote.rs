//! Chooses the one member whose etcd data is converted. It has no I/O: each member publishes a [`Claim`], reads those of
//! the others, and takes a [`Step`].
//!
//! As in Raft's election, a member votes only for one whose log is at least as recent as its own, so the winner has every
//! committed entry. Unlike there, a vote has no term: it stands until its candidate is seen to have withdrawn.
//!
//! INVARIANT: at most one member converts. Two majorities share a voter, whose vote for the first is durable, and is only
//! released after that candidate has withdrawn, which a winner never does.

use serde::{Deserialize, Serialize};

/// One attempt of a candidate. After a restart or a withdrawal, it has another number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Candidacy {
    pub(crate) member: u64,
    pub(crate) attempt: u64,
}

/// What a member with etcd's data tells the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) member: u64,
    pub(crate) is_voter: bool,
    /// The term and the index of its last entry.
    pub(crate) last: (u64, u64),
    pub(crate) vote: Option<Candidacy>,
}

/// What a member does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Publishes this vote, which may be the same as before. One for another member must be durable first.
    Vote(Option<Candidacy>),
    /// It has won.
    Convert,
}

impl Claim {
    /// The next step after the claims in `seen` were read. `attempt` is a number that this member has never used.
    pub(crate) fn step(&self, seen: &[Self], voters: &[u64], attempt: u64) -> Step {
        if let Some(vote) = self.vote.filter(|vote| vote.member != self.member) {
            let has_withdrawn =
                seen.iter().any(|other| other.member == vote.member && other.vote != self.vote);
            return Step::Vote(self.vote.filter(|_| !has_withdrawn));
        }
        let all = || seen.iter().chain([self]);
        let best = all().filter(|claim| claim.is_voter).max_by_key(|claim| (claim.last, claim.member));
        let Some(best) = best else {
            return Step::Vote(None);
        };
        if best.member != self.member {
            return Step::Vote(best.vote.filter(|vote| vote.member == best.member && best.last >= self.last));
        }
        let has_voted = |voter: &&u64| all().any(|claim| claim.member == **voter && claim.vote == self.vote);
        match self.vote {
            None => Step::Vote(Some(Candidacy { member: self.member, attempt })),
            Some(_) if 2 * voters.iter().filter(has_voted).count() > voters.len() => Step::Convert,
            vote => Step::Vote(vote),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    /// Members read each other's claims one by one, miss some, and restart. Then the network heals.
    #[test]
    fn exactly_one_member_with_every_committed_entry_converts() {
        for seed in 0..2_000 {
            let mut random = StdRng::seed_from_u64(seed);
            let voters: Vec<u64> = (0..random.random_range(1..=5)).collect();
            let claim = |member: &u64| Claim {
                member: *member,
                is_voter: true,
                last: (random.random_range(1..3), random.random_range(1..4)),
                vote: None,
            };
            let mut claims: Vec<Claim> = voters.iter().map(claim).collect();
            let mut seen: Vec<Vec<Claim>> = vec![Vec::new(); claims.len()];
            let mut winners = Vec::new();
            for attempt in 0..400 {
                let is_healed = attempt >= 200;
                let (me, other) =
                    (random.random_range(0..claims.len()), random.random_range(0..claims.len()));
                if winners.contains(&me) {
                    continue;
                }
                match random.random_range(0..10) {
                    _ if is_healed => {
                        seen[me] = claims.iter().copied().filter(|one| one.member != me as u64).collect();
                    }
                    0 => {
                        claims[me].vote = claims[me].vote.filter(|vote| vote.member != me as u64);
                        seen[me].clear();
                    }
                    1..6 if other != me && seen[me].iter().all(|one| one.member != other as u64) => {
                        seen[me].push(claims[other]);
                        continue;
                    }
                    _ => {}
                }
                match claims[me].step(&std::mem::take(&mut seen[me]), &voters, attempt) {
                    Step::Vote(vote) => claims[me].vote = vote,
                    Step::Convert => winners.push(me),
                }
            }
            let [winner] = winners[..] else { panic!("seed {seed}: {winners:?} of {claims:?}") };
            let not_ahead = claims.iter().filter(|claim| claim.last <= claims[winner].last).count();
            assert!(2 * not_ahead > claims.len(), "seed {seed}: {winner} of {claims:?}");
        }
    }
}
