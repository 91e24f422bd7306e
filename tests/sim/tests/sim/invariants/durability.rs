//! When a message is sent, everything that it claims is on the sender's disk: its term (including its vote), and
//! the entries that it acknowledges. Only a leader may send entries that are not on its own disk yet.

use raft_node::Envelope;
use wal::Wal;

use super::{CheckResult, ensure_invariant};

const NAME: &str = "durability";

/// What a message claims to be durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DurabilityClaim {
    term: u64,
    acknowledged: Option<u64>,
}

/// Reads the claim of a message; `None` if there is none, as in a pre-vote request.
pub(crate) fn parse_durability_claim(envelope: &Envelope) -> Option<DurabilityClaim> {
    let text = envelope.describe();
    let number = |name: &str| {
        let rest = text.split_once(name)?.1;
        rest.split(' ').next()?.parse::<u64>().ok()
    };
    let kind = text.split(' ').next()?;
    let rejects = text.contains(" rejected");
    match kind {
        "RequestVote" | "Append" | "Heartbeat" | "HeartbeatResponse" => {
            Some(DurabilityClaim { term: number("term=")?, acknowledged: None })
        }
        "RequestVoteResponse" => Some(DurabilityClaim { term: number("term=")?, acknowledged: None }),
        "AppendResponse" => {
            let acknowledged = if rejects { None } else { number("index=") };
            Some(DurabilityClaim { term: number("term=")?, acknowledged })
        }
        _ => None,
    }
}

impl DurabilityClaim {
    /// Its term.
    pub(crate) fn term(self) -> u64 {
        self.term
    }

    /// Checks that the claim survives a power failure.
    pub(crate) fn check(self, node: usize, wal: &Wal) -> CheckResult {
        let (term, last) = (wal.hard_state().term, wal.last_index());
        ensure_invariant(NAME, self.term <= term, || {
            format!("member {node} sends a message in term {}, but has only term {term} on disk", self.term)
        })?;
        // Entries acknowledged in an older term were on disk, but a later leader may have replaced them since.
        let acknowledged = self.acknowledged.filter(|_| self.term == term).unwrap_or_default();
        ensure_invariant(NAME, acknowledged <= last, || {
            format!("member {node} acknowledges index {acknowledged}, but its log ends at {last} on disk")
        })
    }
}
