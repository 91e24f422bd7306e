//! Tests the id of a history, and that a restore removes what refers to the old log.

use command::Checkpoint;
use types::{ClusterHistory, HistoryId};

use super::*;

fn apply_encoded(machine: &mut StateMachine, steps: &[Bytes]) {
    let entry = |(index, data): (u64, &Bytes)| Entry {
        index: Index(index),
        term: Term(2),
        data: data.clone(),
        awaited: vec![],
    };
    let entries: Vec<Entry> = (machine.position().index.0 + 1..).zip(steps).map(entry).collect();
    machine.replay(&entries, None).expect("applied");
}

#[test]
fn first_history_id_wins_even_in_one_batch() {
    let mut machine = bootstrapped_machine(&Options::in_memory());
    apply_encoded(
        &mut machine,
        &[7, 8].map(|id| Command::NameHistory(HistoryId(id)).encode(&Author::Member)),
    );
    assert_eq!(
        load_cluster_history(machine.store()).expect("read"),
        Some(ClusterHistory::new(HistoryId(7), Index(2), None))
    );
    assert_eq!(cluster_level(machine.store()).expect("read"), 3);
}

#[test]
fn restored_members_agree_whatever_the_indexes_and_checkpoints_of_their_leases() {
    let (id, position) = (LeaseId(5), Position { index: Index(2), term: Term(9) });
    let restored = |commands: &[Command]| {
        let mut machine = bootstrapped_machine(&Options::in_memory());
        apply_commands(&mut machine, commands);
        apply_encoded(&mut machine, &[Command::NameHistory(HistoryId(7)).encode(&Author::Member)]);
        let store = Arc::clone(machine.store());
        machine.reset_log_position(Rebase { position, ..Rebase::default() }).expect("written");
        let mut machine = StateMachine::open(Arc::clone(&store)).expect("open");
        assert_eq!((machine.position(), load_cluster_history(&store).expect("read")), (position, None));
        let remaining = machine.leases().get(id).expect("kept").remaining;
        apply_encoded(&mut machine, &[Command::RaiseLevel(3).encode(&Author::Member)]);
        let content = content_hash(&store.snapshot(), &mut || true).expect("read");
        (remaining, (restored_data_hash(&store).expect("read"), content, machine.fingerprints().newest()))
    };
    let grant = |ttl| Command::GrantLease { id, ttl };
    let checkpoint = Command::CheckpointLeases(vec![Checkpoint { id, born: Index(3), remaining: 30 }]);
    let (_, hashes) = restored(&[grant(60)]);
    assert_eq!(restored(&[delete_command(), grant(60), checkpoint]), (0, hashes));
    assert_ne!(restored(&[grant(61)]).1.0, hashes.0);
}

#[test]
fn first_entry_after_a_restore_jumps_to_its_term_once() {
    const TERM: u64 = 6_000_000_000_000;
    let begun = |minimum_bump, term| {
        let machine = bootstrapped_machine(&Options::in_memory());
        let store = Arc::clone(machine.store());
        let pending = Some(PendingHistory { minimum_bump, earliest: types::RevisionClock(0) });
        let position = Position { index: Index(2), term: Term(9) };
        machine.reset_log_position(Rebase { position, pending, ..Rebase::default() }).expect("written");
        let entry = |index| Entry {
            index: Index(index),
            term: Term(term + index - 3),
            data: Bytes::new(),
            awaited: vec![],
        };
        let mut machine = StateMachine::open(Arc::clone(&store)).expect("open");
        let applied = machine.apply(&[entry(3), entry(4)]).expect("applied");
        assert!(applied.outcomes.len() == 1 && !applied.changes.are_spilled());
        machine.replay(&[entry(4)], None).expect("applied");
        drop(machine);
        let mut machine = StateMachine::open(Arc::clone(&store)).expect("open");
        machine.replay(&[entry(5)], None).expect("applied");
        assert_eq!((cluster_level(&store).expect("read"), machine.auth().revision()), (8, term));
        let history = load_cluster_history(&store).expect("read").expect("it has an id");
        let counters =
            [machine.mvcc().revision().0, machine.mvcc().compacted_revision().0, machine.v2().index()];
        (counters, history.id, restored_data_hash(&store).expect("read"))
    };
    let (first, second, kept) = (begun(Some(0), TERM), begun(Some(0), TERM + 7), begun(None, TERM));
    assert_eq!([first.0, second.0, kept.0], [[TERM; 3], [TERM + 7; 3], [1, 0, 3]]);
    assert!(first.1 != second.1 && first.2 == second.2 && first.2 != kept.2);
}
