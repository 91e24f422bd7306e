//! Linearizable reads: requests a read index from raft, with a unique context per request.
//!
//! INVARIANT: a read is released only by the response to a request that was made after the read began.

use std::collections::VecDeque;

use types::{Index, MemberId, Term};

use crate::proposal::ConfirmedReads;
use crate::replica::Replica;

/// The maximum number of requests in flight. Reads that arrive in the meantime share the next one.
const READ_INDEXES_IN_FLIGHT_MAX: usize = 4;
/// The number of ticks without a response before a request is repeated. It doubles each time.
const RETRY_TICKS: u64 = 3;

/// Waiting reads.
pub(crate) struct ReadQueue<R> {
    // Reads that arrived in the same tick are grouped.
    pending: Vec<PendingReads<R>>,
    // Oldest first.
    in_flight: VecDeque<ReadIndexRequest<R>>,
    sequence: u64,
}

/// Reads for which no request has been made yet.
struct PendingReads<R> {
    since: u64,
    tickets: Vec<R>,
}

struct ReadIndexRequest<R> {
    // Any of them can be answered, because each was made after the reads had arrived.
    sequences: Vec<u64>,
    term: Term,
    leader: MemberId,
    since: u64,
    retry_at: u64,
    tickets: Vec<R>,
}

impl<R> Default for ReadQueue<R> {
    fn default() -> Self {
        Self { pending: Vec::new(), in_flight: VecDeque::new(), sequence: 0 }
    }
}

impl<R> ReadQueue<R> {
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.in_flight.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.pending.clear();
        self.in_flight.clear();
    }

    fn push(&mut self, since: u64, tickets: &mut Vec<R>) {
        match self.pending.iter_mut().find(|pending| pending.since == since) {
            Some(pending) => pending.tickets.append(tickets),
            None => self.pending.push(PendingReads { since, tickets: std::mem::take(tickets) }),
        }
    }

    /// Gives up on reads from before `oldest`, because their clients have timed out.
    pub(crate) fn expire_reads(&mut self, oldest: u64) {
        self.pending.retain(|pending| pending.since >= oldest);
        self.in_flight.retain(|request| request.since >= oldest);
    }
}

impl<W, R> Replica<W, R> {
    /// Requests an index at which these reads are linearizable.
    pub fn read(&mut self, reads: &mut Vec<R>) {
        self.reads.push(self.now, reads);
        self.flush_reads();
    }

    /// Processes queued reads as soon as there is a leader, and repeats requests that raft has dropped.
    pub(crate) fn flush_reads(&mut self) {
        let (term, leader) = (Term(self.node.raft.term), self.leader());
        while self
            .reads
            .in_flight
            .front()
            .is_some_and(|request| (request.term, request.leader) != (term, leader))
        {
            // raft drops read requests when their term ends.
            if let Some(mut request) = self.reads.in_flight.pop_front() {
                self.reads.push(request.since, &mut request.tickets);
            }
        }
        // raft would silently drop a request before the first commit of the term.
        if leader == MemberId(0) || !self.node.raft.commit_to_current_term() {
            return;
        }
        for at in 0..self.reads.in_flight.len() {
            if self.reads.in_flight[at].retry_at <= self.now {
                let sequence = self.request_read_index();
                let request = &mut self.reads.in_flight[at];
                request.retry_at = self.now + 2 * (self.now - request.since).max(RETRY_TICKS);
                request.sequences.push(sequence);
            }
        }
        if self.reads.pending.is_empty() || self.reads.in_flight.len() >= READ_INDEXES_IN_FLIGHT_MAX {
            return;
        }
        let mut pending = self.reads.pending.drain(..);
        let mut tickets = pending.next().map_or_else(Vec::new, |first| first.tickets);
        for more in pending {
            tickets.extend(more.tickets);
        }
        let sequences = vec![self.request_read_index()];
        let (since, retry_at) = (self.now, self.now + RETRY_TICKS);
        self.reads.in_flight.push_back(ReadIndexRequest {
            sequences,
            term,
            leader,
            since,
            retry_at,
            tickets,
        });
    }

    fn request_read_index(&mut self) -> u64 {
        self.reads.sequence += 1;
        // raft matches responses to requests by this context, so it must be unique.
        let mut context = Vec::with_capacity(32);
        context.extend_from_slice(&self.id.0.to_be_bytes());
        context.extend_from_slice(&self.boot_nonce.to_be_bytes());
        context.extend_from_slice(&self.node.raft.term.to_be_bytes());
        context.extend_from_slice(&self.reads.sequence.to_be_bytes());
        self.node.read_index(context);
        self.reads.sequence
    }

    /// Processes a response from raft.
    pub(crate) fn handle_read_state(&mut self, index: u64, context: &[u8]) -> Option<ConfirmedReads<R>> {
        let nonce = u64::from_be_bytes(context.get(8..16)?.try_into().ok()?);
        let sequence = u64::from_be_bytes(context.get(24..32)?.try_into().ok()?);
        if nonce != self.boot_nonce {
            return None;
        }
        let position =
            self.reads.in_flight.iter().position(|request| request.sequences.contains(&sequence))?;
        let mut request = self.reads.in_flight.remove(position)?;
        if request.term.0 != self.node.raft.term {
            self.reads.push(request.since, &mut request.tickets);
            return None;
        }
        Some(ConfirmedReads {
            index: Index(index),
            leader: (request.term, request.leader),
            tickets: request.tickets,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expire_drops_only_old_reads() {
        let mut reads = ReadQueue::default();
        reads.push(1, &mut vec!["old"]);
        reads.push(9, &mut vec!["young"]);
        reads.push(9, &mut vec!["as young"]);
        reads.expire_reads(5);
        let left: Vec<_> = reads.pending.iter().flat_map(|pending| &pending.tickets).copied().collect();
        assert_eq!(left, ["young", "as young"]);
    }
}
