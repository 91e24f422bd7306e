//! Tests random histories of leases and their keys against a very simple model.

use std::collections::BTreeMap;

use backend::Options;
use command::{Checkpoint, Command, CommandError, Effect, Outcome, Revocation};
use lease::LeaseInfo;
use proptest::prelude::*;
use types::{
    Compare, CompareResult, CompareTarget, DeleteRange, Index, Key, KeyRange, LeaseId, Put, RangeQuery, Txn,
    TxnOp,
};

use super::{bootstrapped_machine, entries_from_commands, open_state_machine};
use crate::*;

#[derive(Clone, Debug)]
enum LeaseOp {
    Grant {
        id: i64,
        ttl: i64,
    },
    /// `Some(true)` refers to the current lease by the index at which it was granted, `Some(false)` to another one.
    Revoke {
        ids: Vec<(i64, Option<bool>)>,
    },
    Checkpoint {
        id: i64,
        current: bool,
        remaining: i64,
    },
    Put {
        key: u8,
        lease: i64,
        ignore_lease: bool,
    },
    Delete {
        from: u8,
        to: u8,
    },
    /// If the existence of `key` equals `there`, puts it and deletes `delete`.
    Txn {
        key: u8,
        lease: i64,
        delete: u8,
        there: bool,
    },
    Restart,
}

fn arb_ops() -> impl Strategy<Value = Vec<LeaseOp>> {
    let id = 0..5i64;
    let key = 0..6u8;
    let step = prop_oneof![
        3 => (id.clone(), 1..20i64).prop_map(|(id, ttl)| LeaseOp::Grant { id, ttl }),
        2 => prop::collection::vec((id.clone(), prop::option::of(any::<bool>())), 1..3)
            .prop_map(|ids| LeaseOp::Revoke { ids }),
        1 => (id.clone(), any::<bool>(), 0..20i64)
            .prop_map(|(id, current, remaining)| LeaseOp::Checkpoint { id, current, remaining }),
        8 => (key.clone(), id.clone(), prop::bool::weighted(0.2))
            .prop_map(|(key, lease, ignore_lease)| LeaseOp::Put { key, lease, ignore_lease }),
        2 => (key.clone(), key.clone()).prop_map(|(from, to)| LeaseOp::Delete { from, to }),
        3 => (key.clone(), id, key, any::<bool>())
            .prop_map(|(key, lease, delete, there)| LeaseOp::Txn { key, lease, delete, there }),
        1 => Just(LeaseOp::Restart),
    ];
    prop::collection::vec(step, 1..60)
}

#[derive(Default)]
struct LeaseModel {
    revision: u64,
    /// The granted leases.
    leases: BTreeMap<i64, LeaseInfo>,
    keys: BTreeMap<u8, i64>,
}

impl LeaseModel {
    fn apply(&mut self, command: &LeaseOp, index: Index) -> Result<Effect, CommandError> {
        match command {
            LeaseOp::Grant { id: 0, .. } => Err(CommandError::LeaseNotFound),
            LeaseOp::Grant { id, .. } if self.leases.contains_key(id) => Err(CommandError::LeaseExists),
            LeaseOp::Grant { id, ttl } => {
                self.leases.insert(*id, LeaseInfo { ttl: *ttl, remaining: 0, born: index, deadline: None });
                Ok(Effect::Granted { id: LeaseId(*id), ttl: *ttl, born: index })
            }
            LeaseOp::Revoke { ids } => {
                let mut revoked = Vec::new();
                for (id, current) in ids {
                    if *current == Some(false) {
                        continue;
                    }
                    let Some(info) = self.leases.remove(id) else { continue };
                    revoked.push((LeaseId(*id), info.born));
                    let before = self.keys.len();
                    self.keys.retain(|_, lease| lease != id);
                    self.revision += u64::from(self.keys.len() < before);
                }
                if revoked.is_empty() {
                    Err(CommandError::LeaseNotFound)
                } else {
                    Ok(Effect::Revoked(revoked))
                }
            }
            LeaseOp::Checkpoint { id, current, remaining } => {
                let mut applied = Vec::new();
                if let Some(info) = self.leases.get_mut(id).filter(|_| *current) {
                    info.remaining = *remaining;
                    applied.push(Checkpoint { id: LeaseId(*id), born: info.born, remaining: *remaining });
                }
                Ok(Effect::Checkpointed(applied))
            }
            LeaseOp::Put { key, lease, ignore_lease } => {
                self.apply_put(*key, *lease, *ignore_lease)?;
                self.revision += 1;
                Ok(Effect::Put(types::PutReply::default()))
            }
            LeaseOp::Delete { from, to } => {
                let before = self.keys.len();
                self.keys.retain(|key, _| !(from..to).contains(&key));
                self.revision += u64::from(self.keys.len() < before);
                let deleted = (before - self.keys.len()) as u64;
                Ok(Effect::DeleteRange(types::DeleteReply { deleted, prev_kvs: vec![] }))
            }
            LeaseOp::Txn { key, lease, delete, there } => {
                let succeeded = self.keys.contains_key(key) == *there;
                if succeeded {
                    self.apply_put(*key, *lease, false)?;
                    self.revision += 1;
                }
                if succeeded && delete != key {
                    self.keys.remove(delete);
                }
                Ok(Effect::Txn(types::TxnReply { succeeded, responses: vec![] }))
            }
            LeaseOp::Restart => unreachable!("not a command"),
        }
    }

    fn apply_put(&mut self, key: u8, lease: i64, ignore_lease: bool) -> Result<(), CommandError> {
        let kept = self.keys.get(&key).copied();
        if ignore_lease {
            return kept.map(|_| ()).ok_or(CommandError::KeyNotFound);
        }
        if lease != 0 && !self.leases.contains_key(&lease) {
            return Err(CommandError::LeaseNotFound);
        }
        self.keys.insert(key, lease);
        Ok(())
    }

    fn command_for_op(&self, step: &LeaseOp) -> Command {
        let born = |id: &i64, current: bool| {
            let born = self.leases.get(id).map_or(Index(1), |info| info.born);
            if current { born } else { Index(born.0 + 1) }
        };
        match step {
            LeaseOp::Grant { id, ttl } => Command::GrantLease { id: LeaseId(*id), ttl: *ttl },
            LeaseOp::Revoke { ids } => Command::RevokeLeases(
                ids.iter()
                    .map(|(id, current)| Revocation {
                        id: LeaseId(*id),
                        born: current.map(|current| born(id, current)),
                    })
                    .collect(),
            ),
            LeaseOp::Checkpoint { id, current, remaining } => Command::CheckpointLeases(vec![Checkpoint {
                id: LeaseId(*id),
                born: born(id, *current),
                remaining: *remaining,
            }]),
            LeaseOp::Put { key, lease, ignore_lease } => {
                Command::Put(put_request(*key, *lease, *ignore_lease))
            }
            LeaseOp::Delete { from, to } => Command::DeleteRange(delete_request(*from, *to)),
            LeaseOp::Txn { key, lease, delete, there } => {
                Command::Txn(conditional_put_txn(*key, *lease, *delete, *there))
            }
            LeaseOp::Restart => unreachable!("not a command"),
        }
    }
}

fn numbered_key(number: u8) -> Key {
    Key::new(Bytes::copy_from_slice(&[b'a' + number])).expect("not empty")
}

fn put_request(number: u8, lease: i64, ignore_lease: bool) -> Put {
    let lease = LeaseId(if ignore_lease { 0 } else { lease });
    Put {
        key: numbered_key(number),
        value: Bytes::new(),
        lease,
        prev_kv: false,
        ignore_value: false,
        ignore_lease,
    }
}

fn delete_request(from: u8, to: u8) -> DeleteRange {
    DeleteRange {
        range: KeyRange::from_wire(numbered_key(from), numbered_key(to).into_bytes()),
        prev_kv: false,
    }
}

fn conditional_put_txn(number: u8, lease: i64, deleted: u8, there: bool) -> Txn {
    let target = CompareTarget::Version(0);
    let result = if there { CompareResult::Greater } else { CompareResult::Equal };
    let mut success = vec![TxnOp::Put(put_request(number, lease, false))];
    if deleted != number {
        success.push(TxnOp::Delete(delete_request(deleted, deleted + 1)));
    }
    let range = KeyRange::single(numbered_key(number));
    Txn { compare: vec![Compare { range, result, target }], success, failure: vec![] }
}

/// Compares the outcome of a command, and the whole state.
fn check_outcome_and_state(
    machine: &StateMachine,
    outcome: &Outcome,
    model: &LeaseModel,
    expect: &Result<Effect, CommandError>,
) {
    match (&outcome.result, expect) {
        (Ok(Effect::Txn(got)), Ok(Effect::Txn(expect))) => assert_eq!(got.succeeded, expect.succeeded),
        (got, expect) => assert_eq!(got, expect),
    }
    assert_eq!(outcome.revision.0, model.revision + 1);
    assert_state_matches_model(machine, model);
}

fn assert_state_matches_model(machine: &StateMachine, model: &LeaseModel) {
    let leases: Vec<_> = model.leases.iter().map(|(id, info)| (LeaseId(*id), *info)).collect();
    assert_eq!(machine.leases().list(), leases);
    for id in 0..5 {
        let keys = model.keys.iter().filter(|(_, lease)| **lease == id && id != 0);
        let keys: Vec<Bytes> = keys.map(|(number, _)| numbered_key(*number).into_bytes()).collect();
        assert_eq!(machine.leases().keys(LeaseId(id)), keys, "of lease {id}");
    }
    let (_, all) = machine.mvcc().range(&RangeQuery::new(KeyRange::all())).expect("readable");
    let got: Vec<_> = all.kvs.iter().map(|kv| (kv.key.clone(), kv.lease.0)).collect();
    let expect: Vec<_> =
        model.keys.iter().map(|(number, lease)| (numbered_key(*number).into_bytes(), *lease)).collect();
    assert_eq!(got, expect);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    #[test]
    fn leases_agree_with_the_model(steps in arb_ops(), run_length in 1..8usize) {
        let options = Options::in_memory();
        let mut machine = bootstrapped_machine(&options);
        let mut model = LeaseModel::default();
        let mut run: Vec<(LeaseOp, Command)> = Vec::new();
        for step in steps.into_iter().chain([LeaseOp::Restart]) {
            let restart = matches!(step, LeaseOp::Restart);
            if !restart {
                // These commands refer to the current state of the model, so earlier ones must be applied first.
                let alone = matches!(step, LeaseOp::Revoke { .. } | LeaseOp::Checkpoint { .. });
                if alone {
                    apply_and_check(&mut machine, &mut model, &mut run);
                }
                let command = model.command_for_op(&step);
                run.push((step, command));
            }
            if restart || run.len() >= run_length {
                apply_and_check(&mut machine, &mut model, &mut run);
            }
            if restart {
                machine.store().flush().expect("flush");
                drop(machine);
                machine = open_state_machine(&options);
                assert_state_matches_model(&machine, &model);
            }
        }
    }
}

/// Applies a run as one batch, with an entry for each command, and compares the results.
fn apply_and_check(machine: &mut StateMachine, model: &mut LeaseModel, run: &mut Vec<(LeaseOp, Command)>) {
    let before = machine.position().index.0;
    let commands: Vec<Command> = run.iter().map(|(_, command)| command.clone()).collect();
    let outcomes = machine.apply(&entries_from_commands(before, &commands)).expect("well-formed").outcomes;
    let last = run.len();
    for (at, ((step, _), outcome)) in run.drain(..).zip(outcomes.into_iter().flatten()).enumerate() {
        let expect = model.apply(&step, Index(before + 1 + at as u64));
        if at + 1 == last {
            check_outcome_and_state(machine, &outcome, model, &expect);
        } else if !matches!(expect, Ok(Effect::Txn(_))) {
            assert_eq!(outcome.result, expect);
        }
    }
}

#[test]
fn revoke_deletes_many_keys_in_one_revision() {
    const KEYS: u32 = 100_000;
    let options = Options::in_memory();
    let mut machine = bootstrapped_machine(&options);
    let put = |number: u32| {
        let key = Key::new(number.to_be_bytes().to_vec().into()).expect("not empty");
        Command::Put(Put { key, lease: LeaseId(7), ..put_request(0, 7, false) })
    };
    let grant = Command::GrantLease { id: LeaseId(7), ttl: 10 };
    let commands: Vec<Command> = std::iter::once(grant).chain((0..KEYS).map(put)).collect();
    let mut entries = entries_from_commands(1, &commands);
    while !entries.is_empty() {
        let applied = machine.apply(&entries).expect("well-formed").outcomes.len();
        entries.drain(..applied);
    }
    assert_eq!(machine.leases().key_count(LeaseId(7)), KEYS as usize);
    let revoke = Command::RevokeLeases(vec![Revocation { id: LeaseId(7), born: None }]);
    let position = machine.position().index.0;
    let outcomes = machine.apply(&entries_from_commands(position, &[revoke])).expect("well-formed").outcomes;
    assert_eq!(outcomes[0][0].revision.0, u64::from(KEYS) + 2);
    assert_eq!((machine.mvcc().key_count(), machine.leases().len()), (0, 0));
}
