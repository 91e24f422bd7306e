//! The history by revision, from which watches get their events: it has no gaps after the compacted revision, every
//! revision changed something, and it is equal at all members.

use apply::StateMachine;
use types::{KeyRange, RangeQuery, Revision};

use super::linearizable::LinearizedWrites;
use super::{CheckResult, Violation, ensure_invariant};

const NAME: &str = "events";

/// Maximum number of revisions that are checked per member, evenly distributed, including the latest.
const SAMPLES_MAX: u64 = 24;

/// Compares a member's history with the states of the model.
pub(crate) fn check_event_history(
    node: usize,
    machine: &StateMachine,
    order: &LinearizedWrites,
) -> CheckResult {
    let mvcc = machine.mvcc();
    let (newest, compacted) = (mvcc.revision().0, mvcc.compacted_revision().0);
    ensure_invariant(
        NAME,
        newest == order.revision() && compacted == order.model().compacted_revision(),
        || {
            format!(
                "member {node} is at revision {newest}, compacted {compacted}; the log results in {} and {}",
                order.revision(),
                order.model().compacted_revision()
            )
        },
    )?;
    let first = compacted.max(1);
    let step = ((newest - first) / SAMPLES_MAX).max(1);
    for back in 0..=(newest - first) / step {
        let revision = Revision(newest - back * step);
        let mut query = RangeQuery::new(KeyRange::all());
        query.at = Some(revision);
        let (_, reply) = mvcc
            .range(&query)
            .map_err(|error| Violation::new(NAME, format!("member {node}, revision {revision}: {error}")))?;
        order.check_read(NAME, &query.range, revision, &reply.kvs)?;
        if revision.0 > first {
            let changed = order.model().keys_at(revision.0) != order.model().keys_at(revision.0 - 1);
            ensure_invariant(NAME, changed, || format!("revision {revision} changed nothing"))?;
        }
    }
    Ok(())
}
