//! How much of the database is dead: removed or overwritten, but not merged away yet.
//!
//! A [scan](crate::size::live_rows) measures the live rows, and the rest is dead. Until the next scan, that figure only falls, as
//! merges shrink the database. What has died meanwhile is estimated twice: by [a sample](crate::size::row_sample) of the rows, and from the growth.
//!
//! INVARIANT: nothing of this is stored, so it is right after an upgrade or a rollback.

use parking_lot::Mutex;

use crate::options::ARENA_BLOCK_BYTES_MAX;
use crate::size::live_rows::{LiveRows, scale};
use crate::size::quota::{EMPTY_BYTES, QUOTA_FAMILIES};
use crate::size::row_sample::{RowHash, RowSample};
use crate::size::usage::MEMTABLES_SIZE;
use crate::{Family, Store, StoreError};

/// A part of the database, and how its size is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeScope {
    /// The v3 keyspace, as [`Store::db_size_bytes`] counts it.
    Quota,
    /// All files and memtables.
    Disk,
}

impl SizeScope {
    /// The families that it covers.
    pub fn families(self) -> &'static [Family] {
        match self {
            Self::Quota => &QUOTA_FAMILIES,
            Self::Disk => &Family::ALL,
        }
    }
}

/// What is known about the dead rows of a [`SizeScope`], in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeadRows {
    /// Live and dead rows together.
    pub total: u64,
    /// What the last scan found dead, as far as it is still there.
    pub measured: u64,
    /// That, and as much of what has died since as both of the following estimates agree on.
    pub likely: u64,
    /// The v3 rows that were removed since the scan, and not merged. What was never scanned counts completely.
    pub removed: u64,
    /// The same, if the removed rows did not compress at all.
    pub removed_max: u64,
    /// The growth since the scan, if rows were also removed or overwritten.
    pub grown: u64,
}

/// A size at the last scan.
#[derive(Clone, Copy)]
struct Measurement {
    live: u64,
    dead: u64,
    /// The smallest size since the scan began.
    total_min: u64,
}

impl Measurement {
    fn all_live(live: u64) -> Self {
        Self { live, dead: 0, total_min: live }
    }

    /// The dead part of what now has this `total` size.
    fn dead_of(&mut self, total: u64) -> u64 {
        self.total_min = self.total_min.min(total);
        self.dead = self.dead.min(total.saturating_sub(self.live));
        self.dead
    }
}

/// Counts of the removals from `Keys` since the store was opened.
#[derive(Clone, Copy, Default)]
struct Removals {
    rows: u64,
    /// Estimated by the sample.
    bytes: u64,
}

#[derive(Default)]
struct ScanResults {
    families: [Option<Measurement>; Family::ALL.len()],
    quota: Option<Measurement>,
    /// `None` until the keys were read, which takes a removal.
    keys: Option<LiveRows>,
    removals: Removals,
    /// Those that the last scan has covered. Their bytes also include those of a later merge.
    removals_before_scan: Removals,
    removed_bytes_before_merge: u64,
    /// A merge leaves the dead rows that a snapshot holds.
    was_merged: bool,
}

impl ScanResults {
    fn has_new_removals(&self) -> bool {
        self.removals.rows > self.removals_before_scan.rows
    }

    fn new_removed_bytes(&self) -> u64 {
        self.removals.bytes - self.removals_before_scan.bytes
    }

    /// The part of `total` that was removed since the scan found `live`.
    fn removed_bytes(&self, live: u64, total: u64) -> u64 {
        match self.keys {
            _ if !self.has_new_removals() => 0,
            Some(keys) if keys.raw_bytes > 0 => {
                scale(live, self.new_removed_bytes(), keys.raw_bytes).min(total)
            }
            _ => total,
        }
    }
}

#[derive(Default)]
pub(crate) struct DeadRowState {
    results: Mutex<ScanResults>,
    pub(crate) sample: RowSample,
}

impl DeadRowState {
    /// Call it when these rows of [`Family::Keys`] have been removed.
    pub(crate) fn record_removals(&self, rows: &[RowHash]) {
        if !rows.is_empty() {
            let (bytes, removals) = (self.sample.remove(rows), &mut self.results.lock().removals);
            removals.rows += rows.len() as u64;
            removals.bytes += bytes;
        }
    }

    /// The dead part of a family that has this size, if it was measured.
    pub(crate) fn of_family(&self, family: Family, total: u64) -> Option<u64> {
        Some(self.results.lock().families[family as usize].as_mut()?.dead_of(total))
    }

    pub(crate) fn is_v3_measured(&self) -> bool {
        self.results.lock().quota.is_some()
    }
}

impl Store {
    /// Reads only a few counters.
    pub fn dead_rows(&self, scope: SizeScope) -> DeadRows {
        let mut sum = DeadRows::default();
        let mut add = |family: Option<Family>, total: u64| {
            let results = &mut *self.dead_rows.results.lock();
            let slot = family.map_or(&mut results.quota, |family| &mut results.families[family as usize]);
            sum.total += total;
            let Some((dead, last)) = slot.as_mut().map(|last| (last.dead_of(total), *last)) else {
                sum.removed += total;
                return;
            };
            // In the other families, any write can replace a row.
            let is_v3 = family.is_none_or(|family| QUOTA_FAMILIES.contains(&family));
            let removed = if is_v3 { results.removed_bytes(last.live, total) } else { 0 };
            let grown = if !is_v3 || results.has_new_removals() { total - last.total_min } else { 0 };
            let is_sampled = results.keys.is_some_and(|keys| keys.raw_bytes > 0);
            sum.measured += dead;
            sum.likely += dead + if is_sampled { removed.min(grown) } else { 0 };
            sum.removed += removed;
            sum.removed_max += if is_v3 { results.new_removed_bytes().min(total) } else { 0 };
            sum.grown += grown;
        };
        match scope {
            SizeScope::Quota => add(None, self.db_size_bytes()),
            SizeScope::Disk => {
                for family in Family::ALL {
                    add(Some(family), self.family_bytes(family));
                }
            }
        }
        sum
    }

    /// Call it before all of a family is compacted.
    pub fn begin_full_compaction(&self) {
        let mut results = self.dead_rows.results.lock();
        results.removed_bytes_before_merge = results.removals.bytes;
    }

    /// Call it when that has succeeded.
    pub fn record_full_compaction(&self, family: Family) {
        let results = &mut *self.dead_rows.results.lock();
        let quota = results.quota.as_mut().filter(|_| family == Family::Keys);
        results.families[family as usize].iter_mut().chain(quota).for_each(|last| last.dead = 0);
        if family == Family::Keys {
            results.removals_before_scan.bytes = results.removed_bytes_before_merge;
            results.was_merged = true;
        }
    }

    /// Call it instead if a snapshot may have kept dead rows. The family then counts as never scanned.
    pub fn forget_dead_rows(&self, family: Family) {
        let results = &mut *self.dead_rows.results.lock();
        results.families[family as usize] = None;
        results.quota.take_if(|_| QUOTA_FAMILIES.contains(&family));
    }

    /// Measures [`Self::dead_rows`] again. The v3 keyspace is read only if it has changed, and holds removals. `proceed` is
    /// called after every few megabytes. It may pause, and ends the scan by returning `false`.
    pub fn scan_dead_rows(
        &self,
        scope: SizeScope,
        proceed: &mut dyn FnMut() -> bool,
    ) -> Result<(), StoreError> {
        self.scan_v3(proceed)?;
        for &family in scope.families().iter().filter(|family| !QUOTA_FAMILIES.contains(family)) {
            let Some((found, _)) = self.scan_family(family, proceed)? else { break };
            self.dead_rows.results.lock().families[family as usize] = Some(found);
        }
        Ok(())
    }

    fn scan_v3(&self, proceed: &mut dyn FnMut() -> bool) -> Result<(), StoreError> {
        let results = self.dead_rows.results.lock();
        if results.quota.is_some() && !results.has_new_removals() && !results.was_merged {
            return Ok(());
        }
        let (removals, mut key_rows) = (results.removals, results.keys);
        drop(results);
        let counted = self.db_size_bytes();
        let sizes = QUOTA_FAMILIES.map(|family| self.family_bytes(family));
        let (mut found, mut quota) = (sizes.map(Measurement::all_live), Measurement::all_live(counted));
        if QUOTA_FAMILIES.into_iter().any(|family| self.has_tombstones(family)) {
            self.dead_rows.sample.reset_threshold();
            let Some((keys, rows)) = self.scan_family(Family::Keys, proceed)? else { return Ok(()) };
            let Some((revisions, changes)) = self.scan_family(Family::Revisions, proceed)? else {
                return Ok(());
            };
            let logical = EMPTY_BYTES + rows.logical_bytes + changes.logical_bytes;
            let in_use = sizes.iter().sum::<u64>().saturating_sub(keys.dead + revisions.dead).min(logical);
            // Clients divide by the size in use.
            let live = (keys.live + revisions.live).clamp(EMPTY_BYTES, logical);
            (found, key_rows) = ([keys, revisions], Some(rows));
            quota = Measurement { live, dead: counted.saturating_sub(in_use), total_min: counted };
        }
        let mut results = self.dead_rows.results.lock();
        for (family, found) in QUOTA_FAMILIES.into_iter().zip(found) {
            results.families[family as usize] = Some(found);
        }
        (results.quota, results.keys) = (Some(quota), key_rows);
        (results.removals_before_scan, results.was_merged) = (removals, false);
        Ok(())
    }

    fn scan_family(
        &self,
        family: Family,
        proceed: &mut dyn FnMut() -> bool,
    ) -> Result<Option<(Measurement, LiveRows)>, StoreError> {
        let (memtables, total) = (self.int_property(family, MEMTABLES_SIZE), self.family_bytes(family));
        let (unflushed, _) = self.measure_memtables(family)?;
        let Some(rows) = self.estimate_live_rows(family, proceed)? else { return Ok(None) };
        // A memtable is not compressed, has links between its rows, and grows in blocks. None of that is dead.
        let in_memory = memtables.min(unflushed + unflushed / 4 + ARENA_BLOCK_BYTES_MAX as u64);
        let in_files = scale(rows.file_bytes, rows.raw_bytes.saturating_sub(unflushed), rows.raw_bytes);
        let dead = total.saturating_sub(in_memory + in_files);
        Ok(Some((Measurement { live: rows.file_bytes, dead, total_min: total }, rows)))
    }

    fn has_tombstones(&self, family: Family) -> bool {
        // In this order, those that are flushed meanwhile are not missed. A file that cannot be read fails the scan.
        self.unflushed_tombstones(family) > 0
            || self.table_properties(family, None).is_none_or(|files| files.tombstones > 0)
    }
}

#[cfg(test)]
mod tests;
