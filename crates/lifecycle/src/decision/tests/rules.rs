//! Single rules, as member 1 applies them.

use std::time::Duration;

use super::*;
use crate::decision::{BackupState, DirectoryState, Verdict, decide, refused_forces};

#[track_caller]
fn check(flags: &StartFlags, directory: &DirectoryState, answers: &[Answer], expected: &str) {
    let decision = format!("{:?}", decide(flags, directory, answers, &BackupState::None));
    assert!(decision.starts_with(expected), "{decision}");
}

#[track_caller]
fn check_empty(
    rejoins: bool,
    second: impl Into<Option<MemberStatus>>,
    third: impl Into<Option<MemberStatus>>,
    expected: &str,
) {
    check(&flags(1, rejoins), &DirectoryState::Empty, &[answer(2, second), answer(3, third)], expected);
}

#[track_caller]
fn check_running(own: &MemberStatus, answers: &[Answer], expected: &str) {
    check(&StartFlags::default(), &DirectoryState::Intact(Box::new(own.clone())), answers, expected);
}

fn led(status: MemberStatus) -> MemberStatus {
    MemberStatus { leader_urls: vec![url(2)], has_had_leader: true, ..status }
}

#[test]
fn member_whose_cluster_was_given_up_while_it_joined_rejoins_on_request() {
    use crate::recovery::{RecoveryAction, RecoveryRequest};
    use crate::state_machine::{Observation, RunAction, RunEvent, Running};

    let rejoins = |last, members| {
        let (now, own) = (std::time::Instant::now(), MemberStatus { history: None, ..running(1, last) });
        let mut member = Running::new(now, own.member, own.records().clone(), false);
        let request = Some(RecoveryRequest { action: RecoveryAction::Rejoin, ..RecoveryRequest::default() });
        let answers = vec![answer(2, led(MemberStatus { members, ..running(2, 9) }))];
        let seen = Observation { own, answers, request, is_replayed: true, ..Observation::default() };
        let mut actions = (0..3).flat_map(|_| member.step(now, RunEvent::Tick(Box::new(seen.clone()))));
        actions.any(|action| matches!(action, RunAction::Supersede(Verdict::Rejoining, _)))
    };
    assert!(rejoins(0, vec![record(2, true)]));
    assert!(!rejoins(5, vec![record(2, true)]) && !rejoins(0, vec![record(1, true), record(2, true)]));
}

fn foreign(status: MemberStatus) -> MemberStatus {
    MemberStatus { cluster: ClusterId(0xf), ..status }
}

/// The same ids, from another bootstrap.
fn unrelated(mut status: MemberStatus) -> MemberStatus {
    status.handshake.records.directories.values_mut().for_each(|id| *id += 1000);
    status.parent = status.parent.map(|_| HistoryId(0xd));
    MemberStatus { history: Some(HistoryState::Named(HistoryId(0xe), Index(6))), ..status }
}

/// Member 3, forced a minute ago.
fn fork() -> MemberStatus {
    MemberStatus {
        members: vec![record(3, true)],
        history: Some(HistoryState::Named(HistoryId(0xb), Index(20))),
        parent: Some(HISTORY),
        fork_age: Some(Duration::from_mins(1)),
        ..running(3, 25)
    }
}

fn removal(number: u64, mut status: MemberStatus) -> Answer {
    status.members.retain(|member| member.id != MemberId(1));
    Answer { reports_removal: true, ..answer(number, status) }
}

#[test]
fn bootstrap_needs_all_initial_members() {
    for rejoins in [false, true] {
        check_empty(rejoins, None, None, "Wait(InitialMemberSilent { name: \"m2\"");
        check_empty(rejoins, empty(2), None, "Wait(InitialMemberSilent { name: \"m3\"");
        check_empty(rejoins, bootstrapped(2), foreign(empty(3)), "Wait(OtherFlags");
        check_empty(rejoins, empty(2), bootstrapped(3), "Bootstrap");
    }
    let answers = [answer(2, empty(2)), Answer::new(&url(3), Reply::Pending)];
    check(&flags(1, false), &DirectoryState::Empty, &answers, "Wait(FirstAnswers");
    let existing = StartFlags { must_exist: true, ..flags(1, true) };
    check(&existing, &DirectoryState::Empty, &[answer(2, empty(2)), answer(3, empty(3))], "Wait(NoCluster");
    let continued = StartFlags { kind: crate::decision::StartKind::Continued, ..flags(1, false) };
    check(&continued, &DirectoryState::Empty, &[answer(2, empty(2)), answer(3, empty(3))], "Wait(DataIsGone");
}

#[test]
fn answer_counts_only_for_who_gave_it() {
    let nameless = || MemberStatus { name: None, ..empty(2) };
    check_empty(false, empty(1), None, "Wait(OtherName");
    check_empty(false, empty(2), empty(2), "Wait(OtherName");
    check_empty(true, empty(2), empty(2), "Wait(OtherName");
    check_empty(true, nameless(), nameless(), "Wait(OtherName");
    check_empty(true, empty(2), foreign(empty(3)), "Wait(OtherFlags");
    check_empty(false, empty(2), foreign(restored(3)), "Wait(AlreadyAdded");
    check_empty(false, empty(2), MemberStatus::default(), "Wait(NotRunning");
    check_empty(true, led(running(2, 30)), unrelated(running(3, 30)), "Wait(TwoHistories");
}

#[test]
fn backups_prevent_a_bootstrap_but_no_join() {
    let found = found_backups();
    for (rejoins, third, backups, expected) in [
        (false, None, &BackupState::Unlisted, "Wait(BackupListing"),
        (false, None, &BackupState::Unreadable(String::new()), "Wait(BackupsUnreadable"),
        (false, None, &found, "Wait(Blocked(BackupsExist"),
        (false, Some(foreign(restored(3))), &found, "Wait(Blocked(BackupsExist"),
        (false, Some(restored(3)), &found, "Join"),
        (true, None, &found, "Wait(Blocked(BackupsExist"),
        (true, Some(empty_with(3, BackupCheck::Found)), &found, "Refuse(BackupsExist"),
        (true, Some(led(running(3, 30))), &found, "Rejoin"),
    ] {
        let decision = decide(
            &flags(1, rejoins),
            &DirectoryState::Empty,
            &[answer(2, empty_with(2, BackupCheck::Found)), answer(3, third)],
            backups,
        );
        assert!(format!("{decision:?}").starts_with(expected), "{decision:?} in place of {expected}");
    }
    let alone = decide(&flags(1, false), &DirectoryState::Empty, &[answer(2, None), answer(3, None)], &found);
    assert!(format!("{alone:?}").starts_with("Wait(Blocked(BackupsExist"), "{alone:?}");
}

#[test]
fn added_identity_is_taken_once() {
    let mut peer = led(running(2, 40));
    peer.members[0] = MemberRecord { id: MemberId(9), ..record(1, false) };
    for rejoins in [false, true] {
        check_empty(rejoins, peer.clone(), running(3, 20), "Join");
    }
    peer.handshake.records.directories.insert(MemberId(9), 109);
    check_empty(false, peer.clone(), None, "Refuse(Bootstrap(AlreadyBootstrapped");
    check_empty(true, peer, None, "Rejoin");
}

#[test]
fn peer_that_comes_later_fences_a_member_without_its_data() {
    check_running(&bootstrapped(1), &[answer(2, running(2, 20))], "Refuse(Fenced(LostData");
    check_running(
        &bootstrapped(1),
        &[answer(2, foreign(running(2, 20))), answer(3, foreign(running(3, 20)))],
        "Restart",
    );
    check_running(&restored(1), &[answer(2, running(2, 20))], "Restart");
    check_running(&restored(1), &[answer(2, running(2, 20)), answer(3, running(2, 20))], "Restart");
    check_running(
        &restored(1),
        &[answer(2, running(2, 20)), answer(3, running(3, 20))],
        "Wait(Blocked(OtherRestore",
    );
}

#[test]
fn stream_of_an_emptied_member_is_refused_without_a_record_of_its_directory() {
    let unrecorded = |status| MemberStatus { handshake: crate::Handshake::default(), ..status };
    assert!(unrecorded(running(2, 20)).check_directories(&bootstrapped(1)).is_err());
    assert!(unrecorded(running(2, 20)).check_directories(&running(1, 30)).is_ok());
    assert!(unrecorded(bootstrapped(2)).check_directories(&bootstrapped(1)).is_ok());
}

#[test]
fn verdict_comes_only_from_the_own_history_or_its_fork() {
    let own = running(1, 30);
    check_running(&own, &[removal(2, running(2, 40))], "Refuse(Fenced(Removed");
    check_running(&own, &[removal(3, fork())], "Refuse(Fenced(Replaced");
    let forced_twice = MemberStatus { parent: Some(HistoryId(0x1)), ..fork() };
    check_running(&own, &[removal(3, forced_twice)], "Refuse(Fenced(Replaced");
    for harmless in [
        removal(2, unrelated(running(2, 40))),
        removal(2, foreign(running(2, 40))),
        removal(3, unrelated(fork())),
        removal(4, fork()),
        Answer { reports_removal: false, ..removal(2, running(2, 10)) },
    ] {
        check_running(&own, &[harmless], "Restart");
    }
    // The fork has added a member at a URL where the old history still runs, and has removed it.
    let mut grown = led(fork());
    grown.members.push(MemberRecord { id: MemberId(9), ..record(2, false) });
    let old = MemberStatus { members: vec![record(2, true)], ..running(2, 40) };
    check_running(&grown, &[removal(2, old)], "Restart");
}

#[test]
fn fork_does_not_stop_a_cluster_that_has_kept_its_quorum() {
    let with_quorum = |number, minutes: u64| {
        let mut status = led(running(number, 30));
        status.handshake.quorum_age = Some(Duration::from_secs(60 * minutes + 1));
        status
    };
    check_running(&with_quorum(1, 1), &[removal(3, fork())], "Restart");
    check_running(&with_quorum(1, 0), &[removal(3, fork())], "Refuse(Fenced(Replaced");
    let mut restarted = running(1, 30);
    check_running(&restarted, &[answer(2, with_quorum(2, 1)), removal(3, fork())], "Restart");
    check_running(&restarted, &[Answer::new(&url(2), Reply::Pending), removal(3, fork())], "Wait");
    restarted.handshake.records.split_off.insert(MemberId(3));
    check_running(&restarted, &[answer(2, None), removal(3, fork())], "Restart");
}

#[test]
fn force_is_refused_only_where_a_quorum_reaches_this_process() {
    let forced = StartFlags { forces: true, ..flags(1, false) };
    let own = MemberStatus { phase: Phase::Opening, process: Some(1), ..running(1, 20) };
    let directory = DirectoryState::Intact(Box::new(own.clone()));
    for (first, second, third, expected) in [
        (Some(&own), running(2, 30), Some(running(3, 30)), "Refuse(QuorumExists"),
        (Some(&own), led(running(2, 30)), None, "Wait(LeaderReported"),
        (Some(&own), empty(2), Some(fork()), "Refuse(OtherIsForced"),
        (Some(&own), MemberStatus { forces: true, ..MemberStatus::default() }, None, "Refuse(OtherIsForced"),
        (None, empty(2), Some(fork()), "Restart"),
        (Some(&own), running(2, 30), Some(empty(3)), "Restart"),
        (Some(&own), running(2, 30), Some(running(2, 30)), "Restart"),
        (Some(&own), unrelated(running(2, 30)), Some(unrelated(running(3, 30))), "Restart"),
        (None, led(running(2, 30)), Some(running(3, 30)), "Restart"),
        (Some(&running(1, 30)), led(running(2, 30)), Some(running(3, 30)), "Restart"),
    ] {
        check(
            &forced,
            &directory,
            &[answer(1, first.cloned()), answer(2, second), answer(3, third)],
            expected,
        );
    }
    let healthy = [answer(1, own), answer(2, running(2, 30)), answer(3, running(3, 30))];
    check(&forced, &DirectoryState::Etcd, &healthy, "Refuse(QuorumExists");
    check(
        &flags(1, false),
        &directory,
        &[2, 3].map(|number| Answer::new(&url(number), Reply::Pending)),
        "Restart",
    );
}

#[test]
fn only_a_member_that_lost_data_moves_it_aside_and_only_for_a_leader() {
    for verdict in
        [Verdict::Removed, Verdict::Replaced, Verdict::RolledBack, Verdict::LostData, Verdict::Unknown]
    {
        assert_eq!(Verdict::from_name(verdict.name()), verdict);
        let (fenced, leader) = (DirectoryState::Fenced(verdict, CLUSTER), [answer(2, led(running(2, 30)))]);
        let heals = matches!(verdict, Verdict::RolledBack | Verdict::LostData);
        check(&flags(1, false), &fenced, &leader, "Refuse(Fenced");
        check(&flags(1, true), &fenced, &leader, if heals { "MoveAside" } else { "Refuse" });
        check(&flags(1, true), &fenced, &[answer(2, running(2, 30))], if heals { "Wait" } else { "Refuse" });
    }
}

#[test]
fn refused_force_stays_refused_while_a_member_that_knows_of_it_runs() {
    let own = MemberStatus { phase: Phase::Opening, process: Some(1), ..running(1, 20) };
    let (mut refused, mut peer) = (own.clone(), running(2, 30));
    refused.handshake.records.refused_forces.insert(MemberId(1));
    assert_eq!(refused_forces(&peer, &[answer(1, own.clone()), answer(3, refused.clone())]), []);
    peer.handshake.records.refused_forces =
        refused_forces(&peer, &[answer(1, refused)]).into_iter().collect();

    let (forced, directory) =
        (StartFlags { forces: true, ..flags(1, false) }, DirectoryState::Intact(Box::new(own.clone())));
    check(
        &forced,
        &directory,
        &[answer(1, own.clone()), answer(2, peer), answer(3, None)],
        "Refuse(ForceRefusedBefore",
    );
    check(&forced, &directory, &[answer(1, own), answer(2, None), answer(3, None)], "Restart");
}

#[test]
fn copy_of_a_running_member_is_refused() {
    let opening = |number| {
        DirectoryState::Intact(Box::new(MemberStatus { phase: Phase::Opening, ..running(number, 20) }))
    };
    check(&flags(1, false), &opening(2), &[], "Refuse(OtherMember");
    check(&flags(1, false), &opening(1), &[Answer::new(&url(1), Reply::Pending)], "Wait(FirstAnswers");
    check(&flags(1, false), &opening(1), &[answer(1, running(1, 30))], "Refuse(RunsTwice");
    check(&flags(1, false), &opening(1), &[answer(1, unrelated(running(1, 30)))], "Restart");
    check_running(&running(1, 20), &[answer(1, running(1, 30))], "Refuse(RunsTwice");
}
