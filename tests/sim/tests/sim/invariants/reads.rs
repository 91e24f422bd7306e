//! Serializable reads return the state at the reported revision. Between two crashes of a member, their revisions
//! never decrease.

use std::collections::BTreeMap;

use super::linearizable::LinearizedWrites;
use super::{CheckResult, ensure_invariant};
use crate::history::{History, Request, Response};

const NAME: &str = "reads";

/// Compares all serializable reads of a history with the states of the model.
pub(crate) fn check_serializable_reads(history: &History, order: &LinearizedWrites) -> CheckResult {
    let mut newest: BTreeMap<(usize, u64), u64> = BTreeMap::new();
    let mut reads: Vec<_> = history.operations.iter().filter(|read| read.ended.is_some()).collect();
    reads.sort_by_key(|read| read.ended);
    for read in reads {
        let (Request::SerialRead(range), Some(Response::Read { revision, pairs, .. })) =
            (&read.request, &read.response)
        else {
            continue;
        };
        order.check_read(NAME, range, *revision, pairs)?;
        let seen = newest.entry((read.node, read.process)).or_default();
        ensure_invariant(NAME, *seen <= revision.0, || {
            format!("member {} returned revision {} after {seen}", read.node, revision.0)
        })?;
        *seen = revision.0;
    }
    Ok(())
}
