//! The comparison and the choice together, with a number as the digest.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::conversion::member_state::{AcceptorState, LogRange};

/// A member, and the digest that its data has at every point.
#[derive(Clone, Debug)]
struct SimMember {
    claim: MemberState<u8>,
    data: u8,
    /// The claims that it has read last.
    seen: Vec<MemberState<u8>>,
    activated: Option<AcceptedConversion>,
}

/// A member of `size` voters, whose log has one term.
fn new_member(id: u64, size: u64, data: u8, [applied, committed, last]: [u64; 3]) -> SimMember {
    let point = |index| EntryId { term: 2, index };
    let voters = (0..size).collect();
    let log = LogRange {
        applied: point(applied),
        terms: Vec::new(),
        committed: point(committed),
        last: point(last),
        voters,
    };
    let claim = MemberState { member: id, log, digests: Vec::new(), ballots: AcceptorState::default() };
    SimMember { claim, data, seen: Vec::new(), activated: None }
}

impl SimMember {
    /// Takes a step. The id of a result says whose data it has. A fetch fails unless `can_fetch`.
    fn step(&mut self, number: u64, can_fetch: bool) -> PaxosAction {
        let next = next_action(&self.claim, &self.seen);
        let MemberState { digests, ballots, log, member } = &mut self.claim;
        match next.clone() {
            PaxosAction::Digest(point) => digests.push((point, self.data)),
            PaxosAction::Promise(ballot) | PaxosAction::Propose(ballot) => ballots.promised = ballot,
            PaxosAction::Convert => {
                let id = number * 10 + *member;
                ballots.accepted =
                    Some(AcceptedConversion { ballot: ballots.promised, id, source: log.clone() });
            }
            PaxosAction::Accept(ballot) => ballots.accepted.as_mut().expect("a result").ballot = ballot,
            PaxosAction::Fetch(_, accepted) => ballots.accepted = can_fetch.then_some(accepted),
            PaxosAction::Activate => self.activated.clone_from(&ballots.accepted),
            PaxosAction::Wait | PaxosAction::Blocked(_) => {}
        }
        next
    }
}

/// Lets all members see each other and take steps. Returns whose data is chosen, or why none can be.
fn run_to_decision(members: &mut [SimMember]) -> Result<u64, BlockReason> {
    let mut last = PaxosAction::Wait;
    for number in 0..200 {
        let at = number % members.len();
        let others = members.iter().filter(|other| other.claim.member != members[at].claim.member);
        members[at].seen = others.map(|other| other.claim.clone()).collect();
        last = members[at].step(1_000 + number as u64, true);
        if let Some(chosen) = &members[at].activated {
            return Ok(chosen.id % 10);
        }
    }
    let PaxosAction::Blocked(obstacle) = last else { panic!("no progress: {members:#?}") };
    Err(obstacle)
}

#[test]
fn most_recent_log_of_an_agreeing_majority_is_chosen() {
    for (what, present, expect) in [
        ("the longest log", &[(0, [5, 5, 7]), (0, [6, 6, 9]), (0, [4, 6, 8])][..], Ok(1)),
        ("a diverged member", &[(0, [5, 5, 7]), (0, [5, 5, 6]), (1, [5, 5, 9])], Ok(0)),
        ("one is far behind", &[(0, [1, 1, 2]), (0, [6, 6, 9]), (0, [6, 6, 8])], Ok(1)),
        ("only a lower point agrees", &[(0, [1, 2, 3]), (0, [2, 6, 9]), (1, [6, 6, 9])], Ok(1)),
        ("alone", &[(0, [5, 5, 5])], Err(BlockReason::NoMajority)),
        ("two that differ", &[(0, [5, 5, 5]), (1, [5, 5, 5])], Err(BlockReason::Different)),
        ("three that differ", &[(0, [5, 5, 5]), (1, [5, 5, 5]), (2, [5, 5, 5])], Err(BlockReason::Different)),
        ("far apart", &[(0, [1, 1, 2]), (0, [6, 6, 9])], Err(BlockReason::NoCommonPoint)),
        ("two old copies", &[(0, [2, 2, 2]), (0, [2, 2, 2]), (0, [6, 6, 9])], Err(BlockReason::Committed(2))),
    ] {
        let mut members: Vec<_> =
            (0..).zip(present).map(|(id, (data, log))| new_member(id, 3, *data, *log)).collect();
        assert_eq!(run_to_decision(&mut members), expect, "{what}");
    }
}

#[test]
fn logs_with_same_index_but_different_terms_do_not_match() {
    let mut members = [new_member(0, 3, 0, [3, 3, 9]), new_member(1, 3, 0, [6, 6, 6])];
    members[1].claim.log.applied.term = 3;
    members[1].claim.log.last.term = 3;
    members[1].claim.log.committed.term = 3;
    assert_eq!(run_to_decision(&mut members), Err(BlockReason::NoCommonPoint));
    members[0].claim.log.terms = vec![EntryId { term: 3, index: 5 }];
    members[0].claim.log.last.term = 3;
    assert_eq!(run_to_decision(&mut members), Ok(0));
}

/// An absent member may have accepted another result with a ballot between the two, which can still be chosen.
#[test]
fn value_accepted_under_different_ballots_is_not_chosen() {
    let mut members = [0, 1].map(|id| new_member(id, 3, 0, [5, 5, 5]));
    for (one, round) in members.iter_mut().zip([1, 3]) {
        let ballot = Ballot { round, member: one.claim.member };
        let accepted = AcceptedConversion { ballot, id: 7, source: one.claim.log.clone() };
        one.claim.ballots = AcceptorState { promised: ballot, accepted: Some(accepted) };
    }
    assert_eq!(next_action(&members[1].claim, std::slice::from_ref(&members[0].claim)), PaxosAction::Wait);
}

/// Members read outdated claims, are cut off, restart, and fail to fetch. Then one is lost, and the network heals.
#[test]
fn one_result_is_chosen_despite_faults_and_a_lost_member() {
    let mut contested = 0;
    for seed in 0..1_000 {
        let mut random = StdRng::seed_from_u64(seed);
        let size = random.random_range(3..=5);
        let mut members: Vec<_> = (0..size)
            .map(|id| new_member(id, size, 0, [random.random_range(1..=5), 5, random.random_range(5..9)]))
            .collect();
        let (mut results, mut isolated) = (0, None);
        for number in 0..random.random_range(0..800) {
            let at = random.random_range(0..members.len());
            if random.random_ratio(1, 50) {
                isolated = random.random_bool(0.7).then_some(at);
            }
            let claims: Vec<_> = members.iter().map(|other| other.claim.clone()).collect();
            let one = &mut members[at];
            match random.random_range(0..100) {
                _ if one.activated.is_some() => {}
                0 => (one.claim.digests, one.seen) = (Vec::new(), Vec::new()),
                1..50 => {
                    let asked = claims.into_iter().enumerate();
                    for (other, claim) in asked.filter(|(other, _)| *other != at && random.random_bool(0.7)) {
                        one.seen.retain(|seen| seen.member != claim.member);
                        one.seen.extend((isolated != Some(at) && isolated != Some(other)).then_some(claim));
                    }
                }
                _ => match one.step(number, random.random_bool(0.7)) {
                    PaxosAction::Convert => {
                        (results, isolated) = (results + 1, random.random::<bool>().then_some(at));
                    }
                    PaxosAction::Activate => isolated = Some(at),
                    _ => {}
                },
            }
        }
        contested += usize::from(results > 1);
        let lost = members.swap_remove(random.random_range(0..members.len()));
        // The others would follow a member that runs.
        if members.iter().all(|one| one.activated.is_none()) {
            assert!(run_to_decision(&mut members).is_ok(), "seed {seed}: {members:#?}");
        }
        let chosen: Vec<_> = members.iter().chain([&lost]).filter_map(|one| one.activated.as_ref()).collect();
        assert!(chosen.iter().all(|one| one.id == chosen[0].id), "seed {seed}: {chosen:#?}");
    }
    assert!(contested > 100, "only {contested} runs had several results");
}
