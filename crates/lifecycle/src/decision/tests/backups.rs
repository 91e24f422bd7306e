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
        (BackupCheck::Absent, Some(empty(3)), "Bootstrap"),
        (BackupCheck::Pending, Some(empty(3)), "Wait(PeerListsBackups"),
        (BackupCheck::Found, Some(empty(3)), "Wait(PeerHasBackups"),
        (BackupCheck::Failed, None, "Wait(PeerBackupsUnreadable"),
        (BackupCheck::Failed, Some(empty(3)), "Wait(PeerBackupsUnreadable"),
    ] {
        check(
            &flags(1, false),
            &[answer(2, empty_with(2, second)), answer(3, third)],
            &BackupState::None,
            expected,
        );
    }
    let others = [answer(2, empty(2)), answer(3, empty(3))];
    check(&flags(1, false), &others, &found_backups(), "Wait(Blocked(BackupsExist");
    check(
        &StartFlags { must_exist: true, ..flags(1, false) },
        &others,
        &BackupState::Unlisted,
        "Wait(BackupListing",
    );
}

#[test]
fn status_keeps_the_last_listing_while_the_next_one_runs() {
    let began = Instant::now();
    let mut start =
        Starting::new(began, flags(1, false), DirectoryState::Empty, BackupState::Unlisted, Duration::ZERO);
    assert_eq!(start.status().backups, BackupCheck::Pending);
    start.step(began, StartEvent::Listed(found_backups()));
    let tick = StartEvent::Tick(vec![answer(2, None), answer(3, None)], BTreeMap::new());
    let actions = start.step(began + Duration::from_mins(1), tick);
    assert!(matches!(actions[..], [StartAction::ListBackups]), "{actions:?}");
    assert_eq!(start.status().backups, BackupCheck::Found);
}
