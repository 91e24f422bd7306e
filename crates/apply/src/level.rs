//! The cluster's level, as stored in the database: see [`types::LEVEL`].

use backend::{Batch, Family, Store, StoreError};
use types::{FIRST_LEVEL, LEVEL_ROW};

/// The level that all members are known to support.
pub fn cluster_level(store: &Store) -> Result<u32, StoreError> {
    Ok(decode_level(store.get(Family::Meta, LEVEL_ROW)?.as_deref()))
}

pub(crate) fn decode_level(row: Option<&[u8]>) -> u32 {
    row.and_then(|row| Some(u32::from_be_bytes(*row.first_chunk()?))).unwrap_or(FIRST_LEVEL)
}

/// The level never goes back.
pub(crate) fn raise_cluster_level(
    store: &Store,
    level: u32,
    batch: &mut Batch<'_>,
) -> Result<(), StoreError> {
    if level > cluster_level(store)? {
        batch.put(Family::Meta, LEVEL_ROW, &level.to_be_bytes());
    }
    Ok(())
}
