//! Logs match: entries with the same index and term are the same at all members, and so are all entries before them.

use std::collections::BTreeMap;

use super::{CheckResult, ensure_invariant};

const NAME: &str = "logs";

/// Every entry that was ever written.
#[derive(Default)]
pub(crate) struct LogChecker {
    entries: BTreeMap<(u64, u64), WrittenEntry>,
}

struct WrittenEntry {
    hash: u64,
    prev_term: Option<u64>,
    node: usize,
}

impl LogChecker {
    /// A member has an entry on disk. `before` is the term of the previous entry, if known. As the same is checked
    /// for that entry, equal previous terms imply equal logs.
    pub(crate) fn check_entry(
        &mut self,
        node: usize,
        (index, term): (u64, u64),
        prev_term: Option<u64>,
        hash: u64,
    ) -> CheckResult {
        let first = self.entries.entry((index, term)).or_insert(WrittenEntry { hash, prev_term, node });
        ensure_invariant(NAME, first.hash == hash, || {
            format!("entry {index} of term {term} is not the same at members {} and {node}", first.node)
        })?;
        let agree = first.prev_term.is_none() || prev_term.is_none() || first.prev_term == prev_term;
        ensure_invariant(NAME, agree, || {
            format!(
                "the entry before {index} of term {term} has term {:?} at member {} and {prev_term:?} at member {node}",
                first.prev_term, first.node
            )
        })?;
        first.prev_term = first.prev_term.or(prev_term);
        Ok(())
    }
}

/// A hash of the parts of an entry. FNV-1a is the same on every machine.
pub(crate) fn fnv1a_hash(parts: &[&[u8]]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for part in parts {
        for byte in part.iter().chain(&(part.len() as u64).to_le_bytes()) {
            hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }
    hash
}
