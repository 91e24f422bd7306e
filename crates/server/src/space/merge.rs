//! One merge: a flush, and a compaction of each family in steps. It returns the space of dead rows to the file system.
//!
//! INVARIANT: a step runs only if an upper bound of what it writes is reserved in the ledger.

use std::time::Instant;

use backend::{CompactionBound, Family, SizeScope, Span, Store, StoreError};
use space::limits::{
    DEAD_BYTES_MIN, RECLAIM_MARGIN_BYTES, RESERVATION_WAIT_MAX, is_short_for_flush, reserve,
};
use space::{Policy, Reading, Reservation, Step, Trigger, Verdict};
use stdx::error_chain;

use crate::space::worker::WorkerContext;
use crate::state::replicated::ReplicatedState;

/// Why a merge did not finish.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DefragmentError {
    #[error(
        "the disk has no room for a copy of the remaining keys: free about {missing_mib} MiB more, or delete and compact more; \
         the keys of the last deletion also remain until a later revision is compacted, so put any key with an empty value, \
         and compact again"
    )]
    NoRoom { missing_mib: u64 },
    #[error(
        "the disk has no room for a copy of the database, and a snapshot or a long read still needs the removed keys: try \
         again when it has ended"
    )]
    SnapshotInUse,
    #[error("the member is stopping")]
    Stopping,
    #[error("the database could not rewrite its files: check the disk")]
    Compaction,
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The step at which a merge was deferred.
pub(super) struct ResumePoint {
    family: Family,
    /// The lower bound of that step.
    key: Option<Vec<u8>>,
}

/// Its methods return `Ok(false)` if the policy has deferred it.
pub(super) struct Merge<'a> {
    pub(super) context: &'a WorkerContext,
    pub(super) policy: &'a mut Policy,
    pub(super) replicated: &'a ReplicatedState,
    pub(super) trigger: Trigger,
    /// Where a deferred merge has stopped. An optional one continues there, so that it gets to its last step.
    pub(super) resume_at: &'a mut Option<ResumePoint>,
}

impl<'a> Merge<'a> {
    fn store(&self) -> &'a Store {
        &self.replicated.store
    }

    fn fresh_reading(&self) -> Result<Reading, DefragmentError> {
        let reading = self.context.disk.readings.fresh();
        reading.filter(|_| !self.context.has_ended()).ok_or(DefragmentError::Stopping)
    }

    /// Whether its largest step would be deferred, so that its flush would be in vain.
    pub(super) fn is_deferred(&mut self) -> Result<bool, DefragmentError> {
        let families = self.trigger.families().iter().copied();
        let largest = families.max_by_key(|family| self.store().family_bytes(*family));
        let bound = self.store().compaction_bound(largest.unwrap_or(Family::Keys))?;
        Ok(self.request_step(bound, false)?.0 == Verdict::Defer)
    }

    pub(super) fn defragment(&mut self) -> Result<bool, DefragmentError> {
        let (store, context) = (self.store(), self.context);
        let (began, before, errors) = (Instant::now(), store.db_size_bytes(), store.background_errors());
        tracing::info!({ "current-db-size-bytes" } = before, "defragmenting");
        if !self.trigger.is_optional() {
            (context.await_compacted_history)();
        }
        (context.finish_running_hash)();
        let result = self.flush().and_then(|()| self.compact_families());
        // The caller may disarm the alarm and write at once.
        context.quota.measure_v3_size(store);
        // A stop ends a step early.
        if context.has_ended() {
            return result.and(Err(DefragmentError::Stopping));
        }
        if store.background_errors() > errors {
            return Err(DefragmentError::Compaction);
        }
        if matches!(result, Ok(true)) {
            tracing::info!(
                { "current-db-size-bytes-before" } = before, { "current-db-size-bytes" } = store.db_size_bytes(),
                took = ?began.elapsed(), "finished defragmenting"
            );
        }
        result
    }

    pub(super) fn compact_v2(&mut self) -> Result<bool, DefragmentError> {
        let (store, context) = (self.store(), self.context);
        let (began, before) = (Instant::now(), store.family_bytes(Family::V2));
        (context.finish_running_hash)();
        // All families are flushed together, or a crash would leave v2 ahead of the applied index.
        let is_complete =
            self.stop_on_failure(context.disk.flush_if_fits(store))? && self.compact_families()?;
        if is_complete {
            context.quota.record_v2_compaction(self.replicated);
            tracing::info!(
                { "bytes-before" } = before, bytes = store.family_bytes(Family::V2), took = ?began.elapsed(),
                "compacted the files of v2"
            );
        }
        Ok(is_complete)
    }

    fn stop_on_failure(&self, flushed: Result<bool, StoreError>) -> Result<bool, DefragmentError> {
        match flushed {
            // A stopping member flushes by itself, and then cancels this flush.
            Err(_) if self.context.has_ended() => Err(DefragmentError::Stopping),
            flushed => {
                Ok(flushed.inspect_err(|error| self.context.shared.stop_with_failure(error_chain(error)))?)
            }
        }
    }

    fn flush(&mut self) -> Result<(), DefragmentError> {
        let (store, mut reading) = (self.store(), self.fresh_reading()?);
        let dead_bytes = || store.usage().reclaimable_bytes() + store.dead_rows(SizeScope::Quota).removed;
        if reading.data.is_low() && dead_bytes() >= DEAD_BYTES_MIN {
            self.context.wal.remove_spare_segments();
            reading = self.fresh_reading()?;
        }
        let (is_short, mut kept) = (is_short_for_flush(store.disk_space().free, store.unflushed_bytes()), 0);
        if is_short {
            let Some(bytes) = self.space_to_keep(&reading)? else { return self.fail_for_room() };
            kept = bytes;
            store.coalesce_tombstones()?;
        }
        if !self.stop_on_failure(store.flush_if_fits(kept + RECLAIM_MARGIN_BYTES))? {
            return self.fail_for_room();
        }
        if is_short || reading.data.is_low() {
            // The steps can use the space of the WAL that this flush has made unnecessary.
            let (flushed, deadline) = (self.fresh_reading()?.sequence, Instant::now() + RESERVATION_WAIT_MAX);
            while reading.wal_released_at < flushed && Instant::now() < deadline {
                reading = self
                    .context
                    .disk
                    .readings
                    .after(reading.sequence, None)
                    .ok_or(DefragmentError::Stopping)?;
            }
        }
        Ok(())
    }

    /// The free space that the flush has to leave for the first step. `None` if no step could follow it.
    fn space_to_keep(&self, reading: &Reading) -> Result<Option<u64>, StoreError> {
        let (store, budget) = (self.store(), reading.data.maintenance_bytes());
        if !reading.data.defers_flushes
            || store.live_rows_fit_on_disk(Family::Keys, &Span::default(), budget / 4)?
        {
            return Ok(Some(0));
        }
        let [keys, v2] = [Family::Keys, Family::V2]
            .map(|family| store.cheapest_compaction_bytes(family, DEAD_BYTES_MIN, budget));
        let unusable = store.disk_space().free.saturating_sub(budget);
        // A compaction may use half of the free space in any case.
        Ok(keys?.into_iter().chain(v2?).min().map(|bytes| bytes + bytes.min(unusable)))
    }

    /// Fails with the space that is missing. The dead rows are measured first, or the operator would have to free room for them too.
    fn fail_for_room<T>(&mut self) -> Result<T, DefragmentError> {
        let reading = self.fresh_reading()?;
        if let Some(scope) = self.policy.scan_after_no_room(Instant::now(), &reading) {
            self.store().scan_dead_rows(scope, &mut || !self.context.has_ended())?;
        }
        let (copy, volume) = (self.store().compaction_space_estimate(), self.fresh_reading()?.data.volume);
        let needed = copy + self.store().unflushed_bytes() + reserve(volume.size);
        // The copy is estimated, so the operator is told to free an eighth of it more.
        let missing = needed.saturating_sub(volume.free) + copy / 8;
        Err(DefragmentError::NoRoom { missing_mib: missing.div_ceil(1 << 20) })
    }

    fn compact_families(&mut self) -> Result<bool, DefragmentError> {
        if !self.policy.is_merge_due(&self.fresh_reading()?) {
            return Ok(true);
        }
        let families = self.trigger.families();
        // A merge of v2 leaves the position alone, because it is that of a larger merge.
        let resumed = self
            .resume_at
            .take_if(|_| self.trigger != Trigger::V2Budget)
            .filter(|_| self.trigger.is_optional());
        let (first, mut start) = resumed
            .and_then(|ResumePoint { family: stopped, key }| {
                Some((families.iter().position(|family| *family == stopped)?, key))
            })
            .unwrap_or_default();
        let is_held_by_read = !self.store().has_read_only_view() && !self.store().wait_for_older_snapshots();
        let (mut is_in_use, mut lacks_room) = (false, false);
        for &family in &families[first..] {
            let leaves_dead_rows = self.store().has_read_only_view() || start.is_some();
            self.store().begin_full_compaction();
            match self.compact_family(family, start.take().as_ref())? {
                Verdict::Run if leaves_dead_rows => {}
                Verdict::Run if is_held_by_read => self.store().forget_dead_rows(family),
                Verdict::Run => self.store().record_full_compaction(family),
                Verdict::Defer => return Ok(false),
                Verdict::InUse => is_in_use = true,
                _ => lacks_room = true,
            }
        }
        if is_in_use {
            return Err(DefragmentError::SnapshotInUse);
        }
        if lacks_room { self.fail_for_room() } else { Ok(true) }
    }

    /// Compacts as much of a family as fits. Returns [`Verdict::Run`] if that was all.
    fn compact_family(
        &mut self,
        family: Family,
        start: Option<&Vec<u8>>,
    ) -> Result<Verdict, DefragmentError> {
        let steps = self.store().compaction_steps(family).into_iter();
        for span in steps.filter(|span| span.upper.is_none() || span.upper.as_ref() >= start) {
            let verdict = match self.run_step(family, &span, self.store().compaction_bound(family)?, false)? {
                Verdict::Run => continue,
                Verdict::MeasureLiveRows(_) => self.compact_live_rows(family)?,
                verdict => verdict,
            };
            if verdict == Verdict::Defer && self.trigger != Trigger::V2Budget {
                *self.resume_at = Some(ResumePoint { family, key: span.lower });
            }
            return Ok(verdict);
        }
        Ok(Verdict::Run)
    }

    /// For a volume that has no room for a copy of the files. Groups of files that do not overlap need the least space, but
    /// concurrent writes can tie them together.
    fn compact_live_rows(&mut self, family: Family) -> Result<Verdict, DefragmentError> {
        let groups = self.store().smallest_compaction_steps(family)?;
        let mut verdict =
            if groups.is_empty() { Verdict::Run } else { self.run_live_step(family, &Span::default())? };
        if verdict == Verdict::NoRoom {
            verdict = Verdict::Run;
            for span in groups {
                match self.run_live_step(family, &span)? {
                    Verdict::Run => {}
                    Verdict::NoRoom => verdict = Verdict::NoRoom,
                    end => return Ok(end),
                }
            }
        }
        Ok(verdict)
    }

    fn run_live_step(&mut self, family: Family, span: &Span) -> Result<Verdict, DefragmentError> {
        let unknown = CompactionBound { output: u64::MAX, pinned: 0 };
        let Verdict::MeasureLiveRows(bytes_max) = self.request_step(unknown, false)?.0 else {
            return Ok(Verdict::Defer);
        };
        match self.store().live_compaction_bound(family, span, bytes_max)? {
            Some(bound) => self.run_step(family, span, bound, true),
            None => Ok(Verdict::InUse),
        }
    }

    fn run_step(
        &mut self,
        family: Family,
        span: &Span,
        bound: CompactionBound,
        is_live_bound: bool,
    ) -> Result<Verdict, DefragmentError> {
        let (verdict, reservation) = self.request_step(bound, is_live_bound)?;
        if verdict == Verdict::Run {
            reservation.grant();
            self.context.disk.readings.request();
            self.store().compact_reserved(family, span, reservation.space());
            fail::fail_point!("amid-defragmentation");
        }
        Ok(verdict)
    }

    fn request_step(
        &mut self,
        bound: CompactionBound,
        is_live_bound: bool,
    ) -> Result<(Verdict, Reservation), DefragmentError> {
        let reading = self.fresh_reading()?;
        let reservation = self.context.disk.ledger.request_merge(reading.data.volume.id, bound);
        // In this order, no checkpoint is missed: it leaves the ledger only when its links exist.
        let ahead = reservation.ahead();
        let is_pinned = ahead.has_checkpoint || self.store().has_linked_files();
        if is_pinned {
            reservation.pin_merges();
        }
        let mut free = self.store().disk_space().free;
        // The step runs after RocksDB's own compaction, which the flush often starts. If that has just ended, its space is in `free` already.
        if ahead.returning > 0
            && !is_pinned
            && let Some(running) = self.store().measure_running_compaction()
        {
            free += ahead.returning.min(running.bytes() - running.unwritten_bytes());
        }
        let step = Step { bound, is_live_bound, ahead, free, is_pinned };
        Ok((self.policy.admit_step(Instant::now(), &reading, step), reservation))
    }
}
