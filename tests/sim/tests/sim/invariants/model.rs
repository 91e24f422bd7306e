//! A minimal model of the v3 keyspace: a sorted map for each revision, and the existing leases. It shares no code
//! with `mvcc` and `lease`.

use std::collections::BTreeMap;
use std::rc::Rc;

use command::{Command, Revocation};
use types::{CompareResult, CompareTarget, KeyValue, LeaseId, Put, Txn, TxnOp};

/// A key's value with its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VersionedValue {
    bytes: Vec<u8>,
    created: u64,
    modified: u64,
    version: u64,
    lease: LeaseId,
}

/// The keys at one revision.
pub(crate) type KeysAtRevision = BTreeMap<Vec<u8>, VersionedValue>;

/// The expected result of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpectedResult {
    /// A put.
    Put,
    /// A delete of this many keys.
    Deleted(u64),
    /// A transaction, and whether its conditions were true.
    Txn(bool),
    /// A compaction, and whether it was accepted.
    Compact(bool),
    /// A write that uses a lease that does not exist, or keeps a value that does not exist.
    Refused,
    /// A granted lease.
    Granted,
    /// The end of this many leases.
    Revoked(usize),
    /// The command does not affect this keyspace.
    Other,
}

/// The keyspace.
pub(crate) struct Model {
    states: Vec<Rc<KeysAtRevision>>,
    compacted_revision: u64,
    /// The index of the entry that granted each lease.
    leases: BTreeMap<LeaseId, u64>,
}

impl Model {
    /// An empty keyspace at revision 1.
    pub(crate) fn new() -> Self {
        let nothing: Rc<KeysAtRevision> = Rc::default();
        Self { states: vec![Rc::clone(&nothing), nothing], compacted_revision: 0, leases: BTreeMap::new() }
    }

    /// The latest revision.
    pub(crate) fn revision(&self) -> u64 {
        self.states.len() as u64 - 1
    }

    /// The compacted revision.
    pub(crate) fn compacted_revision(&self) -> u64 {
        self.compacted_revision
    }

    /// The keys at a revision.
    pub(crate) fn keys_at(&self, revision: u64) -> Option<&KeysAtRevision> {
        self.states.get(revision as usize).map(Rc::as_ref)
    }

    /// The leases, sorted.
    pub(crate) fn leases(&self) -> impl Iterator<Item = LeaseId> {
        self.leases.keys().copied()
    }

    /// The keys attached to a lease, sorted.
    pub(crate) fn attached_keys(&self, lease: LeaseId) -> Vec<&[u8]> {
        let keys = self.latest_keys().iter();
        keys.filter(|(_, value)| value.lease == lease).map(|(key, _)| key.as_slice()).collect()
    }

    /// Applies a command of the entry at `index`.
    pub(crate) fn apply(&mut self, index: u64, command: &Command) -> ExpectedResult {
        match command {
            Command::Put(put) => {
                let op = TxnOp::Put(put.clone());
                self.with_txn(
                    |change| if change.is_valid(&op) { change.put(put) } else { ExpectedResult::Refused },
                )
            }
            Command::DeleteRange(delete) => self.with_txn(|change| {
                ExpectedResult::Deleted(change.delete(|key, _| delete.range.contains(key)))
            }),
            Command::Txn(txn) => self.with_txn(|change| change.apply_txn(txn)),
            Command::Compact(revision) => {
                let revision = u64::try_from(*revision).unwrap_or_default();
                let accepted = revision > self.compacted_revision && revision <= self.revision();
                if accepted {
                    self.compacted_revision = revision;
                }
                ExpectedResult::Compact(accepted)
            }
            Command::GrantLease { id, .. } => {
                self.leases.insert(*id, index);
                ExpectedResult::Granted
            }
            Command::RevokeLeases(leases) => {
                ExpectedResult::Revoked(leases.iter().filter(|lease| self.revoke_lease(lease)).count())
            }
            _ => ExpectedResult::Other,
        }
    }

    /// Revokes a lease and deletes its keys in a separate revision. Returns whether the lease existed.
    fn revoke_lease(&mut self, lease: &Revocation) -> bool {
        let known = self.leases.get(&lease.id);
        let ends = known.is_some_and(|known| lease.born.is_none_or(|born| born.0 == *known));
        if ends {
            self.leases.remove(&lease.id);
            self.with_txn(|change| change.delete(|_, value| value.lease == lease.id));
        }
        ends
    }

    /// Executes a change of the keys, which creates at most one revision.
    fn with_txn<T>(&mut self, body: impl FnOnce(&mut PendingTxn<'_>) -> T) -> T {
        let before = Rc::clone(&self.states[self.revision() as usize]);
        let (keys, revision) = ((*before).clone(), self.revision() + 1);
        let mut change = PendingTxn { before: &before, leases: &self.leases, keys, revision, changed: false };
        let done = body(&mut change);
        let PendingTxn { keys, changed, .. } = change;
        if changed {
            self.states.push(Rc::new(keys));
        }
        done
    }

    fn latest_keys(&self) -> &KeysAtRevision {
        &self.states[self.revision() as usize]
    }
}

struct PendingTxn<'a> {
    before: &'a KeysAtRevision,
    leases: &'a BTreeMap<LeaseId, u64>,
    keys: KeysAtRevision,
    revision: u64,
    changed: bool,
}

impl PendingTxn<'_> {
    /// Whether the keys and leases that the operation needs exist.
    fn is_valid(&self, op: &TxnOp) -> bool {
        let TxnOp::Put(put) = op else { return true };
        let keeps = put.ignore_value || put.ignore_lease;
        (!keeps || self.before.contains_key(put.key.as_bytes().as_ref()))
            && (!put.lease.is_some() || self.leases.contains_key(&put.lease))
    }

    fn put(&mut self, put: &Put) -> ExpectedResult {
        let before = self.keys.get(put.key.as_bytes().as_ref());
        let kept = |keeps: bool| before.filter(|_| keeps);
        let value = VersionedValue {
            bytes: kept(put.ignore_value).map_or(put.value.to_vec(), |before| before.bytes.clone()),
            created: before.map_or(self.revision, |before| before.created),
            modified: self.revision,
            version: before.map_or(1, |before| before.version + 1),
            lease: kept(put.ignore_lease).map_or(put.lease, |before| before.lease),
        };
        self.keys.insert(put.key.as_bytes().to_vec(), value);
        self.changed = true;
        ExpectedResult::Put
    }

    fn delete(&mut self, matches: impl Fn(&[u8], &VersionedValue) -> bool) -> u64 {
        let before = self.keys.len();
        self.keys.retain(|key, value| !matches(key, value));
        let deleted = (before - self.keys.len()) as u64;
        self.changed |= deleted > 0;
        deleted
    }

    fn apply_txn(&mut self, txn: &Txn) -> ExpectedResult {
        let holds = txn.compare.iter().all(|compare| {
            let found = compare.range.as_single().and_then(|key| self.before.get(key.as_ref()));
            let equal = match &compare.target {
                CompareTarget::Mod(wanted) => {
                    found.map_or(0, |value| value.modified) == u64::try_from(*wanted).unwrap_or(u64::MAX)
                }
                target => unreachable!("the clients do not compare {target:?}"),
            };
            match compare.result {
                CompareResult::Equal => equal,
                result => unreachable!("the clients do not compare by {result:?}"),
            }
        });
        let ops = if holds { &txn.success } else { &txn.failure };
        if !ops.iter().all(|op| self.is_valid(op)) {
            return ExpectedResult::Refused;
        }
        for op in ops {
            match op {
                TxnOp::Put(put) => drop(self.put(put)),
                TxnOp::Delete(delete) => drop(self.delete(|key, _| delete.range.contains(key))),
                TxnOp::Range(_) => {}
                TxnOp::Txn(_) => unreachable!("the clients do not nest transactions"),
            }
        }
        ExpectedResult::Txn(holds)
    }
}

impl VersionedValue {
    /// Whether a pair that was read is equal to this value.
    pub(crate) fn matches_key_value(&self, pair: &KeyValue) -> bool {
        let received = (pair.create_revision.0, pair.mod_revision.0, pair.version);
        self.bytes == pair.value.as_ref()
            && (self.created, self.modified, self.version) == received
            && self.lease == pair.lease
    }
}
