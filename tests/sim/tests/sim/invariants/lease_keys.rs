//! Every member has exactly the leases and attached keys that result from the log. This includes members that rebuilt
//! them from their own rows at a start, or from an installed snapshot.

use apply::StateMachine;

use super::linearizable::LinearizedWrites;
use super::{CheckResult, ensure_invariant};

const NAME: &str = "attachments";

/// Compares a member's leases with those that result from the log.
pub(crate) fn check_attached_keys(
    node: usize,
    machine: &StateMachine,
    order: &LinearizedWrites,
) -> CheckResult {
    let (leases, model) = (machine.leases(), order.model());
    let (held, wanted) = (leases.ids(), model.leases().collect::<Vec<_>>());
    ensure_invariant(NAME, held == wanted, || {
        format!("member {node} holds leases {held:?}; the log results in {wanted:?}")
    })?;
    for id in held {
        let (keys, wanted) = (leases.keys(id), model.attached_keys(id));
        ensure_invariant(NAME, keys == wanted, || {
            format!("at member {node} {keys:?} are attached to lease {id}; the log results in {wanted:?}")
        })?;
    }
    Ok(())
}
