//! The physical part of a compaction: deletes the rows that can no longer be read, a few at a time.
//!
//! A sweep processes the changes in order, up to the compacted revision. Each change knows the position of the version
//! that it replaced, so it need not search for that. A deletion before the compacted revision is deleted too. One
//! at the compacted revision is kept until a later compaction, for watches that start there. The version of each key
//! that was current at the compacted revision is kept. The row of a change is deleted together with the row of its
//! version.
//!
//! Each call writes one batch with the deletions and the new progress, so after a crash either both exist or neither. A
//! sweep never touches rows after the compacted revision, so it does not conflict with readers or the writer.

use backend::{Batch, Direction, Family, Span, Store};
use types::Revision;

use crate::hash::HistoryHash;
use crate::row::{self, ChangeKind, ChangePosition, EventRecord};
use crate::{Damage, Mvcc, OpenError, PhysicalCompactionError};

/// A step ends when its batch has this size, because keys can be long.
const STEP_BYTES_MAX: usize = 1 << 20;

/// The result of one step of a sweep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionStepResult {
    /// Whether nothing is left to delete for the current compaction, as far as [`Mvcc::history_start`] allows.
    pub done: bool,
    /// The number of changes checked.
    pub changes: usize,
    /// The number of versions deleted.
    pub removed: usize,
}

/// Before a sweep, the hash is computed in steps of this many bytes.
const HASH_STEP_BYTES: usize = 1 << 20;

/// The position of the sweep.
#[derive(Clone, Copy)]
struct CompactionCursor {
    /// The compacted revision for which it was made.
    swept_revision: Revision,
    /// The next change to check.
    next: ChangePosition,
}

impl Mvcc {
    /// Deletes rows that can no longer be read. Checks at most `changes_max` changes, and ends with the one at which `removed_max`
    /// versions are deleted. Other writes wait only for the deletions, so a step may check many more changes than it deletes.
    pub fn physical_compaction_step(
        &self,
        changes_max: usize,
        removed_max: usize,
    ) -> Result<CompactionStepResult, PhysicalCompactionError> {
        let hash = &mut *self.sweep_hash.lock();
        let swept_revision = self.state.read().compacted.unwrap_or_default();
        let before = self.read_compaction_progress()?;
        let start = self.history_start();
        let end =
            ChangePosition::new(if start < swept_revision { start } else { swept_revision.next() }.0, 0);
        let mut progress = CompactionCursor { swept_revision, next: before.next };
        if before.swept_revision != swept_revision {
            if !self.step_pre_compaction_hash(hash, swept_revision)? {
                return Ok(CompactionStepResult::default());
            }
            // Deletions at the old target were kept. They are now before the new target.
            progress.next = progress.next.min(ChangePosition::new(before.swept_revision.0, 0));
        } else if progress.next >= end {
            return Ok(CompactionStepResult { done: true, ..CompactionStepResult::default() });
        }
        let end = end.max(progress.next);
        let mut swept = CompactionStepResult::default();
        let mut removal = DeleteBatch { batch: self.store.batch(), row_key: Vec::new(), versions: 0 };
        let span =
            Span { lower: Some(progress.next.to_row_key().to_vec()), upper: Some(end.to_row_key().to_vec()) };
        let mut changes = self.store.scan(Family::Revisions, &span, Direction::Forward);
        while swept.changes < changes_max
            && removal.versions < removed_max
            && removal.batch.size_bytes() < STEP_BYTES_MAX
            && let Some((row_key, record)) = changes.row()
        {
            let (position, event) = EventRecord::decode(row_key, record)?;
            // Changes before the previous position were already processed; only their deletions are checked again.
            if event.kind != ChangeKind::Created && position >= before.next {
                removal.delete_version(event.key, event.replaced);
            }
            if event.kind == ChangeKind::Deleted && position.revision() < swept_revision {
                removal.delete_version(event.key, position);
            }
            swept.changes += 1;
            progress.next = ChangePosition::new(position.main, position.sub.saturating_add(1));
            changes.step();
        }
        changes.finish()?;
        if changes.key().is_none() {
            swept.done = true;
            progress.next = end;
        }
        let CompactionCursor { swept_revision, next } = progress;
        let record =
            row::encode_meta_numbers(row::META_SWEPT, &[swept_revision.0, next.main, u64::from(next.sub)]);
        removal.batch.put(Family::Meta, row::META_SWEPT, &record);
        drop(changes);
        swept.removed = removal.versions;
        self.store.write(removal.batch)?;
        Ok(swept)
    }

    /// Takes one step to record the hash at `target`, for which the rows are needed that the sweep will delete. Returns
    /// whether the sweep may begin.
    fn step_pre_compaction_hash(
        &self,
        under_way: &mut Option<HistoryHash>,
        target: Revision,
    ) -> Result<bool, PhysicalCompactionError> {
        let snapshot = self.store.snapshot();
        let hash = match under_way.take() {
            // Compactions that follow each other this quickly must not keep the sweep from ever beginning.
            Some(hash) => Some(hash).filter(|hash| hash.revision() == target),
            None => HistoryHash::begin_before_compaction::<PhysicalCompactionError>(
                &self.store,
                &snapshot,
                target,
            )?,
        };
        let Some(mut hash) = hash else { return Ok(true) };
        if !hash.hash_next_keys::<PhysicalCompactionError>(&snapshot, HASH_STEP_BYTES)? {
            *under_way = Some(hash);
            return Ok(false);
        }
        let mut batch = self.store.batch();
        hash.add_to_batch(&mut batch);
        self.store.write(batch)?;
        Ok(true)
    }

    /// The number of compacted revisions that the sweep still has to check.
    pub fn physical_compaction_backlog(&self) -> Result<u64, PhysicalCompactionError> {
        let (target, progress) = (self.compacted_revision(), self.read_compaction_progress()?);
        Ok(if target.0 == 0 || progress.swept_revision == target && progress.next.main > target.0 {
            0
        } else {
            target.next().0.saturating_sub(progress.next.main)
        })
    }

    fn read_compaction_progress(&self) -> Result<CompactionCursor, PhysicalCompactionError> {
        let record = self.store.get(Family::Meta, row::META_SWEPT)?;
        let [target, main, sub] = match record {
            Some(record) => row::decode_meta_numbers(row::META_SWEPT, &record)?,
            None => [0; 3],
        };
        let sub = u32::try_from(sub).map_err(|_| Damage::malformed_row(Family::Meta, row::META_SWEPT))?;
        Ok(CompactionCursor { swept_revision: Revision(target), next: ChangePosition::new(main, sub) })
    }
}

/// The compacted revision of the last sweep. All changes after it still have their rows.
pub(crate) fn physically_compacted_revision(store: &Store) -> Result<Revision, OpenError> {
    let Some(record) = store.get(Family::Meta, row::META_SWEPT)? else { return Ok(Revision::default()) };
    let [target, ..] = row::decode_meta_numbers::<3>(row::META_SWEPT, &record)?;
    Ok(Revision(target))
}

/// A batch that deletes versions.
struct DeleteBatch<'a> {
    batch: Batch<'a>,
    row_key: Vec<u8>,
    versions: usize,
}

impl DeleteBatch<'_> {
    /// Deletes the row of a version, and the row of the change that made it.
    fn delete_version(&mut self, key: &[u8], position: ChangePosition) {
        row::row_key(key, position, &mut self.row_key);
        self.batch.delete(Family::Keys, &self.row_key);
        self.batch.delete(Family::Revisions, &position.to_row_key());
        self.versions += 1;
    }
}
