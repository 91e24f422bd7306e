//! Leases: clients grant them, attach keys, and keep them alive through any member for a while, or revoke them. Each
//! member has a lessor, which ends expired leases while the member leads, like the real program's thread.

use std::collections::BTreeMap;

use command::{Command, Effect, Revocation};
use consensus::{Proposal, ProposalKind};
use lease::{ExpiryBatchLimit, LeaseInfo, LeaseRef, Lessor, RenewalResult};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use types::{Index, LeaseId, MemberId, Term};

use crate::history::{Request, Response};
use crate::invariants::CheckResult;
use crate::member::{MemberState, node_index};
use crate::network::Micros;
use crate::plan::TICK;
use crate::planted_bugs::PlantedBug;
use crate::random::pick_one;
use crate::world::{SimEvent, World};

/// Tickets from this number on belong to leases, and are not in the history.
pub(crate) const LEASE_TICKETS: u64 = 1 << 62;
/// Maximum number of leases that clients hold at once.
const HELD_MAX: usize = 4;
/// How long a client waits for a response.
const TIMEOUT: Micros = 60 * TICK;
const BATCH_LIMIT: ExpiryBatchLimit = ExpiryBatchLimit { leases_max: 2, keys_max: 100 };

/// A member's lessor and its pending proposal.
pub(crate) struct LessorState {
    lessor: Lessor,
    /// The term in which the member was confirmed, and the commit index at that time.
    candidate: Option<(Term, Index)>,
    in_flight: Option<(u64, Term, Vec<LeaseRef>)>,
}

impl LessorState {
    pub(crate) fn new() -> Self {
        Self { lessor: Lessor::new(None), candidate: None, in_flight: None }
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

    fn new_ticket(&mut self) -> u64 {
        self.next_ticket += 1;
        self.next_ticket
    }
}

impl World {
    /// A client grants, renews or revokes a lease.
    pub(crate) fn lease_client_step(&mut self) -> CheckResult {
        if self.clients_stopped {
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
        let Some(process) = &mut self.members[node].process else { return Ok(()) };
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
        if leader.1 != self.members[node].id {
            return Ok(());
        }
        let now_ms = self.lease_clock_ms(node);
        self.finish_renewal(node, ticket, leader.0, now_ms)
    }

    fn finish_renewal(&mut self, node: usize, ticket: u64, term: Term, now_ms: u64) -> CheckResult {
        let Some((id, sent)) = self.leasing.renewals.remove(&ticket) else { return Ok(()) };
        let Some(process) = &mut self.members[node].process else { return Ok(()) };
        let kept = self.planted == Some(PlantedBug::LeaseTimeKept);
        if process.lessor_state.lessor.term() != Some(term) && !kept {
            return Ok(());
        }
        let renewal = process.lessor_state.lessor.renew(id, now_ms);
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
            RenewalResult::Pending | RenewalResult::Checkpointed(_) => Ok(()),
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
                _ => {}
            }
        }
    }

    /// A lessor's proposal was added to the log (`taken`), or definitely not.
    pub(crate) fn on_expiry_result(&mut self, node: usize, ticket: u64, taken: bool) {
        let Some(process) = &mut self.members[node].process else { return };
        let Some((_, term, endings)) =
            process.lessor_state.in_flight.take_if(|(in_flight, ..)| *in_flight == ticket)
        else {
            return;
        };
        if !taken {
            process.lessor_state.lessor.requeue(&endings);
            self.checks.leases.record_rejection(term, &endings);
        }
    }

    /// A member's lessor checks its clock.
    pub(crate) fn tick_lessor(&mut self, node: usize) {
        let (planted, now_ms, now) = (self.planted, self.lease_clock_ms(node), self.now);
        let Some(process) = &mut self.members[node].process else { return };
        let raft_state = process.replica.raft_state();
        let lessor_state = &mut process.lessor_state;
        let led_term = confirmed_leader_term(lessor_state, &raft_state, process.machine.position().index);
        let leads = match planted {
            // It never restarts its counting, so it ignores renewals at other leaders.
            Some(PlantedBug::LeaseTimeKept) => Some(Term(0)),
            // After it has led once, it continues as if it were still the leader.
            Some(PlantedBug::EndLeaseWithoutLead) => led_term.or(lessor_state.lessor.term()),
            _ => led_term,
        };
        let leases = process.machine.leases();
        lessor_state.lessor.tick(now_ms, leads, false, || leases.list());
        let skips_check = planted == Some(PlantedBug::EndLeaseWithoutLead);
        if lessor_state.in_flight.as_ref().is_some_and(|(_, term, _)| *term != raft_state.term) {
            lessor_state.in_flight = None;
        }
        if leads.is_none() || (led_term.is_none() && !skips_check) || lessor_state.in_flight.is_some() {
            return;
        }
        let ahead_ms = if planted == Some(PlantedBug::EndLeaseByWrongClock) { 700 } else { 0 };
        let endings = lessor_state.lessor.take_expired(now_ms + ahead_ms, BATCH_LIMIT, |_| 1);
        if endings.is_empty() {
            return;
        }
        self.checks.leases.record_proposal(node, &raft_state, &endings, now);
        let ticket = self.leasing.new_ticket();
        self.trace.log(now, || format!("{node}    proposes to end {endings:?}"));
        let revocations = endings.iter().map(|lease| Revocation { id: lease.id, born: Some(lease.born) });
        let command = Command::RevokeLeases(revocations.collect());
        let kind = if skips_check { ProposalKind::Normal } else { ProposalKind::Chore(raft_state.term) };
        lessor_state.in_flight = Some((ticket, raft_state.term, endings));
        process.replica.propose(&mut vec![Proposal { data: command.encode(), ticket, kind }]);
    }

    /// A member's monotonic clock for leases.
    fn lease_clock_ms(&self, node: usize) -> u64 {
        self.members[node].clock.monotonic_time(self.now) / 1000
    }
}

/// The term in which the member may end leases, determined as in the real program's thread.
fn confirmed_leader_term(
    lessor_state: &mut LessorState,
    raft_state: &consensus::RaftState,
    applied: Index,
) -> Option<Term> {
    if !raft_state.confirmed {
        lessor_state.candidate = None;
        return None;
    }
    let committed = match lessor_state.candidate {
        Some((term, committed)) if term == raft_state.term => committed,
        _ => raft_state.commit,
    };
    lessor_state.candidate = Some((raft_state.term, committed));
    (applied >= committed).then_some(raft_state.term)
}
