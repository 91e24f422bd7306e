//! For each problem, a state in which the planner gives up with it.

use std::time::Duration;

use super::example::{Example, LEVEL};
use crate::{Check, Consent, Data, Problem, Process, Scope, Site, Step};

fn node(at: usize) -> String {
    format!("node{at}")
}

#[track_caller]
fn assert_fails(example: &Example, problem: Problem) {
    assert_eq!(example.next(), Step::Fail(problem));
}

#[track_caller]
fn assert_fails_after_waiting(mut example: Example, problem: Problem) {
    assert!(matches!(example.next(), Step::Wait(_)), "{:?}", example.next());
    example.state.waited = Duration::from_hours(1);
    assert_fails(&example, problem);
}

#[test]
fn unreachable_machine_stops_all_changes_only_if_its_member_serves() {
    let problem = Problem::Unreachable(node(2), "no route".to_owned());
    let mut example = Example::serving(3);
    example.cut_off(2);
    assert_fails(&example, problem.clone());
    example.machine(0).has_files = false;
    assert_eq!(example.next(), Step::InstallFiles(0));
    example.member(2).serving_for = Some(Duration::ZERO);
    assert_fails(&example, problem);
}

#[test]
fn unreachable_machine_prevents_bootstrap() {
    let mut example = Example::empty(3);
    example.state.consents.insert(Consent::Bootstrap);
    example.state.machines[2] = Err("no route".to_owned());
    assert_fails(&example, Problem::Unreachable(node(2), "no route".to_owned()));
}

#[test]
fn conflict_is_refused() {
    let mut example = Example::serving(3);
    example.machine(1).conflict = Some("another data-dir".to_owned());
    assert_fails(&example, Problem::Conflict(node(1), "another data-dir".to_owned()));
}

#[test]
fn data_of_other_member_is_refused() {
    let mut example = Example::serving(3);
    example.machine(1).data = Data::OtherMember(node(2));
    assert_fails(&example, Problem::OtherMember(node(1), node(2)));
}

#[test]
fn data_of_other_cluster_is_refused() {
    let mut example = Example::serving(1);
    example.machine(0).data = Data::OtherCluster;
    assert_fails(&example, Problem::OtherCluster(node(0)));
}

#[test]
fn member_that_has_missed_a_restore_is_named_without_the_start_timeout() {
    let mut example = Example::serving(3);
    example.set_down(2, Process::Waiting("another history".to_owned()));
    (example.machine(2).has_other_history, example.state.waited) = (true, crate::ELECTION_TIMEOUT);
    assert_eq!(example.next(), Step::Fail(Problem::OtherHistory(node(2))));
}

#[test]
fn unreachable_majority_is_named_without_the_start_timeout() {
    let mut example = Example::serving(3);
    example.lose_leader();
    for at in [1, 2] {
        example.cut_off(at);
        example.member(at).answers = false;
    }
    example.state.waited = crate::ELECTION_TIMEOUT;
    assert_eq!(example.next(), Step::Fail(Problem::QuorumUnreachable("node1, node2".to_owned())));
}

#[test]
fn unlisted_member_that_serves_is_not_discarded() {
    let mut example = Example::serving(3);
    example.state.consents.insert(Consent::Discard(node(2)));
    example.cluster().members.pop();
    assert_fails_after_waiting(example, Problem::SplitCluster(node(2)));
}

#[test]
fn invalid_settings_on_one_machine_stop_no_other() {
    let mut example = Example::serving(3);
    example.machine(1).is_current = false;
    (example.machine(2).is_current, example.machine(2).check) = (false, Check::Failed("bad".to_owned()));
    assert_fails(&example, Problem::InvalidSettings(node(2), "bad".to_owned()));
}

#[test]
fn program_below_level_is_refused() {
    let mut example = Example::serving(3);
    example.machine(1).program_level = Some(LEVEL - 1);
    assert_fails(&example, Problem::BelowLevel(node(1), LEVEL - 1, LEVEL));
}

#[test]
fn level_is_not_raised_with_new_program() {
    let mut example = Example::serving(3);
    (example.target.raises_level, example.machine(1).changes_program) = (true, true);
    assert_fails(&example, Problem::CannotRaiseLevel);
}

#[test]
fn quota_below_data_is_refused_only_if_it_is_lowered() {
    let mut example = Example::serving(3);
    example.target.quota_bytes = Some(4);
    (example.member(1).size_bytes, example.member(1).quota_bytes) = (5, 4);
    assert_eq!(example.next(), Step::Done);
    example.member(1).quota_bytes = 8;
    assert_fails(&example, Problem::QuotaBelowData(node(1), 5, 4));
}

#[test]
fn restart_without_quorum_is_refused_even_with_consent_to_pause() {
    let mut example = Example::serving(3);
    example.state.consents.insert(Consent::Pause);
    example.cut_off(2);
    example.machine(1).is_current = false;
    assert_fails_after_waiting(example, Problem::NoQuorum(node(1), node(2)));
}

#[test]
fn member_is_not_added_while_voter_is_down() {
    let mut example = Example::serving(4);
    example.cut_off(2);
    example.lose_data(3);
    example.cluster().members.pop();
    assert_fails_after_waiting(example, Problem::UnhealthyCluster(node(3), node(2)));
}

#[test]
fn majority_without_data_is_reported() {
    let mut example = Example::serving(3);
    example.lose_leader();
    example.lose_data(1);
    example.lose_data(2);
    assert_fails_after_waiting(example, Problem::QuorumLost("node1, node2".to_owned()));
}

#[test]
fn member_that_does_not_serve_is_reported_with_its_reason() {
    let mut example = Example::serving(3);
    example.set_down(1, Process::Waiting("check TLS".to_owned()));
    assert_fails_after_waiting(example, Problem::DoesNotServe(node(1), "check TLS".to_owned()));
}

#[test]
fn run_ends_after_member_is_put_back() {
    let mut example = Example::serving(3);
    example.set_down(1, Process::Stopped);
    (example.machine(1).is_started, example.machine(1).has_previous) = (true, true);
    assert_eq!(example.next(), Step::PutBack(1));
    example.set_down(1, Process::Starting);
    (example.machine(1).is_put_back, example.machine(1).has_previous) = (true, false);
    assert_fails_after_waiting(example, Problem::PutBack(node(1)));
}

#[test]
fn member_of_unknown_or_other_site_is_not_removed() {
    let mut example = Example::serving(3);
    example.delete_last_line();
    example.state.consents.insert(Consent::Remove(node(2)));
    example.member(2).site = Site::Other;
    assert_eq!(example.next(), Step::Done);
    example.member(2).site = Site::Unknown("wrong password".to_owned());
    assert_fails_after_waiting(example, Problem::UnknownSite(node(2), "wrong password".to_owned()));
}

#[test]
fn member_script_does_not_bootstrap_unasked() {
    let mut example = Example::empty(1);
    (example.target.scope, example.target.is_new) = (Scope::Machine(0), true);
    assert_fails(&example, Problem::NoData(node(0)));
}

#[test]
fn member_script_does_not_bootstrap_over_data() {
    let mut example = Example::serving(1);
    (example.target.scope, example.machine(0).check) = (Scope::Bootstrap(0), Check::Pending);
    assert_fails(&example, Problem::HasData(node(0)));
}

#[test]
fn member_script_does_not_change_member_list() {
    let mut example = Example::serving(3);
    example.target.scope = Scope::Machine(2);
    example.state.machines[..2].fill(Err("it is another machine".to_owned()));
    example.lose_data(2);
    assert_fails(&example, Problem::NeedsMemberChange(node(2)));
}

#[test]
fn unprotected_cluster_is_not_bootstrapped() {
    let mut example = Example::empty(3);
    (example.target.is_protected, example.target.is_new) = (false, true);
    assert_fails(&example, Problem::Unprotected);
}

#[test]
fn plain_run_does_not_start_half_restored_cluster() {
    let mut example = Example::serving(3);
    example.lose_leader();
    example.set_restored(1, false);
    assert_fails(&example, Problem::UnfinishedRestore(node(1)));
}

#[test]
fn restore_does_not_mix_backup_with_member_that_has_run_since() {
    let mut example = Example::serving(3);
    example.target.restore = Some("backup".to_owned());
    example.lose_leader();
    example.set_restored(1, true);
    assert_fails_after_waiting(example, Problem::RestoredBefore(node(1)));
}
