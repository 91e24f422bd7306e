//! How proposals get into the log: the leader combines many into one entry; followers forward them to the leader.

use std::collections::VecDeque;

use bytes::Bytes;
use raft::StateRole;
use types::{MemberId, Term};

use crate::entry_context;
use crate::entry_context::ForwardedProposalRange;
use crate::message::{Envelope, ForwardedProposals, MessageBody, ProposalRefusal, to_member_change};
use crate::proposal::{MemberChange, Proposal, ProposalKind, ProposeError};
use crate::replica::Replica;
use crate::replica::proposal_queue::{EntryBuilder, PendingProposal, Proposer, forward_rejection_messages};

/// The maximum size of an entry with several proposals, and of its effect, so that a large batch blocks neither the log
/// nor the state machine.
const ENTRY_BYTES_MAX: usize = 1 << 20;
/// A learner can be promoted when it has this percentage of the leader's log, as in etcd, and is less than an election
/// timeout behind.
const CAUGHT_UP_PERCENT: u128 = 90;
/// The maximum size of a message with forwarded proposals.
const FORWARD_BYTES_MAX: usize = 1 << 20;
/// The number of entries (leader) or forwarded messages (follower) in flight from which on proposals are collected.
const IN_FLIGHT_MAX: usize = 2;
/// Collected proposals are processed when they have reached this size in bytes.
const BATCH_BYTES_MAX: usize = 64 << 10;

impl<W, R> Replica<W, R> {
    /// Adds proposals to the log, many per entry, or forwards them to the leader. Without a leader, or during a
    /// leadership transfer, they are queued. The caller limits the number of its proposals in flight.
    pub fn propose(&mut self, proposals: &mut Vec<Proposal<W>>) {
        for proposal in proposals.drain(..) {
            match proposal.kind {
                ProposalKind::UrgentChore(term) => self.propose_urgent(proposal, term),
                _ => self.queue.push_local(proposal, self.now),
            }
        }
        self.flush_proposals();
    }

    fn propose_urgent(&mut self, proposal: Proposal<W>, term: Term) {
        let Proposal { data, ticket, kind } = proposal;
        let proposer = Proposer::Local(ticket);
        if !self.is_leader() || term.0 != self.node.raft.term || self.node.raft.lead_transferee.is_some() {
            self.refuse_proposal(proposer, ProposeError::NotLeader);
        } else if self.fits_uncommitted_limit(data.len()) {
            let mut entry = EntryBuilder::default();
            entry.push(PendingProposal { data, kind, proposer, since: self.now }, 0);
            self.propose_entry(entry);
        } else {
            self.refuse_proposal(proposer, ProposeError::NoRoom);
        }
    }

    /// Sets the test for proposals whose callers have left. They are dropped unless they are in the log or forwarded.
    pub fn set_cancellation_predicate(&mut self, is_abandoned: fn(&W) -> bool) {
        self.queue.is_abandoned = is_abandoned;
    }

    /// Sets the function with which the leader brings the times in a proposal up to date, at the moment when it enters the log.
    pub fn set_restamp(&mut self, restamp: impl Fn(Bytes) -> Bytes + Send + 'static) {
        self.restamp = Box::new(restamp);
    }

    /// Processes queued proposals as soon as there is a leader.
    pub(crate) fn flush_proposals(&mut self) {
        if self.queue.first_pending().is_none() {
            return;
        }
        if self.is_leader() {
            if self.node.raft.lead_transferee.is_none() && self.can_propose_next() {
                self.propose_pending();
            }
            return;
        }
        self.refuse_leader_only_proposals();
        if self.leader() != MemberId(0) && self.node.raft.state == StateRole::Follower {
            self.forward_pending_proposals();
        }
    }

    // Checks only the first proposal, so that a busy leader does not go through the whole queue each time. The others may
    // commit and apply faster than this member applies, so that its own clients' limits do not protect its memory.
    fn can_propose_next(&self) -> bool {
        let fits =
            self.queue.first_pending().is_some_and(|pending| self.fits_uncommitted_limit(pending.data.len()));
        fits && !self.backpressure.is_apply_lagging()
    }

    fn fits_uncommitted_limit(&self, bytes: usize) -> bool {
        let uncommitted = self.node.raft.uncommitted_size();
        uncommitted == 0 || uncommitted + bytes <= self.backpressure.plan.uncommitted_entries
    }

    fn propose_pending(&mut self) {
        let mut entry = EntryBuilder::default();
        let mut deferred = VecDeque::new();
        for pending in self.queue.take_pending() {
            match pending.kind {
                ProposalKind::Chore(term) if term.0 != self.node.raft.term => {
                    self.refuse_proposal(pending.proposer, ProposeError::NotLeader);
                }
                ProposalKind::Change(change) => {
                    self.propose_entry(std::mem::take(&mut entry));
                    deferred.extend(self.propose_conf_change(pending, change));
                }
                ProposalKind::Normal | ProposalKind::Chore(_) | ProposalKind::UrgentChore(_) => {
                    let weight = (self.weigh)(&pending.data);
                    if !entry.is_empty() && entry.weight.saturating_add(weight) > ENTRY_BYTES_MAX {
                        self.propose_entry(std::mem::take(&mut entry));
                    }
                    if deferred.is_empty() && self.fits_uncommitted_limit(entry.bytes + pending.data.len()) {
                        entry.push(PendingProposal { data: (self.restamp)(pending.data), ..pending }, weight);
                    } else {
                        deferred.push_back(pending);
                    }
                }
            }
        }
        self.propose_entry(entry);
        for pending in deferred {
            self.queue.push_back(pending);
        }
    }

    fn propose_entry(&mut self, entry: EntryBuilder<W>) {
        if entry.is_empty() {
            return;
        }
        let before = self.node.raft.raft_log.last_index();
        let proposed = self.node.propose(entry_context::encode(&entry.runs), entry.entry_data());
        let index = self.node.raft.raft_log.last_index();
        if proposed.is_ok() && index == before + 1 {
            self.queue.track_uncommitted_entry(index, self.node.raft.term, entry.tickets);
        } else {
            // raft rejects it only if the leader is overloaded or is stepping down. The data is not in the log.
            tracing::warn!(error = proposed.err().map(|error| error.to_string()), "raft refused a proposal");
            self.outbox.extend(forward_rejection_messages(self.id, &entry.runs, ProposeError::NoRoom));
            for (_, ticket) in entry.tickets {
                self.refuse_proposal(Proposer::Local(ticket), ProposeError::NoRoom);
            }
        }
    }

    /// Proposes a membership change, or returns it to be queued.
    fn propose_conf_change(
        &mut self,
        pending: PendingProposal<W>,
        change: MemberChange,
    ) -> Option<PendingProposal<W>> {
        if self.node.raft.has_pending_conf() {
            // A committed change only has to be applied here. The caller may know it already, from a faster member.
            let is_committed = self.node.raft.pending_conf_index <= self.node.raft.raft_log.committed;
            // A new leader does not know whether a change in its log is still pending. This resolves itself.
            if is_committed || self.change_term != self.node.raft.term {
                return Some(pending);
            }
            self.refuse_proposal(pending.proposer, ProposeError::ChangePending);
            return None;
        }
        if let MemberChange::Promote(learner) = change
            && !self.has_caught_up(learner)
        {
            self.refuse_proposal(pending.proposer, ProposeError::NotCaughtUp);
            return None;
        }
        let run = match &pending.proposer {
            Proposer::Local(_) => None,
            Proposer::Remote { origin, nonce, sequence } => Some(ForwardedProposalRange {
                origin: *origin,
                nonce: *nonce,
                first: *sequence,
                position: 0,
                count: 1,
            }),
        };
        let (context, raft_change) = entry_context::encode_conf_change(&pending.data, change, run);
        let before = self.node.raft.raft_log.last_index();
        let proposed = self.node.propose_conf_change(context, raft_change);
        let index = self.node.raft.raft_log.last_index();
        if proposed.is_err() || index != before + 1 {
            self.refuse_proposal(pending.proposer, ProposeError::NoRoom);
            return None;
        }
        self.change_term = self.node.raft.term;
        if let Proposer::Local(ticket) = pending.proposer {
            self.queue.track_uncommitted_entry(index, self.node.raft.term, vec![(0, ticket)]);
        }
        None
    }

    // Whether the learner could vote without delaying others. If it is not a learner, the state machine decides.
    fn has_caught_up(&self, learner: MemberId) -> bool {
        let last = self.node.raft.raft_log.last_index();
        // Also correct for small numbers: 9 of 10 is enough.
        let has_most = |matched: u64| u128::from(matched) * 100 >= u128::from(last) * CAUGHT_UP_PERCENT;
        !self.learners.contains(&learner)
            || self.node.raft.prs().get(learner.0).is_some_and(|progress| has_most(progress.matched))
                && self.learner_lags.is_current_since(learner, self.now.saturating_sub(self.election_ticks))
    }

    /// Called if this member is not the leader. Refuses internal tasks. Drops proposals that others forwarded, because
    /// the term for which they were sent is over; the other members learn this from the log.
    fn refuse_leader_only_proposals(&mut self) {
        let is_local = |pending: &PendingProposal<W>| {
            matches!((&pending.proposer, pending.kind), (Proposer::Local(_), ProposalKind::Normal))
        };
        if self.queue.all_pending_match(is_local) {
            return;
        }
        for pending in self.queue.take_pending() {
            match (pending.kind, pending.proposer) {
                (_, Proposer::Remote { .. }) => {}
                (ProposalKind::Chore(_), proposer) => self.refuse_proposal(proposer, ProposeError::NotLeader),
                (kind, proposer) => self.queue.push_back(PendingProposal { kind, proposer, ..pending }),
            }
        }
    }

    fn forward_pending_proposals(&mut self) {
        let (term, leader) = (self.node.raft.term, self.leader());
        let mut message =
            ForwardedProposals { term, nonce: self.boot_nonce, first: 0, proposals: Vec::new() };
        let mut bytes = 0;
        for pending in self.queue.take_pending() {
            let Proposer::Local(ticket) = pending.proposer else { continue };
            if !self.queue.can_forward() {
                self.queue.push_back(PendingProposal { proposer: Proposer::Local(ticket), ..pending });
                continue;
            }
            if bytes > 0 && bytes + pending.data.len() > FORWARD_BYTES_MAX {
                let proposals = std::mem::take(&mut message.proposals);
                self.send_forwarded_proposals(leader, ForwardedProposals { proposals, ..message });
                bytes = 0;
            }
            bytes += pending.data.len();
            let proposal = (to_member_change(pending.kind), pending.data.clone());
            let sequence =
                self.queue.track_forwarded_proposal(pending.data, pending.kind, ticket, term, self.now);
            if message.proposals.is_empty() {
                message.first = sequence;
            }
            message.proposals.push(proposal);
        }
        if !message.proposals.is_empty() {
            self.send_forwarded_proposals(leader, message);
        }
    }

    /// Repeats what was forwarded in this term, which is lost if there was no connection. Each proposal has a message
    /// of its own, because the leader ignores a whole message if it knows its first sequence number.
    pub(crate) fn repeat_forwarded_proposals(&mut self, leader: MemberId) {
        let (term, nonce) = (self.node.raft.term, self.boot_nonce);
        for (first, kind, data) in self.queue.unanswered_forwards(term) {
            let proposals = vec![(to_member_change(kind), data)];
            self.queue_message(
                leader,
                MessageBody::Forward(ForwardedProposals { term, nonce, first, proposals }),
            );
        }
    }

    fn send_forwarded_proposals(&mut self, leader: MemberId, message: ForwardedProposals) {
        self.queue.record_forward_sent(self.now);
        self.queue_message(leader, MessageBody::Forward(message));
    }

    /// The number of bytes of proposals that may be collected while earlier work is in flight. They would have to wait
    /// for that anyway, and need fewer entries if they are combined. Zero if a proposal should be processed
    /// immediately.
    pub fn batch_threshold_bytes(&mut self) -> usize {
        let log = &self.node.raft.raft_log;
        let in_flight = if self.is_leader() {
            if self.is_single_voter_awaiting_fsync() {
                return usize::MAX;
            }
            (log.last_index() - log.committed) as usize
        } else {
            // A message without a response for more than a tick may be lost, so nothing waits for it.
            self.queue.forwards_in_flight(self.now.saturating_sub(1))
        };
        if in_flight >= IN_FLIGHT_MAX { BATCH_BYTES_MAX } else { 0 }
    }

    /// Proposals forwarded by another member. Only the leader of the term for which they were sent accepts them, and
    /// only once.
    pub(crate) fn receive_forwarded_proposals(&mut self, from: MemberId, forward: ForwardedProposals) {
        let ForwardedProposals { term, nonce, first, proposals } = forward;
        if !self.is_leader() || term != self.node.raft.term {
            return;
        }
        if !self.queue.accept_forwarded_sequences(term, (from.0, nonce), first, proposals.len() as u64) {
            return;
        }
        let mut refused = Vec::new();
        for ((change, data), sequence) in proposals.into_iter().zip(first..) {
            let kind = change.map_or(ProposalKind::Normal, ProposalKind::Change);
            let proposer = Proposer::Remote { origin: from.0, nonce, sequence };
            if !self.queue.push_remote(data, kind, proposer, self.now) {
                refused.push(sequence);
            }
        }
        if !refused.is_empty() {
            let why = ProposeError::NoRoom;
            self.queue_message(
                from,
                MessageBody::ForwardRefused(ProposalRefusal { nonce, sequences: refused, why }),
            );
        }
    }

    /// The leader has refused some of this member's proposals.
    pub(crate) fn receive_proposal_refusal(&mut self, refused: &ProposalRefusal) {
        if refused.nonce == self.boot_nonce {
            for sequence in &refused.sequences {
                self.queue.on_forward_refused(*sequence, refused.why);
            }
        }
    }

    fn refuse_proposal(&mut self, proposer: Proposer<W>, why: ProposeError) {
        if let Some((to, refused)) = self.queue.refuse_proposal(proposer, why) {
            self.queue_message(to, MessageBody::ForwardRefused(refused));
        }
    }

    pub(crate) fn queue_message(&mut self, to: MemberId, body: MessageBody) {
        self.outbox.push(Envelope { from: self.id, to, body });
    }
}
