//! The rules of the life cycle that depend on a time, on both sides of their limits.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use types::{ClusterId, HistoryId, HistoryState, Index, MemberId};

use super::{HISTORY, answer, empty, flags, record, restored, running, url};
use crate::decision::{Answer, BackupState, DirectoryState, Reply, StartFlags};
use crate::recovery::{RecoveryAction, RecoveryRequest};
use crate::state_machine::{Observation, RunAction, RunEvent, Running, StartAction, StartEvent, Starting};
use crate::{MemberStatus, Phase};

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn last_action(machine: &mut Starting, now: Instant, answers: &[Answer]) -> Option<StartAction> {
    machine.step(now, StartEvent::Tick(answers.to_vec(), BTreeMap::new())).pop()
}

/// Member 1, which has a quorum with member 2.
fn serving(third: Option<MemberStatus>) -> Observation {
    Observation {
        own: MemberStatus { leader_urls: vec![url(1)], has_had_leader: true, ..running(1, 30) },
        connected: [MemberId(2)].into(),
        answers: vec![answer(3, third)],
        is_replayed: true,
        ..Observation::default()
    }
}

/// The actions of ticks at these times.
fn tick_at(ticks: impl IntoIterator<Item = (u64, Observation)>) -> Vec<RunAction> {
    let began = Instant::now();
    let mut machine = Running::new(began, MemberId(1), running(1, 30).handshake.records, false);
    ticks
        .into_iter()
        .flat_map(|(at, seen)| machine.step(began + ms(at), RunEvent::Tick(Box::new(seen))))
        .collect()
}

fn fork(fork_age: Option<Duration>) -> MemberStatus {
    let history = Some(HistoryState::Named(HistoryId(0xb), Index(30)));
    MemberStatus {
        history,
        parent: Some(HISTORY),
        fork_age,
        members: vec![record(3, true)],
        ..running(3, 31)
    }
}

fn is_fenced(ticks: impl IntoIterator<Item = (u64, Observation)>) -> bool {
    tick_at(ticks).iter().any(|action| matches!(action, RunAction::Fence(_)))
}

#[test]
fn sole_member_bootstraps_after_its_pause_unless_it_was_called() {
    for is_called in [false, true] {
        let (began, flags) =
            (Instant::now(), StartFlags { members: vec![record(1, false)], ..flags(1, false) });
        let mut machine = Starting::new(began, flags, DirectoryState::Empty, BackupState::None, ms(400));
        assert!(last_action(&mut machine, began + ms(399), &[]).is_none());
        if is_called {
            machine.step(began + ms(399), StartEvent::Called);
        }
        assert_eq!(
            matches!(last_action(&mut machine, began + ms(400), &[]), Some(StartAction::Create(_))),
            !is_called
        );
    }
}

#[test]
fn sole_member_waits_while_another_cluster_calls() {
    let (began, flags) = (Instant::now(), StartFlags { members: vec![record(1, false)], ..flags(1, false) });
    let mut machine = Starting::new(began, flags, DirectoryState::Empty, BackupState::None, ms(400));
    machine.step(began, StartEvent::CalledByOther(ClusterId(0xdead)));
    assert!(matches!(last_action(&mut machine, began + ms(4999), &[]), Some(StartAction::Report(_))));
    assert!(matches!(last_action(&mut machine, began + ms(5000), &[]), Some(StartAction::Create(_))));
}

#[test]
fn slow_member_is_named_when_it_counts_as_silent_and_the_bootstrap_follows_its_answer() {
    let now = Instant::now();
    let mut machine = Starting::new(now, flags(1, false), DirectoryState::Empty, BackupState::None, ms(400));
    assert!(
        last_action(&mut machine, now, &[answer(2, empty(2)), Answer::new(&url(3), Reply::Pending)])
            .is_none()
    );
    assert!(matches!(
        last_action(&mut machine, now, &[answer(2, empty(2)), answer(3, None)]),
        Some(StartAction::Report(condition)) if condition.reason.contains("start m3")
    ));
    assert!(matches!(
        last_action(&mut machine, now, &[answer(2, empty(2)), answer(3, empty(3))]),
        Some(StartAction::Create(_))
    ));
}

#[test]
fn refused_force_is_announced_before_the_exit() {
    let (began, flags) = (Instant::now(), StartFlags { forces: true, ..flags(1, false) });
    let directory =
        DirectoryState::Intact(Box::new(MemberStatus { phase: Phase::Opening, ..running(1, 30) }));
    let mut machine = Starting::new(began, flags, directory, BackupState::None, ms(400));
    let answers = [answer(1, machine.status()), answer(2, running(2, 30)), answer(3, running(3, 30))];
    for at in [0, 1499] {
        assert!(last_action(&mut machine, began + ms(at), &answers).is_none());
        assert!(machine.status().records().refused_forces.contains(&MemberId(1)));
    }
    assert!(matches!(last_action(&mut machine, began + ms(1500), &answers), Some(StartAction::Exit(_))));
}

#[test]
fn member_is_neither_fenced_nor_ready_until_its_log_is_replayed() {
    for peer in [fork(Some(ms(1000))), super::recovery::recovered(3, HistoryId(0xb), &[HISTORY], &[])] {
        let replayed = serving(Some(peer));
        let replaying = Observation { is_replayed: false, ..replayed.clone() };
        let is_verdict =
            |action: &RunAction| matches!(action, RunAction::Fence(_) | RunAction::Supersede(..));
        let before = [(0, replaying.clone()), (200, replaying)];
        let actions = tick_at(before.clone());
        assert!(!actions.iter().any(is_verdict), "{actions:?}");
        assert!(actions.iter().any(|action| matches!(action, RunAction::SetVerdictPending(true))));
        assert!(tick_at(before.into_iter().chain([(400, replayed)])).iter().any(is_verdict));
    }
}

#[test]
fn only_a_long_pause_counts_as_a_lost_quorum() {
    let fences_after = |pause| is_fenced([(0, serving(None)), (pause, serving(Some(fork(Some(ms(1000))))))]);
    assert_eq!([2999, 3000].map(fences_after), [false, true]);
}

#[test]
fn quorum_since_the_last_contact_goes_on_whatever_age_the_fork_reports() {
    for was_heard in [false, true] {
        let mut before = serving(None);
        before.connected.extend(was_heard.then_some(MemberId(3)));
        let ticks = [0, 2000, 4000].map(|at| (at, before.clone()));
        let met = [5000, 5200].map(|at| (at, serving(Some(fork(Some(Duration::from_hours(1)))))));
        assert_eq!(is_fenced(ticks.into_iter().chain(met)), !was_heard);
    }
}

#[test]
fn fork_of_unknown_age_fences_only_a_member_that_starts() {
    let met = serving(Some(fork(None)));
    assert!(is_fenced([(0, met.clone()), (200, met.clone())]));
    assert!(!is_fenced([(0, serving(None)), (200, serving(None)), (400, met)]));
}

#[test]
fn request_from_before_the_start_waits_for_members_that_boot_too() {
    let request = Some(RecoveryRequest { action: RecoveryAction::Recover, ..RecoveryRequest::default() });
    let seen = Observation { request, ..serving(None) };
    let surveys = |first, at| {
        tick_at([(0, first), (at, seen.clone())]).iter().any(|action| matches!(action, RunAction::Survey(_)))
    };
    assert_eq!([4999, 5000].map(|at| surveys(seen.clone(), at)), [false, true]);
    assert!(surveys(serving(None), 1));
}

#[test]
fn member_that_its_leader_does_not_reach_says_so_after_a_while() {
    for itself in [None, Some(running(1, 30))] {
        let second = MemberStatus { leader_urls: vec![url(2)], ..running(2, 30) };
        let seen = Observation {
            own: running(1, 30),
            answers: vec![
                answer(1, itself.map(|own| MemberStatus { process: Some(0), ..own })),
                answer(2, second),
            ],
            ..serving(None)
        };
        let says_so = |action: &RunAction| matches!(action, RunAction::Report(said) if said.next_step == types::NextStep::CheckPeerUrl);
        assert_eq!(
            [9999, 10_000].map(|at| tick_at([(0, seen.clone()), (at, seen.clone())]).iter().any(says_so)),
            [false, true]
        );
    }
}

#[test]
fn member_is_outdated_only_without_a_quorum_and_never_by_silence() {
    let with_leader = |status| MemberStatus { leader_urls: vec![url(2)], ..status };
    for (second, third, is_connected, expected) in [
        (None, None, false, false),
        (Some(empty(2)), Some(empty(3)), false, false),
        (Some(with_leader(running(2, 40))), None, false, false),
        (Some(restored(2)), None, false, false),
        (Some(with_leader(restored(2))), Some(running(3, 30)), true, false),
        (Some(with_leader(restored(2))), None, false, true),
        (Some(restored(2)), Some(restored(3)), false, true),
    ] {
        let seen = Observation {
            own: MemberStatus { has_had_leader: true, ..running(1, 30) },
            connected: is_connected.then_some(MemberId(3)).into_iter().collect(),
            answers: vec![answer(2, second), answer(3, third)],
            is_ready: true,
            ..Observation::default()
        };
        let actions = tick_at([(0, seen.clone()), (200, seen)]);
        assert_eq!(
            actions.iter().any(|action| matches!(action, RunAction::SetOutdated(true))),
            expected,
            "{actions:?}"
        );
    }
}
