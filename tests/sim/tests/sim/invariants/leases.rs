//! A lease ends either because a client revoked it, or on behalf of a leader that was confirmed in the entry's term.
//! In the second case, its TTL must have passed since it was granted or last renewed, allowing for clock differences.
//!
//! Times are real times: from when the client sent the acknowledged request until a leader proposed the end.

use std::collections::{BTreeMap, BTreeSet};

use command::{Command, Effect, Outcome};
use lease::LeaseRef;
use raft_node::RaftState;
use types::{Index, LeaseId, Term};

use super::{CheckResult, Violation, ensure_invariant};
use crate::network::Micros;

const NAME: &str = "leases";

/// All leases of a run. Ids are not reused.
pub(crate) struct LeaseChecker {
    /// The highest speed of any clock in the run, in percent of the real time.
    rate_percent_max: u64,
    known: BTreeMap<LeaseId, TrackedLease>,
    /// The first proposal to end a lease, by lease and term.
    proposed: BTreeMap<(LeaseId, Term), ExpiryProposal>,
    /// Leases that clients have asked to revoke.
    revoked: BTreeSet<LeaseId>,
}

struct TrackedLease {
    grant_index: Index,
    /// The granted TTL.
    ttl: Micros,
    /// When the latest acknowledged request was sent.
    sent: Option<Micros>,
    /// When its end was proposed (`None` if a client revoked it), and when that was first applied.
    ended: Option<(Option<Micros>, Micros)>,
}

struct ExpiryProposal {
    node: usize,
    confirmed: bool,
    at: Micros,
}

impl Default for LeaseChecker {
    fn default() -> Self {
        Self {
            rate_percent_max: 100,
            known: BTreeMap::new(),
            proposed: BTreeMap::new(),
            revoked: BTreeSet::new(),
        }
    }
}

impl LeaseChecker {
    /// A clock has a new speed.
    pub(crate) fn record_clock_rate(&mut self, rate_percent: u64) {
        self.rate_percent_max = self.rate_percent_max.max(rate_percent);
    }

    /// A client asks to revoke a lease: from now on it may end at any time.
    pub(crate) fn record_revoke(&mut self, id: LeaseId) {
        self.revoked.insert(id);
    }

    /// A member proposes to end expired leases.
    pub(crate) fn record_proposal(
        &mut self,
        node: usize,
        raft_state: &RaftState,
        endings: &[LeaseRef],
        now: Micros,
    ) {
        for lease in endings {
            let confirmed = raft_state.confirmed;
            self.proposed.entry((lease.id, raft_state.term)).or_insert(ExpiryProposal {
                node,
                confirmed,
                at: now,
            });
        }
    }

    /// A proposal of a member was definitely rejected.
    pub(crate) fn record_rejection(&mut self, term: Term, endings: &[LeaseRef]) {
        for lease in endings {
            self.proposed.remove(&(lease.id, term));
        }
    }

    /// An entry of `term` was applied; returns the number of leases that ended with it for the first time.
    pub(crate) fn check_applied_entry(
        &mut self,
        term: u64,
        commands: &[Command],
        outcomes: &[Outcome],
        now: Micros,
    ) -> Result<u64, Violation> {
        let mut ended = 0;
        for (command, outcome) in commands.iter().zip(outcomes) {
            match (command, &outcome.result) {
                (_, Ok(Effect::Granted { id, ttl, born })) => {
                    let time = *ttl as u64 * 1_000_000;
                    let lease = TrackedLease { grant_index: *born, ttl: time, sent: None, ended: None };
                    let known = self.known.entry(*id).or_insert(lease);
                    let born = *born;
                    ensure_invariant(NAME, known.grant_index == born, || {
                        format!("lease {id} was granted again at {born}")
                    })?;
                }
                (Command::RevokeLeases(asked), Ok(Effect::Revoked(leases))) => {
                    // Members identify a lease also by the entry that granted it, clients only by its id.
                    let by_client = asked.iter().any(|lease| lease.born.is_none());
                    for (id, _) in leases {
                        let first = if by_client {
                            self.check_lease_revocation(*id, now)?
                        } else {
                            self.check_lease_expiry(*id, Term(term), now)?
                        };
                        ended += u64::from(first);
                    }
                }
                _ => {}
            }
        }
        Ok(ended)
    }

    /// A grant or renewal that a client sent at `sent` was acknowledged.
    pub(crate) fn check_acknowledged_renewal(&mut self, id: LeaseId, sent: Micros) -> CheckResult {
        let Some(lease) = self.known.get_mut(&id) else {
            return Err(Violation::new(NAME, format!("lease {id} was acknowledged, but is not in the log")));
        };
        lease.sent = lease.sent.max(Some(sent));
        if let Some((_, applied)) = lease.ended {
            ensure_invariant(NAME, sent < applied, || {
                format!("lease {id} ended at {applied} us; a renewal sent at {sent} us was acknowledged")
            })?;
        }
        lease.check_no_early_expiry(id, self.rate_percent_max)
    }

    /// A lease was revoked by a client. Returns whether this is the first member that applies it.
    fn check_lease_revocation(&mut self, id: LeaseId, now: Micros) -> Result<bool, Violation> {
        ensure_invariant(NAME, self.revoked.contains(&id), || format!("no client asked to end lease {id}"))?;
        let Some(lease) = self.known.get_mut(&id) else {
            return Err(Violation::new(NAME, format!("lease {id} ended, but was never granted")));
        };
        let first = lease.ended.is_none();
        lease.ended.get_or_insert((None, now));
        Ok(first)
    }

    /// A lease expired. Returns whether this is the first member that applies it.
    fn check_lease_expiry(&mut self, id: LeaseId, term: Term, now: Micros) -> Result<bool, Violation> {
        let Some(proposed) = self.proposed.get(&(id, term)) else {
            return Err(Violation::new(NAME, format!("lease {id} ended in {term:?} without a proposal")));
        };
        ensure_invariant(NAME, proposed.confirmed, || {
            format!("member {} ended lease {id} in {term:?}, in which it was not the leader", proposed.node)
        })?;
        let at = proposed.at;
        let Some(lease) = self.known.get_mut(&id) else {
            return Err(Violation::new(NAME, format!("lease {id} ended, but was never granted")));
        };
        let first = lease.ended.is_none();
        lease.ended.get_or_insert((Some(at), now));
        lease.check_no_early_expiry(id, self.rate_percent_max)?;
        Ok(first)
    }
}

impl TrackedLease {
    fn check_no_early_expiry(&self, id: LeaseId, rate_percent_max: u64) -> CheckResult {
        // Clocks have a resolution of 1 ms.
        let time = (self.ttl - 1000) * 100 / rate_percent_max;
        let (Some(sent), Some((Some(proposed), _))) = (self.sent, self.ended) else { return Ok(()) };
        ensure_invariant(NAME, proposed >= sent + time, || {
            format!(
                "the end of lease {id} was proposed at {proposed} us; a request sent at {sent} us was acknowledged, \
                 since which it lives for {time} us at least"
            )
        })
    }
}
