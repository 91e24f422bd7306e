//! The ends of the other voters' logs, as they have reported them when they connected.
//!
//! Raft lets any majority elect a leader, which is safe only if no disk was set back to an earlier state. Preferring the best
//! log among all that are connected keeps the acknowledged writes even then. It also saves the wait for an election timeout
//! when all members have restarted.
//!
//! INVARIANT: a report delays an election only while its sender is connected, and for a limited time.

use std::collections::BTreeMap;

use types::{Index, MemberId, Term};

use crate::replica::Replica;

/// A member with a better log that has not won after this many election timeouts is passed over.
const PREFERENCE_ELECTIONS: u64 = 3;
/// The pause before an early election, in which the streams in the other direction are opened. One that opens later
/// brings another report, and with it another attempt.
const EARLY_ELECTION_TICKS: u64 = 2;

/// The reports since this member last heard from a leader.
#[derive(Default)]
pub(crate) struct PeerLogs {
    /// The last entry of each voter, and the tick until which that counts.
    reports: BTreeMap<MemberId, ((Term, Index), u64)>,
    /// The tick of an early election.
    campaign_at: Option<u64>,
}

impl PeerLogs {
    pub(crate) fn forget(&mut self, member: MemberId) {
        self.reports.remove(&member);
    }
}

impl<W, R> Replica<W, R> {
    /// `member` has connected, and its log ends with the entry `last`.
    pub fn report_peer_log(&mut self, member: MemberId, last: (Term, Index)) {
        if self.is_leader() || !self.voters.contains(&member) {
            return;
        }
        self.peer_logs.reports.insert(member, (last, self.now + PREFERENCE_ELECTIONS * self.election_ticks));
        let own = (self.last_entry(), self.id);
        let is_behind = |voter: &MemberId| {
            self.peer_logs.reports.get(voter).is_some_and(|(last, _)| (*last, *voter) < own)
        };
        let is_best = self.voters.iter().filter(|voter| **voter != self.id).all(is_behind);
        self.peer_logs.campaign_at = is_best.then_some(self.now + EARLY_ELECTION_TICKS);
    }

    /// Whether a connected voter has a better log than one that ends with `last`.
    pub(crate) fn knows_better_log(&self, last: (Term, Index)) -> bool {
        self.peer_logs.reports.values().any(|(theirs, until)| *theirs > last && self.now < *until)
    }

    /// Whether all voters are there, nobody leads, and this one has the best log. It is true only once.
    pub(crate) fn take_early_election(&mut self) -> bool {
        let (now, raft) = (self.now, &self.node.raft);
        self.peer_logs.campaign_at.take_if(|at| *at <= now).is_some()
            && raft.leader_id == raft::INVALID_ID
            && raft.state != raft::StateRole::Candidate
    }

    pub(crate) fn last_entry(&self) -> (Term, Index) {
        let log = &self.node.raft.raft_log;
        // While a snapshot replaces the log, the term may be unknown.
        (Term(log.term(log.last_index()).unwrap_or_default()), Index(log.last_index()))
    }
}
