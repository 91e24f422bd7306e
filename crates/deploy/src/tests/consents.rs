//! For each consent, a state in which the planner asks for it, and the step that it then takes.

use super::example::Example;
use crate::{Consent, Data, ELECTION_TIMEOUT, Launch, Process, Step};

/// Returns the step that follows the consent.
fn after_consent(mut example: Example, consent: Consent) -> Step {
    assert_eq!(example.next(), Step::Ask(consent.clone()));
    example.state.consents.insert(consent);
    example.next()
}

#[test]
fn removal_needs_consent_for_that_name() {
    let mut example = Example::serving(3);
    example.delete_last_line();
    example.state.consents.insert(Consent::Remove("node1".to_owned()));
    let removal = Step::Remove { id: 2, name: "node2".to_owned(), stops_first: true };
    assert_eq!(after_consent(example, Consent::Remove("node2".to_owned())), removal);
}

#[test]
fn discarding_data_of_removed_member_needs_consent() {
    let mut example = Example::serving(3);
    example.set_down(2, Process::Stopped);
    example.cluster().members.pop();
    assert_eq!(after_consent(example, Consent::Discard("node2".to_owned())), Step::Discard(2));
}

#[test]
fn discarding_fenced_data_at_a_listed_host_needs_consent() {
    let mut example = Example::serving(3);
    example.set_down(2, Process::Waiting("it is fenced".to_owned()));
    example.machine(2).is_fenced = true;
    assert!(matches!(example.next(), Step::Wait(_)));
    example.state.waited = ELECTION_TIMEOUT;
    assert_eq!(after_consent(example, Consent::Discard("node2".to_owned())), Step::Discard(2));
}

#[test]
fn machine_of_removed_member_joins_under_another_name_after_consent() {
    let mut example = Example::serving(3);
    example.set_down(2, Process::Stopped);
    example.cluster().members.pop();
    example.machine(2).data = Data::OtherMember("removed".to_owned());
    assert_eq!(after_consent(example, Consent::Discard("node2".to_owned())), Step::Discard(2));
}

#[test]
fn restore_over_data_of_another_cluster_needs_consent() {
    let mut example = Example::empty(3);
    (example.target.restore, example.machine(1).data) = (Some("backup".to_owned()), Data::OtherCluster);
    let step = after_consent(example, Consent::Discard("node1".to_owned()));
    assert_eq!(step, Step::TestBackup(0, Launch::default()));
}

#[test]
fn only_second_bootstrap_needs_consent() {
    let bootstrap = Step::Start(0, Launch { bootstraps: true, ..Launch::default() });
    assert_eq!(after_consent(Example::empty(3), Consent::Bootstrap), bootstrap);

    let mut example = Example::empty(3);
    example.target.is_new = true;
    assert_eq!(example.next(), bootstrap);
    // The workstation's directory can be an old copy.
    example.machine(1).served_as = Some("host1".to_owned());
    assert_eq!(after_consent(example, Consent::Bootstrap), bootstrap);
}

#[test]
fn restart_in_cluster_of_one_or_two_needs_consent() {
    for count in [1, 2] {
        let mut example = Example::serving(count);
        example.machine(0).is_current = false;
        assert_eq!(after_consent(example, Consent::Pause), Step::Restart(0, Launch::default()));
    }
}
