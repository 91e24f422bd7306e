//! The id of the cluster's history, as stored in the database: see [`ClusterHistory`].

use backend::{Batch, Family, Store, StoreError};
use types::{ClusterHistory, HISTORY_LEVEL, HISTORY_ROW, HistoryId, Index};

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
