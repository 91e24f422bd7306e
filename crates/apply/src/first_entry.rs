//! The first entry after a restore begins the new history: it gives it an id, and makes the revisions jump.
//!
//! All machines restore the same data, so none of them can decide the jump. The first leader takes its term from its clock,
//! and every member derives the jump from the term of that leader's first entry.
//!
//! INVARIANT: no client is served before that entry is applied, because a member is ready only after a read index.

use backend::{Batch, Family, Store, StoreError};
use mvcc::Writer;
use serde::{Deserialize, Serialize};
use types::{HistoryId, RevisionClock};

use crate::{ApplyError, Entry, StateMachine, history};

pub(crate) const PENDING_ROW: &[u8] = b"apply/pending";
pub(crate) const CLOCK_ROW: &[u8] = b"apply/clock";

/// What a restore leaves to the first entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PendingHistory {
    /// How far the v3 revision and the v2 index jump at least. `None` keeps them, with their histories.
    pub minimum_bump: Option<u64>,
    /// A member whose clock is before this does not start. It differs between members, and applying does not use it.
    pub earliest: RevisionClock,
}

pub(crate) fn load_pending(store: &Store) -> Result<Option<PendingHistory>, crate::OpenError> {
    let row = store.get(Family::Meta, PENDING_ROW).map_err(crate::PositionError::from)?;
    row.map(|row| serde_json::from_slice(&row).map_err(|_| crate::PositionError::Damaged.into())).transpose()
}

/// The clock's value at the last jump of the revision, if that has used the clock.
pub fn last_jump(store: &Store) -> Result<Option<RevisionClock>, StoreError> {
    let row = store.get(Family::Meta, CLOCK_ROW)?;
    Ok(row.and_then(|row| Some(RevisionClock(u64::from_be_bytes(*row.first_chunk()?)))))
}

pub(crate) fn stage_last_jump(clock: RevisionClock, batch: &mut Batch<'_>) {
    batch.put(Family::Meta, CLOCK_ROW, &clock.0.to_be_bytes());
}

impl StateMachine {
    /// What is left to do, if the state was restored and has applied no entry since.
    pub fn pending_history(&self) -> Option<PendingHistory> {
        self.pending
    }

    /// Raises the auth revision to the clock, and so above that of every token of an earlier history.
    pub(crate) fn end_tokens(&self, clock: RevisionClock, batch: &mut Batch<'_>) {
        let known = self.auth.revision();
        self.auth.bump_revision(clock.bump(known, 0, Some(RevisionClock(known))), batch);
    }

    /// Precedes the commands of `entry`, which is the first one of its run.
    pub(crate) fn begin_history(
        &self,
        pending: PendingHistory,
        entry: &Entry,
        writer: &mut Writer<'_>,
        batch: &mut Batch<'_>,
    ) -> Result<(), ApplyError> {
        let (clock, last) = (RevisionClock(entry.term.0), last_jump(&self.store)?);
        batch.delete(Family::Meta, PENDING_ROW);
        let id = HistoryId(self.fingerprint.chain_term(entry.term).0);
        history::set_history_id(&self.store, id, entry.index, batch)?;
        self.end_tokens(clock, batch);
        if let Some(minimum) = pending.minimum_bump {
            writer
                .bump_revision(clock.bump(writer.revision().0, minimum, last))
                .map_err(|source| ApplyError::Mvcc { index: entry.index, source })?;
            self.v2.bump_index(clock.bump(self.v2.index(), minimum, last), batch);
            stage_last_jump(clock, batch);
        }
        Ok(())
    }
}
