//! Members without data, of which only some have backups.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::*;
use crate::decision::{DirectoryState, decide};
use crate::state_machine::{StartAction, StartEvent, Starting};

#[track_caller]
fn check(flags: &StartFlags, answers: &[Answer], backups: &BackupState, expected: &str) {
    let decision = format!("{:?}", decide(flags, &DirectoryState::Empty, answers, backups));
    assert!(decision.starts_with(expected), "{decision} in place of {expected}");
}

#[test]
fn bootstrap_depends_on_the_backups_of_peers() {
    for (second, third, expected) in [
        (BackupCheck::Absent, None, "Bootstrap"),
        (BackupCheck::Pending, Some(empty(3)), "Wait(PeerListsBackups"),
        (BackupCheck::Found, Some(empty(3)), "Wait(PeerHasBackups"),
        (BackupCheck::Failed, None, "Wait(PeerBackupsUnreadable"),
        (BackupCheck::Failed, Some(empty(3)), "Bootstrap"),
    ] {
        check(
            &flags(1, false),
            &[answer(2, empty_with(2, second)), answer(3, third)],
            &BackupState::None,
            expected,
        );
    }
    let others = [answer(2, empty(2)), answer(3, empty(3))];
    check(&flags(1, false), &others, &backups_of(&[1]), "Wait(Blocked(BackupsExist");
    check(
        &StartFlags { must_exist: true, ..flags(1, false) },
        &others,
        &BackupState::Unlisted,
        "Wait(BackupListing",
    );
}

#[test]
fn backups_of_a_peer_count_until_it_reports_that_they_are_gone() {
    let mut flags = flags(1, false);
    for (second, expected) in [
        (Some(empty_with(2, BackupCheck::Found)), "Wait(PeerHasBackups"),
        (None, "Wait(PeerHasBackups"),
        (Some(empty_with(2, BackupCheck::Failed)), "Wait(PeerHasBackups"),
        (Some(empty(2)), "Bootstrap"),
    ] {
        let answers = [answer(2, second), answer(3, empty(3))];
        flags.remember(&answers);
        check(&flags, &answers, &BackupState::None, expected);
    }
}

#[test]
fn late_member_joins_a_new_cluster_only_beside_the_backups_of_that_cluster() {
    let new =
        |number| MemberStatus { phase: Phase::Running, leader_urls: vec![url(2)], ..bootstrapped(number) };
    for (backups, expected) in [
        (BackupState::Unlisted, "Wait(BackupListing"),
        (backups_of(&[1, 2]), "Wait(BootstrappedBesideBackups"),
        (backups_of(&[9]), "Wait(BootstrappedBesideBackups"),
        (backups_of(&[2, 9]), "Bootstrap"),
        (BackupState::Unreadable(String::new()), "Bootstrap"),
        (BackupState::None, "Bootstrap"),
    ] {
        for rejoins in [false, true] {
            check(&flags(1, rejoins), &[answer(2, new(2)), answer(3, new(3))], &backups, expected);
        }
        check(&flags(1, false), &[answer(2, restored(2)), answer(3, restored(3))], &backups, "Join");
    }
}

#[test]
fn status_keeps_the_last_listing_while_the_next_one_runs() {
    let began = Instant::now();
    let mut start =
        Starting::new(began, flags(1, false), DirectoryState::Empty, BackupState::Unlisted, Duration::ZERO);
    assert_eq!(start.status().backups, BackupCheck::Pending);
    start.step(began, StartEvent::Listed(backups_of(&[1])));
    let tick = StartEvent::Tick(vec![answer(2, None), answer(3, None)], BTreeMap::new());
    let actions = start.step(began + Duration::from_mins(1), tick);
    assert!(matches!(actions[..], [StartAction::ListBackups]), "{actions:?}");
    assert_eq!(start.status().backups, BackupCheck::Found);
}
