//! A memory budget changes no result, and a crash after any spill leaves no part of its entry.

use backend::{Direction, Family, Span};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use types::v2::{Condition, Event, Expiry, Path, Timestamp, Write};
use v2bridge::{EventBuilder, Layout};

use super::*;

const NOW: Timestamp = Timestamp(1_800_000_000_000_000_000);

pub(super) type Rows = Vec<(Family, Vec<u8>, Vec<u8>)>;

pub(super) fn read_rows(store: &Store) -> Rows {
    let mut rows = Vec::new();
    for family in Family::ALL {
        let mut cursor = store.scan(family, &Span::default(), Direction::Forward);
        while let Some((key, value)) = cursor.row() {
            rows.push((family, key.to_vec(), value.to_vec()));
            cursor.step();
        }
    }
    rows
}

pub(super) fn open_rows(rows: &Rows) -> Result<StateMachine, OpenError> {
    let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
    let mut batch = store.batch();
    for (family, key, value) in rows {
        batch.put(*family, key, value);
    }
    store.write(batch).expect("written");
    StateMachine::open(Arc::new(store))
}

fn machine_with(budget: MemoryBudget) -> StateMachine {
    bootstrapped_machine(&Options::in_memory()).with_memory_budget(budget)
}

fn spilling_at(bytes: usize) -> MemoryBudget {
    MemoryBudget { spill_bytes: bytes, ..MemoryBudget::default() }
}

pub(super) fn next_entry(machine: &StateMachine, commands: impl IntoIterator<Item = Command>) -> Entry {
    let encoded: Vec<Bytes> = commands.into_iter().map(|command| command.encode(&Author::Nobody)).collect();
    let (index, awaited) = (Index(machine.position().index.0 + 1), (0..encoded.len()).collect());
    Entry { index, term: Term(2), data: encoded.concat().into(), awaited }
}

pub(super) fn apply_entry(
    machine: &mut StateMachine,
    commands: impl IntoIterator<Item = Command>,
) -> AppliedBatch {
    let entry = next_entry(machine, commands);
    machine.apply([&entry]).expect("well-formed")
}

fn put(key: String, lease: i64) -> Put {
    let (value, key) = (key.clone().into(), Key::new(key.into()).expect("not empty"));
    Put { key, value, lease: LeaseId(lease), prev_kv: true, ignore_value: false, ignore_lease: false }
}

fn bridged(write: Write) -> Command {
    Command::BridgedV2 { prefix: "/".into(), write, now: NOW, lease: LeaseId(3) }
}

fn delete_directory(path: &str) -> Command {
    bridged(Write::Delete { path: Path::clean(path), dir: true, recursive: true })
}

fn delete_prefix(prefix: String) -> DeleteRange {
    DeleteRange { range: KeyRange::with_prefix(prefix.into()), prev_kv: true }
}

fn random_command(rng: &mut StdRng) -> Command {
    let path: String =
        (0..rng.random_range(1..4)).map(|_| ["/a", "/a.", "/b"][rng.random_range(0..3)]).collect();
    let lease = rng.random_range(0..5);
    let leases = vec![Revocation { id: LeaseId(lease), born: None }];
    match rng.random_range(0..12) {
        0 => Command::GrantLease { id: LeaseId(lease), ttl: 60 },
        1 => Command::RevokeLeases(leases),
        2 => Command::ExpireBridged { prefix: "/".into(), leases },
        3 => delete_directory(&path),
        4 => txn_command(vec![TxnOp::Delete(delete_prefix(path)), range_all_op()]),
        5 | 6 => txn_command(
            (0..20).map(|number| TxnOp::Put(put(format!("{path}/{number}"), lease * (number % 2)))).collect(),
        ),
        7 | 8 => Command::Put(Put { ignore_value: rng.random(), ..put(path, lease) }),
        _ => {
            let expiry = if rng.random() { Expiry::Never } else { Expiry::from_ttl(NOW, 9) };
            bridged(Write::Set {
                path: Path::clean(&path),
                value: "v".into(),
                dir: rng.random(),
                expiry,
                refresh: false,
            })
        }
    }
}

fn v2_events(machine: &StateMachine, changes: &Changes) -> Vec<Arc<Event>> {
    let (layout, mut events) = (Layout::new("/".into()), Vec::new());
    let builder = EventBuilder { layout: &layout, mvcc: machine.mvcc(), leases: machine.leases(), now: NOW };
    builder.events(changes, &|_| true, &mut |more| events.extend_from_slice(more)).expect("readable");
    events
}

#[test]
fn spilling_changes_no_outcome_row_or_event() {
    for (seed, spill_bytes) in (1..).zip([0, 1000, 5000, 12_000]) {
        let (mut rng, mut spills) = (StdRng::seed_from_u64(seed), 0);
        let mut machines = [MemoryBudget::default(), spilling_at(spill_bytes)].map(machine_with);
        for _ in 0..200 {
            let commands: Vec<_> = (0..rng.random_range(1..8)).map(|_| random_command(&mut rng)).collect();
            let [whole, spilled] = machines.each_mut().map(|machine| {
                let AppliedBatch { outcomes, changes } = apply_entry(machine, commands.clone());
                spills += u32::from(changes.are_spilled());
                let attached: Vec<_> =
                    machine.leases().ids().into_iter().map(|id| machine.leases().keys(id)).collect();
                (outcomes, v2_events(machine, &changes), attached, machine.fingerprints().newest())
            });
            assert_eq!(spilled, whole, "seed {seed}: {commands:?}");
        }
        let rows = read_rows(machines[0].store());
        assert!(spills > 10 && read_rows(machines[1].store()) == rows, "seed {seed}: {spills} spills");
        let counted_anew = open_rows(&rows).expect("opens").resident_bytes();
        assert_eq!(machines.map(|machine| machine.resident_bytes()), [counted_anew; 2]);
    }
}

#[test]
fn crash_after_any_spill_leaves_no_part_of_the_entry() {
    let mut machine = machine_with(MemoryBudget::default());
    apply_entry(&mut machine, [Command::GrantLease { id: LeaseId(1), ttl: 60 }]);
    apply_entry(
        &mut machine,
        (0..12).map(|number| Command::Put(put(format!("/{}/{number}", number % 3), number % 2))),
    );
    let (before, images) = (read_rows(machine.store()), Arc::new(Mutex::new(Vec::new())));
    let taken = Arc::clone(&images);
    let on_spill = Arc::new(move |store: &Store| taken.lock().push(read_rows(store)));
    let mut machine = machine.with_memory_budget(MemoryBudget { on_spill, ..spilling_at(0) });
    let commands = [
        Command::DeleteRange(delete_prefix("/0".to_owned())),
        Command::Put(put("/0/0".to_owned(), 1)),
        Command::RevokeLeases(vec![Revocation { id: LeaseId(1), born: None }]),
        delete_directory("/1"),
    ];
    apply_entry(&mut machine, commands.clone());
    let images = images.lock();
    assert_eq!(images.len(), 12);
    for image in images.iter() {
        let mut restarted = open_rows(image).expect("opens");
        assert!(*image != before && read_rows(restarted.store()) == before);
        apply_entry(&mut restarted, commands.clone());
        assert!(read_rows(restarted.store()) == read_rows(machine.store()));
    }
    let without_mark = [images[0].clone(), before].concat();
    assert!(matches!(open_rows(&without_mark), Err(OpenError::Mvcc(mvcc::OpenError::Damage(_)))));
}

#[test]
fn spilled_removal_of_a_large_directory_is_one_v2_event() {
    let mut machine = machine_with(spilling_at(100_000));
    apply_entry(
        &mut machine,
        (0..1400).map(|number| Command::Put(put(format!("/{}/d/{number}", number % 2), 0))),
    );
    let changes = apply_entry(&mut machine, ["/0/d", "/1"].map(delete_directory)).changes;
    let keys: Vec<_> = v2_events(&machine, &changes).iter().map(|event| event.node.key.clone()).collect();
    assert!(changes.are_spilled());
    assert_eq!(keys, ["/0/d", "/1"]);
}

#[test]
fn only_a_large_entry_is_spilled() {
    let spills = |machine: &mut StateMachine, keys| {
        apply_entry(machine, (0..keys).map(|number| Command::Put(put(format!("{number:050000}"), 0))))
            .changes
            .are_spilled()
    };
    let mut machine = machine_with(MemoryBudget::for_member(Some(64 << 20)));
    assert!(!spills(&mut machine, 10) && spills(&mut machine, 40));
}

#[test]
fn run_ends_by_the_memory_of_its_deletions() {
    let mut machine = machine_with(MemoryBudget::default());
    apply_entry(&mut machine, (0..10_000).map(|number| Command::Put(put(format!("{number:04}"), 0))));
    let delete =
        |digit: u8| Command::DeleteRange(DeleteRange { prev_kv: false, ..delete_prefix(digit.to_string()) });
    assert_eq!(apply_commands(&mut machine, &(0..10).map(delete).collect::<Vec<_>>()).len(), 6);
}

#[test]
fn failed_v2_comparisons_quote_a_large_value_only_within_the_budget() {
    let (path, expiry) = (Path::clean("/a"), Expiry::Never);
    let set = Write::Set {
        path: path.clone(),
        value: vec![b'v'; 1_000_000].into(),
        dir: false,
        expiry,
        refresh: false,
    };
    let delete = Write::CompareAndDelete {
        path,
        condition: Condition { prev_value: Some("x".into()), prev_index: None },
    };
    for to_command in [bridged, |write| Command::V2 { write, now: NOW }] {
        let [small, large] = [Some(16 << 20), None].map(|limit| {
            let mut machine = machine_with(MemoryBudget::for_member(limit));
            apply_entry(&mut machine, [to_command(set.clone())]);
            let outcomes = apply_entry(&mut machine, vec![to_command(delete.clone()); 20]).outcomes;
            (
                outcomes[0].iter().filter(|outcome| !outcome.lacks_rows).count(),
                machine.fingerprints().newest(),
            )
        });
        assert_eq!((small.0, large.0, small.1), (8, 20, large.1));
    }
}
