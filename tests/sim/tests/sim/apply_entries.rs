//! How a member handles committed entries: it applies them in batches, reports changes of the membership to its
//! replica, answers tickets, and releases reads whose index has been reached.

use apply::{AppliedBatch, Entry, StateMachine};
use command::{Command, Outcome, decode_commands};
use raft_node::{CommittedEntry, ConfirmedReads, MemberChange};
use rand::RngExt as _;
use stdx::error_chain;
use types::v2::{Expiry, Timestamp, Write};
use types::{Author, DeleteRange, KeyRange, LeaseId, RangeEnd, RangeQuery};

use crate::disk::read_rows;
use crate::history::{Request, Response};
use crate::invariants::state::{self, HASH_EVERY, StateChecker};
use crate::invariants::{CheckResult, Violation};
use crate::leases::LEASE_TICKETS;
use crate::planted_bugs::PlantedBug;
use crate::world::World;

impl World {
    /// Applies the waiting entries, stopping at each index where states are compared.
    pub(crate) fn apply_committed_entries(&mut self, node: usize) -> CheckResult {
        loop {
            let Some(process) = &mut self.members[node].process else { return Ok(()) };
            let many = process.applying.iter().position(|entry| entry.index.0 % HASH_EVERY == 0);
            let many = many.map_or(process.applying.len(), |last| last + 1);
            let mut run: Vec<CommittedEntry<u64>> = process.applying.drain(..many).collect();
            if run.is_empty() {
                process.apply_scheduled = false;
                break;
            }
            self.corrupt_entries(node, &mut run);
            while !run.is_empty() && self.members[node].process.is_some() {
                self.apply_batch(node, &mut run)?;
            }
        }
        self.handle_ready(node)
    }

    /// Applies the first entries of `run`, and removes them.
    fn apply_batch(&mut self, node: usize, run: &mut Vec<CommittedEntry<u64>>) -> CheckResult {
        let member = &mut self.members[node];
        let Some(process) = &mut member.process else { return Ok(()) };
        let entries: Vec<Entry> = run
            .iter()
            .map(|entry| Entry {
                index: entry.index,
                term: entry.term,
                data: entry.data.clone(),
                // Of all commands, so that the outcomes can be compared. Each command has at least one byte.
                awaited: (0..entry.data.len()).collect(),
            })
            .collect();
        let flushes =
            process.writing.iter().all(|append| append.snapshot.is_none()) && self.rng.random_bool(0.15);
        let (position, spill) = (process.machine.position(), flushes.then(|| self.rng.random_range(0..3)));
        let (applied, flushed) =
            crate::spills::with_flush_at_spill(spill, || process.machine.apply(&entries));
        if let Some(rows) = flushed {
            (member.flushed.rows, member.flushed.position) = (rows, position);
            self.stats.flushed_spills += 1;
        }
        let AppliedBatch { outcomes, changes } = applied
            .map_err(|error| Violation::new("apply", format!("member {node}: {}", error_chain(&error))))?;
        process.watches.queue_changes(changes, self.planted);
        for (entry, outcomes) in run.drain(..outcomes.len()).zip(outcomes) {
            self.check_applied_entry(node, &entry, &outcomes)?;
            self.notify_lessor(node, &outcomes);
            for (number, operation) in entry.tickets {
                if operation >= LEASE_TICKETS {
                    self.on_expiry_result(node, operation, true);
                    continue;
                }
                self.acknowledge_write(node, entry.index.0, number, operation, &outcomes)?;
            }
        }
        self.compare_states(node)
    }

    fn check_applied_entry(
        &mut self,
        node: usize,
        entry: &CommittedEntry<u64>,
        outcomes: &[Outcome],
    ) -> CheckResult {
        let index = entry.index.0;
        StateChecker::check_outcomes(&mut self.checks.committed, node, index, outcomes)?;
        if let Some(known) = self.checks.committed.entries().get(&index) {
            self.stats.expired +=
                self.checks.expiry.check_applied_entry(known.term, &known.commands, outcomes)?;
            let leases = &mut self.checks.leases;
            self.stats.leases_ended +=
                leases.check_applied_entry(known.term, &known.commands, outcomes, self.now)?;
        }
        if let Some(change) = entry.change
            && outcomes.first().is_some_and(|outcome| outcome.result.is_ok())
        {
            self.on_member_change_applied(node, index, change)?;
        }
        Ok(())
    }

    /// The state machine has accepted a change of the membership.
    fn on_member_change_applied(&mut self, node: usize, index: u64, change: MemberChange) -> CheckResult {
        self.trace.log(self.now, || format!("{node}    applied {change:?} at {index}"));
        self.checks.membership.check_member_change(index, change)?;
        let ignores = self.planted == Some(PlantedBug::IgnoreChange) && node == 0;
        let id = self.members[node].id;
        let Some(process) = &mut self.members[node].process else { return Ok(()) };
        if ignores {
            return Ok(());
        }
        process.replica.apply_conf_change(change);
        if change == MemberChange::Remove(id) {
            self.members[node].leaving = true;
        }
        self.on_member_added(change);
        Ok(())
    }

    /// Compares states and member lists after a batch.
    fn compare_states(&mut self, node: usize) -> CheckResult {
        let Some(process) = &self.members[node].process else { return Ok(()) };
        let index = process.machine.position().index.0;
        self.checks.state.check_fingerprint(node, &process.machine)?;
        if index % HASH_EVERY == 0 {
            let rows = read_rows(process.db.store())
                .map_err(|error| Violation::new("store", error_chain(&error)))?;
            self.checks.state.check_hash(
                node,
                index,
                state::hash_replicated_state(&process.machine, &rows)?,
            )?;
        }
        // While a snapshot waits for the disk, raft already uses the snapshot's member list.
        if process.writing.iter().all(|append| append.snapshot.is_none()) {
            self.checks.membership.check_replica_members(node, index, &process.replica.status())?;
        }
        Ok(())
    }

    fn acknowledge_write(
        &mut self,
        node: usize,
        index: u64,
        number: usize,
        operation: u64,
        outcomes: &[Outcome],
    ) -> CheckResult {
        let Some(data) = self.history.encoded_command(operation) else { return Ok(()) };
        self.checks.committed.check_command_position(index, number, data)?;
        let outcome = outcomes.get(number).cloned();
        let Some(outcome) = outcome else {
            let what = format!("entry {index} has a ticket for command {number}, which it does not have");
            return Err(Violation::new("committed", what));
        };
        self.trace.log(self.now, || format!("{node}    operation {operation} done at {index}: {outcome:?}"));
        let answer = Response::Done(Box::new(outcome));
        self.on_grant_response(operation, &answer)?;
        self.record_response(operation, answer);
        Ok(())
    }

    /// Answers reads whose index has been reached.
    pub(crate) fn answer_ready_reads(&mut self, node: usize) -> CheckResult {
        let early = self.planted == Some(PlantedBug::ReadBeforeApply);
        let Some(process) = &mut self.members[node].process else { return Ok(()) };
        let applied = process.machine.position().index;
        let ready: Vec<ConfirmedReads<u64>> =
            process.pending_reads.extract_if(.., |read| early || read.index <= applied).collect();
        for ConfirmedReads { leader, tickets, .. } in ready {
            for ticket in tickets {
                if ticket >= LEASE_TICKETS {
                    self.on_leader_confirmed(node, ticket, leader)?;
                } else {
                    self.answer_read(node, ticket)?;
                }
            }
        }
        Ok(())
    }

    /// Answers a read with the member's current state.
    pub(crate) fn answer_read(&mut self, node: usize, operation: u64) -> CheckResult {
        let Some(process) = &self.members[node].process else { return Ok(()) };
        let range = match &self.history.operations[operation as usize].request {
            Request::LinearRead(range) | Request::SerialRead(range) => range.clone(),
            Request::Write { .. } => KeyRange::all(),
        };
        // The v2 index is read first, because the state can only advance between the two.
        let v2_index = process.machine.v2().index();
        let (revision, reply) = process
            .machine
            .mvcc()
            .range(&RangeQuery::new(range))
            .map_err(|error| Violation::new("store", error_chain(&error)))?;
        self.trace.log(self.now, || format!("{node}    read {operation} at revision {revision}"));
        self.stats.reads += 1;
        self.record_response(operation, Response::Read { revision, pairs: reply.kvs, v2_index });
        Ok(())
    }

    /// Planted fault: applies other entries than those committed.
    fn corrupt_entries(&mut self, node: usize, run: &mut [CommittedEntry<u64>]) {
        let clock = self.members[node].clock.wall_time(self.now);
        let skips = self.planted == Some(PlantedBug::SkipEntry) && self.rng.random_bool(0.02);
        if skips && let Some(entry) = run.last_mut() {
            entry.data = bytes::Bytes::new();
            entry.tickets.clear();
        }
        let Some(process) = &self.members[node].process else { return };
        let machine = &process.machine;
        let changes: Box<dyn Fn(Command) -> Vec<Command>> = match self.planted {
            Some(PlantedBug::ApplyByClock) => {
                Box::new(|command| vec![inject_local_clock_expiry(command, clock)])
            }
            Some(PlantedBug::LeaseEndsInParts) => {
                Box::new(|command| inject_non_atomic_revoke(command, machine))
            }
            Some(PlantedBug::PutKeepsLease) => {
                Box::new(|command| vec![inject_stale_lease_attachment(command, machine)])
            }
            _ => return,
        };
        for entry in run {
            let commands = decode_commands(entry.data.clone()).unwrap_or_default();
            let data: Vec<u8> = commands
                .into_iter()
                .flat_map(|authored| changes(authored.command))
                .flat_map(|done| done.encode(&Author::Nobody))
                .collect();
            entry.data = data.into();
        }
    }
}

/// Planted fault: the first key of a lease is deleted before the others.
fn inject_non_atomic_revoke(command: Command, machine: &StateMachine) -> Vec<Command> {
    let Command::RevokeLeases(leases) = &command else { return vec![command] };
    let keys = leases.iter().flat_map(|lease| machine.leases().keys(lease.id)).collect::<Vec<_>>();
    let [first, _, ..] = keys.as_slice() else { return vec![command] };
    let range = KeyRange { start: first.clone(), end: RangeEnd::Single };
    vec![Command::DeleteRange(DeleteRange { range, prev_kv: false }), command]
}

/// Planted fault: a key stays attached to its lease.
fn inject_stale_lease_attachment(command: Command, machine: &StateMachine) -> Command {
    match command {
        Command::Put(mut put) if !put.lease.is_some() => {
            let leased =
                |id: &LeaseId| machine.leases().keys(*id).iter().any(|key| key == put.key.as_bytes());
            put.lease = machine.leases().ids().into_iter().find(leased).unwrap_or(LeaseId::NONE);
            Command::Put(put)
        }
        other => other,
    }
}

/// Planted fault: the TTL is counted from the clock of the member that applies the command.
fn inject_local_clock_expiry(command: Command, clock: Timestamp) -> Command {
    match command {
        Command::V2 { write: Write::Set { path, value, dir, expiry: Expiry::At(at), refresh }, now } => {
            let expiry = Expiry::At(Timestamp(clock.0 + (at.0 - now.0)));
            Command::V2 { write: Write::Set { path, value, dir, expiry, refresh }, now }
        }
        other => other,
    }
}
