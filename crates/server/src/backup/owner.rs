//! Which backup files are this member's own: those with its id and that of its history.
//!
//! A cluster gives its history an id through the log, once all members support that. Until then, each member uses a
//! provisional id, which is derived from the random salt of its WAL, and so changes whenever its data directory is new.
//!
//! INVARIANT: a member only continues and replaces files that it owns. Files without an id have no owner.

use backend::{Store, StoreError};
use stdx::Sha256;
use types::{ClusterHistory, HistoryId, Index, MemberId};

/// A member at one point of its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BackupIdentity {
    pub(crate) member: MemberId,
    pub(crate) history: ClusterHistory,
    provisional: HistoryId,
}

/// The provisional id of the member whose WAL has this salt. The salt itself is kept from clients.
pub(crate) fn provisional_history_id(salt: u64) -> HistoryId {
    let digest = Sha256::digest(&salt.to_be_bytes());
    HistoryId(u64::from_be_bytes(*digest.first_chunk().expect("a digest has 32 bytes")))
}

/// The history of the data in `store`.
pub(crate) fn load_history(store: &Store, provisional: HistoryId) -> Result<ClusterHistory, StoreError> {
    Ok(apply::load_cluster_history(store)?.unwrap_or(ClusterHistory::provisional(provisional)))
}

impl BackupIdentity {
    pub(crate) fn load(store: &Store, member: MemberId, provisional: HistoryId) -> Result<Self, StoreError> {
        Ok(Self { member, history: load_history(store, provisional)?, provisional })
    }

    /// Whether a file with these ids in its name is this member's own.
    pub(crate) fn owns_file(&self, member: MemberId, history: Option<HistoryId>) -> bool {
        // A forced member may run on a copy of the directory, whose original has the same provisional id.
        let is_earlier_id = |id| id == self.provisional && self.history.parent.is_none();
        member == self.member && history.is_some_and(|id| id == self.history.id || is_earlier_id(id))
    }

    /// The id under which entry `first` is archived, and the last entry up to `end` with the same id. The entry that names
    /// the history still has the provisional id, so that a restore can follow from one to the other.
    pub(crate) fn history_id_for_entries(&self, first: Index, end: Index) -> (HistoryId, Index) {
        if first <= self.history.since {
            (self.provisional, end.min(self.history.since))
        } else {
            (self.history.id, end)
        }
    }
}
