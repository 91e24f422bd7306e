//! Lagging watches: their cohorts, and the reads of the history that serve all of them.
//!
//! Reads proceed through the history like an elevator: from the current position to the end, serving every cohort on
//! the way, and then again from the oldest cohort. So every watch makes progress, no matter how many start further
//! back.
//!
//! A part of the history is read in two steps: its keys, and then the values that some watch needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use mvcc::{Mvcc, ReadError};
use slab::Slab;
use types::Revision;

use crate::batch::{ChangeBatch, NeededValues};
use crate::large_revision::LargeRevision;
use crate::watcher::NO_SLOT;
use crate::{Hub, Limits};

/// The memory of a change and its event, besides its values.
const CHANGE_BYTES: usize = 512;

/// Watches that have received everything before the same revision.
pub(crate) struct UnsyncedGroup {
    /// The next revision they need.
    pub(crate) next: Revision,
    members: Vec<u32>,
    /// Whether the current delivery includes this cohort.
    pub(crate) is_receiving: bool,
}

/// All cohorts.
#[derive(Default)]
pub(crate) struct UnsyncedGroups {
    pub(crate) all: Slab<UnsyncedGroup>,
    by_next: BTreeMap<Revision, u32>,
    /// The position of the next read, and whether a read is in progress.
    position: Revision,
    is_reading: bool,
    /// A part of the history of which more is to be read next.
    unloaded: Option<HistoryPart>,
}

impl UnsyncedGroups {
    /// The oldest revision that a watch needs whose slot `counts`.
    pub(crate) fn oldest_needed_revision(&self, counts: impl Fn(&u32) -> bool) -> Option<Revision> {
        self.by_next.keys().copied().find(|next| self.members_at(*next).iter().any(&counts))
    }

    /// The watches that need `next` now.
    pub(crate) fn members_at(&self, next: Revision) -> &[u32] {
        self.by_next.get(&next).map_or(&[], |at| &self.all[*at as usize].members)
    }
}

enum HistoryPart {
    Chunk(HistoryChunk),
    Large(LargeRevision),
}

/// All changes from one revision up to another.
struct HistoryChunk {
    from: Revision,
    until: Revision,
    batch: ChangeBatch,
}

impl HistoryChunk {
    /// Ends before a revision that exceeds `revision_bytes_max`, and fails with [`ReadError::TooLarge`] if that is the first.
    fn read_keys(
        mvcc: &Mvcc,
        from: Revision,
        limits: &Limits,
        revision_bytes_max: usize,
    ) -> Result<Self, ReadError> {
        let Limits { piece_changes_max, piece_bytes_max, .. } = *limits;
        let read = |from, first| {
            mvcc.changes_without_values(from, first, piece_changes_max, piece_bytes_max, |_| true)
        };
        let (mvcc::HistoryChunk { mut until, mut list, .. }, mut next) = read(from, 0)?;
        let (last, mut bytes) = (until.next(), 0);
        while next > 0 && until < last && bytes < revision_bytes_max {
            let more;
            (more, next) = read(last, next)?;
            bytes += more.list.iter().map(|change| CHANGE_BYTES + change.key().len()).sum::<usize>();
            list.extend(more.list);
            until = more.until.min(last);
        }
        if next > 0 && until < from {
            return Err(ReadError::TooLarge);
        }
        list.retain(|change| change.revision() <= until);
        Ok(Self { from, until, batch: ChangeBatch::new(list, usize::MAX) })
    }

    fn read_values(
        mut self,
        mvcc: &Mvcc,
        limits: &Limits,
        revision_bytes_max: usize,
    ) -> Result<Self, ReadError> {
        self.until = self
            .batch
            .load_needed_values(mvcc, limits.piece_bytes_max, revision_bytes_max)?
            .unwrap_or(self.until);
        // Previous values may be missing after a compaction in between.
        if self.from < mvcc.history_start() { Err(ReadError::Compacted) } else { Ok(self) }
    }
}

/// A request to read a part of the history.
pub struct HistoryFetch {
    mvcc: Arc<Mvcc>,
    from: Revision,
    unloaded: Option<HistoryPart>,
    limits: Limits,
    revision_bytes_max: usize,
}

/// The result of a [`HistoryFetch`].
pub struct FetchedHistory(Result<HistoryPart, ReadError>);

impl HistoryFetch {
    /// Reads the history. May block on disk I/O.
    pub fn run(self) -> FetchedHistory {
        let Self { mvcc, from, unloaded, limits, revision_bytes_max } = self;
        FetchedHistory(match unloaded {
            None => HistoryChunk::read_keys(&mvcc, from, &limits, revision_bytes_max).map(HistoryPart::Chunk),
            Some(HistoryPart::Chunk(chunk)) => {
                chunk.read_values(&mvcc, &limits, revision_bytes_max).map(HistoryPart::Chunk)
            }
            Some(HistoryPart::Large(large)) => large.locate_changes(&limits).map(HistoryPart::Large),
        })
    }
}

impl Hub {
    /// The next part of the history to read for lagging watches, unless a read is in progress. Pass the result to
    /// [`Hub::on_history_fetched`].
    pub fn next_fetch(&mut self) -> Option<HistoryFetch> {
        let cohorts = &mut self.cohorts;
        if cohorts.is_reading {
            return None;
        }
        let unloaded = cohorts.unloaded.take();
        if unloaded.is_none() {
            let ahead = cohorts.by_next.range(cohorts.position..).next();
            cohorts.position = *ahead.or_else(|| cohorts.by_next.first_key_value())?.0;
        }
        cohorts.is_reading = true;
        Some(HistoryFetch {
            mvcc: Arc::clone(&self.mvcc),
            from: cohorts.position,
            unloaded,
            limits: self.limits,
            revision_bytes_max: self.revision_bytes_max,
        })
    }

    /// Delivers a part of the history. An error means damaged data, and the member must stop.
    pub fn on_history_fetched(&mut self, fetched: FetchedHistory) -> Result<(), ReadError> {
        self.cohorts.is_reading = false;
        let mut chunk = match fetched.0 {
            Ok(HistoryPart::Chunk(chunk)) => chunk,
            Ok(HistoryPart::Large(large)) => {
                let revision = large.revision;
                self.deliver_large_revision(large);
                HistoryChunk { from: revision, until: revision, batch: ChangeBatch::new(Vec::new(), 0) }
            }
            Err(ReadError::TooLarge) => {
                self.cohorts.unloaded =
                    Some(HistoryPart::Large(self.pin_large_revision(self.cohorts.position)));
                return Ok(());
            }
            Err(ReadError::Compacted) => {
                self.cancel_compacted_groups();
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        // Also after the values were read, because watches may have joined meanwhile.
        if self.mark_values_to_load(&mut chunk) {
            self.cohorts.unloaded = Some(HistoryPart::Chunk(chunk));
            return Ok(());
        }
        let Some((cohort, until)) = self.deliver_history_chunk(chunk)? else { return Ok(()) };
        if until >= self.synced_revision {
            self.mark_synced(cohort, until);
        } else if self.synced_revision.0 - until.0 <= self.limits.join_revisions_max {
            self.read_remaining_history(cohort, until)?;
        }
        Ok(())
    }

    /// Replaces the keyspace after a snapshot was installed. The new history agrees with the old one.
    pub fn replace_mvcc(&mut self, mvcc: Arc<Mvcc>) {
        let current = mvcc.revision();
        self.mvcc = mvcc;
        self.mark_lagging(current);
    }

    /// The hub did not receive the changes up to a revision: synced watches read them from the history.
    pub(crate) fn mark_lagging(&mut self, until: Revision) {
        if until <= self.synced_revision {
            return;
        }
        let missed = |watcher: &crate::watcher::Watcher| !watcher.is_lagging() && watcher.from <= until;
        let slots: Vec<u32> = self
            .watchers
            .iter()
            .filter(|(_, watcher)| missed(watcher))
            .map(|(slot, _)| slot as u32)
            .collect();
        let next = self.synced_revision.next();
        for slot in slots {
            self.move_watcher_between_indexes(slot, true);
            self.enter_unsynced_group(slot, self.watchers[slot as usize].from.max(next));
        }
        self.synced_revision = until;
    }

    /// Adds a lagging watch to the cohort that needs everything from `next` on.
    pub(crate) fn enter_unsynced_group(&mut self, slot: u32, next: Revision) {
        let UnsyncedGroups { all, by_next, .. } = &mut self.cohorts;
        let cohort = *by_next.entry(next).or_insert_with(|| {
            all.insert(UnsyncedGroup { next, members: Vec::new(), is_receiving: false }) as u32
        });
        let members = &mut all[cohort as usize].members;
        let watcher = &mut self.watchers[slot as usize];
        (watcher.cohort, watcher.list_pos) = (cohort, members.len() as u32);
        members.push(slot);
    }

    /// Removes a watch from its cohort, if it has one.
    pub(crate) fn leave_unsynced_group(&mut self, slot: u32) {
        let watcher = &mut self.watchers[slot as usize];
        let (cohort, list_pos) = (watcher.cohort, watcher.list_pos);
        if cohort == NO_SLOT {
            return;
        }
        watcher.cohort = NO_SLOT;
        let cohorts = &mut self.cohorts;
        let UnsyncedGroup { next, members, is_receiving } = &mut cohorts.all[cohort as usize];
        members.swap_remove(list_pos as usize);
        if let Some(&moved) = members.get(list_pos as usize) {
            self.watchers[moved as usize].list_pos = list_pos;
        } else if members.is_empty() && !*is_receiving {
            cohorts.by_next.remove(next);
            cohorts.all.remove(cohort as usize);
        }
    }

    /// Notes what the cohorts that a part serves need of it. Returns whether something is still to be read.
    fn mark_values_to_load(&self, chunk: &mut HistoryChunk) -> bool {
        let served = chunk.from..=chunk.until;
        let need = |slot: &u32| {
            let watcher = &self.watchers[*slot as usize];
            let cohort = self.cohorts.all.get(watcher.cohort as usize);
            match cohort.filter(|cohort| served.contains(&cohort.next)) {
                None => NeededValues::Nothing,
                Some(_) if watcher.event_filter().wants_prev_kv() => NeededValues::PrevKv,
                Some(_) => NeededValues::Value,
            }
        };
        let mut is_unloaded = false;
        for hits in self.lagging.matching_groups(chunk.batch.keys()).chunk_by(|one, other| one.0 == other.0) {
            let need = self.lagging.watchers_of_group(hits[0].0).iter().map(need).max().unwrap_or_default();
            for (_, at) in hits {
                is_unloaded |= chunk.batch.mark_values_needed(*at, need);
            }
        }
        is_unloaded
    }

    /// Delivers a part of the history to all cohorts that need it and merges them. Returns the merged cohort and its
    /// revision.
    fn deliver_history_chunk(&mut self, chunk: HistoryChunk) -> Result<Option<(u32, Revision)>, ReadError> {
        let HistoryChunk { from, until, mut batch } = chunk;
        if from <= self.mvcc.history_start() && batch.keys().next().is_some() {
            self.cancel_prev_kv_watches(from);
        }
        let cohorts = &mut self.cohorts;
        let reached: Vec<u32> = cohorts.by_next.range(from..=until.max(from)).map(|(_, at)| *at).collect();
        for at in &reached {
            let cohort = &mut cohorts.all[*at as usize];
            cohort.is_receiving = true;
            cohorts.by_next.remove(&cohort.next);
        }
        cohorts.position = until.next();
        if reached.is_empty() {
            return Ok(None);
        }
        self.deliver(&mut batch, Some(until))?;
        Ok(self.merge_unsynced_groups(reached, until.next()).map(|cohort| (cohort, until)))
    }

    /// Merges cohorts with each other and with the one that is already at `next`. Returns `None` if no members are
    /// left.
    fn merge_unsynced_groups(&mut self, mut cohorts: Vec<u32>, next: Revision) -> Option<u32> {
        cohorts.extend(self.cohorts.by_next.remove(&next));
        let all = &mut self.cohorts.all;
        let size = |at: &&u32| all[**at as usize].members.len();
        let into = *cohorts.iter().max_by_key(size)?;
        for at in cohorts.iter().filter(|at| **at != into) {
            for slot in all.remove(*at as usize).members {
                let members = &mut all[into as usize].members;
                let watcher = &mut self.watchers[slot as usize];
                (watcher.cohort, watcher.list_pos) = (into, members.len() as u32);
                members.push(slot);
            }
        }
        let cohort = &mut all[into as usize];
        (cohort.next, cohort.is_receiving) = (next, false);
        if cohort.members.is_empty() {
            all.remove(into as usize);
            return None;
        }
        self.cohorts.by_next.insert(next, into);
        Some(into)
    }

    /// Few changes arrived during the last read: reads them immediately, so that the cohort can become synced.
    fn read_remaining_history(&mut self, cohort: u32, until: Revision) -> Result<(), ReadError> {
        let from = until.next();
        debug_assert_eq!(self.cohorts.all[cohort as usize].next, from, "it continues after the last read");
        let mut chunk = match HistoryChunk::read_keys(
            &self.mvcc,
            from,
            &self.limits,
            self.limits.piece_bytes_max.min(self.revision_bytes_max),
        ) {
            Err(ReadError::Compacted | ReadError::TooLarge) => return Ok(()),
            read => read?,
        };
        self.mark_values_to_load(&mut chunk);
        if chunk.batch.keys().count() > self.limits.piece_changes_max {
            // It ends with a large revision, for whose values other watches must not wait.
            self.cohorts.unloaded = Some(HistoryPart::Chunk(chunk));
            return Ok(());
        }
        match chunk.read_values(&self.mvcc, &self.limits, self.revision_bytes_max) {
            Ok(chunk) => {
                if let Some((cohort, until)) = self.deliver_history_chunk(chunk)?
                    && until >= self.synced_revision
                {
                    self.mark_synced(cohort, until);
                }
                Ok(())
            }
            // The next read handles it.
            Err(ReadError::Compacted | ReadError::TooLarge) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The cohort has caught up: its watches become synced.
    fn mark_synced(&mut self, cohort: u32, until: Revision) {
        let UnsyncedGroup { next, members, .. } = self.cohorts.all.remove(cohort as usize);
        self.cohorts.by_next.remove(&next);
        for slot in members {
            let watcher = &mut self.watchers[slot as usize];
            watcher.cohort = NO_SLOT;
            // The cohort may be ahead of the synced watches.
            watcher.advance_to(until.next());
            // Progress must not be reported for less than it has received.
            self.streams[watcher.stream as usize].record_start_revision(until.next());
            self.move_watcher_between_indexes(slot, false);
        }
    }

    /// Cancels the watches that need the previous values of `revision`, which a compaction at that revision has removed. A watch
    /// that was created there goes on without them, as in etcd, or its client could never resume after a cancellation.
    pub(crate) fn cancel_prev_kv_watches(&mut self, revision: Revision) {
        for slot in self.cohorts.members_at(revision).to_vec() {
            let watcher = &self.watchers[slot as usize];
            let was_created_there = watcher.starts_compacted() && watcher.from == revision;
            if watcher.event_filter().wants_prev_kv() && !was_created_there {
                self.cancel_compacted(slot, self.mvcc.compacted_revision());
            }
        }
    }

    /// Cancels all watches that need compacted revisions.
    fn cancel_compacted_groups(&mut self) {
        let (start, compacted) = (self.mvcc.history_start(), self.mvcc.compacted_revision());
        while let Some((&next, &at)) = self.cohorts.by_next.first_key_value()
            && next < start
        {
            self.cohorts.by_next.remove(&next);
            let members = std::mem::take(&mut self.cohorts.all[at as usize].members);
            self.cohorts.all.remove(at as usize);
            for slot in members {
                self.watchers[slot as usize].cohort = NO_SLOT;
                self.cancel_compacted(slot, compacted);
            }
        }
    }
}
