//! Who may recover a cluster, and what becomes of the other members.

use types::{HistoryId, HistoryState, Index, MemberId, RecoveryRecord, Term};

use super::{CLUSTER, HISTORY, answer, bootstrapped, empty, flags, record, restored, running, url};
use crate::decision::{BackupState, Decision, DirectoryState, StartFlags, Verdict, WaitReason, decide};
use crate::recovery::{RecoveryRefusal, Survey};
use crate::status::{MemberStatus, Phase, Successor};

const NEW: HistoryId = HistoryId(0xb);

/// The member `number` after the recovery that has begun `history`.
pub(super) fn recovered(
    number: u64,
    history: HistoryId,
    ancestors: &[HistoryId],
    survivors: &[u64],
) -> MemberStatus {
    let recovery = RecoveryRecord {
        history,
        ancestors: ancestors.to_vec(),
        former_members: (1..=3).filter(|other| *other != number).map(|other| record(other, true)).collect(),
        survivors: survivors.iter().copied().map(MemberId).collect(),
        ..RecoveryRecord::default()
    };
    MemberStatus {
        members: vec![record(number, true)],
        leader_urls: vec![url(number)],
        history: Some(HistoryState::Named(history, Index(30))),
        parent: ancestors.last().copied(),
        recovery: Some(recovery),
        ..running(number, 31)
    }
}

pub(super) fn with_leader(status: MemberStatus) -> MemberStatus {
    MemberStatus { leader_urls: vec![url(2)], ..status }
}

fn check(
    own: MemberStatus,
    others: &[(u64, Option<MemberStatus>)],
    lost: &[u64],
) -> Result<(), RecoveryRefusal> {
    let answers = others.iter().map(|(number, status)| answer(*number, status.clone())).collect();
    let lost: Vec<_> = lost.iter().map(|number| format!("m{number}")).collect();
    Survey { own, answers: Some(answers), ..Survey::default() }.check(&lost).map(drop)
}

#[test]
fn recovery_is_refused_for_each_doubt_about_another_member() {
    let name = || "m2".to_owned();
    let waiting = MemberStatus {
        successor: Some(Successor::new(&running(2, 30), &recovered(3, NEW, &[HISTORY], &[]))),
        ..empty(2)
    };
    let etcd = MemberStatus { name: None, ..running(2, 30) };
    for (second, is_lost, expected) in [
        (None, true, Ok(())),
        (Some(empty(2)), true, Ok(())),
        (Some(empty(2)), false, Ok(())),
        (Some(bootstrapped(2)), false, Ok(())),
        (Some(MemberStatus { phase: Phase::Fenced, ..empty(2) }), true, Ok(())),
        (
            None,
            false,
            Err(RecoveryRefusal::Silent(name(), "cannot reach http://m2:2380: refused".to_owned())),
        ),
        (Some(running(2, 20)), true, Err(RecoveryRefusal::NotLost(name()))),
        (Some(running(2, 20)), false, Err(RecoveryRefusal::QuorumExists("m1, m2".to_owned()))),
        (
            Some(MemberStatus { phase: Phase::Opening, ..empty(2) }),
            true,
            Err(RecoveryRefusal::Starting(name())),
        ),
        (Some(restored(2)), true, Err(RecoveryRefusal::OtherHistory(name()))),
        (Some(recovered(2, NEW, &[HISTORY], &[])), true, Err(RecoveryRefusal::OtherHistory(name()))),
        (Some(waiting), true, Err(RecoveryRefusal::OtherRecovery(name()))),
        (Some(etcd), false, Err(RecoveryRefusal::RunsEtcd(name()))),
    ] {
        let lost: &[u64] = if is_lost { &[2, 3] } else { &[3] };
        assert_eq!(check(running(1, 30), &[(2, second.clone()), (3, None)], lost), expected, "{second:?}");
    }
}

#[test]
fn recovery_is_refused_for_the_state_of_the_member_or_a_wrong_list() {
    let alone = |own, lost| check(own, &[(2, None), (3, None)], lost);
    assert_eq!(alone(with_leader(running(1, 30)), &[2, 3]), Err(RecoveryRefusal::HasLeader("m1".to_owned())));
    assert_eq!(alone(bootstrapped(1), &[2, 3]), Err(RecoveryRefusal::NoData));
    assert_eq!(
        alone(MemberStatus { is_corrupt: true, ..running(1, 30) }, &[2, 3]),
        Err(RecoveryRefusal::Corrupt)
    );
    assert_eq!(alone(running(1, 30), &[1, 2, 3]), Err(RecoveryRefusal::OwnName("m1".to_owned())));
    assert_eq!(
        alone(running(1, 30), &[2, 3, 4]),
        Err(RecoveryRefusal::UnknownName("m4".to_owned(), "m2, m3".to_owned()))
    );
    assert_eq!(alone(recovered(1, NEW, &[HISTORY], &[]), &[2, 3]), Err(RecoveryRefusal::AlreadyRecovered));
}

/// Of four voters and the learner 5, the members 1, 2 and 5 survive, with all combinations of logs and alarms. The operator
/// confirms the recovery beside the first that passes.
#[test]
fn exactly_one_intact_survivor_passes_and_it_has_the_best_log() {
    const SURVIVORS: [u64; 3] = [1, 2, 5];
    const STATES: [(u64, u64, bool); 4] = [(2, 30, false), (2, 40, false), (3, 20, false), (3, 50, true)];
    for case in 0..STATES.len().pow(3) {
        let mut survivors = [0, 1, 2].map(|at| {
            let (term, index, is_corrupt) = STATES[case / STATES.len().pow(at) % STATES.len()];
            let mut status = MemberStatus { is_corrupt, ..running(SURVIVORS[at as usize], index) };
            status.members = (1..=5).map(|number| record(number, true)).collect();
            (status.members[4].learner, status.handshake.last_entry.0) = (true, Term(term));
            status
        });
        let passes = |own: &MemberStatus, all: &[MemberStatus]| {
            let answers: Vec<_> = all.iter().map(|one| (one.member.0, Some(one.clone()))).collect();
            check(own.clone(), &answers, &[3, 4]).is_ok()
        };
        if let Some(first) = survivors.iter().position(|own| passes(own, &survivors)) {
            survivors[first].is_recovering = Some(true);
        }
        let passed: Vec<_> = survivors.iter().filter(|own| passes(own, &survivors)).collect();
        let best = survivors.iter().filter(|one| !one.is_corrupt).map(|one| one.handshake.last_entry).max();
        let logs: Vec<_> = passed.iter().map(|one| one.handshake.last_entry).collect();
        assert_eq!(logs, Vec::from_iter(best), "case {case}");
    }
}

fn verdict_on(own: MemberStatus, peer: MemberStatus) -> Option<Verdict> {
    let (own, answers) = (DirectoryState::Intact(Box::new(own)), [answer(peer.member.0, peer)]);
    match decide(&StartFlags::default(), &own, &answers, &BackupState::None) {
        Decision::Supersede(verdict, _) => Some(verdict),
        _ => None,
    }
}

#[test]
fn recovery_fences_its_ancestors_and_nobody_else() {
    let (first, second) =
        (recovered(1, NEW, &[HISTORY], &[2]), recovered(1, HistoryId(0xc), &[HISTORY, NEW], &[]));
    let sibling = recovered(3, HistoryId(0xd), &[HISTORY], &[]);
    let unnamed = MemberStatus { history: Some(HistoryState::Unnamed(Index(3))), ..running(3, 3) };
    let joining =
        MemberStatus { member: MemberId(9), history: Some(HistoryState::Unnamed(Index(0))), ..running(3, 0) };
    let forced = MemberStatus { recovery: None, ..first.clone() };
    let member_of_first = MemberStatus { member: MemberId(9), ..first.clone() };
    for (own, peer, expected) in [
        (running(2, 30), &first, Some(Verdict::Rejoining)),
        (with_leader(running(3, 40)), &first, Some(Verdict::Superseded)),
        (unnamed, &first, Some(Verdict::Superseded)),
        (running(2, 30), &second, Some(Verdict::Superseded)),
        (member_of_first.clone(), &second, Some(Verdict::Superseded)),
        (member_of_first, &first, None),
        (MemberStatus { member: MemberId(9), ..second.clone() }, &first, None),
        (joining, &first, None),
        (sibling.clone(), &first, None),
        (running(3, 40), &forced, None),
    ] {
        assert_eq!(verdict_on(own.clone(), peer.clone()), expected, "{own:?}");
    }
    let mut rebuilt = with_leader(running(3, 40));
    rebuilt.history = Some(HistoryState::Named(HistoryId(0xe), Index(6)));
    rebuilt.handshake.records = bootstrapped(3).handshake.records;
    assert_eq!(verdict_on(rebuilt.clone(), first.clone()), None);
    // A majority that has bootstrapped again gives its history no id.
    let unnamed = MemberStatus { history: Some(HistoryState::Unnamed(Index(4))), ..rebuilt.clone() };
    assert!(first.is_sibling_of(&unnamed) && unnamed.is_sibling_of(&first));
    let is_sibling =
        [&sibling, &rebuilt, &second, &with_leader(running(3, 40))].map(|peer| first.is_sibling_of(peer));
    assert_eq!(is_sibling, [true, true, false, false]);
}

#[test]
fn superseded_member_joins_only_its_successor_and_never_bootstraps() {
    let new = recovered(1, NEW, &[HISTORY], &[]);
    let start = |directory, rejoins, first: Option<MemberStatus>, second| {
        let flags =
            StartFlags { successor: Some(Successor::new(&running(3, 30), &new)), ..flags(3, rejoins) };
        decide(&flags, &directory, &[answer(1, first), answer(2, second)], &BackupState::None)
    };
    let fenced = |verdict| DirectoryState::Fenced(verdict, CLUSTER);
    for rejoins in [false, true] {
        let decision = start(fenced(Verdict::Superseded), rejoins, Some(new.clone()), None);
        assert!(matches!(decision, Decision::Wait(WaitReason::Superseded)), "{decision:?}");
        assert!(matches!(
            start(fenced(Verdict::Rejoining), rejoins, Some(new.clone()), None),
            Decision::MoveAside
        ));
        for directory in [fenced(Verdict::Rejoining), DirectoryState::Empty] {
            for (first, second) in [(Some(empty(1)), empty(2)), (None, with_leader(running(2, 40)))] {
                let decision = start(directory.clone(), rejoins, first, Some(second));
                assert!(matches!(decision, Decision::Wait(WaitReason::NoSuccessor)), "{decision:?}");
            }
        }
    }
    assert!(matches!(start(DirectoryState::Empty, true, Some(new.clone()), None), Decision::Rejoin(_)));
    let decision = start(DirectoryState::Empty, false, Some(new.clone()), None);
    assert!(matches!(decision, Decision::Wait(WaitReason::NotAdded(..))), "{decision:?}");
}

/// The lost member `number`, with and without the id of its history.
fn lost_members(number: u64) -> [MemberStatus; 2] {
    [
        running(number, 30),
        MemberStatus { history: Some(HistoryState::Unnamed(Index(3))), ..running(number, 3) },
    ]
}

fn decide_fenced(number: u64, verdict: Verdict, successor: &Successor, peer: MemberStatus) -> Decision {
    let flags = StartFlags { successor: Some(successor.clone()), ..flags(number, false) };
    decide(&flags, &DirectoryState::Fenced(verdict, CLUSTER), &[answer(1, peer)], &BackupState::None)
}

fn rejoining(number: u64, successor: &Successor) -> MemberStatus {
    MemberStatus {
        phase: Phase::Fenced,
        is_rejoining: true,
        successor: Some(successor.clone()),
        ..empty(number)
    }
}

#[test]
fn sides_that_wait_for_each_other_say_so_even_without_the_first_history_id() {
    let mut new = recovered(1, NEW, &[HISTORY], &[]);
    new.recovery.as_mut().expect("recovered").lost_urls = vec![url(2), url(3)];
    let giving_up = Successor::for_giving_up(&new).expect("members are lost");
    for lost in lost_members(2) {
        let joining = Successor::new(&lost, &new);
        for decision in [
            decide_fenced(2, Verdict::Superseded, &joining, rejoining(1, &giving_up)),
            decide_fenced(1, Verdict::Rejoining, &giving_up, rejoining(2, &joining)),
        ] {
            assert!(matches!(decision, Decision::Wait(WaitReason::SuccessorGivenUp)), "{decision:?}");
        }
    }
}

#[test]
fn members_that_wait_for_the_same_side_do_not_take_it_for_given_up() {
    let new = recovered(1, NEW, &[HISTORY], &[]);
    let after_recovery = lost_members(2).map(|lost| Successor::new(&lost, &new));
    let after_forced_start = Successor::default();
    for successor in after_recovery.iter().chain([&after_forced_start]) {
        let decision = decide_fenced(2, Verdict::Rejoining, successor, rejoining(3, successor));
        assert!(matches!(decision, Decision::Wait(WaitReason::NoSuccessor)), "{decision:?}");
    }
}

#[test]
fn kept_member_unfences_its_side_even_without_the_first_history_id() {
    let new = recovered(1, NEW, &[HISTORY], &[]);
    for lost in lost_members(3) {
        let successor = Successor::new(&lost, &new);
        for mut kept in lost_members(2) {
            let before = decide_fenced(3, Verdict::Superseded, &successor, kept.clone());
            assert!(matches!(before, Decision::Wait(WaitReason::Superseded)), "{before:?}");
            let choice = Successor::new(&kept, &new).reversed();
            kept.handshake.records.add_choice_of(&choice);
            let after = decide_fenced(3, Verdict::Superseded, &successor, kept);
            assert!(matches!(after, Decision::Resume(_)), "{after:?}");
        }
    }
}

#[test]
fn member_that_has_left_for_a_sibling_does_not_resume_when_that_is_given_up() {
    let new = recovered(1, NEW, &[HISTORY], &[]);
    let mut rebuilt =
        MemberStatus { history: Some(HistoryState::Named(HistoryId(0xe), Index(6))), ..running(3, 40) };
    rebuilt.handshake.records = bootstrapped(3).handshake.records;
    let successor = Successor::new(&rebuilt, &new);
    for mut kept in lost_members(2) {
        let choice = Successor::new(&kept, &new).reversed();
        kept.handshake.records.add_choice_of(&choice);
        let decision = decide_fenced(3, Verdict::Rejoining, &successor, kept);
        assert!(matches!(decision, Decision::Wait(WaitReason::NoSuccessor)), "{decision:?}");
    }
}

#[test]
fn emptied_member_joins_a_recovered_cluster_with_its_old_list() {
    let mut new = recovered(1, NEW, &[HISTORY], &[]);
    let flags = StartFlags { must_exist: true, ..flags(3, false) };
    let start = |new: &MemberStatus| {
        decide(&flags, &DirectoryState::Empty, &[answer(1, new.clone()), answer(2, None)], &BackupState::None)
    };
    assert!(matches!(start(&new), Decision::Wait(WaitReason::NotAdded(..))));
    new.members.push(types::MemberRecord { id: MemberId(9), learner: true, ..record(3, false) });
    assert!(matches!(start(&new), Decision::Join(config) if config.member == MemberId(9)));
}

#[test]
fn member_joins_the_one_of_two_recovered_histories_that_is_left() {
    let (met, kept) = (recovered(1, NEW, &[HISTORY], &[]), recovered(2, HistoryId(0xd), &[HISTORY], &[]));
    let leader = |own: &MemberStatus, successor: &MemberStatus, first: Option<MemberStatus>| {
        let flags = StartFlags { successor: Some(Successor::new(own, successor)), ..flags(3, true) };
        let answers = [answer(1, first), answer(2, kept.clone())];
        match decide(&flags, &DirectoryState::Empty, &answers, &BackupState::None) {
            Decision::Rejoin(urls) => Some(urls),
            _ => None,
        }
    };
    assert_eq!(leader(&running(3, 30), &met, Some(met.clone())), None);
    assert_eq!(leader(&running(3, 30), &met, None), Some(vec![url(2)]));
    // A member of the history that is given up does not count that one.
    assert_eq!(leader(&met, &kept, Some(met.clone())), Some(vec![url(2)]));
}

#[test]
fn repeated_command_is_a_new_recovery_only_if_a_voter_is_lost_again() {
    let mut own = recovered(1, NEW, &[HISTORY], &[]);
    own.members.push(record(2, true));
    own.recovery.as_mut().expect("recovered").former_members = vec![record(3, true)];
    let second = MemberStatus { member: MemberId(2), ..own.clone() };
    assert_eq!(check(own.clone(), &[(2, Some(second))], &[2, 3]), Err(RecoveryRefusal::AlreadyRecovered));
    assert_eq!(check(own.clone(), &[(2, None)], &[2, 3]), Err(RecoveryRefusal::HasLeader("m1".to_owned())));
    own.leader_urls.clear();
    assert_eq!(check(own, &[(2, None)], &[2, 3]), Ok(()));
}

#[test]
fn site_stands_for_its_members_also_in_a_repeated_command() {
    let site = |name: &str| types::SiteName::try_from(name.to_owned()).expect("valid");
    let resolve = |own: &MemberStatus, word: &str| {
        Survey { own: own.clone(), ..Survey::default() }.resolve_lost(&[word.to_owned()])
    };
    let mut own = running(1, 30);
    for (id, name) in [(1, "west"), (2, "east"), (3, "east")] {
        own.sites.members.insert(MemberId(id), types::MemberSite::new(site(name), false));
    }
    assert_eq!(resolve(&own, "east"), Ok(vec![MemberId(2), MemberId(3)]));
    assert_eq!(resolve(&own, "west"), Err(RecoveryRefusal::OwnName("west".to_owned())));
    let mut own = recovered(1, NEW, &[HISTORY], &[]);
    own.recovery.as_mut().expect("recovered").former_sites = [site("east")].into();
    assert_eq!(resolve(&own, "east"), Err(RecoveryRefusal::AlreadyRecovered));
    own.members.push(types::MemberRecord { learner: true, ..record(2, true) });
    own.sites.members.insert(MemberId(2), types::MemberSite::new(site("east"), false));
    assert_eq!(resolve(&own, "east"), Err(RecoveryRefusal::AlreadyRecovered));
    own.sites.active = Some(site("east"));
    assert_eq!(resolve(&own, "east"), Ok(vec![MemberId(2)]));
    assert!(matches!(resolve(&own, "north"), Err(RecoveryRefusal::UnknownName(..))));
}
