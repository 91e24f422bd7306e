//! Tests the state machine with members and alarms, and that fingerprints reveal different states.

mod auth;
mod budget;
mod history;
mod leases;
mod records;

use backend::{Options, Store};
use command::{Command, CommandError, Effect, Revocation};
use types::{
    Alarm, AlarmKind, Author, DeleteRange, Key, KeyRange, LeaseId, MemberId, MembershipError, Put,
    RangeQuery, Txn, TxnOp,
};

use super::*;

fn open_state_machine(options: &Options) -> StateMachine {
    let store = Store::open_in_memory(options).expect("open");
    StateMachine::open(Arc::new(store)).expect("open")
}

fn member_record(id: u64, name: &str) -> MemberRecord {
    let peer_urls = vec![format!("http://m{id}:2380")];
    MemberRecord { id: MemberId(id), name: name.into(), peer_urls, client_urls: vec![], learner: false }
}

fn bootstrapped_machine(options: &Options) -> StateMachine {
    let mut machine = open_state_machine(options);
    let beginning = Position { index: Index(1), term: Term(1) };
    machine.bootstrap(beginning, &[member_record(1, "a"), member_record(2, "b")]).expect("bootstrap");
    machine
}

fn key(text: &'static str) -> Key {
    Key::new(Bytes::from_static(text.as_bytes())).expect("not empty")
}

fn put_command(prev_kv: bool) -> Command {
    let value = Bytes::from_static(b"v");
    let lease = LeaseId::NONE;
    Command::Put(Put { key: key("k"), value, lease, prev_kv, ignore_value: false, ignore_lease: false })
}

fn delete_command() -> Command {
    Command::DeleteRange(DeleteRange { range: KeyRange::single(key("k")), prev_kv: false })
}

fn alarm_command(raise: bool, member: u64, kind: AlarmKind) -> Command {
    Command::Alarm { raise, member: MemberId(member), kind }
}

fn entries_from_commands(after: u64, commands: &[Command]) -> Vec<Entry> {
    let entry = |(index, command): (u64, &Command)| Entry {
        index: Index(index),
        term: Term(2),
        data: command.encode(&Author::Nobody),
        awaited: vec![0],
    };
    (after + 1..).zip(commands).map(entry).collect()
}

/// Applies each command as a separate entry, all in one run.
fn apply_commands(machine: &mut StateMachine, commands: &[Command]) -> Vec<Result<Effect, CommandError>> {
    let entries = entries_from_commands(machine.position().index.0, commands);
    let outcomes = machine.apply(&entries).expect("well-formed").outcomes;
    outcomes.into_iter().flatten().map(|outcome| outcome.result).collect()
}

#[test]
fn fingerprint_is_independent_of_batching_and_survives_restart() {
    let (options, other) = (Options::in_memory(), Options::in_memory());
    let commands = [
        put_command(true),
        alarm_command(true, 1, AlarmKind::NoSpace),
        put_command(true),
        delete_command(),
        Command::Compact(2),
        Command::AddMember(member_record(3, "")),
        Command::RemoveMember(MemberId(9)),
        alarm_command(false, 1, AlarmKind::NoSpace),
        put_command(true),
        put_command(true),
    ];
    let (mut at_once, mut one_by_one) = (bootstrapped_machine(&options), bootstrapped_machine(&other));
    apply_commands(&mut at_once, &commands);
    for entry in entries_from_commands(1, &commands) {
        one_by_one.apply([&entry]).expect("well-formed");
    }
    for index in 1..=1 + commands.len() as u64 {
        let fingerprint = at_once.fingerprints().at(Index(index));
        assert!(fingerprint.is_some());
        assert_eq!(fingerprint, one_by_one.fingerprints().at(Index(index)), "at {index}");
    }
    let newest = at_once.fingerprints().newest();
    at_once.store().flush().expect("flush");
    drop(at_once);
    let mut again = open_state_machine(&options);
    assert_eq!(again.fingerprints().newest(), newest);
    apply_commands(&mut again, &[put_command(true)]);
    apply_commands(&mut one_by_one, &[put_command(true)]);
    assert_eq!(again.fingerprints().newest(), one_by_one.fingerprints().newest());
}

#[test]
fn lost_write_changes_fingerprint_once_its_key_is_written() {
    let (options, other) = (Options::in_memory(), Options::in_memory());
    let (mut good, mut bad) = (bootstrapped_machine(&options), bootstrapped_machine(&other));
    apply_commands(&mut good, &[put_command(false)]);
    apply_commands(&mut bad, &[put_command(false)]);
    assert_eq!(good.fingerprints().newest(), bad.fingerprints().newest());
    // The rows of the write are lost without the state machine's knowledge, as by a faulty disk or a bug.
    bad.store().flush().expect("flush");
    let mut batch = bad.store().batch();
    batch.delete_range(backend::Family::Keys, b"", b"\xff");
    batch.delete_range(backend::Family::Revisions, b"", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff");
    bad.store().write(batch).expect("write");
    bad.store().flush().expect("flush");
    drop(bad);
    let mut bad = open_state_machine(&other);
    assert_eq!(good.fingerprints().newest(), bad.fingerprints().newest(), "nothing was read yet");
    for _ in 0..3 {
        apply_commands(&mut good, &[put_command(true), put_command(false)]);
        apply_commands(&mut bad, &[put_command(true), put_command(false)]);
        assert_ne!(good.fingerprints().newest(), bad.fingerprints().newest());
    }
}

fn txn_command(ops: Vec<TxnOp>) -> Command {
    Command::Txn(Txn { success: ops, ..Txn::default() })
}

fn range_all_op() -> TxnOp {
    TxnOp::Range(RangeQuery::new(KeyRange::all()))
}

/// Only the member that a client has asked needs the rows of the response.
#[test]
fn response_rows_are_read_only_for_waiting_clients_and_fingerprints_agree() {
    let (options, other) = (Options::in_memory(), Options::in_memory());
    let (mut asked, mut follower) = (bootstrapped_machine(&options), bootstrapped_machine(&other));
    let Command::Put(a_put) = put_command(true) else { unreachable!("it is a put") };
    let delete = DeleteRange { range: KeyRange::all(), prev_kv: true };
    let nested = TxnOp::Txn(Txn { success: vec![range_all_op()], ..Txn::default() });
    let commands = [
        put_command(false),
        put_command(true),
        txn_command(vec![range_all_op(), TxnOp::Put(a_put)]),
        txn_command(vec![nested, TxnOp::Delete(delete.clone())]),
        put_command(false),
        Command::DeleteRange(delete),
    ];
    let mut entries = entries_from_commands(1, &commands);
    let answers = asked.apply(&entries).expect("well-formed").outcomes;
    for entry in &mut entries {
        entry.awaited.clear();
    }
    let unawaited = follower.apply(&entries).expect("well-formed").outcomes;
    let lacks = |outcomes: &[Vec<Outcome>]| -> Vec<bool> {
        outcomes.iter().flatten().map(|outcome| outcome.lacks_rows).collect()
    };
    assert_eq!(lacks(&answers), [false; 6]);
    assert_eq!(lacks(&unawaited), [false, true, true, true, false, true]);
    let Ok(Effect::DeleteRange(reply)) = &answers[5][0].result else { panic!("{answers:?}") };
    assert_eq!((reply.deleted, reply.prev_kvs.len()), (1, 1));
    let Ok(Effect::DeleteRange(reply)) = &unawaited[5][0].result else { panic!("{unawaited:?}") };
    assert_eq!((reply.deleted, reply.prev_kvs.len()), (1, 0));
    assert_eq!(asked.fingerprints().newest(), follower.fingerprints().newest());
    assert_eq!(asked.mvcc().hash().expect("hash"), follower.mvcc().hash().expect("hash"));
}

/// Requests of a few bytes can write large stored values again.
#[test]
fn apply_batch_is_split_when_changes_are_large() {
    let options = Options::in_memory();
    let mut machine = bootstrapped_machine(&options);
    let Command::Put(a_put) = put_command(false) else { unreachable!("it is a put") };
    // A value counts in its change and in its row.
    let value = vec![0; RUN_BYTES_MAX / 8].into();
    apply_commands(&mut machine, &[Command::Put(Put { value, ..a_put.clone() })]);
    let again = Command::Put(Put { value: Bytes::new(), ignore_value: true, ..a_put });
    let entries = entries_from_commands(2, &vec![again; 10]);
    assert_eq!(machine.apply(&entries).expect("well-formed").outcomes.len(), 4);
    machine.replay(&entries[4..], None).expect("well-formed");
    assert_eq!(machine.position().index, Index(12));
}

#[test]
fn apply_batch_is_split_when_responses_are_large() {
    let options = Options::in_memory();
    let mut machine = bootstrapped_machine(&options);
    let Command::Put(a_put) = put_command(false) else { unreachable!("it is a put") };
    let large = Put { key: key("large"), value: vec![0; RUN_BYTES_MAX / 2].into(), ..a_put.clone() };
    apply_commands(&mut machine, &[Command::Put(large)]);
    let commands = vec![txn_command(vec![range_all_op(), TxnOp::Put(a_put)]); 5];
    let mut entries = entries_from_commands(2, &commands);
    let counts: Vec<usize> = std::iter::from_fn(|| {
        let applied = machine.apply(&entries).expect("well-formed").outcomes;
        entries.drain(..applied.len());
        (!applied.is_empty()).then_some(applied.len())
    })
    .collect();
    assert_eq!(counts, [2, 2, 1]);
}

#[test]
fn nospace_alarm_refuses_puts_but_not_deletes() {
    let options = Options::in_memory();
    let mut machine = bootstrapped_machine(&options);
    let branch = |op: TxnOp| Command::Txn(Txn { failure: vec![op], ..Txn::default() });
    let Command::Put(a_put) = put_command(false) else { unreachable!("it is a put") };
    let nested = TxnOp::Txn(Txn { success: vec![TxnOp::Put(a_put.clone())], ..Txn::default() });
    apply_commands(&mut machine, &[alarm_command(true, 7, AlarmKind::NoSpace)]);
    for command in [put_command(false), branch(TxnOp::Put(a_put)), branch(nested)] {
        assert_eq!(apply_commands(&mut machine, &[command]), [Err(CommandError::NoSpace)]);
    }
    let delete_in_txn =
        branch(TxnOp::Delete(DeleteRange { range: KeyRange::single(key("k")), prev_kv: false }));
    for command in [delete_command(), delete_in_txn, Command::AddMember(member_record(3, "c"))] {
        assert!(apply_commands(&mut machine, &[command])[0].is_ok());
    }
    apply_commands(&mut machine, &[alarm_command(false, 7, AlarmKind::NoSpace)]);
    assert!(apply_commands(&mut machine, &[put_command(false)])[0].is_ok());
}

#[test]
fn removed_member_cannot_publish_or_rejoin() {
    let options = Options::in_memory();
    let mut machine = bootstrapped_machine(&options);
    let removed = Err(CommandError::Member(MembershipError::Removed));
    let published = MemberRecord { client_urls: vec!["http://b:2379".into()], ..member_record(2, "b") };
    let done = apply_commands(
        &mut machine,
        &[
            Command::SetMember(published.clone()),
            alarm_command(true, 2, AlarmKind::Corrupt),
            alarm_command(true, 1, AlarmKind::Corrupt),
            Command::RemoveMember(MemberId(2)),
            Command::SetMember(published.clone()),
            Command::AddMember(published),
            Command::UpdateMember { id: MemberId(1), peer_urls: vec!["http://new:2380".into()] },
            Command::RemoveMember(MemberId(1)),
        ],
    );
    assert_eq!(done[0], Ok(Effect::SetMember));
    assert_eq!(done[3], Ok(Effect::Members(vec![member_record(1, "a")])));
    assert_eq!((&done[4], &done[5]), (&removed, &removed));
    assert_eq!(done[7], Err(CommandError::Member(MembershipError::LastVoter)));
    assert_eq!(machine.members().list()[0].peer_urls, ["http://new:2380"]);
    // Its alarm was removed too.
    assert_eq!(machine.alarms().list(), [Alarm { member: MemberId(1), kind: AlarmKind::Corrupt }]);
}

#[test]
fn rows_are_omitted_only_from_the_oversized_response() {
    let options = Options::in_memory();
    let mut machine = bootstrapped_machine(&options);
    let Command::Put(small) = put_command(false) else { unreachable!("it is a put") };
    apply_commands(&mut machine, &[Command::Put(Put { value: vec![7; 100 << 10].into(), ..small })]);
    let reading = |count| txn_command(vec![range_all_op(); count]).encode(&Author::Nobody);
    // About 150, 150 and 290 MiB.
    let data = [reading(1500), reading(1500), reading(3000)].concat().into();
    let entry = Entry { index: Index(3), term: Term(2), data, awaited: vec![0, 1, 2] };
    let outcomes = machine.apply(&[entry]).expect("well-formed").outcomes.concat();
    assert_eq!(outcomes.iter().map(|outcome| outcome.lacks_rows).collect::<Vec<_>>(), [false, false, true]);
}
