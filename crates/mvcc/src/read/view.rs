//! Consistent reads: recent revisions through the index, older ones through the rows.
//!
//! The index can change while a view exists. If its revision no longer matches, the view corrects it by the changes since,
//! or continues with the rows, which still contain the old state. So no read holds a lock for longer than one chunk takes.

use std::cell::Cell;
use std::ops::{Bound, ControlFlow};

use backend::{Direction, Family, ReadSnapshot};
use bytes::Bytes;
use types::{KeyRange, RangeEnd, RangeQuery, RangeReply, Revision};

use crate::index::Index;
use crate::read::budget::ResponseBudget;
use crate::read::delta::RangeDelta;
use crate::read::range_query::{self, BytesArena, KeySource, KeyVisitor, RangeEntry};
use crate::row::KeyMeta;
use crate::{Damage, Mvcc, ReadError, history};

/// The number of entries that are visited while the lock is held.
const CHUNK_KEYS_MAX: usize = 1024;
/// The first chunk of a read at an old revision, whose keys are copied. Each further one is twice as large.
const CHUNK_KEYS_MIN: usize = 32;
/// Up to this number of changes since an old revision, they are always read.
const CHANGES_MIN: u64 = 1024;
/// Visiting a key in the rows costs about as much as reading this many changes.
const CHANGES_PER_KEY: u64 = 4;

/// The published state.
pub(crate) struct PublishedState {
    pub(crate) index: Index,
    pub(crate) revision: Revision,
    /// `None` before the first compaction, which can be at revision 0.
    pub(crate) compacted: Option<Revision>,
}

/// A consistent view of the keyspace.
pub(crate) struct KeyspaceView<'a> {
    mvcc: &'a Mvcc,
    pub(crate) snapshot: ReadSnapshot<'a>,
    /// The revision that was current when the view was created.
    pub(crate) revision: Revision,
    pub(crate) compacted: Option<Revision>,
}

impl<'a> KeyspaceView<'a> {
    pub(crate) fn new(mvcc: &'a Mvcc, snapshot: ReadSnapshot<'a>, state: &PublishedState) -> Self {
        Self { mvcc, snapshot, revision: state.revision, compacted: state.compacted }
    }

    pub(crate) fn range(&self, query: &RangeQuery, budget: &ResponseBudget) -> Result<RangeReply, ReadError> {
        let at = resolve_revision(query.at, self.revision, self.compacted)?;
        let reply = range_query::execute_range(&self.at_revision(at), query, budget)?;
        if reply.more && query.at.is_some() && range_query::is_in_key_order(query) {
            self.mvcc.page_counts.insert(at, &query.range.end, &reply);
        }
        Ok(reply)
    }

    /// The state at a revision that `resolve_revision` has accepted.
    pub(crate) fn at_revision(&self, at: Revision) -> RevisionView<'_> {
        RevisionView { view: self, at, delta: Cell::new(None) }
    }
}

/// Validates the revision of a request. Returns it, or the current one by default.
pub(crate) fn resolve_revision(
    at: Option<Revision>,
    current: Revision,
    compacted: Option<Revision>,
) -> Result<Revision, ReadError> {
    match at {
        None => Ok(current),
        Some(at) if at > current => Err(ReadError::FutureRevision),
        Some(at) if at < compacted.unwrap_or_default() => Err(ReadError::Compacted),
        Some(at) => Ok(at),
    }
}

/// The state of a view at its own revision or an earlier one.
pub(crate) struct RevisionView<'a> {
    view: &'a KeyspaceView<'a>,
    at: Revision,
    /// The changes that the last count or visit has read, for the next page.
    delta: Cell<Option<RangeDelta>>,
}

impl RevisionView<'_> {
    /// Reads from the index, if it is at the same revision.
    fn read_from_index<T>(&self, read: impl FnOnce(&PublishedState) -> T) -> Option<T> {
        if self.at != self.view.revision {
            return None;
        }
        let state = self.view.mvcc.state.read();
        (state.revision == self.at).then(|| read(&state))
    }

    /// The number of revisions since `at`.
    fn revisions_behind(&self) -> u64 {
        self.view.mvcc.revision().0.saturating_sub(self.at.0)
    }

    /// Corrects the current count by the changes since then, or counts the keys, whichever turns out to be cheaper.
    fn count_at_old_revision(&self, range: &KeyRange) -> Result<u64, ReadError> {
        let (age, live) = (self.revisions_behind(), self.view.mvcc.count(range));
        let changes_max = live.saturating_mul(CHANGES_PER_KEY).max(CHANGES_MIN);
        let count_rows = |absent_max| {
            let mut count = 0;
            let rest = history::scan_with_skip_limit(
                &self.view.snapshot,
                range,
                self.at,
                absent_max,
                &mut |_, _, _| {
                    count += 1;
                    ControlFlow::Continue(())
                },
            )?;
            Ok::<_, ReadError>(rest.is_none().then_some(count))
        };
        if range.as_single().is_none() {
            if age > changes_max
                && let Some(count) = count_rows(age / CHANGES_PER_KEY)?
            {
                return Ok(count);
            }
            let delta = RangeDelta::new(range, self.at, changes_max.max(age.saturating_mul(2)));
            if let Some((count, delta)) = self.read_with_delta(delta, |state| state.index.count(range))? {
                let count = count.saturating_add_signed(delta.growth.saturating_neg());
                self.delta.set(Some(delta));
                return Ok(count);
            }
        }
        Ok(count_rows(u64::MAX)?.unwrap_or_default())
    }

    /// Reads from the index, and brings `delta` to the same revision. `None` if that is too much work, or impossible.
    fn read_with_delta<T>(
        &self,
        delta: RangeDelta,
        read: impl FnOnce(&PublishedState) -> T,
    ) -> Result<Option<(T, RangeDelta)>, ReadError> {
        let mvcc = self.view.mvcc;
        let state = mvcc.state.read();
        // After a later compaction, a sweep may already have deleted some of these changes.
        if state.compacted.unwrap_or_default() > self.at {
            return Ok(None);
        }
        let (answer, current, snapshot) = (read(&state), state.revision, mvcc.store.snapshot());
        drop(state);
        Ok(delta.advance_to_revision(&snapshot, current)?.map(|delta| (answer, delta)))
    }

    /// Visits a range in ascending order, when the index is at a later revision. Returns what is left for the rows.
    fn visit_with_delta(
        &self,
        mut rest: KeyRange,
        visit: &mut KeyVisitor<'_>,
    ) -> Result<Option<KeyRange>, ReadError> {
        let (age, known) = (self.revisions_behind(), self.delta.take().filter(|delta| delta.covers(&rest)));
        if known.is_none() && age > CHANGES_MIN {
            let walked = history::scan_with_skip_limit(
                &self.view.snapshot,
                &rest,
                self.at,
                age / CHANGES_PER_KEY,
                visit,
            )?;
            let Some(left) = walked else { return Ok(None) };
            rest = left;
        }
        let mut delta = known.unwrap_or_else(|| RangeDelta::new(&rest, self.at, 2 * age.max(CHANGES_MIN)));
        let mut keys_max = CHUNK_KEYS_MIN;
        loop {
            let (mut arena, mut unchanged) = (BytesArena::new(), Vec::new());
            let mut list = |key: &[u8], meta: KeyMeta, _: Option<&[u8]>| {
                if meta.modified.revision() <= self.at {
                    unchanged.push(RangeEntry { key: arena.store(key), meta, value: None });
                }
                ControlFlow::Continue(())
            };
            let Some((next, advanced)) =
                self.read_with_delta(delta, |state| visit_chunk_forward(state, &rest, keys_max, &mut list))?
            else {
                return Ok(Some(rest));
            };
            delta = advanced;
            let end = next.as_ref().map_or(Bound::Unbounded, |next| Bound::Excluded(&next.start));
            let flow =
                self.visit_merged_with_delta(&unchanged, &delta, (Bound::Included(&rest.start), end), visit)?;
            let Some(next) = next.filter(|_| flow.is_continue()) else {
                self.delta.set(Some(delta));
                return Ok(None);
            };
            (rest, keys_max) = (next, CHUNK_KEYS_MAX.min(2 * keys_max));
        }
    }

    /// Visits the unchanged keys and the replaced versions within `bounds`, in the order of their keys.
    fn visit_merged_with_delta(
        &self,
        unchanged: &[RangeEntry],
        delta: &RangeDelta,
        bounds: (Bound<&Bytes>, Bound<&Bytes>),
        visit: &mut KeyVisitor<'_>,
    ) -> Result<ControlFlow<()>, ReadError> {
        let mut replaced = delta.replaced.range::<Bytes, _>(bounds).peekable();
        for entry in unchanged.iter().map(Some).chain([None]) {
            while let Some((key, at)) =
                replaced.next_if(|(key, _)| entry.is_none_or(|entry| **key < entry.key))
            {
                let old = self.view.mvcc.read_version(Some(&self.view.snapshot), key, *at)?;
                let old = old.ok_or_else(|| Damage::missing_row(Family::Keys, key))?;
                if visit(key, old.meta, Some(&old.value)).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            if entry.is_some_and(|entry| visit(&entry.key, entry.meta, None).is_break()) {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Visits one chunk of the index.
    fn visit_chunk(
        &self,
        rest: &KeyRange,
        direction: Direction,
        visit: &mut KeyVisitor<'_>,
    ) -> IndexChunkOutcome {
        let visited = self.read_from_index(|state| match direction {
            Direction::Forward => visit_chunk_forward(state, rest, CHUNK_KEYS_MAX, visit),
            Direction::Backward => visit_chunk_backward(state, rest, visit),
        });
        match visited {
            Some(Some(rest)) => IndexChunkOutcome::Remaining(rest),
            Some(None) => IndexChunkOutcome::Last,
            None => IndexChunkOutcome::IndexChanged,
        }
    }
}

/// The result of visiting a chunk of the index.
enum IndexChunkOutcome {
    /// This part of the range is left.
    Remaining(KeyRange),
    /// Nothing is left, or the visitor stopped.
    Last,
    /// Nothing was visited, because the index is at another revision.
    IndexChanged,
}

impl KeySource for RevisionView<'_> {
    fn count(&self, range: &KeyRange) -> Result<u64, ReadError> {
        if range.is_empty() {
            return Ok(0);
        }
        match self.read_from_index(|state| state.index.count(range)) {
            Some(count) => Ok(count),
            None => self
                .view
                .mvcc
                .page_counts
                .get(self.at, range)
                .map_or_else(|| self.count_at_old_revision(range), Ok),
        }
    }

    fn visit_range(
        &self,
        range: &KeyRange,
        direction: Direction,
        visit: &mut KeyVisitor<'_>,
    ) -> Result<(), ReadError> {
        if range.is_empty() {
            return Ok(());
        }
        if let Some(key) = range.as_single() {
            let state = self.view.mvcc.state.read();
            let (current, meta) = (state.revision, state.index.get(key));
            drop(state);
            if let Some(meta) = meta.filter(|meta| meta.modified.revision() <= self.at) {
                // There is only one key, so it does not matter whether the visitor wants to continue.
                let _ = visit(key, meta, None);
            } else if current != self.at {
                history::scan_at_revision(&self.view.snapshot, range, self.at, direction, visit)?;
            }
            return Ok(());
        }
        let mut rest = range.clone();
        loop {
            match self.visit_chunk(&rest, direction, visit) {
                IndexChunkOutcome::Remaining(left) => rest = left,
                IndexChunkOutcome::Last => return Ok(()),
                IndexChunkOutcome::IndexChanged => break,
            }
        }
        if direction == Direction::Forward {
            let Some(left) = self.visit_with_delta(rest, visit)? else { return Ok(()) };
            rest = left;
        }
        history::scan_at_revision(&self.view.snapshot, &rest, self.at, direction, visit)
    }

    fn fetch_missing_values(
        &self,
        entries: &mut [&mut RangeEntry],
        budget: &ResponseBudget,
    ) -> Result<(), ReadError> {
        history::fetch_values(&self.view.mvcc.cache, &self.view.snapshot, entries, budget)
    }
}

/// Returns the rest of the range, or `None` if nothing is left or the visitor stopped.
fn visit_chunk_forward(
    state: &PublishedState,
    rest: &KeyRange,
    keys_max: usize,
    visit: &mut KeyVisitor<'_>,
) -> Option<KeyRange> {
    let mut visited = 0;
    let mut next = None;
    state.index.ascend(&rest.start, &mut |key, meta| {
        if matches!(&rest.end, RangeEnd::Before(end) if key >= end.as_ref()) {
            return ControlFlow::Break(());
        }
        if visited == keys_max {
            next = Some(KeyRange { start: Bytes::copy_from_slice(key), end: rest.end.clone() });
            return ControlFlow::Break(());
        }
        visited += 1;
        visit(key, meta, None)
    });
    next
}

/// Like [`visit_chunk_forward`], in descending order.
fn visit_chunk_backward(
    state: &PublishedState,
    rest: &KeyRange,
    visit: &mut KeyVisitor<'_>,
) -> Option<KeyRange> {
    let mut visited = 0;
    let mut next = None;
    let mut last = Vec::new();
    let before = match &rest.end {
        RangeEnd::Before(end) => Some(end.as_ref()),
        RangeEnd::Single | RangeEnd::Unbounded => None,
    };
    state.index.descend(before, &mut |key, meta| {
        if key < rest.start.as_ref() {
            return ControlFlow::Break(());
        }
        if visited == CHUNK_KEYS_MAX {
            let end = RangeEnd::Before(Bytes::copy_from_slice(&last));
            next = Some(KeyRange { start: rest.start.clone(), end });
            return ControlFlow::Break(());
        }
        visited += 1;
        if visited == CHUNK_KEYS_MAX {
            last.extend_from_slice(key);
        }
        visit(key, meta, None)
    });
    next
}
