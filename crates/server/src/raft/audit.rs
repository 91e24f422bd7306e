//! Tells the audit records of this member's writes what applying them did.

use audit::{Entry, Verdict};
use command::{CommandError, Effect, Outcome, V2BridgeWriteResult};
use mvcc::{Changes, Mvcc, ReadError};
use types::EventKind;
use types::v2::Action;

use crate::auth::authenticator::auth_error;
use crate::state::ticket::WriteTicket;

/// `tickets` has for each entry the tickets with the positions of their commands, as `outcomes` has the outcomes.
pub(crate) fn record_outcomes(
    tickets: &[Vec<(usize, WriteTicket)>],
    outcomes: &[Vec<Outcome>],
    changes: &Changes,
    mvcc: &Mvcc,
) -> Result<(), ReadError> {
    let mut entry_start = changes.after;
    for (tickets, outcomes) in tickets.iter().zip(outcomes) {
        for (number, ticket) in tickets {
            let (Some(record), Some(outcome)) = (ticket.audit_record(), outcomes.get(*number)) else {
                continue;
            };
            let previous = number.checked_sub(1).and_then(|before| outcomes.get(before));
            let after = previous.map_or(entry_start, |previous| previous.revision);
            let entry = &mut record.entry();
            mvcc.for_each_change(changes, after, outcome.revision, &mut |change| {
                entry.add_change(change.key(), change.kind() == EventKind::Delete, change.revision().0);
            })?;
            record_outcome(entry, outcome);
        }
        entry_start = outcomes.last().map_or(entry_start, |last| last.revision);
    }
    Ok(())
}

fn record_outcome(entry: &mut Entry, outcome: &Outcome) {
    let verdict = match &outcome.result {
        // The cause of such an error may quote values.
        Ok(Effect::V2(Err(error)) | Effect::Bridged(V2BridgeWriteResult { result: Err(error), .. })) => {
            Verdict::Failed(format!("v2 error {}", error.code).into())
        }
        Ok(Effect::V2Auth(Err(error))) => Verdict::Failed(error.to_string().into()),
        Ok(Effect::V2(Ok(events))) => {
            for event in events {
                let is_deletion =
                    matches!(event.action, Action::Delete | Action::CompareAndDelete | Action::Expire);
                entry.add_change(event.node.key.as_bytes(), is_deletion, event.index);
            }
            Verdict::Ok
        }
        Ok(effect) => {
            if let Effect::Granted { id, .. } = effect {
                entry.add_id("lease", id.0.cast_unsigned());
            }
            entry.set_revision(outcome.revision.0);
            Verdict::Ok
        }
        Err(CommandError::Auth(why)) if auth_error(*why).is_denial() => {
            Verdict::Denied(auth_error(*why).to_string().into())
        }
        Err(_) => Verdict::Failed("it was refused when it was applied".into()),
    };
    entry.set_write_outcome(verdict);
}
