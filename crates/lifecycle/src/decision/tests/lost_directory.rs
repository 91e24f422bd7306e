//! What member 1 does after it has lost its directory at entry 30.

use types::{HistoryId, HistoryState, Index, NextStep};

use super::{HISTORY, answer, record, running, url};
use crate::MemberStatus;
use crate::decision::{Answer, LostDirectory, Reply};

fn lost() -> LostDirectory {
    LostDirectory { own: running(1, 30), listed_urls: vec![url(2), url(3)], ..LostDirectory::default() }
}

fn with_leader(number: u64, last: u64) -> MemberStatus {
    MemberStatus { leader_urls: vec![url(2)], ..running(number, last) }
}

/// Member 2, after it has replaced member 1 by member 4.
fn after_removal() -> MemberStatus {
    MemberStatus { members: (2..=4).map(|number| record(number, true)).collect(), ..with_leader(2, 40) }
}

/// `None` if it exits.
fn step(lost: &LostDirectory, peers: &[MemberStatus]) -> Option<NextStep> {
    let answers =
        [2, 3].map(|number| answer(number, peers.iter().find(|peer| peer.member.0 == number).cloned()));
    lost.reason_to_stay(&answers).map(|condition| condition.next_step)
}

#[test]
fn advice_follows_the_quorum_of_the_others() {
    assert_eq!(step(&lost(), &[]), Some(NextStep::SaveSnapshot));
    assert_eq!(step(&lost(), &[with_leader(2, 30)]), Some(NextStep::SaveSnapshot));
    assert_eq!(step(&lost(), &[with_leader(2, 29), with_leader(3, 29)]), Some(NextStep::SaveSnapshot));
    assert_eq!(step(&lost(), &[running(2, 30), running(3, 29)]), Some(NextStep::StartMembers));
    assert_eq!(step(&lost(), &[with_leader(2, 30), with_leader(3, 29)]), Some(NextStep::ReplaceMember));
}

#[test]
fn only_an_intact_later_state_of_its_history_proves_the_removal() {
    assert_eq!(step(&lost(), &[after_removal()]), None);
    let history = Some(HistoryState::Named(HistoryId(0xb), Index(20)));
    for peer in [
        MemberStatus { applied: Index(29), ..after_removal() },
        MemberStatus { is_corrupt: true, ..after_removal() },
        MemberStatus { history, ..after_removal() },
        MemberStatus { history, parent: Some(HISTORY), ..after_removal() },
    ] {
        assert_eq!(step(&lost(), &[peer]), Some(NextStep::SaveSnapshot));
    }
}

#[test]
fn removed_member_stays_if_its_flags_could_begin_another_cluster() {
    for listed_urls in [Vec::new(), vec![url(3)]] {
        let lost = LostDirectory { listed_urls, ..lost() };
        assert_eq!(step(&lost, &[after_removal()]), Some(NextStep::CorrectFlags));
        assert_eq!(step(&LostDirectory { must_exist: true, ..lost }, &[after_removal()]), None);
    }
    let forced = LostDirectory { would_force: true, ..lost() };
    assert_eq!(step(&forced, &[after_removal()]), Some(NextStep::RemoveForceFlag));
}

#[test]
fn members_that_were_added_later_are_asked() {
    assert!(lost().urls_to_ask(&[answer(2, after_removal())]).contains(&url(4)));
}

#[test]
fn logins_are_accepted_only_while_no_history_has_a_leader() {
    let accepts = |answer| lost().reason_to_stay(&[answer]).is_some_and(|now| now.accepts_local_logins);
    let history = Some(HistoryState::Named(HistoryId(0xb), Index(20)));
    assert!(accepts(answer(2, None)) && accepts(answer(2, running(2, 30))));
    assert!(!accepts(answer(2, MemberStatus { history, ..with_leader(2, 40) })));
    assert!(!accepts(Answer::new(&url(2), Reply::Pending)));
}
