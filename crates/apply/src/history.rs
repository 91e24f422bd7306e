//! The id of the cluster's history, as stored in the database: see [`ClusterHistory`].

use store::{Batch, Family, Store, StoreError};
use types::{ClusterHistory, HISTORY_LEVEL, HISTORY_ROW, HistoryId, Index};

use crate::StateMachine;

/// The history, once the cluster has given it an id.
pub fn load_cluster_history(store: &Store) -> Result<Option<ClusterHistory>, StoreError> {
    Ok(store.get(Family::Meta, HISTORY_ROW)?.and_then(|row| ClusterHistory::decode(&row)))
}

/// Raises the level, and records the id. The first one counts: a leader may propose one while another is uncommitted.
pub(crate) fn set_history_id(
    store: &Store,
    id: HistoryId,
    index: Index,
    batch: &mut Batch<'_>,
) -> Result<(), StoreError> {
    crate::level::raise_cluster_level(store, HISTORY_LEVEL, batch)?;
    if load_cluster_history(store)?.is_none() {
        batch.put(Family::Meta, HISTORY_ROW, &ClusterHistory::new(id, index, None).encode());
    }
    Ok(())
}

impl StateMachine {
    /// Begins a new history after the last applied entry. This bypasses the log, so it is only for a member that is about
    /// to [become the only one](Self::forsake_others), which also makes it durable.
    pub fn fork_history(&mut self, id: HistoryId, parent: HistoryId) -> Result<(), StoreError> {
        let mut batch = self.store.batch();
        batch.put(
            Family::Meta,
            HISTORY_ROW,
            &ClusterHistory::new(id, self.position.index, Some(parent)).encode(),
        );
        self.store.write(batch)
    }
}
