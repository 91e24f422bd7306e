//! Equal state at equal applied index: members that applied the same entries have the same outcomes and the same hash
//! of all rows. Only the progress of the cleanup after a compaction may differ.

use std::collections::BTreeMap;

use apply::{Fingerprint, StateMachine};
use backend::Family;
use command::Outcome;
use types::v2::{Path, Watch};
use v2store::HISTORY_EVENTS_MAX;

use super::committed_log::CommittedLog;
use super::{CheckResult, Violation, ensure_invariant, logs};
use crate::disk::DatabaseRow;

const NAME: &str = "state";

/// Members calculate a hash of their state at multiples of this index.
pub(crate) const HASH_EVERY: u64 = 24;

/// The states of all members by index.
#[derive(Default)]
pub(crate) struct StateChecker {
    by_index: BTreeMap<u64, (u64, usize)>,
    fingerprints: BTreeMap<u64, (Option<Fingerprint>, usize)>,
}

impl StateChecker {
    /// A member has this state at this index.
    pub(crate) fn check_hash(&mut self, node: usize, index: u64, hash: u64) -> CheckResult {
        let (first, who) = *self.by_index.entry(index).or_insert((hash, node));
        ensure_invariant(NAME, first == hash, || format!("members {who} and {node} differ at index {index}"))
    }

    /// Compares the member's fingerprint for this index, which members also compare with each other.
    pub(crate) fn check_fingerprint(&mut self, node: usize, machine: &StateMachine) -> CheckResult {
        let index = machine.position().index;
        let received = machine.fingerprints().at(index);
        ensure_invariant(NAME, received.is_some(), || {
            format!("member {node} has no fingerprint of {index}")
        })?;
        let (first, who) = self.fingerprints.entry(index.0).or_insert((received, node));
        ensure_invariant(NAME, *first == received, || {
            format!("members {who} and {node} have different fingerprints at index {index}")
        })
    }

    /// A member applied an entry with these outcomes.
    pub(crate) fn check_outcomes(
        committed: &mut CommittedLog,
        node: usize,
        index: u64,
        outcomes: &[Outcome],
    ) -> CheckResult {
        let Some(entry) = committed.entry_mut(index) else {
            return Err(Violation::new(NAME, format!("member {node} applied {index}, never committed")));
        };
        let first = entry.outcomes.get_or_insert_with(|| outcomes.to_vec());
        ensure_invariant(NAME, first == outcomes, || {
            format!("entry {index} has other outcomes at member {node}: {outcomes:?}, not {first:?}")
        })
    }
}

/// Keys of rows with v2 events start with this byte. Each row has the events of a batch, and batches differ between
/// members.
const EVENT_ROW_PREFIX: u8 = 0;

/// The complete history of v2 events.
fn dump_v2_event_history(machine: &StateMachine) -> String {
    let since = machine.v2().index().saturating_sub(HISTORY_EVENTS_MAX - 1).max(1);
    let all = Watch { path: Path::clean("/"), recursive: true, stream: true, since: Some(since) };
    format!("{:?}", machine.v2().events_since(&all, since, usize::MAX))
}

/// A hash of everything that is replicated, given all rows of the store.
pub(crate) fn hash_replicated_state(machine: &StateMachine, rows: &[DatabaseRow]) -> Result<u64, Violation> {
    let kv = machine.mvcc().hash_kv(None).map_err(|error| Violation::new(NAME, error.to_string()))?;
    let kv = format!("{kv:?}");
    let events = dump_v2_event_history(machine);
    let mut parts: Vec<&[u8]> = vec![kv.as_bytes(), events.as_bytes()];
    for (family, key, value) in rows {
        let counts = match family {
            Family::Keys | Family::Revisions => false,
            // Each member sweeps at its own pace.
            Family::Meta => !key.ends_with(b"swept") && !key.ends_with(b"hashed"),
            Family::V2 => key.first() != Some(&EVENT_ROW_PREFIX),
            Family::Members => true,
        };
        if counts {
            parts.extend([key.as_slice(), value.as_slice()]);
        }
    }
    Ok(logs::fnv1a_hash(&parts))
}
