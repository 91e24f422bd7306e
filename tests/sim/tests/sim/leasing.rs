//! Leases: clients grant them, attach keys, and keep them alive through any member for a while, or revoke them. Each
//! member has a lessor, which ends expired leases while the member leads, like the real program's thread.

use std::collections::BTreeMap;

use command::{Command, Effect, Revocation};
use consensus::{Kind, Proposal};
use lease::{Ending, Lessor, Portion, Renewal, Terms};
use types::{Index, LeaseId, MemberId, Term};

use crate::chance::Chance;
use crate::history::{Answer, Ask};
use crate::invariants::Verdict;
use crate::member::{Seat, place_of};
use crate::network::Micros;
use crate::plan::TICK;
use crate::planted::Planted;
use crate::world::{Event, World};

/// Tickets from this number on belong to leases, and are not in the history.
pub(crate) const TICKETS: u64 = 1 << 62;
/// Maximum number of leases that clients hold at once.
const HELD_MAX: usize = 4;
/// How long a client waits for a response.
const PATIENCE: Micros = 60 * TICK;
const PORTION: Portion = Portion { leases_max: 2, keys_max: 100 };

/// A member's lessor and its pending proposal.
pub(crate) struct LessorState {
    lessor: Lessor,
    /// The term in which the member was confirmed, and the commit index at that time.
    candidate: Option<(Term, Index)>,
    under_way: Option<(u64, Term, Vec<Ending>)>,
}

impl LessorState {
    pub(crate) fn new() -> Self {
        Self { lessor: Lessor::new(None), candidate: None, under_way: None }
    }
}

/// The clients' knowledge of leases.
pub(crate) struct Leasing {
    chance: Chance,
    next_id: i64,
    next_ticket: u64,
    held: Vec<LeaseId>,
    /// The member that a lease's client is connected to, by the last digits of the lease id.
    homes: [usize; 4],
    /// Pending grants by operation, with the time when they were sent.
    grants: BTreeMap<u64, Micros>,
    /// Pending renewals by ticket.
    renewals: BTreeMap<u64, (LeaseId, Micros)>,
}

impl Leasing {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            chance: Chance::new(seed ^ 0x1ea5_e000),
            next_id: 1,
            next_ticket: TICKETS,
            held: Vec::new(),
            homes: [0; 4],
            grants: BTreeMap::new(),
            renewals: BTreeMap::new(),
        }
    }

    fn ticket(&mut self) -> u64 {
        self.next_ticket += 1;
        self.next_ticket
    }
}

impl World {
    /// A client grants, renews or revokes a lease.
    pub(crate) fn lease(&mut self) -> Verdict {
        if self.quiet {
            return Ok(());
        }
        let delay = self.leasing.chance.between(TICK, 4 * TICK);
        self.after(delay, Event::Lease);
        let now = self.now;
        self.leasing.grants.retain(|_, sent| *sent + PATIENCE > now);
        self.leasing.renewals.retain(|_, (_, sent)| *sent + PATIENCE > now);
        let up: Vec<usize> = (0..self.members.len())
            .filter(|place| {
                let member = &self.members[*place];
                member.life.is_some() && matches!(member.seat, Seat::Taken { .. })
            })
            .collect();
        if up.is_empty() {
            return Ok(());
        }
        let place = *self.leasing.chance.pick(&up);
        if self.leasing.held.len() + self.leasing.grants.len() < HELD_MAX {
            let id = LeaseId(self.leasing.next_id);
            self.leasing.next_id += 1;
            let ttl = self.leasing.chance.between(1, 2) as i64;
            let operation = self.ask(place, Ask::write(&Command::GrantLease { id, ttl }))?;
            self.leasing.grants.insert(operation, now);
            return self.turn(place);
        }
        if self.leasing.held.is_empty() {
            return Ok(());
        }
        let at = self.leasing.chance.place(self.leasing.held.len());
        if self.leasing.chance.happens(60) {
            // The client stops renewing it, so that it expires.
            self.leasing.held.remove(at);
            return Ok(());
        }
        if self.leasing.chance.happens(20) {
            let id = self.leasing.held.remove(at);
            self.checks.leases.let_go(id);
            let revocation = Revocation { id, born: None };
            self.ask(place, Ask::write(&Command::RevokeLeases(vec![revocation])))?;
            return self.turn(place);
        }
        let id = self.leasing.held[at];
        // Some leases are renewed just often enough.
        if id.0 % 2 == 0 && self.leasing.chance.happens(600) {
            return Ok(());
        }
        let ticket = self.leasing.ticket();
        self.leasing.renewals.insert(ticket, (id, now));
        let home = id.0 as usize % self.leasing.homes.len();
        if self.leasing.chance.happens(100) || !up.contains(&self.leasing.homes[home]) {
            self.leasing.homes[home] = place;
        }
        self.carry(self.leasing.homes[home], ticket)
    }

    /// Chooses a lease for a key: usually one that is held, sometimes one that has ended or does not exist yet.
    pub(crate) fn a_lease(&mut self) -> LeaseId {
        let leasing = &mut self.leasing;
        if leasing.held.is_empty() || leasing.chance.happens(50) {
            return LeaseId(leasing.chance.between(1, leasing.next_id as u64) as i64);
        }
        *leasing.chance.pick(&leasing.held)
    }

    /// Forwards a renewal to the member's current leader.
    fn carry(&mut self, place: usize, ticket: u64) -> Verdict {
        let Some(life) = &self.members[place].life else { return Ok(()) };
        let leader = life.replica.standing().leader;
        if leader == MemberId(0) {
            return Ok(());
        }
        let leader = place_of(leader);
        if leader == place {
            return self.renew(place, ticket);
        }
        let delay = self.leasing.chance.between(20, 3 * TICK);
        if self.network.hears(place, leader) && self.members.get(leader).is_some() {
            self.after(delay, Event::Renew { place: leader, ticket });
        }
        Ok(())
    }

    /// A renewal has arrived at a member.
    pub(crate) fn renew(&mut self, place: usize, ticket: u64) -> Verdict {
        let Some(life) = &mut self.members[place].life else { return Ok(()) };
        life.replica.read(&mut vec![ticket]);
        self.turn(place)
    }

    /// After the renewal arrived, the leader was confirmed.
    pub(crate) fn confirmed(&mut self, place: usize, ticket: u64, leader: (Term, MemberId)) -> Verdict {
        if leader.1 != self.members[place].id {
            return Ok(());
        }
        let now_ms = self.lease_ms(place);
        self.renewed(place, ticket, leader.0, now_ms)
    }

    fn renewed(&mut self, place: usize, ticket: u64, term: Term, now_ms: u64) -> Verdict {
        let Some((id, sent)) = self.leasing.renewals.remove(&ticket) else { return Ok(()) };
        let Some(life) = &mut self.members[place].life else { return Ok(()) };
        let kept = self.planted == Some(Planted::LeaseTimeKept);
        if life.lessor_state.lessor.term() != Some(term) && !kept {
            return Ok(());
        }
        let renewal = life.lessor_state.lessor.renew(id, now_ms);
        self.trace.say(self.now, || format!("{place}    renews lease {id}: {renewal:?}"));
        match renewal {
            Renewal::Renewed(_) => {
                self.counts.renewed += 1;
                if self.leasing.chance.happens(200) {
                    // The client stops right after the response.
                    self.leasing.held.retain(|held| *held != id);
                }
                self.checks.leases.acknowledged(id, sent)
            }
            Renewal::Missing => {
                self.leasing.held.retain(|held| *held != id);
                Ok(())
            }
            Renewal::Pending | Renewal::Checkpointed(_) => Ok(()),
        }
    }

    /// A client received the response to a grant.
    pub(crate) fn granted(&mut self, operation: u64, answer: &Answer) -> Verdict {
        let Some(sent) = self.leasing.grants.remove(&operation) else { return Ok(()) };
        let Answer::Done(outcome) = answer else { return Ok(()) };
        let Ok(Effect::Granted { id, .. }) = outcome.result else { return Ok(()) };
        self.leasing.held.push(id);
        self.checks.leases.acknowledged(id, sent)
    }

    /// Tells a member's lessor the outcomes of applied commands.
    pub(crate) fn tell_office(&mut self, place: usize, outcomes: &[command::Outcome]) {
        let now_ms = self.lease_ms(place);
        let Some(life) = &mut self.members[place].life else { return };
        for outcome in outcomes {
            match &outcome.result {
                Ok(Effect::Granted { id, ttl, born }) => {
                    let terms = Terms { ttl: *ttl, remaining: 0, born: *born, deadline: None };
                    life.lessor_state.lessor.granted(*id, &terms, now_ms);
                }
                Ok(Effect::Revoked(leases)) => {
                    for (id, born) in leases {
                        life.lessor_state.lessor.ended(Ending { id: *id, born: *born });
                    }
                }
                _ => {}
            }
        }
    }

    /// A lessor's proposal was added to the log (`taken`), or definitely not.
    pub(crate) fn settled(&mut self, place: usize, ticket: u64, taken: bool) {
        let Some(life) = &mut self.members[place].life else { return };
        let Some((_, term, endings)) =
            life.lessor_state.under_way.take_if(|(under_way, ..)| *under_way == ticket)
        else {
            return;
        };
        if !taken {
            life.lessor_state.lessor.take_back(&endings);
            self.checks.leases.refused(term, &endings);
        }
    }

    /// A member's lessor checks its clock.
    pub(crate) fn lease_round(&mut self, place: usize) {
        let (planted, now_ms, now) = (self.planted, self.lease_ms(place), self.now);
        let Some(life) = &mut self.members[place].life else { return };
        let standing = life.replica.standing();
        let lessor_state = &mut life.lessor_state;
        let reign = reign(lessor_state, &standing, life.machine.position().index);
        let leads = match planted {
            // It never restarts its counting, so it ignores renewals at other leaders.
            Some(Planted::LeaseTimeKept) => Some(Term(0)),
            // After it has led once, it continues as if it were still the leader.
            Some(Planted::EndLeaseWithoutLead) => reign.or(lessor_state.lessor.term()),
            _ => reign,
        };
        let leases = life.machine.leases();
        lessor_state.lessor.round(now_ms, leads, false, || leases.list());
        let anybody = planted == Some(Planted::EndLeaseWithoutLead);
        if lessor_state.under_way.as_ref().is_some_and(|(_, term, _)| *term != standing.term) {
            lessor_state.under_way = None;
        }
        if leads.is_none() || (reign.is_none() && !anybody) || lessor_state.under_way.is_some() {
            return;
        }
        let ahead_ms = if planted == Some(Planted::EndLeaseByWrongClock) { 700 } else { 0 };
        let endings = lessor_state.lessor.due(now_ms + ahead_ms, PORTION, |_| 1);
        if endings.is_empty() {
            return;
        }
        self.checks.leases.proposes(place, &standing, &endings, now);
        let ticket = self.leasing.ticket();
        self.trace.say(now, || format!("{place}    proposes to end {endings:?}"));
        let revocations = endings.iter().map(|lease| Revocation { id: lease.id, born: Some(lease.born) });
        let command = Command::RevokeLeases(revocations.collect());
        let kind = if anybody { Kind::Normal } else { Kind::Chore(standing.term) };
        lessor_state.under_way = Some((ticket, standing.term, endings));
        life.replica.propose(&mut vec![Proposal { data: command.encode(), ticket, kind }]);
    }

    /// A member's monotonic clock for leases.
    fn lease_ms(&self, place: usize) -> u64 {
        self.members[place].clock.steady(self.now) / 1000
    }
}

/// The term in which the member may end leases, determined as in the real program's thread.
fn reign(lessor_state: &mut LessorState, standing: &consensus::RaftState, applied: Index) -> Option<Term> {
    if !standing.confirmed {
        lessor_state.candidate = None;
        return None;
    }
    let committed = match lessor_state.candidate {
        Some((term, committed)) if term == standing.term => committed,
        _ => standing.commit,
    };
    lessor_state.candidate = Some((standing.term, committed));
    (applied >= committed).then_some(standing.term)
}
