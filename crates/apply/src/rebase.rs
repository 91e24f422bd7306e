//! Makes restored data the beginning of a new log.
//!
//! Each member is restored by itself, perhaps from a snapshot of its own. Raft takes equal positions for equal states, and
//! cannot repair a member whose state is ahead of the leader's log.
//!
//! INVARIANT: members that were restored from equal data have the same position, fingerprint and [`restored_data_hash`],
//! wherever in the old log their data was taken. For different data, the hash differs.

use backend::{Direction, Family, Span, Store, StoreError};
use mvcc::ReadError;

use crate::content_hash::{LeaseTtlHashing, hash_rows};
use crate::{Fingerprint, Position, StateMachine};

const ROW: &[u8] = b"apply/restored";

/// Identifies the data that the cluster was restored from. Zero if it was not restored.
pub fn restored_data_hash(store: &Store) -> Result<u64, StoreError> {
    let row = store.get(Family::Meta, ROW)?;
    Ok(row.and_then(|row| Some(u64::from_be_bytes(*row.first_chunk()?))).unwrap_or(0))
}

impl StateMachine {
    /// Durably moves the state to `position`, and removes all that refers to the old log. Follows [`Self::restore_cluster`].
    pub fn reset_log_position(self, position: Position) -> Result<(), ReadError> {
        let mut batch = self.store.batch();
        let own_rows = Span { lower: Some(b"apply/".to_vec()), upper: Some(b"apply0".to_vec()) };
        let mut cursor = self.store.scan(Family::Meta, &own_rows, Direction::Forward);
        while let Some(key) = cursor.key() {
            batch.delete(Family::Meta, key);
            cursor.step();
        }
        cursor.finish()?;
        self.end_tokens(position.term, &mut batch);
        self.leases.apply_log_reset(position.index, &mut batch);
        self.store.write(batch)?;

        let content = hash_rows(&self.store.snapshot(), LeaseTtlHashing::Ignored, &mut || true)?;
        // It is never cancelled. The high bit keeps it apart from a cluster that was not restored.
        let hash = 1 << 32 | u64::from(content.unwrap_or_default());
        let mut batch = self.store.batch();
        batch.put(Family::Meta, ROW, &hash.to_be_bytes());
        position.write_to_batch(Fingerprint(hash).chain_restore(&self.members.list(), None), &mut batch);
        self.store.write(batch)?;
        Ok(self.store.flush()?)
    }
}
