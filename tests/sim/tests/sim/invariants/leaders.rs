//! There is at most one leader per term, and a member's term never decreases, not even after a restart.

use std::collections::BTreeMap;

use raft_node::{RaftState, Role};

use super::{CheckResult, ensure_invariant};

const NAME: &str = "leaders";

/// The leaders, and the highest term of every member.
#[derive(Default)]
pub(crate) struct LeaderChecker {
    by_term: BTreeMap<u64, usize>,
    term_count: BTreeMap<usize, u64>,
}

impl LeaderChecker {
    /// The number of terms with a leader.
    pub(crate) fn term_count(&self) -> u64 {
        self.by_term.len() as u64
    }

    /// Checks the current role and term of a member.
    pub(crate) fn check_role(&mut self, node: usize, raft_state: &RaftState) -> CheckResult {
        let term = raft_state.term.0;
        if raft_state.role == Role::Leader {
            let first = *self.by_term.entry(term).or_insert(node);
            ensure_invariant(NAME, first == node, || {
                format!("members {first} and {node} both lead in term {term}")
            })?;
        }
        Ok(())
    }

    /// A member sent a message in this term, which it must never forget.
    pub(crate) fn record_sent_term(&mut self, node: usize, term: u64) {
        let known = self.term_count.entry(node).or_default();
        *known = term.max(*known);
    }

    /// A member starts with this term.
    pub(crate) fn check_start_term(&self, node: usize, term: u64) -> CheckResult {
        let known = self.term_count.get(&node).copied().unwrap_or_default();
        ensure_invariant(NAME, known <= term, || {
            format!("member {node} starts in term {term}, but has sent messages in term {known}")
        })
    }
}
