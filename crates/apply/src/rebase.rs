//! Makes restored data the beginning of a new log.
//!
//! Each member is restored by itself, perhaps from a snapshot of its own. Raft takes equal positions for equal states, and
//! cannot repair a member whose state is ahead of the leader's log.
//!
//! INVARIANT: members that were restored from equal data have the same position, fingerprint and [`restored_data_hash`],
//! wherever in the old log their data was taken. For different data or options, the hash differs.

use backend::{Direction, Family, Span, Store, StoreError};
use mvcc::ReadError;
use types::{REVISION_CLOCK_LEVEL, RecoveryRecord};

use crate::content_hash::{LeaseTtlHashing, hash_rows};
use crate::first_entry::{PENDING_ROW, stage_last_jump};
use crate::{Fingerprint, PendingHistory, Position, StateMachine, fork, last_jump};

const ROW: &[u8] = b"apply/restored";

/// How restored data begins its log.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rebase {
    /// The entry after which the log begins.
    pub position: Position,
    /// Whether the leases can still be renewed.
    pub keeps_leases: bool,
    /// How far the auth revision jumps now, which ends all tokens.
    pub auth_bump: u64,
    /// Whether the cluster begins at [`REVISION_CLOCK_LEVEL`], so that it need not wait for all members to get there.
    pub sets_level: bool,
    /// What is left to the first entry. That sets the level too.
    pub pending: Option<PendingHistory>,
}

/// Identifies the data that the cluster was restored from. Zero if it was not restored.
pub fn restored_data_hash(store: &Store) -> Result<u64, StoreError> {
    let row = store.get(Family::Meta, ROW)?;
    Ok(row.and_then(|row| Some(u64::from_be_bytes(*row.first_chunk()?))).unwrap_or(0))
}

impl StateMachine {
    /// Durably moves the state to the new position, and removes all that refers to the old log. Follows [`Self::restore_cluster`].
    #[expect(clippy::missing_panics_doc, reason = "the row has only numbers")]
    pub fn reset_log_position(self, rebase: Rebase) -> Result<(), ReadError> {
        let Rebase { position, keeps_leases, auth_bump, sets_level, pending } = rebase;
        let last = last_jump(&self.store)?.filter(|_| pending.is_some());
        let mut batch = self.store.batch();
        let own_rows = Span { lower: Some(b"apply/".to_vec()), upper: Some(b"apply0".to_vec()) };
        let mut cursor = self.store.scan(Family::Meta, &own_rows, Direction::Forward);
        while let Some(key) = cursor.key() {
            batch.delete(Family::Meta, key);
            cursor.step();
        }
        cursor.finish()?;
        self.auth.bump_revision(auth_bump, &mut batch);
        if !keeps_leases {
            let record = RecoveryRecord { lease_cutoff: Some(position.index), ..RecoveryRecord::default() };
            fork::stage_recovery_record(&record, &mut batch);
        }
        if sets_level || pending.is_some() {
            batch.put(Family::Meta, types::LEVEL_ROW, &REVISION_CLOCK_LEVEL.to_be_bytes());
        }
        if let Some(pending) = pending {
            batch.put(Family::Meta, PENDING_ROW, &serde_json::to_vec(&pending).expect("it has only numbers"));
        }
        if let Some(last) = last {
            stage_last_jump(last, &mut batch);
        }
        self.leases.apply_log_reset(position.index, &mut batch);
        self.store.write(batch)?;

        let content = hash_rows(&self.store.snapshot(), LeaseTtlHashing::Ignored, &mut || true)?;
        // It is never cancelled. The high bit keeps it apart from a cluster that was not restored.
        let bump = pending.map(|pending| pending.minimum_bump.map_or(0, |minimum| minimum.saturating_add(1)));
        let level = (sets_level && pending.is_none()).then_some(REVISION_CLOCK_LEVEL.into());
        let options = [(!keeps_leases).then_some(0), bump, last.map(|last| last.0), level];
        let add = |hash, (place, number): (u8, Option<u64>)| {
            number.map_or(hash, |number| {
                crc32c::crc32c_append(hash, &[&[place][..], &number.to_be_bytes()].concat())
            })
        };
        let hash = 1 << 32 | u64::from((0..).zip(options).fold(content.unwrap_or_default(), add));
        let mut batch = self.store.batch();
        batch.put(Family::Meta, ROW, &hash.to_be_bytes());
        position.write_to_batch(Fingerprint(hash).chain_restore(&self.members.list(), None), &mut batch);
        self.store.write(batch)?;
        Ok(self.store.flush()?)
    }
}
