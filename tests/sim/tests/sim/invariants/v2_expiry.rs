//! v2 nodes expire only on behalf of a leader that was confirmed in the entry's term, and never too early by that
//! leader's clock. [`super::leases`] checks the same for leases, whose times are not in the log.

use std::collections::BTreeMap;

use command::{Command, Effect, Outcome};
use raft_node::RaftState;
use types::v2::{Timestamp, Write};

use super::{Violation, ensure_invariant};

const NAME: &str = "expiry";

/// Which member proposed which expiry. Their times are unique, because the simulator puts a number into the last
/// digits.
#[derive(Default)]
pub(crate) struct ExpiryChecker {
    proposed: BTreeMap<Timestamp, ExpiryProposal>,
}

struct ExpiryProposal {
    node: usize,
    term: u64,
    confirmed: bool,
    clock: Timestamp,
}

impl ExpiryChecker {
    /// A member proposes to expire nodes that are due at `now`.
    pub(crate) fn record_proposal(
        &mut self,
        node: usize,
        raft_state: &RaftState,
        now: Timestamp,
        clock: Timestamp,
    ) {
        let (term, confirmed) = (raft_state.term.0, raft_state.confirmed);
        self.proposed.insert(now, ExpiryProposal { node, term, confirmed, clock });
    }

    /// An entry of `term` was applied; returns the number of expired nodes.
    pub(crate) fn check_applied_entry(
        &self,
        term: u64,
        commands: &[Command],
        outcomes: &[Outcome],
    ) -> Result<u64, Violation> {
        let mut expired = 0;
        for (command, outcome) in commands.iter().zip(outcomes) {
            if let Command::V2 { write: Write::Expire { now, .. }, .. } = command {
                expired += self.check_expiry(term, *now, outcome)?;
            }
        }
        Ok(expired)
    }

    fn check_expiry(&self, term: u64, now: Timestamp, outcome: &Outcome) -> Result<u64, Violation> {
        let found = self.proposed.get(&now);
        ensure_invariant(NAME, found.is_some(), || format!("an unproposed expiry at {now:?} was applied"))?;
        let Some(proposed) = found else { return Ok(0) };
        let node = proposed.node;
        ensure_invariant(NAME, proposed.confirmed && proposed.term == term, || {
            format!(
                "member {node} expired nodes in term {term}; when it proposed that, it was in term {} and {}",
                proposed.term,
                if proposed.confirmed { "led" } else { "did not lead" }
            )
        })?;
        ensure_invariant(NAME, now <= proposed.clock, || {
            format!("member {node} expired nodes as of {now:?}, when its clock showed {:?}", proposed.clock)
        })?;
        let Ok(Effect::V2(Ok(events))) = &outcome.result else { return Ok(0) };
        for event in events {
            let due = event.prev_node.as_ref().and_then(|node| node.expiration);
            ensure_invariant(NAME, due.is_none_or(|due| due <= now), || {
                format!("{} was due at {due:?} and expired at {now:?}", event.node.key)
            })?;
        }
        Ok(events.len() as u64)
    }
}
