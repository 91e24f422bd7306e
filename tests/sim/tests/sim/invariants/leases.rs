//! A lease ends either because a client revoked it, or on behalf of a leader that was confirmed in the entry's term.
//! In the second case, its TTL must have passed since it was granted or last renewed, allowing for clock differences.
//!
//! Times are real times: from when the client sent the acknowledged request until a leader proposed the end.

use std::collections::{BTreeMap, BTreeSet};

use command::{Command, Effect, Outcome};
use consensus::RaftState;
use lease::Ending;
use types::{Index, LeaseId, Term};

use super::{Verdict, Violation, require};
use crate::network::Micros;

const NAME: &str = "leases";

/// All leases of a run. Ids are not reused.
pub(crate) struct Leases {
    /// The highest speed of any clock in the run, in percent of the real time.
    rate_percent_max: u64,
    known: BTreeMap<LeaseId, Lease>,
    /// The first proposal to end a lease, by lease and term.
    proposed: BTreeMap<(LeaseId, Term), Proposed>,
    /// Leases that clients have asked to revoke.
    let_go: BTreeSet<LeaseId>,
}

struct Lease {
    born: Index,
    /// The granted TTL.
    time: Micros,
    /// When the latest acknowledged request was sent.
    sent: Option<Micros>,
    /// When its end was proposed (`None` if a client revoked it), and when that was first applied.
    ended: Option<(Option<Micros>, Micros)>,
}

struct Proposed {
    place: usize,
    confirmed: bool,
    at: Micros,
}

impl Default for Leases {
    fn default() -> Self {
        Self {
            rate_percent_max: 100,
            known: BTreeMap::new(),
            proposed: BTreeMap::new(),
            let_go: BTreeSet::new(),
        }
    }
}

impl Leases {
    /// A clock has a new speed.
    pub(crate) fn clock_goes(&mut self, rate_percent: u64) {
        self.rate_percent_max = self.rate_percent_max.max(rate_percent);
    }

    /// A client asks to revoke a lease: from now on it may end at any time.
    pub(crate) fn let_go(&mut self, id: LeaseId) {
        self.let_go.insert(id);
    }

    /// A member proposes to end expired leases.
    pub(crate) fn proposes(&mut self, place: usize, standing: &RaftState, endings: &[Ending], now: Micros) {
        for lease in endings {
            let confirmed = standing.confirmed;
            self.proposed.entry((lease.id, standing.term)).or_insert(Proposed { place, confirmed, at: now });
        }
    }

    /// A proposal of a member was definitely rejected.
    pub(crate) fn refused(&mut self, term: Term, endings: &[Ending]) {
        for lease in endings {
            self.proposed.remove(&(lease.id, term));
        }
    }

    /// An entry of `term` was applied; returns the number of leases that ended with it for the first time.
    pub(crate) fn applied(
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
                    let lease = Lease { born: *born, time, sent: None, ended: None };
                    let known = self.known.entry(*id).or_insert(lease);
                    let born = *born;
                    require(NAME, known.born == born, || format!("lease {id} was granted again at {born}"))?;
                }
                (Command::RevokeLeases(asked), Ok(Effect::Revoked(leases))) => {
                    // Members identify a lease also by the entry that granted it, clients only by its id.
                    let by_client = asked.iter().any(|lease| lease.born.is_none());
                    for (id, _) in leases {
                        let first = if by_client {
                            self.is_let_go(*id, now)?
                        } else {
                            self.ends(*id, Term(term), now)?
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
    pub(crate) fn acknowledged(&mut self, id: LeaseId, sent: Micros) -> Verdict {
        let Some(lease) = self.known.get_mut(&id) else {
            return Err(Violation::new(NAME, format!("lease {id} was acknowledged, but is not in the log")));
        };
        lease.sent = lease.sent.max(Some(sent));
        if let Some((_, applied)) = lease.ended {
            require(NAME, sent < applied, || {
                format!("lease {id} ended at {applied} us; a renewal sent at {sent} us was acknowledged")
            })?;
        }
        lease.check(id, self.rate_percent_max)
    }

    /// A lease was revoked by a client. Returns whether this is the first member that applies it.
    fn is_let_go(&mut self, id: LeaseId, now: Micros) -> Result<bool, Violation> {
        require(NAME, self.let_go.contains(&id), || format!("no client asked to end lease {id}"))?;
        let Some(lease) = self.known.get_mut(&id) else {
            return Err(Violation::new(NAME, format!("lease {id} ended, but was never granted")));
        };
        let first = lease.ended.is_none();
        lease.ended.get_or_insert((None, now));
        Ok(first)
    }

    /// A lease expired. Returns whether this is the first member that applies it.
    fn ends(&mut self, id: LeaseId, term: Term, now: Micros) -> Result<bool, Violation> {
        let Some(proposed) = self.proposed.get(&(id, term)) else {
            return Err(Violation::new(NAME, format!("lease {id} ended in {term:?} without a proposal")));
        };
        require(NAME, proposed.confirmed, || {
            format!("member {} ended lease {id} in {term:?}, in which it was not the leader", proposed.place)
        })?;
        let at = proposed.at;
        let Some(lease) = self.known.get_mut(&id) else {
            return Err(Violation::new(NAME, format!("lease {id} ended, but was never granted")));
        };
        let first = lease.ended.is_none();
        lease.ended.get_or_insert((Some(at), now));
        lease.check(id, self.rate_percent_max)?;
        Ok(first)
    }
}

impl Lease {
    fn check(&self, id: LeaseId, rate_percent_max: u64) -> Verdict {
        // Clocks have a resolution of 1 ms.
        let time = (self.time - 1000) * 100 / rate_percent_max;
        let (Some(sent), Some((Some(proposed), _))) = (self.sent, self.ended) else { return Ok(()) };
        require(NAME, proposed >= sent + time, || {
            format!(
                "the end of lease {id} was proposed at {proposed} us; a request sent at {sent} us was acknowledged, \
                 since which it lives for {time} us at least"
            )
        })
    }
}
