//! Clients. Each sends one request at a time to any member, and gives up if no response arrives.
//!
//! INVARIANT: no two writes have the same bytes, so that each can be found in the log.

use std::collections::BTreeMap;

use bytes::Bytes;
use command::{Command, Outcome};
use raft_node::{Proposal, ProposalKind, Role};
use rand::RngExt as _;
use types::v2::{self, Expiry, Path, Timestamp};
use types::{
    Compare, CompareResult, CompareTarget, DeleteRange, Key, KeyRange, LeaseId, Put, RangeEnd, RangeQuery,
    Txn, TxnOp,
};

use crate::history::{Request, Response};
use crate::invariants::CheckResult;
use crate::member::MemberState;
use crate::plan::TICK;
use crate::planted_bugs::PlantedBug;
use crate::random::{pick_one, weighted_index};
use crate::world::{SimEvent, World};

/// Maximum number of keys that one transaction writes.
const KEYS_MAX: u64 = 5;

/// The state of a client.
#[derive(Default)]
pub(crate) struct Client {
    pending: Option<u64>,
    member: usize,
    // The latest revision of each key that it has received.
    revisions: BTreeMap<Vec<u8>, u64>,
}

impl World {
    /// A client sends a request.
    pub(crate) fn client_step(&mut self, client: usize) -> CheckResult {
        if self.clients_stopped || self.clients[client].pending.is_some() {
            return Ok(());
        }
        let Some(node) = self.pick_client_member(client) else {
            let delay = self.rng.random_range(1..=5 * TICK);
            self.schedule(delay, SimEvent::ClientStep(client));
            return Ok(());
        };
        let request = self.random_request(client, node);
        let operation = self.submit_request(node, request)?;
        if self.history.is_answered(operation) {
            let delay = self.rng.random_range(1..=self.plan.think_time);
            self.schedule(delay, SimEvent::ClientStep(client));
            return Ok(());
        }
        self.clients[client].pending = Some(operation);
        let timeout = self.rng.random_range(5..=60) * TICK;
        self.schedule(timeout, SimEvent::Timeout { client, operation });
        self.handle_ready(node)
    }

    /// Chooses a member that accepts calls, usually the client's own.
    fn pick_client_member(&mut self, client: usize) -> Option<usize> {
        let is_up = |node: &usize| {
            self.members[*node].process.is_some()
                && matches!(self.members[*node].state, MemberState::Active { .. })
        };
        let up: Vec<usize> = (0..self.members.len()).filter(is_up).collect();
        if up.is_empty() {
            return None;
        }
        if self.rng.random_bool(0.2) || !up.contains(&self.clients[client].member) {
            self.clients[client].member = pick_one(&mut self.rng, &up);
        }
        Some(self.clients[client].member)
    }

    /// Sends a request to a member, and returns the operation's number.
    pub(crate) fn submit_request(
        &mut self,
        node: usize,
        request: Request,
    ) -> Result<u64, crate::invariants::Violation> {
        let process = self.members[node].process.as_ref().map_or(0, |process| process.number);
        let operation = self.history.begin_operation(node, process, request.clone());
        self.trace.log(self.now, || {
            format!("{node}    operation {operation} asked: {}", describe_request(&request))
        });
        let planted = self.planted;
        let Some(process) = &mut self.members[node].process else { return Ok(operation) };
        match request {
            Request::Write { data } => {
                let proposal = |ticket| Proposal { data: data.clone(), ticket, kind: ProposalKind::Normal };
                let mut proposals = vec![proposal(operation)];
                if planted == Some(PlantedBug::ProposeTwice) && operation.is_multiple_of(16) {
                    proposals.push(proposal(u64::MAX));
                }
                process.replica.propose(&mut proposals);
                if planted == Some(PlantedBug::AnswerBeforeCommit) {
                    let revision = process.machine.mvcc().revision().next();
                    let result = Ok(command::Effect::Put(types::PutReply::default()));
                    self.record_response(
                        operation,
                        Response::Done(Box::new(Outcome { revision, result, lacks_rows: false })),
                    );
                }
            }
            Request::LinearRead(_) => {
                let leads = process.replica.raft_state().role == Role::Leader;
                let at_once = planted == Some(PlantedBug::ReadWithoutIndex)
                    || (planted == Some(PlantedBug::ReadAsLeader) && leads);
                if at_once {
                    self.answer_read(node, operation)?;
                } else {
                    process.replica.read(&mut vec![operation]);
                }
            }
            Request::SerialRead(_) => self.answer_read(node, operation)?,
        }
        Ok(operation)
    }

    /// Records the response of an operation. Its client, if it still waits, continues with the next one.
    pub(crate) fn record_response(&mut self, operation: u64, answer: Response) {
        let pairs = match &answer {
            Response::Read { pairs, .. } => pairs.clone(),
            Response::Done(_) | Response::Refused => Vec::new(),
        };
        if !self.history.end_operation(operation, answer) {
            return;
        }
        self.stats.answered += 1;
        let Some(client) = self.clients.iter().position(|client| client.pending == Some(operation)) else {
            return;
        };
        let known = &mut self.clients[client];
        known.pending = None;
        for pair in pairs {
            known.revisions.insert(pair.key.to_vec(), pair.mod_revision.0);
        }
        let delay = self.rng.random_range(1..=self.plan.think_time);
        self.schedule(delay, SimEvent::ClientStep(client));
    }

    /// The client stops waiting.
    pub(crate) fn time_out_operation(&mut self, client: usize, operation: u64) {
        if self.history.time_out_operation(operation) {
            self.stats.unknown += 1;
        }
        if self.clients[client].pending == Some(operation) {
            self.clients[client].pending = None;
            let delay = self.rng.random_range(1..=self.plan.think_time);
            self.schedule(delay, SimEvent::ClientStep(client));
        }
    }

    /// Chooses a random request.
    fn random_request(&mut self, client: usize, node: usize) -> Request {
        let number = self.history.next_id();
        let key = self.random_key();
        match weighted_index(&mut self.rng, &[30, 6, 10, 12, 22, 10, 12, 4, 3]) {
            0 => Request::from_command(&Command::Put(self.with_random_lease(unique_put(&key, number)))),
            1 => Request::from_command(&Command::DeleteRange(unique_delete(&key, number))),
            2 => Request::from_command(&Command::Txn(self.random_txn(number))),
            3 => {
                let seen = self.clients[client].revisions.get(key.as_bytes()).copied().unwrap_or_default();
                Request::from_command(&compare_and_swap(&key, seen, number))
            }
            4 => Request::LinearRead(self.random_range(&key)),
            5 => Request::SerialRead(self.random_range(&key)),
            kind => self.random_v2_request(node, number, kind),
        }
    }

    /// A transaction with several keys. It may not write the same key twice. The first operation is a put, which
    /// makes its bytes unique.
    fn random_txn(&mut self, number: u64) -> Txn {
        let first = self.rng.random_range(0..self.plan.keys);
        let many = self.rng.random_range(2..=KEYS_MAX).min(self.plan.keys);
        let mut ops = Vec::new();
        for at in 0..many {
            let key = format!("k{}", (first + at) % self.plan.keys);
            let op = if at > 0 && self.rng.random_bool(0.3) {
                TxnOp::Delete(unique_delete(&key, number))
            } else {
                let mut put = self.with_random_lease(unique_put(&key, number));
                if at > 0 && self.rng.random_bool(0.06) {
                    (put.ignore_value, put.value) = (true, Bytes::new());
                }
                TxnOp::Put(put)
            };
            ops.push(op);
        }
        Txn { success: ops, ..Txn::default() }
    }

    /// A put that attaches its key to a lease, keeps the lease, or detaches the key.
    fn with_random_lease(&mut self, mut put: Put) -> Put {
        if self.rng.random_bool(0.06) {
            put.ignore_lease = true;
        } else if self.rng.random_bool(0.5) {
            put.lease = self.random_lease();
        }
        put
    }

    fn random_key(&mut self) -> String {
        format!("k{}", self.rng.random_range(0..self.plan.keys))
    }

    fn random_range(&mut self, key: &str) -> KeyRange {
        if self.rng.random_bool(0.5) { KeyRange::all() } else { KeyRange::single(new_key(key)) }
    }

    fn random_v2_request(&mut self, node: usize, number: u64, kind: usize) -> Request {
        let now = self.members[node].clock.wall_time(self.now);
        // The last digits make a delete unique.
        let now = Timestamp(now.0 - now.0 % 1_000_000 + number as i64);
        let path = Path::clean(&format!("/n{}", self.rng.random_range(0..self.plan.keys)));
        let value = unique_value(number);
        let write = match kind {
            6 => {
                let expiry = if self.rng.random_bool(0.6) {
                    Expiry::At(Timestamp(now.0 + self.rng.random_range(20..=2000) * 1_000_000))
                } else {
                    Expiry::Never
                };
                v2::Write::Set { path, value, dir: false, expiry, refresh: false }
            }
            7 => v2::Write::Create { path, value, dir: false, expiry: Expiry::Never, in_order: false },
            _ => v2::Write::Delete { path, dir: false, recursive: false },
        };
        Request::from_command(&Command::V2 { write, now })
    }
}

/// A put with a unique value.
pub(crate) fn unique_put_command(key: &str, number: u64) -> Command {
    Command::Put(unique_put(key, number))
}

fn unique_put(key: &str, number: u64) -> Put {
    Put {
        key: new_key(key),
        value: unique_value(number),
        lease: LeaseId::NONE,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }
}

fn put_op(key: &str, number: u64) -> TxnOp {
    TxnOp::Put(unique_put(key, number))
}

fn new_key(key: &str) -> Key {
    Key::new(Bytes::copy_from_slice(key.as_bytes())).expect("the key is not empty")
}

fn unique_value(number: u64) -> Bytes {
    Bytes::from(format!("op {number}"))
}

/// The end of the range makes the delete unique. Only `key` itself lies within the range.
fn unique_delete(key: &str, number: u64) -> DeleteRange {
    let end = RangeEnd::Before(Bytes::from(format!("{key}\0{number}")));
    DeleteRange { range: KeyRange { start: Bytes::copy_from_slice(key.as_bytes()), end }, prev_kv: false }
}

fn compare_and_swap(key: &str, seen: u64, number: u64) -> Command {
    let range = KeyRange::single(new_key(key));
    let target = CompareTarget::Mod(seen as i64);
    let compare = vec![Compare { range: range.clone(), result: CompareResult::Equal, target }];
    let failure = vec![TxnOp::Range(RangeQuery::new(range))];
    Command::Txn(Txn { compare, success: vec![put_op(key, number)], failure })
}

fn describe_request(request: &Request) -> String {
    match request {
        Request::Write { data } => match command::decode_commands(data.clone()) {
            Ok(commands) => format!("{:?}", commands.iter().map(|one| &one.command).collect::<Vec<_>>()),
            Err(error) => error.to_string(),
        },
        Request::LinearRead(range) => format!("read {range:?}"),
        Request::SerialRead(range) => format!("serializable read {range:?}"),
    }
}
