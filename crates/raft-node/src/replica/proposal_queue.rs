//! The queue of proposals: those waiting for a leader, those in this leader's log, and those forwarded to the leader.
//!
//! INVARIANT: a forwarded proposal is in the log of at most one leader. It is sent to the leader of a certain term,
//! which accepts it only in that term and only once. It is forwarded for another term only after an entry of a later
//! term was committed, which proves that the first attempt can no longer succeed.
//! INVARIANT: a proposal that is reported as refused is in no log, and never will be.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use types::MemberId;

use crate::entry_context::ForwardedProposalRange;
use crate::message::{Envelope, MessageBody, ProposalRefusal};
use crate::proposal::{Proposal, ProposalKind, ProposeError};

/// The maximum number of proposals that wait for a leader. More are refused.
const PENDING_MAX: usize = 131_072;
/// The maximum size of proposals that wait for a leader, in bytes. More are refused.
const PENDING_BYTES_MAX: usize = 128 << 20;
/// The maximum number of forwarded proposals without a result. More have to wait.
const FORWARDED_MAX: usize = 131_072;

/// The queue of proposals. `W` is the ticket of a proposal.
pub(crate) struct ProposalQueue<W> {
    pending: VecDeque<PendingProposal<W>>,
    pending_bytes: usize,
    // Proposals in entries of this leader that are not committed yet, with term and index. After a change of leaders,
    // an entry of an earlier term can have a higher index than later ones. It is no longer in this log, but maybe in
    // another one.
    uncommitted: VecDeque<UncommittedEntry<W>>,
    // By sequence number. They are also ordered by term.
    forwarded: BTreeMap<u64, ForwardedProposal<W>>,
    next_sequence: u64,
    // For every message with forwarded proposals: the sequence number after its last one, and the time it was sent.
    messages: VecDeque<(u64, u64)>,
    // For every process of every member, the next sequence number that this leader expects in its term. A duplicate
    // message must be ignored, not refused: a refusal would mean that the original was not accepted.
    expected_sequences: BTreeMap<(u64, u64), u64>,
    expected_term: u64,
    refused: Vec<(W, ProposeError)>,
    /// Whether the caller of a proposal has left, or has got an error.
    pub(crate) is_abandoned: fn(&W) -> bool,
}

/// A waiting proposal.
pub(crate) struct PendingProposal<W> {
    pub(crate) data: Bytes,
    pub(crate) kind: ProposalKind,
    pub(crate) proposer: Proposer<W>,
    pub(crate) since: u64,
}

/// The origin of a proposal, which gets the result.
pub(crate) enum Proposer<W> {
    Local(W),
    Remote { origin: u64, nonce: u64, sequence: u64 },
}

struct UncommittedEntry<W> {
    index: u64,
    term: u64,
    tickets: Vec<(usize, W)>,
}

struct ForwardedProposal<W> {
    data: Bytes,
    kind: ProposalKind,
    ticket: W,
    term: u64,
    since: u64,
}

impl<W> Default for ProposalQueue<W> {
    fn default() -> Self {
        Self {
            pending: VecDeque::new(),
            pending_bytes: 0,
            uncommitted: VecDeque::new(),
            forwarded: BTreeMap::new(),
            next_sequence: 0,
            messages: VecDeque::new(),
            expected_sequences: BTreeMap::new(),
            expected_term: 0,
            refused: Vec::new(),
            is_abandoned: |_| false,
        }
    }
}

impl<W> ProposalQueue<W> {
    /// Queues a proposal until there is a leader. `now` is in ticks.
    pub(crate) fn push_local(&mut self, proposal: Proposal<W>, now: u64) {
        let Proposal { data, ticket, kind } = proposal;
        if self.is_full() {
            self.refused.push((ticket, ProposeError::NoRoom));
        } else {
            self.push_back(PendingProposal { data, kind, proposer: Proposer::Local(ticket), since: now });
        }
    }

    /// Returns a proposal to the end of the queue.
    pub(crate) fn push_back(&mut self, pending: PendingProposal<W>) {
        self.pending_bytes += pending.data.len();
        self.pending.push_back(pending);
    }

    /// Queues a proposal that another member forwarded. Returns `false` if the queue is full.
    pub(crate) fn push_remote(
        &mut self,
        data: Bytes,
        kind: ProposalKind,
        proposer: Proposer<W>,
        now: u64,
    ) -> bool {
        let has_space = !self.is_full();
        if has_space {
            self.push_back(PendingProposal { data, kind, proposer, since: now });
        }
        has_space
    }

    /// Whether no proposal waits to be sent, or for the leader.
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.forwarded.is_empty()
    }

    fn is_full(&self) -> bool {
        self.pending.len() >= PENDING_MAX || self.pending_bytes >= PENDING_BYTES_MAX
    }

    /// The first waiting proposal.
    pub(crate) fn first_pending(&self) -> Option<&PendingProposal<W>> {
        self.pending.front()
    }

    /// Whether a condition is true for all waiting proposals.
    pub(crate) fn all_pending_match(&self, condition: impl Fn(&PendingProposal<W>) -> bool) -> bool {
        self.pending.iter().all(condition)
    }

    /// Drops the waiting proposals whose callers have left. They are in no log.
    pub(crate) fn drop_abandoned_proposals(&mut self) {
        self.pending.retain(|pending| {
            let is_abandoned =
                matches!(&pending.proposer, Proposer::Local(ticket) if (self.is_abandoned)(ticket));
            self.pending_bytes -= if is_abandoned { pending.data.len() } else { 0 };
            !is_abandoned
        });
    }

    /// Removes all waiting proposals, and returns those whose callers have not left.
    pub(crate) fn take_pending(&mut self) -> VecDeque<PendingProposal<W>> {
        self.drop_abandoned_proposals();
        self.pending_bytes = 0;
        std::mem::take(&mut self.pending)
    }

    /// Reports that a proposal has certainly not been executed. The caller has to send a refusal for another member.
    pub(crate) fn refuse_proposal(
        &mut self,
        proposer: Proposer<W>,
        why: ProposeError,
    ) -> Option<(MemberId, ProposalRefusal)> {
        match proposer {
            Proposer::Local(ticket) => {
                self.refused.push((ticket, why));
                None
            }
            Proposer::Remote { origin, nonce, sequence } => {
                Some((MemberId(origin), ProposalRefusal { nonce, sequences: vec![sequence], why }))
            }
        }
    }

    /// Returns the tickets of proposals that have certainly not been executed.
    pub(crate) fn take_refused_tickets(&mut self) -> Vec<(W, ProposeError)> {
        std::mem::take(&mut self.refused)
    }

    pub(crate) fn has_refused_proposals(&self) -> bool {
        !self.refused.is_empty()
    }

    /// Stores the tickets of an entry in this leader's log.
    pub(crate) fn track_uncommitted_entry(&mut self, index: u64, term: u64, tickets: Vec<(usize, W)>) {
        if !tickets.is_empty() {
            self.uncommitted.push_back(UncommittedEntry { index, term, tickets });
        }
    }

    pub(crate) fn can_forward(&self) -> bool {
        self.forwarded.len() < FORWARDED_MAX
    }

    /// Records that a message with forwarded proposals was sent.
    pub(crate) fn record_forward_sent(&mut self, now: u64) {
        self.messages.push_back((self.next_sequence, now));
    }

    /// The number of messages sent since `since` that contain proposals without a result.
    pub(crate) fn forwards_in_flight(&mut self, since: u64) -> usize {
        let oldest = self.forwarded.first_key_value().map_or(self.next_sequence, |(sequence, _)| *sequence);
        while self.messages.pop_front_if(|(end, left)| *end <= oldest || *left < since).is_some() {}
        self.messages.len()
    }

    /// Stores a proposal that is sent to the leader of `term`. Returns its sequence number.
    pub(crate) fn track_forwarded_proposal(
        &mut self,
        data: Bytes,
        kind: ProposalKind,
        ticket: W,
        term: u64,
        now: u64,
    ) -> u64 {
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        self.forwarded.insert(sequence, ForwardedProposal { data, kind, ticket, term, since: now });
        sequence
    }

    /// The proposals that were sent to the leader of `term` and whose callers still wait, with their sequence numbers.
    pub(crate) fn unanswered_forwards(&self, term: u64) -> Vec<(u64, ProposalKind, Bytes)> {
        self.forwarded
            .iter()
            .filter(|(_, forwarded)| forwarded.term == term && !(self.is_abandoned)(&forwarded.ticket))
            .map(|(sequence, forwarded)| (*sequence, forwarded.kind, forwarded.data.clone()))
            .collect()
    }

    /// Checks whether `count` forwarded proposals, starting at `first`, are new to the leader of `term`.
    pub(crate) fn accept_forwarded_sequences(
        &mut self,
        term: u64,
        process: (u64, u64),
        first: u64,
        count: u64,
    ) -> bool {
        if self.expected_term != term {
            self.expected_sequences.clear();
            self.expected_term = term;
        }
        let next = self.expected_sequences.entry(process).or_default();
        let new = first >= *next;
        if new {
            *next = first + count;
        }
        new
    }

    /// The leader has refused this proposal.
    pub(crate) fn on_forward_refused(&mut self, sequence: u64, why: ProposeError) {
        if let Some(forwarded) = self.forwarded.remove(&sequence) {
            self.refused.push((forwarded.ticket, why));
        }
    }

    /// Processes a committed entry: returns its tickets, and resolves the proposals that can no longer be committed.
    pub(crate) fn on_entry_committed(
        &mut self,
        entry: (u64, u64),
        runs: &[ForwardedProposalRange],
        process: (u64, u64),
    ) -> Vec<(usize, W)> {
        let (index, term) = entry;
        let mut tickets = Vec::new();
        // The index has been used, or the term is over: all following entries are of this term or a later one.
        let is_settled =
            |uncommitted: &mut UncommittedEntry<W>| uncommitted.index <= index || uncommitted.term < term;
        while let Some(uncommitted) = self.uncommitted.pop_front_if(is_settled) {
            if (uncommitted.index, uncommitted.term) == (index, term) {
                tickets = uncommitted.tickets;
            } else {
                let overtaken = uncommitted.tickets.into_iter();
                self.refused.extend(overtaken.map(|(_, ticket)| (ticket, ProposeError::Overtaken)));
            }
        }
        for run in runs.iter().filter(|run| (run.origin, run.nonce) == process) {
            for number in 0..run.count {
                if let Some(forwarded) = self.forwarded.remove(&(run.first + u64::from(number))) {
                    tickets.push(((run.position + number) as usize, forwarded.ticket));
                }
            }
        }
        self.requeue_stale_forwards(term);
        tickets
    }

    // Terms never decrease in a log. So a proposal that was forwarded in an earlier term and is not in the log by now
    // will never be in it. It has certainly not been executed, and can be forwarded again.
    fn requeue_stale_forwards(&mut self, term: u64) {
        while self.forwarded.first_key_value().is_some_and(|(_, forwarded)| forwarded.term < term) {
            let Some((_, ForwardedProposal { data, kind, ticket, since, .. })) = self.forwarded.pop_first()
            else {
                return;
            };
            if kind == ProposalKind::Normal {
                self.push_back(PendingProposal { data, kind, proposer: Proposer::Local(ticket), since });
            } else {
                self.refused.push((ticket, ProposeError::Overtaken));
            }
        }
    }

    /// A snapshot has replaced the log up to an entry. The results of earlier proposals are unknown.
    pub(crate) fn on_snapshot_installed(&mut self, index: u64, term: u64) {
        self.uncommitted.retain(|uncommitted| uncommitted.index > index);
        self.forwarded.retain(|_, forwarded| forwarded.term > term);
    }

    /// Gives up on proposals from before `oldest`, because their clients have timed out.
    pub(crate) fn expire_proposals(&mut self, oldest: u64) {
        while self.pending.front().is_some_and(|pending| pending.since < oldest) {
            let Some(pending) = self.pending.pop_front() else { break };
            self.pending_bytes -= pending.data.len();
            // Other members have their own timeout.
            let _ = self.refuse_proposal(pending.proposer, ProposeError::NoRoom);
        }
        while self.forwarded.first_key_value().is_some_and(|(_, forwarded)| forwarded.since < oldest) {
            // It may still be executed, so the ticket is dropped without a result.
            self.forwarded.pop_first();
        }
    }

    /// Drops all tickets.
    pub(crate) fn clear(&mut self) {
        *self =
            Self { next_sequence: self.next_sequence, is_abandoned: self.is_abandoned, ..Self::default() };
    }
}

/// An entry that is being assembled.
pub(crate) struct EntryBuilder<W> {
    pub(crate) bytes: usize,
    /// The size of its effect, see [`crate::ReplicaConfig::weigh`].
    pub(crate) weight: usize,
    commands: Vec<Bytes>,
    pub(crate) runs: Vec<ForwardedProposalRange>,
    pub(crate) tickets: Vec<(usize, W)>,
}

impl<W> Default for EntryBuilder<W> {
    fn default() -> Self {
        Self { bytes: 0, weight: 0, commands: Vec::new(), runs: Vec::new(), tickets: Vec::new() }
    }
}

impl<W> EntryBuilder<W> {
    pub(crate) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    pub(crate) fn push(&mut self, pending: PendingProposal<W>, weight: usize) {
        let position = self.commands.len();
        self.weight = self.weight.saturating_add(weight);
        self.bytes += pending.data.len();
        self.commands.push(pending.data);
        match pending.proposer {
            Proposer::Local(ticket) => self.tickets.push((position, ticket)),
            Proposer::Remote { origin, nonce, sequence } => {
                let position = position as u32;
                let follows = |run: &ForwardedProposalRange| {
                    (run.origin, run.nonce) == (origin, nonce)
                        && run.first + u64::from(run.count) == sequence
                        && run.position + run.count == position
                };
                if let Some(run) = self.runs.last_mut().filter(|run| follows(run)) {
                    run.count += 1;
                } else {
                    self.runs.push(ForwardedProposalRange {
                        origin,
                        nonce,
                        first: sequence,
                        position,
                        count: 1,
                    });
                }
            }
        }
    }

    pub(crate) fn entry_data(&self) -> Vec<u8> {
        let mut data = Vec::with_capacity(self.bytes);
        self.commands.iter().for_each(|piece| data.extend_from_slice(piece));
        data
    }
}

/// Refuses all forwarded proposals in an entry that is being built.
pub(crate) fn forward_rejection_messages(
    from: MemberId,
    runs: &[ForwardedProposalRange],
    why: ProposeError,
) -> impl Iterator<Item = Envelope> {
    runs.iter().map(move |run| {
        let sequences = (0..u64::from(run.count)).map(|number| run.first + number).collect();
        let body = MessageBody::ForwardRefused(ProposalRefusal { nonce: run.nonce, sequences, why });
        Envelope { from, to: MemberId(run.origin), body }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_entry_at_higher_index_does_not_block_newer_entry() {
        let mut queue = ProposalQueue::default();
        queue.track_uncommitted_entry(12, 4, vec![(0, "old")]);
        // Another member was leader, and then this one again, starting at a lower index.
        queue.track_uncommitted_entry(10, 5, vec![(0, "new")]);
        assert_eq!(queue.on_entry_committed((9, 4), &[], (1, 1)), []);
        assert_eq!(queue.on_entry_committed((10, 5), &[], (1, 1)), [(0, "new")]);
        assert_eq!(queue.take_refused_tickets(), [("old", ProposeError::Overtaken)]);
    }
}
