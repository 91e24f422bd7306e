//! Whether a restore begins above every history that is known to have served clients.
//!
//! INVARIANT: the archive and the old data can only refuse a restore. Each host restores by itself, so the result must not
//! depend on them.

use types::{FORCED_TERMS, Revision, Term};
use wal_archive::HistoryExtent;

use crate::create::{REVISION_JUMP, restored_position};
use crate::{RecoveryError, RestorePlan};

/// The revisions in an entry soon after a restore are assumed to be no more than this.
const ENTRY_REVISIONS_MAX: u64 = 1024;

/// The numbers of a history that clients expect never to go back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Counters {
    pub(crate) revision: Revision,
    /// 0 if it is not known.
    pub(crate) v2_index: u64,
    pub(crate) term: Term,
}

impl Counters {
    pub(crate) fn of(machine: &apply::StateMachine) -> Self {
        Self {
            revision: machine.mvcc().revision(),
            v2_index: machine.v2().index(),
            term: machine.position().term,
        }
    }

    /// One of `seen` that this state would not exceed after a jump by `bump_revision`, and a jump that is enough for all. That is
    /// rounded, so that members whose data ends at different entries suggest the same.
    pub(crate) fn find_conflict(self, seen: &[Self], bump_revision: u64) -> Option<(Self, u64)> {
        let lead = |seen: &Self| {
            seen.revision.0.saturating_sub(self.revision.0).max(seen.v2_index.saturating_sub(self.v2_index))
        };
        let term = restored_position(self.term, Some(bump_revision)).term;
        let conflict = seen.iter().find(|seen| lead(seen) >= bump_revision.max(1) || seen.term >= term)?;
        let jumps = |seen: &Self| {
            let terms = (seen.term.0 / FORCED_TERMS).saturating_sub(self.term.0 / FORCED_TERMS);
            terms.max(lead(seen).saturating_add(REVISION_JUMP / 2) / REVISION_JUMP) + 1
        };
        Some((*conflict, seen.iter().map(jumps).max()?.saturating_mul(REVISION_JUMP)))
    }
}

/// Compares a restore of `target` with the histories of its archive, if it raises the revision.
pub(crate) fn check(
    histories: &[HistoryExtent],
    plan: &RestorePlan,
    target: Counters,
) -> Result<(), RecoveryError> {
    let Some(bump_revision) = plan.bump_revision else { return Ok(()) };
    match target.find_conflict(&served_histories(histories, plan, target), bump_revision) {
        Some((Counters { revision, term, .. }, bump)) => {
            Err(RecoveryError::BumpTooSmall { revision, term, bump })
        }
        None => Ok(()),
    }
}

/// How far each history of an archive has got, except the one that other hosts have begun with this very restore.
pub(crate) fn served_histories(
    histories: &[HistoryExtent],
    plan: &RestorePlan,
    target: Counters,
) -> Vec<Counters> {
    let (begin, position) = (
        target.revision.0.saturating_add(plan.bump_revision.unwrap_or(0)),
        restored_position(target.term, plan.bump_revision),
    );
    let is_this_restore = |history: &HistoryExtent| {
        history.term.0 / FORCED_TERMS == position.term.0 / FORCED_TERMS
            && !history.members.contains(&plan.member)
            && history.first_snapshot.is_none_or(|(index, first)| {
                let written_max =
                    index.0.saturating_sub(position.index.0).saturating_mul(ENTRY_REVISIONS_MAX);
                first.cluster == plan.cluster
                    && first.history.is_none_or(|about| about.parent.is_none())
                    && first.revision.0.checked_sub(begin).is_some_and(|written| written <= written_max)
            })
    };
    // Without an entry of its own, a history has served nobody.
    let served =
        histories.iter().filter(|history| history.last > position.index && !is_this_restore(history));
    served.map(|history| Counters { revision: history.revision, v2_index: 0, term: history.term }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counters((revision, v2_index, term): (u64, u64, u64)) -> Counters {
        Counters { revision: Revision(revision), v2_index, term: Term(term) }
    }

    #[test]
    fn each_counter_that_would_go_back_is_refused_and_the_suggested_bump_is_enough() {
        let backup = counters((50, 70, 3));
        for (seen, bump_revision, suggested) in [
            ((900, 900, 9), REVISION_JUMP, None),
            ((50, 70, 3), 0, None),
            ((51, 70, 3), 0, Some(1)),
            ((60, 70, 3), 10, Some(1)),
            ((50, 99, 3), 10, Some(1)),
            ((50, 70, 1_000_001), REVISION_JUMP, Some(2)),
            ((1_000_000_060, 1_000_000_070, 1_000_001), REVISION_JUMP, Some(2)),
            ((50, 2_600_000_000, 3), REVISION_JUMP, Some(4)),
        ] {
            let seen = [counters(seen)];
            let bump = backup.find_conflict(&seen, bump_revision).map(|(_, bump)| bump);
            assert_eq!(bump, suggested.map(|jumps| jumps * REVISION_JUMP), "{seen:?}");
            assert_eq!(backup.find_conflict(&seen, bump.unwrap_or(bump_revision)), None);
        }
    }
}
