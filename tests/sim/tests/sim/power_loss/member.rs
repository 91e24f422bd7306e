//! A member without sockets and threads, executed step by step on simulated disks.

use std::sync::Arc;

use apply::{Entry, Position, StateMachine};
use backend::{Options, Store};
use bytes::Bytes;
use command::Command;
use raft_node::{
    BOOTSTRAP_INDEX, BOOTSTRAP_TERM, NoSnapshots, Proposal, ProposalKind, Replica, ReplicaConfig,
};
use types::v2::{self, Expiry, Path, Timestamp, Write};
use types::{Author, Index, Key, KeyRange, LeaseId, MemberId, MemberRecord, Put, RangeQuery, Term};
use wal::sim::{PowerLossPolicy, SimDisk};
use wal::{Batch, Durability, HardState, Identity, Wal};

const MEMBER: MemberId = MemberId(7);
/// A small number, so that most commands overwrite a key.
const KEYS: usize = 5;
/// The index of an empty v2 keyspace.
const V2_FIRST_INDEX: u64 = 3;

/// Everything that survives a crash: the disks, and what clients know.
pub(crate) struct DurableState {
    /// The disk of the WAL.
    pub(crate) wal: SimDisk,
    database: Options,
    /// The values of all acknowledged commands, in order.
    pub(crate) acknowledged: Vec<String>,
}

/// Why a run ended.
#[derive(Debug)]
#[allow(dead_code, reason = "the fields are printed when a test fails")]
pub(crate) enum RunError {
    /// The disk failed because the test cut the power.
    PowerLost,
    /// The member refused to start.
    Refused(String),
}

impl DurableState {
    /// Empty disks.
    pub(crate) fn new() -> Self {
        Self { wal: SimDisk::default(), database: Options::in_memory(), acknowledged: Vec::new() }
    }

    /// The disks after a power failure.
    pub(crate) fn after_power_loss(&self, loss: PowerLossPolicy) -> Self {
        Self {
            wal: self.wal.power_loss(loss),
            database: self.database.clone(),
            acknowledged: self.acknowledged.clone(),
        }
    }
}

/// A running member, from start to crash.
pub(crate) struct MemberProcess {
    number: u32,
    wal: Wal,
    machine: StateMachine,
    replica: Replica<String, ()>,
    applied: usize,
    acknowledged: Vec<String>,
}

impl MemberProcess {
    /// Starts a member on `disks` and lets it apply the entries in its WAL.
    pub(crate) fn start(disks: &DurableState, number: u32) -> Result<Self, RunError> {
        let refused =
            |error: &dyn std::error::Error| RunError::Refused(format!("{error}: {:?}", error.source()));
        let store = Arc::new(Store::open_in_memory(&disks.database).map_err(|error| refused(&error))?);
        let mut machine = StateMachine::open(store).map_err(|error| refused(&error))?;
        if machine.position() == Position::default() {
            let position = Position { index: Index(BOOTSTRAP_INDEX), term: Term(BOOTSTRAP_TERM) };
            machine.bootstrap(position, &[member_record()]).map_err(|error| refused(&error))?;
        }
        let (wal, hard_state) = open_wal(disks)?;
        let config = ReplicaConfig {
            member: MEMBER,
            voters: vec![MEMBER],
            learners: Vec::new(),
            election_ticks: 10,
            heartbeat_ticks: 1,
            applied: machine.position().index,
            boot_nonce: u64::from(number),
            seed: 1,
            weigh: command::weight,
        };
        let replica = Replica::new(&config, wal.reader(), hard_state, Arc::new(NoSnapshots))
            .map_err(|error| refused(&error))?;
        let acknowledged = disks.acknowledged.clone();
        let mut process = Self { number, wal, machine, replica, applied: 0, acknowledged };
        process.handle_ready()?;
        process.applied = process.applied_count();
        Ok(process)
    }

    /// Proposes `many` commands at once and processes them.
    pub(crate) fn propose(&mut self, many: usize) -> Result<(), RunError> {
        let mut proposals = (self.applied..self.applied + many)
            .map(|position| {
                let value = format!("process {} position {position}", self.number);
                Proposal {
                    data: write_command_at(position, &value).encode(&Author::Nobody),
                    ticket: value,
                    kind: ProposalKind::Normal,
                }
            })
            .collect();
        self.replica.propose(&mut proposals);
        self.handle_ready()
    }

    /// Flushes the database and releases the WAL up to that position.
    pub(crate) fn flush_and_release_wal(&mut self) -> Result<(), RunError> {
        let store = self.machine.store();
        store.flush().map_err(|error| RunError::Refused(error.to_string()))?;
        let flushed =
            Position::load_flushed(store).expect("the row is whole").expect("something was flushed");
        self.wal.release(flushed.index.0).map_err(|_| RunError::PowerLost)
    }

    /// Checks that the state contains all acknowledged commands, possibly followed by other proposed ones, in order.
    pub(crate) fn check_acknowledged_writes(&self, acknowledged: &[String], note: &str) {
        assert!(
            self.applied >= acknowledged.len(),
            "{note}: {} of {} commands exist",
            self.applied,
            acknowledged.len()
        );
        let mvcc = self.machine.mvcc();
        let all = mvcc.range(&RangeQuery::new(KeyRange::all())).expect("readable").1;
        for pair in all.kvs {
            // The key's revision shows which command wrote it, because commands alternate between v3 and v2.
            let position = usize::try_from(pair.mod_revision.0 - 2).expect("small") * 2;
            let value = String::from_utf8(pair.value.to_vec()).expect("text");
            assert_eq!(pair.key, v3_key_at(position).into_bytes(), "{note}: position {position}");
            assert_eq!(
                position,
                last_write_to_key(position, self.applied),
                "{note}: an older value shows at {position}"
            );
            check_recovered_value(&value, position, acknowledged, note);
        }
        for position in (1..self.applied)
            .step_by(2)
            .filter(|position| *position == last_write_to_key(*position, self.applied))
        {
            let get = v2::Get { path: v2_path_at(position), recursive: false, sorted: false };
            let event = self
                .machine
                .v2()
                .get(&get, Timestamp(0))
                .unwrap_or_else(|refusal| panic!("{note}: {refusal:?}"));
            let value = String::from_utf8(event.node.value.expect("a file").to_vec()).expect("text");
            check_recovered_value(&value, position, acknowledged, note);
        }
    }

    /// Stops the member and returns the acknowledged commands. The database's in-memory data is lost.
    pub(crate) fn stop(self) -> Vec<String> {
        self.acknowledged
    }

    fn handle_ready(&mut self) -> Result<(), RunError> {
        while let Some(output) = self.replica.next_output() {
            let run: Vec<Entry> = output
                .committed
                .iter()
                .map(|entry| Entry {
                    index: entry.index,
                    term: entry.term,
                    data: entry.data.clone(),
                    awaited: vec![0],
                })
                .collect();
            if !run.is_empty() {
                self.machine.apply(&run).expect("applies");
                self.replica.report_applied(self.machine.position().index);
                self.applied = self.applied_count();
                // Commands that were proposed earlier and lost are replaced by the ones acknowledged now.
                let tickets: Vec<String> = output
                    .committed
                    .into_iter()
                    .flat_map(|entry| entry.tickets)
                    .map(|(_, ticket)| ticket)
                    .collect();
                if !tickets.is_empty() {
                    self.acknowledged.truncate(self.applied - tickets.len());
                    while self.acknowledged.len() < self.applied - tickets.len() {
                        // This command was never acknowledged, but has survived. From now on it must be kept.
                        let position = self.acknowledged.len();
                        self.acknowledged.push(self.value_written_at(position).unwrap_or_default());
                    }
                    self.acknowledged.extend(tickets);
                }
            }
            if let Some(append) = output.append {
                let mut batch = Batch::new();
                append.add_to_batch(&mut batch);
                self.wal.append(&mut batch, Durability::Synced).map_err(|_| RunError::PowerLost)?;
                self.replica.report_persisted(append.number);
            }
        }
        Ok(())
    }

    /// Number of commands applied since the cluster was created, according to both keyspaces.
    fn applied_count(&self) -> usize {
        let v3 = usize::try_from(self.machine.mvcc().revision().0 - 1).expect("small");
        let v2 = usize::try_from(self.machine.v2().index() - V2_FIRST_INDEX).expect("small");
        // They alternate, starting with v3. Any other difference is a gap.
        assert!(v3 == v2 || v3 == v2 + 1, "v3 saw {v3} commands and v2 {v2}: they are not a prefix");
        v3 + v2
    }

    fn value_written_at(&self, position: usize) -> Option<String> {
        let value = if position.is_multiple_of(2) {
            let mut query = RangeQuery::new(KeyRange::single(v3_key_at(position)));
            query.at = Some(types::Revision(position as u64 / 2 + 2));
            self.machine.mvcc().range(&query).ok()?.1.kvs.pop()?.value
        } else {
            let get = v2::Get { path: v2_path_at(position), recursive: false, sorted: false };
            let node = self.machine.v2().get(&get, Timestamp(0)).ok()?.node;
            (node.modified_index == position as u64 / 2 + 1 + V2_FIRST_INDEX).then_some(node.value?)?
        };
        String::from_utf8(value.to_vec()).ok()
    }
}

fn open_wal(disks: &DurableState) -> Result<(Wal, HardState), RunError> {
    let identity = Identity { cluster: 1, member: MEMBER.0, salt: 3 };
    let config = wal::Config { background: false, segment_bytes: 4096, ..wal::Config::new(identity) };
    let (mut wal, recovered) =
        Wal::open(Arc::new(disks.wal.clone()), &config).map_err(|error| match error {
            wal::OpenError::Disk(_) => RunError::PowerLost,
            error => RunError::Refused(error.to_string()),
        })?;
    if recovered.last_index >= BOOTSTRAP_INDEX {
        return Ok((wal, recovered.hard_state));
    }
    let hard_state = HardState { term: BOOTSTRAP_TERM, vote: 0, commit: BOOTSTRAP_INDEX };
    wal.reset_to_snapshot(BOOTSTRAP_INDEX, BOOTSTRAP_TERM, Some(hard_state))
        .map_err(|_| RunError::PowerLost)?;
    Ok((wal, hard_state))
}

fn member_record() -> MemberRecord {
    MemberRecord {
        id: MEMBER,
        name: "n".to_owned(),
        peer_urls: vec!["http://127.0.0.1:2380".to_owned()],
        client_urls: Vec::new(),
        learner: false,
    }
}

/// The command at a position: even ones write v3, odd ones v2. A lost value may only reappear at the position where
/// it was proposed.
fn write_command_at(position: usize, value: &str) -> Command {
    let value = Bytes::copy_from_slice(value.as_bytes());
    if position.is_multiple_of(2) {
        Command::Put(Put {
            key: v3_key_at(position),
            value,
            lease: LeaseId::NONE,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        })
    } else {
        let write = Write::Set {
            path: v2_path_at(position),
            value,
            dir: false,
            expiry: Expiry::Never,
            refresh: false,
        };
        Command::V2 { write, now: Timestamp(0) }
    }
}

fn v3_key_at(position: usize) -> Key {
    Key::new(format!("k{}", position / 2 % KEYS).into()).expect("not empty")
}

fn v2_path_at(position: usize) -> Path {
    Path::clean(&format!("/k{}", position / 2 % KEYS))
}

fn check_recovered_value(value: &str, position: usize, acknowledged: &[String], note: &str) {
    assert!(
        value.ends_with(&format!(" position {position}")),
        "{note}: {value:?} was never proposed at {position}"
    );
    // Nothing is known about a command that survived without an acknowledgement and was overwritten before the check.
    if let Some(expected) = acknowledged.get(position).filter(|expected| !expected.is_empty()) {
        assert_eq!(value, expected, "{note}: position {position}");
    }
}

/// The last position below `applied` that writes the same key in the same keyspace.
fn last_write_to_key(position: usize, applied: usize) -> usize {
    let period = 2 * KEYS;
    position + (applied - 1 - position) / period * period
}
