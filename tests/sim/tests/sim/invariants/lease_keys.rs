//! Every member has exactly the leases and attached keys that result from the log. This includes members that rebuilt
//! them from their own rows at a start, or from an installed snapshot.

use apply::StateMachine;

use super::linearizable::WriteOrder;
use super::{CheckResult, require};

const NAME: &str = "attachments";

/// Compares a member's leases with those that result from the log.
pub(crate) fn check(node: usize, machine: &StateMachine, order: &WriteOrder) -> CheckResult {
    let (leases, model) = (machine.leases(), order.model());
    let (held, wanted) = (leases.ids(), model.leases().collect::<Vec<_>>());
    require(NAME, held == wanted, || {
        format!("member {node} holds leases {held:?}; the log results in {wanted:?}")
    })?;
    for id in held {
        let (keys, wanted) = (leases.keys(id), model.attached_keys(id));
        require(NAME, keys == wanted, || {
            format!("at member {node} {keys:?} are attached to lease {id}; the log results in {wanted:?}")
        })?;
    }
    Ok(())
}
