//! Leases: clients grant them, attach keys, and keep them alive through any member for a while, or revoke them. Each
//! member runs the real lessor and expirer, in every second seed with checkpoints.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use command::{Checkpoint, Command, Effect, Revocation};
use lease::{Backlog, Expirer, ExpiryCommand, ExpiryObservation, LeaseInfo, LeaseRef, Lessor, RenewalResult};
use raft_node::{Proposal, ProposalKind, WalAppend};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use stdx::ProposalStatus;
use types::{Author, Index, LeaseId, MemberId, Term};

use crate::history::{Request, Response};
use crate::invariants::CheckResult;
use crate::member::{MemberState, node_index};
use crate::network::Micros;
use crate::plan::TICK;
use crate::planted_bugs::PlantedBug;
use crate::random::pick_one;
use crate::world::{SimEvent, World};

/// Tickets from this number on belong to leases or to the expiry of v2 nodes, and are not in the history.
pub(crate) const LEASE_TICKETS: u64 = 1 << 62;
/// Maximum number of leases that clients hold at once.
const HELD_MAX: usize = 4;
/// How long a client waits for a response.
const TIMEOUT: Micros = 60 * TICK;
/// The intervals of checkpoints that seeds choose from. Leases of 1 s and 2 s expire just when one is due.
const CHECKPOINT_INTERVALS_MS: [Option<u64>; 4] = [None, Some(500), None, Some(1000)];

/// A member's lessor, and what the real program's thread `leases` keeps.
#[derive(Default)]
pub(crate) struct LessorState {
    lessor: Lessor,
    backlog: Backlog,
    expirer: Expirer,
    deadline: Duration,
    /// The ticket of the last command, its term, and the leases that it ends.
    in_flight: Option<(u64, Term, Vec<LeaseRef>)>,
    status: ProposalStatus,
    /// The renewals that wait for a confirmation, by ticket.
    queries: BTreeMap<u64, Arc<()>>,
}

impl LessorState {
    pub(crate) fn new(seed: u64) -> Self {
        let interval = CHECKPOINT_INTERVALS_MS[seed as usize % CHECKPOINT_INTERVALS_MS.len()];
        Self { lessor: Lessor::new(interval), ..Self::default() }
    }

    pub(crate) fn on_appended(&mut self, append: &WalAppend, applied: Index) {
        for (index, commands) in append.commands() {
            self.backlog.on_appended(index, command::lease_changes(commands), applied);
        }
    }
}

/// The clients' knowledge of leases.
pub(crate) struct LeaseClients {
    rng: StdRng,
    next_id: i64,
    next_ticket: u64,
    held: Vec<LeaseId>,
    /// The member that a lease's client is connected to, by the last digits of the lease id.
    members: [usize; 4],
    /// Pending grants by operation, with the time when they were sent.
    grants: BTreeMap<u64, Micros>,
    /// Pending renewals by ticket.
    renewals: BTreeMap<u64, (LeaseId, Micros)>,
}

impl LeaseClients {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed ^ 0x1ea5_e000),
            next_id: 1,
            next_ticket: LEASE_TICKETS,
            held: Vec::new(),
            members: [0; 4],
            grants: BTreeMap::new(),
            renewals: BTreeMap::new(),
        }
    }

    pub(crate) fn new_ticket(&mut self) -> u64 {
        self.next_ticket += 1;
        self.next_ticket
    }
}

impl World {
    /// A client grants, renews or revokes a lease.
    pub(crate) fn lease_client_step(&mut self) -> CheckResult {
        if self.clients_stopped {
            self.leasing.renewals.clear();
            return Ok(());
        }
        let delay = self.leasing.rng.random_range(TICK..=4 * TICK);
        self.schedule(delay, SimEvent::Lease);
        let now = self.now;
        self.leasing.grants.retain(|_, sent| *sent + TIMEOUT > now);
        self.leasing.renewals.retain(|_, (_, sent)| *sent + TIMEOUT > now);
        let up: Vec<usize> = (0..self.members.len())
            .filter(|node| {
                let member = &self.members[*node];
                member.process.is_some() && matches!(member.state, MemberState::Active { .. })
            })
            .collect();
        if up.is_empty() {
            return Ok(());
        }
        let node = pick_one(&mut self.leasing.rng, &up);
        if self.leasing.held.len() + self.leasing.grants.len() < HELD_MAX {
            let id = LeaseId(self.leasing.next_id);
            self.leasing.next_id += 1;
            let ttl = self.leasing.rng.random_range(1..=2);
            let operation =
                self.submit_request(node, Request::from_command(&Command::GrantLease { id, ttl }))?;
            self.leasing.grants.insert(operation, now);
            return self.handle_ready(node);
        }
        if self.leasing.held.is_empty() {
            return Ok(());
        }
        let at = self.leasing.rng.random_range(0..self.leasing.held.len());
        if self.leasing.rng.random_bool(0.06) {
            // The client stops renewing it, so that it expires.
            self.leasing.held.remove(at);
            return Ok(());
        }
        if self.leasing.rng.random_bool(0.02) {
            let id = self.leasing.held.remove(at);
            self.checks.leases.record_revoke(id);
            let revocation = Revocation { id, born: None };
            self.submit_request(node, Request::from_command(&Command::RevokeLeases(vec![revocation])))?;
            return self.handle_ready(node);
        }
        let id = self.leasing.held[at];
        // Some leases are renewed just often enough.
        if id.0 % 2 == 0 && self.leasing.rng.random_bool(0.6) {
            return Ok(());
        }
        let ticket = self.leasing.new_ticket();
        self.leasing.renewals.insert(ticket, (id, now));
        let home = id.0 as usize % self.leasing.members.len();
        if self.leasing.rng.random_bool(0.1) || !up.contains(&self.leasing.members[home]) {
            self.leasing.members[home] = node;
        }
        self.forward_renewal(self.leasing.members[home], ticket)
    }

    /// Chooses a lease for a key: usually one that is held, sometimes one that has ended or does not exist yet.
    pub(crate) fn random_lease(&mut self) -> LeaseId {
        let leasing = &mut self.leasing;
        if leasing.held.is_empty() || leasing.rng.random_bool(0.05) {
            return LeaseId(leasing.rng.random_range(1..=leasing.next_id as u64) as i64);
        }
        pick_one(&mut leasing.rng, &leasing.held)
    }

    /// Forwards a renewal to the member's current leader.
    fn forward_renewal(&mut self, node: usize, ticket: u64) -> CheckResult {
        let Some(process) = &self.members[node].process else { return Ok(()) };
        let leader = process.replica.raft_state().leader;
        if leader == MemberId(0) {
            return Ok(());
        }
        let leader = node_index(leader);
        if leader == node {
            return self.handle_lease_renewal(node, ticket);
        }
        let delay = self.leasing.rng.random_range(20..=3 * TICK);
        if self.network.is_connected(node, leader) && self.members.get(leader).is_some() {
            self.schedule(delay, SimEvent::Renew { node: leader, ticket });
        }
        Ok(())
    }

    /// A renewal has arrived at a member.
    pub(crate) fn handle_lease_renewal(&mut self, node: usize, ticket: u64) -> CheckResult {
        let now_ms = self.lease_clock_ms(node);
        let Some(process) = &mut self.members[node].process else { return Ok(()) };
        let Some((id, _)) = self.leasing.renewals.get(&ticket) else { return Ok(()) };
        let LessorState { lessor, queries, .. } = &mut process.lessor_state;
        lessor.renewal_arrived(*id, now_ms);
        queries.insert(ticket, lessor.register_query());
        process.replica.read(&mut vec![ticket]);
        self.handle_ready(node)
    }

    /// After the renewal arrived, the leader was confirmed.
    pub(crate) fn on_leader_confirmed(
        &mut self,
        node: usize,
        ticket: u64,
        leader: (Term, MemberId),
    ) -> CheckResult {
        if let Some(process) = &mut self.members[node].process {
            process.lessor_state.queries.remove(&ticket);
        }
        if leader.1 != self.members[node].id {
            return Ok(());
        }
        let now_ms = self.lease_clock_ms(node);
        self.finish_renewal(node, ticket, leader.0, now_ms)
    }

    fn finish_renewal(&mut self, node: usize, ticket: u64, term: Term, now_ms: u64) -> CheckResult {
        let Some((id, sent)) = self.leasing.renewals.remove(&ticket) else { return Ok(()) };
        let Some(process) = &mut self.members[node].process else { return Ok(()) };
        let LessorState { lessor, backlog, .. } = &mut process.lessor_state;
        let (applied, committed) = (process.machine.position().index, process.replica.raft_state().commit);
        let Some(unapplied) = backlog.changes(&[id], applied, committed) else { return Ok(()) };
        let renewal = if self.planted == Some(PlantedBug::LeaseTimeKept) {
            lessor.renew(id, now_ms)
        } else {
            lessor.renew_confirmed(term, id, unapplied[0], process.machine.leases(), now_ms)
        };
        self.trace.log(self.now, || format!("{node}    renews lease {id}: {renewal:?}"));
        match renewal {
            RenewalResult::Renewed(_) => {
                self.stats.renewed += 1;
                if self.leasing.rng.random_bool(0.2) {
                    // The client stops right after the response.
                    self.leasing.held.retain(|held| *held != id);
                }
                self.checks.leases.check_acknowledged_renewal(id, sent)
            }
            RenewalResult::Missing => {
                self.leasing.held.retain(|held| *held != id);
                Ok(())
            }
            RenewalResult::Pending | RenewalResult::Checkpointed(_) => {
                if let RenewalResult::Checkpointed(LeaseRef { id, born }) = renewal {
                    let data = Command::CheckpointLeases(vec![Checkpoint { id, born, remaining: 0 }])
                        .encode(&Author::Nobody);
                    let (ticket, kind) = (self.leasing.new_ticket(), ProposalKind::UrgentChore(term));
                    process.replica.propose(&mut vec![Proposal { data, ticket, kind }]);
                }
                self.leasing.renewals.insert(ticket, (id, sent));
                self.schedule(2 * TICK, SimEvent::Renew { node, ticket });
                Ok(())
            }
        }
    }

    /// A client received the response to a grant.
    pub(crate) fn on_grant_response(&mut self, operation: u64, answer: &Response) -> CheckResult {
        let Some(sent) = self.leasing.grants.remove(&operation) else { return Ok(()) };
        let Response::Done(outcome) = answer else { return Ok(()) };
        let Ok(Effect::Granted { id, .. }) = outcome.result else { return Ok(()) };
        self.leasing.held.push(id);
        self.checks.leases.check_acknowledged_renewal(id, sent)
    }

    /// Tells a member's lessor the outcomes of applied commands.
    pub(crate) fn notify_lessor(&mut self, node: usize, outcomes: &[command::Outcome]) {
        let now_ms = self.lease_clock_ms(node);
        let Some(process) = &mut self.members[node].process else { return };
        for outcome in outcomes {
            match &outcome.result {
                Ok(Effect::Granted { id, ttl, born }) => {
                    let terms = LeaseInfo { ttl: *ttl, remaining: 0, born: *born, deadline: None };
                    process.lessor_state.lessor.on_lease_granted(*id, &terms, now_ms);
                }
                Ok(Effect::Revoked(leases)) => {
                    for (id, born) in leases {
                        process.lessor_state.lessor.on_lease_revoked(LeaseRef { id: *id, born: *born });
                    }
                }
                Ok(Effect::Checkpointed(checkpoints)) => {
                    for &Checkpoint { id, born, remaining } in checkpoints {
                        let checkpoint = lease::Checkpoint { lease: LeaseRef { id, born }, remaining };
                        process.lessor_state.lessor.on_checkpoint_applied(&checkpoint);
                        self.stats.lease_checkpoints += 1;
                    }
                }
                _ => {}
            }
        }
    }

    /// A lessor's proposal was added to the log (`taken`), or definitely not.
    pub(crate) fn on_expiry_result(&mut self, node: usize, ticket: u64, taken: bool) {
        let Some(process) = &mut self.members[node].process else { return };
        let status = if taken { ProposalStatus::Applied } else { ProposalStatus::Rejected };
        process.v2_expiry.record_outcome(ticket, status);
        let Some((_, term, endings)) =
            process.lessor_state.in_flight.take_if(|(in_flight, ..)| *in_flight == ticket)
        else {
            return;
        };
        process.lessor_state.status = status;
        if !taken {
            self.checks.leases.record_rejection(term, &endings);
        }
    }

    /// Steps a member's expirer if that is due, and proposes its command.
    pub(crate) fn step_expirer(&mut self, node: usize) {
        let ahead_ms = if self.planted == Some(PlantedBug::EndLeaseByWrongClock) { 700 } else { 0 };
        let now = Duration::from_millis(self.lease_clock_ms(node) + ahead_ms);
        let Some(process) = &mut self.members[node].process else { return };
        let (state, raft_state) = (&mut process.lessor_state, process.replica.raft_state());
        if now < state.deadline {
            return;
        }
        state.queries.retain(|ticket, _| self.leasing.renewals.contains_key(ticket));
        if state.in_flight.take_if(|(_, term, _)| *term != raft_state.term).is_some() {
            state.status = ProposalStatus::Unknown;
        }
        let mut seen = ExpiryObservation::default();
        let confirmed_term = raft_state.confirmed.then_some(raft_state.term);
        seen.confirmed_term = match self.planted {
            // It never restarts its counting, so it ignores renewals at other leaders.
            Some(PlantedBug::LeaseTimeKept) => Some(Term(0)),
            // After it has led once, it continues as if it were still the leader.
            Some(PlantedBug::EndLeaseWithoutLead) => confirmed_term.or(state.lessor.term()),
            _ => confirmed_term,
        };
        (seen.last, seen.committed) = (process.replica.status().last, raft_state.commit);
        (seen.applied, seen.proposal) = (process.machine.position().index, state.status);
        let due;
        (due, state.deadline) = state.expirer.step(now, &seen, &mut state.lessor, process.machine.leases());
        let Some(due) = due else { return };
        let kind = match self.planted {
            Some(PlantedBug::EndLeaseWithoutLead) => ProposalKind::Normal,
            Some(PlantedBug::LeaseTimeKept) => ProposalKind::Chore(raft_state.term),
            _ => ProposalKind::Chore(due.term),
        };
        self.checks.leases.record_proposal(node, &raft_state, &due.expired, self.now);
        self.trace.log(self.now, || format!("{node}    proposes {due:?}"));
        let (ticket, data) = (self.leasing.new_ticket(), to_log_command(&due).encode(&Author::Nobody));
        (state.in_flight, state.status) =
            (Some((ticket, raft_state.term, due.expired)), ProposalStatus::Pending);
        process.replica.propose(&mut vec![Proposal { data, ticket, kind }]);
    }

    /// A member's monotonic clock for leases.
    fn lease_clock_ms(&self, node: usize) -> u64 {
        self.members[node].clock.monotonic_time(self.now) / 1000
    }
}

fn to_log_command(due: &ExpiryCommand) -> Command {
    if due.expired.is_empty() {
        let convert = |&lease::Checkpoint { lease: LeaseRef { id, born }, remaining }| Checkpoint {
            id,
            born,
            remaining,
        };
        return Command::CheckpointLeases(due.checkpoints.iter().map(convert).collect());
    }
    Command::RevokeLeases(
        due.expired.iter().map(|lease| Revocation { id: lease.id, born: Some(lease.born) }).collect(),
    )
}
