//! Serializable reads return the state at the reported revision. Between two crashes of a member, their revisions
//! never decrease.

use std::collections::BTreeMap;

use super::linearizable::Past;
use super::{Verdict, require};
use crate::history::{Answer, Ask, History};

const NAME: &str = "reads";

/// Compares all serializable reads of a history with the states of the model.
pub(crate) fn check(history: &History, past: &Past) -> Verdict {
    let mut newest: BTreeMap<(usize, u64), u64> = BTreeMap::new();
    let mut reads: Vec<_> = history.operations.iter().filter(|read| read.ended.is_some()).collect();
    reads.sort_by_key(|read| read.ended);
    for read in reads {
        let (Ask::Serial(range), Some(Answer::Read { revision, pairs, .. })) = (&read.ask, &read.answer)
        else {
            continue;
        };
        past.shows(NAME, range, *revision, pairs)?;
        let seen = newest.entry((read.place, read.life)).or_default();
        require(NAME, *seen <= revision.0, || {
            format!("member {} returned revision {} after {seen}", read.place, revision.0)
        })?;
        *seen = revision.0;
    }
    Ok(())
}
