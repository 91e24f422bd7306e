//! Runs each row of the table in `relation.rs`: this member meets the peer, and the life cycle must do what the row says.

use std::time::{Duration, Instant};

use types::{ClusterId, HistoryId, HistoryState, Index, MemberId, MemberState, NextStep};

use super::recovery::{recovered, with_leader};
use super::{HISTORY as A, answer, bootstrapped, record, running};
use crate::decision::Verdict;
use crate::recovery::{RecoveryAction, RecoveryRequest};
use crate::state_machine::{Observation, RunAction, RunEvent, Running};
use crate::{MemberStatus, Successor};

const B: HistoryId = HistoryId(0xb);
const PEER: u64 = 1;
const SURVIVOR: u64 = 2;
const LOST: u64 = 3;
/// This member runs for two seconds before it meets the peer.
const FORK_AGE: Duration = Duration::from_secs(1);
const LATE_QUORUM: &str = "A, with a quorum only since F began";

/// The status that a cell of the table describes.
fn status(cell: &str, number: u64) -> MemberStatus {
    let with_choice = |cell, successor: Successor| {
        let mut status = status(cell, number);
        status.handshake.records.add_choice_of(&successor);
        status
    };
    let b_given_up = || Successor::new(&status("A", LOST), &status("B", PEER)).reversed();
    match cell {
        "A" | LATE_QUORUM => with_leader(running(number, 40)),
        "A, as a survivor" => with_leader(running(SURVIVOR, 30)),
        "A, without quorum" => running(number, 40),
        "A, which had removed the peer" => {
            MemberStatus { members: vec![record(SURVIVOR, true), record(LOST, true)], ..status("A", number) }
        }
        "B" => recovered(number, B, &[A], &[SURVIVOR]),
        "B, given up" => with_choice("B", b_given_up()),
        "B, kept after all" => {
            let leaving = Successor::new(&status("B, given up", PEER), &status("A", LOST));
            with_choice("B, given up", leaving.reversed())
        }
        "B, void" => {
            let mut own = status("B", number);
            let choices = status("A", PEER).learn_choices(&own, |removed| *removed == own.member);
            own.handshake.records.add_choices(choices);
            own
        }
        "C" => recovered(number, HistoryId(0xc), &[A, B], &[]),
        "C, with B given up" => with_choice("C", b_given_up()),
        "D" => recovered(number, HistoryId(0xd), &[A], &[]),
        "F" => MemberStatus {
            recovery: None,
            fork_age: Some(FORK_AGE),
            ..recovered(number, HistoryId(0xf), &[A], &[])
        },
        "X" => MemberStatus {
            history: Some(HistoryState::Named(HistoryId(0xe), Index(6))),
            handshake: bootstrapped(number).handshake,
            ..status("A", number)
        },
        "another cluster id" => MemberStatus { cluster: ClusterId(0xd), ..status("X", number) },
        "only its bootstrap" => bootstrapped(number),
        "no entry: it is stranded" => {
            let mut own = MemberStatus { history: Some(HistoryState::Unnamed(Index(0))), ..running(9, 0) };
            own.members.push(record(9, false));
            own.handshake.records = bootstrapped(9).handshake.records;
            own
        }
        _ => panic!("the table has an unknown situation: {cell}"),
    }
}

/// The relation and the action, in the words of the table.
fn meet(own_cell: &str, peer_cell: &str, request: Option<RecoveryRequest>) -> (String, &'static str) {
    let (mut own, peer) = (status(own_cell, LOST), status(peer_cell, PEER));
    let mut now = Instant::now();
    let mut member = Running::new(now, own.member, own.records().clone(), false);
    let has_removed_peer = own.history_id() == Some(A) && own.member_with_id(peer.member).is_none();
    let mut seen = Observation {
        own: own.clone(),
        removed: has_removed_peer.then_some(MemberId(PEER)).into_iter().collect(),
        is_ready: true,
        is_replayed: true,
        request,
        ..Observation::default()
    };
    let mut before = seen.clone();
    if own_cell == LATE_QUORUM {
        before.own.leader_urls.clear();
    }
    member.step(now, RunEvent::Tick(Box::new(before)));

    now += 2 * FORK_AGE;
    seen.answers.push(answer(PEER, peer.clone()));
    let mut outcome = "goes on";
    for action in member.step(now, RunEvent::Tick(Box::new(seen))) {
        match action {
            RunAction::ConfirmQuorum => drop(member.step(now, RunEvent::QuorumChecked(true))),
            RunAction::Supersede(Verdict::Rejoining, _) => outcome = "rejoins by itself",
            RunAction::Supersede(Verdict::Superseded, _) | RunAction::Fence(Verdict::Replaced) => {
                outcome = "is fenced";
            }
            RunAction::Supersede(..) | RunAction::Fence(_) | RunAction::Exit(_) => {
                panic!("{own_cell}: {action:?}")
            }
            RunAction::Report(condition) if condition.state == MemberState::Waiting => {
                assert_eq!(condition.next_step, NextStep::ChooseHistory, "{own_cell}");
                outcome = "waits";
            }
            RunAction::Report(_) if member.has_split_brain(now) => outcome = "reports a split brain",
            _ => {}
        }
    }
    member.describe(now, &mut own);
    (format!("`{:?}`", own.relation_of(&peer)), outcome)
}

#[test]
fn each_row_of_the_table_has_its_relation_and_action() {
    let lines = include_str!("../../relation.rs").lines().filter_map(|line| line.strip_prefix("//! | "));
    let rows: Vec<Vec<_>> =
        lines.skip(1).map(|line| line.split_terminator('|').map(str::trim).collect()).collect();
    assert!(rows.len() > 20, "the table was not found");
    for row in rows {
        let (own, peer) = (row[0], row[1]);
        let (relation, action) = meet(own, peer, None);
        let rejoin = RecoveryRequest { action: RecoveryAction::Rejoin, ..RecoveryRequest::default() };
        let follows = match (action, meet(own, peer, Some(rejoin)).1) {
            ("is fenced" | "rejoins by itself", _) => "",
            (_, "rejoins by itself") => "yes",
            _ => "no",
        };
        assert_eq!(row, [own, peer, &relation, action, follows]);
    }
}
