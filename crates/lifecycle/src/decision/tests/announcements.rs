//! Which announcements stop the member 3. The member 1 was recovered.

use std::time::{Duration, Instant};

use types::{HistoryId, MemberId, Term};

use super::recovery::{recovered, with_leader};
use super::{HISTORY, answer, bootstrapped, empty, key, record, running, started, url};
use crate::decision::Answer;
use crate::state_machine::{Observation, RunAction, RunEvent, Running};
use crate::{MemberStatus, Phase};

const UNKNOWN_KEY: u64 = 9;

struct Receiver {
    machine: Running,
    seen: Observation,
}

impl Receiver {
    fn new(own: MemberStatus) -> Self {
        let mut records = own.records().clone();
        records.keys = [1, 2].map(|number| (MemberId(number), key(number))).into();
        let machine =
            Running::new(Instant::now(), own.member, records, false).with_initial_urls(vec![url(7)]);
        Self {
            machine,
            seen: Observation { own, is_ready: true, is_replayed: true, ..Observation::default() },
        }
    }

    fn serving() -> Self {
        Self::new(started(3, with_leader(running(3, 40))))
    }

    /// `network` has the answers at all URLs.
    fn is_stopped_by(&mut self, status: MemberStatus, signer: u64, network: &[Answer]) -> bool {
        let (now, machine) = (Instant::now(), &mut self.machine);
        machine.receive_announcement(now, status, &|pinned| *pinned == key(signer));
        machine.look_up(now, &self.seen.own, network);
        let mut is_stopped = false;
        for _ in 0..2 {
            for action in machine.step(now, RunEvent::Tick(Box::new(self.seen.clone()))) {
                is_stopped |= matches!(action, RunAction::Supersede(..) | RunAction::Fence(_));
                if let RunAction::CheckAnnouncements(urls) = action {
                    let answers = network.iter().filter(|answer| urls.contains(&answer.url));
                    machine.step(now, RunEvent::AnnouncementsChecked(answers.cloned().collect()));
                }
            }
        }
        is_stopped
    }
}

fn survivor() -> MemberStatus {
    MemberStatus { process: Some(11), ..started(1, recovered(1, HistoryId(0xb), &[HISTORY], &[])) }
}

fn original() -> Answer {
    answer(1, started(1, running(1, 40)))
}

#[test]
fn recovery_counts_if_a_recorded_url_confirms_it_or_a_pinned_key_is_not_contradicted() {
    let opening = MemberStatus { name: Some("m1".to_owned()), ..MemberStatus::default() };
    let fenced = MemberStatus { phase: Phase::Fenced, ..started(1, running(1, 40)) };
    for (case, signer, network, expected) in [
        ("unsigned", UNKNOWN_KEY, answer(1, None), false),
        ("signed by another member", 2, answer(1, None), false),
        ("confirmed at the member's URL", UNKNOWN_KEY, answer(1, survivor()), true),
        ("confirmed at an initial URL", UNKNOWN_KEY, answer(7, survivor()), true),
        ("confirmed at another URL", UNKNOWN_KEY, answer(8, survivor()), false),
        ("moved", 1, answer(1, None), true),
        ("moved, and its old machine is empty", 1, answer(1, empty(1)), true),
        ("moved, and its old data is fenced", 1, answer(1, fenced), true),
        ("a copy", 1, original(), false),
        ("a copy, while the original checks its data", 1, answer(1, opening), false),
    ] {
        assert_eq!(Receiver::serving().is_stopped_by(survivor(), signer, &[network]), expected, "{case}");
    }
}

#[test]
fn contradicted_recovery_stays_void_and_other_members_learn_that() {
    let mut receiver = Receiver::serving();
    assert!(!receiver.is_stopped_by(survivor(), 1, &[original()]));
    assert!(!receiver.is_stopped_by(survivor(), 1, &[answer(1, survivor())]));

    let mut witness = started(2, running(2, 40));
    witness.handshake.records = receiver.machine.unsaved_records().expect("it stores the choice");
    assert!(!Receiver::serving().is_stopped_by(survivor(), 1, &[answer(1, None), answer(2, witness)]));
}

#[test]
fn copy_at_an_initial_url_stops_nobody_while_the_original_runs() {
    assert!(!Receiver::serving().is_stopped_by(
        survivor(),
        UNKNOWN_KEY,
        &[original(), answer(7, survivor())]
    ));
}

#[test]
fn unsigned_announcement_makes_no_recovery_void() {
    let mut receiver = Receiver::serving();
    assert!(!receiver.is_stopped_by(survivor(), UNKNOWN_KEY, &[original()]));
    assert!(receiver.is_stopped_by(survivor(), 1, &[answer(1, None)]));
}

#[test]
fn removed_member_stops_nobody_whatever_it_signs() {
    let other_list = MemberStatus { members: vec![record(5, true)], ..survivor() };
    let other_history = MemberStatus { history: None, ..other_list.clone() };
    let mut receiver = Receiver::serving();
    receiver.seen.own.members.remove(0);
    receiver.seen.removed.insert(MemberId(1));
    let flood = (1..40).rev().map(|number| {
        let mut status =
            MemberStatus { members: Vec::new(), ..recovered(1, HistoryId(0x100 + number), &[HISTORY], &[]) };
        status.recovery.iter_mut().for_each(|record| record.start = Some((u64::MAX, Term(number))));
        status
    });
    for status in [survivor(), other_list, other_history].into_iter().chain(flood) {
        assert!(!receiver.is_stopped_by(status, 1, &[]));
    }
    let mut own = receiver.seen.own;
    receiver.machine.describe(Instant::now(), &mut own);
    assert_eq!(own.recovery_base(7, Term(2)), (0, Term(2)));
}

#[test]
fn survivor_reports_a_split_brain_if_the_old_history_goes_on_serving() {
    let (began, Receiver { mut machine, seen }) = (Instant::now(), Receiver::new(survivor()));
    let is_reported = |second: &u64| {
        let now = began + Duration::from_secs(*second);
        machine.step(now, RunEvent::AnnouncementAnswered(Box::new(started(3, with_leader(running(3, 40))))));
        machine.step(now, RunEvent::Tick(Box::new(seen.clone())));
        machine.has_split_brain(now)
    };
    assert_eq!((0..60).find(is_reported), Some(15));
}

#[test]
fn unknown_peer_stops_an_emptied_sole_member_only_if_it_is_trusted() {
    for trusts_unknown_peers in [false, true] {
        let sole = MemberStatus { phase: Phase::Running, members: vec![record(3, true)], ..bootstrapped(3) };
        let mut receiver = Receiver::new(started(3, sole));
        receiver.seen.trusts_unknown_peers = trusts_unknown_peers;
        let grown = started(1, with_leader(running(1, 40)));
        assert_eq!(receiver.is_stopped_by(grown, UNKNOWN_KEY, &[]), trusts_unknown_peers);
    }
}

#[test]
fn sole_member_reports_a_cluster_that_no_longer_lists_it_and_keeps_serving() {
    let sole = MemberStatus { phase: Phase::Running, members: vec![record(3, true)], ..bootstrapped(3) };
    let history = Some(types::HistoryState::Named(types::HistoryId(0x77), types::Index(2)));
    let mut receiver = Receiver::new(started(3, with_leader(MemberStatus { history, ..sole })));
    receiver.seen.trusts_unknown_peers = true;
    let shrunk = MemberStatus { members: vec![record(1, true)], ..running(1, 40) };
    assert!(!receiver.is_stopped_by(started(1, with_leader(shrunk)), UNKNOWN_KEY, &[]));
    assert!(receiver.machine.has_split_brain(Instant::now()));
}
