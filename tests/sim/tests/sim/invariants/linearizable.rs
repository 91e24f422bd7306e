//! Histories are linearizable: there is one order of all operations that explains every response, and in which an
//! operation that ended before another began comes first.
//!
//! The order of writes is that of the log, which `committed` checks to be the same for all members. A simple model
//! calculates the revision of each write, which must match the response. A write without a response is searched in
//! the log: if found, it may have been executed at any time after it began, otherwise it was not executed. A read is
//! placed right after the write that created the revision it saw. It remains to check that no operation is placed
//! before one that had ended when it began.

use std::collections::BTreeMap;

use bytes::Bytes;
use command::{CommandError, Effect, Outcome};
use types::{Author, KeyRange, KeyValue, Revision};

use super::committed_log::CommittedLog;
use super::model::{ExpectedResult, Model};
use super::{CheckResult, ensure_invariant};
use crate::history::{History, Operation, Request, Response};

const NAME: &str = "linearizable";

/// The order of all writes, and the resulting states.
pub(crate) struct LinearizedWrites {
    model: Model,
    // By operation number.
    positions: BTreeMap<u64, WritePosition>,
}

/// The position of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct WritePosition {
    /// The index of the entry, and the number of the command in it.
    position: (u64, usize),
    /// The revision after the write.
    revision: u64,
    expected: ExpectedResult,
}

impl LinearizedWrites {
    /// Finds every write in the log.
    pub(crate) fn new(history: &History, committed: &CommittedLog) -> Result<Self, super::Violation> {
        let numbers: BTreeMap<&Bytes, u64> = (0..history.next_id())
            .filter_map(|number| Some((history.encoded_command(number)?, number)))
            .collect();
        let mut order = Self { model: Model::new(), positions: BTreeMap::new() };
        for (index, entry) in committed.entries() {
            for (at, command) in entry.commands.iter().enumerate() {
                let expected = order.model.apply(*index, command);
                let written =
                    WritePosition { position: (*index, at), revision: order.model.revision(), expected };
                let Some(number) = numbers.get(&command.encode(&Author::Nobody)) else { continue };
                let earlier = order.positions.insert(*number, written);
                ensure_invariant(NAME, earlier.is_none(), || {
                    let first = earlier.map(|earlier| earlier.position);
                    format!(
                        "operation {number} was executed twice, at {first:?} and at {:?}",
                        written.position
                    )
                })?;
            }
        }
        Ok(order)
    }

    /// The latest revision.
    pub(crate) fn revision(&self) -> u64 {
        self.model.revision()
    }

    /// The resulting states.
    pub(crate) fn model(&self) -> &Model {
        &self.model
    }

    /// Checks that a read of `range` at `revision` returned exactly these pairs.
    pub(crate) fn check_read(
        &self,
        property: &'static str,
        range: &KeyRange,
        revision: Revision,
        pairs: &[KeyValue],
    ) -> CheckResult {
        let state = self.model.keys_at(revision.0);
        ensure_invariant(property, state.is_some(), || {
            format!("a read saw the unknown revision {revision}")
        })?;
        let Some(state) = state else { return Ok(()) };
        let wanted: Vec<_> = state.iter().filter(|(key, _)| range.contains(key)).collect();
        let same = wanted.len() == pairs.len()
            && wanted
                .iter()
                .zip(pairs)
                .all(|((key, value), pair)| *key == pair.key.as_ref() && value.matches_key_value(pair));
        ensure_invariant(property, same, || {
            format!("a read at revision {revision} returned {pairs:?}, expected {wanted:?}")
        })
    }
}

/// The latest position of all operations that have ended. Operations that begin later must not be placed before it.
#[derive(Clone, Copy, Debug, Default)]
struct LatestCompletedPosition {
    position: (u64, usize),
    revision: u64,
    v2_index: u64,
}

/// Checks a whole history.
pub(crate) fn check_history(history: &History, order: &LinearizedWrites) -> CheckResult {
    let mut moments: Vec<(u64, u64, bool)> = Vec::new();
    for (operation, number) in history.operations.iter().zip(0..) {
        moments.push((operation.began, number, true));
        moments.extend(operation.ended.map(|ended| (ended, number, false)));
        if matches!(operation.response, Some(Response::Refused)) {
            check_refused_write(order, number)?;
        }
    }
    moments.sort_unstable();
    let mut ended = LatestCompletedPosition::default();
    for (_, number, begins) in moments {
        let operation = &history.operations[number as usize];
        if begins {
            check_real_time_order(order, number, operation, ended)?;
        } else {
            check_response(order, number, operation, &mut ended)?;
        }
    }
    Ok(())
}

/// An operation must not be placed before those that had ended when it began.
fn check_real_time_order(
    order: &LinearizedWrites,
    number: u64,
    operation: &Operation,
    ended: LatestCompletedPosition,
) -> CheckResult {
    match (&operation.request, &operation.response) {
        (Request::LinearRead(_), Some(Response::Read { revision, v2_index, .. })) => {
            ensure_invariant(NAME, revision.0 >= ended.revision && *v2_index >= ended.v2_index, || {
                format!(
                    "read {number} at member {} saw revision {revision} and v2 index {v2_index}, but when it began \
                     a client had already received revision {} and v2 index {}",
                    operation.node, ended.revision, ended.v2_index
                )
            })
        }
        (Request::Write { .. }, _) => {
            let Some(at) = order.positions.get(&number) else { return Ok(()) };
            ensure_invariant(NAME, at.position > ended.position && at.revision >= ended.revision, || {
                format!("write {number} is at {at:?}, before operations that ended earlier: {ended:?}")
            })
        }
        _ => Ok(()),
    }
}

/// Checks that a response matches the order, and updates `ended`.
fn check_response(
    order: &LinearizedWrites,
    number: u64,
    operation: &Operation,
    ended: &mut LatestCompletedPosition,
) -> CheckResult {
    match (&operation.request, &operation.response) {
        (Request::Write { .. }, Some(Response::Done(outcome))) => {
            let at = order.positions.get(&number);
            ensure_invariant(NAME, at.is_some(), || {
                format!("write {number} was acknowledged by member {} and is not in the log", operation.node)
            })?;
            let Some(at) = at else { return Ok(()) };
            let fits = outcome.revision.0 == at.revision && is_expected_outcome(outcome, at.expected);
            ensure_invariant(NAME, fits, || format!("write {number} returned {outcome:?}, expected {at:?}"))?;
            ended.position = ended.position.max(at.position);
            ended.revision = ended.revision.max(at.revision);
            if let Ok(Effect::V2(Ok(events))) = &outcome.result {
                ended.v2_index = events.iter().map(|event| event.index).fold(ended.v2_index, u64::max);
            }
            Ok(())
        }
        (Request::LinearRead(range), Some(Response::Read { revision, pairs, v2_index })) => {
            order.check_read(NAME, range, *revision, pairs)?;
            ended.revision = ended.revision.max(revision.0);
            ended.v2_index = ended.v2_index.max(*v2_index);
            Ok(())
        }
        _ => Ok(()),
    }
}

fn check_refused_write(order: &LinearizedWrites, number: u64) -> CheckResult {
    let at = order.positions.get(&number);
    ensure_invariant(NAME, at.is_none(), || {
        format!("write {number} was reported as not executed, but is at {at:?}")
    })
}

fn is_expected_outcome(outcome: &Outcome, expected: ExpectedResult) -> bool {
    match (&outcome.result, expected) {
        (_, ExpectedResult::Other)
        | (Ok(Effect::Put(_)), ExpectedResult::Put)
        | (Ok(Effect::Compact), ExpectedResult::Compact(true))
        | (Ok(Effect::Granted { .. }), ExpectedResult::Granted)
        | (Err(CommandError::LeaseNotFound), ExpectedResult::Revoked(0) | ExpectedResult::Refused)
        | (Err(CommandError::KeyNotFound), ExpectedResult::Refused) => true,
        (Ok(Effect::DeleteRange(reply)), ExpectedResult::Deleted(deleted)) => reply.deleted == deleted,
        (Ok(Effect::Txn(reply)), ExpectedResult::Txn(succeeded)) => reply.succeeded == succeeded,
        (Ok(Effect::Revoked(leases)), ExpectedResult::Revoked(many)) => leases.len() == many,
        (Err(refused), ExpectedResult::Compact(false)) => {
            matches!(refused, CommandError::Compacted | CommandError::FutureRevision)
        }
        _ => false,
    }
}
