//! Spilling: a writer whose changes outgrow their budget writes their rows early, and forgets most of them.
//!
//! Readers ignore rows above the published revision, so these need not share a batch with the applied index. Flushes keep the
//! order of writes, so the writer's last batch commits them all.
//!
//! The writer still has to see its own changes. The published index does not change while it exists, so a deleted key
//! becomes one bit at its rank there. Keys that it has put stay in the overlay, without their values: the log entry
//! limits their number.
//!
//! INVARIANT: no result depends on whether or when a writer spills.
//! INVARIANT: rows above the stored revision exist only while that is marked as open (`crate::uncommitted`).

use std::collections::BTreeMap;
use std::ops::Range;

use backend::Family;
use parking_lot::RwLockWriteGuard;
use types::Revision;

use super::{LeaseMove, Writer, stage_changes};
use crate::events::Change;
use crate::index::Index;
use crate::read::range_query::RangeEntry;
use crate::{WriteError, uncommitted};

/// After its first spill, a writer has this fraction of its budget, because the changes before it stay in memory.
const LATER_BUDGET_DIVISOR: usize = 8;
/// A spill writes its changes in batches of at most this many.
const BATCH_CHANGES_MAX: usize = 4096;
const BLOCK_RANKS: u64 = u64::BITS as u64;

/// Called after each spill, with what [`Writer::take_lease_moves`] would return.
type OnSpill<'a> = &'a (dyn Fn(Vec<LeaseMove>) + Sync);

/// When a writer spills, and what it has spilled.
#[derive(Default)]
pub(super) struct Spill<'a> {
    budget: Option<(usize, OnSpill<'a>)>,
    /// Asked once, when the budget is reached, for the size from which the first spill is really needed.
    measure_threshold: Option<&'a (dyn Fn() -> usize + Sync)>,
    threshold: usize,
    /// Held from the first spill on.
    lock: Option<RwLockWriteGuard<'a, ()>>,
    /// The published keys that were deleted since then, and are not in the overlay.
    pub(super) deleted: DeletedRanks,
    /// The ranks of the keys that are deleted next, if they are known.
    pub(super) next_ranks: Range<u64>,
    /// Those of their changes that have no rows yet.
    pub(super) unstaged: Vec<Change>,
}

impl<'a> Writer<'a> {
    /// Lets the writer write rows early when [`Self::unstaged_bytes`] reaches `bytes_max`. `on_spill` then gets the lease
    /// moves so far, and may block. A writer that has spilled must be published, or the keyspace opened again.
    pub fn spill_above(&mut self, bytes_max: usize, on_spill: OnSpill<'a>) {
        self.spill.budget = Some((bytes_max, on_spill));
    }

    /// Puts the first spill off until [`Self::unstaged_bytes`] also reaches the result of `measure_threshold`, which is only
    /// called when the writer would spill otherwise.
    pub fn defer_spill(&mut self, measure_threshold: &'a (dyn Fn() -> usize + Sync)) {
        self.spill.measure_threshold = Some(measure_threshold);
    }

    /// The memory for the changes that are not in a batch yet, and for their rows.
    pub fn unstaged_bytes(&self) -> usize {
        self.unstaged_bytes
    }

    /// Whether it has written rows early. [`Self::changes`] is then incomplete, and [`Self::publish`] lists none.
    pub fn has_spilled(&self) -> bool {
        self.spill.lock.is_some()
    }

    /// Visits the changes after `revision` in order, also those that were spilled.
    pub fn for_each_change_after(
        &mut self,
        revision: Revision,
        visit: &mut dyn FnMut(&Change),
    ) -> Result<(), WriteError> {
        if self.has_spilled() {
            self.write_rows()?;
            return Ok(self.mvcc.for_each_stored_change(revision, self.revision, visit)?);
        }
        let changes = self.overlay.changes();
        changes[changes.partition_point(|change| change.revision() <= revision)..].iter().for_each(visit);
        Ok(())
    }

    /// The ranks of the keys of a page, if all will be deleted by their rank, and they are neighbours in the index.
    pub(super) fn consecutive_ranks(&self, page: &[RangeEntry]) -> Option<Range<u64>> {
        if !self.has_spilled() || page.iter().any(|entry| entry.meta.modified.revision() > self.base) {
            return None;
        }
        let index = &self.mvcc.state.read().index;
        let ranks = index.rank(&page.first()?.key)..index.rank(&page.last()?.key) + 1;
        (ranks.end - ranks.start == page.len() as u64).then_some(ranks)
    }

    pub(super) fn spill_if_full(&mut self) -> Result<(), WriteError> {
        let Some((bytes_max, on_spill)) = self.spill.budget else { return Ok(()) };
        if self.unstaged_bytes < if self.has_spilled() { bytes_max / LATER_BUDGET_DIVISOR } else { bytes_max }
        {
            return Ok(());
        }
        if !self.has_spilled() {
            if let Some(measure) = self.spill.measure_threshold.take() {
                self.spill.threshold = measure();
            }
            if self.unstaged_bytes < self.spill.threshold {
                return Ok(());
            }
            self.spill.lock = Some(self.mvcc.spill_lock.write());
            let (key, record) = uncommitted::open_revision_row(self.base);
            let mut batch = self.mvcc.store.batch();
            batch.put(Family::Meta, key, &record);
            self.mvcc.store.write(batch)?;
        }
        self.write_rows()?;
        on_spill(self.take_lease_moves());
        Ok(())
    }

    /// RocksDB makes this wait while its memtables are full.
    fn write_rows(&mut self) -> Result<(), WriteError> {
        for unstaged in [&self.overlay.changes()[self.staged..], &self.spill.unstaged] {
            for changes in unstaged.chunks(BATCH_CHANGES_MAX) {
                let mut batch = self.mvcc.store.batch();
                stage_changes(changes, &mut batch);
                self.mvcc.store.write(batch)?;
            }
        }
        self.overlay.drop_values();
        self.mark_staged();
        Ok(())
    }
}

/// Deleted keys by their rank in the published index: a bit for each, by block of ranks and by revision of the deletion.
#[derive(Default)]
pub(super) struct DeletedRanks(BTreeMap<(u64, Revision), u64>);

impl DeletedRanks {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn insert(&mut self, rank: u64, revision: Revision) {
        *self.0.entry((rank / BLOCK_RANKS, revision)).or_default() |= 1 << (rank % BLOCK_RANKS);
    }

    /// Whether the key with this rank was deleted at or before `until`.
    pub(super) fn contains(&self, rank: u64, until: Revision) -> bool {
        let block = rank / BLOCK_RANKS;
        let mut deleted = self.0.range((block, Revision(0))..=(block, until));
        deleted.any(|(_, bits)| bits >> (rank % BLOCK_RANKS) & 1 == 1)
    }

    /// How many of the keys with these ranks were deleted at or before `until`.
    pub(super) fn count(&self, ranks: Range<u64>, until: Revision) -> u64 {
        ranks.filter(|rank| self.contains(*rank, until)).count() as u64
    }

    /// Removes the keys from the last to the first, so that the others keep their ranks. Returns their number.
    pub(super) fn remove_from(mut self, index: &mut Index) -> u64 {
        let (mut key, before) = (Vec::new(), index.len());
        while let Some(((block, _), mut bits)) = self.0.pop_last() {
            while let Some(same_block) = self.0.last_entry().filter(|entry| entry.key().0 == block) {
                bits |= same_block.remove();
            }
            for bit in (0..BLOCK_RANKS).rev().filter(|bit| bits >> bit & 1 == 1) {
                let (found, _) = index.select(block * BLOCK_RANKS + bit).expect("the key is published");
                found.clone_into(&mut key);
                index.remove(&key);
            }
        }
        before - index.len()
    }
}
